//! Response bodies that may be large, written in parts: the response to a GET, and events with large values.
//!
//! Until the last part is written, the caller preserves the state of the store that the body shows. The time for a part
//! depends on its budget, not on the size of the tree: hidden nodes, sorting and large values are counted, too. Nothing
//! recurses, so that deep trees need no stack.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::rc::Rc;
use std::vec::IntoIter;

use ringd_storage::ids::UnixNanos;

use super::keys::{close_node, open_node, push_action, push_key, push_kind};
use crate::api::json;
use crate::core::step::Step;
use crate::core::v2::{Event, NodeId, NodeRef, NodeView};
use crate::core::v3::KeyValue;

/// The cost of visiting a node, in addition to the bytes written.
const NODE_COST_BYTES: usize = 64;
/// Larger values are written in parts of this size.
const VALUE_PART_BYTES: usize = if cfg!(test) { 5 } else { 8 << 10 };
/// Children are sorted in runs of this length. The sorted runs are merged while they are written.
const RUN_NODES: usize = if cfg!(test) { 3 } else { 512 };

/// The selection and the order of the nodes in a listing.
#[derive(Clone, Copy, Debug)]
pub struct ListOptions {
    /// The whole subtree instead of the direct children.
    pub recursive: bool,
    /// Children by name, instead of in the store's order.
    pub sorted: bool,
}

/// A value that a body doesn't contain yet, because it is in a file.
#[derive(Debug)]
pub struct MissingValue {
    /// The length of the output before the value.
    pub at: usize,
    pub version: KeyValue,
    /// The body already has the first `from` bytes of the value, which were written before it was moved to the file.
    pub from: usize,
    pub form: ValueForm,
}

/// The form in which a body contains a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueForm {
    Bytes,
    JsonString,
    /// A JSON string that was begun.
    RestOfJsonString,
}

/// Inserts missing values into the end of a body.
#[derive(Debug)]
pub struct Insertion {
    /// The output after the first missing value, and how much of it was appended again.
    rest: Vec<u8>,
    appended: usize,
    /// The length of the output before `rest`.
    begin: usize,
    /// The missing values, each with the version of the key that contains the value.
    values: VecDeque<(MissingValue, KeyValue)>,
}

impl Insertion {
    /// `out` ends with the part of the body that lacks the `missing` values. `values` are the same versions, with their values.
    #[must_use]
    pub fn new(out: &mut Vec<u8>, missing: Vec<MissingValue>, values: Vec<KeyValue>) -> Self {
        let begin = missing.first().map_or(out.len(), |first| first.at);
        let rest = out.split_off(begin);
        Self { rest, appended: 0, begin, values: missing.into_iter().zip(values).collect() }
    }

    /// Appends a part of about `budget` bytes.
    pub fn write_part(&mut self, out: &mut Vec<u8>, budget: usize) -> Step {
        let start = out.len();
        while out.len() - start < budget {
            let Some((missing, version)) = self.values.front_mut() else {
                out.extend_from_slice(&self.rest[self.appended..]);
                return Step::Done;
            };

            let (value, end) = (version.parts().value, missing.at - self.begin);
            out.extend_from_slice(&self.rest[self.appended..end]);
            self.appended = end;

            let left = &value[missing.from..];
            if missing.form == ValueForm::Bytes {
                let part = &left[..left.len().min(VALUE_PART_BYTES)];
                out.extend_from_slice(part);
                missing.from += part.len();
            } else {
                if missing.form == ValueForm::JsonString {
                    out.push(b'"');
                    missing.form = ValueForm::RestOfJsonString;
                }
                let part = json::part_end(left, VALUE_PART_BYTES);
                json::push_text(out, &left[..part]);
                missing.from += part;
            }

            if missing.from == value.len() {
                if missing.form == ValueForm::RestOfJsonString {
                    out.push(b'"');
                }
                self.values.pop_front();
            }
        }
        Step::More
    }
}

/// Appends the body for a GET. Returns false if the body is incomplete, because it needs more than about `budget` bytes.
/// `missing` gets the values that the caller has to insert.
#[must_use]
pub fn render_get(
    out: &mut Vec<u8>,
    node: &NodeRef<'_>,
    options: ListOptions,
    now: UnixNanos,
    budget: usize,
    missing: &mut Vec<MissingValue>,
) -> bool {
    if node.value().is_some_and(|value| value.len() <= budget) {
        out.extend_from_slice(BEGIN);
        let key = node.key();
        let view = node.view(&key);
        open_node(out, &view, now);
        close_node(out, &view);
        out.extend_from_slice(END);
        return true;
    }
    let mut body = GetBody::new(node.id(), options, now);
    let is_complete = body.write_part(out, node, budget).is_done() && body.missing_bytes <= budget;
    *missing = body.take_missing();
    is_complete
}

const BEGIN: &[u8] = b"{\"action\":\"get\",\"node\":";
const END: &[u8] = b"}\n";

/// The body for a GET.
#[derive(Debug)]
pub struct GetBody {
    options: ListOptions,
    now: UnixNanos,
    next: GetPart,
    /// The directories from the requested one to the one whose children are being written.
    path: Vec<OpenDirectory>,
    /// The values that the most recent part lacks, and their size.
    missing: Vec<MissingValue>,
    missing_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
enum GetPart {
    Begin(NodeId),
    Node(NodeId),
    /// The rest of a key's value, from this byte on.
    Value(NodeId, usize),
    /// The next child of the last open directory.
    Child,
    Done,
}

#[derive(Debug)]
struct OpenDirectory {
    dir: NodeId,
    children: ChildCursor,
    is_empty: bool,
}

/// The remaining children of a directory.
#[derive(Debug)]
enum ChildCursor {
    Unsorted(Option<NodeId>),
    /// Sorting: the next sibling to read, the run that is being collected, and the sorted runs.
    Sorting(Option<NodeId>, Vec<NodeId>, Vec<IntoIter<NodeId>>),
    Sorted(IntoIter<NodeId>),
    /// The first node of each run by its name, and the rest of the runs.
    Merging(BinaryHeap<Reverse<(Vec<u8>, usize, NodeId)>>, Vec<IntoIter<NodeId>>),
}

/// The result of one step towards the next child.
enum NextChild {
    Child(NodeId),
    /// None yet. Call again.
    NotYet,
    End,
}

impl GetBody {
    /// The body for a GET of `node`.
    #[must_use]
    pub const fn new(node: NodeId, options: ListOptions, now: UnixNanos) -> Self {
        Self { options, now, next: GetPart::Begin(node), path: Vec::new(), missing: Vec::new(), missing_bytes: 0 }
    }

    /// The values that the caller has to insert into the most recent part. Call this after each [`GetBody::write_part`].
    pub fn take_missing(&mut self) -> Vec<MissingValue> {
        self.missing_bytes = 0;
        std::mem::take(&mut self.missing)
    }

    /// Appends a part of about `budget` bytes. `any` is any node of the store's state that
    /// the body shows.
    pub fn write_part(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>, budget: usize) -> Step {
        let start = out.len();
        let mut visited = 0;
        while out.len() - start + visited * NODE_COST_BYTES + self.missing_bytes < budget {
            match self.next {
                GetPart::Begin(node) => {
                    out.extend_from_slice(BEGIN);
                    self.next = GetPart::Node(node);
                }
                GetPart::Node(node) => self.open(out, any.other(node)),
                GetPart::Value(node, from) => self.push_value(out, any.other(node), from),
                GetPart::Child => {
                    visited += 1;
                    self.find_child(out, any);
                }
                GetPart::Done => break,
            }
        }
        Step::done_if(matches!(self.next, GetPart::Done))
    }

    fn open(&mut self, out: &mut Vec<u8>, node: NodeRef<'_>) {
        let key = node.key();
        let view = node.view(&key);
        if begin_large_value(out, &view) {
            self.next = GetPart::Value(node.id(), 0);
            return;
        }
        if let Some(version) = node.version_in_file() {
            push_key(out, view.key);
            out.extend_from_slice(b",\"value\":");
            self.leave_out(out, version, 0, ValueForm::JsonString);
            push_kind(out, &view, self.now);
            return self.close(out, &view);
        }
        open_node(out, &view, self.now);
        if view.dir && (self.options.recursive || self.path.is_empty()) {
            let first = node.children().next().map(|child| child.id());
            let children = if self.options.sorted {
                ChildCursor::Sorting(first, Vec::new(), Vec::new())
            } else {
                ChildCursor::Unsorted(first)
            };
            self.path.push(OpenDirectory { dir: node.id(), children, is_empty: true });
            self.next = GetPart::Child;
        } else {
            self.close(out, &view);
        }
    }

    /// Records that a value is missing at the end of the output.
    fn leave_out(&mut self, out: &[u8], version: KeyValue, from: usize, form: ValueForm) {
        self.missing_bytes += version.value_len();
        self.missing.push(MissingValue { at: out.len(), version, from, form });
    }

    fn push_value(&mut self, out: &mut Vec<u8>, node: NodeRef<'_>, from: usize) {
        let key = node.key();
        let view = node.view(&key);
        if let Some(version) = node.version_in_file() {
            // The value was moved to a file after the previous part was written.
            self.leave_out(out, version, from, ValueForm::RestOfJsonString);
        } else if let Some(from) = push_value_part(out, &view, from) {
            self.next = GetPart::Value(node.id(), from);
            return;
        }
        push_kind(out, &view, self.now);
        self.close(out, &view);
    }

    fn find_child(&mut self, out: &mut Vec<u8>, any: &NodeRef<'_>) {
        let Some(directory) = self.path.last_mut() else { return };
        match directory.children.step(any) {
            NextChild::NotYet => {}
            NextChild::Child(child) => {
                out.extend_from_slice(if directory.is_empty { b",\"nodes\":[" } else { b"," });
                directory.is_empty = false;
                self.next = GetPart::Node(child);
            }
            NextChild::End => {
                if !directory.is_empty {
                    out.push(b']');
                }
                let dir = any.other(directory.dir);
                self.path.pop();
                // `close_node` only asks whether the key is the root's.
                self.close(out, &dir.view(if dir.is_root() { b"/" } else { dir.name() }));
            }
        }
    }

    fn close(&mut self, out: &mut Vec<u8>, node: &NodeView<'_>) {
        close_node(out, node);
        if self.path.is_empty() {
            out.extend_from_slice(END);
            self.next = GetPart::Done;
        } else {
            self.next = GetPart::Child;
        }
    }
}

impl ChildCursor {
    fn step(&mut self, any: &NodeRef<'_>) -> NextChild {
        match self {
            Self::Unsorted(next) => {
                let Some(child) = next.map(|next| any.other(next)) else { return NextChild::End };
                *next = child.next_sibling().map(|next| next.id());
                if child.is_hidden() { NextChild::NotYet } else { NextChild::Child(child.id()) }
            }
            Self::Sorting(next, run, runs) => {
                let child = next.map(|next| any.other(next));
                if let Some(child) = child {
                    *next = child.next_sibling().map(|next| next.id());
                    if !child.is_hidden() {
                        run.push(child.id());
                    }
                }

                if run.len() == RUN_NODES || child.is_none() {
                    let mut run = std::mem::take(run);
                    run.sort_unstable_by_key(|&child| any.other(child).name());
                    runs.push(run.into_iter());
                }
                if child.is_none() {
                    *self = Self::merge(std::mem::take(runs), any);
                }
                NextChild::NotYet
            }
            Self::Sorted(run) => run.next().map_or(NextChild::End, NextChild::Child),
            Self::Merging(firsts, runs) => {
                let Some(Reverse((mut name, run, child))) = firsts.pop() else { return NextChild::End };
                if let Some(next) = runs[run].next() {
                    name.clear();
                    name.extend_from_slice(any.other(next).name());
                    firsts.push(Reverse((name, run, next)));
                }
                NextChild::Child(child)
            }
        }
    }

    fn merge(mut runs: Vec<IntoIter<NodeId>>, any: &NodeRef<'_>) -> Self {
        if runs.len() == 1 {
            return Self::Sorted(runs.remove(0));
        }
        let firsts = runs.iter_mut().enumerate().filter_map(|(run, children)| {
            let first = children.next()?;
            Some(Reverse((any.other(first).name().to_vec(), run, first)))
        });
        Self::Merging(firsts.collect(), runs)
    }
}

/// The body for an event. The parts together equal the output of [`super::keys::render_event`].
pub struct EventBody {
    event: Rc<Event>,
    no_value: bool,
    next: EventPart,
}

#[derive(Clone, Copy)]
enum EventPart {
    Begin,
    /// The rest of a value, from this byte on: of the previous node if `is_prev`, else of the node.
    Value {
        is_prev: bool,
        from: usize,
    },
    Done,
}

impl EventBody {
    /// `no_value` is the same as in [`super::keys::render_event`].
    ///
    /// # Panics
    /// A value of the event isn't in memory.
    #[must_use]
    pub fn new(event: Rc<Event>, no_value: bool) -> Self {
        assert!(event.is_in_memory(), "the values must be read from their files first");
        Self { event, no_value, next: EventPart::Begin }
    }

    /// Appends a part of about `budget` bytes.
    pub fn write_part(&mut self, out: &mut Vec<u8>, budget: usize) -> Step {
        let event = Rc::clone(&self.event);
        let start = out.len();
        while out.len() - start < budget {
            match self.next {
                EventPart::Begin => {
                    push_action(out, &event);
                    if self.no_value && !event.action.removes() {
                        self.end(out);
                    } else {
                        out.extend_from_slice(b",\"node\":");
                        self.open(out, &event, false);
                    }
                }
                EventPart::Value { is_prev, from } => {
                    let node = shown(&event, is_prev);
                    match push_value_part(out, &node, from) {
                        Some(from) => self.next = EventPart::Value { is_prev, from },
                        None => {
                            push_kind(out, &node, event.at);
                            self.close(out, &event, is_prev);
                        }
                    }
                }
                EventPart::Done => break,
            }
        }
        Step::done_if(matches!(self.next, EventPart::Done))
    }

    fn open(&mut self, out: &mut Vec<u8>, event: &Event, is_prev: bool) {
        let node = shown(event, is_prev);
        if begin_large_value(out, &node) {
            self.next = EventPart::Value { is_prev, from: 0 };
        } else {
            open_node(out, &node, event.at);
            self.close(out, event, is_prev);
        }
    }

    fn close(&mut self, out: &mut Vec<u8>, event: &Event, is_prev: bool) {
        close_node(out, &shown(event, is_prev));
        if !is_prev && event.prev().is_some() {
            out.extend_from_slice(b",\"prevNode\":");
            self.open(out, event, true);
        } else {
            self.end(out);
        }
    }

    fn end(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(END);
        self.next = EventPart::Done;
    }
}

/// The event's previous node if `is_prev`, else its node.
fn shown(event: &Event, is_prev: bool) -> NodeView<'_> {
    event.prev().filter(|_| is_prev).unwrap_or(event.node())
}

/// Begins a node whose value will be written in parts. If the value is small, nothing is written and the result is false.
fn begin_large_value(out: &mut Vec<u8>, node: &NodeView<'_>) -> bool {
    let is_large = node.value.is_some_and(|value| value.len() > VALUE_PART_BYTES);
    if is_large {
        push_key(out, node.key);
        out.extend_from_slice(b",\"value\":\"");
    }
    is_large
}

/// Appends the part of a value that begins at `from`. Returns where the next part begins, or `None` after the last.
fn push_value_part(out: &mut Vec<u8>, node: &NodeView<'_>, from: usize) -> Option<usize> {
    let rest = &node.value.unwrap_or_default()[from..];
    let end = json::part_end(rest, VALUE_PART_BYTES);
    json::push_text(out, &rest[..end]);
    if end < rest.len() {
        return Some(from + end);
    }
    out.push(b'"');
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use ringd_storage::payload::detached::{ValueLocation, ValueRecord, push_locations};
    use ringd_storage::payload::item_class::ItemClass;
    use ringd_storage::payload::{KeyWrite, NodeRecord, WriteMethod};
    use serde_json::Value;

    use super::*;
    use crate::api::v2::keys::render_event;
    use crate::core::v2::{Store, StoreOptions};

    const NOW: UnixNanos = UnixNanos::new(1_700_000_000_000_000_000);

    fn put(store: &mut Store, path: &str, value: &str) -> Option<Rc<Event>> {
        let write = KeyWrite { value: value.as_bytes(), ..KeyWrite::new(WriteMethod::Put, path.as_bytes()) };
        store.apply(&write, NOW, &mut Vec::new()).ok()
    }

    /// Appends the keys and values below a node, in the order of the document.
    fn collect(node: &Value, into: &mut Vec<(String, Option<String>)>) {
        for node in node["nodes"].as_array().into_iter().flatten() {
            let text = |name: &str| node[name].as_str().map(str::to_owned);
            into.push((text("key").expect("a key"), text("value")));
            collect(node, into);
        }
    }

    /// Moves the values of all keys to a file, which contains them at offset 0.
    fn place_all(store: &mut Store) {
        store.snapshot_begin(0, false);
        while store.capture_step(&mut Vec::new(), usize::MAX).is_more() {}
        store.snapshot_stored();
        let (mut open, mut items) = (vec![store.lookup(b"/").unwrap()], Vec::new());
        while let Some(node) = open.pop() {
            open.extend(node.children());
            let Some(value) = node.value().filter(|value| !value.is_empty()) else { continue };
            let (created, modified) = (node.created(), node.modified());
            let record = NodeRecord { created, modified, expires_at: None, expiry_seq: 0, value: Some(b"") };
            let mut item = Vec::new();
            push_locations(ItemClass::Node as u8, &[Some(ValueLocation::new(0, 0, value)), None], &mut item);
            ValueRecord::Node(record).encode_into(&mut item);
            items.push((node.key().into_owned(), item));
        }
        items.iter().for_each(|(path, item)| store.place(path, item, &[], true));
    }

    /// Adds the missing values to the end of a body.
    fn insert(out: &mut Vec<u8>, missing: Vec<MissingValue>, keys: &BTreeMap<String, String>, budget: usize) {
        let value = |version: &KeyValue| keys[std::str::from_utf8(version.key()).unwrap()].as_bytes();
        let whole = missing.iter().map(|missing| missing.version.with_value(value(&missing.version)).unwrap());
        let whole = whole.collect();
        let mut insertion = Insertion::new(out, missing, whole);
        while insertion.write_part(out, budget).is_more() {}
    }

    proptest! {
        #[test]
        fn a_listing_does_not_depend_on_the_place_of_values(
            keys in proptest::collection::btree_map("/[a-c]/[a-c_]{1,2}", "[a-z\u{1}é]{0,12}", 0..20),
            budget in 1..300_usize,
            parts_before in 0..6_usize,
        ) {
            let mut store = Store::new(&StoreOptions::default());
            for (path, value) in &keys {
                put(&mut store, path, value);
            }
            let options = ListOptions { recursive: true, sorted: false };
            let (mut whole, mut parts) = (Vec::new(), Vec::new());
            prop_assert!(render_get(&mut whole, &store.lookup(b"/").unwrap(), options, NOW, usize::MAX, &mut Vec::new()));
            let mut body = GetBody::new(store.lookup(b"/").unwrap().id(), options, NOW);
            for number in 0.. {
                if number == parts_before {
                    place_all(&mut store);
                }
                let is_last = body.write_part(&mut parts, &store.lookup(b"/").unwrap(), budget).is_done();
                insert(&mut parts, body.take_missing(), &keys, budget);
                if is_last {
                    break;
                }
            }
            prop_assert_eq!(String::from_utf8(parts), String::from_utf8(whole));
            for (path, value) in &keys {
                let (mut out, mut missing) = (b"head ".to_vec(), Vec::new());
                prop_assert!(render_get(&mut out, &store.lookup(path.as_bytes()).unwrap(), options, NOW, 1000, &mut missing));
                insert(&mut out, missing, &keys, usize::MAX);
                let found: Value = serde_json::from_slice(&out[5..]).unwrap();
                prop_assert_eq!(found["node"]["value"].as_str(), Some(value.as_str()));
            }
        }

        #[test]
        fn the_parts_of_an_event_equal_the_whole(
            values in proptest::collection::vec("[a-z\u{1}é]{0,20}", 1..3),
            no_value in any::<bool>(),
            budget in 1..100_usize,
        ) {
            let mut store = Store::new(&StoreOptions::default());
            let event = values.iter().filter_map(|value| put(&mut store, "/a/b", value)).last().unwrap();
            let (mut whole, mut parts) = (Vec::new(), Vec::new());
            render_event(&mut whole, &event, no_value);
            let mut body = EventBody::new(event, no_value);
            while body.write_part(&mut parts, budget).is_more() {}
            prop_assert_eq!(String::from_utf8(whole), String::from_utf8(parts));
        }

        #[test]
        fn the_parts_of_a_listing_equal_the_whole_and_are_in_order(
            keys in proptest::collection::btree_map("(/[a-c_]{1,2}){1,4}", "[a-z\u{1}é]{0,12}", 0..40),
            (recursive, sorted) in any::<(bool, bool)>(),
            budget in 1..300_usize,
        ) {
            let mut store = Store::new(&StoreOptions::default());
            for (path, value) in &keys {
                put(&mut store, path, value);
            }
            let top = store.lookup(b"/").unwrap();
            let options = ListOptions { recursive, sorted };
            let (mut whole, mut parts) = (Vec::new(), Vec::new());
            prop_assert!(render_get(&mut whole, &top, options, NOW, usize::MAX, &mut Vec::new()));
            let mut body = GetBody::new(top.id(), options, NOW);
            while body.write_part(&mut parts, &top, budget).is_more() {}
            prop_assert!(whole == parts);

            let mut found = Vec::new();
            collect(&serde_json::from_slice::<Value>(&parts).unwrap()["node"], &mut found);
            let mut expected = Vec::new();
            let mut below: Vec<_> = top.children().collect();
            while let Some(node) = below.pop() {
                if !node.is_hidden() {
                    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                    expected.push((text(&node.key()), node.value().map(text)));
                    below.extend(node.children().filter(|_| recursive));
                }
            }
            // The content of a directory comes before its next sibling, so paths are compared by component.
            expected.sort_by(|a, b| a.0.split('/').cmp(b.0.split('/')));
            if !sorted {
                found.sort_by(|a, b| a.0.split('/').cmp(b.0.split('/')));
            }
            prop_assert_eq!(found, expected);
        }
    }
}
