//! Passes the messages of raft-rs to the shell.
//!
//! Its own levels `debug` and `trace` are dropped. They have a line for each message between members, with the keys, values and
//! password hashes in its entries.

use std::fmt::{self, Write as _};
use std::sync::{Arc, OnceLock};

use slog::{Drain, KV as _, Key, Level, Never, OwnedKVList, Record, Serializer};

/// Writes a message. It is only formatted if it is shown.
pub type Output = fn(&dyn fmt::Display);

/// Discards all messages until it has an output.
#[derive(Clone, Default)]
pub(super) struct Logger(Arc<OnceLock<Output>>);

impl Logger {
    pub(super) fn for_raft(&self) -> slog::Logger {
        slog::Logger::root(self.clone(), slog::o!())
    }

    pub(super) fn set_output(&self, output: Output) {
        assert!(self.0.set(output).is_ok(), "the output is set once");
    }
}

impl Drain for Logger {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        if let Some(output) = self.0.get().filter(|_| record.level().is_at_least(Level::Info)) {
            output(&Message(record));
        }
        Ok(())
    }
}

struct Message<'a>(&'a Record<'a>);

impl fmt::Display for Message<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = Fields(String::new());
        self.0.kv().serialize(self.0, &mut fields).map_err(|_| fmt::Error)?;
        write!(f, "{}{}", self.0.msg(), fields.0)
    }
}

struct Fields(String);

impl Serializer for Fields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        Ok(write!(self.0, ", {key}: {value}")?)
    }
}
