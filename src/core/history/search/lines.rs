//! Decides which changes a response contains, and formats them. Changes from the index and from a replay both pass through here.

use ringd_storage::ids::RaftIndex;
use ringd_storage::payload::client::Client;
use serde_json::{Map, Value};

use super::{ChangeCursor, ChangeQuery, is_itself, new_object, put_beginning, to_line};
use crate::cluster::membership::Membership;
use crate::history::change::{ApiVersion, EntryContext, LoggedChange, changes, entry_context};
use crate::history::index::{IndexReader, IndexedChange, KeyFilter};
use crate::history::replay::{Replay, ReplayedEntry};
use crate::history::select::KeySelection;

/// Filters and fields beyond those of a [`ChangeQuery`]. They may depend on the meaning of keys and values, which the core doesn't know.
pub trait ChangeView: Send + Sync + std::panic::UnwindSafe + std::panic::RefUnwindSafe {
    /// Whether only deletions and expirations are selected.
    fn only_removals(&self) -> bool;

    /// Whether the changes of a key are selected.
    fn selects(&self, key: &[u8]) -> bool;

    /// Completes the line for a change. `change` has the whole values.
    fn describe(&self, change: &LoggedChange<'_>, line: &mut Map<String, Value>);
}

pub(super) struct ChangeLines {
    pub query: ChangeQuery,
    pub view: Option<Box<dyn ChangeView>>,
    /// The keys of the query, for replays.
    pub selection: KeySelection,
}

impl ChangeLines {
    fn only_removals(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.only_removals())
    }

    /// The keys of the query, for the index.
    pub fn key_filter(&self) -> KeyFilter<'_> {
        let ChangeQuery { key, is_prefix, apis, .. } = &self.query;
        KeyFilter { key, is_prefix: *is_prefix, v2: apis.v2, v3: apis.v3, only_removals: self.only_removals() }
    }

    fn selects(&self, api: ApiVersion, key: &[u8], is_dir: bool, removes: bool) -> bool {
        // `/a/` selects the directory `/a`, but not a key `/a` with a value.
        let is_namesake = api == ApiVersion::V2 && !is_dir && is_itself(&self.query.key, key);
        self.query.apis.has(api)
            && !is_namesake
            && (removes || !self.only_removals())
            && self.view.as_ref().is_none_or(|view| view.selects(key))
    }

    /// The selected ones among the changes of whole entries, with their positions. Doesn't check the user.
    pub fn select_indexed(&self, changes: Vec<IndexedChange>) -> Vec<(ChangeCursor, IndexedChange)> {
        let mut next = ChangeCursor::after(RaftIndex::ZERO);
        changes
            .into_iter()
            .filter(|change| self.selects(change.api, &change.key, change.is_dir, change.removes))
            .map(|change| {
                let at = next.max(ChangeCursor { raft: change.state.after, number: 0 });
                next = at.next();
                (at, change)
            })
            .collect()
    }

    /// Whether a change is by the selected user. `None` if only a replay can tell.
    pub fn has_user(&self, reader: &mut IndexReader, change: &IndexedChange) -> Option<bool> {
        let Some(user) = &self.query.user else { return Some(true) };
        reader.entry(change).map(|entry| entry_context(&entry).user == user)
    }

    /// The line for a change. `None` if only a replay can find its values.
    pub fn load_line(&self, reader: &mut IndexReader, change: &IndexedChange) -> Option<Vec<u8>> {
        reader.load(change).map(|loaded| self.line(&loaded.change(), loaded.context(), loaded.members()))
    }

    /// The selected changes of an entry, with their positions. Must be called for each entry of a replay.
    pub fn select_replayed<'s>(
        &mut self,
        replay: &Replay,
        step: &'s mut ReplayedEntry,
    ) -> Option<(EntryContext<'s>, Vec<(ChangeCursor, LoggedChange<'s>)>)> {
        if !self.selection.may_match(step) {
            return None;
        }
        self.read_values(replay, step);

        let (context, mut selected) = (entry_context(step), Vec::new());
        for change in changes(step) {
            for change in self.selection.filter(change) {
                let selects = |api| self.selects(api, &change.key, change.is_dir, change.removes);
                if change.refused.is_none() && change.api.is_some_and(selects) {
                    selected.push((ChangeCursor { raft: step.index(), number: selected.len() }, change));
                }
            }
        }
        self.query.user.as_ref().is_none_or(|user| user == context.user).then_some((context, selected))
    }

    /// Reads the values that are in snapshots. A change is also shown if a value is damaged.
    fn read_values(&self, replay: &Replay, step: &mut ReplayedEntry) {
        for event in step.done.changes.iter_mut().filter(|event| self.selection.has_v3_key(event.kv.key())) {
            for kv in std::iter::once(&mut event.kv).chain(&mut event.prev) {
                if let Ok(whole) = replay.with_value(kv) {
                    *kv = whole;
                }
            }
        }

        for event in &mut step.done.events {
            if let Ok(whole) = event.complete(|version| replay.with_value(version)) {
                *event = whole;
            }
        }
    }

    /// Formats a selected change.
    pub fn line(&self, change: &LoggedChange<'_>, mut context: EntryContext<'_>, members: &Membership) -> Vec<u8> {
        let api = change.api.expect("selected changes have a key");
        if !self.query.shows_clients.has(api) {
            (context.user, context.client) = ("", Client::default());
        }
        // Only committed entries are read.
        context.is_committed = true;

        let mut object = new_object(api);
        object.extend(LoggedChange { value: None, before: None, ..change.clone() }.object(&context, members));
        change.value.iter().for_each(|value| put_beginning(&mut object, "value", value));
        change.before.iter().for_each(|value| put_beginning(&mut object, "prevValue", value));
        if let Some(view) = &self.view {
            view.describe(change, &mut object);
        }
        to_line(object)
    }
}
