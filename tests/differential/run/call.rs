//! A call and its outcome, without the parts in which two etcd servers would differ.

use std::time::Duration;

use prost::Message;
use ringd_messages::v3::Method;
use ringd_testkit::grpc::GrpcCall;
use ringd_testkit::messages::decode;
use serde_json::{Value, json};

pub const ROOT: &str = "root";

#[derive(Clone)]
pub struct Call {
    pub method: Method,
    /// The call has a token if this user can log in.
    pub user: &'static str,
    pub bytes: Vec<u8>,
}

impl Call {
    pub fn new(method: Method, request: &impl Message) -> Self {
        Self { method, user: ROOT, bytes: request.encode_to_vec() }
    }

    pub fn by(self, user: &'static str) -> Self {
        Self { user, ..self }
    }

    pub fn request(&self) -> Value {
        decode(self.method.messages().0, &self.bytes).expect("a request")
    }
}

/// The messages of a response, or the code and the text of an error.
pub type Outcome = Result<Vec<Value>, String>;

/// Waits for the end of a call.
pub fn outcome(method: Method, stream: &GrpcCall) -> Outcome {
    let status = stream.status();
    if status.code == "OK" { Ok(received(method, stream, 0)) } else { Err(status.to_string()) }
}

/// The messages that have arrived after the first `skipped` ones.
pub fn received(method: Method, stream: &GrpcCall, skipped: usize) -> Vec<Value> {
    let all = stream.wait(Duration::ZERO, |_| true, |now| now.responses[skipped..].to_vec());
    all.iter().map(|bytes| comparable(method, bytes)).collect()
}

fn comparable(method: Method, bytes: &[u8]) -> Value {
    let mut message = decode(method.messages().1, bytes).expect("a response");
    if method == Method::RangeStream {
        message = message["range_response"].take();
    }
    if let Some(header) = message.get_mut("header") {
        keep_presence(header, &["cluster_id", "member_id", "raft_term"]);
    }

    match method {
        Method::Authenticate => keep_presence(&mut message, &["token"]),
        Method::Hash => keep_presence(&mut message, &["hash"]),
        Method::LeaseTimeToLive if message["TTL"] != -1 => keep_presence(&mut message, &["TTL"]),
        Method::Status | Method::MemberList => message = json!({"header": message["header"]}),
        _ => {}
    }

    // etcd takes these lists from hash tables.
    for name in ["keys", "leases", "alarms"] {
        if let Some(Value::Array(items)) = message.get_mut(name) {
            items.sort_by_cached_key(Value::to_string);
        }
    }
    message
}

fn keep_presence(message: &mut Value, names: &[&str]) {
    for name in names {
        if let Some(field) = message.get_mut(name) {
            *field = json!(true);
        }
    }
}

/// The items of a list, which is missing if it is empty.
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The value of a number, which is missing if it is zero.
pub fn number(field: &Value) -> i64 {
    field.as_i64().unwrap_or(0)
}

pub fn remove(message: &mut Value, name: &str) {
    if let Some(fields) = message.as_object_mut() {
        fields.shift_remove(name);
    }
}

/// Replaces a message by the next one, with the items of both in the list `name`.
pub fn join(message: &mut Value, mut next: Value, name: &str) {
    next[name] = json!([items(&message[name]), items(&next[name])].concat());
    *message = next;
}
