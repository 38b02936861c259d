//! The services for operators, which belong to neither API: health, metrics, profiles, the history and the console.

pub(crate) mod console;
pub(crate) mod console_keys;
pub(crate) mod erase;
pub(crate) mod history;
pub(crate) mod observe;
pub(crate) mod pages;
pub(crate) mod probes;
pub(crate) mod profile;
pub(crate) mod status;
pub(crate) mod takeover;
