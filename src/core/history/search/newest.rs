//! Keeps the newest changes of a replay. Later changes displace most of them, so they are formatted as late as possible.

use std::collections::VecDeque;
use std::rc::Rc;

use ringd_storage::payload::client::Client;

use super::lines::ChangeLines;
use super::{ChangeCursor, ChangeSearch};
use crate::cluster::membership::Membership;
use crate::history::change::{EntryContext, LoggedChange};

/// A change that doesn't refer to its entry. The parts that `change` and `context` can only borrow are beside them.
pub(super) struct OwnedChange {
    change: LoggedChange<'static>,
    value: Option<Vec<u8>>,
    directory: Option<Vec<u8>>,
    context: EntryContext<'static>,
    user: String,
    program: String,
    members: Rc<Membership>,
}

impl OwnedChange {
    pub fn new(change: LoggedChange<'_>, context: EntryContext<'_>, members: Rc<Membership>) -> Self {
        let LoggedChange { position, api, is_dir, removes, ttl, lease, refused, details, .. } = change;
        let EntryContext { raft, term, at, member, user, client, is_committed, bytes } = context;
        let unnamed = Client { address: client.address, trace: client.trace, ..Client::default() };
        Self {
            change: LoggedChange {
                action: change.action.into_owned().into(),
                key: change.key.into_owned().into(),
                before: change.before.map(|before| before.into_owned().into()),
                value: None,
                removed_directory: None,
                position,
                api,
                is_dir,
                removes,
                ttl,
                lease,
                refused,
                details,
            },
            value: change.value.map(<[u8]>::to_vec),
            directory: change.removed_directory.map(<[u8]>::to_vec),
            context: EntryContext { raft, term, at, member, user: "", client: unnamed, is_committed, bytes },
            user: user.to_owned(),
            program: client.program.to_owned(),
            members,
        }
    }

    fn bytes(&self) -> usize {
        let parts = [self.value.as_deref(), self.change.before.as_deref(), self.directory.as_deref()];
        self.change.key.len() + parts.into_iter().flatten().map(<[u8]>::len).sum::<usize>()
    }

    fn into_line(self, lines: &ChangeLines) -> Vec<u8> {
        let change =
            LoggedChange { value: self.value.as_deref(), removed_directory: self.directory.as_deref(), ..self.change };
        let client = Client { program: &self.program, ..self.context.client };
        lines.line(&change, EntryContext { user: &self.user, client, ..self.context }, &self.members)
    }
}

/// The changes of a section for which a response may have room, the oldest one first.
#[derive(Default)]
pub(super) struct NewestChanges {
    /// Changes that were formatted early, because their values took too much memory. They precede `whole`.
    formatted: VecDeque<(ChangeCursor, Vec<u8>)>,
    formatted_bytes: usize,
    whole: VecDeque<(ChangeCursor, OwnedChange)>,
    whole_bytes: usize,
    whole_bytes_max: usize,
    has_dropped: bool,
}

impl NewestChanges {
    pub fn new(whole_bytes_max: usize) -> Self {
        Self { whole_bytes_max, ..Self::default() }
    }

    pub fn push(&mut self, search: &ChangeSearch, at: ChangeCursor, change: OwnedChange) {
        self.whole_bytes += change.bytes();
        self.whole.push_back((at, change));
        if self.formatted.len() + self.whole.len() > search.changes_left {
            self.drop_oldest();
        }

        while self.whole_bytes > self.whole_bytes_max
            && let Some((at, change)) = self.pop_whole()
        {
            let line = change.into_line(&search.lines);
            self.formatted_bytes += line.len();
            self.formatted.push_back((at, line));
        }
        while self.formatted_bytes > search.bytes_left && self.formatted.len() > 1 {
            self.drop_oldest();
        }
    }

    fn pop_whole(&mut self) -> Option<(ChangeCursor, OwnedChange)> {
        self.whole.pop_front().inspect(|(_, change)| self.whole_bytes -= change.bytes())
    }

    fn drop_oldest(&mut self) {
        self.has_dropped = true;
        match self.formatted.pop_front() {
            Some((_, line)) => self.formatted_bytes -= line.len(),
            None => drop(self.pop_whole()),
        }
    }

    /// Adds changes to the response until it is full. Returns whether it has got all changes of the section.
    pub fn add_to(mut self, search: &mut ChangeSearch) -> bool {
        while !search.is_full() {
            let newest = self.whole.pop_back().map(|(at, change)| (at, change.into_line(&search.lines)));
            let Some((at, line)) = newest.or_else(|| self.formatted.pop_back()) else { break };
            search.add_line(at, line);
        }
        !self.has_dropped && self.whole.is_empty() && self.formatted.is_empty()
    }
}
