//! `ringwal show`, `ls`, `blame` and `diff`: keys at a point in the past, and who changed them last.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use ringd_cli::decoded::{self, SECRETS_NOTE};
use ringd_core::history::change::{self, ApiVersion, HistoryPosition, put_text};
use ringd_core::history::entries::{KeyEntry, below, damage_message, path_of};
use ringd_core::history::replay::PointInTime;
use ringd_core::history::text::{escape, seconds};
use ringd_core::state::machine::Machine;
use ringd_core::v3::Body;
use ringd_input::terminal::Color;
use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::v3::Range;
use serde_json::{Map, Value};

use crate::changes::author;
use crate::history::{HistoryReader, TimeSpan};
use crate::output::Out;
use crate::similar::explain_missing_key;
use crate::{CommandError, DirArgs, ExitStatus, api, point};

/// Stands for a value that can't be read from its snapshot.
const DAMAGED: &str = "(damaged)";

#[derive(Debug, Args)]
pub struct AtArgs {
    #[command(flatten)]
    common: DirArgs,
    /// Key. For ls and blame, also a v2 directory, or the beginning of v3 keys (/: all v3 keys)
    #[arg(default_value = "/")]
    key: String,
    /// Show the state at this moment: a v2 index (4711), rev:N, raft:N, a UTC time (17:48 or 2026-12-17T17:48), or a
    /// time ago (2h) [default: the latest state]
    #[arg(long, value_name = "MOMENT", value_parser = point::parse, allow_hyphen_values = true)]
    at: Option<PointInTime>,
    /// Show only keys of this API [default: both]
    #[arg(long, value_parser = api::parser())]
    api: Option<ApiVersion>,
    /// Also list the contents of subdirectories, which blame always does. No effect on show
    #[arg(long)]
    recursive: bool,
}

#[derive(Debug, Args)]
pub struct ShowArgs {
    #[command(flatten)]
    key: AtArgs,
    /// Print a Kubernetes object as YAML, JSON indented, and a binary value in hex
    #[arg(long)]
    decode: bool,
    /// Also print the data of a Kubernetes Secret
    #[arg(long, requires = "decode")]
    show_secrets: bool,
}

#[derive(Debug, Args)]
pub struct DiffArgs {
    #[command(flatten)]
    common: DirArgs,
    /// First moment: a v2 index (4711), rev:N, raft:N, a UTC time (17:48 or 2026-12-17T17:48), or a time ago (2h)
    #[arg(value_name = "A", value_parser = point::parse)]
    from: PointInTime,
    /// Second moment, in the same formats
    #[arg(value_name = "B", value_parser = point::parse)]
    to: PointInTime,
    /// Compare only this v2 directory, and the v3 keys that begin with this text (/: all v3 keys)
    #[arg(default_value = "/")]
    key: String,
    /// Show old and new values
    #[arg(short, long)]
    patch: bool,
    /// Show a unified diff below each key, with Kubernetes objects as YAML. Overrides --patch
    #[arg(long)]
    decode: bool,
    /// Also show the data of Kubernetes Secrets in diffs
    #[arg(long, requires = "decode")]
    show_secrets: bool,
    /// Also compare managedFields and the last-applied copy of Kubernetes objects
    #[arg(long, requires = "decode")]
    show_managed_fields: bool,
    /// Compare only keys of this API [default: both]
    #[arg(long, value_parser = api::parser())]
    api: Option<ApiVersion>,
}

/// Whether the v2 API has this directory. It may be empty.
fn is_directory(machine: &mut Machine, key: &str) -> bool {
    machine.store.lookup(path_of(key)).is_ok_and(|node| node.is_dir())
}

pub fn show(shown: &ShowArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let args = &shown.key;
    let (mut history, kept) = match args.api {
        Some(ApiVersion::V2) => (HistoryReader::at(&args.common, args.at)?, None),
        _ => HistoryReader::at_or_after(&args.common, args.at)?,
    };
    let note = history.note();
    history.check_end()?;
    let machine = history.machine();

    let mut found = Vec::new();
    if args.api != Some(ApiVersion::V3) && kept.is_none() {
        found.extend(machine.store.lookup(path_of(&args.key)).ok().map(KeyEntry::of_node));
    }
    if args.api != Some(ApiVersion::V2) {
        let revision = kept.map_or(0, |revision| revision.get().cast_signed());
        let range = Range { revision, ..Range::new(ringd_storage::payload::v3::KeyRange::one(args.key.as_bytes())) };
        if let Ok(Body::Range(result)) = machine.mvcc.range(&range).map(|response| response.body) {
            found.extend(result.kvs.into_iter().map(KeyEntry::V3));
        }
    }

    let key = escape(args.key.as_bytes(), false);
    match found.as_slice() {
        [] => {
            let why = explain_missing_key(&args.common, &args.key);
            Err(CommandError::Message(format!("there was no key {key}; {note}; {why}")))
        }
        [only] if only.is_damaged() => Err(CommandError::Message(damage_message(only))),
        [only] if shown.decode && !only.is_dir() => show_decoded(shown, only, notes, out),
        [only] if args.common.json => Ok(writeln!(out, "{}", Value::Object(only.object()))?),
        [only] => match only.value() {
            Some(value) => Ok(out.write_all(value).and_then(|()| writeln!(out))?),
            None => Err(CommandError::Message(format!("{key} was a directory: `ringwal ls` shows what was in it"))),
        },
        _ => Err(CommandError::Message(format!("both APIs had a key {key}: choose one with --api 2 or --api 3"))),
    }
    .map(|()| ExitStatus::Fine)
}

fn show_decoded(
    args: &ShowArgs,
    key: &KeyEntry<'_>,
    notes: &mut Vec<String>,
    out: &mut dyn Write,
) -> Result<(), CommandError> {
    let value = ringd_values::decode(key.key(), key.value().unwrap_or_default(), decoded::secrets(args.show_secrets));
    notes.extend(value.has_hidden.then(|| SECRETS_NOTE.to_owned()));
    if !args.key.common.json {
        return Ok(writeln!(out, "{}", decoded::value_text(&value))?);
    }

    let mut object = key.object();
    decoded::add_fields_and_hide(&mut object, "decoded", &value);
    Ok(writeln!(out, "{}", Value::Object(object))?)
}

pub fn ls(args: &AtArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let mut history = HistoryReader::at(&args.common, args.at)?;
    let is_directory = is_directory(history.machine(), &args.key);
    let found = below(history.machine(), &args.key, args.api, args.recursive);
    if found.is_empty() && !is_directory {
        notes.push(explain_missing_key(&args.common, &args.key));
    }
    for node in found {
        if args.common.json {
            writeln!(out, "{}", Value::Object(node.object()))?;
        } else {
            writeln!(out, "{}", node.name())?;
        }
    }
    history.check_end()?;
    notes.push(history.note());
    Ok(ExitStatus::Fine)
}

struct LastChange {
    at: Option<UnixNanos>,
    who: String,
    object: Map<String, Value>,
}

pub fn blame(args: &AtArgs, notes: &mut Vec<String>, out: &mut Out) -> Result<ExitStatus, CommandError> {
    let mut history = HistoryReader::open(&args.common, TimeSpan { since: None, until: args.at })?;
    let mut blamed: BTreeMap<(ApiVersion, Vec<u8>), LastChange> = BTreeMap::new();

    while let Some(step) = history.next()? {
        let cause = change::entry_context(&step);
        for change in change::changes(&step) {
            let (Some(api), None) = (change.api, &change.refused) else { continue };
            let key = change.key.to_vec();
            let selected = if api == ApiVersion::V2 { path_of(&args.key) } else { args.key.as_bytes() };
            if change.removes {
                let below = [&change.key[..], b"/"].concat();
                let gone = blamed.range((api, below.clone())..).map(|((_, key), _)| key);
                let gone: Vec<_> =
                    gone.take_while(|key| api == ApiVersion::V2 && key.starts_with(&below)).cloned().collect();
                gone.into_iter().chain([key]).for_each(|key| drop(blamed.remove(&(api, key))));
            } else if change.key.starts_with(selected) || args.key == "/" {
                let members = &history.machine().members;
                let who = author(&cause, members).unwrap_or_default();
                let mut object = if args.common.json { change.object(&cause, members) } else { Map::new() };
                // The key and its current value are in the outer object.
                ["key", "value", "prevValue"].iter().for_each(|name| drop(object.shift_remove(*name)));
                blamed.insert((api, key), LastChange { at: cause.at, who, object });
            }
        }
    }

    let is_directory = is_directory(history.machine(), &args.key);
    let found = below(history.machine(), &args.key, args.api, true);
    if found.is_empty() && !is_directory {
        notes.push(explain_missing_key(&args.common, &args.key));
    }

    for node in found {
        if node.is_dir() {
            continue;
        }
        let known = blamed.get(&(node.api(), node.key().to_vec()));
        if args.common.json {
            let mut object = node.object();
            object.extend(known.map(|known| ("last".to_owned(), Value::Object(known.object.clone()))));
            writeln!(out, "{}", Value::Object(object))?;
            continue;
        }

        let number = match node.position() {
            HistoryPosition::Revision(revision) => format!("rev:{revision}"),
            HistoryPosition::Index(index) => index.to_string(),
            HistoryPosition::Nowhere => String::new(),
        };
        let at = known.and_then(|known| known.at).map_or_else(|| "before the log".to_owned(), seconds);
        let who = known.map_or("", |known| &known.who);
        out.colored_line(&[
            (format!("{number:>8}  {at:<19}  "), None),
            (format!("{who:<24}"), Some(Color::Dim)),
            (format!("  {}", node.name()), None),
        ])?;
    }

    history.check_end()?;
    history.print_note(args.common.json, notes, out)?;
    Ok(ExitStatus::Fine)
}

/// Whether a key has the same value at two moments. A damaged value only equals the same version of the key.
fn is_unchanged(before: &KeyEntry<'_>, after: &KeyEntry<'_>) -> bool {
    if before.is_damaged() || after.is_damaged() {
        before.position() == after.position()
    } else {
        before.value() == after.value()
    }
}

fn value_in_diff<'a>(key: &'a KeyEntry<'_>) -> Option<&'a [u8]> {
    if key.is_damaged() { Some(DAMAGED.as_bytes()) } else { key.value() }
}

pub fn diff(args: &DiffArgs, notes: &mut Vec<String>, out: &mut Out) -> Result<ExitStatus, CommandError> {
    let (mut from, mut to) =
        (HistoryReader::at(&args.common, Some(args.from))?, HistoryReader::at(&args.common, Some(args.to))?);
    [&mut from, &mut to].into_iter().try_for_each(HistoryReader::check_end)?;
    let is_directory = [&mut from, &mut to].map(|history| is_directory(history.machine(), &args.key)).contains(&true);

    let old = below(from.machine(), &args.key, args.api, true);
    let new = below(to.machine(), &args.key, args.api, true);
    if old.is_empty() && new.is_empty() && !is_directory {
        notes.push(explain_missing_key(&args.common, &args.key));
    }

    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    let mut has_hidden = false;
    loop {
        let order = match (old.peek(), new.peek()) {
            (None, None) => break,
            (Some(_), None) => std::cmp::Ordering::Less,
            (None, Some(_)) => std::cmp::Ordering::Greater,
            (Some(old), Some(new)) => (old.key(), old.api()).cmp(&(new.key(), new.api())),
        };
        let before = if order.is_le() { old.next() } else { None };
        let after = if order.is_ge() { new.next() } else { None };
        let (sign, word, paint) = match (before, after) {
            (Some(before), Some(after)) if is_unchanged(before, after) => continue,
            (Some(_), Some(_)) => ('~', "changed", Color::Odd),
            (Some(_), None) => ('-', "gone", Color::Bad),
            (None, _) => ('+', "new", Color::Good),
        };

        let node = after.or(before).expect("the key exists at one of the moments");
        let diff = args.decode.then(|| {
            let compared = [before.and_then(value_in_diff), after.and_then(value_in_diff)];
            let is_complete = args.common.json || args.show_managed_fields;
            decoded::diff(node.key(), compared, decoded::secrets(args.show_secrets), is_complete)
        });
        has_hidden |= diff.as_ref().is_some_and(|diff| diff.has_hidden);

        if args.common.json {
            let mut object = Map::new();
            object.insert("change".to_owned(), word.into());
            object.extend(node.object());
            if let (Some(value), Some(_)) = (before.and_then(KeyEntry::value), after) {
                put_text(&mut object, "prevValue", value);
            }
            diff.iter().for_each(|diff| decoded::add_fields_and_hide(&mut object, "diff", diff));
            writeln!(out, "{}", Value::Object(object))?;
            continue;
        }

        let mut line = format!("{sign} {}", node.name());
        if args.patch && !args.decode {
            let shown = |node: &KeyEntry<'_>| {
                let damaged = || node.is_damaged().then(|| DAMAGED.to_owned());
                node.value().map(|value| escape(value, true)).or_else(damaged)
            };
            let values = [before, after].into_iter().flatten().filter_map(shown).collect::<Vec<_>>();
            line += &format!("  {}", values.join(" → "));
        }
        out.colored_line(&[(line.trim_end(), Some(paint))])?;
        diff.iter().try_for_each(|diff| decoded::write_diff(out, &diff.text))?;
    }

    notes.extend(has_hidden.then(|| SECRETS_NOTE.to_owned()));
    notes.push(to.note());
    Ok(ExitStatus::Fine)
}
