//! The writes of a connection whose results are expected.

use std::collections::VecDeque;
use std::time::Instant;

use ringd_storage::ids::LeaseId;

use super::responder::{Form, ResponseContext};
use crate::core::cluster::membership::MemberChange;
use crate::shell::clients::CallId;

/// The service that gets the result of a write.
pub enum WritePurpose {
    /// A write of the KV service, or of the Lease service except for renewals.
    Keys,
    /// A change of users and roles, or a login.
    Auth,
    /// A request of the Maintenance service.
    Maintenance,
    /// The renewal of this lease.
    Renewal(LeaseId),
    /// `Unlock`, `Proclaim` or `Resign`.
    Lock,
    /// This change of members in the v3 API.
    Members(Box<MemberChange>),
    /// A [`LongCall`](super::long::LongCall) continues with the result.
    Long,
    /// A request of the v2 API.
    Http(Form, ResponseContext),
}

/// A write whose result is expected.
pub struct Writer {
    pub call: CallId,
    pub begun: Instant,
    pub purpose: WritePurpose,
    /// The node knows that the client has probably left.
    pub is_abandoned: bool,
}

/// The writes of a connection whose results are expected, numbered consecutively. The node returns a write's number in
/// the token of its result.
#[derive(Default)]
pub struct Writers {
    next: u32,
    /// An entry for each number from [`Self::first`] to the one before `next`. `None` stands for a write whose result
    /// was processed or is ignored. The first entry is never `None`.
    entries: VecDeque<Option<Writer>>,
}

impl Writers {
    /// Adds a write, and returns its number. `None` stands for a write whose result is ignored.
    pub fn add(&mut self, writer: Option<Writer>) -> u32 {
        let number = self.next;
        self.next = self.next.wrapping_add(1);
        if writer.is_some() || !self.entries.is_empty() {
            self.entries.push_back(writer);
        }
        number
    }

    /// The number of the oldest write.
    pub fn first(&self) -> u32 {
        self.next.wrapping_sub(self.entries.len() as u32)
    }

    /// The numbers from [`Self::first`] on.
    pub fn numbers(&self) -> impl Iterator<Item = u32> + use<> {
        let first = self.first();
        (0..self.entries.len() as u32).map(move |offset| first.wrapping_add(offset))
    }

    pub fn oldest(&self) -> Option<&Writer> {
        self.entries.front()?.as_ref()
    }

    /// Marks a write as abandoned. Returns `None` if it already is, or if no result is expected.
    pub fn abandon(&mut self, number: u32) -> Option<&Writer> {
        let index = number.wrapping_sub(self.first()) as usize;
        let writer = self.entries.get_mut(index)?.as_mut()?;
        (!std::mem::replace(&mut writer.is_abandoned, true)).then_some(writer)
    }

    pub fn remove(&mut self, number: u32) -> Option<Writer> {
        let index = number.wrapping_sub(self.first()) as usize;
        let writer = self.entries.get_mut(index)?.take();
        while let Some(None) = self.entries.front() {
            self.entries.pop_front();
        }
        writer
    }

    /// Number of writes since the oldest one whose result is expected.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The calls of the writes, oldest first.
    pub fn calls(&self) -> impl DoubleEndedIterator<Item = CallId> {
        self.entries.iter().flatten().map(|writer| writer.call)
    }
}

#[test]
fn results_are_assigned_to_their_writes_in_any_order() {
    let begun = crate::shell::host::clock::monotonic();
    let writer =
        |call| Some(Writer { call: CallId::new(call), begun, purpose: WritePurpose::Keys, is_abandoned: false });
    for first in [0, u32::MAX - 2] {
        let mut writers = Writers { next: first, ..Writers::default() };
        writers.add(None);
        assert!(writers.is_empty(), "the result is ignored");
        let numbers: Vec<u32> = (1..=5).map(|call| writers.add(writer(call))).collect();
        writers.add(None);
        assert_eq!(writers.first(), numbers[0]);
        for index in [2, 0, 1, 4, 3] {
            assert_eq!(writers.remove(numbers[index]).map(|writer| writer.call.get()), Some(index as u32 + 1));
            assert!(writers.remove(numbers[index]).is_none());
        }
        assert!(writers.is_empty());
    }
}
