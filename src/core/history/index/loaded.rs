//! A change from the index, in the form that a replay gives it.

use std::rc::Rc;

use ringd_storage::change_index::NoteKind;
use ringd_storage::ids::LeaseId;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::v3::Write;

use super::reader::IndexedChange;
use crate::cluster::membership::Membership;
use crate::history::change::{EntryContext, HistoryPosition, LoggedChange, damage, entry_context, is_from_restore};
use crate::history::replay::ReplayedEntry;
use crate::v2::Action;

/// A change with its entry and its whole values.
pub struct LoadedChange {
    pub(super) found: IndexedChange,
    pub(super) kind: NoteKind,
    pub(super) number: u64,
    /// See [`LoggedChange::removed_directory`].
    pub(super) directory: Option<Vec<u8>>,
    pub(super) members: Rc<Membership>,
    pub(super) entry: Rc<ReplayedEntry>,
    pub(super) value: Option<Rc<[u8]>>,
    pub(super) before: Option<Rc<[u8]>>,
    /// Whether the value and the previous value are missing because they are damaged.
    pub(super) damage: [bool; 2],
}

impl LoadedChange {
    pub fn change(&self) -> LoggedChange<'_> {
        let (ttl, lease) = match self.kind {
            // An entry from an etcd member has no time from which a TTL could be counted.
            NoteKind::SetNode { ttl, .. } => (ttl.filter(|_| self.context().member.is_some()), None),
            NoteKind::Put { lease, .. } => (None, Some(lease).filter(|lease| *lease != LeaseId::NONE)),
            NoteKind::Delete | NoteKind::RemoveNode { .. } => (None, None),
        };
        let position = if self.kind.is_v2() { HistoryPosition::Index } else { HistoryPosition::Revision };

        let mut change = LoggedChange {
            position: position(self.number),
            api: Some(self.found.api),
            action: self.action().into(),
            key: self.found.key.as_slice().into(),
            value: self.value.as_deref(),
            before: self.before.as_deref().map(Into::into),
            is_dir: self.found.is_dir,
            removes: self.found.removes,
            ttl,
            lease,
            removed_directory: self.directory.as_deref(),
            refused: None,
            details: damage(self.damage[0], self.damage[1]),
        };
        if is_from_restore(&self.entry, self.entry.decode_proposal().as_ref().map(|proposal| &proposal.command)) {
            change.mark_restore();
        }
        change
    }

    pub fn context(&self) -> EntryContext<'_> {
        entry_context(&self.entry)
    }

    /// The IDs and names of the members at the time of the change.
    pub fn members(&self) -> &Membership {
        &self.members
    }

    fn action(&self) -> &'static str {
        match self.kind {
            NoteKind::Put { .. } => "put",
            NoteKind::Delete => match self.entry.decode_proposal().map(|proposal| proposal.command) {
                Some(Command::V3(Write::LeaseExpire { .. })) => "expire",
                _ => "delete",
            },
            NoteKind::SetNode { is_refresh: true, .. } => "refresh",
            NoteKind::SetNode { action, .. } | NoteKind::RemoveNode { action, .. } => {
                Action::from_number(action).map_or("", Action::name)
            }
        }
    }
}
