//! `log` and `show`: search for changes in the history of keys, which a server keeps. The output has the format of
//! `ringwal`.

use std::thread;
use std::time::{Duration, Instant};

use ringd_cli::decoded::{self, HIDDEN, SECRETS_NOTE};
use ringd_cli::feed::{self, UndoArguments, number};
pub use ringd_cli::feed::{DEFAULT_ROOT, bytes};
use ringd_cli::filters;
use ringd_cli::shell_word;
use ringd_client::{Client, ClientError, clean_path};
use ringd_core::history::text::{escape, short_value};
use ringd_input::terminal::{self, Layout, item};
use ringd_values::objects::may_belong_to;
use serde_json::Value;

use crate::decode::ValueDecoder;
use crate::flags::{FlagKind, FlagSpec, FlagValues, flag};
use crate::output::{eprintln, print, print_bytes, print_diff};
use crate::terminal::stderr_is_terminal;
use crate::{moment, other_api};

/// Maximum number of changes in one response.
const PAGE_MAX: u64 = 1000;

/// How long `log --follow` waits after a lost connection.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// `log --follow` ends if more responses in a row than this number fail early.
const EARLY_FAILURES_MAX: u32 = 3;
/// A response fails early if it has an error within this time, or before all past changes have arrived.
const EARLY: Duration = Duration::from_secs(1);

pub const ANY_ROOT: &[u8] = b"/";

pub const MOMENT: &str =
    "an index of API 2 (4711), rev:N, raft:N, a time (17:48 in UTC, 19:48+02:00) or an age (1h30m)";

pub const LOG_FLAGS: &[FlagSpec] = &[
    flag(&["by"], FlagKind::Text, "show only changes by this user"),
    flag(
        &["decode"],
        FlagKind::Bool,
        "show the kind, name and field manager of Kubernetes objects instead of their bytes",
    )
    .in_any_order(),
    flag(&["deleted"], FlagKind::Bool, "show only deletions and expiries").in_any_order(),
    flag(&["exclude"], FlagKind::List, "omit the keys that begin with this prefix; can be repeated").in_any_order(),
    flag(
        &["feed"],
        FlagKind::Bool,
        "say what each change has done and how to undo accidents, without status updates, leases and events; <key> is optional",
    )
    .in_any_order(),
    flag(&["follow", "f"], FlagKind::Bool, "continue with new changes until Ctrl-C"),
    flag(&["lines", "n"], FlagKind::Int, "show only this number of the latest changes").with_default("200"),
    flag(
        &["patch", "p"],
        FlagKind::Bool,
        "like --decode, and show a unified diff of the whole value below each change",
    )
    .in_any_order(),
    flag(
        &["prefix"],
        FlagKind::Bool,
        "also show keys below <key> (API 3: keys that begin with <key>). Not needed if <key> ends with a slash",
    ),
    flag(
        &["show-managed-fields"],
        FlagKind::Bool,
        "with --patch, also compare managedFields and the last-applied copy",
    )
    .in_any_order(),
    flag(&["show-secrets"], FlagKind::Bool, "with --patch, also show the data of Kubernetes Secrets").in_any_order(),
    flag(
        &["since"],
        FlagKind::Text,
        "show changes from this moment on: an index of API 2 (4711), rev:N, raft:N, a time (17:48 in UTC, 19:48+02:00) or an age (1h30m)",
    ),
    flag(&["until"], FlagKind::Text, "show changes up to this moment, in the formats of --since; not with --follow"),
    flag(
        &["namespace"],
        FlagKind::Text,
        "like --decode, for the objects of this Kubernetes namespace only. <key> is then optional",
    ),
];
/// All flags but `--namespace`, which therefore selects the v3 API.
pub const V2_LOG_FLAGS: &[FlagSpec] = LOG_FLAGS.split_at(LOG_FLAGS.len() - 1).0;
pub const AT: FlagSpec = flag(
    &["at"],
    FlagKind::Text,
    "the moment (required): an index of API 2 (4711), rev:N, raft:N, a time (17:48 in UTC, 19:48+02:00) or an age (1h30m)",
);

pub const LOG_DESCRIPTION: &str = "\
Each line has the index or revision, the time in UTC, the change, and who made it: user, address,
program, and the member that received the request. If authentication is enabled, only root sees
users, addresses and programs. A note at the end says how far back the history reaches.";

/// Why a command failed.
pub enum HistoryFailure {
    Call(ClientError),
    /// The arguments are wrong, or there was no such key.
    Plain(String),
}

impl From<ClientError> for HistoryFailure {
    fn from(error: ClientError) -> Self {
        Self::Call(error)
    }
}

/// The parameters of a request.
pub type HistoryQuery = Vec<(&'static str, Vec<u8>)>;

/// A key of one of the APIs.
pub struct HistoryKey<'a> {
    /// `2` or `3`.
    pub api: &'static str,
    /// For the v2 API, a path that begins with a slash.
    pub key: &'a [u8],
}

impl HistoryKey<'_> {
    pub fn query(&self) -> HistoryQuery {
        vec![("api", self.api.into()), ("key", self.key.to_vec())]
    }

    pub fn name(&self) -> String {
        escape(self.key, false)
    }
}

/// Prints changes, one per line.
#[derive(Default)]
struct ChangePrinter {
    is_json: bool,
    has_key: bool,
    /// Whether Kubernetes objects appear with their names and field managers.
    decodes: bool,
    is_feed: bool,
    undo: UndoArguments,
    shows_managed_fields: bool,
    /// Whether a printed diff has omitted data of a Secret.
    has_hidden: bool,
    /// The day of the last line.
    day: String,
    /// The raft index of the last printed change, and the number of printed changes that have this index.
    last: (u64, usize),
}

impl ChangePrinter {
    fn print<'a>(&mut self, changes: impl Iterator<Item = &'a Value>) {
        let (mut text, had_hidden) = (String::new(), self.has_hidden);
        for change in changes {
            let raft = change["raft"].as_u64().unwrap_or(0);
            self.last = (raft, if raft == self.last.0 { self.last.1 + 1 } else { 1 });
            self.has_hidden |= change["secretsHidden"] == true;
            if self.is_json {
                text += &format!("{change}\n");
                continue;
            }
            let time = change["time"].as_str().unwrap_or_default();
            if let Some(date) = time.get(..10).filter(|date| *date != self.day) {
                text += &format!("-- {date} --\n");
                date.clone_into(&mut self.day);
            }
            text +=
                &if self.is_feed { feed::line(change, &self.undo) } else { line(change, self.has_key, self.decodes) };
            let short = change["shortDiff"].as_str().filter(|_| !self.shows_managed_fields);
            if let Some(diff) = short.or(change["diff"].as_str()) {
                print(&std::mem::take(&mut text));
                print_diff(diff);
            }
        }
        print(&text);

        if self.has_hidden && !had_hidden {
            eprintln(&format!("note: {SECRETS_NOTE}"));
        }
    }

    /// Prints the changes after the last printed one. `changes` begins with all changes that have its raft index.
    fn print_further<'a>(&mut self, changes: impl Iterator<Item = &'a Value>) {
        let (raft, mut repeated) = self.last;
        self.print(changes.skip_while(|change| {
            let is_repeated = repeated > 0 && change["raft"] == raft;
            repeated = repeated.saturating_sub(1);
            is_repeated
        }));
    }
}

/// Whether the history has a change of the key. False if the member doesn't say.
pub fn has_changes(client: &mut Client, key: &HistoryKey<'_>, is_prefix: bool) -> bool {
    let mut query = key.query();
    query.push(("prefix", is_prefix.to_string().into()));
    latest(client, &query, 1).is_ok_and(|(changes, _)| !changes.is_empty())
}

/// The changes of a response, and its last line.
type HistoryPage = (Vec<Value>, Value);

/// Appends older changes to those of `first`, until there are `wanted` changes. The newest change comes first.
fn add_older(
    client: &mut Client,
    query: &HistoryQuery,
    first: HistoryPage,
    wanted: u64,
) -> Result<HistoryPage, ClientError> {
    let (mut changes, mut last) = first;
    while let Some(next) = last["next"].as_str()
        && let Some(left) = wanted.checked_sub(changes.len() as u64).filter(|left| *left > 0)
    {
        let mut page = query.clone();
        page.extend([("limit", limit(left)), ("continue", next.into())]);
        let (found, end) = client.history("/history", &page)?;
        changes.extend(found);
        last = end;
    }
    Ok((changes, last))
}

/// The latest changes, the newest one first.
pub fn latest(client: &mut Client, query: &HistoryQuery, wanted: u64) -> Result<HistoryPage, ClientError> {
    let mut first = query.clone();
    first.push(("limit", limit(wanted)));
    let first = client.history("/history", &first)?;
    add_older(client, query, first, wanted)
}

/// Sends a request with a parameter that older members reject, and repeats it without the parameter for them.
pub fn if_supported<T>(
    name: Option<&'static str>,
    query: &HistoryQuery,
    mut send: impl FnMut(&HistoryQuery) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let Some(name) = name else { return send(query) };
    match send(&[&query[..], &[(name, b"true".to_vec())]].concat()) {
        Err(ClientError::Refused(why)) if why.starts_with(&format!("unknown parameter {name:?}")) => send(query),
        response => response,
    }
}

/// The key below which a namespace has changes, if any. The user may be allowed to read only the default root.
fn root_of<'k>(client: &mut Client, key: &'k [u8], namespace: &str) -> Option<&'k [u8]> {
    let roots = if key.is_empty() { vec![DEFAULT_ROOT, ANY_ROOT] } else { vec![key] };
    roots.into_iter().find(|root| {
        let mut query = HistoryKey { api: "3", key: root }.query();
        query.extend([("prefix", b"true".to_vec()), ("namespace", namespace.into())]);
        // The search itself reports an error.
        latest(client, &query, 1).map_or(*root != ANY_ROOT || !key.is_empty(), |(changes, _)| !changes.is_empty())
    })
}

fn limit(wanted: u64) -> Vec<u8> {
    wanted.min(PAGE_MAX).to_string().into_bytes()
}

/// The parameters for the flags of `log`. Flags that aren't set have none, because older members reject unknown parameters.
fn log_query(key: &HistoryKey<'_>, is_prefix: bool, flags: &FlagValues) -> Result<HistoryQuery, String> {
    if let Some(option) = ["show-secrets", "show-managed-fields"].iter().find(|option| flags.is_set(option))
        && !flags.is_set("patch")
    {
        return Err(format!("--{option} needs --patch"));
    }

    let mut query = key.query();
    query.extend(is_prefix.then(|| ("prefix", b"true".to_vec())));
    for (name, flag) in [("from", "since"), ("to", "until"), ("user", "by")] {
        query.extend(flags.text(flag).map(|text| (name, text.into())));
    }
    for (name, flag) in [("deleted", "deleted"), ("diff", "patch"), ("feed", "feed"), ("secrets", "show-secrets")] {
        query.extend(flags.is_set(flag).then(|| (name, b"true".to_vec())));
    }

    if let Some(name) = flags.given("namespace") {
        query.push(("namespace", filters::namespace(name).map_err(|why| format!("--namespace: {why}"))?.into()));
    }
    for prefix in flags.list("exclude") {
        let prefix = filters::excluded_prefix(prefix).map_err(|why| format!("--exclude: {why}"))?;
        query.push(("exclude", if key.api == "2" { clean_path(prefix.as_bytes()) } else { prefix.into() }));
    }
    Ok(query)
}

/// Prints the changes of a key, the latest one last.
pub fn log(client: &mut Client, key: &HistoryKey<'_>, flags: &FlagValues, is_json: bool) -> Result<(), HistoryFailure> {
    let count = if flags.has("lines") { flags.int("lines") } else { 200 };
    let wanted = u64::try_from(count)
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| HistoryFailure::Plain(format!("--lines: expected a positive number, but got {count}")))?;
    let is_root = flags.given("namespace").is_some_and(|name| !may_belong_to(key.key, name));
    let is_prefix = flags.is_set("prefix") || is_root || key.key.ends_with(b"/") || key.key.is_empty();
    let mut query = log_query(key, is_prefix, flags).map_err(HistoryFailure::Plain)?;

    // A later parameter replaces an earlier one.
    let root = flags.given("namespace").map(|name| (name, root_of(client, key.key, name)));
    query.extend(root.filter(|_| key.key.is_empty()).map(|(_, root)| ("key", root.unwrap_or(DEFAULT_ROOT).to_vec())));
    if let Some((name, None)) = root {
        eprintln(&format!(
            "note: the history has no changes in a namespace {name}. Check the name: `ringctl log --feed` shows all namespaces"
        ));
    }

    let filters = query.iter().filter(|(name, _)| matches!(*name, "namespace" | "exclude"));
    let (is_feed, shows_managed_fields) = (flags.is_set("feed"), flags.is_set("show-managed-fields"));
    let decodes = is_feed || flags.is_set("decode") || flags.is_set("patch") || flags.has("namespace");
    let mut printer = ChangePrinter {
        is_json,
        has_key: is_prefix,
        decodes,
        is_feed,
        undo: UndoArguments {
            key: (!key.key.is_empty() && (key.api, key.key) != ("2", b"/"))
                .then(|| format!("{} {}", if is_prefix { " --prefix" } else { "" }, shell_word(key.key))),
            options: filters.map(|(name, value)| format!(" --{name} {}", shell_word(value))).collect(),
        },
        shows_managed_fields,
        ..ChangePrinter::default()
    };
    if flags.is_set("follow") {
        if flags.has("until") {
            return Err(HistoryFailure::Plain("--follow and --until exclude each other".to_owned()));
        }
        return follow(client, query, wanted, &mut printer);
    }

    let folds = is_feed && !is_json && !flags.has("by") && !flags.is_set("deleted") && !flags.is_set("patch");
    let (mut changes, mut last) = if_supported(folds.then_some("fold"), &query, |query| latest(client, query, wanted))?;
    if changes.len() as u64 > wanted {
        changes.truncate(usize::try_from(wanted).unwrap_or(usize::MAX));
        // The notes then mention older changes.
        last["next"] = "".into();
    }
    printer.print(changes.iter().rev());
    for note in notes(&last) {
        if is_json { eprintln(&format!("note: {note}")) } else { print(&format!("note: {note}\n")) }
    }

    if changes.is_empty() && !flags.has("namespace") {
        other_api::print_if_nothing_found(key.api, "keys", "log ...");
    } else if !decodes && !is_json && stderr_is_terminal() && changes.iter().any(|change| change["object"].is_string())
    {
        eprintln("These are Kubernetes objects: --feed says who has changed what, and -p shows the differences.");
    }
    Ok(())
}

/// Prints the latest `wanted` changes, and then new ones as they happen. Continues with another member if the connection is
/// lost.
fn follow(
    client: &mut Client,
    mut query: HistoryQuery,
    mut wanted: u64,
    printer: &mut ChangePrinter,
) -> Result<(), HistoryFailure> {
    let (mut is_first, mut early_failures) = (true, 0);
    loop {
        let begun = Instant::now();
        let mut others = client.sibling();
        let (mut past, mut is_past, mut failure) = (Vec::new(), true, None);

        let mut first = query.clone();
        first.extend([("limit", limit(wanted)), ("follow", b"true".to_vec())]);
        let mut has_begun = false;
        let ended = client.follow_history(&first, &mut |object| {
            has_begun = true;
            if let Some(error) = object["error"].as_str() {
                failure = Some(ClientError::Refused(error.to_owned()));
            } else if object["end"] == true {
                match add_older(&mut others, &query, (std::mem::take(&mut past), object), wanted) {
                    Ok((changes, last)) => {
                        is_past = false;
                        printer.print_further(changes.iter().rev());
                        let shown = if is_first { notes(&last) } else { gap_notes(&last) };
                        shown.iter().for_each(|note| eprintln(&format!("note: {note}")));
                    }
                    Err(error) => failure = Some(error),
                }
            } else if is_past {
                past.push(object);
            } else if object["gaps"].is_array() {
                gap_notes(&object).iter().for_each(|note| eprintln(&format!("note: {note}")));
            } else {
                printer.print([&object].into_iter());
            }
            failure.is_none()
        });

        // A connection that is lost after the past changes have arrived isn't a failure: the loop reconnects.
        if let Some(error) = failure.or(ended.err().filter(|_| is_past)) {
            // If no response has begun, the call has already tried all endpoints, so the command fails. Otherwise the
            // server is stopping, or has ended the response for a reason that may not concern the next server, such as
            // a slow client.
            early_failures = if is_past || begun.elapsed() < EARLY { early_failures + 1 } else { 0 };
            if !has_begun || early_failures > EARLY_FAILURES_MAX {
                return Err(error.into());
            }
        } else {
            early_failures = 0;
        }

        thread::sleep(RECONNECT_PAUSE);
        is_first = is_first && is_past;
        if let (raft @ 1.., _) = printer.last {
            query.retain(|(name, _)| *name != "from");
            query.push(("from", format!("raft:{raft}").into_bytes()));
            wanted = u64::MAX;
        }
    }
}

fn line(change: &Value, has_key: bool, decodes: bool) -> String {
    let text = |name: &str| change[name].as_str().unwrap_or_default();
    let number = number(change);
    let time = text("time").get(11..).unwrap_or_default().trim_end_matches('Z');
    let (seconds, fraction) = time.split_once('.').unwrap_or((time, ""));
    let time = format!("{seconds}.{:0<3}", fraction.get(..3).unwrap_or(fraction));
    let mut words = Vec::new();
    let shown = |name: &str| bytes(change, name).map(|bytes| escape(&bytes, false));
    if has_key {
        words.extend(shown("key").map(|key| key + if change["dir"] == true { "/" } else { "" }));
    }
    words.extend(shown_value(change, decodes));
    words.extend(shown("directory").map(|directory| format!("with {directory}/")));
    words.extend(change["ttl"].as_u64().map(|ttl| format!("ttl {ttl}s")));
    words.extend(change["lease"].as_str().map(|lease| format!("lease {lease}")));
    words.extend(shown("manager").filter(|_| decodes).map(|manager| format!("manager {manager}")));
    words.extend(author(change));
    words.extend(change["trace"].as_str().map(|trace| format!("trace {trace}")));
    let line = format!("{number:>8}  {time:<12}  {:<8}  {}", text("action"), words.join("  "));
    format!("{}\n", item(line.trim_end()))
}

/// The new value in a line, or the value that was deleted.
fn shown_value(change: &Value, decodes: bool) -> Option<String> {
    let has = |name: &str| ["", "Base64", "Bytes"].iter().any(|suffix| !change[format!("{name}{suffix}")].is_null());
    let is_gone = has("prevValue") && !has("value");
    if change["action"] == "refresh" && !is_gone {
        return None;
    }

    let value = bytes(change, if is_gone { "prevValue" } else { "value" });
    let label = match change["object"].as_str() {
        _ if !decodes => None,
        Some(object) => Some(object.to_owned()),
        None if change["secretsHidden"] == true => Some(HIDDEN.to_owned()),
        None => decoded::label(&bytes(change, "key").unwrap_or_default(), value.as_deref()?),
    };
    let text = match label {
        Some(label) => terminal::escape(&label, Layout::OneLine).into_owned(),
        None => short_value(&value?),
    };
    Some(if is_gone { format!("{text} → gone") } else { text })
}

/// The client, as far as it is known, and the member that received its request.
pub fn author(change: &Value) -> Option<String> {
    let part = |name: &str| change[name].as_str().map(|text| escape(text.as_bytes(), false));
    let who = [part("user"), part("client")].into_iter().flatten().collect::<Vec<_>>().join("@");
    let program = part("program").map(|program| format!("({program})"));
    let via = part("member").map(|member| format!("via {member}"));
    let words: Vec<String> = [Some(who).filter(|who| !who.is_empty()), program, via].into_iter().flatten().collect();
    Some(words.join(" ")).filter(|text| !text.is_empty())
}

fn position(at: &Value) -> String {
    format!("index {}, raft:{}", at["index"], at["raft"])
}

/// A note for each gap in the history of the member that has answered.
fn gap_notes(object: &Value) -> Vec<String> {
    let gaps = object["gaps"].as_array().into_iter().flatten();
    let note = |gap: &Value| {
        let (after, until) = (position(&gap["after"]), position(&gap["until"]));
        format!("this member lacks the changes between {after} and {until}: ask another one with --endpoints")
    };
    gaps.map(note).collect()
}

/// What the last line of a response says about the completeness of the changes.
fn notes(last: &Value) -> Vec<String> {
    let begin = &last["begin"];
    let time = begin["time"].as_str().and_then(|time| time.get(..19)).map(|time| time.replace('T', " "));
    let time = time.map_or_else(String::new, |time| format!(", {time}"));
    let mut notes = vec![match begin["raft"].as_u64() {
        Some(0) => format!("the log begins with the cluster{time}"),
        _ => format!("the log begins after {}{time}", position(begin)),
    }];
    notes.extend(gap_notes(last));
    if last["next"].is_string() {
        notes.push("there may be older changes: -n shows more".to_owned());
    }
    if last["hidden"] == true {
        notes.push("only root sees who made the changes".to_owned());
    }
    notes
}

/// The value of a key at a moment, the server's JSON object about the key, and the position of the moment.
pub fn past_value(
    client: &mut Client,
    key: &HistoryKey<'_>,
    at: &str,
) -> Result<(Vec<u8>, Value, Value), HistoryFailure> {
    let plain = HistoryFailure::Plain;
    let mut query = key.query();
    query.push(("at", at.into()));
    let (mut found, mut end) = client.history("/history/at", &query)?;
    let object = found.pop().ok_or_else(|| plain(format!("there was no key {} at {at}", key.name())))?;
    match bytes(&object, "value") {
        Some(value) => Ok((value, object, end["at"].take())),
        None => Err(plain(format!("{} was a directory at {at}", key.name()))),
    }
}

/// Prints the value of a key at an earlier moment.
pub fn show(
    client: &mut Client,
    key: &HistoryKey<'_>,
    flags: &FlagValues,
    is_json: bool,
) -> Result<(), HistoryFailure> {
    ValueDecoder::check(flags, true).map_err(|why| HistoryFailure::Plain(why.to_owned()))?;
    let at = flags.text("at").ok_or_else(|| HistoryFailure::Plain(format!("--at is missing: {MOMENT}")))?;
    let (mut value, mut object, position) = past_value(client, key, at)?;
    // Scripts get only the value, even if they read both outputs.
    if stderr_is_terminal() {
        eprintln(&format!("State at {}", moment::describe(&position, key.api)));
    }

    let mut decoder = ValueDecoder::new(flags);
    if is_json {
        if let (Some(decoder), Some(fields)) = (&mut decoder, object.as_object_mut()) {
            decoded::add_fields_and_hide(fields, "decoded", &decoder.decode(key.key, &value));
        }
        print(&format!("{object}\n"));
    } else {
        if let Some(decoder) = &mut decoder {
            value = decoder.text(key.key, &value).into_bytes();
        }
        value.push(b'\n');
        print_bytes(&value);
    }

    if let Some(decoder) = decoder {
        decoder.finish();
    }
    Ok(())
}

/// The error if a key has changed between the read and the write of `restore`.
pub fn conflict(key: &HistoryKey<'_>) -> String {
    let name = key.name();
    format!("{name} has changed since it was read, and was not restored: see `ringctl log {name}`, and try again")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lines_look_like_those_of_ringwal() {
        let deletion = json!({
            "api": 2, "index": 7, "time": "2026-12-17T15:57:02.43Z", "action": "delete", "key": "/svc/web 1",
            "prevValue": "10.0.0.9:80", "directory": "/svc", "member": "infra1", "user": "al", "client": "10.0.0.8",
            "program": "ringctl/0.2.0"
        });
        assert_eq!(
            line(&deletion, true, false),
            "       7  15:57:02.430  delete    /svc/web\\x201  10.0.0.9:80 → gone  with /svc/  al@10.0.0.8 (ringctl/0.2.0) via \
             infra1\n"
        );
        let put = json!({"revision": 12, "time": "2026-12-17T15:57:02Z", "action": "put", "valueBase64": "/wo="});
        assert_eq!(line(&put, false, false), "  rev:12  15:57:02.000  put       \"\\xff\\n\"\n");
    }

    #[test]
    fn incomplete_results_are_explained() {
        let at = |raft| json!({"raft": raft, "index": 1, "time": "2026-12-17T15:57:02Z"});
        let last = json!({"begin": at(5), "gaps": [{"after": at(7), "until": at(9)}], "next": "6.0", "hidden": true});
        let notes = notes(&last);
        assert_eq!(notes.len(), 4);
        assert_eq!(notes[0], "the log begins after index 1, raft:5, 2026-12-17 15:57:02");
        assert!(notes[1].contains("between index 1, raft:7 and index 1, raft:9"), "{notes:?}");
    }
}
