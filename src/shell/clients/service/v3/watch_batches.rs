//! Decides which events of a watch share a response.
//!
//! As in etcd, a watch that keeps up gets a response for each revision, with that revision in the header. Some clients read only the
//! first event of a response. Revisions are joined if they precede the watch, or if its client has fallen behind: a client that
//! spends its time per response would never catch up otherwise.

use ringd_storage::ids::Revision;

use crate::core::v3::Event;

/// A watch has fallen behind if it has had unread events during a whole second, and for [`BEHIND_RESPONSES`].
const BEHIND_SECONDS: u32 = 2;
/// etcd queues this number of responses before it joins revisions.
const BEHIND_RESPONSES: u64 = 128;

pub struct Batching {
    /// Events up to this revision may share a response.
    joins_until: Revision,
    /// The second since which the watch has unread events.
    unread_since: Option<u32>,
    /// The number of responses since the watch had no unread events.
    responses: u64,
}

impl Batching {
    pub const fn new(current: Revision) -> Self {
        Self { joins_until: current, unread_since: None, responses: 0 }
    }

    /// Records whether a read has left events up to the `current` revision unread.
    pub fn note_read(&mut self, has_unread: bool, current: Revision, second: u32) {
        if !has_unread {
            (self.unread_since, self.responses) = (None, 0);
            return;
        }

        let since = *self.unread_since.get_or_insert(second);
        if second.wrapping_sub(since) >= BEHIND_SECONDS && self.responses >= BEHIND_RESPONSES {
            self.joins_until = current;
        }
    }

    /// Passes the events of each response to `send`, with the revision for its header. `read_until` is the revision up to which the
    /// watch has no further events, if that is known. Some clients resume after the revision in the header, so that never passes an
    /// unsent event.
    pub fn split(&mut self, events: &[Event], read_until: Option<Revision>, mut send: impl FnMut(Revision, &[Event])) {
        let Some(first) = events.first() else { return };
        let (mut start, mut last) = (0, revision_of(first));
        for (at, event) in events.iter().enumerate().skip(1) {
            let revision = revision_of(event);
            if revision > last.max(self.joins_until) {
                send(last, &events[start..at]);
                self.responses += 1;
                start = at;
            }
            last = revision;
        }

        send(read_until.filter(|_| last <= self.joins_until).unwrap_or(last), &events[start..]);
        self.responses += 1;
    }
}

pub fn revision_of(event: &Event) -> Revision {
    event.kv.parts().mod_revision
}
