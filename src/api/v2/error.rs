//! Errors of the v2 API, with etcd's codes, texts and HTTP statuses.

use ringd_storage::ids::EtcdIndex;

use crate::api::json;
pub use crate::api::timeout::TimedOutRequest;
use crate::core::v2::{StoreError, StoreErrorCode};

/// The error codes of etcd's v2 API that ringd returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum ErrorCode {
    KeyNotFound = 100,
    CompareFailed = 101,
    NotFile = 102,
    NotDirectory = 104,
    NodeExists = 105,
    RootReadOnly = 107,
    DirectoryNotEmpty = 108,
    Unauthorized = 110,
    PrevValueRequired = 201,
    TtlNotANumber = 202,
    IndexNotANumber = 203,
    InvalidField = 209,
    InvalidForm = 210,
    RefreshValue = 211,
    RefreshTtlRequired = 212,
    RaftInternal = 300,
    EventIndexCleared = 401,
}

impl ErrorCode {
    /// The `message` in the body of the response.
    pub const fn message(self) -> &'static str {
        match self {
            Self::KeyNotFound => "Key not found",
            Self::CompareFailed => "Compare failed",
            Self::NotFile => "Not a file",
            Self::NotDirectory => "Not a directory",
            Self::NodeExists => "Key already exists",
            Self::RootReadOnly => "Root is read only",
            Self::DirectoryNotEmpty => "Directory not empty",
            Self::Unauthorized => "The request requires user authentication",
            Self::PrevValueRequired => "PrevValue is Required in POST form",
            Self::TtlNotANumber => "The given TTL in POST form is not a number",
            Self::IndexNotANumber => "The given index in POST form is not a number",
            Self::InvalidField => "Invalid field",
            Self::InvalidForm => "Invalid POST form",
            Self::RefreshValue => "Value provided on refresh",
            Self::RefreshTtlRequired => "A TTL must be provided on refresh",
            Self::RaftInternal => "Raft Internal Error",
            Self::EventIndexCleared => "The event in requested index is outdated and cleared",
        }
    }

    pub const fn status(self) -> u16 {
        match self {
            Self::KeyNotFound => 404,
            Self::NotFile | Self::DirectoryNotEmpty => 403,
            Self::CompareFailed | Self::NodeExists => 412,
            Self::Unauthorized => 401,
            Self::RaftInternal => 500,
            _ => 400,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {} ({})", *code as u16, code.message(), String::from_utf8_lossy(cause))]
pub struct ApiError {
    pub code: ErrorCode,
    /// Any bytes. An empty cause is left out of the body.
    pub cause: Vec<u8>,
    /// The `index` in the body and in `X-Etcd-Index`. Zero for errors found before the store was read.
    pub index: EtcdIndex,
    /// The request is valid, but the member has too much to do: the status is 503.
    pub is_overload: bool,
}

impl ApiError {
    /// An error found before the store was read.
    #[must_use]
    pub fn request(code: ErrorCode, cause: impl Into<Vec<u8>>) -> Self {
        Self { code, cause: cause.into(), index: EtcdIndex::ZERO, is_overload: false }
    }

    /// The member has too many requests in progress. etcd sends this text if too many committed entries aren't
    /// applied yet.
    #[must_use]
    pub fn too_many_requests() -> Self {
        Self { is_overload: true, ..Self::request(ErrorCode::RaftInternal, "etcdserver: too many requests") }
    }

    /// The quota is used up. etcd's v2 API has no such error, so the text is that of its v3 API.
    #[must_use]
    pub fn space_exceeded() -> Self {
        Self::request(ErrorCode::RaftInternal, "etcdserver: mvcc: database space exceeded")
    }

    pub const fn status(&self) -> u16 {
        if self.is_overload { 503 } else { self.code.status() }
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        let code = match error.code {
            StoreErrorCode::KeyNotFound => ErrorCode::KeyNotFound,
            StoreErrorCode::CompareFailed => ErrorCode::CompareFailed,
            StoreErrorCode::NotFile => ErrorCode::NotFile,
            StoreErrorCode::NotDirectory => ErrorCode::NotDirectory,
            StoreErrorCode::NodeExists => ErrorCode::NodeExists,
            StoreErrorCode::RootReadOnly => ErrorCode::RootReadOnly,
            StoreErrorCode::DirectoryNotEmpty => ErrorCode::DirectoryNotEmpty,
            StoreErrorCode::InvalidPath => ErrorCode::InvalidField,
            StoreErrorCode::IndexCleared => ErrorCode::EventIndexCleared,
        };
        Self { code, cause: error.cause, index: error.index, is_overload: false }
    }
}

/// Appends the body, with a newline at the end.
pub fn render_error(out: &mut Vec<u8>, error: &ApiError) {
    out.extend_from_slice(b"{\"errorCode\":");
    json::push_u64(out, error.code as u64);
    out.extend_from_slice(b",\"message\":");
    json::push_string(out, error.code.message().as_bytes());
    if !error.cause.is_empty() {
        out.extend_from_slice(b",\"cause\":");
        json::push_string(out, &error.cause);
    }
    out.extend_from_slice(b",\"index\":");
    json::push_u64(out, error.index.get());
    out.extend_from_slice(b"}\n");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_empty_cause_is_left_out() {
        let mut out = Vec::new();
        let mut error = ApiError { index: EtcdIndex::new(7), ..ApiError::request(ErrorCode::NotFile, Vec::new()) };
        render_error(&mut out, &error);
        assert_eq!(out, b"{\"errorCode\":102,\"message\":\"Not a file\",\"index\":7}\n");
        out.clear();
        error.cause = b"/a<".to_vec();
        render_error(&mut out, &error);
        assert_eq!(out, b"{\"errorCode\":102,\"message\":\"Not a file\",\"cause\":\"/a\\u003c\",\"index\":7}\n");
    }

    #[test]
    fn timeouts_are_explained_as_in_etcd() {
        let second = Duration::from_secs(1);
        let cause = |age: u32, elected: Option<u32>, was_connected| {
            let elected = elected.map(|ago| second * ago);
            let request = TimedOutRequest { age: second * age, elected, election_timeout: second, was_connected };
            String::from_utf8(request.error().cause).unwrap()
        };
        let (plain, leader, connection) = (
            "etcdserver: request timed out",
            "etcdserver: request timed out, possibly due to previous leader failure",
            "etcdserver: request timed out, possibly due to connection lost",
        );
        assert_eq!(cause(7, None, true), plain);
        assert_eq!(cause(7, None, false), connection);
        assert_eq!(cause(7, Some(6), true), leader);
        assert_eq!(cause(7, Some(6), false), leader);
        assert_eq!(cause(7, Some(5), true), plain, "the election was won two election timeouts after the request");
        assert_eq!(cause(7, Some(7), true), plain);
        assert_eq!(cause(7, Some(8), false), connection, "the request arrived after the election");
    }
}
