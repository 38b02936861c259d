//! A client that writes, reads, renews leases and watches at one member. Its requests begin at planned times, whatever the responses,
//! and it repeats none.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use prost::Message;
use ringbench::grpc::{GrpcConnection, GrpcEvent};
use ringd_messages::v3::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchRequest,
    WatchRequestKind, WatchResponse,
};
use ringd_testkit::bench::Error;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::v3::{ApiRequest, put_request, range_request, watch_request};
use rustix::event::{PollFd, PollFlags, poll};

use crate::history::{History, Kind, LEASE_TTL, Request};

/// The time between two requests of each kind. The periods differ, so that the kinds don't always begin together.
const PERIODS: [(Kind, Duration); 3] = [
    (Kind::Write, Duration::from_millis(13)),
    (Kind::Read, Duration::from_millis(41)),
    (Kind::Renewal, Duration::from_millis(40)),
];
/// With this number, each lease is renewed after a third of its TTL, as by etcd's client.
const LEASES: usize = 40;
/// Both servers give up after 7 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// Grants the leases of one client. The calls overlap, so that no lease is old when the client starts.
pub fn grant_leases(member: &GrpcClient) -> Vec<i64> {
    let request = LeaseGrantRequest { ttl: LEASE_TTL.as_secs().cast_signed(), id: 0 };
    let calls = [(); LEASES].map(|()| member.start(LeaseGrantRequest::METHOD, &[], &request, true));
    calls.iter().map(|call| call.result::<LeaseGrantResponse>().expect("a lease").id).collect()
}

pub struct Client<'a> {
    socket: TcpStream,
    grpc: GrpcConnection,
    /// Received bytes that don't form a complete frame.
    input: Vec<u8>,
    prefix: String,
    leases: &'a [i64],
    value_bytes: usize,
    watch_stream: u32,
    /// The requests without an outcome, by their streams.
    pending: BTreeMap<u32, Request>,
    history: History,
}

impl<'a> Client<'a> {
    /// Connects, and watches the keys below `prefix`, which only this client may write.
    pub fn connect(member: SocketAddr, prefix: String, leases: &'a [i64], value_bytes: usize) -> Result<Self, Error> {
        let socket = TcpStream::connect(member)?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(REQUEST_TIMEOUT))?;

        let mut grpc = GrpcConnection::new(None);
        grpc.head_bytes = usize::MAX;
        let create = WatchRequestKind::CreateRequest(watch_request(&format!("{prefix}/"), &format!("{prefix}0")));
        let watch_stream = start_call(&mut grpc, &WatchRequest { request_union: Some(create) }, false);

        let (input, pending, history) = (Vec::new(), BTreeMap::new(), History::new());
        Ok(Self { socket, grpc, input, prefix, leases, value_bytes, watch_stream, pending, history })
    }

    /// Measures the requests that begin until `stop` is set. The load continues until each of them has an outcome, and until all
    /// clients with a clone of `busy` have got that far, because the leases must last for the next round.
    pub fn run(mut self, stop: &AtomicBool, busy: Arc<()>) -> Result<History, Error> {
        let (all_busy, mut busy) = (Arc::downgrade(&busy), Some(busy));
        let (start, mut begun) = (Instant::now(), [0; PERIODS.len()]);

        while all_busy.strong_count() > 0 {
            let is_measured = !stop.load(Ordering::Relaxed);
            let plans =
                PERIODS.iter().zip(&mut begun).map(|((kind, period), count)| (start + *period * *count, *kind, count));
            let (planned, kind, count) = plans.min_by_key(|(planned, ..)| *planned).expect("a kind of request");
            self.exchange(planned)?;

            if planned <= Instant::now() {
                self.begin(kind, *count as usize, planned, is_measured);
                *count += 1;
            }

            let timed_out = self.pending.extract_if(.., |_, request| request.planned + REQUEST_TIMEOUT < planned);
            self.history.requests.extend(timed_out.map(|(_, request)| request));
            busy.take_if(|_| !is_measured && self.pending.values().all(|request| !request.is_measured));
        }

        self.history.end = Instant::now();
        Ok(self.history)
    }

    fn begin(&mut self, kind: Kind, number: usize, planned: Instant, is_measured: bool) {
        let (key, lease) = (format!("{}/{number}", self.prefix), self.leases[number % LEASES]);
        let stream = match kind {
            Kind::Write => {
                start_call(&mut self.grpc, &put_request(&key, &"v".repeat(self.value_bytes * (1 + number % 4))), true)
            }
            Kind::Read => start_call(&mut self.grpc, &range_request(&key, ""), true),
            Kind::Renewal => start_call(&mut self.grpc, &LeaseKeepAliveRequest { id: lease }, true),
        };
        self.pending.insert(stream, Request { kind, key, lease, planned, is_measured, succeeded: None });
    }

    /// Sends the output, and handles the first input that arrives before `deadline`.
    fn exchange(&mut self, deadline: Instant) -> Result<(), Error> {
        self.socket.write_all(&std::mem::take(&mut self.grpc.output))?;

        let timeout = deadline.saturating_duration_since(Instant::now()).try_into()?;
        if poll(&mut [PollFd::new(&self.socket, PollFlags::IN)], Some(&timeout))? == 0 {
            return Ok(());
        }

        let (mut buffer, mut events) = ([0; 1 << 16], Vec::new());
        let length = self.socket.read(&mut buffer)?;
        self.input.extend_from_slice(&buffer[..length]);
        let consumed = self.grpc.receive(&self.input, &mut events).filter(|_| length > 0);
        self.input.drain(..consumed.ok_or("a healthy member has closed the connection of its client")?);

        events.into_iter().try_for_each(|event| self.record(event))
    }

    fn record(&mut self, event: GrpcEvent) -> Result<(), Error> {
        match event {
            GrpcEvent::Message { stream, head } if stream == self.watch_stream => {
                if !WatchResponse::decode(&*head)?.events.is_empty() {
                    self.history.events.push(Instant::now());
                }
            }
            GrpcEvent::Message { stream, head } => {
                let Some(request) = self.pending.remove(&stream) else { return Ok(()) };
                if request.kind == Kind::Renewal && LeaseKeepAliveResponse::decode(&*head)?.ttl <= 0 {
                    self.history.expired_leases.insert(request.lease);
                }
                self.history.requests.push(Request { succeeded: Some(Instant::now()), ..request });
            }
            GrpcEvent::End { stream, .. } if stream == self.watch_stream => {
                return Err("a healthy member has ended a watch".into());
            }
            GrpcEvent::End { stream, .. } => self.history.requests.extend(self.pending.remove(&stream)),
        }
        Ok(())
    }
}

fn start_call<R: ApiRequest>(grpc: &mut GrpcConnection, request: &R, is_last: bool) -> u32 {
    let stream = grpc.start_call(R::METHOD.path(), "member");
    grpc.send_message(stream, &request.encode_to_vec(), is_last);
    stream
}
