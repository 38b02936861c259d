//! `ringwal diff`: compares the keys at two moments. `compare` finds the moments of two sources.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use clap::Args;
use ringd_cli::decoded::{self, SECRETS_NOTE};
use ringd_core::history::change::{ApiVersion, put_text};
use ringd_core::history::entries::{KeyEntry, each_below};
use ringd_core::history::replay::etcd::{EtcdHistory, Wanted};
use ringd_core::history::replay::{Certainty, HistoryError, PointInTime, Replay};
use ringd_core::history::text::escape;
use ringd_input::terminal::Color;
use serde_json::{Map, Value};

use crate::history::{HistoryReader, find_etcd, keys_below};
use crate::keys::{fields, is_directory, requests_note, with_value};
use crate::output::Out;
use crate::similar::explain_missing_key;
use crate::unpack::unpack;
use crate::{CommandError, DirArgs, ExitStatus, api, compare, point};

/// Stands for a value that can't be read from its snapshot.
const DAMAGED: &str = "(damaged)";

#[derive(Debug, Args)]
pub struct DiffArgs {
    #[command(flatten)]
    pub common: DirArgs,
    /// First moment: a v2 index (4711), rev:N, raft:N, a UTC time (17:48 or 2026-12-17T17:48), or a time ago (2h). Or a
    /// second source like DIR, whose v3 keys are compared at the newest common revision. The exit code is 1 if they differ
    #[arg(value_name = "A")]
    first: PathBuf,
    /// Second moment, in the same formats. Left out after a second source
    #[arg(value_name = "B")]
    second: Option<String>,
    /// Compare only this v2 directory, and the v3 keys that begin with this text (/: all v3 keys) [default: /]
    key: Option<String>,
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
    pub api: Option<ApiVersion>,
}

/// What is compared.
pub struct Selection<'a> {
    pub key: &'a str,
    pub api: Option<ApiVersion>,
    /// Whether a key with the same value counts as changed if its revisions or its lease differ.
    pub compares_revisions: bool,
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

/// Whether the files tell what a state has for a key. `entry` is missing if only the `other` state has the key.
fn is_known(state: &Replay, entry: Option<&KeyEntry<'_>>, other: &KeyEntry<'_>) -> bool {
    entry.map_or_else(
        || state.knows_existence(other.api(), other.key()),
        |entry| state.certainty(entry) < Certainty::Undecided,
    )
}

fn open(common: &DirArgs, [from, to]: [PointInTime; 2], key: &str) -> Result<[HistoryReader; 2], CommandError> {
    let Some(mut files) = find_etcd(common)? else {
        let at = |point| HistoryReader::at(common, Some(point), &keys_below(key));
        return Ok([at(from)?, at(to)?]);
    };

    Ok(files.read(|source| {
        let selected = keys_below(key);
        let wanted: Wanted = match (from, to) {
            // Both states have the versions that later changes replace. All others only matter if they are new.
            (PointInTime::Revision(from), PointInTime::Revision(to)) if from.min(to) >= source.compacted() => {
                Rc::new(move |version| version.mod_revision > from.min(to) && selected(version))
            }
            _ => selected,
        };
        let at = |point| EtcdHistory::at(source, Some(point), Rc::clone(&wanted)).map(HistoryReader::of_etcd);
        Ok::<_, HistoryError>([at(from)?, at(to)?])
    })??)
}

/// `limit` is that for unpacking a second source.
pub fn run(args: &DiffArgs, limit: u64, notes: &mut Vec<String>, out: &mut Out) -> Result<ExitStatus, CommandError> {
    let moment = |name, text: &str| {
        point::parse(text).map_err(|why| CommandError::Message(format!("invalid value '{text}' for '<{name}>': {why}")))
    };
    let (first, is_path) =
        (moment("A", &args.first.to_string_lossy()), args.first.exists() || args.first == Path::new("-"));

    let moments = match (first, &args.second, &args.key) {
        (Ok(first), Some(second), _) => [first, moment("B", second)?],
        (_, key, None) if is_path => {
            let content = unpack(&args.first, limit, notes)?;
            let source = (content.as_deref().unwrap_or(&args.first), args.first.as_path());
            return compare::run(args, source, key.as_deref().unwrap_or("/"), notes, out);
        }
        (Ok(_), None, _) => return Err(CommandError::Message("the second moment <B> is missing".to_owned())),
        (Err(_), None, _) => {
            return Err(CommandError::Message(format!("{}: no such file or directory", args.first.display())));
        }
        (Err(error), Some(_), _) => return Err(error),
    };

    let selection = Selection { key: args.key.as_deref().unwrap_or("/"), api: args.api, compares_revisions: false };
    let readers = open(&args.common, moments, selection.key)?;
    let note = readers[1].note();
    print_differences(args, &selection, readers, notes, out)?;
    notes.push(note);
    Ok(ExitStatus::Fine)
}

/// Returns the number of printed keys.
pub fn print_differences(
    args: &DiffArgs,
    &Selection { key, api, compares_revisions }: &Selection<'_>,
    [mut from, mut to]: [HistoryReader; 2],
    notes: &mut Vec<String>,
    out: &mut Out,
) -> Result<u64, CommandError> {
    let (etcd, states) = ([from.etcd(), to.etcd()], [&*from.replay(), &*to.replay()]);
    notes.extend(states.into_iter().find_map(requests_note));

    let [mut old, mut new] = states.map(|state| each_below(&state.machine, key, api, true).peekable());
    if old.peek().is_none() && new.peek().is_none() && !states.iter().any(|state| is_directory(&state.machine, key)) {
        notes.push(explain_missing_key(&args.common, key));
    }

    let (mut has_hidden, mut count) = (false, 0);
    loop {
        let order = match (old.peek(), new.peek()) {
            (None, None) => break,
            (Some(_), None) => std::cmp::Ordering::Less,
            (None, Some(_)) => std::cmp::Ordering::Greater,
            (Some(old), Some(new)) => (old.key(), old.api()).cmp(&(new.key(), new.api())),
        };
        let before = if order.is_le() { old.next() } else { None };
        let after = if order.is_ge() { new.next() } else { None };
        if matches!((&before, &after), (Some(KeyEntry::V3(before)), Some(KeyEntry::V3(after))) if before == after) {
            continue;
        }

        let needs_values = order.is_eq() || args.patch || args.decode || args.common.json;
        let load = |state, entry| if needs_values { with_value(state, entry) } else { entry };
        let (before, after) = (before.map(|entry| load(states[0], entry)), after.map(|entry| load(states[1], entry)));
        etcd.iter().flatten().try_for_each(|source| source.check())?;

        let (mut before, mut after) = (before.as_ref(), after.as_ref());
        let (node, state) =
            (after.or(before).expect("the key exists at one of the moments"), states[usize::from(after.is_some())]);
        let (sign, word, paint) = match (before, after) {
            _ if !is_known(states[0], before, node) || !is_known(states[1], after, node) => {
                (before, after) = (None, None);
                ('?', "unknown", Color::Dim)
            }
            (Some(KeyEntry::V3(before)), Some(KeyEntry::V3(after))) if before == after => continue,
            (Some(before), Some(after)) if !compares_revisions && is_unchanged(before, after) => continue,
            (Some(_), Some(_)) => ('~', "changed", Color::Odd),
            (Some(_), None) => ('-', "gone", Color::Bad),
            (None, _) => ('+', "new", Color::Good),
        };
        count += 1;

        let diff = args.decode.then(|| {
            let compared = [before.and_then(value_in_diff), after.and_then(value_in_diff)];
            let is_complete = args.common.json || args.show_managed_fields;
            decoded::diff(node.key(), compared, decoded::secrets(args.show_secrets), is_complete)
        });
        has_hidden |= diff.as_ref().is_some_and(|diff| diff.has_hidden);

        if args.common.json {
            let mut object = Map::new();
            object.insert("change".to_owned(), word.into());
            object.extend(fields(state, node));
            if sign == '?' {
                object.retain(|name, _| name == "change" || name.starts_with("key"));
            }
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
    Ok(count)
}
