//! Rebuilds states from the logs of members, and compares them with the states that the members had.

use std::collections::BTreeMap;

use ringd_core::cluster::membership::{Member, Membership};
#[cfg(test)]
use ringd_core::history::replay::Replay;
use ringd_core::history::replay::{HistoryError, LogHistory};
use ringd_core::state::state_hash::items_of;
use ringd_core::v2::Store;
use ringd_core::v2::auth::V2Auth;
use ringd_core::v3::{Body, Mvcc};
use ringd_storage::ids::{EtcdIndex, Revision};
use ringd_storage::io::memory::MemoryFile;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::{KeyRange, Range};

use crate::check::CheckResult;
use crate::disk::with_history;
use crate::host::MemberProcess;
use crate::simulation::Simulation;
use crate::turn::{machine_digest, write_mvcc, write_store};

/// The current state as clients see it, without old events and old revisions of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VisibleState {
    index: EtcdIndex,
    revision: Revision,
    members: Vec<Member>,
    /// The keys of both APIs, leases, users and roles.
    items: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl VisibleState {
    pub(crate) fn from_process(process: &mut MemberProcess) -> Self {
        let (files, mut bytes) = (process.files.all(), Vec::new());
        let node = &mut process.node;
        write_store(node.store_mut(), &files, &mut bytes);
        write_mvcc(node.mvcc_mut(), &files, &mut bytes);
        Self::new(bytes, &files, node.store(), node.mvcc(), node.auth(), node.members())
    }

    #[cfg(test)]
    fn from_replay(replay: &mut Replay) -> Self {
        let (machine, mut bytes) = (&mut replay.machine, Vec::new());
        write_store(&mut machine.store, &BTreeMap::new(), &mut bytes);
        write_mvcc(&mut machine.mvcc, &BTreeMap::new(), &mut bytes);
        Self::new(bytes, &BTreeMap::new(), &machine.store, &machine.mvcc, &machine.auth, &machine.members)
    }

    fn new(
        mut bytes: Vec<u8>,
        files: &BTreeMap<u32, MemoryFile>,
        store: &Store,
        mvcc: &Mvcc,
        auth: &V2Auth,
        members: &Membership,
    ) -> Self {
        auth.write_items(&mut bytes);
        // Excludes the counters of the v2 store, its events, and all revisions of v3 keys. The current v3 keys are added below.
        let is_excluded = |class: u8| {
            [ItemClass::Store, ItemClass::Event, ItemClass::Revisions, ItemClass::KeyVersion]
                .iter()
                .any(|&excluded| class == excluded as u8)
        };
        let mut items: BTreeMap<_, _> = items_of(&bytes)
            .filter(|(key, _)| !is_excluded(key[0]))
            .map(|(key, value)| (key.to_vec(), value.to_vec()))
            .collect();
        let all = Range::new(KeyRange { key: b"\0", end: b"\0" });
        let Ok(Body::Range(found)) = mvcc.range(&all).map(|response| response.body) else {
            panic!("all keys can be read")
        };
        items.extend(found.kvs.iter().map(|kv| {
            let whole = kv.location().map_or_else(
                || kv.clone(),
                |location| kv.with_value(&location.read(&files[&location.file]).expect("intact")).expect("intact"),
            );
            ([b"v3 ", kv.key()].concat(), whole.bytes().to_vec())
        }));
        let (index, revision) = (store.index(), mvcc.revision());
        Self { index, revision, members: members.iter().cloned().collect(), items }
    }
}

impl Simulation {
    /// Replays the committed entries of the host's log, and compares the result wherever the digest of the state is
    /// known.
    pub(crate) fn check_log_replay(&mut self, at: usize) -> CheckResult {
        let disk = &self.hosts[at].disk;
        let damaged_values = &self.host_faults[at].damaged_values;
        let is_about_damaged_value = |text: &str| {
            damaged_values.iter().any(|name| text.contains(&format!("the value of {name} can't be read")))
                || disk.has_flipped_value() && text.contains("can't be read from its snapshot")
        };
        let ignore_damage = |error: HistoryError| match error {
            // A damaged disk can cause these errors. They are accepted without a check that this disk was damaged.
            HistoryError::Log(_) | HistoryError::Snapshot(_) | HistoryError::NoBeginning(_) => Ok(()),
            HistoryError::State(text) if is_about_damaged_value(&text) => Ok(()),
            error => Err(format!("the log of host {at} can't be replayed: {error}")),
        };
        let mut history = match LogHistory::open(&with_history(&disk.wal), with_history(&disk.snap), None) {
            Ok(history) => history,
            Err(error) => return ignore_damage(error),
        };
        loop {
            match history.next(None) {
                Ok(None) => return Ok(()),
                // The other members may have continued without this one, and may have another entry here.
                Ok(Some(step)) if !step.is_committed => return Ok(()),
                Ok(Some(step)) => {
                    let applied = step.entry().index.get();
                    let digest = || machine_digest(&mut history.replay().machine);
                    self.checkers.states.check_replay(at as u8, applied, digest)?;
                }
                Err(error) => return ignore_damage(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ringd_core::event::ClientToken;
    use ringd_core::history::replay::PointInTime;
    use ringd_core::input::Input;
    use ringd_core::state::install::StateLoader;
    use ringd_core::v2::{PathWatchRequest, StoreErrorCode, StoreOptions};
    use ringd_core::v3::Rejection;
    use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, UnixNanos};
    use ringd_storage::io::memory::MemoryMedium;
    use ringd_storage::log::format::Identity;
    use ringd_storage::payload::command::Command;
    use ringd_storage::payload::erasure::{ErasedUntil, ErasureStep};
    use ringd_storage::payload::v3::{Compare, Op, Operand, Put, Relation, Txn, Write};
    use ringd_storage::payload::v3_auth::Change;
    use ringd_storage::snapshot::SnapshotReader;

    use super::*;
    use crate::config::{FaultKind, RunConfig};
    use crate::events::{MILLI, SECOND};
    use crate::operator::OPERATOR_SLOT;
    use crate::rng::Rng;
    use crate::values::ValueDamage;

    /// The faults end after about this many seconds of virtual time.
    const SECONDS: u64 = 20;
    const RESTORES: usize = 60;

    /// A run in which members join, leave and are killed, keys and leases expire, and users of both APIs change.
    /// With this seed, one member has a log without a gap. Installing a leader's snapshot would leave a gap.
    fn eventful_run() -> Simulation {
        let mut config = RunConfig {
            v2_clients: 5,
            v2_watchers: 1,
            v3_clients: 4,
            think_time: 120 * MILLI,
            snapshot_entries: 300,
            segment_bytes: 1 << 20,
            // Recording a state encodes all events, but keeps none.
            history_events: 10,
            values_on_disk: true,
            ..RunConfig::without_faults(3)
        };
        config.fault_intervals[FaultKind::Kill.index()] = 6 * SECOND;
        config.fault_intervals[FaultKind::Membership.index()] = 7 * SECOND;
        let mut sim = Simulation::new(1, config, false);
        sim.recorded_states = Some(BTreeMap::new());
        for second in 2..SECONDS {
            sim.run_until(second * SECOND);
            let (user, role) = (format!("user{}", second % 7), format!("role{}", second % 3));
            let change = match second % 5 {
                0 => Change::AddRole { name: &role },
                1 | 2 => Change::AddUser { name: &user, password_hash: None },
                3 => Change::GrantRole { user: &user, role: &role },
                _ => Change::DeleteUser { name: &user },
            };
            let token = ClientToken { slot: 0, generation: u32::MAX, seq: 0 };
            if let Some(leader) = sim.leader() {
                sim.give_input(leader, Input::Propose { token, command: Command::V3(Write::Auth(change)) });
            }
        }
        sim.heal();
        sim.run_until((SECONDS + 10) * SECOND);
        assert_eq!(sim.failure, None);
        assert!(sim.counts[FaultKind::Kill.index()] > 0 && sim.counts[FaultKind::Membership.index()] > 0);
        sim
    }

    /// A single member whose log compares a value that is only in a snapshot, and the version with that value.
    fn with_compared_value() -> (Simulation, ringd_core::v3::KeyValue) {
        let config = RunConfig {
            v2_clients: 0,
            v2_watchers: 0,
            v3_clients: 0,
            values_on_disk: true,
            ..RunConfig::without_faults(1)
        };
        let mut sim = Simulation::new(1, config, false);
        sim.run_until(3 * SECOND);
        let propose = |sim: &mut Simulation, command| {
            let token = ClientToken { slot: OPERATOR_SLOT, generation: 0, seq: 0 };
            sim.give_input(0, Input::Propose { token, command });
            sim.run_until(sim.now + 3 * SECOND);
        };
        let put = Put::new(b"k", &[b'm'; 600]);
        propose(&mut sim, Command::V3(Write::Put(put)));
        // The erasure deletes the entry of the put, so that the replay has to take the value from a snapshot.
        propose(&mut sim, Command::Erasure(ErasureStep::Begin(ErasedUntil::default())));
        let on_disk = sim.hosts[0].process.as_ref().expect("the host runs").versions_on_disk();
        let version = on_disk.iter().find(|kv| kv.key() == b"k").expect("the value is in the snapshot");

        // The checksum can't decide about an order.
        let compare = Compare { range: KeyRange::one(b"k"), relation: Relation::Less, operand: Operand::Value(b"a") };
        let txn = Txn { compares: vec![compare], success: vec![Op::Put(put)], failure: Vec::new() };
        propose(&mut sim, Command::V3(Write::Txn(txn)));
        (sim, version.clone())
    }

    #[test]
    fn a_replay_may_only_stop_at_a_value_that_the_simulator_has_damaged() {
        let (mut sim, version) = with_compared_value();
        assert!(sim.damage_value(0, &version, ValueDamage::WrongBit));
        assert_eq!(sim.check_log_replay(0), Ok(()));

        sim.host_faults[0].damaged_values.clear();
        let error = sim.check_log_replay(0).expect_err("the damage has no explanation");
        assert!(error.contains(&version.name()), "{error}");
    }

    #[test]
    fn a_replay_may_stop_at_a_value_that_a_random_bit_flip_has_hit() {
        let is_hit = |seed| {
            let (mut sim, version) = with_compared_value();
            sim.hosts[0].disk.flip(&mut Rng::new(seed, 0));
            assert_eq!(sim.check_log_replay(0), Ok(()), "seed {seed}");
            sim.hosts[0].process.as_ref().expect("the host runs").read(&version).is_none()
        };
        assert!((0..200).any(is_hit));
    }

    #[test]
    fn copies_of_past_states_equal_the_recorded_states() {
        let mut sim = eventful_run();
        let recorded_states = sim.recorded_states.take().expect("the recording was enabled");
        let seen: Vec<(&u64, &VisibleState)> = recorded_states.iter().collect();
        let members = sim.hosts.iter().zip(&sim.host_faults).filter(|(_, host_faults)| !host_faults.removed);
        let disks = members.map(|(host, _)| &host.disk);
        // Take the member whose log reaches back the furthest.
        let disk = disks
            .min_by_key(|disk| {
                LogHistory::open(&disk.wal, disk.snap.clone(), None)
                    .map_or(RaftIndex::new(u64::MAX), |history| history.beginnings()[0].after)
            })
            .expect("at least one host is a member");
        let open = |point| LogHistory::at(&disk.wal, disk.snap.clone(), point);
        let mut newest = open(None).expect("a log");
        let (end, first) = (VisibleState::from_replay(newest.replay()), newest.oldest().after.get());
        // The times of the proposals. The clocks of all members are equal in this run.
        let mut times = Vec::new();
        let mut full_history = LogHistory::open(&disk.wal, disk.snap.clone(), None).expect("a log");
        while let Some(step) = full_history.next(None).expect("the log is undamaged") {
            times.extend(step.decode_proposal().map(|proposal| (step.entry().index.get(), proposal.at)));
        }
        let candidates = &seen[seen.partition_point(|(applied, _)| **applied <= first)..];
        assert!(candidates.len() > 4 * RESTORES, "{} states are known of {}", candidates.len(), seen.len());
        let (mut rng, mut compared, mut unrecorded) = (Rng::new(21, 21), 0, 0);
        while compared < RESTORES {
            let at = rng.range(1, candidates.len() as u64) as usize;
            let (&applied, then) = candidates[at];
            let time = times.iter().find(|(index, at)| *index == applied && *at > UnixNanos::ZERO);
            let point = match (compared % 4, time) {
                (0, _) => PointInTime::Index(then.index),
                (1, _) => PointInTime::Revision(then.revision),
                (2, Some((_, at))) => PointInTime::Time(*at),
                _ => PointInTime::Raft(RaftIndex::new(applied)),
            };
            let mut history = open(Some(point)).unwrap_or_else(|error| panic!("{point:?}: {error}"));
            let replay = history.replay();
            let found = VisibleState::from_replay(replay);
            let reached = replay.machine.applied.get();
            // The replay stops at the first entry with this index or revision. The state after that entry may not have
            // been recorded.
            let Some(expected) = recorded_states.get(&reached) else {
                unrecorded += 1;
                assert!(unrecorded < RESTORES, "too few states were recorded");
                continue;
            };
            compared += 1;
            assert_eq!(&found, expected, "{point:?}");
            let is_first = |is_before: &dyn Fn(&VisibleState) -> bool| {
                recorded_states.range(..reached).all(|(_, seen)| is_before(seen))
            };
            assert!(match point {
                PointInTime::Index(index) => found.index == index && is_first(&|seen| seen.index < index),
                PointInTime::Revision(revision) =>
                    found.revision == revision && is_first(&|seen| seen.revision < revision),
                PointInTime::Raft(index) => reached == index.get(),
                // The next entry must be later than the requested time.
                PointInTime::Time(time) =>
                    times.iter().find(|(_, at)| *at > time).is_none_or(|(next, _)| reached < *next),
            });
            replay.continue_above(end.index, end.revision);
            let (snap, identity) =
                (MemoryMedium::default(), Identity { cluster: ClusterId::new(7), member: MemberId::new(8) });
            let written =
                replay.write_copy(identity, "copy", UnixNanos::new(1), snap.clone()).expect("memory has room");
            let copy = SnapshotReader::open(&snap, &written.file_name()).expect("a valid snapshot");
            let options = StoreOptions { history_events_max: 1000, history_bytes_max: usize::MAX, hash_seed: 0 };
            let mut loader = StateLoader::new(&options);
            copy.for_each(|key, value| {
                loader.item(key, value).expect("a valid item");
                Ok::<_, ringd_storage::snapshot::SnapshotError>(())
            })
            .expect("a valid snapshot");
            let mut state = loader.finish().expect("a complete state");
            let mut bytes = Vec::new();
            write_store(&mut state.store, &BTreeMap::new(), &mut bytes);
            write_mvcc(&mut state.mvcc, &BTreeMap::new(), &mut bytes);
            let copied =
                VisibleState::new(bytes, &BTreeMap::new(), &state.store, &state.mvcc, &state.auth, &state.members);
            assert_eq!(copied.items, expected.items, "the copy of {point:?}");
            assert_eq!(copied.members.iter().map(|member| &*member.name).collect::<Vec<_>>(), ["copy"]);
            // A client that has seen the last state must get an error, because its events and revisions are gone.
            assert!(copied.index > end.index && copied.revision > end.revision);
            let request = PathWatchRequest { path: b"/", recursive: true, stream: true, wait_index: end.index };
            let rejected = state.store.watch(&request, 0).err().map(|error| error.code);
            assert_eq!(rejected, Some(StoreErrorCode::IndexCleared));
            let read = Range { revision: end.revision.get() as i64, ..Range::new(KeyRange { key: b"\0", end: b"\0" }) };
            assert_eq!(state.mvcc.range(&read).err(), Some(Rejection::Compacted));
        }
    }
}
