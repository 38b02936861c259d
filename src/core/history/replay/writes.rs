//! Finds the writes of a v3 request without applying it. The results of its comparisons may be unknown.

use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::v3::{Compare, KeyRange, Op, Operand, Put, Txn, Write};
use ringd_storage::payload::v3_auth::By;

use super::{Replay, is_normal};
use crate::history::describe_etcd::readable;
use crate::raft::entries::Entry;
use crate::v3::auth::AccessRequest;
use crate::v3::{KeyValue, Parts, compares};

pub(super) const COMPARE_FAILED: &str = "compare failed";

#[derive(Clone, Copy)]
pub(super) enum KeyWrite<'a> {
    Put(Put<'a>),
    Delete(KeyRange<'a>),
}

impl<'a> KeyWrite<'a> {
    pub const fn range(&self) -> KeyRange<'a> {
        match self {
            Self::Put(put) => KeyRange::one(put.key),
            Self::Delete(range) => *range,
        }
    }
}

/// Tells whether a comparison holds, if that is known.
type Judge<'j, 'a> = &'j mut dyn FnMut(&Compare<'a>) -> Option<bool>;

#[derive(Default)]
pub(super) struct Writes<'a> {
    /// In their order. An undecided transaction adds both branches, `success` last.
    pub list: Vec<KeyWrite<'a>>,
    pub is_undecided: bool,
    /// Whether a comparison of the outermost transaction has failed.
    pub has_failed: bool,
    /// Whether a read names a revision. A compacted or future one fails the whole transaction.
    pub reads_revision: bool,
}

impl<'a> Writes<'a> {
    pub fn of(write: &Write<'a>, judge: Judge<'_, 'a>) -> Self {
        let mut writes = Self::default();
        match write {
            Write::Put(put) => writes.list.push(KeyWrite::Put(*put)),
            Write::DeleteRange(delete) => writes.list.push(KeyWrite::Delete(delete.range)),
            Write::Txn(txn) => writes.has_failed = writes.add(txn, judge),
            _ => {}
        }
        writes
    }

    /// Returns whether a comparison has failed. The decoder has limited the depth.
    fn add(&mut self, txn: &Txn<'a>, judge: Judge<'_, 'a>) -> bool {
        let results = Vec::from_iter(txn.compares.iter().map(&mut *judge));
        let has_failed = results.contains(&Some(false));
        let may_fail = has_failed || results.contains(&None);
        self.is_undecided |= may_fail && !has_failed;

        for op in txn.failure.iter().filter(|_| may_fail).chain(txn.success.iter().filter(|_| !has_failed)) {
            match op {
                Op::Put(put) => self.list.push(KeyWrite::Put(*put)),
                Op::DeleteRange(delete) => self.list.push(KeyWrite::Delete(delete.range)),
                Op::Txn(nested) => _ = self.add(nested, judge),
                Op::Range(range) => self.reads_revision |= range.revision != 0,
            }
        }
        has_failed
    }

    pub fn puts(&self) -> impl Iterator<Item = &Put<'a>> {
        self.list.iter().filter_map(|write| if let KeyWrite::Put(put) = write { Some(put) } else { None })
    }
}

/// The ranges of more than one key that a request may delete.
pub(in crate::history) fn deleted_ranges<'a>(write: &Write<'a>) -> Vec<KeyRange<'a>> {
    Writes::of(write, &mut |_| None).list.iter().map(KeyWrite::range).filter(|range| !range.is_one()).collect()
}

/// The command of an entry. That of a wrapped entry has ringd's form, if there is one.
pub(super) fn command_of(entry: &Entry) -> Option<Command<'_>> {
    Some(readable(Proposal::decode(&entry.data).ok().filter(|_| is_normal(entry))?).command)
}

/// The write of a command that can change v3 keys, and its user.
pub(super) fn key_request<'c, 'a>(command: &'c Command<'a>) -> Option<(&'c Write<'a>, &'a str)> {
    let (write, user) = match command {
        Command::V3(write) => (write, ""),
        Command::V3By { write, by } => (write, by.user),
        _ => return None,
    };
    matches!(
        write,
        Write::Put(_) | Write::DeleteRange(_) | Write::Txn(_) | Write::LeaseRevoke { .. } | Write::LeaseExpire { .. }
    )
    .then_some((write, user))
}

impl Replay {
    /// Evaluates a comparison with the keys that this state has. `None` if a value can't be read.
    pub(super) fn holds(&self, compare: &Compare<'_>) -> Option<bool> {
        let (mvcc, is_value) = (&self.machine.mvcc, matches!(compare.operand, Operand::Value(_)));
        let mut result = Some(!is_value && compares(compare, &Parts::default()));
        mvcc.visit_at(&compare.range, mvcc.revision(), |kv: &KeyValue| {
            let kv = if is_value { self.with_value(kv).ok() } else { Some(kv.clone()) };
            result = kv.map(|kv| compares(compare, &kv.parts()));
            result == Some(true)
        });
        result
    }

    /// Whether the known permissions, which are from another moment, forbid a write.
    pub(super) fn may_be_denied(&self, write: &Write<'_>, user: &str) -> bool {
        let mvcc = &self.machine.mvcc;
        let by = By { user, revision: mvcc.auth().revision() };
        !matches!(write, Write::LeaseExpire { .. }) && mvcc.authorize_as_etcd(by, AccessRequest::Write(write)).is_err()
    }
}
