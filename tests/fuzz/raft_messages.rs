//! Sends a member well-formed raft messages with wrong content. The member must neither panic nor write a log that prevents
//! its restart.
//!
//! The test also plays the other members. They sometimes respond correctly, so that the member becomes the leader, and then
//! receives wrong messages as a leader.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ringd::core::cluster::bootstrap::bootstrap_log;
use ringd::core::cluster::membership::Member;
use ringd::core::effects::Effects;
use ringd::core::event::{ClientToken, Install, Standing};
use ringd::core::input::Input;
use ringd::core::node::{Node, NodeConfig, NodeStart, SnapshotPolicy};
use ringd::core::raft::entries::{ChangeAction, Entry, EntryType, ReadyNumber, change_entry, entry_from_record};
use ringd::core::raft::message::{MessageType, PeerMessage, is_sound_snapshot};
use ringd::core::raft::raft_log::{RaftLog, conf_state};
use ringd::core::state::install::{State, StateLoader};
use ringd::core::v2::StoreOptions;
use ringd_storage::ids::{AuthRevision, ClusterId, EtcdIndex, LeaseId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::log::format::HardState;
use ringd_storage::log::record::{Entry as StoredEntry, Record};
use ringd_storage::payload::codec;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::{
    AuthWrite, ComparisonRecord, FormatLevel, KeyWrite, MemberRecord, ProposalId, StoreRecord, UserChange, WriteMethod,
    v3, v3_auth,
};

use super::{ITERATIONS, Rng, SEED, setting};

/// The ID of the tested member.
const OWN: u64 = 1;
/// The IDs of the two other members, and an unknown ID.
const SENDERS: [u64; 3] = [2, 3, 77];
/// The number of entries with which the log of a new cluster begins: one for each member.
const FIRST_ENTRIES: u64 = 3;
/// The number of steps with each tested member. Most steps send one random message.
const STEPS: u64 = 3000;

#[derive(Clone)]
struct StoredSnapshot {
    index: u64,
    term: u64,
    voters: Vec<MemberId>,
    learners: Vec<MemberId>,
    items: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Default)]
struct MemberDisk {
    entries: Vec<StoredEntry>,
    hard_state: HardState,
    unsynced: VecDeque<ReadyNumber>,
    snapshots: Vec<StoredSnapshot>,
}

impl MemberDisk {
    fn record(&mut self, record: &Record<'_>) {
        match record {
            Record::Entry(entry) => {
                self.entries.retain(|kept| kept.index < entry.index);
                self.entries.push((*entry).into());
            }
            Record::HardState(state) => self.hard_state = *state,
            Record::SnapshotMarker { marker, .. } => {
                self.entries.clear();
                self.snapshots.retain(|kept| kept.index <= marker.index.get());
            }
        }
    }

    /// The term of an entry, 0 if it is unknown.
    fn term_at(&self, index: u64) -> u64 {
        let found = self.entries.iter().find(|entry| entry.index.get() == index).map(|entry| entry.term.get());
        let in_snapshot =
            || self.snapshots.iter().find(|snapshot| snapshot.index == index).map(|snapshot| snapshot.term);
        found.or_else(in_snapshot).unwrap_or(0)
    }
}

struct FuzzedMember {
    node: Node,
    disk: MemberDisk,
    now: UnixNanos,
    /// The messages of the last poll that the test hasn't answered.
    sent: Vec<PeerMessage>,
    /// The snapshots that the test has sent.
    offered: Vec<StoredSnapshot>,
    /// How many entries were applied, without [`FIRST_ENTRIES`]. Snapshots don't count.
    applied: u64,
}

fn config() -> NodeConfig {
    NodeConfig {
        id: MemberId::new(OWN),
        cluster: ClusterId::new(9),
        name: "a".to_owned(),
        client_urls: Vec::new(),
        peer_urls: Vec::new(),
        replace_peer_urls: false,
        election_ticks: 5,
        heartbeat: Duration::from_millis(100),
        request_timeout_ticks: 30,
        snapshots: SnapshotPolicy {
            entries: 40,
            bytes: 1 << 20,
            catch_up_entries: 10,
            lagging_bytes: 1 << 12,
            log_bytes: 1 << 20,
        },
        queued_bytes: 32 << 20,
        strict_reconfig_check: true,
        learners_max: 1,
        cluster_version: "3.4.0",
        format_level: FormatLevel::CURRENT,
        seed: 3,
    }
}

fn start(disk: &MemberDisk, now: UnixNanos) -> Node {
    let options = StoreOptions::default();
    let base = disk.snapshots.last();
    let state = base.map_or_else(
        || State::empty(&options),
        |snapshot| {
            let mut loader = StateLoader::new(&options);
            snapshot.items.iter().for_each(|(key, value)| loader.item(key, value).expect("a valid snapshot"));
            loader.finish().expect("a valid snapshot")
        },
    );
    let (applied, applied_term) = base.map_or((0, 0), |base| (base.index, base.term));
    let (applied, applied_term) = (RaftIndex::new(applied), Term::new(applied_term));
    let entries = disk.entries.iter().filter(|entry| entry.index > applied);
    let entries = entries.map(|entry| entry_from_record(entry.as_ref())).collect();
    let (voters, learners) = base.map_or((&[][..], &[][..]), |base| (&base.voters, &base.learners));
    let log = RaftLog::recovered(&disk.hard_state, voters, learners, applied, applied_term, entries);
    let start = NodeStart { log, applied, applied_term, state, store_options: options, now, may_have_forgotten: false };
    Node::new(config(), start).expect("a valid log")
}

impl FuzzedMember {
    fn new() -> Self {
        let member = |id: u64| Member {
            id: MemberId::new(id),
            name: String::new(),
            peer_urls: vec![format!("http://127.0.0.1:{id}")],
            client_urls: Vec::new(),
        };
        let mut disk = MemberDisk::default();
        bootstrap_log(&[1, 2, 3].map(member)).records().for_each(|record| disk.record(&record));
        let now = UnixNanos::new(1_700_000_000_000_000_000);
        Self { node: start(&disk, now), disk, now, sent: Vec::new(), offered: Vec::new(), applied: 0 }
    }

    fn input(&mut self, input: Input<'_>) {
        self.node.handle_input(input, self.now);
    }

    fn poll(&mut self) {
        let mut effects = Effects::default();
        // Without a readable snapshot, the member always writes a full one.
        self.input(Input::SnapshotUnreadable);
        let before = self.node.applied().get().max(FIRST_ENTRIES);
        self.node.poll_effects(self.now, &mut effects);
        self.applied += self.node.applied().get().saturating_sub(before);
        assert_eq!(effects.fatal, None, "the member can't apply an entry of its log");
        for append in &effects.appends {
            append.records().for_each(|record| {
                if let Record::SnapshotMarker { marker, .. } = record {
                    let id = (marker.index.get(), marker.term.get());
                    let snapshot = self.offered.iter().find(|offered| (offered.index, offered.term) == id);
                    self.disk.record(&record);
                    self.disk.snapshots.push(snapshot.expect("the snapshot was sent by the test").clone());
                } else {
                    self.disk.record(&record);
                }
            });
            self.disk.unsynced.push_back(append.ready);
        }
        assert!(!effects.messages.iter().any(|message| message.to == OWN));
        self.sent = effects.messages;
        if let Some(install) = effects.install {
            self.install(install);
        }
        if effects.snapshot_begun {
            self.save();
        }
    }

    fn install(&mut self, install: Install) {
        let id = (install.index.get(), install.term.get());
        let snapshot = self.offered.iter().find(|offered| (offered.index, offered.term) == id);
        let snapshot = snapshot.expect("the snapshot was sent by the test");
        for (key, value) in &snapshot.items {
            if !self.node.install_item(install, key, value).expect("a valid snapshot") {
                return;
            }
        }
        self.node.install_done(install).expect("a valid snapshot");
        while self.node.discard_step().is_more() && !self.node.capturing() {}
    }

    fn save(&mut self) {
        let mut bytes = Vec::new();
        let done = loop {
            if let Some(done) = self.node.capture_step(&mut bytes, 1 << 20) {
                break done;
            }
        };
        let (mut items, mut rest) = (BTreeMap::new(), &bytes[..]);
        while let [k0, k1, k2, k3, v0, v1, v2, v3, tail @ ..] = rest {
            let (key, value) = (u32::from_le_bytes([*k0, *k1, *k2, *k3]), u32::from_le_bytes([*v0, *v1, *v2, *v3]));
            let (item, after) = tail.split_at((key + value) as usize);
            items.insert(item[..key as usize].to_vec(), item[key as usize..].to_vec());
            rest = after;
        }
        let (index, term) = (done.index.get(), done.term.get());
        // A snapshot from the leader can have arrived in the meantime.
        if self.disk.snapshots.last().is_none_or(|last| last.index < index) {
            self.disk.snapshots.push(StoredSnapshot {
                index,
                term,
                voters: done.voters,
                learners: done.learners,
                items,
            });
        }
        self.input(Input::SnapshotStored { index: done.index });
    }

    fn sync(&mut self) {
        let upto = self.disk.unsynced.drain(..).next_back();
        if let Some(upto) = upto {
            self.input(Input::Persisted { upto });
        }
    }

    fn restart(&mut self) {
        self.disk.unsynced.clear();
        self.node = start(&self.disk, self.now);
        self.poll();
    }
}

fn record(id: u64) -> MemberRecord<'static> {
    MemberRecord { id: MemberId::new(id), name: "x", peer_urls: vec!["http://h:1", "?"], client_urls: vec![""] }
}

/// A write to the v3 key space. Many of them would be refused in a request.
fn v3_write(rng: &mut Rng) -> v3::Write<'static> {
    let keys: [&[u8]; 5] = [b"", b"\0", b"a", b"a\0", b"\xff"];
    let number = |rng: &mut Rng| [i64::MIN, -1, 0, 1, 5, i64::MAX][rng.below(6)];
    let range = |rng: &mut Rng| v3::KeyRange { key: keys[rng.below(5)], end: keys[rng.below(5)] };
    let put = |rng: &mut Rng| v3::Put {
        lease: LeaseId::new(rng.next() as i64 % 3),
        ignore_value: rng.below(4) == 0,
        ignore_lease: rng.below(4) == 0,
        prev_kv: true,
        ..v3::Put::new(keys[rng.below(5)], keys[rng.below(5)])
    };
    let op = |rng: &mut Rng| match rng.below(4) {
        0 => v3::Op::Put(put(rng)),
        1 => v3::Op::DeleteRange(v3::DeleteRange { range: range(rng), prev_kv: true }),
        2 => v3::Op::Range(v3::Range { revision: number(rng), limit: number(rng), ..v3::Range::new(range(rng)) }),
        _ => v3::Op::Txn(v3::Txn { compares: vec![], success: vec![v3::Op::Put(put(rng))], failure: vec![] }),
    };
    let id = LeaseId::new(rng.next() as i64 % 3);
    let term = Term::new(rng.next() % 4);
    match rng.below(12) {
        0 | 1 => v3::Write::Put(put(rng)),
        2 => v3::Write::DeleteRange(v3::DeleteRange { range: range(rng), prev_kv: false }),
        3 => {
            let operand = v3::Operand::ModRevision(number(rng));
            let compares = vec![v3::Compare { range: range(rng), relation: v3::Relation::Less, operand }];
            v3::Write::Txn(v3::Txn { compares, success: vec![op(rng), op(rng)], failure: vec![op(rng)] })
        }
        4 => v3::Write::Compact { revision: number(rng) },
        5 => v3::Write::LeaseGrant { id, ttl: [0, 5, u64::MAX][rng.below(3)] },
        6 => v3::Write::LeaseRevoke { id },
        7 => v3::Write::LeaseExpire { term, ids: vec![id, id] },
        8..11 => v3::Write::Auth(v3_auth_change(rng)),
        _ => v3::Write::LeaseCheckpoint { term, leases: vec![(id, UnixNanos::new(rng.next()))] },
    }
}

/// A change of users and roles. The user and role `root` are frequent, because auth can't be enabled without them.
fn v3_auth_change(rng: &mut Rng) -> v3_auth::Change<'static> {
    use v3_auth::{Access, Change, PermissionRecord};
    let name = ["root", "root", "u", ""][rng.below(4)];
    let role = ["root", "root", "r", ""][rng.below(4)];
    let keys: [&[u8]; 4] = [b"", b"\0", b"a", b"\xff"];
    let (key, end) = (keys[rng.below(4)], keys[rng.below(4)]);
    let revision = AuthRevision::new([0, 3, u64::MAX][rng.below(3)]);
    match rng.below(12) {
        0 => Change::Enable,
        1 => Change::Disable,
        2 | 3 => Change::AddUser { name, password_hash: [None, Some("?")][rng.below(2)] },
        4 => Change::DeleteUser { name },
        5 => Change::ChangePassword { name, password_hash: "?" },
        6 => Change::GrantRole { user: name, role },
        7 => Change::RevokeRole { user: name, role },
        8 => Change::AddRole { name: role },
        9 => Change::DeleteRole { name: role },
        10 => {
            let access = [Access::Read, Access::Write, Access::ReadWrite][rng.below(3)];
            Change::GrantPermission { role, permission: PermissionRecord { access, key, end } }
        }
        _ => {
            let by = v3_auth::By { user: name, revision };
            Change::Login { by, token: [rng.below(3) as u8; 32], ttl: [0, u64::MAX][rng.below(2)] }
        }
    }
}

/// The command of an entry. Most can be applied.
fn data(target: &FuzzedMember, rng: &mut Rng) -> Vec<u8> {
    let paths: [&[u8]; 9] = [b"/a", b"/a/b", b"/", b"", b"x", b"//", b"/a//b", b"/\0/\xff", &[b'/'; 9000]];
    let name = ["root", "guest", "u", ""][rng.below(4)];
    let command = match rng.below(11) {
        0..3 => Command::Keys(KeyWrite {
            method: [WriteMethod::Put, WriteMethod::Post, WriteMethod::Delete][rng.below(3)],
            path: paths[rng.below(paths.len())],
            value: b"v",
            dir: rng.below(3) == 0,
            recursive: rng.below(2) == 0,
            refresh: rng.below(4) == 0,
            prev_exist: [None, Some(true), Some(false)][rng.below(3)],
            prev_value: [None, Some(&b"v"[..]), Some(b"")][rng.below(3)],
            prev_index: EtcdIndex::new([0, 5, u64::MAX][rng.below(3)]),
            expires_at: [None, Some(UnixNanos::ZERO), Some(UnixNanos::new(u64::MAX))][rng.below(3)],
        }),
        3 if rng.below(2) == 0 => {
            Command::ExpireNodes { deadlines: (0..5).map(|seq| (UnixNanos::new(rng.below(3) as u64), seq)).collect() }
        }
        3 if rng.below(2) == 0 => {
            let hash = ComparisonRecord::Hash { index: RaftIndex::new(rng.next() % 32), hash: Some(rng.next() % 2) };
            Command::Comparison([ComparisonRecord::Begin, hash][rng.below(2)])
        }
        3 => Command::Expire { limit: u32::MAX },
        4 => Command::Publish(record(rng.next() % 5)),
        5 => Command::UpdateMember(record(rng.next() % 5)),
        6 => Command::ClusterVersion(["3.4.0", "", "\0\""][rng.below(3)]),
        7 | 8 => Command::V3(v3_write(rng)),
        9 => {
            let revision = AuthRevision::new([0, 3, u64::MAX][rng.below(3)]);
            Command::V3By { by: v3_auth::By { user: name, revision }, write: v3_write(rng) }
        }
        _ => Command::Auth(match rng.below(4) {
            0 => AuthWrite::Enable,
            1 => AuthWrite::DeleteUser(name),
            2 => AuthWrite::DeleteRole(name),
            _ => {
                let roles = [None, Some(vec![name])][rng.below(2)].clone();
                let (grant, revoke) = (vec![name; rng.below(2)], vec![name; rng.below(2)]);
                AuthWrite::PutUser(UserChange { name, password_hash: Some("?"), roles, grant, revoke })
            }
        }),
    };
    let origin = MemberId::new(1 + rng.next() % 3);
    let seq = target.now.get().wrapping_add(rng.next() % 64).wrapping_sub(32);
    let mut data = Vec::new();
    Proposal { id: ProposalId { origin, seq }, at: target.now, command }.encode_into(&mut data);
    data
}

fn entry(target: &FuzzedMember, rng: &mut Rng) -> Entry {
    let mut entry = Entry::default();
    match rng.below(12) {
        0 => {}
        1..4 => {
            let member = rng.next() % 6;
            let action = [ChangeAction::Voter, ChangeAction::Remove, ChangeAction::Learner][rng.below(3)];
            let (mut context, mut waiter) = (Vec::new(), Vec::new());
            if rng.below(3) > 0 {
                codec::encode_into(&record(member), &mut context);
            }
            if rng.below(3) > 0 {
                codec::encode_into(&ProposalId { origin: MemberId::new(OWN), seq: target.now.get() }, &mut waiter);
            }
            entry = change_entry(RaftIndex::ZERO, Term::ZERO, MemberId::new(member), action, context);
            entry.context = waiter.into();
        }
        _ => entry.data = data(target, rng).into(),
    }
    if rng.below(10) == 0 {
        let mut bytes = entry.data.to_vec();
        match rng.below(4) {
            0 => bytes.truncate(rng.below(bytes.len() + 1)),
            1 => bytes.push(0),
            2 => entry.set_entry_type(
                [EntryType::EntryNormal, EntryType::EntryConfChange, EntryType::EntryConfChangeV2][rng.below(3)],
            ),
            _ if bytes.is_empty() => {}
            _ => {
                let at = rng.below(bytes.len());
                bytes[at] ^= 1 << rng.below(8);
            }
        }
        entry.data = bytes.into();
    }
    entry
}

/// A number that is mostly close to `near`.
fn number_near(near: u64, rng: &mut Rng) -> u64 {
    match rng.below(20) {
        0 => 0,
        1 => rng.next() >> rng.below(64),
        2 => u64::MAX - rng.next() % 3,
        3..7 => near.saturating_sub(rng.next() % 12),
        7..10 => near.saturating_add(rng.next() % 4),
        _ => near,
    }
}

const MESSAGE_TYPES: [MessageType; 14] = [
    MessageType::MsgAppend,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgPropose,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgSnapshot,
];

fn random_message(target: &mut FuzzedMember, rng: &mut Rng) -> PeerMessage {
    let (term, last) = (target.node.term().get(), target.node.standing(MemberId::new(2)).last_index.get());
    let (committed, applied) = (target.node.committed().get(), target.node.applied().get());
    let from = SENDERS[rng.below(SENDERS.len())];
    let mut message = PeerMessage { to: OWN, from, ..PeerMessage::default() };
    message.set_msg_type(if rng.below(40) == 0 {
        [MessageType::MsgHup, MessageType::MsgBeat, MessageType::MsgTransferLeader, MessageType::MsgCheckQuorum]
            [rng.below(4)]
    } else {
        MESSAGE_TYPES[rng.below(MESSAGE_TYPES.len())]
    });
    let is_request = matches!(message.get_msg_type(), MessageType::MsgPropose | MessageType::MsgReadIndex);
    // Mostly the current term, because otherwise no election would succeed.
    message.term = match rng.below(60) {
        _ if is_request && rng.below(10) > 0 => 0,
        0 => number_near(term, rng),
        1..4 => term.saturating_add(1),
        _ => term,
    };
    message.index = number_near([last, committed, applied][rng.below(3)], rng);
    message.log_term = if rng.below(5) == 0 { number_near(term, rng) } else { target.disk.term_at(message.index) };
    message.commit = number_near([last, committed, message.index][rng.below(3)], rng);
    message.commit_term = if rng.below(5) == 0 { number_near(term, rng) } else { target.disk.term_at(message.commit) };
    message.reject = rng.below(4) == 0;
    message.reject_hint = number_near(last, rng);
    match rng.below(200) {
        0 => message.request_snapshot = number_near(last, rng),
        1 => message.priority = rng.next() as i64,
        2 => message.deprecated_priority = rng.next(),
        3 => message.context = b"CampaignTransfer".to_vec().into(),
        4 => message.to = 2,
        _ => {}
    }
    let mut entry_term = message.log_term.max(1);
    for offset in 0..rng.next() % 4 {
        let mut entry = entry(target, rng);
        if rng.below(4) == 0 {
            entry_term = message.term.max(entry_term);
        }
        entry.index = message.index.wrapping_add(1 + offset);
        entry.term = if rng.below(50) == 0 { number_near(term, rng) } else { entry_term };
        message.entries.push(entry);
    }
    if message.get_msg_type() == MessageType::MsgSnapshot {
        offer_snapshot(target, &mut message, rng);
    }
    message
}

/// Turns `message` into the offer of an empty snapshot.
fn offer_snapshot(target: &mut FuzzedMember, message: &mut PeerMessage, rng: &mut Rng) {
    let ids = |rng: &mut Rng| (0..rng.next() % 4).map(|_| MemberId::new(rng.next() % 5)).collect::<Vec<_>>();
    let (voters, learners) =
        if rng.below(3) == 0 { (ids(rng), ids(rng)) } else { ([1, 2, 3].map(MemberId::new).to_vec(), Vec::new()) };
    let (index, term) = (message.index, if rng.below(3) == 0 { message.log_term } else { message.term });
    let meta = message.mut_snapshot().mut_metadata();
    (meta.index, meta.term) = (index, term);
    meta.set_conf_state(conf_state(&voters, &learners));
    let empty = StoreRecord { index: EtcdIndex::ZERO, cluster_version: "", stats: Vec::new(), expiry_seq: 0 };
    let mut value = Vec::new();
    codec::encode_into(&empty, &mut value);
    let items = BTreeMap::from([(vec![ItemClass::Store as u8], value)]);
    assert!(Install::offered_by(message).is_some());
    // The member refuses unsound offers, so they must not replace an earlier one with the same index and term.
    if !is_sound_snapshot(message) {
        return;
    }
    target.offered.retain(|other| (other.index, other.term) != (index, term));
    target.offered.push(StoredSnapshot { index, term, voters, learners, items });
    if target.offered.len() > 100 {
        target.offered.drain(..50);
    }
}

/// The response of a member that agrees. One in 20 responses is a rejection with a random hint instead.
fn response(target: &FuzzedMember, request: &PeerMessage, rng: &mut Rng) -> Option<PeerMessage> {
    let kind = match request.get_msg_type() {
        MessageType::MsgRequestVote => MessageType::MsgRequestVoteResponse,
        MessageType::MsgRequestPreVote => MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgAppend => MessageType::MsgAppendResponse,
        MessageType::MsgHeartbeat => MessageType::MsgHeartbeatResponse,
        _ => return None,
    };
    let mut response = PeerMessage { to: OWN, from: request.to, term: request.term, ..PeerMessage::default() };
    response.set_msg_type(kind);
    response.index = request.entries.last().map_or(request.index, |last| last.index);
    response.commit = target.node.committed().get();
    response.context = request.context.clone();
    response.reject = rng.below(20) == 0;
    response.reject_hint = number_near(request.index, rng);
    Some(response)
}

#[test]
fn members_survive_wrong_raft_messages() {
    let seed = setting("FUZZ_SEED", SEED);
    let (mut steps_as_leader, mut applied) = (0_u64, 0);
    for member in 0..(10 * setting("FUZZ_ITERATIONS", ITERATIONS)).div_ceil(STEPS) {
        let mut rng = Rng(seed ^ member.wrapping_mul(0x2545_f491_4f6c_dd1d), 0);
        let mut target = FuzzedMember::new();
        super::run_check(&format!("FUZZ_SEED={seed}, member {member}"), b"", || {
            for step in 0..STEPS {
                target.now = UnixNanos::new(target.now.get() + 1_000_000);
                for request in std::mem::take(&mut target.sent) {
                    if let Some(response) = response(&target, &request, &mut rng).filter(|_| rng.below(10) > 0) {
                        target.input(Input::Peer(response));
                    }
                }
                match rng.below(12) {
                    0..3 => target.input(Input::Tick),
                    3 => {
                        let token = ClientToken { slot: 0, generation: 0, seq: step as u32 };
                        target.input(Input::LinearRead { token });
                        target.input(Input::Propose { token, command: Command::Auth(AuthWrite::Disable) });
                    }
                    4 => {
                        let standing =
                            Standing { last_index: RaftIndex::new(number_near(9, &mut rng)), ..Standing::default() };
                        target.input(Input::PeerStanding { member: MemberId::new(2), standing });
                    }
                    _ => {
                        let message = random_message(&mut target, &mut rng);
                        target.input(Input::Peer(message));
                    }
                }
                if rng.below(3) > 0 {
                    target.poll();
                }
                if rng.below(2) == 0 {
                    target.sync();
                }
                if rng.below(500) == 0 {
                    target.poll();
                    target.restart();
                }
                steps_as_leader += u64::from(target.node.is_leader());
            }
            target.poll();
            target.restart();
            applied += target.applied;
        });
    }
    assert!(steps_as_leader > 0 && applied > 0, "the member never led or applied nothing, so this tests too little");
}
