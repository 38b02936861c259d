//! `ringwal show`, `ls` and `blame`: keys at a point in the past, and who changed them last.

use std::collections::BTreeMap;
use std::io::Write;
use std::rc::Rc;

use clap::Args;
use ringd_cli::decoded::{self, SECRETS_NOTE};
use ringd_core::history::change::{self, ApiVersion, HistoryPosition, REQUEST_MARKS, UNKNOWN_MARKS};
use ringd_core::history::entries::{KeyEntry, damage_message, each_below, path_of};
use ringd_core::history::replay::etcd::Wanted;
use ringd_core::history::replay::{Certainty, PointInTime, Replay};
use ringd_core::history::text::{escape, seconds};
use ringd_core::state::machine::Machine;
use ringd_core::v3::Body;
use ringd_input::terminal::Color;
use ringd_storage::ids::UnixNanos;
use ringd_storage::payload::v3::Range;
use serde_json::{Map, Value};

use crate::changes::author;
use crate::history::{HistoryReader, TimeSpan, keys_below};
use crate::output::Out;
use crate::similar::{explain_missing_key, explain_missing_value};
use crate::{CommandError, DirArgs, ExitStatus, api, point};

#[derive(Debug, Args)]
pub struct AtArgs {
    #[command(flatten)]
    pub common: DirArgs,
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
    pub key: AtArgs,
    /// Print a Kubernetes object as YAML, JSON indented, and a binary value in hex
    #[arg(long)]
    decode: bool,
    /// Also print the data of a Kubernetes Secret
    #[arg(long, requires = "decode")]
    show_secrets: bool,
}

/// Whether the v2 API has this directory. It may be empty.
pub fn is_directory(machine: &Machine, key: &str) -> bool {
    machine.store.lookup(path_of(key)).is_ok_and(|node| node.is_dir())
}

/// Reads the value of a key from its file. The value stays missing if it is damaged or unknown.
pub fn with_value<'m>(replay: &Replay, entry: KeyEntry<'m>) -> KeyEntry<'m> {
    match entry {
        KeyEntry::V3(kv) => KeyEntry::V3(replay.with_value(&kv).unwrap_or(kv)),
        node => node,
    }
}

/// The fields of a key. A key from a request has marks instead of its numbers.
pub fn fields(replay: &Replay, entry: &KeyEntry<'_>) -> Map<String, Value> {
    let mut object = entry.object();
    let marks = match replay.certainty(entry) {
        Certainty::Stored => return object,
        Certainty::Requested => &REQUEST_MARKS[..1],
        Certainty::Undecided => &REQUEST_MARKS,
        Certainty::Unknown => &UNKNOWN_MARKS[..1],
    };
    object.retain(|name, _| {
        !name.ends_with("Index") && !name.ends_with("Revision") && name != "version" && name != "valueDamaged"
    });
    object.extend(marks.iter().map(|mark| ((*mark).to_owned(), true.into())));
    object
}

/// The note for a state that doesn't come from a replay or a database.
pub fn requests_note(replay: &Replay) -> Option<String> {
    let note = "the files have only requests for this moment, so keys may be missing, or have the value of a request that has failed";
    (replay.revision().is_none() || replay.index().is_none() && replay.machine.store.nodes() > 0)
        .then(|| note.to_owned())
}

pub fn show(shown: &ShowArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let args = &shown.key;
    let key = args.key.clone();
    let wanted: Wanted = Rc::new(move |version| version.key == key.as_bytes());
    let (mut history, kept) = match args.api {
        Some(ApiVersion::V2) => (HistoryReader::at(&args.common, args.at, &wanted)?, None),
        _ => HistoryReader::at_or_after(&args.common, args.at, &wanted)?,
    };
    let note = history.note();
    let etcd = history.etcd();
    let replay @ Replay { machine, .. } = &*history.replay();
    notes.extend(requests_note(replay));

    let mut found = Vec::new();
    if args.api != Some(ApiVersion::V3) && kept.is_none() {
        found.extend(machine.store.lookup(path_of(&args.key)).ok().map(KeyEntry::of_node));
    }
    if args.api != Some(ApiVersion::V2) {
        let revision = kept.map_or(0, |revision| revision.get().cast_signed());
        let range = Range { revision, ..Range::new(ringd_storage::payload::v3::KeyRange::one(args.key.as_bytes())) };
        if let Ok(Body::Range(result)) = machine.mvcc.range(&range).map(|response| response.body) {
            found.extend(result.kvs.into_iter().map(|kv| with_value(replay, KeyEntry::V3(kv))));
        }
    }
    etcd.iter().try_for_each(|source| source.check())?;
    if found.iter().any(|entry| replay.certainty(entry) == Certainty::Undecided) {
        notes.push("the files don't say whether the request with this value has succeeded".to_owned());
    }

    let key = escape(args.key.as_bytes(), false);
    match found.as_slice() {
        [] => {
            let why = explain_missing_value(&args.common, &args.key);
            let result = if replay.knows_existence(ApiVersion::V3, args.key.as_bytes()) {
                "there was no"
            } else {
                "the files don't have a"
            };
            Err(CommandError::Message(format!("{result} key {key}; {note}; {why}")))
        }
        [only] if replay.certainty(only) == Certainty::Unknown => Err(CommandError::Message(format!(
            "the value of {key} is older than these files: look for it in a snapshot; {note}"
        ))),
        [only] if only.is_damaged() => Err(CommandError::Message(damage_message(only))),
        [only] if shown.decode && !only.is_dir() => show_decoded(shown, replay, only, notes, out),
        [only] if args.common.json => Ok(writeln!(out, "{}", Value::Object(fields(replay, only)))?),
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
    replay: &Replay,
    key: &KeyEntry<'_>,
    notes: &mut Vec<String>,
    out: &mut dyn Write,
) -> Result<(), CommandError> {
    let value = ringd_values::decode(key.key(), key.value().unwrap_or_default(), decoded::secrets(args.show_secrets));
    notes.extend(value.has_hidden.then(|| SECRETS_NOTE.to_owned()));
    if !args.key.common.json {
        return Ok(writeln!(out, "{}", decoded::value_text(&value))?);
    }

    let mut object = fields(replay, key);
    decoded::add_fields_and_hide(&mut object, "decoded", &value);
    Ok(writeln!(out, "{}", Value::Object(object))?)
}

/// The selected keys, with their values if the output has them.
fn list<'r>(
    args: &'r AtArgs,
    replay: &'r Replay,
    is_recursive: bool,
    notes: &mut Vec<String>,
) -> impl Iterator<Item = KeyEntry<'r>> + use<'r> {
    let mut found = each_below(&replay.machine, &args.key, args.api, is_recursive).peekable();
    if found.peek().is_none() && !is_directory(&replay.machine, &args.key) {
        notes.push(explain_missing_key(&args.common, &args.key));
    }
    notes.extend(requests_note(replay));
    found.map(|entry| if args.common.json { with_value(replay, entry) } else { entry })
}

pub fn ls(args: &AtArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let mut history = HistoryReader::at(&args.common, args.at, &keys_below(&args.key))?;
    let replay = &*history.replay();
    for node in list(args, replay, args.recursive, notes) {
        if args.common.json {
            writeln!(out, "{}", Value::Object(fields(replay, &node)))?;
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
    let mut history =
        HistoryReader::open(&args.common, TimeSpan { since: None, until: args.at }, &keys_below(&args.key))?;
    let is_etcd = history.etcd().is_some();
    let mut blamed: BTreeMap<(ApiVersion, Vec<u8>), LastChange> = BTreeMap::new();

    while let Some(step) = history.next()? {
        let cause = change::entry_context(&step);
        for change in change::changes(&step) {
            let (Some(api), None) = (change.api, &change.refused) else { continue };
            let key = change.key.to_vec();
            let selected = if api == ApiVersion::V2 { path_of(&args.key) } else { args.key.as_bytes() };
            if change.removes || is_etcd && cause.user.is_empty() && cause.member.is_none() {
                let below = [&change.key[..], b"/"].concat();
                let gone = blamed.range((api, below.clone())..).map(|((_, key), _)| key);
                let gone: Vec<_> = gone
                    .take_while(|key| api == ApiVersion::V2 && change.removes && key.starts_with(&below))
                    .cloned()
                    .collect();
                gone.into_iter().chain([key]).for_each(|key| drop(blamed.remove(&(api, key))));
            } else if change.key.starts_with(selected) || args.key == "/" {
                let members = &history.machine().members;
                let who = author(&cause, members).unwrap_or_default();
                let mut object = if args.common.json { change.object(&cause, members) } else { Map::new() };
                // The key and its current value are in the outer object.
                ["key", "value", "prevValue"]
                    .iter()
                    .chain(is_etcd.then_some(&"prevValueDamaged"))
                    .for_each(|name| drop(object.shift_remove(*name)));
                blamed.insert((api, key), LastChange { at: cause.at, who, object });
            }
        }
    }

    let replay = &*history.replay();
    for node in list(args, replay, true, notes) {
        if node.is_dir() {
            continue;
        }
        let known = blamed.get(&(node.api(), node.key().to_vec()));
        if args.common.json {
            let mut object = fields(replay, &node);
            object.extend(known.map(|known| ("last".to_owned(), Value::Object(known.object.clone()))));
            writeln!(out, "{}", Value::Object(object))?;
            continue;
        }

        let number = match node.position() {
            _ if replay.certainty(&node) > Certainty::Stored => "request".to_owned(),
            HistoryPosition::Revision(revision) => format!("rev:{revision}"),
            HistoryPosition::Index(index) => index.to_string(),
            HistoryPosition::Nowhere => String::new(),
        };
        let at = known
            .and_then(|known| known.at)
            .map_or_else(|| if is_etcd { "-" } else { "before the log" }.to_owned(), seconds);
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
