//! State that all streams between members share.
//!
//! There is at most one incoming stream for messages from each member, and only one snapshot can be received at a time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use bytes::BytesMut;
use ringd_storage::ids::{ClusterId, MemberId};

use crate::config::server::Config;
use crate::core::cluster::silence::Silence;
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::notify::Notify;
use crate::shell::member::driver::LocalMember;
use crate::shell::net::callers::Callers;
use crate::shell::net::stream::Stream;
use crate::shell::net::tls::files::TlsContext;
use crate::shell::net::transfer::poll_receive;
use crate::wire::etcd::http::Refusal;
use crate::wire::peer_frame::PROTOCOL_VERSION;
use crate::wire::peer_handshake::HandshakeVerdict;
use crate::wire::peer_proof::PeerSecret;

/// Maximum number of members in the address book that are not in the member list. Also limits the rejected members and
/// the other clusters that are remembered and logged.
pub const UNCONFIRMED_MAX: usize = 16;

/// A stream for messages that another member has opened.
pub struct IncomingStream {
    pub from: MemberId,
    /// Wakes the task of the stream, for example after `over` was set.
    pub wake: Notify,
    pub silence: Cell<Silence>,
    /// Whether the task must close the stream: the member has opened a newer one, was removed or is silent, or this process
    /// is stopping.
    pub over: Cell<bool>,
}

/// The state that all streams between members share.
pub struct PeerStreams {
    pub member: Rc<LocalMember>,
    /// Serves the connections until their handshake.
    pub front: &'static Frontend,
    /// TLS settings for connections between members.
    pub tls: Rc<TlsContext>,
    /// The secret from `--ringd-peer-secret-file`.
    pub secret: Option<PeerSecret>,
    /// The peer URLs that this member announces until it is in the member list.
    pub own_urls: Vec<String>,
    /// `--initial-cluster-token`
    pub cluster_token: String,
    /// False if a start with the same settings would change the cluster.
    pub may_restart: bool,
    /// The callers that may belong to a cluster which this member had before.
    pub callers: Callers,
    pub former_peer_called: Notify,
    pub incoming: RefCell<Vec<Rc<IncomingStream>>>,
    /// Whether a snapshot is being received.
    pub receiving: Cell<bool>,
    /// Whether another snapshot was rejected since the current one began to arrive.
    pub rejects_snapshots: Cell<bool>,
    /// Other clusters whose members have connected, or to which this member has connected. Each is logged once.
    foreign: RefCell<BTreeSet<ClusterId>>,
    /// The last reason why a stream of a member was rejected.
    rejected: RefCell<BTreeMap<MemberId, HandshakeVerdict>>,
    /// The same for members that run etcd.
    refused: RefCell<BTreeMap<MemberId, Refusal>>,
    /// Notified when an unconfirmed member is rejected: one that has no certificate or secret, and is neither in the member
    /// list nor in the address book.
    pub unconfirmed_connected: Notify,
    /// Whether unconfirmed members are accepted, because no known member answers.
    pub accepts_unconfirmed: Cell<bool>,
}

impl PeerStreams {
    #[must_use]
    pub fn new(front: &'static Frontend, tls: Rc<TlsContext>, secret: Option<PeerSecret>, config: &Config) -> Rc<Self> {
        Rc::new(Self {
            member: Rc::clone(&front.member),
            front,
            tls,
            secret,
            own_urls: config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect(),
            cluster_token: config.initial_cluster_token.clone(),
            may_restart: !config.force_new_cluster,
            callers: Callers::default(),
            former_peer_called: Notify::default(),
            incoming: RefCell::default(),
            receiving: Cell::default(),
            rejects_snapshots: Cell::default(),
            foreign: RefCell::default(),
            rejected: RefCell::default(),
            refused: RefCell::default(),
            unconfirmed_connected: Notify::default(),
            accepts_unconfirmed: Cell::default(),
        })
    }

    /// Records the decision about a member's stream. Returns whether to log it: a rejection for a new reason, or an
    /// acceptance after a rejection. Returns false for further members while [`UNCONFIRMED_MAX`] rejections are recorded.
    pub fn record_verdict(&self, from: MemberId, verdict: &HandshakeVerdict) -> bool {
        let mut rejected = self.rejected.borrow_mut();
        if *verdict == HandshakeVerdict::Accepted {
            return rejected.remove(&from).is_some();
        }
        let is_known = rejected.contains_key(&from);
        (is_known || rejected.len() < UNCONFIRMED_MAX)
            && rejected.insert(from, verdict.clone()).as_ref() != Some(verdict)
    }

    /// Like [`Self::record_verdict`], for a request of a member that runs etcd.
    pub fn record_refusal(&self, from: MemberId, refusal: &Refusal) -> bool {
        let mut refused = self.refused.borrow_mut();
        (refused.contains_key(&from) || refused.len() < UNCONFIRMED_MAX)
            && refused.insert(from, refusal.clone()).as_ref() != Some(refusal)
    }

    pub fn has_incoming(&self, from: MemberId) -> bool {
        self.incoming.borrow().iter().any(|stream| stream.from == from)
    }

    /// Closes the streams that a member has opened.
    pub fn close_incoming(&self, from: MemberId) {
        for stream in self.incoming.borrow().iter().filter(|stream| stream.from == from) {
            stream.over.set(true);
            stream.wake.notify();
        }
    }

    /// Registers a stream, and closes older streams of the same member.
    pub fn arrived(&self, from: MemberId) -> Rc<IncomingStream> {
        self.close_incoming(from);
        let (wake, silence, over) = Default::default();
        let stream = Rc::new(IncomingStream { from, wake, silence, over });
        self.incoming.borrow_mut().push(Rc::clone(&stream));
        self.member.peers.has_incoming.set(true);
        stream
    }

    /// Removes a stream that has ended.
    pub fn left(&self, stream: &Rc<IncomingStream>) {
        let mut incoming = self.incoming.borrow_mut();
        incoming.retain(|other| !Rc::ptr_eq(other, stream));
        self.member.peers.has_incoming.set(!incoming.is_empty());

        // The next attempt to connect shows whether the member is gone.
        if let Some(peer) = self.member.peers.get(stream.from) {
            peer.wake.notify();
        }
    }

    /// Closes all streams when the process stops.
    pub fn close_all(&self) {
        for stream in self.incoming.borrow().iter() {
            stream.over.set(true);
            stream.wake.notify();
        }
        for peer in self.member.peers.all() {
            peer.gone.set(true);
            peer.wake.notify();
        }
    }
}

/// Logs that a member belongs to another cluster, and what to do. Members retry continually, so this is logged once per
/// cluster.
pub fn log_foreign_member(streams: &PeerStreams, member: MemberId, theirs: ClusterId) {
    let mut foreign = streams.foreign.borrow_mut();
    if foreign.len() >= UNCONFIRMED_MAX || !foreign.insert(theirs) {
        return;
    }
    let node = streams.member.node.borrow();
    let advice = if node.standing(member).past_bootstrap {
        "it was started as a member of another cluster, or restored from another snapshot or backup. If it was added to this \
         cluster, move its data directory aside, and start it with --initial-cluster-state existing. If it was restored, \
         restore it from the same snapshot and with the same --bump-revision as this member"
    } else if node.mvcc().revision().get() > 1 {
        "this member was restored from a snapshot, and the peer was not restored from the same file with the same \
         --initial-cluster, --initial-cluster-token and --bump-revision. Choose one snapshot (`ringctl snapshot status` prints \
         the revision), move the data directories of the members that differ aside, and restore that file on them"
    } else {
        "this member has founded a cluster of its own, which has no keys yet. If it was added to the cluster of the peer, \
         stop it, move its data directory aside, and start it with --initial-cluster-state existing. If both should found a \
         cluster together, --initial-cluster and --initial-cluster-token must be the same, and after a restore also the \
         snapshot file"
    };
    let own = node.config().cluster;
    tracing::warn!("cluster ID mismatch (got {theirs} want {own}) with peer {member}: {advice}");
}

/// Explains why a member that uses the version `theirs` of the protocol and this member can't connect.
pub fn describe_other_protocol(theirs: u32) -> String {
    let outdated = if theirs < PROTOCOL_VERSION { "the other member" } else { "this member" };
    format!(
        "it uses version {theirs} of the protocol between members, and this member uses version {PROTOCOL_VERSION}: \
         upgrade {outdated}"
    )
}

/// Waits until data arrives or `wake` is notified. Returns false at the end of the stream.
///
/// # Errors
/// The error of the connection.
pub async fn receive_or_woken(wake: &Notify, stream: &mut Stream, inbox: &mut BytesMut) -> io::Result<bool> {
    let mut woken = pin!(wake.wait());
    poll_fn(|context| match poll_receive(stream, context, |bytes| inbox.extend_from_slice(bytes)) {
        Poll::Ready(read) => Poll::Ready(read.map(|bytes| bytes > 0)),
        Poll::Pending => woken.as_mut().poll(context).map(|()| Ok(true)),
    })
    .await
}
