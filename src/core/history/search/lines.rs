//! Decides which changes a response contains, and formats them.

use ringd_storage::ids::RaftIndex;
use ringd_storage::payload::client::Client;
use serde_json::{Map, Value};

use super::{ChangeCursor, ChangeQuery, IndexStop, is_itself, new_object, put_beginning, to_line};
use crate::cluster::membership::Membership;
use crate::history::change::{ApiVersion, EntryContext, LoggedChange, entry_context};
use crate::history::index::{IndexReader, IndexedChange, KeyFilter, LoadedChange, Span};

/// Below a deeper root, the filters of blocks lack the names of namespaces.
const ROOT_SLASHES_MAX: usize = 5;

/// Filters and fields beyond those of a [`ChangeQuery`].
pub trait ChangeView: Send + Sync + std::panic::UnwindSafe + std::panic::RefUnwindSafe {
    /// Whether only deletions and expirations are selected.
    fn only_removals(&self) -> bool;

    /// Whether the changes of a key are selected.
    fn selects(&self, key: &[u8]) -> bool;

    /// Completes the line for a change. `change` has the whole values.
    fn describe(&self, change: &LoggedChange<'_>, line: &mut Map<String, Value>);

    /// Whether a selected change is returned, for filters that need its values.
    #[doc(hidden)]
    fn keeps(&self, _change: &LoggedChange<'_>) -> bool {
        true
    }

    /// Whether a deletion and its consequences share a line.
    #[doc(hidden)]
    fn folds_accidents(&self) -> bool {
        false
    }

    /// The Kubernetes namespace, if [`ChangeView::selects`] accepts only its keys. A search then skips most blocks.
    #[doc(hidden)]
    fn namespace(&self) -> Option<&str> {
        None
    }
}

pub(super) struct ChangeLines {
    pub query: ChangeQuery,
    pub view: Option<Box<dyn ChangeView>>,
}

impl ChangeLines {
    fn only_removals(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.only_removals())
    }

    /// The block or the gap that contains an entry, with the changes of the query's keys.
    pub fn span(&self, reader: &mut IndexReader, entry: RaftIndex) -> Span {
        let ChangeQuery { key, is_prefix, apis, .. } = &self.query;
        let filter =
            KeyFilter { key, is_prefix: *is_prefix, v2: apis.v2, v3: apis.v3, only_removals: self.only_removals() };
        let is_shallow = memchr::memchr_iter(b'/', key).count() <= ROOT_SLASHES_MAX;
        reader.span_in(entry, filter, self.view.as_ref().filter(|_| is_shallow).and_then(|view| view.namespace()))
    }

    pub fn selects(&self, api: ApiVersion, key: &[u8], is_dir: bool, removes: bool) -> bool {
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

    /// Whether a change is by the selected user.
    pub fn has_user(&self, reader: &mut IndexReader, change: &IndexedChange) -> Result<bool, IndexStop> {
        let Some(user) = &self.query.user else { return Ok(true) };
        reader.entry(change).map(|entry| entry_context(&entry).user == user).ok_or(IndexStop::NeedsReplay)
    }

    /// The line for a change, or `None` if the view drops it.
    pub fn load_line(&self, reader: &mut IndexReader, change: &IndexedChange) -> Result<Option<Vec<u8>>, IndexStop> {
        Ok(self.kept_line(&reader.load(change).ok_or(IndexStop::NeedsReplay)?))
    }

    /// Like [`ChangeLines::load_line`], for a change with its values.
    pub fn kept_line(&self, loaded: &LoadedChange) -> Option<Vec<u8>> {
        self.line_if_kept(loaded.change(), loaded.context(), loaded.members())
    }

    pub fn line_if_kept(
        &self,
        change: LoggedChange<'_>,
        context: EntryContext<'_>,
        members: &Membership,
    ) -> Option<Vec<u8>> {
        let is_kept = self.view.as_ref().is_none_or(|view| view.keeps(&change));
        is_kept.then(|| self.line(&change, context, members))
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
