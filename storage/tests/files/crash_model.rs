//! Random operations on a log, with crashes. Recovery must return the state after one frame between the last acknowledged and
//! the last appended one. If a bit flips in a frame that a later frame proves to be synced, recovery must refuse the log, and
//! name the file and the offset. Otherwise it may cut the log before that frame, and the member must catch up. It may only skip
//! damage that it names, and after which it returns exactly the state of the intact log.

use crate::common::{IDENTITY, SEGMENT_BYTES, entry, options, publish_snapshot};
use proptest::prelude::*;
use ringd_storage::ids::{MemberId, RaftIndex, Term, WalIndex};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::medium::{Medium, StoredFile};
use ringd_storage::io::memory::{MemoryMedium, Surviving};
use ringd_storage::log::format::{FrameHeader, HardState, Identity, SnapshotMarker, align_page};
use ringd_storage::log::prepare::{Retired, prepare_spare};
use ringd_storage::log::record::{Entry, Records};
use ringd_storage::log::recover::{Recovered, inspect_listing, recover};
use ringd_storage::log::sync::SyncOperation;
use ringd_storage::log::verdict::Reason;
use ringd_storage::log::wal::{AppendError, SyncTicket, Wal, WalOptions};
use ringd_storage::log::walk::{Visitor, WalkError, walk};
use ringd_storage::snapshot::retain;

/// A leader that sends snapshots.
const OTHER: Identity = Identity { cluster: IDENTITY.cluster, member: MemberId::new(77) };

/// A generator of random numbers.
struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

#[derive(Clone, Debug)]
enum LogAction {
    /// Append a frame with this number of entries. `bytes` is their total size, and `back` the number of old entries that they
    /// replace, as far as these are uncommitted.
    Append {
        entries: u8,
        bytes: u32,
        back: u8,
    },
    /// Append a hard state that commits a part of the log.
    HardState {
        commit: u8,
    },
    /// Begin a sync, after finishing the previous one.
    BeginSync,
    /// Perform some steps of the current sync.
    Progress {
        steps: u8,
    },
    FinishSync,
    /// Prepare spares, if possible from retired segments.
    Spares,
    /// Take a snapshot of all committed entries.
    Snapshot,
    /// Replace the log by a leader's snapshot that ends `ahead` + 1 entries after this log, followed by `entries` entries in
    /// the same frame. With `older`, this member was taking a snapshot of the old log, and adds its marker afterwards.
    Receive {
        ahead: u8,
        entries: u8,
        older: bool,
    },
    /// Receive a leader's snapshot that ends `ahead` + 1 entries after this log, but isn't installed.
    Arrive {
        ahead: u8,
    },
    /// Lose power. A random part of the unsynced changes survives.
    Crash {
        seed: u64,
    },
}

fn log_action() -> impl Strategy<Value = LogAction> {
    prop_oneof![
        8 => (1u8..5, prop_oneof![0u32..200, 0u32..5000, Just(70_000)], 0u8..3)
            .prop_map(|(entries, bytes, back)| LogAction::Append { entries, bytes, back }),
        2 => any::<u8>().prop_map(|commit| LogAction::HardState { commit }),
        6 => Just(LogAction::BeginSync),
        2 => any::<u8>().prop_map(|steps| LogAction::Progress { steps }),
        4 => Just(LogAction::FinishSync),
        4 => Just(LogAction::Spares),
        1 => Just(LogAction::Snapshot),
        1 => (0u8..5, 0u8..3, any::<bool>())
            .prop_map(|(ahead, entries, older)| LogAction::Receive { ahead, entries, older }),
        1 => (0u8..5).prop_map(|ahead| LogAction::Arrive { ahead }),
        2 => any::<u64>().prop_map(|seed| LogAction::Crash { seed }),
    ]
}

/// The expected state after a frame.
#[derive(Clone, Debug, Default, PartialEq)]
struct State {
    /// All entries after `base`.
    entries: Vec<Entry>,
    /// The index of the last snapshot that was received from a leader, or 0.
    base: u64,
    hard_state: HardState,
    snapshot: Option<SnapshotMarker>,
}

impl State {
    fn last(&self) -> u64 {
        self.entries.last().map_or(self.base, |entry| entry.index.get())
    }
}

/// A sync in progress.
struct PendingSync {
    ticket: SyncTicket<MemoryMedium>,
    /// The number of complete operations.
    done: usize,
}

struct CrashModel {
    wal: Wal<MemoryMedium>,
    snaps: MemoryMedium,
    pending: Option<PendingSync>,
    retired: Vec<Retired>,
    /// `states[i]` is the state after frame `first + i`.
    states: Vec<State>,
    first: WalIndex,
    term: u64,
    oldest_snapshot: Option<SnapshotMarker>,
    segment_bytes: u64,
    /// Makes the content of new entries different from that of old ones.
    salt: u8,
    /// How many retired segments have become spares.
    recycled: usize,
    /// How many times recovery has removed an incomplete end of the log.
    cut_ends: usize,
}

impl CrashModel {
    fn new(segment_bytes: u64) -> Self {
        let wal = Wal::create(MemoryMedium::new(), IDENTITY, options(segment_bytes)).unwrap();
        Self {
            wal,
            snaps: MemoryMedium::new(),
            pending: None,
            retired: Vec::new(),
            states: vec![State::default()],
            first: WalIndex::ZERO,
            term: 1,
            oldest_snapshot: None,
            segment_bytes,
            salt: 0,
            recycled: 0,
            cut_ends: 0,
        }
    }

    fn state(&self) -> State {
        self.states.last().unwrap().clone()
    }

    fn did_append(&mut self, result: Result<ringd_storage::log::wal::Appended, AppendError>, state: State) {
        match result {
            Ok(appended) => {
                self.states.push(state);
                assert_eq!(appended.index.get(), self.first.get() + self.states.len() as u64 - 1);
            }
            Err(AppendError::NoSpace { .. } | AppendError::TooLarge { .. }) => {}
            Err(AppendError::Poisoned(reason)) => panic!("poisoned: {reason}"),
        }
    }

    fn apply(&mut self, action: &LogAction) -> Result<(), TestCaseError> {
        let mut state = self.state();
        match action {
            LogAction::Append { entries, bytes, back } => {
                let floor = state.hard_state.commit.get().max(state.base) + 1;
                let start = (state.last() + 1).saturating_sub(u64::from(*back)).max(floor);
                if start <= state.last() {
                    self.term += 1;
                }
                self.salt = self.salt.wrapping_add(1);
                let new: Vec<Entry> = (0..u64::from(*entries))
                    .map(|i| entry(self.term, start + i, &vec![self.salt; *bytes as usize / usize::from(*entries)]))
                    .collect();
                state.entries.retain(|entry| entry.index.get() < start);
                state.entries.extend(new.iter().cloned());
                let mut frame = self.wal.begin();
                new.iter().for_each(|entry| frame.push_entry(&entry.as_ref()));
                let result = frame.finish();
                self.did_append(result, state);
            }
            LogAction::HardState { commit } => {
                let floor = state.hard_state.commit.get().max(state.base);
                let commit = floor + u64::from(*commit) % (state.last() - floor + 1);
                // A member votes once in a term.
                self.term += u64::from(self.salt % 2);
                let known = state.hard_state;
                let has_voted = known.term.get() == self.term && known.vote != MemberId::default();
                let vote = if has_voted { known.vote } else { MemberId::new(u64::from(self.salt)) };
                state.hard_state = HardState { term: Term::new(self.term), vote, commit: RaftIndex::new(commit) };
                let mut frame = self.wal.begin();
                frame.push_hard_state(&state.hard_state);
                let result = frame.finish();
                self.did_append(result, state);
            }
            LogAction::BeginSync => {
                self.finish_sync();
                self.pending = self.wal.begin_sync().unwrap().map(|ticket| PendingSync { ticket, done: 0 });
                self.progress(0);
            }
            LogAction::Progress { steps } => self.progress(usize::from(*steps) % 5),
            LogAction::FinishSync => self.finish_sync(),
            LogAction::Spares => {
                while self.wal.spares_wanted() > 0 {
                    if self.retired.is_empty()
                        && let Some(oldest) = self.oldest_snapshot
                    {
                        self.retired = self.wal.retire(oldest.index.next());
                    }
                    let recycle = (!self.retired.is_empty()).then(|| self.retired.remove(0));
                    self.recycled += usize::from(recycle.is_some());
                    let medium = self.wal.medium().clone();
                    self.wal.add_spare(prepare_spare(&medium, self.segment_bytes, recycle, &mut || {}).unwrap());
                }
            }
            LogAction::Snapshot => {
                let commit = state.hard_state.commit;
                let known = state.entries.iter().find(|entry| entry.index == commit);
                let (Some(entry), true) = (known, self.committed_is_durable(commit)) else { return Ok(()) };
                let marker = SnapshotMarker { index: commit, term: entry.term };
                publish_snapshot(&self.snaps, IDENTITY, marker);
                state.snapshot = Some(marker);
                let mut frame = self.wal.begin();
                frame.push_snapshot_taken(marker);
                let result = frame.finish();
                self.did_append(result, state);
                self.retire_after_sync(marker);
            }
            LogAction::Arrive { ahead } => {
                let index = RaftIndex::new(state.last() + 1 + u64::from(*ahead));
                // No entry of this log will have such a term.
                publish_snapshot(&self.snaps, OTHER, SnapshotMarker { index, term: Term::new(self.term + 1_000_000) });
            }
            LogAction::Receive { ahead, entries, older } => {
                let commit = state.hard_state.commit;
                let known = state.entries.iter().find(|entry| entry.index == commit);
                let unfinished = known.filter(|_| *older && self.committed_is_durable(commit));
                let unfinished = unfinished.map(|entry| SnapshotMarker { index: commit, term: entry.term });
                self.term += 1;
                let index = state.last() + 1 + u64::from(*ahead);
                let marker = SnapshotMarker { index: RaftIndex::new(index), term: Term::new(self.term) };
                publish_snapshot(&self.snaps, OTHER, marker);
                let vote = state.hard_state.vote;
                let hard_state = HardState { term: Term::new(self.term), vote, commit: marker.index };
                let new: Vec<Entry> =
                    (1..=u64::from(*entries)).map(|i| entry(self.term, index + i, &[self.salt])).collect();
                state = State { entries: new.clone(), base: index, hard_state, snapshot: Some(marker) };
                let mut frame = self.wal.begin();
                frame.push_snapshot_received(marker);
                new.iter().for_each(|entry| frame.push_entry(&entry.as_ref()));
                frame.push_hard_state(&hard_state);
                let result = frame.finish();
                self.did_append(result, state.clone());
                if let (Some(older), true) = (unfinished, self.state() == state) {
                    publish_snapshot(&self.snaps, IDENTITY, older);
                    let mut frame = self.wal.begin();
                    frame.push_snapshot_taken(older);
                    let result = frame.finish();
                    self.did_append(result, state);
                }
                self.retire_after_sync(marker);
            }
            LogAction::Crash { seed } => self.crash(*seed)?,
        }
        Ok(())
    }

    /// Whether the entries up to `commit`, and a hard state that commits them, are synced. Members only apply synced entries,
    /// and only take snapshots of applied ones.
    fn committed_is_durable(&self, commit: RaftIndex) -> bool {
        let durable = &self.states[(self.wal.durable().get() - self.first.get()) as usize];
        durable.last() >= commit.get() && durable.hard_state.commit >= commit
    }

    /// Syncs the log. If `marker` is its newest snapshot marker, removes old snapshots, so that [`LogAction::Spares`] can
    /// retire segments.
    fn retire_after_sync(&mut self, marker: SnapshotMarker) {
        self.finish_sync();
        if let Some(ticket) = self.wal.begin_sync().unwrap() {
            ticket.run().unwrap();
            self.wal.finish_sync(ticket);
        }
        if self.state().snapshot == Some(marker) {
            self.oldest_snapshot = retain(&self.snaps, 2, marker, RaftIndex::ZERO).unwrap().map(|kept| kept.oldest);
        }
    }

    fn progress(&mut self, steps: usize) {
        let Some(pending) = &mut self.pending else { return };
        let operations = pending.ticket.operations();
        let until = (pending.done + steps).min(operations.len());
        operations[pending.done..until].iter().for_each(|operation| operation.run().unwrap());
        pending.done = until;

        // The next write has begun, so a crash keeps any of its sectors.
        if let Some(SyncOperation::Write(write)) = operations.get(until) {
            write.file.write_at(&write.pages, write.offset).unwrap();
        }
    }

    fn finish_sync(&mut self) {
        self.progress(usize::MAX - 100);
        if let Some(pending) = self.pending.take() {
            self.wal.finish_sync(pending.ticket);
        }
    }

    fn crash(&mut self, seed: u64) -> Result<(), TestCaseError> {
        let mut dice = Dice(seed);
        // A third of the crashes loses all unsynced changes, a third loses nothing, and a third loses a random part.
        let style = dice.roll(3);
        let disk = self.wal.medium().crash(&mut |what| match (style, what) {
            (0, _) => 0,
            (1, _) => u32::MAX,
            (_, Surviving::Sector { writes, .. }) => dice.roll(u64::from(writes) + 1) as u32,
            (_, Surviving::Name(_)) => dice.roll(2) as u32,
        });
        let snaps = self.snaps.crash(&mut |_| 0);
        let durable = self.wal.durable();
        let appended = self.wal.appended();
        // Each start needs a new seed. A spare that was the unpublished tail before the crash has frames of a segment number
        // that is used again now.
        let options = WalOptions { epoch_seed: seed, ..options(self.segment_bytes) };
        let recovered = recover(disk, &snaps, options)
            .map_err(|error| TestCaseError::fail(format!("acknowledged up to {durable}: {error}")))?;
        self.check(&recovered, durable, appended)?;
        self.cut_ends += usize::from(recovered.tail.is_some());
        let kept = (recovered.wal.appended().get() - self.first.get()) as usize + 1;
        self.states.truncate(kept);
        self.wal = recovered.wal;
        self.snaps = snaps;
        self.pending = None;
        self.retired = Vec::new();
        self.term += 1;
        Ok(())
    }

    fn check(
        &self,
        recovered: &Recovered<MemoryMedium>,
        durable: WalIndex,
        appended: WalIndex,
    ) -> Result<(), TestCaseError> {
        let last = recovered.wal.appended();
        prop_assert!(durable <= last, "frames up to {} were acknowledged, but the log ends at {}", durable, last);
        prop_assert!(last <= appended, "frames up to {} were appended, but the log ends at {}", appended, last);
        let expected = &self.states[(last.get() - self.first.get()) as usize];
        let base = recovered.snapshot.as_ref().map_or(0, |(meta, _)| meta.marker.index.get());
        let after: Vec<Entry> = expected.entries.iter().filter(|entry| entry.index.get() > base).cloned().collect();
        prop_assert_eq!(&recovered.entries, &after);
        prop_assert_eq!(recovered.hard_state, expected.hard_state);
        prop_assert!(base >= expected.base, "the leader's snapshot must be used");
        Ok(())
    }

    /// Returns whether recovery skips damage. Then it must name the `place`, and lose nothing of the `intact` log.
    fn skips_without_loss(
        &self,
        intact: &MemoryMedium,
        damaged: &MemoryMedium,
        place: (&str, u64),
    ) -> Result<bool, TestCaseError> {
        let skipped = DamageList::default();
        if inspect_listing(damaged, &self.snaps, &skipped).is_err() || skipped.is_empty() {
            return Ok(false);
        }
        let skipped = skipped.take();
        prop_assert_eq!(Vec::from_iter(skipped.iter().map(|it| (it.file.as_str(), it.offset))), [place]);

        let [expected, found] =
            [intact, damaged].map(|disk| recover(disk.clone(), &self.snaps, options(SEGMENT_BYTES)).unwrap());
        self.check(&found, expected.wal.appended(), expected.wal.appended())?;
        prop_assert_eq!((found.snapshot, found.must_catch_up), (expected.snapshot, expected.must_catch_up));
        Ok(true)
    }
}

fn run(actions: &[LogAction], segment_bytes: u64) -> Result<CrashModel, TestCaseError> {
    let mut model = CrashModel::new(segment_bytes);
    for action in actions {
        model.apply(action)?;
    }
    Ok(model)
}

/// Records the location of each frame.
#[derive(Default)]
struct Frames {
    segment: String,
    found: Vec<(String, u64, FrameHeader)>,
}

impl Visitor for Frames {
    fn segment(&mut self, path: &str, _header: &ringd_storage::log::format::SegmentHeader, _bytes: u64) {
        self.segment = path.to_owned();
    }

    fn frame(&mut self, offset: u64, frame: &FrameHeader, _records: Records<'_>) -> Result<(), Reason> {
        self.found.push((self.segment.clone(), offset, *frame));
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(cases()) })]

    #[test]
    fn all_acknowledged_frames_are_recovered_after_a_crash(
        actions in proptest::collection::vec(log_action(), 1..80),
        last_crash in any::<u64>(),
        large in any::<bool>(),
    ) {
        let mut model = run(&actions, if large { 256 << 10 } else { SEGMENT_BYTES })?;
        model.crash(last_crash)?;
        // Recovering the result changes nothing.
        let (durable, appended) = (model.wal.durable(), model.wal.appended());
        let again = recover(model.wal.medium().crash(&mut |_| 0), &model.snaps, options(model.segment_bytes))
            .map_err(|error| TestCaseError::fail(error.to_string()))?;
        model.check(&again, durable, appended)?;
        prop_assert!(again.tail.is_none(), "a tail is cut once");
    }

    #[test]
    fn a_flipped_bit_in_a_frame_is_rejected_or_cut(
        actions in proptest::collection::vec(log_action(), 1..60),
        pick in any::<u64>(),
    ) {
        let mut model = run(&actions, SEGMENT_BYTES)?;
        model.retire_after_sync(SnapshotMarker::default());
        let disk = model.wal.medium().crash(&mut |_| 0);
        let mut frames = Frames::default();
        walk(&disk, &mut frames).unwrap();
        prop_assume!(!frames.found.is_empty());
        let vouched = frames.found.iter().map(|(_, _, frame)| frame.durable).max().unwrap();
        let mut dice = Dice(pick);
        let (path, offset, frame) = frames.found[dice.roll(frames.found.len() as u64) as usize].clone();
        let name = path.strip_prefix("memory/").unwrap();
        let intact = disk.crash(&mut |_| 0);
        prop_assert!(disk.flip_bit(name, offset + dice.roll(frame.total_bytes()), dice.roll(8) as u8));
        if model.skips_without_loss(&intact, &disk, (&path, offset))? {
            return Ok(());
        }
        match recover(disk, &model.snaps, options(SEGMENT_BYTES)) {
            Err(WalkError::Refused(rejection)) => {
                prop_assert_eq!(&rejection.file, &path);
                // The offset of the frame or, if its header is unreadable, the end of the previous frame.
                let at = rejection.offset;
                prop_assert!(at == offset || (at < offset && align_page(at) == offset), "{} for {}", at, offset);
                prop_assert_eq!(rejection.wal_index, frame.wal_index);
            }
            Err(other) => prop_assert!(false, "{}", other),
            Ok(recovered) => {
                prop_assert!(
                    frame.wal_index > vouched,
                    "damaged frame {} was accepted, but a later frame proves that frames up to {} were synced",
                    frame.wal_index,
                    vouched
                );
                // All frames before the damaged one must be recovered.
                model.check(&recovered, WalIndex::new(frame.wal_index.get() - 1), model.wal.appended())?;
                prop_assert!(recovered.must_catch_up, "its end was cut");
            }
        }
    }

    #[test]
    fn a_flipped_bit_in_a_header_is_rejected_at_offset_zero(
        actions in proptest::collection::vec(log_action(), 1..40),
        pick in any::<u64>(),
    ) {
        let mut model = run(&actions, SEGMENT_BYTES)?;
        model.retire_after_sync(SnapshotMarker::default());
        let disk = model.wal.medium().crash(&mut |_| 0);
        let names: Vec<String> = disk.list().unwrap().into_iter().filter(|name| name.ends_with(".wal")).collect();
        let mut dice = Dice(pick);
        let name = &names[dice.roll(names.len() as u64) as usize];
        let intact = disk.crash(&mut |_| 0);
        prop_assert!(disk.flip_bit(name, dice.roll(4096), dice.roll(8) as u8));
        if model.skips_without_loss(&intact, &disk, (&disk.path_of(name), 0))? {
            return Ok(());
        }
        match recover(disk.clone(), &model.snaps, options(SEGMENT_BYTES)) {
            Err(WalkError::Refused(rejection)) => {
                prop_assert_eq!(rejection.file, disk.path_of(name));
                prop_assert_eq!(rejection.offset, 0);
            }
            Err(other) => prop_assert!(false, "{}", other),
            Ok(_) => prop_assert!(false, "the damaged header was accepted"),
        }
    }
}

#[test]
fn random_operations_recycle_segments_and_tear_frames() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let (mut recycled, mut cut_ends, mut segments) = (0, 0, 0);
    for _ in 0..400 {
        let actions = proptest::collection::vec(log_action(), 60..80).new_tree(&mut runner).unwrap().current();
        let model = run(&actions, SEGMENT_BYTES).unwrap();
        recycled += model.recycled;
        cut_ends += model.cut_ends;
        segments = segments.max(model.wal.segments());
    }
    assert!(
        recycled > 20 && cut_ends > 20 && segments >= 3,
        "recycled {recycled} cut_ends {cut_ends} segments {segments}"
    );
}

/// The number of cases for each property. `PROPTEST_CASES` overrides it.
fn cases() -> u32 {
    std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(300)
}
