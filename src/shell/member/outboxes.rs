//! The other members of the cluster: their URLs, connection state, and queues of outgoing messages.
//!
//! `src/shell/peers` maintains the list of members and sends the queued messages.
//!
//! Invariants:
//! 1. The messages of a turn are encoded and queued before the turn's append, so that they are sent while the disk is
//!    busy.
//! 2. A queue that has reached [`QUEUE_BYTES_MAX`] accepts no further messages. If the queue is full or the member is
//!    not connected, a message is dropped and the member is reported as unreachable. raft repeats important messages.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::ids::{MemberId, RaftIndex};

use crate::config::url::Url;
use crate::core::cluster::membership::{Connection, MemberChange, Membership};
use crate::core::cluster::silence::Silence;
use crate::core::disk::repair::ValueMessage;
use crate::core::node::Node;
use crate::core::raft::message::PeerMessage;
use crate::metrics::{self, PeerMetrics};
use crate::shell::host::clock;
use crate::shell::host::notify::Notify;
use crate::shell::net::stream::Stream;
use crate::wire::etcd::stream::push_message;
use crate::wire::peer_frame::{MessageClass, MessageTooLong, Outbox, addressee, classify};

/// A queue of this size is full. The last message may exceed the limit.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Maximum number of appends in flight whose round-trip time is measured.
const TIMED_MAX: usize = 1024;
/// A member counts as healthy for membership changes after it was connected for this time, as in etcd.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// The state of the link to a member that runs etcd.
#[derive(Default)]
pub struct EtcdLink {
    /// The version of etcd, while the link exists.
    pub version: RefCell<Option<String>>,
    /// Messages that wait to be sent, in etcd's encoding.
    pub queue: RefCell<Vec<u8>>,
    /// The stream `message` that etcd has requested, until the sending task takes it.
    pub message_stream: Cell<Option<Stream>>,
    /// The same for the stream `msgapp`.
    pub append_stream: Cell<Option<Stream>>,
}

impl EtcdLink {
    pub fn clear(&self) {
        self.version.take();
        self.queue.take();
        self.message_stream.take();
        self.append_stream.take();
    }
}

/// Another member, with its addresses and waiting messages.
pub struct Peer {
    pub id: MemberId,
    urls: RefCell<Vec<Url>>,
    /// Messages that wait to be sent.
    pub outbox: RefCell<Outbox>,
    /// Replaces `outbox` while the member runs etcd.
    pub etcd: EtcdLink,
    /// Wakes the sending task: there are messages, or the stream has ended.
    pub wake: Notify,
    /// The time at which the current stream was established.
    connected: Cell<Option<Instant>>,
    /// The process at the other end of that stream, if its version says so.
    pub process: Cell<Option<u64>>,
    /// Whether the last attempt to connect has reached a member of another cluster or history.
    pub is_foreign: Cell<bool>,
    /// How often in a row the member has answered that it reaches another process at this member's peer URL.
    pub copy_objections: Cell<u32>,
    pub silence: Cell<Silence>,
    /// The stream has been silent for so long that it may be dead.
    pub suspected: Notify,
    /// Whether the member has left the cluster, so that its tasks end.
    pub gone: Cell<bool>,
    pub metrics: Rc<PeerMetrics>,
    /// Appends in flight with the time of sending, oldest first.
    timed: RefCell<VecDeque<(RaftIndex, Instant)>>,
}

impl Peer {
    /// Creates a member without a connection.
    #[must_use]
    pub fn new(id: MemberId, urls: Vec<Url>) -> Self {
        Self {
            id,
            urls: RefCell::new(urls),
            outbox: RefCell::default(),
            etcd: EtcdLink::default(),
            wake: Notify::default(),
            connected: Cell::default(),
            process: Cell::default(),
            is_foreign: Cell::default(),
            copy_objections: Cell::default(),
            silence: Cell::default(),
            suspected: Notify::default(),
            gone: Cell::default(),
            metrics: Rc::new(PeerMetrics::new(id.to_string())),
            timed: RefCell::default(),
        }
    }

    /// The URL for a connection attempt. The attempts rotate through all URLs of the member.
    #[must_use]
    pub fn url(&self, number_of_try: usize) -> Option<Url> {
        let urls = self.urls.borrow();
        urls.get(number_of_try % urls.len().max(1)).cloned()
    }

    /// All peer URLs of the member.
    pub fn urls(&self) -> Vec<Url> {
        self.urls.borrow().clone()
    }

    pub fn set_urls(&self, urls: Vec<Url>) {
        *self.urls.borrow_mut() = urls;
    }

    pub fn is_connected(&self) -> bool {
        self.connected.get().is_some()
    }

    /// Whether the member is connected, and runs etcd.
    pub fn runs_etcd(&self) -> bool {
        self.etcd.version.borrow().is_some()
    }

    pub fn set_connected(&self, connected: bool) {
        self.connected.set(connected.then(clock::monotonic));
        self.metrics.active.set(connected);
        self.silence.take();
        self.outbox.borrow_mut().clear();
        self.timed.borrow_mut().clear();
    }

    /// Tells the member the capacity of this member's memory, if it is connected and its version knows the frame.
    pub fn announce_capacity(&self, node: &Node) {
        if let Some(bytes) = node.capacity_for(self.id).filter(|_| self.is_connected()) {
            self.outbox.borrow_mut().push_capacity(bytes);
            self.wake.notify();
        }
    }

    /// Queues a message. Returns false if the member isn't connected or its queue is full.
    fn queue(&self, message: &PeerMessage, now: Instant) -> bool {
        let mut outbox = self.outbox.borrow_mut();
        let mut for_etcd = self.etcd.queue.borrow_mut();
        let is_accepted = self.is_connected() && outbox.len() + for_etcd.len() < QUEUE_BYTES_MAX;
        if !is_accepted {
            metrics::add(&self.metrics.sent_failures, 1);
            self.metrics.latency.borrow_mut().fail += 1;
            return false;
        }
        if self.runs_etcd() {
            // The node may have created the message before it learned that the member runs etcd.
            if push_message(&mut for_etcd, message).is_err() {
                return false;
            }
        } else if let Err(error @ MessageTooLong(_)) = outbox.push(message) {
            tracing::warn!(peer = %self.id, "{error}; it is dropped");
            metrics::add(&self.metrics.sent_failures, 1);
            return true;
        }
        if let MessageClass::Append { last } = classify(message) {
            let mut timed = self.timed.borrow_mut();
            if timed.len() < TIMED_MAX {
                timed.push_back((last, now));
            }
        }
        self.wake.notify();
        true
    }

    /// Records the round-trip time of appends up to this entry, which the member has acknowledged.
    pub fn acknowledged(&self, upto: RaftIndex, now: Instant) {
        let mut timed = self.timed.borrow_mut();
        while let Some(&(_, sent)) = timed.front().filter(|(last, _)| *last <= upto) {
            timed.pop_front();
            self.metrics.latency.borrow_mut().record_success(now.saturating_duration_since(sent).as_secs_f64() * 1e3);
        }
    }
}

/// The other members of the cluster.
#[derive(Default)]
pub struct Peers {
    book: RefCell<BTreeMap<MemberId, Rc<Peer>>>,
    /// The list of members has changed.
    pub changed: Notify,
    /// Messages that offer a snapshot, which has to be sent with them.
    pub snapshots: RefCell<Vec<PeerMessage>>,
    /// `snapshots` is not empty.
    pub snapshots_wanted: Notify,
    /// Whether any other member has a stream to this one.
    pub has_incoming: Cell<bool>,
    unreachable: RefCell<Vec<MemberId>>,
}

impl Peers {
    /// All other members, sorted by identifier.
    pub fn all(&self) -> Vec<Rc<Peer>> {
        self.book.borrow().values().cloned().collect()
    }

    /// Adds a member to the address book.
    pub fn enter(&self, peer: &Rc<Peer>) {
        self.book.borrow_mut().insert(peer.id, Rc::clone(peer));
    }

    /// Removes a member from the address book.
    pub fn strike(&self, id: MemberId) -> Option<Rc<Peer>> {
        self.book.borrow_mut().remove(&id)
    }

    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<Rc<Peer>> {
        self.book.borrow().get(&id).cloned()
    }

    /// Whether messages of any other member can arrive. This member pulls those of etcd.
    pub fn can_receive(&self) -> bool {
        self.has_incoming.get() || self.book.borrow().values().any(|peer| peer.runs_etcd())
    }

    /// The lowest release among the connected members that run etcd.
    pub fn lowest_release(&self) -> Option<EtcdRelease> {
        self.book.borrow().values().filter_map(|peer| EtcdRelease::parse(peer.etcd.version.borrow().as_ref()?)).min()
    }

    /// Number of connected members, and of all other members.
    pub fn reached(&self) -> (usize, usize) {
        let book = self.book.borrow();
        (book.values().filter(|peer| peer.is_connected()).count(), book.len())
    }

    /// Calls [`Membership::check_connections`] with the current connections.
    ///
    /// # Errors
    /// The members that haven't been connected for [`HEALTHY_AFTER`].
    pub fn check_health(
        &self,
        members: &Membership,
        own: MemberId,
        change: &MemberChange,
    ) -> Result<(), Vec<MemberId>> {
        members.check_connections(change, |id| match self.get(id).and_then(|peer| peer.connected.get()) {
            _ if id == own => Connection::Steady,
            Some(since) if since.elapsed() >= HEALTHY_AFTER => Connection::Steady,
            Some(_) => Connection::Recent,
            None => Connection::Missing,
        })
    }

    /// Whether the members that a write needs were connected all the time since `begun`: the leader, or enough members
    /// for a quorum if this member leads. Returns true if there is no leader.
    #[must_use]
    pub fn were_reached_since(&self, begun: Instant, node: &Node) -> bool {
        let (leader, own) = (node.leader(), node.config().id);
        let book = self.book.borrow();
        let was_reached = |id: MemberId| {
            let since = book.get(&id).and_then(|peer| peer.connected.get());
            id == own || since.is_some_and(|since| since < begun)
        };
        if leader == own {
            let voters = node.configuration().0;
            voters.iter().filter(|&&id| was_reached(id)).count() > voters.len() / 2
        } else {
            leader == MemberId::default() || was_reached(leader)
        }
    }

    /// The members without a connection.
    pub fn missing(&self) -> Vec<MemberId> {
        self.book.borrow().values().filter(|peer| !peer.is_connected()).map(|peer| peer.id).collect()
    }

    /// The members without a connection, and those that have stopped answering probes.
    pub fn absent(&self) -> Vec<MemberId> {
        const SILENCE_MAX: Duration = Duration::from_secs(2);

        let is_absent = |peer: &Peer| !peer.is_connected() || peer.silence.get().duration() > SILENCE_MAX;
        self.book.borrow().values().filter(|peer| is_absent(peer)).map(|peer| peer.id).collect()
    }

    /// Queues the messages of a turn. Members that can't receive them are reported by [`Peers::take_unreachable`].
    pub fn send(&self, messages: &mut Vec<PeerMessage>, counters: &metrics::Metrics) {
        let book = self.book.borrow();
        let mut unreachable = self.unreachable.borrow_mut();
        let now = clock::monotonic();
        for message in messages.drain(..) {
            let to = addressee(&message);
            match classify(&message) {
                MessageClass::Snapshot { .. } => {
                    self.snapshots.borrow_mut().push(message);
                    self.snapshots_wanted.notify();
                    continue;
                }
                MessageClass::Append { .. } => metrics::add(&counters.appends_sent, 1),
                _ => {}
            }
            let queued = book.get(&to).is_some_and(|peer| peer.queue(&message, now));
            if !queued && !unreachable.contains(&to) {
                unreachable.push(to);
            }
        }
    }

    /// Queues messages about damaged values. Messages that can't be sent are dropped, because requests are repeated.
    pub fn send_values(&self, messages: impl Iterator<Item = ValueMessage>) {
        for message in messages {
            if let Some(peer) = self.get(message.peer).filter(|peer| peer.is_connected() && !peer.runs_etcd()) {
                let mut outbox = peer.outbox.borrow_mut();
                if outbox.len() < QUEUE_BYTES_MAX && outbox.push_value(&message).is_ok() {
                    peer.wake.notify();
                }
            }
        }
    }

    /// Calls `report` for each member that could not receive a message since the last call.
    pub fn take_unreachable(&self, report: impl FnMut(MemberId)) {
        self.unreachable.borrow_mut().drain(..).for_each(report);
    }
}
