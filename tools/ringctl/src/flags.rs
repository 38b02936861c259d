//! Defines flags for both APIs, and parses those of the v2 API like Go's `flag` package and the `cli` library of etcdctl: one
//! and two dashes mean the same, unknown flags are errors, and `--` ends the flags. `v3/line.rs` parses those of the v3 API.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::ops::Deref;
use std::time::Duration;

/// An argument as text and as bytes. Keys and values can be any bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Arg {
    text: String,
    bytes: OsString,
}

impl From<OsString> for Arg {
    fn from(bytes: OsString) -> Arg {
        Arg { text: bytes.to_string_lossy().into_owned(), bytes }
    }
}

impl fmt::Display for Arg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Arg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

impl Deref for Arg {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl AsRef<[u8]> for Arg {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_encoded_bytes()
    }
}

impl AsRef<OsStr> for Arg {
    fn as_ref(&self) -> &OsStr {
        &self.bytes
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    Bool,
    Text,
    Int,
    Uint,
    /// Like `Int`, or a number of bytes with a unit.
    Size,
    Time,
    /// A text. The flag can be repeated.
    List,
}

#[derive(Clone, Copy, Debug)]
pub struct FlagSpec {
    /// [`FlagValues`] are stored under the first name.
    pub names: &'static [&'static str],
    pub kind: FlagKind,
    pub help: &'static str,
    /// The word that stands for the flag's value in help texts.
    pub placeholder: &'static str,
    /// The default in help texts. Empty: none.
    pub default: &'static str,
    /// The environment variable that is used if the flag is missing. Empty: none.
    pub variable: &'static str,
    /// See [`FlagSpec::in_any_order`].
    pub allows_any_order: bool,
}

pub const fn flag(names: &'static [&'static str], kind: FlagKind, help: &'static str) -> FlagSpec {
    FlagSpec { names, kind, help, placeholder: "value", default: "", variable: "", allows_any_order: false }
}

impl FlagSpec {
    pub const fn with_variable(self, variable: &'static str) -> FlagSpec {
        FlagSpec { variable, ..self }
    }

    pub const fn with_default(self, default: &'static str) -> FlagSpec {
        FlagSpec { default, ..self }
    }

    /// In a command line with this flag, [`parse_reordered`] doesn't stop at the argument after a Boolean flag. This is for
    /// flags that neither etcdctl nor ringctl 0.2.0 has, because no script can rely on their being ignored.
    pub const fn in_any_order(self) -> FlagSpec {
        FlagSpec { allows_any_order: true, ..self }
    }
}

/// Every command has this flag.
pub const HELP: FlagSpec = FlagSpec {
    names: &["help", "h"],
    kind: FlagKind::Bool,
    help: "show help",
    placeholder: "",
    default: "",
    variable: "",
    allows_any_order: false,
};

/// Why a command line is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlagError {
    NotDefined(String),
    NeedsArgument(String),
    BadSyntax(String),
    Invalid { value: String, flag: String, why: &'static str },
    InvalidBool { value: String, flag: String },
}

impl fmt::Display for FlagError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FlagError::NotDefined(flag) => write!(f, "flag provided but not defined: -{flag}"),
            FlagError::NeedsArgument(flag) => write!(f, "flag needs an argument: -{flag}"),
            FlagError::BadSyntax(arg) => write!(f, "bad flag syntax: {arg}"),
            FlagError::Invalid { value, flag, why } => write!(f, "invalid value {value:?} for flag -{flag}: {why}"),
            FlagError::InvalidBool { value, flag } => {
                write!(f, "invalid boolean value {value:?} for -{flag}: parse error")
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
enum FlagValue {
    Bool(bool),
    Text(String),
    Int(i64),
    Uint(u64),
    /// `None`: a negative duration.
    Time(Option<Duration>),
    List(Vec<String>),
}

/// The values of flags by their first names.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FlagValues(BTreeMap<&'static str, FlagValue>);

impl FlagValues {
    pub fn is_set(&self, name: &str) -> bool {
        self.0.get(name) == Some(&FlagValue::Bool(true))
    }

    /// The text of a flag. `None` if it is missing or empty.
    pub fn text(&self, name: &str) -> Option<&str> {
        match self.0.get(name) {
            Some(FlagValue::Text(text)) if !text.is_empty() => Some(text),
            _ => None,
        }
    }

    /// The text of a flag, which can be empty. `None` if it is missing.
    pub fn given(&self, name: &str) -> Option<&str> {
        if let Some(FlagValue::Text(text)) = self.0.get(name) { Some(text) } else { None }
    }

    /// All texts of a flag that can be repeated.
    pub fn list(&self, name: &str) -> &[String] {
        if let Some(FlagValue::List(texts)) = self.0.get(name) { texts } else { &[] }
    }

    /// 0 if the flag is missing.
    pub fn int(&self, name: &str) -> i64 {
        if let Some(FlagValue::Int(n)) = self.0.get(name) { *n } else { 0 }
    }

    /// 0 if the flag is missing.
    pub fn uint(&self, name: &str) -> u64 {
        if let Some(FlagValue::Uint(n)) = self.0.get(name) { *n } else { 0 }
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The value of a flag as text. `None` if it is missing.
    pub fn shown(&self, name: &str) -> Option<String> {
        Some(match self.0.get(name)? {
            FlagValue::Bool(on) => on.to_string(),
            FlagValue::Text(text) => text.clone(),
            FlagValue::Int(n) => n.to_string(),
            FlagValue::Uint(n) => n.to_string(),
            FlagValue::Time(time) => format!("{:?}", time.unwrap_or_default()),
            FlagValue::List(texts) => texts.join(","),
        })
    }

    /// The value of a Boolean flag, or `default` if it is missing.
    pub fn switch(&self, name: &str, default: bool) -> bool {
        if let Some(FlagValue::Bool(on)) = self.0.get(name) { *on } else { default }
    }

    /// Sets `flag` to the value in `text`, or adds the value to the list of a repeated flag. Errors contain `name`, the name
    /// of the flag in the command line.
    ///
    /// # Errors
    /// The text isn't a valid value.
    pub fn put(&mut self, flag: &'static FlagSpec, name: &str, text: &str) -> Result<(), FlagError> {
        match (self.0.get_mut(flag.names[0]), parse_value(flag.kind, name, text)?) {
            (Some(FlagValue::List(earlier)), FlagValue::List(more)) => earlier.extend(more),
            (_, value) => drop(self.0.insert(flag.names[0], value)),
        }
        Ok(())
    }

    /// Replaces the value of the flag `name`, which must be in `flags` and accept `text`.
    pub fn set(&mut self, flags: &'static [FlagSpec], name: &str, text: &str) {
        let flag = find(flags, name).expect("the flag exists");
        self.0.insert(flag.names[0], parse_value(flag.kind, name, text).expect("a valid value"));
    }

    /// Adds other values, which override existing ones.
    pub fn extend(&mut self, more: FlagValues) {
        self.0.extend(more.0);
    }

    pub fn time(&self, name: &str, default: Duration) -> Duration {
        if let Some(FlagValue::Time(time)) = self.0.get(name) { time.unwrap_or(Duration::ZERO) } else { default }
    }
}

fn find(flags: &'static [FlagSpec], name: &str) -> Option<&'static FlagSpec> {
    flags.iter().chain([&HELP]).find(|f| f.names.contains(&name))
}

/// The name in an argument that looks like a flag: `--name` or `-name=value`.
pub fn flag_name(arg: &str) -> Option<&str> {
    let name = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'))?;
    let name = name.split('=').next().unwrap_or("");
    (!name.is_empty()).then_some(name)
}

/// Parses the arguments of a command, whose flags can also follow other arguments: known flags, each with the argument
/// after it, are moved to the front. This includes the argument after a Boolean flag, and parsing stops at that
/// argument, so later flags become arguments. Everything after `--` is an argument, even if it looks like a flag.
pub fn parse_reordered(flags: &'static [FlagSpec], args: &[Arg]) -> Result<(FlagValues, Vec<Arg>), FlagError> {
    let mut known = args.iter().take_while(|arg| &***arg != "--").filter_map(|arg| find(flags, flag_name(arg)?));
    let (mut first, rest, plain) = split_flags(flags, args, !known.any(|flag| flag.allows_any_order));
    first.extend(rest);
    let (values, mut args) = parse(flags, &first)?;
    args.extend_from_slice(plain.get(1..).unwrap_or_default());
    Ok((values, args))
}

/// Extracts the values of `flags` from the arguments before `--`. Returns the remaining arguments.
pub fn take(flags: &'static [FlagSpec], args: &[Arg]) -> Result<(FlagValues, Vec<Arg>), FlagError> {
    let (first, mut rest, plain) = split_flags(flags, args, false);
    let (values, _) = parse(flags, &first)?;
    rest.extend_from_slice(plain);
    Ok((values, rest))
}

/// Splits arguments into known flags with their values, other arguments, and everything from `--` on. If `all_have_values` is
/// true, the argument after a Boolean flag also belongs to the flag.
fn split_flags<'a>(
    flags: &'static [FlagSpec],
    args: &'a [Arg],
    all_have_values: bool,
) -> (Vec<Arg>, Vec<Arg>, &'a [Arg]) {
    let (mut first, mut rest, mut plain) = (Vec::new(), Vec::new(), &[][..]);
    // The kind of the last flag, if the next argument can be its value.
    let mut pending = None;
    for (i, arg) in args.iter().enumerate() {
        let known = flag_name(arg).and_then(|name| find(flags, name));
        if let Some(flag) = known {
            let has_value = all_have_values || flag.kind != FlagKind::Bool;
            pending = (has_value && !arg.contains('=')).then_some(flag.kind);
            first.push(arg.clone());
        } else if &**arg == "--" && pending.is_none_or(|kind| kind == FlagKind::Bool) {
            plain = &args[i..];
            break;
        } else if pending.take().is_some() {
            first.push(arg.clone());
        } else {
            rest.push(arg.clone());
        }
    }
    (first, rest, plain)
}

/// Parses flags up to `--` or the first argument that isn't a flag. Returns their values and the remaining arguments.
pub fn parse(flags: &'static [FlagSpec], args: &[Arg]) -> Result<(FlagValues, Vec<Arg>), FlagError> {
    let mut values = FlagValues::default();
    let mut at = 0;
    while let Some(arg) = args.get(at) {
        if &**arg == "--" {
            at += 1;
            break;
        }
        let Some(body) = arg.strip_prefix('-').filter(|b| !b.is_empty()) else { break };
        at += 1;
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.starts_with(['-', '=']) {
            return Err(FlagError::BadSyntax(arg.to_string()));
        }
        let (name, inline) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
        let flag = find(flags, name).ok_or_else(|| FlagError::NotDefined(name.to_owned()))?;
        let text = match (flag.kind, inline) {
            (FlagKind::Bool, None) => "true",
            (_, Some(text)) => text,
            (_, None) => {
                let text = args.get(at).ok_or_else(|| FlagError::NeedsArgument(name.to_owned()))?;
                at += 1;
                &**text
            }
        };
        values.put(flag, name, text)?;
    }
    Ok((values, args[at..].to_vec()))
}

fn parse_value(kind: FlagKind, name: &str, text: &str) -> Result<FlagValue, FlagError> {
    let invalid = |why| FlagError::Invalid { value: text.to_owned(), flag: name.to_owned(), why };
    match kind {
        FlagKind::Text => Ok(FlagValue::Text(text.to_owned())),
        FlagKind::List => Ok(FlagValue::List(vec![text.to_owned()])),
        FlagKind::Bool => match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(FlagValue::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(FlagValue::Bool(false)),
            _ => Err(FlagError::InvalidBool { value: text.to_owned(), flag: name.to_owned() }),
        },
        FlagKind::Int => {
            let (negative, digits) = match text.strip_prefix('-') {
                Some(digits) => (true, digits),
                None => (false, text.strip_prefix('+').unwrap_or(text)),
            };
            let size = parse_uint(digits).map_err(invalid)?;
            let signed = if negative { 0i64.checked_sub_unsigned(size) } else { 0i64.checked_add_unsigned(size) };
            signed.map(FlagValue::Int).ok_or_else(|| invalid(OUT_OF_RANGE))
        }
        FlagKind::Size => parse_value(FlagKind::Int, name, text).or_else(|_| {
            let bytes = ringd_input::parse_size(text).map_err(|error| invalid(error.text()))?;
            i64::try_from(bytes).map(FlagValue::Int).map_err(|_| invalid(OUT_OF_RANGE))
        }),
        FlagKind::Uint => parse_uint(text).map(FlagValue::Uint).map_err(invalid),
        FlagKind::Time => parse_duration(text).map(FlagValue::Time).ok_or_else(|| invalid(PARSE_ERROR)),
    }
}

const PARSE_ERROR: &str = "parse error";
const OUT_OF_RANGE: &str = "value out of range";

/// A decimal number, or one with Go's prefixes `0x`, `0o`, `0b` and `0`.
fn parse_uint(text: &str) -> Result<u64, &'static str> {
    let lower = text.to_ascii_lowercase();
    let prefixed = |prefix| lower.strip_prefix(prefix).filter(|rest: &&str| !rest.is_empty());
    let (radix, digits) = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8)]
        .into_iter()
        .find_map(|(prefix, radix)| prefixed(prefix).map(|digits| (radix, digits)))
        .unwrap_or((10, lower.as_str()));
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(PARSE_ERROR);
    }
    u64::from_str_radix(digits, radix).map_err(|_| OUT_OF_RANGE)
}

/// A duration in Go's format: `1h2m3.5s`, `300ms`, `-1s`, `0`. The inner `None` is a negative duration.
fn parse_duration(text: &str) -> Option<Option<Duration>> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let nanos = ringd_input::parse_duration_nanos(unsigned).ok()?;
    let duration = Duration::try_from_secs_f64(nanos / 1e9).ok()?;
    let is_negative = text.starts_with('-') && unsigned != "0";
    Some((!is_negative).then_some(duration))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::APIS;
    use crate::command::find as find_command;

    fn words(text: &str) -> Vec<Arg> {
        text.split_whitespace().map(|word| Arg::from(OsString::from(word))).collect()
    }

    fn set(text: &str) -> Result<(FlagValues, Vec<Arg>), FlagError> {
        parse_reordered(find_command(APIS.v2.commands, "set").expect("set exists").flags, &words(text))
    }

    #[test]
    fn flags_may_follow_arguments_and_keep_their_values() {
        let (values, args) = set("/a 1 --ttl 100").expect("valid");
        assert_eq!((values.int("ttl"), args), (100, words("/a 1")));
        let (values, args) = set("--ttl=5 /a -b").expect("a second word that looks like a flag is an argument");
        assert_eq!((values.int("ttl"), args), (5, words("/a -b")));
        let (_, args) = set("-- /a --ttl").expect("valid");
        assert_eq!(args, words("/a --ttl"));
        let (values, args) = set("--ttl 5 /a -- -5").expect("a value that looks like a flag");
        assert_eq!((values.int("ttl"), args), (5, words("/a -5")));
    }

    #[test]
    fn a_command_after_two_dashes_keeps_its_own_flags() {
        let flags = find_command(APIS.v2.commands, "exec-watch").expect("the command exists").flags;
        for text in ["-r /k -- sh -r --after-index", "-r -- /k sh -r --after-index", "/k -r -- sh -r --after-index"] {
            let (values, args) = parse_reordered(flags, &words(text)).expect(text);
            assert!(values.is_set("recursive"), "{text}");
            assert_eq!(args, words("/k sh -r --after-index"), "{text}");
        }
    }

    #[test]
    fn a_repeated_flag_has_all_values() {
        let flags = find_command(APIS.v2.commands, "import").expect("the command exists").flags;
        let (values, _) = parse_reordered(flags, &words("--hidden /_a --snap x --hidden /_b")).expect("valid");
        assert_eq!(values.list("hidden"), ["/_a", "/_b"]);
    }

    #[test]
    fn global_flags_are_found_among_those_of_a_command() {
        let (values, rest) = take(APIS.v2.globals, &words("--once --endpoints a,b --json -- --debug")).expect("valid");
        assert_eq!((values.text("endpoints"), values.is_set("debug")), (Some("a,b"), false));
        assert_eq!(rest, words("--once --json -- --debug"));
        assert!(take(APIS.v2.globals, &words("--once --endpoints")).is_err());
        let (values, rest) = take(APIS.v2.globals, &words("--no-sync --once")).expect("valid");
        assert_eq!((values.is_set("no-sync"), rest), (true, words("--once")));
    }

    #[test]
    fn arguments_can_be_any_bytes() {
        use std::os::unix::ffi::OsStringExt;
        let raw = Arg::from(OsString::from_vec(b"/\xff".to_vec()));
        let flags = find_command(APIS.v2.commands, "set").expect("set exists").flags;
        let (_, args) = parse_reordered(flags, &[raw]).expect("valid");
        let bytes: &[u8] = args[0].as_ref();
        assert_eq!((bytes, &*args[0]), (&b"/\xff"[..], "/\u{fffd}"));
    }

    #[test]
    fn errors_have_the_texts_of_go() {
        for (text, message) in [
            ("-b x", "flag provided but not defined: -b"),
            ("--bogus=1 x", "flag provided but not defined: -bogus"),
            ("--ttl", "flag needs an argument: -ttl"),
            ("--ttl abc a", "invalid value \"abc\" for flag -ttl: parse error"),
            (
                "--ttl 99999999999999999999 a",
                "invalid value \"99999999999999999999\" for flag -ttl: value out of range",
            ),
            ("--swap-with-index -1 a", "invalid value \"-1\" for flag -swap-with-index: parse error"),
            ("---x", "bad flag syntax: ---x"),
            ("--help=x", "invalid boolean value \"x\" for -help: parse error"),
        ] {
            assert_eq!(set(text).map_err(|e| e.to_string()), Err(message.to_owned()), "{text}");
        }
    }

    #[test]
    fn global_flags_end_at_the_command() {
        let (values, rest) = parse(APIS.v2.globals, &words("-o json --timeout 1.5s set --ttl 1 a")).expect("valid");
        assert_eq!(values.text("output"), Some("json"));
        assert_eq!(values.time("timeout", Duration::ZERO), Duration::from_millis(1500));
        assert_eq!(rest, words("set --ttl 1 a"));
    }

    #[test]
    fn numbers_and_durations_are_parsed() {
        assert_eq!(parse_uint("0x10"), Ok(16));
        assert_eq!(parse_uint("010"), Ok(8));
        assert_eq!(parse_uint("0"), Ok(0));
        assert_eq!(parse_uint(""), Err(PARSE_ERROR));
        assert_eq!(parse_duration("1h2m3s"), Some(Some(Duration::from_secs(3723))));
        assert_eq!(parse_duration("1ns"), Some(Some(Duration::from_nanos(1))));
        assert_eq!(parse_duration("-1s"), Some(None));
        assert_eq!(parse_duration("-0"), Some(Some(Duration::ZERO)));
        assert_eq!(parse_duration("+4.35s"), Some(Some(Duration::from_millis(4350))));
        assert_eq!(parse_duration("3000000h"), Some(Some(Duration::from_secs(3_000_000 * 3600))));
        assert_eq!(parse_duration("5"), None);
        assert_eq!(parse_duration("abc"), None);
    }
}
