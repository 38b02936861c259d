//! Why requests have failed.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ringbench::grpc::CallError;
use serde_json::{Value, json};

use crate::error::BenchError;

/// The messages of a server may all differ, for example by an ID.
const MESSAGES_MAX: usize = 20;
/// The status under which failed calls of the v3 API are counted.
pub const CALL_FAILED: u16 = 500;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The HTTP status and the words of the server.
    #[error("{1}")]
    Response(u16, String),
    /// The connection has ended, for this reason.
    #[error("{0}")]
    Connection(String),
    #[error("timeout")]
    Timeout,
}

impl Failure {
    /// A call that has ended without the expected message.
    pub fn of_call(error: Option<CallError>) -> Self {
        let words = error.map(|CallError { code, message }| format!("{code}: {message}"));
        Self::Response(CALL_FAILED, words.unwrap_or_else(|| "the server ended the call".to_owned()))
    }
}

/// Numbers of requests that failed.
#[derive(Clone, Debug, Default)]
pub struct Failures {
    pub by_status: BTreeMap<u16, u64>,
    pub connection: u64,
    pub timeout: u64,
    by_message: BTreeMap<String, u64>,
}

impl Failures {
    pub fn total(&self) -> u64 {
        self.by_status.values().sum::<u64>() + self.connection + self.timeout
    }

    pub fn add(&mut self, failure: Failure) {
        let (count, mut message) = match failure {
            Failure::Response(status, words) => (self.by_status.entry(status).or_default(), words),
            Failure::Connection(cause) => (&mut self.connection, cause),
            Failure::Timeout => return self.timeout += 1,
        };
        *count += 1;

        if self.by_message.len() >= MESSAGES_MAX && !self.by_message.contains_key(&message) {
            message = "other messages".to_owned();
        }
        *self.by_message.entry(message).or_default() += 1;
    }

    /// The most frequent message comes first.
    pub fn messages(&self) -> Vec<(&str, u64)> {
        let mut messages: Vec<_> = self.by_message.iter().map(|(message, count)| (message.as_str(), *count)).collect();
        messages.sort_by_key(|(_, count)| Reverse(*count));
        messages
    }

    pub fn json(&self) -> Value {
        let messages = self.messages().into_iter().map(|(message, count)| json!({"message": message, "count": count}));
        json!({
            "total": self.total(),
            "by_status": self.by_status,
            "connection": self.connection,
            "timeout": self.timeout,
            "messages": messages.collect::<Vec<_>>(),
        })
    }

    /// Returns a text such as `2 x 404, 1 x timeout`, or `none`.
    pub fn summary(&self) -> String {
        let statuses = self.by_status.iter().map(|(status, n)| format!("{n} x {status}"));
        let others = [(self.connection, "connection"), (self.timeout, "timeout")];
        let others = others.iter().filter(|(n, _)| *n > 0).map(|(n, name)| format!("{n} x {name}"));
        let all: Vec<String> = statuses.chain(others).collect();
        if all.is_empty() { "none".into() } else { all.join(", ") }
    }

    /// Fails unless there are no failures.
    pub fn check(&self, action: &'static str) -> Result<(), BenchError> {
        if self.total() == 0 { Ok(()) } else { Err(BenchError::RequestsFailed { action, errors: self.explanation() }) }
    }

    /// The summary, and the most frequent message.
    pub fn explanation(&self) -> String {
        match self.messages().first() {
            Some((message, _)) => format!("{}: {message}", self.summary()),
            None => self.summary(),
        }
    }
}
