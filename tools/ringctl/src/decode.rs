//! The options `--decode` and `--show-secrets` of `get` and `show`. Values are decoded here, so `get` also works with etcd.

use ringd_cli::decoded::{self, SECRETS_NOTE};
use ringd_values::{Decoded, Secrets};

use crate::flags::{FlagKind, FlagSpec, FlagValues, flag};
use crate::output::eprintln;

pub const DECODE: FlagSpec =
    flag(&["decode"], FlagKind::Bool, "print Kubernetes objects as YAML, JSON indented, and binary values in hex")
        .in_any_order();
pub const SHOW_SECRETS: FlagSpec =
    flag(&["show-secrets"], FlagKind::Bool, "with --decode, also print the data of Kubernetes Secrets").in_any_order();

/// Decodes the values of one command.
pub struct ValueDecoder {
    secrets: Secrets,
    has_hidden: bool,
}

impl ValueDecoder {
    /// Fails if the options would have no effect. `has_text` says whether the output format can contain decoded values.
    pub fn check(flags: &FlagValues, has_text: bool) -> Result<(), &'static str> {
        match (flags.is_set("decode"), flags.is_set("show-secrets")) {
            (false, true) => Err("--show-secrets needs --decode"),
            (true, _) if flags.is_set("hex") => Err("--decode and --hex exclude each other"),
            (true, _) if !has_text => Err("--decode needs the output format simple"),
            _ => Ok(()),
        }
    }

    /// `None` without `--decode`.
    pub fn new(flags: &FlagValues) -> Option<Self> {
        let secrets = decoded::secrets(flags.is_set("show-secrets"));
        flags.is_set("decode").then_some(Self { secrets, has_hidden: false })
    }

    pub fn decode(&mut self, key: &[u8], value: &[u8]) -> Decoded {
        let decoded = ringd_values::decode(key, value, self.secrets);
        self.has_hidden |= decoded.has_hidden;
        decoded
    }

    /// The text that is printed instead of `value`.
    pub fn text(&mut self, key: &[u8], value: &[u8]) -> String {
        decoded::value_text(&self.decode(key, value)).to_owned()
    }

    /// After the output, says whether data was hidden.
    pub fn finish(self) {
        if self.has_hidden {
            eprintln(&format!("note: {SECRETS_NOTE}"));
        }
    }
}
