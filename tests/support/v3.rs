//! Calls of the v3 API with typed messages, on the connections of `grpc.rs`.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use prost::Message;
use ringd_messages::v3::*;

use crate::PATIENCE;
use crate::grpc::{CallProgress, GrpcCall, GrpcClient, GrpcStatus};

/// Names and values of gRPC metadata.
pub type Metadata<'a> = &'a [(&'a str, &'a str)];

/// A request message with the method and the response that belong to it.
pub trait ApiRequest: Message {
    const METHOD: Method;
    type Response: Message + Default;
}

macro_rules! requests {
    ($($request:ty: $method:ident -> $response:ty,)*) => {
        $(impl ApiRequest for $request {
            const METHOD: Method = Method::$method;
            type Response = $response;
        })*
    };
}

requests! {
    RangeRequest: Range -> RangeResponse,
    PutRequest: Put -> PutResponse,
    DeleteRangeRequest: DeleteRange -> DeleteRangeResponse,
    TxnRequest: Txn -> TxnResponse,
    CompactionRequest: Compact -> HeadOnly,
    WatchRequest: Watch -> WatchResponse,
    LeaseGrantRequest: LeaseGrant -> LeaseGrantResponse,
    LeaseRevokeRequest: LeaseRevoke -> HeadOnly,
    LeaseKeepAliveRequest: LeaseKeepAlive -> LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest: LeaseTimeToLive -> LeaseTimeToLiveResponse,
    MemberAddRequest: MemberAdd -> MemberAddResponse,
    MemberRemoveRequest: MemberRemove -> MemberRemoveResponse,
    MemberPromoteRequest: MemberPromote -> MemberPromoteResponse,
    MoveLeaderRequest: MoveLeader -> HeadOnly,
    HashKVRequest: HashKv -> HashKVResponse,
    AlarmRequest: Alarm -> AlarmResponse,
    AuthenticateRequest: Authenticate -> AuthenticateResponse,
    AuthUserAddRequest: UserAdd -> HeadOnly,
    AuthUserDeleteRequest: UserDelete -> HeadOnly,
    AuthUserChangePasswordRequest: UserChangePassword -> HeadOnly,
    AuthUserGrantRoleRequest: UserGrantRole -> HeadOnly,
    AuthUserRevokeRoleRequest: UserRevokeRole -> HeadOnly,
    AuthRoleAddRequest: RoleAdd -> HeadOnly,
    AuthRoleGrantPermissionRequest: RoleGrantPermission -> HeadOnly,
    AuthRoleRevokePermissionRequest: RoleRevokePermission -> HeadOnly,
    LockRequest: Lock -> LockResponse,
}

pub fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// A request for the keys from `key` to before `end`, or for one key if `end` is empty.
pub fn range_request(key: &str, end: &str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

/// A request to delete the keys from `key` to before `end`, or one key if `end` is empty.
pub fn delete_request(key: &str, end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: end.into(), ..DeleteRangeRequest::default() }
}

/// A transaction without comparisons.
pub fn txn_request(operations: impl IntoIterator<Item = RequestOpKind>) -> TxnRequest {
    let success = operations.into_iter().map(|operation| RequestOp { request: Some(operation) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

/// A request to watch the keys from `key` to before `end`, or one key if `end` is empty.
pub fn watch_request(key: &str, end: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), range_end: end.into(), ..WatchCreateRequest::default() }
}

/// The revision in the header of a response.
pub fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().expect("a header").revision
}

/// The lowest value of `--ringd-memory`.
pub const LOW_MEMORY: &str = "--ringd-memory=67108864";
/// Number of keys that [`GrpcClient::put_long_values`] writes. Their values add up to about three times [`LOW_MEMORY`].
pub const LONG_VALUES: usize = 800;
const LONG_VALUE_BYTES: usize = 250_000;

/// The key with this number. All such keys are between `long/` and `long0`.
pub fn long_key(number: usize) -> String {
    format!("long/{number:04}")
}

/// The value that a key gets in a round of writes. The values of a round have the order of their keys.
pub fn long_value(number: usize, round: usize) -> String {
    format!("{round}.{number:04}.").repeat(LONG_VALUE_BYTES / 7)
}

impl GrpcClient {
    /// Puts keys with long values, and returns the last revision.
    pub fn put_long_values(&self, numbers: std::ops::Range<usize>, round: usize) -> i64 {
        const AT_ONCE: usize = 8;
        let mut last = 0;
        for start in numbers.clone().step_by(AT_ONCE) {
            let numbers = start..numbers.end.min(start + AT_ONCE);
            let put = |number| {
                self.start(Method::Put, &[], &put_request(&long_key(number), &long_value(number, round)), true)
            };
            let calls: Vec<_> = numbers.map(|number| (number, put(number))).collect();
            let revisions = calls.into_iter().map(|(number, mut call)| {
                loop {
                    match call.result::<PutResponse>() {
                        Ok(response) => return revision(&response.header),
                        // A member with little memory refuses writes while a busy disk delays its snapshot.
                        Err(refused) if refused.message == "etcdserver: too many requests" => {}
                        Err(error) => panic!("a put: {error:?}"),
                    }
                    sleep(Duration::from_millis(20));
                    call = put(number);
                }
            });
            last = revisions.fold(last, i64::max);
        }
        last
    }

    /// The hash of all keys up to `revision`, or up to the current revision if it is 0.
    pub fn hash(&self, revision: i64) -> HashKVResponse {
        HashKVResponse { header: None, ..self.call(&HashKVRequest { revision }).expect("a hash") }
    }

    /// Begins a call and sends a request. `is_last` ends the client's side of the call.
    pub fn start(&self, method: Method, metadata: Metadata<'_>, request: &impl Message, is_last: bool) -> GrpcCall {
        let metadata: Vec<_> = metadata.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        let call = self.begin(method.path(), &metadata).expect("a stream");
        call.send(&request.encode_to_vec(), is_last).expect("the request is sent");
        call
    }

    pub fn call<R: ApiRequest>(&self, request: &R) -> Result<R::Response, GrpcStatus> {
        self.call_with(&[], request)
    }

    pub fn call_with<R: ApiRequest>(&self, metadata: Metadata<'_>, request: &R) -> Result<R::Response, GrpcStatus> {
        self.start(R::METHOD, metadata, request, true).result()
    }

    /// Calls a method whose request is empty.
    pub fn call_empty<A: Message + Default>(&self, method: Method, metadata: Metadata<'_>) -> Result<A, GrpcStatus> {
        self.start(method, metadata, &(), true).result()
    }

    /// Puts a key and returns the revision.
    pub fn put(&self, key: &str, value: &str) -> i64 {
        revision(&self.call(&put_request(key, value)).expect("a put").header)
    }

    /// Puts many keys in transactions of 128 operations, which is the default limit.
    pub fn put_all(&self, keys: &[String], value: &str) {
        for chunk in keys.chunks(128) {
            let puts = chunk.iter().map(|key| RequestOpKind::RequestPut(put_request(key, value)));
            self.call(&txn_request(puts)).expect("a transaction");
        }
    }

    /// Reads the keys from `key` to before `end`, or one key if `end` is empty.
    pub fn range(&self, key: &str, end: &str) -> RangeResponse {
        self.call(&range_request(key, end)).expect("a range")
    }

    /// Begins a watch on a new stream and waits until the server has created it.
    pub fn watch(&self, metadata: Metadata<'_>, request: WatchCreateRequest) -> GrpcCall {
        let request = WatchRequest { request_union: Some(WatchRequestKind::CreateRequest(request)) };
        let call = self.start(Method::Watch, metadata, &request, false);
        assert!(call.response::<WatchResponse>(0).created);
        call
    }

    /// Logs in and returns the token.
    pub fn log_in(&self, user: &str, password: &str) -> Result<String, GrpcStatus> {
        let request = AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
        Ok(self.call(&request)?.token)
    }

    /// Adds `root` and the users in `permissions`, with their names as passwords, and enables auth. A permission
    /// consists of the user, the type, the first key, and the exclusive end of the keys.
    pub fn enable_auth(&self, permissions: &[(&str, PermissionType, &str, &str)]) {
        let grant = |user: &str, role: &str| {
            let request = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
            self.call(&request).expect("a role of a user");
        };
        self.add_user("root").expect("a user");
        grant("root", "root");
        for &(user, permission, key, end) in permissions {
            let is_new = self.add_user(user).is_ok();
            if is_new {
                self.call(&AuthRoleAddRequest { name: user.to_owned() }).expect("a role");
                grant(user, user);
            }
            let perm = Permission { perm_type: permission.into(), key: key.into(), range_end: end.into() };
            let request = AuthRoleGrantPermissionRequest { name: user.to_owned(), perm: Some(perm) };
            self.call(&request).expect("a permission");
        }
        self.call_empty::<HeadOnly>(Method::AuthEnable, &[]).expect("auth");
    }

    /// Adds a user whose password is the name.
    pub fn add_user(&self, name: &str) -> Result<HeadOnly, GrpcStatus> {
        self.call(&AuthUserAddRequest { name: name.to_owned(), password: name.to_owned(), ..Default::default() })
    }
}

impl GrpcCall {
    /// Sends another request on a watch stream.
    pub fn send_watch(&self, request: WatchRequestKind) {
        let request = WatchRequest { request_union: Some(request) };
        self.send(&request.encode_to_vec(), false).expect("the request is sent");
    }

    /// Waits until the call ends and returns its only response.
    pub fn result<A: Message + Default>(&self) -> Result<A, GrpcStatus> {
        let status = self.status();
        let response = self.wait(Duration::ZERO, |_| true, |now| now.responses.first().cloned());
        if status.code == "OK" { Ok(decode(&response.expect("a response"))) } else { Err(status) }
    }

    /// Waits until the call ends.
    pub fn status(&self) -> GrpcStatus {
        self.wait(PATIENCE, |_| false, |now| now.ended.clone()).expect("the call ends")
    }

    /// Waits for the response with this number.
    pub fn response<A: Message + Default>(&self, number: usize) -> A {
        let response = |now: &CallProgress| now.responses.get(number).cloned().ok_or(now.ended.clone());
        let response = self.wait(PATIENCE, |now| now.responses.len() > number, response);
        decode(&response.unwrap_or_else(|ended| panic!("no response {number}: {ended:?}")))
    }

    /// Waits for a response of a watch that `condition` accepts.
    pub fn find_response(&self, mut condition: impl FnMut(&WatchResponse) -> bool) -> WatchResponse {
        (0..).map(|number| self.response(number)).find(|response| condition(response)).expect("endless numbers")
    }

    /// Waits until a watch has received `count` events, and returns their values. The result also has any further
    /// events of the last response.
    pub fn event_values(&self, count: usize) -> Vec<String> {
        let mut values = Vec::new();
        for number in 0.. {
            if values.len() >= count {
                break;
            }
            let response: WatchResponse = self.response(number);
            let value = |event: Event| String::from_utf8(event.kv.expect("a key").value).expect("text");
            values.extend(response.events.into_iter().map(value));
        }
        values
    }
}

fn decode<A: Message + Default>(bytes: &[u8]) -> A {
    A::decode(bytes).expect("a message of this type")
}

/// A client that uses the next member after a failed call.
pub struct FailoverClient {
    servers: Vec<SocketAddr>,
    server: usize,
    client: Option<GrpcClient>,
}

impl FailoverClient {
    /// Longer than the request timeout of etcd, which is 7 s.
    const TIMEOUT: Duration = Duration::from_secs(10);
    const PAUSE: Duration = Duration::from_millis(10);

    pub fn new(servers: &[SocketAddr], first: usize) -> Self {
        Self { servers: servers.to_vec(), server: first, client: None }
    }

    /// Begins a call. `None` if the member can't be reached.
    pub fn begin(&mut self, request: &impl ApiRequest, is_last: bool) -> Option<GrpcCall> {
        fn method<R: ApiRequest>(_: &R) -> Method {
            R::METHOD
        }
        if self.client.is_none() {
            self.client = GrpcClient::open(&self.servers[self.server % self.servers.len()].to_string()).ok();
        }
        let call = self.client.as_ref()?.begin(method(request).path(), &[]).ok()?;
        call.send(&request.encode_to_vec(), is_last).ok()?;
        Some(call)
    }

    /// Continues with the next member.
    pub fn use_next_member(&mut self) {
        (self.client, self.server) = (None, self.server + 1);
        sleep(Self::PAUSE);
    }

    /// Returns `None` if the call failed or timed out. In this case, the call may have had an effect, or may have one
    /// later.
    pub fn call<R: ApiRequest>(&mut self, request: &R) -> Option<R::Response> {
        let response = self.begin(request, true).and_then(|call| {
            call.wait(Self::TIMEOUT, |now| !now.responses.is_empty(), |now| now.responses.first().cloned())
        });
        if response.is_none() {
            self.use_next_member();
        }
        Some(decode(&response?))
    }

    /// Reads the keys from `key` to before `end`, or one key if `end` is empty.
    pub fn range(&mut self, key: &str, end: &str) -> Option<RangeResponse> {
        self.call(&range_request(key, end))
    }
}
