//! Writes a snapshot of etcd from a damaged data directory. `etcd/rescue` has the part for etcd's files.

use std::io::{self, Write};
use std::rc::Rc;

use ringd_storage::etcd::rescue::Progress;
use ringd_storage::ids::{LeaseId, Revision};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::salvage::{Contents, salvage};
use ringd_storage::snapshot::SnapshotReader;

use super::log::load;
use super::{HistoryError, IsWanted, OPTIONS, Replay};
use crate::raft::entries::entry_from_record;
use crate::state::install::State;

pub(super) const V2_LOSS: &str = "a snapshot has no keys of the v2 API";

/// Why a key is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// A later change may be lost.
    Outdated,
    /// The value comes from a request in the log, and has a new revision.
    Requested,
    /// The key is left out, because the log asks for a deletion that the database lacks.
    Deleted,
    /// No request in the log has this value.
    Unrequested,
    /// The last change isn't known to be committed.
    Uncommitted,
    /// The key may have been deleted, or never have been written.
    Unconfirmed,
    LostLease,
    /// The key is left out, because its value is damaged.
    Damaged,
}

pub struct Rescue<'a> {
    /// Whether the snapshot gets the keys with [`Doubt::Unconfirmed`].
    pub writes_unconfirmed: bool,
    /// Unless this is zero, the revision rises by it, and all earlier ones are compacted.
    pub bump_revision: u64,
    pub progress: Progress<'a>,
    /// Gets each key that may be wrong.
    pub list: &'a mut dyn FnMut(&[u8], Doubt),
}

#[derive(Debug, Default)]
pub struct Rescued {
    pub keys: u64,
    pub leases: u64,
    pub users: u64,
    pub revision: Revision,
    pub compacted: Revision,
    /// The damage that was found, and the sources of the result.
    pub notes: Vec<String>,
    /// What may be missing, besides the listed keys.
    pub losses: Vec<String>,
}

impl Rescue<'_> {
    /// Writes the database of a snapshot from the intact part of a stopped ringd's directory.
    ///
    /// # Errors
    /// Nothing can be saved, or a file can't be read or written.
    pub fn of_ringd<M: Medium>(&mut self, wal: &M, snap: &M, out: &mut dyn Write) -> io::Result<Rescued> {
        let saved = salvage(wal, snap).map_err(io::Error::other)?;
        let mut replay = self.replay(&saved.contents, snap).map_err(io::Error::other)?;
        let (machine, mut result) = (&mut replay.machine, Rescued::default());

        let (applied, last) = (machine.applied, saved.known_last);
        result.notes.push(format!("the files have the state up to raft:{applied}"));
        if last > applied {
            let what = "are damaged or follow damage: `ringwal dump` shows what can be read of them";
            result
                .losses
                .push(format!("any key may be outdated, because raft:{} to raft:{last} {what}", applied.next()));
        }
        if machine.store.has_keys() {
            result.losses.push(format!("{V2_LOSS}: `ringctl backup --salvage` saves them"));
        }

        if self.bump_revision > 0 {
            machine.mvcc.continue_above(Revision::new(machine.mvcc.revision().get() + self.bump_revision - 1));
        }
        let mvcc = &replay.machine.mvcc;
        mvcc.visit_versions(|_, is_current| result.keys += u64::from(is_current));

        let mut export = mvcc.begin_export(applied, replay.machine.applied_term).expect("an export always begins");
        let (mut bytes, mut written) = (Vec::new(), 0);
        loop {
            let step = export.step(mvcc, &mut bytes).expect("nothing else uses the state");
            out.write_all(&bytes)?;
            written += bytes.drain(..).len() as u64;
            (self.progress)("writing the snapshot", written, export.bytes());
            if !step.is_more() {
                break;
            }

            for kv in export.needed().take_missing() {
                let whole = replay.with_value(&kv).unwrap_or_else(|_| kv.clone());
                if !whole.is_in_memory() && mvcc.newest(kv.key()).is_some_and(|newest| newest.is_same_version(&kv)) {
                    result.keys -= 1;
                    (self.list)(kv.key(), Doubt::Damaged);
                }
                export.needed().provide([(kv, whole)]);
            }
        }

        let (leases, users) = (mvcc.leases(LeaseId::LEAST).count() as u64, mvcc.auth().users().count() as u64);
        Ok(Rescued { leases, users, revision: mvcc.revision(), compacted: mvcc.compacted(), ..result })
    }

    /// Applies the entries up to the first one that needs a damaged value.
    fn replay<M: Medium>(&self, contents: &Contents, snap: &M) -> Result<Replay, HistoryError> {
        let (own, mut entries, always): (_, _, IsWanted) =
            (contents.identity.member, &contents.entries[..], Rc::new(|| true));
        loop {
            let mut replay = match &contents.snapshot {
                Some((_, name)) => load(own, &SnapshotReader::open(snap, name)?, Some(&always))?,
                None => Replay::new(own, State::empty(&OPTIONS), None).map_err(HistoryError::State)?,
            };
            let failed = entries.iter().zip(0..).position(|(entry, done)| {
                (self.progress)("replaying the log", done, entries.len() as u64);
                replay.apply(&entry_from_record(entry.as_ref())).is_err()
            });
            match failed {
                Some(count) => entries = &entries[..count],
                None => return Ok(replay),
            }
        }
    }
}
