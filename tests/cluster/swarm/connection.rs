//! A gRPC connection to a member that may fail at any time.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::grpc::{GrpcCall, GrpcClient, GrpcStatus};
use ringd_testkit::v3::ApiRequest;

use super::history::is_unavailable;

/// Short, so that clients also reach the other members while one doesn't respond.
pub const TIMEOUT: Duration = Duration::from_millis(1500);
/// The name and the password of the user that all clients have.
pub const ROOT: &str = "root";

pub struct Connection {
    pub member: usize,
    pub is_to_etcd: bool,
    /// Whether the calls claim to come from etcd's Go client.
    pub is_from_go: bool,
    pub token: Option<String>,
    client: GrpcClient,
}

impl Connection {
    pub fn open(member: usize, address: SocketAddr) -> Option<Self> {
        let socket = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
        socket.set_nodelay(true).ok()?;
        socket.set_write_timeout(Some(TIMEOUT)).ok()?;

        let client = GrpcClient::on(socket).ok()?;
        // A watch that waits for the window of its client is slow, so that a compaction may cancel it.
        client.widen_windows().ok()?;
        Some(Self { member, is_to_etcd: false, is_from_go: false, token: None, client })
    }

    /// `None` if the member is unavailable.
    pub fn log_in_as_root(&mut self) -> Option<()> {
        let login = self.call(&AuthenticateRequest { name: ROOT.into(), password: ROOT.into() })?;
        self.token = Some(login.unwrap_or_else(|status| panic!("m{} rejects root: {status}", self.member)).token);
        Some(())
    }

    pub fn has_settings(&self) -> bool {
        self.client.has_settings()
    }

    pub fn begin(&self, method: Method) -> Option<GrpcCall> {
        let mut metadata = Vec::from_iter(self.token.clone().map(|token| ("token".to_owned(), token)));
        metadata.extend(self.is_from_go.then(|| ("client-api-version".to_owned(), "3.6".to_owned())));
        self.client.begin(method.path(), &metadata).ok()
    }

    /// Sends one message, and returns all messages of the response. Cancels the call and returns `None` after `timeout`.
    pub fn exchange(
        &self,
        method: Method,
        message: &[u8],
        timeout: Duration,
    ) -> Option<Result<Vec<Vec<u8>>, GrpcStatus>> {
        let call = self.begin(method)?;
        call.send(message, true).ok()?;

        let (status, messages) =
            call.wait(timeout, |_| false, |now| Some((now.ended.clone()?, now.responses.clone())))?;
        Some(if status.code == "OK" { Ok(messages) } else { Err(status) })
    }

    /// Makes a call that isn't recorded. `None` if the member is unavailable, or doesn't respond within [`TIMEOUT`].
    pub fn call<R: ApiRequest>(&self, request: &R) -> Option<Result<R::Response, GrpcStatus>> {
        self.call_method(R::METHOD, request, TIMEOUT)
    }

    /// Like [`Connection::call`], for any method and timeout.
    pub fn call_method<A: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        timeout: Duration,
    ) -> Option<Result<A, GrpcStatus>> {
        match self.exchange(method, &request.encode_to_vec(), timeout)? {
            Ok(messages) => Some(Ok(A::decode(&messages.first()?[..]).expect("a response"))),
            Err(status) => (!is_unavailable(&status)).then_some(Err(status)),
        }
    }
}
