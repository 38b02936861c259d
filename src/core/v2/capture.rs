//! Writes snapshots of the store in slices while the store continues to change.
//!
//! A snapshot contains the state at the time of [`Store::capture_begin`]. The tree (`tree/states.rs`) and the history keep
//! what later changes replace. A snapshot is either complete or a layer, which contains only the nodes that were changed or
//! removed since the previous snapshot. The root is never written, because it is the same in all stores.
//!
//! An item is `u32 key length | u32 value length | key | value`, little-endian. Keys start with an [`ItemClass`] byte.
//! The storage crate sorts the items by key, and adds the values that are only in earlier files.

use ringd_storage::payload::codec;
use ringd_storage::payload::detached::{Locations, ValueLocation, push_locations};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{EventNode, EventRecord, NodeRecord, StoreRecord};
use serde::Serialize;

use super::event::{Event, NodeView};
use super::image::Image;
use super::tree::ROOT;
use super::{Store, StoreCapture, StoreCaptureStage};
use crate::step::Step;

/// Checking a slot for changes takes about as long as writing this many bytes.
const CHECK_COST_BYTES: usize = 64;

impl Store {
    /// Starts a complete snapshot of the nodes and of the newest events, up to about `history_bytes` and at least one event.
    /// This call only makes a few allocations.
    ///
    /// # Panics
    /// Another snapshot is being written.
    pub fn capture_begin(&mut self, history_bytes: usize) {
        assert!(self.capture.is_none(), "store: one capture at a time");
        self.capture = Some(StoreCapture {
            stage: StoreCaptureStage::Store,
            is_layer: false,
            state: self.tree.freeze(u64::MAX),
            index: self.index,
            cluster_version: self.cluster_version.clone(),
            stats: self.stats.replicated(),
            expiry_seq: self.expiry.next_seq(),
        });
        self.history.begin_capture(history_bytes);
    }

    /// Starts a snapshot on which later layers can be based. If `is_layer` is set, the snapshot is a layer itself: it contains
    /// only the nodes that have changed since the last stored snapshot, or since the store was loaded. The caller reports the
    /// result with [`Store::snapshot_stored`] or [`Store::snapshot_failed`].
    ///
    /// # Panics
    /// Another snapshot is being written.
    pub fn snapshot_begin(&mut self, history_bytes: usize, is_layer: bool) {
        self.capture_begin(history_bytes);
        self.tree.unsaved.begin_snapshot();
        self.capture.as_mut().expect("a capture has begun").is_layer = is_layer;
    }

    /// Reports that the last snapshot is durable.
    pub fn snapshot_stored(&mut self) {
        self.tree.unsaved.snapshot_stored();
    }

    /// Reports that the last snapshot failed. The next layer includes its changes.
    pub fn snapshot_failed(&mut self) {
        self.tree.unsaved.snapshot_failed();
    }

    /// Whether a snapshot is being written.
    pub const fn is_capturing(&self) -> bool {
        self.capture.is_some()
    }

    /// Appends items to `out` until the slice has about `budget_bytes`, or checking for changes has taken a similar time.
    ///
    /// # Panics
    /// No snapshot is being written.
    pub fn capture_step(&mut self, out: &mut Vec<u8>, budget_bytes: usize) -> Step {
        let mut limit = out.len().saturating_add(budget_bytes);
        let capture = self.capture.as_mut().expect("store: a capture is running");
        loop {
            match capture.stage {
                StoreCaptureStage::Store => {
                    let record = StoreRecord {
                        index: capture.index,
                        cluster_version: &capture.cluster_version,
                        stats: std::mem::take(&mut capture.stats),
                        expiry_seq: capture.expiry_seq,
                    };
                    push_item(out, ItemClass::Store, &[], Locations::default(), &record);
                    capture.stage = StoreCaptureStage::History;
                }
                StoreCaptureStage::History => match self.history.next_captured() {
                    Some(event) => push_event(out, &event),
                    None => {
                        self.history.end_capture();
                        capture.stage = if capture.is_layer {
                            StoreCaptureStage::Removed(0)
                        } else {
                            StoreCaptureStage::Nodes(ROOT)
                        };
                    }
                },
                StoreCaptureStage::Nodes(last) => {
                    let nodes =
                        self.tree.frozen(capture.state).expect("a frozen state without a size limit still exists");
                    let Some(id) = nodes.after(ROOT, last) else {
                        self.capture_end();
                        return Step::Done;
                    };
                    push_node(out, &nodes.path(id), nodes.image(id));
                    capture.stage = StoreCaptureStage::Nodes(id);
                }
                StoreCaptureStage::Removed(chunk) => match self.tree.unsaved.begun_removed(chunk) {
                    Some(removed) => {
                        out.extend_from_slice(removed);
                        capture.stage = StoreCaptureStage::Removed(chunk + 1);
                    }
                    None => capture.stage = StoreCaptureStage::Changed(ROOT + 1),
                },
                StoreCaptureStage::Changed(next) => {
                    let Some(id) = self.tree.unsaved.begun_changed(next) else {
                        self.capture_end();
                        return Step::Done;
                    };
                    if self.tree.was_in_place(capture.state, id) {
                        let nodes =
                            self.tree.frozen(capture.state).expect("a frozen state without a size limit still exists");
                        push_node(out, &nodes.path(id), nodes.image(id));
                    }
                    limit = limit.saturating_sub(CHECK_COST_BYTES);
                    capture.stage = StoreCaptureStage::Changed(id + 1);
                }
            }

            if out.len() >= limit {
                return Step::More;
            }
        }
    }

    /// Ends the snapshot in progress, if any, and frees its frozen state.
    pub fn capture_end(&mut self) {
        if let Some(capture) = self.capture.take() {
            self.tree.thaw(capture.state);
        }
        self.history.end_capture();
    }
}

fn push_node(out: &mut Vec<u8>, path: &[u8], image: &Image) {
    let deadline = image.deadline();
    let record = NodeRecord {
        created: image.created(),
        modified: image.modified(),
        expires_at: deadline.map(|deadline| deadline.at),
        expiry_seq: deadline.map_or(0, |deadline| deadline.seq),
        value: if image.is_dir() { None } else { Some(image.value().unwrap_or_default()) },
    };
    push_item(out, ItemClass::Node, path, [location_of(image), None], &record);
}

fn location_of(image: &Image) -> Option<ValueLocation> {
    image.in_file().map(|value| value.location)
}

fn push_event(out: &mut Vec<u8>, event: &Event) {
    let record = EventRecord {
        index: event.index,
        action: event.action as u8,
        silent: event.silent,
        node: event_node(event.node(), event.action.removes()),
        prev: event.prev().map(|prev| event_node(prev, false)),
        at: event.at,
    };
    let node = if event.action.removes() { None } else { location_of(&event.node) };
    let locations = [node, event.prev.as_ref().and_then(location_of)];
    push_item(out, ItemClass::Event, &event.index.get().to_be_bytes(), locations, &record);
}

/// `is_removed` means that the event has removed the node, which then has no value.
fn event_node(view: NodeView<'_>, is_removed: bool) -> EventNode<'_> {
    EventNode {
        path: view.key,
        dir: view.dir,
        value: if view.dir || is_removed { None } else { Some(view.value.unwrap_or_default()) },
        created: view.created,
        modified: view.modified,
        expires_at: view.expires_at,
    }
}

/// `locations` are the locations of values that `value` doesn't contain.
fn push_item<T: Serialize>(out: &mut Vec<u8>, class: ItemClass, rest: &[u8], locations: Locations, value: &T) {
    let key_len = u32::try_from(1 + rest.len()).expect("keys are short");
    out.extend_from_slice(&key_len.to_le_bytes());
    let value_len_at = out.len();
    out.extend_from_slice(&[0; 4]);
    out.push(class as u8);
    out.extend_from_slice(rest);
    let value_at = out.len();
    if locations.iter().any(Option::is_some) {
        push_locations(class as u8, &locations, out);
    }
    codec::encode_into(value, out);
    let value_len = u32::try_from(out.len() - value_at).expect("values are bounded by the request limit");
    out[value_len_at..value_len_at + 4].copy_from_slice(&value_len.to_le_bytes());
}
