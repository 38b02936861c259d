//! Virtual time, and the queue of planned events.
//!
//! Events of the same instant happen in the order in which they were planned, so that a seed always gives the same run.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::rc::Rc;

use ringd_core::disk::repair::ValueMessage;
use ringd_core::event::Standing;
use ringd_core::raft::message::PeerMessage;
use ringd_core::v3::KeyValue;
use ringd_storage::ids::MemberId;

use crate::v2_client::V2Response;
use crate::v3_client::V3ClientEvent;

/// Nanoseconds of virtual time since the run began.
pub type Nanos = u64;
pub const MICRO: Nanos = 1_000;
pub const MILLI: Nanos = 1_000_000;
pub const SECOND: Nanos = 1_000_000_000;
pub const HOUR: Nanos = 3600 * SECOND;

/// The index of a host in [`Simulation::hosts`](crate::simulation::Simulation::hosts). A host keeps its index when its
/// member is replaced by a new one.
pub type HostId = u8;
/// How often a host has been started. Events that were planned for an earlier start of the host are ignored.
pub type Incarnation = u32;

/// An event of the simulation. Clients are identified by their index.
///
/// The queue moves events often, so large contents are boxed.
pub enum SimEvent {
    /// A heartbeat interval has passed on the host.
    Tick(HostId, Incarnation),
    Turn(HostId, Incarnation),
    /// The current step of the host's log sync ends.
    SyncStep(HostId, Incarnation),
    /// A piece of the host's background work on log files ends.
    FileWork(HostId, Incarnation),
    /// The host measures its disk.
    CheckDisk(HostId, Incarnation),
    SnapshotStep(HostId, Incarnation),
    /// The next step of merging snapshot layers.
    MergeStep(HostId, Incarnation),
    /// The next step of moving values to snapshot files.
    PlaceStep(HostId, Incarnation),
    /// The disk has read entries that have left the memory.
    ReadLog(HostId, Incarnation),
    /// The disk has read a value that the node needs.
    ReadValue(HostId, Incarnation, Box<KeyValue>),
    /// The disk has read a value that another member needs.
    SendValue(HostId, Incarnation, Box<(MemberId, KeyValue)>),
    /// A message about a damaged value that the host has sent arrives at its receiver.
    DeliverValue(HostId, Box<ValueMessage>),
    /// The host reads all its values, after its disk was damaged.
    CheckValues(HostId, Incarnation),
    /// The next slice of a leader's snapshot is loaded.
    InstallStep(HostId, Incarnation),
    /// A message that the host has sent arrives at its receiver.
    Deliver(HostId, Box<PeerMessage>),
    /// A snapshot arrives at the host.
    DeliverSnapshot(HostId, Box<SnapshotTransfer>),
    /// The host learns whether the member has received its snapshot.
    SnapshotSent(HostId, Incarnation, MemberId, bool),
    /// The host learns that its connection to the member broke.
    Unreachable(HostId, Incarnation, MemberId),
    /// The first host connects to the second one.
    Handshake(HostId, HostId),
    /// The host learns the state of the member's log.
    Standing(HostId, Incarnation, MemberId, Box<Standing>),
    /// A v2 client starts its next request.
    StartRequest(u16),
    /// The request with this number arrives at its host.
    RequestArrives(u16, u32),
    ResponseArrives(u16, u32, Box<V2Response>),
    RequestTimeout(u16, u32),
    /// A v2 watcher connects, or connects again.
    StartWatch(u16),
    V3Client(u16, Box<V3ClientEvent>),
    /// The next fault of a kind, given by its index in [`FAULT_KINDS`](crate::config::FAULT_KINDS).
    Fault(u8),
    Start(HostId),
    /// The link from the first host to the second one works again, unless another cut has replaced the cut with this
    /// number.
    HealLink(HostId, HostId, u32),
    /// The process of a removed member ends.
    Leave(HostId, Incarnation),
    /// A full disk has room again.
    DiskFreed(HostId),
    /// The operator checks the cluster.
    Operate,
    /// The next step of the replacement of etcd.
    Replace,
}

/// A snapshot file on its way to another host.
pub struct SnapshotTransfer {
    pub from: (HostId, Incarnation),
    /// The `MsgSnapshot` that announces the file.
    pub message: PeerMessage,
    pub file_name: String,
    pub bytes: Rc<Vec<u8>>,
}

struct PlannedEvent {
    at: Nanos,
    number: u64,
    event: SimEvent,
}

impl PartialEq for PlannedEvent {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}
impl Eq for PlannedEvent {}
impl PartialOrd for PlannedEvent {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for PlannedEvent {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

#[derive(Default)]
pub struct EventQueue {
    heap: BinaryHeap<Reverse<PlannedEvent>>,
    next_number: u64,
}

impl EventQueue {
    pub fn plan(&mut self, at: Nanos, event: SimEvent) {
        self.next_number += 1;
        self.heap.push(Reverse(PlannedEvent { at, number: self.next_number, event }));
    }

    pub fn retain(&mut self, keeps: impl Fn(&SimEvent) -> bool) {
        self.heap.retain(|planned| keeps(&planned.0.event));
    }

    /// Removes the next event, unless it is planned for later than `until`.
    pub fn pop(&mut self, until: Nanos) -> Option<(Nanos, SimEvent)> {
        if self.heap.peek()?.0.at > until {
            return None;
        }
        self.heap.pop().map(|Reverse(planned)| (planned.at, planned.event))
    }
}
