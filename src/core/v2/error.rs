//! Errors of store operations. A failed operation has no effect on the store.

use ringd_storage::ids::EtcdIndex;

/// etcd's error codes. The numbers are part of the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum StoreErrorCode {
    /// The node or one of its parent directories doesn't exist.
    KeyNotFound = 100,
    /// `prevValue` or `prevIndex` does not match.
    CompareFailed = 101,
    /// The operation requires a file, but the node is a directory.
    NotFile = 102,
    /// A component of the path is a file.
    NotDirectory = 104,
    /// The request has `prevExist=false`, but the node exists.
    NodeExists = 105,
    /// The root can't be changed.
    RootReadOnly = 107,
    /// A directory with children can only be deleted with `recursive`.
    DirectoryNotEmpty = 108,
    /// The path is relative or too long, or has an empty component.
    InvalidPath = 209,
    /// The history no longer contains the requested index.
    IndexCleared = 401,
}

/// The error of a failed operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code:?} ({}) at index {index}", String::from_utf8_lossy(cause))]
pub struct StoreError {
    pub code: StoreErrorCode,
    /// The `cause` field of etcd's response, usually a path. Not necessarily UTF-8, and possibly empty.
    pub cause: Vec<u8>,
    /// The store index at the time of the error.
    pub index: EtcdIndex,
}
