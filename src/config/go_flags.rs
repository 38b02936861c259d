//! Go's command-line syntax and value syntax, which etcd's users expect.
//!
//! `-x v`, `--x v`, `-x=v` and `--x=v` mean the same. The value of a boolean flag needs `=`. If a flag is repeated, its last
//! value counts, except for `--ringd-quota-prefix`. A word that doesn't belong to a flag is an error. Error messages
//! are those of Go's `flag` package.

use std::time::Duration;

use clap::builder::{Arg, ArgAction, Command};

use super::flags::{FLAGS, Flag, FlagKind, FlagStatus, IGNORED, find};
use super::name::flag;
use super::url::Url;

/// The flags of a command line.
#[derive(Debug)]
pub struct ParsedArgs {
    matches: clap::ArgMatches,
    /// Names of [`IGNORED`] flags that were given.
    pub ignored: Vec<&'static str>,
    /// Whether the help was requested as `-h`.
    pub(super) wants_summary: bool,
}

impl ParsedArgs {
    /// The value of a flag, if it was given.
    #[must_use]
    pub fn get(&self, flag: &Flag) -> Option<&str> {
        self.matches.get_one::<String>(flag.name).map(String::as_str)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum ArgsError {
    /// An invalid flag. Contains Go's message. etcd exits with 2.
    Flag(String),
    /// A word that doesn't belong to a flag. etcd exits with 1.
    Word(String),
}

/// An older name has the effect of the flag that it stands for.
fn has_effect(flag: &Flag) -> bool {
    match flag.status {
        FlagStatus::Effective => true,
        FlagStatus::NoEffect(_) => false,
        FlagStatus::Renamed(new) => find(new).is_some_and(has_effect),
    }
}

/// The clap command for parsing, help and completion. Every flag takes one value.
#[must_use]
pub fn command() -> Command {
    // clap prints headings in the order of their first flags.
    let mut flags: Vec<&Flag> = FLAGS.iter().collect();
    flags.sort_by_key(|flag| !has_effect(flag));
    let args = flags.into_iter().map(|flag| {
        let default = if flag.default.is_empty() { String::new() } else { format!(" [default: {}]", flag.default) };
        let note = match flag.status {
            FlagStatus::Effective | FlagStatus::Renamed(_) => String::new(),
            FlagStatus::NoEffect(reason) => format!(" No effect: {reason}."),
        };
        Arg::new(flag.name)
            .long(flag.name)
            .help(format!("{}{note}{default}", flag.description()))
            .help_heading(if has_effect(flag) { flag.group.heading() } else { "Accepted without effect" })
            .action(ArgAction::Set)
            .overrides_with(flag.name)
            .allow_hyphen_values(true)
            .value_name(match flag.kind {
                FlagKind::Bool => "BOOL",
                FlagKind::Uint | FlagKind::Int => "NUMBER",
                FlagKind::Size | FlagKind::SignedSize => "SIZE",
                FlagKind::Urls => "URLS",
                FlagKind::Duration => "DURATION",
                FlagKind::Text | FlagKind::Exact | FlagKind::Choice(_) => "TEXT",
            })
    });
    Command::new("ringd")
        .no_binary_name(true)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .override_usage("ringd [flags]")
        .about(
            "A distributed key-value store that serves the v2 and v3 APIs of etcd. A setting is a flag such as --data-dir, an \
             environment variable such as ETCD_DATA_DIR (RINGD_RING for --ringd-ring), or a line of the file that \
             --config-file names. A DURATION is a number with a unit, such as 500ms, 30s or 2h. A SIZE is a number of bytes, or a \
             number with a unit, such as 512MiB or 8GB.",
        )
        .args(args)
}

/// Parses a command line without the program's name.
pub fn parse(args: Vec<String>) -> Result<ParsedArgs, ArgsError> {
    let Normalized { words, ignored, wants_summary } = normalize(args)?;
    // clap accepts these words, because each one is `--NAME=VALUE` with a known name.
    let matches = command().try_get_matches_from(words).map_err(|error| ArgsError::Flag(error.to_string()))?;
    for flag in FLAGS {
        let Some(value) = matches.get_one::<String>(flag.name) else { continue };
        check(flag.kind, value).map_err(|error| {
            ArgsError::Flag(match flag.kind {
                FlagKind::Bool => format!("invalid boolean value {value:?} for -{}: {error}", flag.name),
                _ => format!("invalid value {value:?} for flag -{}: {error}", flag.name),
            })
        })?;
    }
    Ok(ParsedArgs { matches, ignored, wants_summary })
}

#[derive(Default)]
struct Normalized {
    /// Each word is `--NAME=VALUE`.
    words: Vec<String>,
    ignored: Vec<&'static str>,
    wants_summary: bool,
}

impl Normalized {
    fn push(&mut self, name: &str, value: &str) {
        let head = format!("--{name}=");
        let is_list = name == flag!("ringd-quota-prefix").as_str();
        match self.words.iter_mut().find(|word| is_list && word.starts_with(&head)) {
            Some(earlier) => earlier.extend([",", value]),
            None => self.words.push(head + value),
        }
    }
}

/// Converts all forms of flags to one, and leaves out the [`IGNORED`] flags.
fn normalize(args: Vec<String>) -> Result<Normalized, ArgsError> {
    let mut line = Normalized::default();
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            return args.next().map_or(Ok(line), |word| Err(ArgsError::Word(word)));
        }

        let Some(body) = arg.strip_prefix('-').filter(|body| !body.is_empty()) else {
            return Err(ArgsError::Word(arg));
        };
        let body = body.strip_prefix('-').unwrap_or(body);
        if body.is_empty() || body.starts_with(['-', '=']) {
            return Err(ArgsError::Flag(format!("bad flag syntax: {arg}")));
        }

        let (name, value) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value.to_owned())));
        line.wants_summary |= name == "h";
        let name = if name == "h" { "help" } else { name };
        if let Some(known) = IGNORED.iter().find(|known| **known == name) {
            line.ignored.push(*known);
            continue;
        }

        let Some(flag) = find(name) else {
            return Err(ArgsError::Flag(format!("flag provided but not defined: -{name}")));
        };
        let value = match value {
            Some(value) => value,
            None if flag.kind == FlagKind::Bool => "true".to_owned(),
            None => args.next().ok_or_else(|| ArgsError::Flag(format!("flag needs an argument: -{name}")))?,
        };
        if name == flag!("check-process").as_str() {
            check_one_process(trim(flag.kind, &value), args.as_slice()).map_err(ArgsError::Flag)?;
        }
        line.push(name, trim(flag.kind, &value));
    }
    Ok(line)
}

/// `$(pidof etcd)` can yield any number of IDs. Without quotes, the further ones are in `rest`.
fn check_one_process(value: &str, rest: &[String]) -> Result<(), String> {
    let further = rest.iter().map(String::as_str).take_while(|word| parse_uint(word).is_ok());
    let ids: Vec<&str> = value.split([' ', '\n', ',']).filter(|id| !id.is_empty()).chain(further).collect();
    match ids[..] {
        [id] if parse_uint(id).is_ok() => Ok(()),
        [] | [_] => Err(format!(
            "--check-process needs a process ID, not {value:?}: start etcd, and give the output of `pidof etcd`"
        )),
        _ => Err(format!(
            "--check-process takes one process ID, but got {}: run it once for each process",
            ids.join(", ")
        )),
    }
}

/// Removes white space and quotes that an editor, a shell or a container tool has added around a value. [`FlagKind::Exact`]
/// values keep them.
#[must_use]
pub fn trim(kind: FlagKind, value: &str) -> &str {
    if kind == FlagKind::Exact { value } else { ringd_input::bare(value) }
}

/// Checks the syntax of a value. The error is the last part of Go's message.
pub fn check(kind: FlagKind, value: &str) -> Result<(), String> {
    match kind {
        FlagKind::Text | FlagKind::Exact => Ok(()),
        FlagKind::Duration => parse_signed_duration(value).map(drop).map_err(|_| "parse error".to_owned()),
        FlagKind::Bool => parse_bool(value).map(drop),
        FlagKind::Uint => parse_uint(value).map(drop),
        FlagKind::Int => parse_int(value).map(drop),
        FlagKind::Size => parse_size(value).map(drop),
        FlagKind::SignedSize => parse_signed_size(value).map(drop),
        FlagKind::Urls => Url::parse_list(value).map(drop),
        FlagKind::Choice(choices) if choices.contains(&value) => Ok(()),
        FlagKind::Choice(_) => Err("invalid value".to_owned()),
    }
}

/// Go's `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err("parse error".to_owned()),
    }
}

/// Go's `strconv.ParseUint(text, 0, 64)`. Accepts the prefixes `0x`, `0o`, `0b` and `0`, and `_` between digits.
pub fn parse_uint(text: &str) -> Result<u64, String> {
    let invalid = || "parse error".to_owned();
    let lower = text.to_ascii_lowercase();
    let (radix, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };
    // `_` is allowed after a prefix and between two digits.
    if lower.starts_with('_') || digits.ends_with('_') || digits.contains("__") {
        return Err(invalid());
    }
    let digits = digits.replace('_', "");
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(invalid());
    }
    u64::from_str_radix(&digits, radix).map_err(|_| "value out of range".to_owned())
}

/// Go's `strconv.ParseInt(text, 0, 64)`.
pub fn parse_int(text: &str) -> Result<i64, String> {
    let (is_negative, digits) = match text.as_bytes() {
        [b'-', ..] => (true, &text[1..]),
        [b'+', ..] => (false, &text[1..]),
        _ => (false, text),
    };
    let size = i128::from(parse_uint(digits)?);
    i64::try_from(if is_negative { -size } else { size }).map_err(|_| "value out of range".to_owned())
}

/// Like [`parse_uint`], and also accepts a number of bytes with a unit.
pub fn parse_size(text: &str) -> Result<u64, String> {
    parse_uint(text).or_else(|error| with_unit(text, error))
}

/// Like [`parse_int`], and also accepts a number of bytes with a unit.
pub fn parse_signed_size(text: &str) -> Result<i64, String> {
    parse_int(text).or_else(|error| i64::try_from(with_unit(text, error)?).map_err(|_| "value out of range".to_owned()))
}

/// Parses a size with a unit. Without one, returns Go's `error` about the number.
fn with_unit(text: &str, error: String) -> Result<u64, String> {
    if !text.ends_with(|last: char| last.is_ascii_alphabetic()) {
        return Err(error);
    }
    ringd_input::parse_size(text).map_err(|error| error.text().to_owned())
}

/// Go's `time.ParseDuration` without negative durations, such as `2h`, `1m30s` or `500ms`. A number without a unit is in
/// nanoseconds, as in etcd's configuration files.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    if let Ok(nanos) = text.parse() {
        return Ok(Duration::from_nanos(nanos));
    }
    let nanos = ringd_input::parse_duration_nanos(text)?;
    if nanos >= i64::MAX as f64 {
        return Err(format!("time: invalid duration {text:?}"));
    }
    Ok(Duration::from_nanos(nanos as u64))
}

/// Like [`parse_duration`], with a sign. A negative duration counts as 0.
pub fn parse_signed_duration(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text.strip_prefix(['+', '-']).unwrap_or(text))?;
    Ok(if text.starts_with('-') { Duration::ZERO } else { duration })
}

/// The warning for a duration without a unit, which is valid, but probably not meant in nanoseconds. `setting` is the
/// flag or the variable.
pub fn unit_warning(setting: &str, value: &str) -> Option<String> {
    let nanos: u64 = value.parse().ok().filter(|&nanos| nanos > 0)?;
    let form = if nanos < 1_000_000 {
        format!("{setting}={nanos}s for seconds, or {setting}={nanos}ns")
    } else {
        format!("{setting}={:?}", Duration::from_nanos(nanos))
    };
    Some(format!("{setting}={nanos} means {nanos} nanoseconds, because the unit is missing: write {form}"))
}

#[test]
fn parses_durations_like_go() {
    for (text, seconds) in
        [("2h", 7200.0), ("1m30s", 90.0), ("1.5s", 1.5), ("500ms", 0.5), ("20000000000", 20.0), ("0", 0.0)]
    {
        assert_eq!(parse_duration(text), Ok(Duration::from_secs_f64(seconds)), "{text}");
    }
    for invalid in ["", "s", "5 s", "-1s", "1x", "1s5", "9999999999h"] {
        assert!(parse_duration(invalid).is_err(), "{invalid}");
    }
}
