//! The member that runs in this process, and the turns of its node.
//!
//! A turn passes the input that has arrived since the last one through the node, appends the new log entries, and
//! leaves results for clients in the [`ClientOutbox`]. The sync of the log is requested before the results are sent, so
//! that the disk and the network work at the same time.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use glommio::timer::Timer;
use ringd_storage::ids::{MemberId, RaftIndex, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::payload::command::Command;

use super::changes::{self, ChangeLog};
use super::client_outbox::ClientOutbox;
use super::elections;
use super::full_prefixes::FullPrefixes;
use super::index::{self, IndexThread};
use super::log::Disk;
use super::outboxes::Peers;
use super::poison::Poison;
use super::slowness;
use super::values::ValueFiles;
use crate::core::cluster::cluster_version;
use crate::core::disk::log_manager::LogManager;
use crate::core::effects::{Effects, Notice};
use crate::core::etcd::trial::Stage;
use crate::core::event::{ClientToken, ComparisonResult, ErasureTask, Install, LostValueConsequence};
use crate::core::input::Input;
use crate::core::node::Node;
use crate::core::node::admission::{ClientWrite, Obstacle, Verdict};
use crate::core::node::turn::MemberCore;
use crate::core::raft::message::PeerMessage;
use crate::history::index::ChangeIndex;
use crate::history::progress::LogProgress;
use crate::metrics::{self, ComparisonKind, LoopStep, Metrics, nanos};
use crate::shell::host::clock::{self, Anchor};
use crate::shell::host::ending::die;
use crate::shell::host::executor;
use crate::shell::host::notify::Notify;
use crate::shell::memory::limits::MemoryLimits;

/// The token for a proposal whose answer isn't needed. It belongs to no connection.
pub const NO_CLIENT: ClientToken = ClientToken { slot: u32::MAX, generation: 0, seq: 0 };

/// Turns that apply entries and take longer than this are logged, as in etcd.
const SLOW_APPLY: Duration = Duration::from_millis(100);

/// This member's information about the leader.
pub struct Leadership {
    /// When this member learned of the current leader.
    pub since: Cell<UnixNanos>,
    /// When this member was last elected.
    pub elected: Cell<Option<Instant>>,
    /// When the last leader was lost. `None` while there is a leader, and before the first one.
    pub lost: Cell<Option<Instant>>,
    pub election_timeout: Duration,
}

/// Events that other tasks wait for.
#[derive(Default)]
pub struct Signals {
    /// The cluster knows the name and the client URLs of this member.
    pub published: Notify,
    /// The handover of leadership before a stop has succeeded, has timed out, or wasn't needed.
    pub not_leading: Notify,
    /// This member was removed from the cluster, and the other members don't need it any more.
    pub may_leave: Notify,
    /// The file `tail-cut`, which notes that the log may lack entries, is obsolete.
    pub note_obsolete: Notify,
    /// The state of this member differs from that of the majority.
    pub state_differs: Notify,
    /// [`LocalMember::erasure_task`] was set.
    pub erasure_task: Notify,
}

/// Snapshots that the node wants to be written or installed.
#[derive(Default)]
pub struct SnapshotWork {
    /// The node has started to capture its state.
    pub capture_begun: Notify,
    /// The snapshot to install next.
    pub install: Cell<Option<Install>>,
    /// `install` was set.
    pub install_wanted: Notify,
}

/// The node of this process with its log, queues and limits.
pub struct LocalMember {
    pub node: RefCell<Node>,
    /// Detects panics in tasks of connections while they changed the node.
    pub poison: Poison,
    /// How often the state has begun to differ. Each time, the calls in progress end.
    pub differences: Cell<u64>,
    pub disk: Disk,
    pub peers: Peers,
    pub memory: MemoryLimits,
    /// The values that are not in memory.
    pub values: Rc<ValueFiles>,
    pub metrics: Rc<Metrics>,
    pub clock: Anchor,
    pub leadership: Leadership,
    pub signals: Signals,
    pub snapshots: SnapshotWork,
    pub outbox: ClientOutbox,
    pub changes: ChangeLog,
    pub full_prefixes: FullPrefixes,
    /// Whether this member was removed from the cluster. It then serves no clients, but takes part in raft while other
    /// members need it.
    pub is_removed: Cell<bool>,
    /// The entry after which the state of this member last differed from that of the majority, or zero.
    pub differed_at: Cell<RaftIndex>,
    /// The applied entries, for other threads.
    pub applied: Arc<LogProgress>,
    /// The keys that these entries have changed.
    pub index: Arc<ChangeIndex>,
    pub index_thread: IndexThread,
    /// The next task in the erasure that this entry has begun.
    pub erasure_task: Cell<Option<(RaftIndex, ErasureTask)>>,
    wake: Notify,
    effects: RefCell<Effects>,
}

impl LocalMember {
    #[must_use]
    pub fn new(
        mut node: Node,
        disk: Disk,
        values: Rc<ValueFiles>,
        memory: MemoryLimits,
        election_timeout: Duration,
    ) -> Rc<Self> {
        node.set_raft_log(elections::log_raft);

        let clock = Anchor::default();
        let since = Cell::new(clock.begun.1);
        Rc::new(Self {
            index: index::create(&mut node, &disk),
            index_thread: IndexThread::default(),
            outbox: ClientOutbox::new(&node),
            node: RefCell::new(node),
            poison: Poison::default(),
            differences: Cell::new(0),
            disk,
            peers: Peers::default(),
            memory,
            values,
            metrics: Rc::default(),
            clock,
            leadership: Leadership { since, elected: Cell::default(), lost: Cell::default(), election_timeout },
            signals: Signals::default(),
            snapshots: SnapshotWork::default(),
            changes: ChangeLog::default(),
            full_prefixes: FullPrefixes::default(),
            is_removed: Cell::new(false),
            differed_at: Cell::new(RaftIndex::ZERO),
            applied: Arc::default(),
            erasure_task: Cell::default(),
            wake: Notify::default(),
            effects: RefCell::default(),
        })
    }

    /// Passes messages of other members to the node.
    pub fn receive(&self, messages: impl Iterator<Item = PeerMessage>) {
        let now = clock::now();
        let mut node = self.node.borrow_mut();
        self.disk.change(|log| {
            for message in messages.filter(|message| log.admit_message(message)) {
                self.poison.during(|| node.handle_input(Input::Peer(message), now));
            }
        });
        drop(node);
        self.wake.notify();
    }

    /// Passes an input to the node, and requests a turn.
    pub fn input(&self, input: Input<'_>) {
        self.input_at(input, clock::now());
    }

    /// Like [`Self::input`], for an input that has arrived at `now`.
    pub fn input_at(&self, input: Input<'_>, now: UnixNanos) {
        self.poison.during(|| self.node.borrow_mut().handle_input(input, now));
        self.wake.notify();
    }

    /// Calls [`Node::admit_write`], and counts rejections. After [`Obstacle::Later`], the connection with this slot and generation is
    /// notified when the check can be repeated.
    #[inline]
    pub fn admit_write(&self, connection: (u32, u32), write: ClientWrite<'_>, bytes: usize) -> Verdict {
        let verdict = self.node.borrow().admit_write(&mut self.disk.log.borrow_mut(), write, bytes);
        match verdict {
            Ok(()) => {}
            Err(Obstacle::Later) => {
                self.outbox.recheck_later(connection);
                // A write that waits for the log changes the plan.
                self.disk.change(|_| ());
            }
            Err(obstacle) => {
                if let Obstacle::PrefixFull(position) = obstacle {
                    self.full_prefixes.log(&self.node.borrow(), position);
                }
                let is_quota = matches!(obstacle, Obstacle::OverQuota | Obstacle::PrefixFull(_));
                self.metrics.write_rejected(is_quota, obstacle == Obstacle::Overload);
            }
        }
        verdict
    }

    /// Proposes the write of a client that has arrived at `now`. `client` is stored in the log entry to identify the
    /// client.
    pub fn propose(&self, token: ClientToken, command: Command<'_>, client: Bytes, now: UnixNanos) {
        self.poison.during(|| {
            let mut node = self.node.borrow_mut();
            node.handle_input(Input::Sender { client }, now);
            node.handle_input(Input::Propose { token, command }, now);
        });
        self.wake.notify();
    }

    /// Checks again whether waiting proposals of other members and waiting requests of clients can continue, because there may
    /// be space for them.
    pub fn retry_waiting(&self) {
        self.wake.notify();
        self.outbox.wake_all();
    }

    /// The time after which a write fails.
    pub fn request_timeout(&self) -> Duration {
        let node = self.node.borrow();
        node.config().heartbeat.saturating_mul(u32::try_from(node.config().request_timeout_ticks).unwrap_or(u32::MAX))
    }

    /// Tells the node that messages to a member can't be sent.
    pub fn report_unreachable(&self, member: MemberId) {
        self.node.borrow_mut().handle_input(Input::PeerUnreachable { member }, clock::now());
    }

    fn with_core<T>(&self, log: &mut LogManager<FsMedium>, work: impl FnOnce(&mut MemberCore<'_, FsMedium>) -> T) -> T {
        let (node, files) = (&mut *self.node.borrow_mut(), &mut *self.values.files.borrow_mut());
        let result = work(&mut MemberCore { node, log, files, now: clock::now() });
        if files.has_work() {
            self.values.place_wanted.notify();
        }
        result
    }

    /// Reports an event to the node and the managers of the disk, and requests a turn.
    pub fn change<T>(&self, change: impl FnOnce(&mut MemberCore<'_, FsMedium>) -> T) -> T {
        self.wake.notify();
        self.disk.change(|log| self.with_core(log, change))
    }

    /// Runs a turn of the node. Never waits.
    pub fn turn(&self) {
        let begun = clock::monotonic();
        // This turn is the requested one, whichever task runs it.
        self.wake.take();

        let mut effects = self.effects.borrow_mut();
        effects.clear();

        let applied_before = self.node.borrow().applied();
        self.with_core(&mut self.disk.log.borrow_mut(), |core| {
            core.node.store_mut().set_owed(self.outbox.events());
            core.node.handle_input(Input::Uptime(self.clock.uptime(begun)), core.now);
            core.start_turn(&mut effects);
        });

        let node = self.node.borrow();
        let newly_applied = node.applied().get() - applied_before.get();
        self.memory.warnings.update(&node);
        self.disk.is_log_long.set(node.is_log_long());

        let (applied, erasure) = (node.applied(), node.erasure());
        self.applied.set_erased(erasure.until(), erasure.entry(), erasure.is_pending_on(node.config().id));

        self.outbox.update(&node);
        drop(node);

        if let Some(message) = effects.fatal.take() {
            die(&message);
        }

        // Before the append, so that the network works at the same time as the disk.
        if !effects.messages.is_empty() {
            self.peers.send(&mut effects.messages, &self.metrics);
            self.peers.take_unreachable(|member| self.report_unreachable(member));
        }

        let mut entries = 0;
        if !effects.appends.is_empty() {
            let writing = clock::monotonic();
            for append in effects.appends.drain(..) {
                entries += append.entry_count() as u64;
                if let Err(error) = self.disk.append(&append) {
                    die(&error.to_string());
                }
            }
            self.metrics.wal_write.observe(nanos(writing.elapsed()));
        }

        // Only durable entries are applied, so other threads find all of them in the files of the log.
        self.index_thread.add_notes(&self.index, &mut self.node.borrow_mut(), &self.disk);
        self.applied.set_applied(applied);

        let (has_room, has_read) =
            self.disk.change(|log| self.with_core(log, |core| (core.finish_turn(&effects), core.has_log_read())));
        if has_room {
            self.retry_waiting();
        }
        if has_read {
            self.disk.read_wanted.notify();
        }
        self.disk.request_sync();
        if entries > 0 {
            self.metrics.batch_entries.observe(entries);
        }

        self.outbox.add(&mut effects);
        if let Some(install) = effects.install.take() {
            self.snapshots.install.set(Some(install));
            self.snapshots.install_wanted.notify();
        }
        if effects.snapshot_begun {
            self.snapshots.capture_begun.notify();
        }
        self.values.request(&mut effects);
        self.peers.send_values(effects.value_requests.drain(..));
        for notice in effects.notices.drain(..) {
            self.report_notice(&notice);
        }

        if self.node.borrow().has_more_to_do() {
            self.wake.notify();
        }

        let took = begun.elapsed();
        self.metrics.step(LoopStep::Turn, took);
        // If nothing was applied, the turn was interrupted or waited for a page of memory, but no request was slow.
        if took > SLOW_APPLY && newly_applied > 0 {
            metrics::add(&self.metrics.slow_applies, 1);
            let entries = newly_applied;
            tracing::warn!(?took, "expected-duration" = ?SLOW_APPLY, entries, "apply request took too long");
        }
    }

    /// Logs a notice of the node, and wakes the task that waits for it.
    pub fn report_notice(&self, notice: &Notice) {
        match notice {
            Notice::BecameLeader { term } => {
                self.leadership.elected.set(Some(clock::monotonic()));
                tracing::info!(%term, "became leader");
            }
            Notice::Campaigning(cause) => elections::log_campaign(&self.node.borrow(), *cause),
            Notice::Departing { why, to } => elections::log_departure(&self.node.borrow(), *why, *to),
            Notice::LeaderChanged { leader, term } => {
                let has_leader = *leader != MemberId::default();
                self.leadership.lost.set((!has_leader).then(clock::monotonic));
                if has_leader {
                    self.leadership.since.set(clock::now());
                    metrics::add(&self.metrics.leader_changes, 1);
                }
                tracing::info!(%leader, %term, "leader changed");
            }
            Notice::Published => {
                let node = self.node.borrow();
                let config = node.config();
                // In etcd, this message comes from the package `etcdserver`.
                tracing::info!(
                    target: "ringd::shell",
                    "published {{Name:{} ClientURLs:[{}]}} to cluster {}",
                    config.name,
                    config.client_urls.join(" "),
                    config.cluster
                );
                self.signals.published.notify();
            }
            Notice::ClusterVersion(stored) => {
                let (version, is_downgraded) = cluster_version::read(stored);
                if is_downgraded {
                    tracing::warn!("the cluster was downgraded: it reports version {version}, and works as before");
                } else {
                    tracing::info!("set the initial cluster version to {version}");
                    tracing::info!("enabled capabilities for version {version}");
                }
            }
            Notice::FormatLevel(level) => {
                tracing::info!("all members support format level {level}, which older versions of ringd cannot read");
            }
            Notice::RootsSeparated => tracing::warn!(
                "the password of root has changed in only one API, because that API has no authentication or a member has an \
                 older version; the old password is still valid in the other API: change it there, too"
            ),
            Notice::LearnerPromoted => {
                metrics::add(&self.metrics.learner_promotions, u64::from(self.node.borrow().is_leader()));
            }
            Notice::MembershipChanged => self.peers.changed.notify(),
            Notice::Changed { index, data, client } => {
                self.changes.log_entry(&self.node.borrow(), *index, data, client)
            }
            Notice::MemberChanged { index, change, proposal, client } => {
                changes::log_member_change(&self.node.borrow(), *index, change, *proposal, client);
            }
            Notice::PermissionsChanged => self.outbox.wake_all(),
            Notice::Removed => {
                self.is_removed.set(true);
                self.outbox.wake_all();
                tracing::error!("the member has been permanently removed from the cluster");
                tracing::info!(
                    "the cause is `member remove`, or --force-new-cluster on another member, which may lack writes that this \
                     one has. To join again, add a new member with the same peer URL, and start this one. If it was \
                     removed in a trial, or has --ringd-rejoin=false, first move its data directory aside"
                );
            }
            Notice::CanStop => self.signals.may_leave.notify(),
            Notice::NotLeading => self.signals.not_leading.notify(),
            Notice::TailCutFileObsolete => self.signals.note_obsolete.notify(),
            Notice::TransferringLeadership { to, stalled_ms } => {
                metrics::add(&self.metrics.slow_handovers, 1);
                slowness::log_handover(&self.node.borrow(), *to, *stalled_ms);
            }
            Notice::MemberSlow(delay) => slowness::log_slow(&self.node.borrow(), delay),
            Notice::AcknowledgesLate { member, after } => slowness::log_late(&self.node.borrow(), *member, *after),
            Notice::MemberRecovered { member } => slowness::log_recovery(&self.node.borrow(), *member),
            Notice::AvailabilityChanged(state) => {
                slowness::log_availability(*state);
                self.outbox.wake_all();
            }
            Notice::SnapshotInstalled { index } => {
                tracing::info!(%index, "installed a snapshot from the leader");
                // Notes from a state that has differed may be wrong.
                if self.differed_at.get() > RaftIndex::ZERO {
                    self.index.discard_before(index.next());
                }
            }
            Notice::ValueLost { index, version, consequence } => {
                let consequence = match consequence {
                    LostValueConsequence::Applied => "the entry was applied without it",
                    LostValueConsequence::Skipped => "the entry has no effect",
                    LostValueConsequence::Blocked => {
                        "this member applies no further entries until it gets the value or a snapshot from the other members. \
                         operating.md in the manual describes what to do if they are lost for good"
                    }
                };
                tracing::error!("the entry at raft index {index} needs the damaged value of {version}; {consequence}");
            }
            Notice::StatesCompared { index, result } => self.report_comparison(*index, result),
            Notice::StateDiffers { index } => {
                tracing::error!(
                    "the state of this member differs from that of the majority at raft index {index}; the member serves no \
                     clients until it has kept its files for inspection and loaded a snapshot from the leader"
                );
                metrics::add(&self.metrics.state_differences, 1);
                self.differences.update(|count| count + 1);
                self.differed_at.set(*index);
                self.outbox.wake_all();
                self.signals.state_differs.notify();
            }
            Notice::Erasure { entry, task } => {
                self.erasure_task.set(Some((*entry, *task)));
                self.signals.erasure_task.notify();
            }
            Notice::ValueRestored { version, from } => {
                tracing::warn!("restored the damaged value of {version} from member {from}");
            }
            Notice::MessageRefused { from, why } => {
                tracing::warn!("ignored an invalid raft message from peer {from}: {why}");
            }
            Notice::ProposalsDropped { count } => tracing::warn!(
                count,
                "dropped writes of other members, because this member doesn't lead or its log has no room; their clients time \
                 out. Members repeat such writes when all run this version, and after a takeover from etcd"
            ),
            Notice::SnapshotStarted { index } => tracing::info!(%index, "snapshot begins"),
            Notice::StageChanged(stage) => {
                log_stage(*stage);
                self.peers.changed.notify();
                self.outbox.wake_all();
            }
            Notice::AutoCompaction { revision } => tracing::info!("auto-compaction at revision {revision}"),
            Notice::EtcdNotFollowed(why) => tracing::error!("{why}"),
            Notice::SnapshotWithheld { member } => tracing::warn!(
                "member {member} needs a snapshot, which this member doesn't send, because its data differs from etcd's; \
                 start etcd on this member again"
            ),
        }
    }

    fn report_comparison(&self, index: RaftIndex, result: &ComparisonResult) {
        let list = |ids: &[MemberId]| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let kind = match result {
            ComparisonResult::Equal => {
                tracing::info!("the compared members have equal states at raft index {index}");
                ComparisonKind::Equal
            }
            ComparisonResult::Minority(members) => {
                tracing::error!(
                    "these members differ from the majority at raft index {index}, and load a snapshot from the leader: {}",
                    list(members)
                );
                ComparisonKind::Minority
            }
            ComparisonResult::NoMajority => {
                let node = self.node.borrow();
                let is_voter = |id: &MemberId| node.members().learners().all(|learner| learner != *id);
                let voters: Vec<_> = node.members().iter().map(|member| member.id).filter(is_voter).collect();
                tracing::error!(
                    "the states of the members {} differ at raft index {index}, and none has a majority; the leader raises the \
                     alarm CORRUPT. operating.md in the manual describes what to do",
                    list(&voters)
                );
                ComparisonKind::NoMajority
            }
            ComparisonResult::Incomplete if self.node.borrow().has_unresolved_difference() => {
                tracing::error!(
                    "members differ at raft index {index}, and those that took no part decide which state is right; start them, \
                     because clients may read wrong data until then. The comparison is repeated"
                );
                ComparisonKind::Incomplete
            }
            ComparisonResult::Incomplete => {
                tracing::info!("too few members took part in the comparison of their states at raft index {index}");
                ComparisonKind::Incomplete
            }
        };
        metrics::add(&self.metrics.comparisons[kind as usize], 1);
    }
}

fn log_stage(stage: Stage) {
    match stage {
        Stage::Differs => tracing::error!(
            stage = stage.name(),
            "the data of this member differs from etcd's; it keeps voting, but serves no clients and won't take over. Stop \
             ringd, and start etcd again on this member"
        ),
        Stage::TakenOver => tracing::info!(
            stage = stage.name(),
            "ringd has taken over from etcd, and the way back is closed; start ringd on all members that still have etcd"
        ),
        // A trial begins with the start, except on a member that joins later and applies the old entries.
        Stage::Ordinary | Stage::Trial => {}
    }
}

/// Runs a turn whenever there is input.
pub async fn drive(member: Rc<LocalMember>) {
    loop {
        member.wake.wait().await;
        member.turn();
        if member.node.borrow().has_more_to_do() {
            // The rest follows in further turns, so that other tasks can run in between.
            executor::yield_now().await;
        }
    }
}

/// Whether this member leads other members.
fn sends_heartbeats(node: &Node) -> bool {
    node.is_leader() && node.members().iter().any(|member| member.id != node.config().id)
}

/// Ticks the node once per heartbeat interval.
pub async fn tick(member: Rc<LocalMember>, interval: Duration) {
    let mut last = clock::monotonic();
    loop {
        Timer::new(interval).await;
        let late = std::mem::replace(&mut last, clock::monotonic()).elapsed().saturating_sub(interval);
        if late > interval && sends_heartbeats(&member.node.borrow()) {
            metrics::add(&member.metrics.late_heartbeats, 1);
            tracing::warn!(
                "heartbeat-interval" = ?interval,
                "expected-duration" = ?2 * interval,
                "exceeded-duration" = ?late - interval,
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
        member.metrics.tick(member.clock.begun.0.elapsed());
        member.clock.tick();
        if let Some(since) = member.disk.syncing_since() {
            let for_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
            member.node.borrow_mut().handle_input(Input::DiskStalled { for_ms }, clock::now());
        }
        if !late.is_zero() {
            member.node.borrow_mut().handle_input(Input::TickDelayed { by: late }, clock::now());
        }
        if member.values.files.borrow().has_replaced() {
            member.values.place_wanted.notify();
        }
        member.input(Input::PeersAbsent { members: member.peers.absent() });
        member.input(Input::Tick);
    }
}
