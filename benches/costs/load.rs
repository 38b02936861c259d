//! A client that sends many requests, and measures what they cost the server.

use std::collections::VecDeque;
use std::time::Duration;

use prost::Message;
use ringd_messages::v3::{Method, PermissionType};
use ringd_testkit::bench::Error;
use ringd_testkit::bench::servers::Server;
use ringd_testkit::grpc::{GrpcCall, GrpcClient};
use ringd_testkit::v3::ApiRequest;

/// Number of calls in progress, so that the costs of system calls and syncs don't hide the others.
const AT_ONCE: usize = 200;
const ANSWER_LIMIT: Duration = Duration::from_secs(300);
/// The name of the user without privileges, and of the user's role.
pub const USER: &str = "user";

/// The token of a login. Empty without auth.
#[derive(Default)]
pub struct Token(Vec<(String, String)>);

pub struct Load<'a> {
    pub server: &'a Server,
    pub client: GrpcClient,
}

impl<'a> Load<'a> {
    pub fn new(server: &'a Server) -> Result<Self, Error> {
        let client = GrpcClient::open(&server.address.to_string())?;
        client.widen_windows()?;
        Ok(Self { server, client })
    }

    /// The processor time that the server uses during `work`.
    pub fn measure<T>(&self, work: impl FnOnce() -> Result<T, Error>) -> Result<Duration, Error> {
        let before = self.server.processor_time()?;
        // Dropping the result would cancel its calls.
        let _calls = work()?;
        Ok(self.server.processor_time()?.saturating_sub(before))
    }

    /// Enables auth with [`USER`], who may access the keys that start with `prefix`. Returns the tokens of root and of the user.
    pub fn enable_auth(&self, prefix: &str) -> Result<[Token; 2], Error> {
        self.client.enable_auth(&[(USER, PermissionType::ReadWrite, &format!("{prefix}/"), &format!("{prefix}0"))]);
        let log_in = |name| match self.client.log_in(name, name) {
            Ok(token) => Ok(Token(vec![("token".to_owned(), token)])),
            Err(status) => Err(status.to_string()),
        };
        Ok([log_in("root")?, log_in(USER)?])
    }

    /// Begins a call, and sends a request.
    pub fn start(&self, method: Method, token: &Token, request: &impl Message) -> Result<GrpcCall, Error> {
        let call = self.client.begin(method.path(), &token.0)?;
        call.send(&request.encode_to_vec(), !method.is_client_streaming())?;
        Ok(call)
    }

    pub fn call<R: ApiRequest>(&self, token: &Token, request: &R) -> Result<(), Error> {
        finish(&self.start(R::METHOD, token, request)?)
    }

    /// Makes calls, which must succeed.
    pub fn call_all<R: ApiRequest>(&self, token: &Token, requests: impl Iterator<Item = R>) -> Result<(), Error> {
        finish_all(requests.map(|request| self.start(R::METHOD, token, &request)))
    }

    /// Begins a stream, and sends requests on it.
    pub fn stream<R: ApiRequest>(&self, token: &Token, requests: impl Iterator<Item = R>) -> Result<GrpcCall, Error> {
        let call = self.client.begin(R::METHOD.path(), &token.0)?;
        send_all(&call, requests)?;
        Ok(call)
    }

    /// Sends a request to the v2 API over HTTP/2.
    pub fn start_v2(&self, method: &str, path: &str) -> Result<GrpcCall, Error> {
        let fields = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "costs")];
        Ok(self.client.request(&fields, true)?)
    }
}

/// Sends messages on a stream in as few frames as possible.
pub fn send_all(call: &GrpcCall, requests: impl Iterator<Item = impl Message>) -> Result<(), Error> {
    let mut bytes = Vec::new();
    for request in requests {
        bytes.push(0);
        bytes.extend(u32::try_from(request.encoded_len())?.to_be_bytes());
        request.encode(&mut bytes)?;
    }
    Ok(call.send_bytes(&bytes, false)?)
}

/// Waits until a stream has had `count` responses.
pub fn receive(call: &GrpcCall, count: usize) -> Result<(), Error> {
    call.wait(
        ANSWER_LIMIT,
        |now| now.responses.len() >= count,
        |now| match now.responses.len() {
            received if received >= count => Ok(()),
            received => Err(format!("{received} of {count} responses, and the status {:?}", now.ended).into()),
        },
    )
}

/// Waits until a call has succeeded.
pub fn finish(call: &GrpcCall) -> Result<(), Error> {
    call.wait(
        ANSWER_LIMIT,
        |_| false,
        |now| {
            let is_ok = now.head.iter().any(|(name, value)| name == ":status" && value.starts_with('2'));
            match &now.ended {
                Some(status) if status.code == "OK" && is_ok => Ok(()),
                ended => Err(format!("a call has the head {:?} and the status {ended:?}", now.head).into()),
            }
        },
    )
}

/// Lets the iterator begin calls while few are in progress, and waits until all have succeeded.
pub fn finish_all(calls: impl Iterator<Item = Result<GrpcCall, Error>>) -> Result<(), Error> {
    let mut open = VecDeque::new();
    for call in calls {
        open.push_back(call?);
        if open.len() == AT_ONCE {
            open.drain(..AT_ONCE / 2).try_for_each(|call| finish(&call))?;
        }
    }
    open.iter().try_for_each(finish)
}
