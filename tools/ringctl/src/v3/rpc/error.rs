//! Errors of gRPC calls. The texts are those of etcd's client.

use std::borrow::Cow;

use http::HeaderMap;
use ringd_failover::{Health, NO_LEADER};
use ringd_messages::v3::CODES;

const OK: &str = "0";
const UNKNOWN: usize = 2;
const UNAVAILABLE: &str = "Unavailable";
const RESOURCE_EXHAUSTED: &str = "ResourceExhausted";
const UNAUTHENTICATED: &str = "Unauthenticated";
/// The message of servers for an unknown or expired token.
pub const INVALID_TOKEN: &str = "invalid auth token";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The call was rejected by the server, or by this client because a message is too large.
    #[error("{}", message_text(.code, .message))]
    Rejected { code: &'static str, message: String },
    /// There is no connection, it was lost, or the answer is invalid.
    #[error("{why}")]
    Connection { why: String, may_be_processed: bool },
    /// The time limit has passed. The list has the errors until then.
    #[error("context deadline exceeded")]
    Deadline(Vec<String>),
}

/// Messages of etcd are used as they are. Others follow the code of their status.
fn message_text<'a>(code: &str, message: &'a str) -> Cow<'a, str> {
    if message.starts_with("etcdserver: ") {
        message.into()
    } else {
        format!("rpc error: code = {code} desc = {message}").into()
    }
}

impl RpcError {
    /// There was no connection, so that no server has received the call.
    pub fn not_connected(why: impl Into<String>) -> RpcError {
        RpcError::Connection { why: why.into(), may_be_processed: false }
    }

    /// The answer is invalid or incomplete, but the server may have processed the call.
    pub fn unexpected_response(why: impl Into<String>) -> RpcError {
        RpcError::Connection { why: why.into(), may_be_processed: true }
    }

    /// The client has left the member, and already uses another one.
    pub fn member_left() -> RpcError {
        RpcError::unexpected_response("the member can't serve, and another one can")
    }

    /// The message of a request or an answer is larger than the client's limit.
    pub fn too_large(what: &str, bytes: usize, limit: usize) -> RpcError {
        let message = format!("{what} message larger than max ({bytes} vs. {limit})");
        RpcError::Rejected { code: RESOURCE_EXHAUSTED, message }
    }

    /// The error of servers for an expired token.
    pub fn token_expired() -> RpcError {
        RpcError::Rejected { code: UNAUTHENTICATED, message: format!("etcdserver: {INVALID_TOKEN}") }
    }

    /// Whether the call may succeed at another endpoint or a moment later.
    pub fn is_temporary(&self) -> bool {
        match self {
            RpcError::Rejected { code, .. } => *code == UNAVAILABLE,
            RpcError::Connection { .. } => true,
            RpcError::Deadline(_) => false,
        }
    }

    /// What the error says about the member in use. `None` if it is no reason to leave the member.
    pub fn health(&self) -> Option<Health> {
        match self {
            _ if !self.is_temporary() || *self == RpcError::member_left() => None,
            RpcError::Rejected { .. } => Some(Health::Unavailable),
            _ => Some(Health::Unreachable),
        }
    }

    /// Whether a member without a leader has rejected the call, which therefore had no effect.
    pub fn is_no_leader(&self) -> bool {
        matches!(self, RpcError::Rejected { code, message } if *code == UNAVAILABLE && message == NO_LEADER)
    }

    /// Whether the connection failed before a server has processed the call.
    pub fn is_unprocessed(&self) -> bool {
        matches!(self, RpcError::Connection { may_be_processed: false, .. })
    }

    /// Whether the token was rejected.
    pub fn is_token_error(&self) -> bool {
        matches!(self, RpcError::Rejected { code, .. } if *code == UNAUTHENTICATED)
    }

    /// Whether the call was rejected with this text in the message.
    pub fn has_message(&self, words: &str) -> bool {
        matches!(self, RpcError::Rejected { message, .. } if message.contains(words))
    }

    /// The result of a call in its last headers. `None` if they have no status.
    pub fn from_headers(headers: &HeaderMap) -> Option<Result<(), RpcError>> {
        let status = headers.get("grpc-status")?.to_str().unwrap_or_default();
        if status == OK {
            return Some(Ok(()));
        }
        let code = status.parse().ok().and_then(|code: usize| CODES.get(code)).unwrap_or(&CODES[UNKNOWN]);
        let message = headers.get("grpc-message").map_or(Cow::Borrowed(""), |m| String::from_utf8_lossy(m.as_bytes()));
        Some(Err(RpcError::Rejected { code, message: ringd_client::unescape(&message) }))
    }
}

impl From<h2::Error> for RpcError {
    fn from(error: h2::Error) -> RpcError {
        if error.is_remote() && error.reason() == Some(h2::Reason::REFUSED_STREAM) {
            RpcError::not_connected("the member has refused the request")
        } else {
            RpcError::unexpected_response(format!("the connection was lost: {error}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn ended(status: &'static str, message: &'static str) -> Option<Result<(), RpcError>> {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-status", HeaderValue::from_static(status));
        headers.insert("grpc-message", HeaderValue::from_static(message));
        RpcError::from_headers(&headers)
    }

    #[test]
    fn errors_have_the_texts_of_etcds_client() {
        for (status, message, wanted) in [
            ("3", "etcdserver: key is not provided", "etcdserver: key is not provided"),
            ("2", "auth: user name is empty", "rpc error: code = Unknown desc = auth: user name is empty"),
            ("2", "100%25 caf%C3%A9", "rpc error: code = Unknown desc = 100% café"),
            ("99", "x", "rpc error: code = Unknown desc = x"),
            ("", "x", "rpc error: code = Unknown desc = x"),
        ] {
            let error = ended(status, message).expect("a status").expect_err("a refusal");
            assert_eq!(error.to_string(), wanted);
            assert!(!error.is_temporary() && !error.is_unprocessed());
        }
        assert_eq!(ended("0", ""), Some(Ok(())));
        assert_eq!(RpcError::from_headers(&HeaderMap::new()), None);
        let leaderless = ended("14", "etcdserver: no leader").expect("a status").expect_err("a refusal");
        assert!(leaderless.is_temporary() && leaderless.has_message("no leader") && !leaderless.is_token_error());
    }
}
