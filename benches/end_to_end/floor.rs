//! Compares ringd with the [minimal server](crate::minimal), which sends responses that were recorded from ringd.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ringbench::grpc::{GrpcConnection, GrpcEvent};
use ringd_storage::payload::protobuf::push_bytes;
use ringd_testkit::bench::Error;
use ringd_testkit::bench::servers::Server;
use ringd_testkit::bench::table::{Table, median, number, times};

use crate::load::{self, Sample};
use crate::{Bench, MINIMAL_SERVER, VALUE_SIZE, minimal, v3};

const KEYS: u64 = 10_000;
/// The number of writes after which all v2 responses have the same length, because their indexes have six digits.
const FIRST_WRITES: u64 = 100_000;
/// One of the keys that `ringbench` writes.
const KEY: &str = "/ringbench/k00000000";

/// The longest time to wait for ringd while its responses are recorded.
const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// Each load has a name, the command of `ringbench`, the number of connections, and for the v3 API the number of streams
/// on each of them.
const LOADS: [(&str, &str, u64, Option<u64>); 8] = [
    ("v2 GET", "get", 1, None),
    ("v2 GET", "get", 64, None),
    ("v2 GET", "get", 256, None),
    ("v2 PUT", "put", 1, None),
    ("v2 PUT", "put", 64, None),
    ("v2 PUT", "put", 256, None),
    ("v3 Range", "get", 8, Some(100)),
    ("v3 Put", "put", 8, Some(100)),
];

impl Bench<'_> {
    /// The CPU time per request and the latency, in relation to a minimal event loop.
    pub fn floor(&self) -> Result<String, Error> {
        let ringd = Server::start(&self.programs.ringd, &self.dir.join("floor-ringd"))?;
        self.load.fill(&ringd, FIRST_WRITES)?;
        self.load.fill(&ringd, KEYS)?;
        self.load.run_v3(&ringd, &v3::work("get", 1, 100), true)?;

        let [get_responses, put_responses] = responses(&ringd)?;
        let start = |name, [http1, http2]: [Vec<u8>; 2], has_log| {
            let dir = self.dir.join(name);
            minimal::prepare(&dir, &http1, &http2, has_log)?;
            Server::start_self(Some(self.programs.core), MINIMAL_SERVER, dir.display())
        };
        let reader = start("floor-reads", get_responses, false)?;
        let writer = start("floor-writes", put_responses, true)?;

        // The samples of ringd and of the minimal server.
        let mut samples: [[Vec<Sample>; 2]; LOADS.len()] = Default::default();
        for round in 0..self.options.rounds {
            for ((_, command, clients, streams), samples) in LOADS.iter().zip(&mut samples) {
                let servers = [&ringd, if *command == "put" { &writer } else { &reader }];
                // The order alternates.
                for at in [round % 2, 1 - round % 2] {
                    samples[at].push(match streams {
                        None => self.load.run_awake(servers[at], command, *clients, KEYS)?,
                        Some(streams) => self.load.run_v3_awake(servers[at], &v3::work(command, *clients, *streams))?,
                    });
                }
            }
        }

        let header = ["requests", "connections × streams", "ringd CPU µs", "minimal CPU µs", "ratio"];
        let mut table = Table::new(&[&header[..], &["ringd p50 µs", "minimal p50 µs", "ratio"]].concat());
        for ((name, _, clients, streams), [ringd, minimal]) in LOADS.iter().zip(&samples) {
            let mut row = vec![(*name).to_owned(), format!("{clients} × {}", streams.unwrap_or(1))];
            for figure in [|sample: &Sample| sample.cpu_us, |sample: &Sample| sample.p50_us] {
                let ratios = ringd.iter().zip(minimal).map(|(ringd, minimal)| figure(ringd) / figure(minimal));
                row.push(number(median(ringd.iter().map(figure).collect()), 2));
                row.push(number(median(minimal.iter().map(figure).collect()), 2));
                row.push(times(median(ratios.collect())));
            }
            table.row(row);
        }
        let errors: Vec<f64> = samples.iter().flatten().flatten().map(|sample| sample.errors).collect();
        Ok(format!(
            "\n## Against a minimal event loop\n\n{}\nThe minimal server has no executor and doesn't interpret requests. It \
             sends responses that ringd has sent before. Each ratio is the median of the ratios of all rounds. The load \
             generator never sleeps. With one connection, ringd polls for a short time before it sleeps, which costs CPU \
             time and shortens the latency.\n{}",
            table.markdown(),
            load::error_note(&errors)
        ))
    }
}

/// Returns ringd's responses to reads and to writes, each with the v2 API and with the v3 API.
fn responses(ringd: &Server) -> Result<[[Vec<u8>; 2]; 2], Error> {
    let value = "v".repeat(VALUE_SIZE as usize);
    let form = format!("value={value}");
    let put = format!(
        "PUT /v2/keys{KEY} HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {}\r\n\r\n{form}",
        form.len()
    );
    let get = format!("GET /v2/keys{KEY} HTTP/1.1\r\nHost: x\r\n\r\n");
    let mut range_request = Vec::new();
    push_bytes(&mut range_request, 1, KEY.as_bytes());
    let mut put_request = range_request.clone();
    push_bytes(&mut put_request, 2, value.as_bytes());
    // The writes come first, so that the reads return recent revisions.
    let put_responses = [response(ringd, &put)?, call_response(ringd.address, "/etcdserverpb.KV/Put", &put_request)?];
    let get_responses =
        [response(ringd, &get)?, call_response(ringd.address, "/etcdserverpb.KV/Range", &range_request)?];
    Ok([get_responses, put_responses])
}

/// Returns the response to an HTTP/1.1 request.
fn response(server: &Server, request: &str) -> Result<Vec<u8>, Error> {
    let mut stream = TcpStream::connect(server.address)?;
    stream.set_read_timeout(Some(RESPONSE_LIMIT))?;
    stream.write_all(request.as_bytes())?;
    // ringd sends a short response with one system call, so one read returns it.
    let mut response = vec![0; 64 << 10];
    let length = stream.read(&mut response)?;
    response.truncate(length);
    if response.starts_with(b"HTTP/1.1 200 ") { Ok(response) } else { Err(String::from_utf8(response)?.into()) }
}

/// Returns the frames of the response to a gRPC call.
pub fn call_response(address: SocketAddr, path: &str, message: &[u8]) -> Result<Vec<u8>, Error> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(RESPONSE_LIMIT))?;
    let mut connection = GrpcConnection::new(None);
    let mut response = Vec::new();
    // The second response is recorded. The first one is longer, because later ones refer to its headers (HPACK).
    for _ in 0..2 {
        let call = connection.start_call(path, "x");
        connection.send_message(call, message, true);
        stream.write_all(&std::mem::take(&mut connection.output))?;
        response.clear();
        let (mut used, mut events) = (0, Vec::new());
        while !events.contains(&GrpcEvent::End { stream: call, succeeded: true }) {
            let mut part = [0; 4096];
            let length = stream.read(&mut part)?;
            response.extend_from_slice(&part[..length]);
            let frames = connection.receive(&response[used..], &mut events).filter(|_| length > 0);
            used += frames.ok_or("ringd has ended the connection")?;
        }
    }
    Ok(response)
}
