//! `import` of the v2 API: writes the keys in a snapshot or a data directory to a cluster.
//!
//! Like in etcdctl, hidden keys and empty directories are skipped unless flags include them. A message lists what was
//! skipped. The first write that fails ends the import, but earlier writes stay.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use ringd_client::{Client, ClientError, Condition, GO_DEPTH_MAX, GetOptions, SetOptions, read_deep_json};
use ringd_core::history::change::ApiVersion;
use ringd_core::history::entries::{KeyEntry, below, damage_message};
use ringd_core::v2::Store;
use ringd_storage::ids::UnixNanos;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::payload::NodeRecord;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::{SnapshotError, SnapshotReader};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::etcd_dir;
use super::keys::KEY_NOT_FOUND;
use crate::age;
use crate::command::Invocation;
use crate::output::{self, V2Exit, V2Result, list_names};
use crate::{history, terminal};

/// The shortest TTL in seconds. Like in etcdctl, keys with a shorter one, including expired keys, get this TTL.
const TTL_MIN: i64 = 300;
/// etcd's error code for a key that already exists.
const KEY_EXISTS: u32 = 105;
/// Each client is a thread with a connection. More of them would only wait for the server.
const CLIENTS_MAX: i64 = 256;
pub const CLIENTS_DEFAULT: i64 = 10;
const SNAPSHOT_SUFFIX: &str = ".snap";

/// A node to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedNode {
    pub key: Vec<u8>,
    /// `None` for a directory.
    pub value: Option<Vec<u8>>,
    /// The remaining seconds, negative if the node has expired. `None` if it doesn't expire.
    pub ttl: Option<i64>,
}

/// Why a snapshot can't be read.
#[derive(Debug, thiserror::Error)]
enum SnapshotFileError {
    #[error("it is neither JSON nor a snapshot of ringd: {0}")]
    Unknown(String),
    #[error("it {0}")]
    Text(String),
    #[error("its JSON has neither \"Root\" (a store) nor \"node\" (an answer)")]
    Shape,
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("an item cannot be decoded: {0}")]
    Item(String),
}

/// Reads the snapshot or the data directory in the flags. The result is that of [`read`]. Only the nodes at `key` and below
/// are needed.
fn read_source(call: &Invocation, key: &str) -> Result<(Vec<ImportedNode>, bool), V2Exit> {
    if let Some(directory) = call.flags.text("data-dir") {
        let at = call.flags.given("at").map(history::parse_moment).transpose();
        let at = at.map_err(|why| output::plain_error(&format!("--at: {why}")))?;
        let member = Path::new(directory).join("member");
        if etcd_dir::is_etcd_dir(&member) {
            if at.is_some() {
                return Err(output::plain_error("--at: a data directory of etcd has no history"));
            }
            let store = etcd_dir::read(&member);
            let store = store.map_err(|error| output::plain_error(&format!("cannot read {directory}: {error}")))?;
            return Ok((all_nodes(&store), false));
        }

        let mut history = history::state_at(&member.join("wal"), &member.join("snap"), at)
            .map_err(|error| output::plain_error(&format!("cannot read {directory}: {error}")))?;
        let machine = &history.replay().machine;
        let is_lost = |node: &KeyEntry<'_>| node.is_damaged() && is_below(&String::from_utf8_lossy(node.key()), key);
        if let Some(node) = below(machine, "/", Some(ApiVersion::V2), true).into_iter().find(is_lost) {
            return Err(output::plain_error(&format!("cannot read {directory}: {}", damage_message(&node))));
        }
        age::of_state(&member.join("wal"), machine.applied, at).iter().for_each(output::eprintln);
        return Ok((all_nodes(&machine.store), false));
    }

    let Some(path) = call.flags.text("snap") else {
        return Err(output::plain_error("no snapshot file provided (use --snap)"));
    };

    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(_) => return Err(output::plain_error(&format!("cannot read snapshot file {path}"))),
    };
    read(Path::new(path), &bytes)
        .map_err(|e| output::plain_error(&format!("cannot recover the snapshot file {path}: {e}")))
}

pub fn run(call: &Invocation) -> V2Result {
    let key =
        call.args.first().map_or_else(|| "/".to_owned(), |key| String::from_utf8_lossy(key.as_ref()).into_owned());
    let (mut all, is_response) = read_source(call, &key)?;

    all.retain(|item| is_below(&String::from_utf8_lossy(&item.key), &key));
    if all.is_empty() {
        output::eprintln(&format!("the source has no keys at {key}"));
    }
    if is_response && !all.iter().any(|item| item.key.starts_with(b"/_")) {
        output::eprintln(
            "The file is the answer to a read request, which omits hidden nodes (their names begin with _). To import a hidden \
             node, read it by its name, and import that answer too.",
        );
    }

    let kinds: HashMap<String, bool> =
        all.iter().map(|item| (String::from_utf8_lossy(&item.key).into_owned(), item.value.is_none())).collect();
    let mut selection = select(all, call.flags.list("hidden"), call.flags.is_set("dirs"));
    selection.skipped_messages().iter().for_each(output::eprintln);
    selection.directories.iter_mut().chain(&mut selection.files).for_each(extend_ttl);

    let clients = match call.flags.int("c") {
        0 => CLIENTS_DEFAULT,
        given => given.clamp(1, CLIENTS_MAX),
    };
    let first = call.client()?;
    let mut clients: Vec<Client> = (1..clients).map(|_| first.sibling()).collect();
    clients.push(first);
    let first = clients.last_mut().expect("the first client was added");

    // A data directory of ringd probably belongs to this cluster, so keys that the imported state lacks are reported.
    // Other sources may come from another cluster, where such differences are expected.
    let deletes = call.flags.is_set("delete");
    let is_ringds = |directory| !etcd_dir::is_etcd_dir(&Path::new(directory).join("member"));
    if deletes || call.flags.text("data-dir").is_some_and(is_ringds) {
        handle_newer_nodes(first, &key, &kinds, deletes)?;
    }

    selection.directories.iter().try_for_each(|item| make_directory(first, item, false))?;
    let written = write_nodes(clients, &selection.files)?;
    output::println(&format!("finished importing {written} keys"));
    Ok(())
}

/// Deletes the nodes at `key` and below that the source doesn't have, or reports that they stay. `kinds` has the keys of the
/// source, and whether each is a directory.
fn handle_newer_nodes(client: &mut Client, key: &str, kinds: &HashMap<String, bool>, deletes: bool) -> V2Result {
    client.accept_deep_trees();
    let options = GetOptions { recursive: true, quorum: true, ..GetOptions::default() };
    let mut pending = match client.get(key, options) {
        Ok(response) => Vec::from_iter(response.node),
        Err(ClientError::Api(error)) if error.error_code == KEY_NOT_FOUND => Vec::new(),
        Err(error) => return Err(output::call_error(&error, V2Exit::Server)),
    };
    let mut newer = BTreeSet::new();
    while let Some(node) = pending.pop() {
        if node.key.is_empty() || kinds.get(&node.key) == Some(&node.dir) {
            pending.extend(node.nodes);
        } else {
            newer.insert(node.key);
        }
    }
    if deletes {
        newer.iter().try_for_each(|key| client.delete(key, &Condition::default(), false, true).map(drop)).map_err(
            |error| {
                output::eprintln("failed to delete newer keys");
                output::call_error(&error, V2Exit::Server)
            },
        )?;
        output::println(&format!("removed {} keys and directories that did not exist then", newer.len()));
    } else if !newer.is_empty() {
        let count = newer.len();
        output::eprintln(&format!(
            "{count} newer keys and directories stay: {}. --delete removes them",
            list_names(newer.iter())
        ));
    }
    Ok(())
}

/// The nodes to write, and the names of skipped ones.
#[derive(Debug, Default)]
struct ImportSelection {
    files: Vec<ImportedNode>,
    directories: Vec<ImportedNode>,
    hidden: BTreeSet<String>,
    skipped_directories: BTreeSet<String>,
}

fn select(mut all: Vec<ImportedNode>, spaces: &[String], with_directories: bool) -> ImportSelection {
    let mut selection = ImportSelection::default();
    all.retain(|item| {
        let key = String::from_utf8_lossy(&item.key);
        match hidden_space(&key) {
            Some(own) if !spaces.iter().any(|space| is_below(&key, space)) => {
                selection.hidden.insert(own.to_owned());
                false
            }
            _ => true,
        }
    });
    // Writing a node creates its parent directories, but not their TTLs.
    let parent =
        |item: &ImportedNode| item.key.iter().rposition(|byte| *byte == b'/').map(|end| item.key[..end].to_vec());
    let parents: HashSet<Vec<u8>> = all.iter().filter_map(parent).collect();
    let is_implied = |item: &ImportedNode| item.value.is_none() && item.ttl.is_none() && parents.contains(&item.key);
    for item in all.into_iter().filter(|item| !is_implied(item)) {
        if item.value.is_some() {
            selection.files.push(item);
        } else if with_directories {
            selection.directories.push(item);
        } else {
            selection.skipped_directories.insert(String::from_utf8_lossy(&item.key).into_owned());
        }
    }
    selection
}

impl ImportSelection {
    /// Messages about skipped nodes, with the flags that include them.
    fn skipped_messages(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(one) = self.hidden.first() {
            let count = self.hidden.len();
            lines.push(format!(
                "skipped {count} hidden nodes and their contents: {}. --hidden {one} includes this one, and --hidden / all of \
                 them",
                list_names(self.hidden.iter())
            ));
        }
        if !self.skipped_directories.is_empty() {
            let count = self.skipped_directories.len();
            lines.push(format!(
                "skipped {count} directories that are empty or have a TTL: {}. --dirs includes them",
                list_names(self.skipped_directories.iter())
            ));
        }
        lines
    }
}

/// The outermost hidden node in the path `key`, which can be `key` itself. Hidden names begin with an underscore.
fn hidden_space(key: &str) -> Option<&str> {
    let start = key.find("/_")?;
    Some(key[start + 1..].find('/').map_or(key, |length| &key[..start + 1 + length]))
}

fn is_below(key: &str, space: &str) -> bool {
    let space = ringd_client::clean_key(space);
    key.strip_prefix(space.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Sets the TTL to at least [`TTL_MIN`].
fn extend_ttl(item: &mut ImportedNode) {
    if item.ttl.is_some_and(|ttl| ttl < TTL_MIN) {
        let key = String::from_utf8_lossy(&item.key);
        output::eprintln(&format!("extending key {key}'s ttl to {TTL_MIN} seconds"));
        item.ttl = Some(TTL_MIN);
    }
}

/// Creates a directory, or sets the TTL of an existing one. If `removes_ttl` is set and `item` has no TTL, an existing directory
/// loses its TTL. An existing key with a value stays.
pub fn make_directory(client: &mut Client, item: &ImportedNode, removes_ttl: bool) -> V2Result {
    let options =
        |exists| SetOptions { condition: Condition { exists, ..Condition::default() }, ttl: ttl(item), dir: true };
    let result = match client.set(&item.key, "", &options(Some(false))) {
        Err(ClientError::Api(error)) if error.error_code == KEY_EXISTS => match item.ttl {
            None if !removes_ttl => return Ok(()),
            // The key is a file. Setting its TTL would replace its value by an empty one.
            _ if client
                .get(&item.key, GetOptions::default())
                .is_ok_and(|found| found.node.is_some_and(|node| !node.dir)) =>
            {
                return Ok(());
            }
            _ => client.set(&item.key, "", &options(Some(true))),
        },
        result => result,
    };
    result.map(drop).map_err(|error| {
        output::eprintln(&format!("failed to make the directory {}", String::from_utf8_lossy(&item.key)));
        output::call_error(&error, V2Exit::Server)
    })
}

fn now_seconds() -> i64 {
    OffsetDateTime::now_utc().unix_timestamp()
}

fn all_nodes(store: &Store) -> Vec<ImportedNode> {
    let (mut items, mut pending) = (Vec::new(), Vec::from_iter(store.lookup(b"/").ok()));
    while let Some(directory) = pending.pop() {
        for node in directory.children() {
            let deadline = node.expires_at().map(seconds_of);
            let (key, value) = (node.key().to_vec(), node.value().map(<[u8]>::to_vec));
            items.push(ImportedNode { key, value, ttl: deadline.map(|at| at - now_seconds()) });
            pending.push(node);
        }
    }
    items.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    items
}

fn seconds_of(at: UnixNanos) -> i64 {
    i64::try_from(at.get() / 1_000_000_000).unwrap_or(i64::MAX)
}

/// Reads a snapshot in any known format. Returns its nodes without the root, and whether it is an answer of the keys API.
fn read(path: &Path, bytes: &[u8]) -> Result<(Vec<ImportedNode>, bool), SnapshotFileError> {
    let mut items = Vec::new();
    if path.extension().is_some_and(|e| e == &SNAPSHOT_SUFFIX[1..]) && !bytes.starts_with(b"{") {
        read_ringd_snapshot(path, &mut items)?;
        return Ok((items, false));
    }
    // PowerShell and editors on Windows write UTF-16 or a byte order mark.
    let is_marked = [&b"\xff\xfe"[..], b"\xfe\xff", b"\xef\xbb\xbf"].iter().any(|mark| bytes.starts_with(mark));
    let text = if is_marked { ringd_input::decode(bytes).map_err(SnapshotFileError::Text)? } else { "".into() };
    let bytes = if is_marked { text.as_bytes() } else { bytes };
    let json: Value = read_deep_json(bytes, GO_DEPTH_MAX).map_err(|e| SnapshotFileError::Unknown(e.to_string()))?;
    if let Some(root) = json.get("Root") {
        add_stored_nodes(root, &mut items);
        // Since version 2.0, the store of etcd contains the members next to the keys.
        if items.iter().any(|item| item.key == b"/0/members") {
            items.retain_mut(|item| {
                let key = item.key.strip_prefix(b"/1").filter(|key| key.starts_with(b"/"));
                let key = key.map(<[u8]>::to_vec);
                key.map(|key| item.key = key).is_some()
            });
        }
        Ok((items, false))
    } else if let Some(node) = json.get("node") {
        add_response_nodes(node, &mut items);
        Ok((items, true))
    } else {
        Err(SnapshotFileError::Shape)
    }
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Adds a node, unless it is the root.
fn push(items: &mut Vec<ImportedNode>, key: &str, value: Option<&str>, ttl: Option<i64>) {
    if !matches!(key, "" | "/") {
        items.push(ImportedNode { key: key.into(), value: value.map(Into::into), ttl });
    }
}

/// Adds a node of a store that etcd saved. A directory has `Children`. An `ExpireTime` in year 1 means that the node
/// doesn't expire.
fn add_stored_nodes(node: &Value, items: &mut Vec<ImportedNode>) {
    let deadline = node.get("ExpireTime").and_then(Value::as_str).and_then(seconds_since_1970).filter(|at| *at > 0);
    let ttl = deadline.map(|at| at - now_seconds());
    let children = node.get("Children").and_then(Value::as_object);
    push(items, text(node, "Path"), children.is_none().then(|| text(node, "Value")), ttl);
    children.into_iter().flat_map(|children| children.values()).for_each(|child| add_stored_nodes(child, items));
}

/// Adds a node of an answer of the keys API.
fn add_response_nodes(node: &Value, items: &mut Vec<ImportedNode>) {
    let nodes = node.get("nodes").and_then(Value::as_array);
    let is_dir = node.get("dir").and_then(Value::as_bool) == Some(true) || nodes.is_some();
    let ttl = node.get("ttl").and_then(Value::as_i64).filter(|ttl| *ttl != 0);
    push(items, text(node, "key"), (!is_dir).then(|| text(node, "value")), ttl);
    nodes.into_iter().flatten().for_each(|child| add_response_nodes(child, items));
}

fn read_ringd_snapshot(path: &Path, items: &mut Vec<ImportedNode>) -> Result<(), SnapshotFileError> {
    let unknown = |e: std::io::Error| SnapshotFileError::Unknown(e.to_string());
    let directory = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let medium = FsMedium::open(directory).map_err(unknown)?;
    let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let reader = SnapshotReader::open(&medium, &name)?;
    reader.for_each(|key, value| {
        let Some(path) = key.strip_prefix(&[ItemClass::Node as u8]) else { return Ok(()) };
        let record: NodeRecord<'_> =
            ringd_storage::payload::codec::decode(value).map_err(|e| SnapshotFileError::Item(e.to_string()))?;
        if !matches!(path, b"" | b"/") {
            let deadline = record.expires_at.map(seconds_of);
            let (key, value) = (path.to_vec(), record.value.map(|value| value.to_vec()));
            items.push(ImportedNode { key, value, ttl: deadline.map(|at| at - now_seconds()) });
        }
        Ok(())
    })
}

/// Parses RFC 3339, and drops fractions of a second.
fn seconds_since_1970(time: &str) -> Option<i64> {
    Some(OffsetDateTime::parse(time, &Rfc3339).ok()?.unix_timestamp())
}

/// Writes `items` with all `clients` at the same time. Returns the number of items.
pub fn write_nodes(clients: Vec<Client>, items: &[ImportedNode]) -> Result<usize, V2Exit> {
    let bar = terminal::progress(items.len() as u64, "importing", false);
    let next = AtomicUsize::new(0);
    let failure: Mutex<Option<(Vec<u8>, ClientError)>> = Mutex::new(None);
    thread::scope(|scope| {
        for mut client in clients {
            let (bar, next, failure) = (&bar, &next, &failure);
            scope.spawn(move || {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let options = SetOptions { ttl: ttl(item), ..SetOptions::default() };
                    if let Err(error) = client.set(&item.key, item.value.as_deref().unwrap_or_default(), &options) {
                        next.store(items.len(), Ordering::Relaxed);
                        let mut failure = failure.lock().expect("no thread panics while it holds the lock");
                        failure.get_or_insert((item.key.clone(), error));
                        return;
                    }
                    bar.inc(1);
                }
            });
        }
    });
    bar.finish_and_clear();
    match failure.into_inner().expect("no thread panics while it holds the lock") {
        None => Ok(items.len()),
        Some((key, error)) => {
            output::eprintln(&format!("failed to copy key {}", String::from_utf8_lossy(&key)));
            Err(output::call_error(&error, V2Exit::Server))
        }
    }
}

fn ttl(item: &ImportedNode) -> Option<u64> {
    u64::try_from(item.ttl?.max(1)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selection(json: &[u8], spaces: &[&str], with_directories: bool) -> ImportSelection {
        let spaces: Vec<String> = spaces.iter().map(|&space| space.to_owned()).collect();
        select(read(Path::new("x"), json).expect("a snapshot").0, &spaces, with_directories)
    }

    /// Keys, values, and whether the nodes expire.
    fn summary(items: &[ImportedNode]) -> Vec<(&str, Option<&str>, bool)> {
        let text = |bytes| std::str::from_utf8(bytes).expect("text");
        items.iter().map(|item| (text(&item.key), item.value.as_deref().map(text), item.ttl.is_some())).collect()
    }

    const STORE: &[u8] = br#"{"Root":{"Path":"/","Children":{"a":{"Path":"/a","Value":"1","Children":null,
        "ExpireTime":"0001-01-01T00:00:00Z"},"d":{"Path":"/d","Value":"","Children":{"_h":{"Path":"/d/_h",
        "Value":"2","ExpireTime":"2015-01-01T00:00:00.5+01:00"}}},"e":{"Path":"/e","Children":{}},
        "_s":{"Path":"/_s","Children":{"x":{"Path":"/_s/x","Value":"3"}}}}},"CurrentIndex":9}"#;

    #[test]
    fn the_store_of_etcd_is_parsed() {
        let plain = selection(STORE, &[], false);
        assert_eq!(summary(&plain.files), [("/a", Some("1"), false)]);
        let lines = plain.skipped_messages();
        assert!(
            lines[0].starts_with("skipped 2 hidden nodes") && lines[0].contains("/_s, /d/_h. --hidden /_s includes"),
            "{lines:?}"
        );
        assert!(lines[1].contains(": /d, /e. --dirs includes them"), "{lines:?}");

        let all = selection(STORE, &["/"], true);
        assert_eq!(
            summary(&all.files),
            [("/a", Some("1"), false), ("/d/_h", Some("2"), true), ("/_s/x", Some("3"), false)]
        );
        assert_eq!((summary(&all.directories), all.skipped_messages()), (vec![("/e", None, false)], vec![]));
        assert_eq!(selection(STORE, &["/d"], true).skipped_messages().len(), 1);
        assert!(is_below("/d/_h", "d/") && is_below("/d", "/d") && !is_below("/dd", "/d"));
        assert_eq!(
            (hidden_space("/a/_b/c"), hidden_space("/_b"), hidden_space("/a_b")),
            (Some("/a/_b"), Some("/_b"), None)
        );
    }

    #[test]
    fn members_in_the_store_of_etcd_are_skipped() {
        let json = br#"{"Root":{"Path":"/","Children":{"0":{"Path":"/0","Children":{"members":{"Path":"/0/members",
            "Children":{}}}},"1":{"Path":"/1","Children":{"1":{"Path":"/1/1","Value":"a"}}}}},"CurrentIndex":9}"#;
        let selection = selection(json, &["/"], true);
        assert_eq!(
            (summary(&selection.files), summary(&selection.directories)),
            (vec![("/1", Some("a"), false)], vec![])
        );
    }

    #[test]
    fn responses_of_the_keys_api_are_parsed() {
        let json = r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"1","ttl":9},
            {"key":"/e","dir":true},{"key":"/d","dir":true,"ttl":7,"nodes":[{"key":"/d/b","value":""}]}]}}"#;
        let wide: Vec<u8> = format!("\u{feff}{json}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [json.as_bytes(), format!("\u{feff}{json}").as_bytes(), &wide] {
            let selection = selection(bytes, &[], true);
            assert_eq!(summary(&selection.files), [("/a", Some("1"), true), ("/d/b", Some(""), false)]);
            assert_eq!(summary(&selection.directories), [("/e", None, false), ("/d", None, true)]);
        }
    }

    #[test]
    fn other_files_are_rejected() {
        assert!(matches!(read(Path::new("x"), b"{}"), Err(SnapshotFileError::Shape)));
        assert!(matches!(read(Path::new("x"), b"\xff\xfe{"), Err(SnapshotFileError::Text(_))));
        assert!(matches!(read(Path::new("x"), b"\x00\x01"), Err(SnapshotFileError::Unknown(_))));
    }

    #[test]
    fn times_are_parsed() {
        for (text, wanted) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2000-03-01T00:00:01.25Z", Some(951_868_801)),
            ("2024-02-29T12:00:00+02:00", Some(1_709_200_800)),
            ("0001-01-01T00:00:00Z", Some(-62_135_596_800)),
            ("2024-02-29", None),
            ("x", None),
        ] {
            assert_eq!(seconds_since_1970(text), wanted, "{text}");
        }
    }
}
