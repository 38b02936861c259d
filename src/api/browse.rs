//! `/ui/ls`: pages of key names and sizes for the web console. The v2 API of etcd has no pages, and the v3 API no directories.
//!
//! A page of names has at most [`ENTRIES_MAX`] entries. The body contains the position at which the next page begins.
//!
//! 1. The nodes of the v2 API aren't sorted, so each page needs a visit to all nodes of the directory.
//!    [`TreePage::write_part`] visits some of them at a time, in a frozen state of the store.
//! 2. The keys of the v3 API are sorted, so a page ends after [`STEPS`] keys, even if it has few entries or none.

use std::collections::BinaryHeap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_storage::ids::{LeaseId, UnixNanos};
use ringd_storage::payload::v3::KeyRange;

use super::json;
use super::v2::listing::{MissingValue, ValueForm};
use super::v2::params::walk_pairs;
use crate::core::step::Step;
use crate::core::v2::{NodeId, NodeRef};
use crate::core::v3::{KeyValue, Mvcc};
use crate::history::select::prefix_end;

const ENTRIES_DEFAULT: usize = 200;
const ENTRIES_MAX: usize = 1000;
/// Maximum total length of the names in a page of the v2 API. Further names follow in the next page.
const NAMES_BYTES_MAX: usize = if cfg!(test) { 20 } else { 1 << 20 };
/// The cost of visiting a node in the budget of [`TreePage::write_part`], as in `listing.rs`.
const NODE_COST_BYTES: usize = 64;
/// Number of v3 keys that are read for a page, which takes less than a millisecond.
const STEPS: usize = if cfg!(test) { 10 } else { 2000 };
/// The cost of skipping the keys below a v3 directory, in the same unit as [`STEPS`].
const SEEK_STEPS: usize = if cfg!(test) { 1 } else { 8 };
/// A page of the v3 API also ends when the total length of the keys that were read exceeds this.
const KEYS_BYTES_MAX: usize = 1 << 20;

/// The content of a page. A request with the parameter `find` always gets [`PageKind::All`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageKind {
    /// The direct children of a directory. A v3 key belongs to the directory up to its last slash.
    Children,
    /// All keys and directories below the directory.
    All,
    /// For each child directory, the number and the size of all keys below it. An empty name stands for the keys
    /// outside of child directories. The v2 API has one page, with the largest directories that fit, in descending
    /// order. In the v3 API, a name can have several entries, which the client adds up.
    Sizes,
}

/// The parameters of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    pub is_v3: bool,
    /// The path of a v2 directory, or a v3 prefix.
    pub path: Vec<u8>,
    pub kind: PageKind,
    /// Only names that contain this text.
    find: Vec<u8>,
    /// Where the page begins: after this name (v2), or with this key (v3).
    from: Vec<u8>,
    entries_max: usize,
}

impl PageRequest {
    /// Parses the query of a request.
    ///
    /// # Errors
    /// A message that names the invalid parameter.
    pub fn parse(query: &[u8]) -> Result<Self, String> {
        let mut page = Self {
            is_v3: false,
            path: Vec::new(),
            kind: PageKind::Children,
            find: Vec::new(),
            from: Vec::new(),
            entries_max: ENTRIES_DEFAULT,
        };

        let (mut decoded, mut pairs, mut error) = (Vec::new(), Vec::new(), None);
        let walked = walk_pairs(query, &mut decoded, |name, value| pairs.push((name.to_vec(), value)));
        walked.map_err(|text| String::from_utf8_lossy(&text).into_owned())?;

        for (name, value) in pairs {
            let value = value.text(&decoded);
            match (&*name, value) {
                (b"api", b"2" | b"3") => page.is_v3 = value == b"3",
                (b"path", _) => page.path = value.to_vec(),
                (b"find", _) => page.find = value.to_vec(),
                (b"kind", b"children") => page.kind = PageKind::Children,
                (b"kind", b"all") => page.kind = PageKind::All,
                (b"kind", b"sizes") => page.kind = PageKind::Sizes,
                (b"continue", _) if let Ok(from) = STANDARD.decode(value) => page.from = from,
                (b"limit", _) if let Some(limit) = parse_limit(value) => page.entries_max = limit,
                _ => {
                    let (name, value) = (String::from_utf8_lossy(&name), String::from_utf8_lossy(value));
                    error.get_or_insert_with(|| format!("invalid parameter {name}={value}"));
                }
            }
        }

        if !page.find.is_empty() {
            page.kind = PageKind::All;
        }
        if !page.is_v3 {
            // The path of a key in the store has a slash at the start, and none at the end.
            let names = page.path.split(|&byte| byte == b'/').filter(|name| !name.is_empty());
            let path = names.flat_map(|name| [b"/", name]).collect::<Vec<_>>().concat();
            page.path = if path.is_empty() { b"/".to_vec() } else { path };
        } else if !page.from.is_empty() && !page.from.starts_with(&page.path) {
            error.get_or_insert_with(|| "the parameter continue belongs to another path".to_owned());
        }
        error.map_or(Ok(page), Err)
    }

    /// The v3 keys that the request reads.
    pub fn range(&self) -> (Vec<u8>, Vec<u8>) {
        let begin = if self.path.is_empty() { b"\0".to_vec() } else { self.path.clone() };
        (begin, prefix_end(&self.path))
    }
}

fn parse_limit(text: &[u8]) -> Option<usize> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|limit| (1..=ENTRIES_MAX).contains(limit))
}

/// An entry of a page. Entries are ordered by `rank`, and then by `name`.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// `u64::MAX - bytes` in a v2 page of [`PageKind::Sizes`], so that larger directories come first. Otherwise zero.
    rank: u64,
    name: Vec<u8>,
    is_dir: bool,
    /// Number of keys in a directory, if they were counted.
    keys: Option<u64>,
    /// Length of the keys and values together.
    bytes: u64,
    modified: u64,
    expires: Option<UnixNanos>,
    lease: LeaseId,
}

impl Entry {
    /// Adds a key to the totals of this entry. `bytes` is the length of the key and its value.
    fn count(&mut self, bytes: usize) {
        self.keys = Some(self.keys.unwrap_or(0) + 1);
        self.bytes += bytes as u64;
    }

    fn push(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"{\"name\":");
        push_base64(out, &self.name);
        if self.is_dir {
            out.extend_from_slice(b",\"dir\":true");
        }
        let numbers = [("keys", self.keys), ("bytes", Some(self.bytes)), ("modified", Some(self.modified))];
        for (name, number) in numbers {
            if let Some(number) = number.filter(|&number| number > 0) {
                push_number(out, name, number);
            }
        }
        if let Some(expires) = self.expires {
            out.extend_from_slice(b",\"expires\":");
            json::push_time(out, expires);
        }
        if self.lease != LeaseId::NONE {
            out.extend_from_slice(b",\"lease\":true");
        }
        out.push(b'}');
    }
}

fn push_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
    out.push(b'"');
}

fn push_number(out: &mut Vec<u8>, name: &str, number: u64) {
    out.extend_from_slice(format!(",\"{name}\":").as_bytes());
    json::push_u64(out, number);
}

fn push_page(out: &mut Vec<u8>, entries: &[Entry], next: Option<&[u8]>) {
    out.extend_from_slice(b"{\"entries\":[");
    for (index, entry) in entries.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        entry.push(out);
    }
    out.push(b']');
    if let Some(next) = next {
        out.extend_from_slice(b",\"next\":");
        push_base64(out, next);
    }
}

fn contains(name: &[u8], text: &[u8]) -> bool {
    text.is_empty() || memchr::memmem::find(name, text).is_some()
}

/// A directory whose nodes are being visited.
#[derive(Debug)]
struct Level {
    next: Option<NodeId>,
    /// Length of the path up to this directory, relative to the requested one.
    path_bytes: usize,
}

/// A page of the v2 API.
#[derive(Debug)]
pub struct TreePage {
    request: PageRequest,
    levels: Vec<Level>,
    is_begun: bool,
    dir: NodeId,
    /// The path of the current node, relative to the requested directory.
    path: Vec<u8>,
    /// The lowest entries among the visited nodes, as many as fit into the page. The top of the heap is the last one.
    found: BinaryHeap<Entry>,
    names_bytes: usize,
    has_more: bool,
    /// For [`PageKind::Sizes`]: the child directory that is being measured, the keys outside of directories, and all keys.
    group: Option<Entry>,
    direct: Entry,
    total: Entry,
}

impl TreePage {
    /// The page for a directory.
    #[must_use]
    pub fn new(request: PageRequest, dir: NodeId) -> Self {
        let (found, direct, total) = Default::default();
        let (levels, path) = (Vec::new(), Vec::new());
        let (names_bytes, is_begun, has_more, group) = (0, false, false, None);
        Self { request, levels, is_begun, dir, path, found, names_bytes, has_more, group, direct, total }
    }

    /// Visits further nodes, and appends the body after the last one. `any` is
    /// any node of the frozen state. Each step costs `NODE_COST_BYTES` of `budget`.
    pub fn write_part(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> Step {
        if !std::mem::replace(&mut self.is_begun, true) {
            self.open(any.other(self.dir));
        }
        for _ in 0..budget / NODE_COST_BYTES {
            let Some(level) = self.levels.last_mut() else {
                self.finish(out);
                return Step::Done;
            };
            self.path.truncate(level.path_bytes);
            match level.next.map(|next| any.other(next)) {
                Some(node) => {
                    level.next = node.next_sibling().map(|next| next.id());
                    self.visit(node);
                }
                None => drop(self.levels.pop()),
            }
        }
        Step::More
    }

    fn open(&mut self, dir: NodeRef<'_>) {
        let next = dir.children().next().map(|child| child.id());
        self.levels.push(Level { next, path_bytes: self.path.len() });
    }

    fn visit(&mut self, node: NodeRef<'_>) {
        self.path.extend_from_slice(node.name());
        let parent_bytes = if self.request.path == b"/" { 0 } else { self.request.path.len() };
        let bytes = parent_bytes + 1 + self.path.len() + node.value_len();

        if self.request.kind == PageKind::Sizes {
            if self.levels.len() == 1 {
                self.end_group();
                self.group = node.is_dir().then(|| Entry { name: self.path.clone(), is_dir: true, ..Entry::default() });
            }
            if !node.is_dir() {
                self.total.count(bytes);
                self.group.as_mut().unwrap_or(&mut self.direct).count(bytes);
            }
        } else if self.path > self.request.from && contains(&self.path, &self.request.find) {
            // The next page begins after the last entry of this page. Once an entry was left out, no entry after the
            // last one may be added, even if there is room for a shorter name.
            let is_full = self.has_more || self.found.len() >= self.request.entries_max;
            let is_behind = |last: &Entry| is_full && self.path > last.name;
            if self.found.peek().is_some_and(is_behind) {
                self.has_more = true;
            } else {
                let (modified, expires) = (node.modified().get(), node.expires_at());
                let bytes = if node.is_dir() { 0 } else { bytes as u64 };
                let (name, is_dir) = (self.path.clone(), node.is_dir());
                self.keep(Entry { name, is_dir, bytes, modified, expires, ..Entry::default() });
            }
        }

        if node.is_dir() && self.request.kind != PageKind::Children {
            self.path.push(b'/');
            self.open(node);
        }
    }

    /// Adds an entry, and removes the last ones if there are too many.
    fn keep(&mut self, entry: Entry) {
        self.names_bytes += entry.name.len();
        self.found.push(entry);
        while self.found.len() > self.request.entries_max
            || (self.names_bytes > NAMES_BYTES_MAX && self.found.len() > 1)
        {
            let last = self.found.pop().expect("there are entries");
            self.names_bytes -= last.name.len();
            self.has_more = true;
        }
    }

    fn end_group(&mut self) {
        if let Some(group) = self.group.take() {
            self.keep(Entry { rank: u64::MAX - group.bytes, ..group });
        }
    }

    fn finish(&mut self, out: &mut Vec<u8>) {
        self.end_group();
        let is_measured = self.request.kind == PageKind::Sizes;
        if self.direct.keys.is_some() {
            let direct = std::mem::take(&mut self.direct);
            self.found.push(Entry { rank: u64::MAX - direct.bytes, ..direct });
        }
        let entries = std::mem::take(&mut self.found).into_sorted_vec();
        let next = entries.last().filter(|_| self.has_more && !is_measured).map(|last| &*last.name);
        push_page(out, &entries, next);
        if is_measured {
            push_number(out, "keys", self.total.keys.unwrap_or(0));
            push_number(out, "bytes", self.total.bytes);
        }
        out.extend_from_slice(b"}\n");
    }
}

/// The body of `/ui/value`: the unchanged bytes of a v2 key's value. The console can't get them from the v2 API, which
/// replaces bytes that aren't UTF-8.
#[derive(Debug)]
pub struct RawValue {
    node: NodeId,
    written: usize,
    /// Has an element if the value is in a file.
    missing: Vec<MissingValue>,
}

impl RawValue {
    #[must_use]
    pub const fn new(node: NodeId) -> Self {
        Self { node, written: 0, missing: Vec::new() }
    }

    /// Returns one element if the rest of the value is in a file. The caller must read it and insert it into the body.
    pub fn take_missing(&mut self) -> Vec<MissingValue> {
        std::mem::take(&mut self.missing)
    }

    /// Appends a part of the value.
    pub fn write_part(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> Step {
        let node = any.other(self.node);
        if let Some(version) = node.version_in_file() {
            self.missing.push(MissingValue { at: out.len(), version, from: self.written, form: ValueForm::Bytes });
            return Step::Done;
        }
        let rest = &node.value().unwrap_or_default()[self.written..];
        let part = &rest[..rest.len().min(budget)];
        out.extend_from_slice(part);
        self.written += part.len();
        Step::done_if(part.len() == rest.len())
    }
}

/// Length of the name of the child directory that contains a key. `rest` is the key without the prefix of its parent. A
/// slash at the start belongs to the name. `None` for a key outside of child directories.
fn directory_len(rest: &[u8]) -> Option<usize> {
    memchr::memchr(b'/', rest.get(1..)?).map(|at| at + 2)
}

/// Appends a page of the v3 API.
pub fn push_key_page(out: &mut Vec<u8>, store: &Mvcc, request: &PageRequest) {
    let (begin, end) = request.range();
    let mut from = if request.from.is_empty() { begin } else { request.from.clone() };
    let (mut entries, mut read_bytes, mut steps) = (Vec::<Entry>::new(), 0, STEPS);

    let next = loop {
        let mut behind_directory = None;
        let next = store.visit(&KeyRange { key: &from, end: &end }, &mut steps, |kv| {
            if read_bytes > KEYS_BYTES_MAX {
                return false;
            }

            read_bytes += kv.key().len();
            let rest = &kv.key()[request.path.len()..];
            let directory = directory_len(rest).filter(|_| request.kind != PageKind::All);
            let bytes = kv.key().len() + kv.value_len();

            if request.kind == PageKind::Sizes {
                let name = &rest[..directory.unwrap_or(0)];
                if entries.last().is_none_or(|last| last.name != name) {
                    let (name, is_dir) = (name.to_vec(), directory.is_some());
                    entries.push(Entry { name, is_dir, ..Entry::default() });
                }
                entries.last_mut().expect("an entry was added").count(bytes);
                return true;
            }

            if entries.len() >= request.entries_max {
                return false;
            }
            if let Some(len) = directory {
                behind_directory = Some(prefix_end(&kv.key()[..request.path.len() + len]));
                entries.push(Entry { name: rest[..len].to_vec(), is_dir: true, ..Entry::default() });
                return false;
            }
            if contains(rest, &request.find) {
                entries.push(key_entry(kv, rest, bytes));
            }
            true
        });

        match behind_directory {
            Some(behind) => {
                steps = steps.saturating_sub(SEEK_STEPS);
                from = behind;
            }
            None => break next,
        }
    };

    push_page(out, &entries, next);
    push_number(out, "revision", store.revision().get());
    out.extend_from_slice(b"}\n");
}

fn key_entry(kv: &KeyValue, name: &[u8], bytes: usize) -> Entry {
    let parts = kv.parts();
    let (modified, lease) = (parts.mod_revision.get(), parts.lease);
    Entry { name: name.to_vec(), bytes: bytes as u64, modified, lease, ..Entry::default() }
}

#[cfg(test)]
mod tests {
    use ringd_storage::payload::v3::{Put, Write};
    use ringd_storage::payload::{KeyWrite, WriteMethod};
    use serde_json::Value;

    use super::*;
    use crate::core::v2::{Store, StoreOptions};
    use crate::core::v3::ApplyContext;

    const KEYS: [&str; 7] = ["/a/1", "/a/2", "/a/b/3", "/b", "/c/4", "/d/5", "/d/6"];

    /// The names in a page, those of directories with a slash at the end, and the value for the next page.
    fn names(body: &[u8]) -> (Vec<String>, Option<String>) {
        let body: Value = serde_json::from_slice(body).expect("JSON");
        let text = |value: &Value| String::from_utf8(STANDARD.decode(value.as_str().unwrap()).unwrap()).unwrap();
        let entry = |entry: &Value| {
            let end = if entry["dir"] == true && !text(&entry["name"]).ends_with('/') { "/" } else { "" };
            let keys = entry["keys"].as_u64().map_or(String::new(), |keys| format!(" {keys}"));
            format!("{}{end}{keys}", text(&entry["name"]))
        };
        let next = body["next"].as_str().map(|next| next.replace('+', "%2B"));
        (body["entries"].as_array().unwrap().iter().map(entry).collect(), next)
    }

    /// All pages of a listing, each followed by `|`.
    fn list(query: &str, render: impl Fn(PageRequest) -> Vec<u8>) -> String {
        let (mut all, mut from) = (String::new(), String::new());
        loop {
            let (page, next) = names(&render(PageRequest::parse(format!("{query}{from}").as_bytes()).unwrap()));
            all += &format!("{}|", page.join(","));
            let Some(next) = next else { return all };
            from = format!("&continue={next}");
        }
    }

    /// All pages of a listing of the v2 API. The keys are visited in this order.
    fn list_tree(keys: &[&str], query: &str) -> String {
        let mut store = Store::new(&StoreOptions::default());
        for key in keys.iter().rev() {
            let write = KeyWrite { value: b"v", ..KeyWrite::new(WriteMethod::Put, key.as_bytes()) };
            store.apply(&write, UnixNanos::new(1), &mut Vec::new()).expect("a new key");
        }
        list(query, |request| {
            let root = store.lookup(&request.path).expect("a directory");
            let (mut page, mut out) = (TreePage::new(request, root.id()), Vec::new());
            while page.write_part(&mut out, &root, 2 * NODE_COST_BYTES).is_more() {}
            out
        })
    }

    #[test]
    fn pages_of_the_v2_api_are_sorted_and_complete() {
        for (query, expected) in [
            ("", "a/,b,c/,d/|"),
            ("path=/a/", "1,2,b/|"),
            ("limit=3", "a/,b,c/|d/|"),
            ("kind=all&limit=4", "a/,a/1,a/2,a/b/|a/b/3,b,c/,c/4|d/,d/5,d/6|"),
            ("find=b", "a/b/,a/b/3,b|"),
            ("find=%2F&path=a", "b/3|"),
            ("kind=sizes", "a/ 3,d/ 2,c/ 1, 1|"),
        ] {
            assert_eq!(list_tree(&KEYS, query), expected, "{query}");
        }
    }

    #[test]
    fn pages_with_long_names_skip_no_key() {
        // The second name leaves no room for the first one, but enough for the last one.
        assert_eq!(list_tree(&["/b23456789012345", "/a234567890", "/c"], ""), "a234567890|b23456789012345,c|");
    }

    #[test]
    fn pages_of_the_v3_api_end_after_some_steps_and_continue() {
        let mut store = Mvcc::new(0);
        let context = ApplyContext { at: UnixNanos::new(1), term: ringd_storage::ids::Term::new(1), is_awaited: true };
        let many = (0..25).map(|number| format!("/m/{number:02}"));
        for key in KEYS.iter().map(|key| (*key).to_owned()).chain(many).chain(["x".to_owned()]) {
            store.apply(&Write::Put(Put::new(key.as_bytes(), b"v")), context).expect("one step").expect("a put");
        }
        let render = |request: PageRequest| {
            let mut out = Vec::new();
            push_key_page(&mut out, &store, &request);
            out
        };
        for (query, expected) in [
            ("api=3", "/a/,/b,/c/,/d/,/m/,x|"),
            ("api=3&limit=1&path=/a/", "1|2|b/|"),
            ("api=3&find=2&path=/m/", "02|12|20,21,22,23,24|"),
            ("api=3&path=/d/&kind=sizes", " 2|"),
            ("api=3&kind=sizes", "/a/ 3, 1,/c/ 1,/d/ 2,/m/ 3|/m/ 10|/m/ 10|/m/ 2, 1|"),
            ("api=3&path=none", "|"),
        ] {
            assert_eq!(list(query, render), expected, "{query}");
        }
    }

    #[test]
    fn invalid_parameters_are_named() {
        for (query, expected) in [
            ("api=4", "invalid parameter api=4"),
            ("limit=0", "invalid parameter limit=0"),
            ("limit=1001", "invalid parameter limit=1001"),
            ("continue=%", "invalid URL escape \"%\""),
            ("continue=*", "invalid parameter continue=*"),
            ("api=3&path=b&continue=YQ==", "the parameter continue belongs to another path"),
            ("x=1", "invalid parameter x=1"),
        ] {
            assert_eq!(PageRequest::parse(query.as_bytes()).unwrap_err(), expected, "{query}");
        }
    }
}
