//! The state machine of etcd's v3 API: versions of keys, transactions, watches, leases, users and roles.
//!
//! | module | content |
//! |---|---|
//! | `request`, `check`, `response` | reading and validation of requests, results and errors |
//! | `write`, `txn`, `range`, `progress` | execution of commands and reads, also in several steps |
//! | `pinned` | long ranges that are read while their response is sent |
//! | `paged_lists` | the number of keys that remain after a page |
//! | `queues` | the keys of locks and elections in the order of their creation |
//! | `index`, `versions`, `shortcuts`, `key_value` | sorted keys, and their versions in memory |
//! | `compact`, `holds` | removal of old versions that no reader or watcher needs any more |
//! | `placement`, `release`, `files_in_use`, `needed`, `lost_value` | values in snapshot files |
//! | `repack` | copies of values that let the allocator return memory |
//! | `lease`, `leased_keys`, `watch`, `backlog`, `intervals` | leases and watchers |
//! | `auth`, `coverage` | users, roles and permissions |
//! | `etcd` | the rules for etcd's entries |
//! | `record` | versions from etcd's database, and from requests with unknown results |
//! | `prefixes` | the size of the keys below a prefix |
//! | `counts` | counters of operations for metrics |
//! | `capture`, `load` | writing and reading snapshots |
//! | `export`, `hash`, `known_hashes` | snapshot files for etcd, and etcd's hash of the key space |
//!
//! The key space has no randomness or I/O, and reads no clock: each command carries its time, and callers report how
//! much time has passed for the leases.
//!
//! It may use `collections`, `history::notes` and `v2::auth`.
//!
//! Invariants:
//! 1. Members that apply the same commands in the same order have equal key spaces. They may differ in the compacted versions
//!    that they have freed.
//! 2. A command that changes keys creates one revision, or one for each expired lease that has keys. A failed command
//!    has no effect.
//! 3. A revision becomes visible when it is complete: reads end at [`Mvcc::revision`], even during a long command.
//! 4. Long work is split into steps, and no growing table of keys or versions copies more than a few thousand entries
//!    at once.
//! 5. A compaction only affects requests that arrive later, and clients that read too slowly (`holds.rs`).

pub mod auth;
mod backlog;
mod capture;
mod check;
mod compact;
mod counts;
mod coverage;
mod etcd;
mod export;
mod files_in_use;
mod hash;
mod holds;
mod index;
mod intervals;
mod key_value;
mod known_hashes;
mod lease;
mod leased_keys;
mod load;
mod lost_value;
mod needed;
mod paged_lists;
mod pinned;
mod placement;
mod prefixes;
mod progress;
mod queues;
mod range;
mod record;
mod release;
mod repack;
#[doc(hidden)]
pub mod request;
mod response;
mod shortcuts;
#[cfg(test)]
pub(super) mod snapshot_files;
#[cfg(test)]
mod tests;
mod txn;
mod versions;
mod watch;
mod write;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ringd_storage::ids::{LeaseId, Revision, Term, UnixNanos};
use ringd_storage::payload::v3::{KeyRange, LeaseRecord, Write};
use ringd_storage::payload::v3_auth::By;

pub(crate) use capture::SharedValues;
pub use check::{check, is_read_only};
pub use counts::OperationCounts;
pub(crate) use export::ClusterItems;
pub use export::{Export, Replaced};
pub use hash::HashReader;
pub use key_value::{KeyValue, Parts};
pub use known_hashes::KeySpaceHash;
pub use lease::{LEASE_TTL_MAX, LeaseRenewal, LeaseView};
pub use load::MvccLoader;
pub(crate) use lost_value::{WithoutValue, orders_by_value};
pub use needed::NeededValues;
pub use pinned::{PinnedRange, PinnedReader};
pub(crate) use prefixes::{has_put, prefix_end};
pub use range::RangeReader;
pub use response::{Body, RangeResult, Rejection, Response};
pub use txn::TxnReader;
pub(crate) use txn::compares;
pub use watch::{Event, WatchRead, WatchRequest, WatcherId, Woken};
pub use write::growth_max;

use crate::collections::unsaved::UnsavedChanges;
use crate::history::notes::EntryNotes;
use auth::{AccessRequest, AuthStore};
use counts::OperationCounter;
use index::Index;
use known_hashes::KnownHashes;
use lease::{DueLeases, Leases};
use paged_lists::PagedLists;
use progress::{STEP, UnfinishedCommand};
use queues::Queues;
use release::Release;
use repack::Repack;
use versions::Versions;
use watch::KeyWatchers;

#[doc(hidden)]
pub use crate::compat::Refusal;

/// The revision of an empty key space, as in etcd.
const FIRST_REVISION: Revision = Revision::new(1);

/// The cost of commands in one turn of the event loop after which further commands wait for the next turn. Corresponds to about
/// two milliseconds.
const SPENT_MAX: usize = 16_384;

/// The v3 key space of one member.
///
/// # Example
///
/// An empty key space has revision 1. A client puts `a = x`, then `a = y` and `b = z` in one transaction, and then deletes `b`. Each
/// change adds a version. The index finds the newest version of a key, which links to the older ones, and the log lists all versions
/// in the order of their creation:
///
/// ```text
/// index       versions, with (revision, position in the revision)
///
/// a  ----->   (3, 0) y        ----->   (2, 0) x
/// b  ----->   (4, 0) deleted  ----->   (3, 1) z
///
/// log         (2, 0)  (3, 0)  (3, 1)  (4, 0)
/// ```
///
/// - A read at revision 2 follows the links to the first version that isn't later than 2. It finds `a = x`, and nothing for `b`.
/// - A watcher that starts at revision 3 reads the log from `(3, 0)` on: two puts and a deletion.
/// - A compaction at revision 3 rejects reads at revision 2 at once. Later, [`Mvcc::compact_some`] walks along the log up to
///   revision 3, and frees the version before each entry, here `(2, 0)`.
/// - A deletion is needed as an event of its revision, so `b` leaves the index only after a compaction at revision 5 or later.
pub struct Mvcc {
    revision: Revision,
    /// The oldest readable revision, or zero before the first compaction.
    compacted: Revision,
    /// The first entry in the log of versions that the last compaction has not processed yet.
    swept: u64,
    /// The oldest revision of which no version was freed since the key space was loaded.
    intact: Revision,
    index: Index,
    versions: Versions,
    leases: Leases,
    auth: AuthStore,
    watchers: KeyWatchers,
    unfinished: Option<UnfinishedCommand>,
    /// The cost of the commands of this turn.
    spent: usize,
    capture: Option<MvccCapture>,
    /// Versions that were created since the last snapshot, and keys of which all versions were removed.
    unsaved: UnsavedChanges,
    /// The number of times that a leader's snapshot has replaced the key space. Not part of the replicated state.
    era: u64,
    /// The revision of the empty version that `etcdutl snapshot restore --bump-revision` has added. etcd never removes this
    /// version, and includes it in hashes.
    pub(crate) bump: Option<Revision>,
    /// See [`Mvcc::pin_ranges_above`]. Not part of the replicated state.
    txn_keys_max: usize,
    /// Reused buffer for encoding versions.
    scratch: Vec<u8>,
    pub(crate) notes: EntryNotes,
    counter: OperationCounter,
    hashes: RefCell<KnownHashes>,
    queues: RefCell<Queues>,
    lists: RefCell<PagedLists>,
    release: Release,
    repack: Repack,
}

/// A snapshot that is being written.
struct MvccCapture {
    revision: Revision,
    compacted: Revision,
    /// The versions that only earlier revisions need are omitted. Usually equals `compacted`.
    oldest: Revision,
    stage: MvccCaptureStage,
    /// Whether the snapshot is a layer, which contains only the changes since the previous snapshot.
    is_layer: bool,
    /// The old state of leases that have changed since the start and are not written yet. `None` for leases that didn't exist.
    changed: BTreeMap<LeaseId, Option<LeaseRecord>>,
    /// The items of users and roles, which are written last.
    auth: Vec<u8>,
}

/// The part of a snapshot that is written next.
enum MvccCaptureStage {
    Revisions,
    /// The leases from this one on.
    Leases(LeaseId),
    /// All keys from this one on. The number is the next version of the first key, or [`versions::NONE`] for its newest
    /// version.
    Keys(Vec<u8>, u32),
    /// For a layer: removed keys. Contains the number of the next chunk.
    Removed(usize),
    /// For a layer: new versions. Contains the next slot to check.
    Changed(u32),
    /// Users and roles ([`MvccCapture::auth`]).
    Auth,
}

/// What [`Mvcc::apply`] has to know about the log entry of a command.
#[derive(Clone, Copy, Debug)]
pub struct ApplyContext {
    /// The time in the entry: the proposer's clock, or zero for a [`Write::LeaseExpire`].
    pub at: UnixNanos,
    pub term: Term,
    /// Whether a client of this member waits for the response. Otherwise the reads in a transaction are skipped, because they
    /// don't affect the key space.
    pub is_awaited: bool,
}

impl Mvcc {
    /// Creates an empty key space. Responses don't depend on `hash_seed`, and members may use different ones.
    #[must_use]
    pub fn new(hash_seed: u64) -> Self {
        Self {
            revision: FIRST_REVISION,
            compacted: Revision::ZERO,
            swept: 0,
            intact: Revision::ZERO,
            index: Index::new(hash_seed),
            versions: Versions::new(hash_seed),
            leases: Leases::default(),
            auth: AuthStore::default(),
            watchers: KeyWatchers::new(hash_seed),
            unfinished: None,
            spent: 0,
            capture: None,
            unsaved: UnsavedChanges::default(),
            era: 0,
            bump: None,
            txn_keys_max: usize::MAX,
            scratch: Vec::new(),
            notes: EntryNotes::default(),
            counter: OperationCounter::default(),
            hashes: RefCell::default(),
            queues: RefCell::new(Queues::new(hash_seed)),
            lists: RefCell::default(),
            release: Release::default(),
            repack: Repack::default(),
        }
    }

    /// The revision of the latest write.
    #[inline]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// The oldest readable revision, or zero before the first compaction.
    pub const fn compacted(&self) -> Revision {
        self.compacted
    }

    /// The number of times that a leader's snapshot has replaced the key space since the start.
    pub const fn era(&self) -> u64 {
        self.era
    }

    /// Number of existing keys.
    pub fn keys(&self) -> u64 {
        self.index.live()
    }

    /// Number of stored versions, including deletions.
    pub fn versions(&self) -> usize {
        self.versions.len()
    }

    /// Size of all versions and leases, including their overhead. Compacted versions count until they are freed
    /// ([`Mvcc::has_compacted`]).
    pub const fn bytes(&self) -> u64 {
        self.versions.bytes() + self.leases.bytes()
    }

    /// What the quota counts of [`Mvcc::bytes`]. It is at most the size in etcd's database.
    pub(crate) const fn quota_bytes(&self) -> u64 {
        self.versions.quota_bytes() + self.leases.quota_bytes()
    }

    /// Users, roles and logins.
    #[inline]
    pub const fn auth(&self) -> &AuthStore {
        &self.auth
    }

    /// Checks the permissions for a request. `by` is `None` for a client that isn't authenticated. Callers check a write when
    /// it arrives, and again when its entry is applied.
    ///
    /// # Errors
    /// [`Rejection::Auth`].
    pub fn authorize(&self, by: Option<By<'_>>, request: AccessRequest<'_>) -> Result<(), Rejection> {
        self.auth.authorize(by, request, &self.leases).map_err(Rejection::Auth)
    }

    /// Applies a command without checking permissions. Returns `None` if the command takes more than one step. In this case,
    /// [`Mvcc::resume`] must complete it before the next command.
    ///
    /// # Panics
    /// An earlier command is unfinished.
    pub fn apply(&mut self, write: &Write<'_>, context: ApplyContext) -> Option<Result<Response, Rejection>> {
        if let Err(rejection) = check(write, usize::MAX) {
            return Some(Err(rejection));
        }
        self.apply_checked(write, context)
    }

    #[inline]
    fn apply_checked(&mut self, write: &Write<'_>, context: ApplyContext) -> Option<Result<Response, Rejection>> {
        assert!(self.unfinished.is_none(), "one command after the other");
        let mut budget = STEP;
        let revision_before = self.revision;
        let result = self.apply_some(write, context, &mut budget);
        debug_assert!(
            !matches!(result, Some(Err(_))) || self.revision == revision_before,
            "invariant 2: a failed command has no effect"
        );
        self.spent += STEP - budget;
        result
    }

    /// Whether the commands since the last [`Mvcc::compact_some`] have taken so long that the next ones should wait for the
    /// next turn.
    pub const fn has_done_enough(&self) -> bool {
        self.spent >= SPENT_MAX
    }

    fn apply_some(
        &mut self,
        write: &Write<'_>,
        context: ApplyContext,
        budget: &mut usize,
    ) -> Option<Result<Response, Rejection>> {
        let result = match write {
            Write::Put(put) => self.put_alone(put, budget),
            Write::Txn(txn) => return self.txn(txn, context, budget),
            Write::DeleteRange(delete) => return self.delete_alone(delete, context, budget),
            Write::Compact { revision } => self.compact(*revision),
            Write::LeaseGrant { id, ttl } => self.grant_lease(*id, *ttl, context.at),
            Write::LeaseRevoke { id } => return self.revoke_lease(*id, budget),
            Write::LeaseRenew { id } => self.renew_lease_by_entry(*id, context.at),
            Write::LeaseExpire { term, ids } => return self.expire_leases(*term, ids, context, budget),
            Write::LeaseCheckpoint { term, leases } => {
                if *term == context.term {
                    for (id, deadline) in leases {
                        self.keep_for_capture(*id);
                        self.leases.checkpoint(*id, *deadline, context.at);
                    }
                }
                Ok(self.response(Body::LeaseCheckpoint))
            }
            Write::Auth(change) => match self.auth.apply(change, context.at) {
                Ok(()) => Ok(self.response(Body::Auth)),
                Err(rejection) => Err(Rejection::Auth(rejection)),
            },
        };
        Some(result)
    }

    /// Number of operations since the start of the process.
    pub const fn counts(&self) -> OperationCounts {
        self.counter.get()
    }

    /// [`Mvcc::response_at`] with the newest revision.
    fn response(&self, body: Body) -> Response {
        self.response_at(self.revision, body)
    }

    /// Counts a request, and creates its response. `revision` is the newest revision that the request has seen.
    fn response_at(&self, revision: Revision, body: Body) -> Response {
        self.counter.note(&body);
        Response { revision, body }
    }

    /// Advances the clock of leases by the monotonic time since the last tick, but by `tick_max` at most.
    pub(crate) fn tick_leases(&mut self, passed: Duration, tick_max: Duration) {
        self.leases.tick(passed, tick_max, self.revision);
    }

    /// Advances the clock of holds, queues, paged lists and the memory of values.
    pub(crate) fn tick_readers(&mut self, passed: Duration) {
        self.versions.holds.tick(passed, self.compacted);
        self.queues.get_mut().tick(passed);
        self.tick_release(passed);
        self.tick_repack(passed);
    }

    /// Reports that this member leads in `term` and has applied all entries of earlier terms, or with `None` that it doesn't
    /// lead.
    pub(crate) fn lead_leases(&mut self, term: Option<Term>) {
        self.leases.lead(term);
    }

    /// The leader's next decisions about leases. Until [`Mvcc::leases_decided`], only entries can renew these leases. `wall` is
    /// only used by a deliberate defect that tests turn on ([`ringd_storage::mutation`]).
    pub(crate) fn due_leases(&mut self, wall: UnixNanos) -> DueLeases {
        self.leases.due(wall)
    }

    /// Reports whether leases follow the rules of a trial. At its end, all leases get their full TTL again.
    pub(crate) const fn set_trial(&mut self, is_trial: bool) {
        self.leases.set_trial(is_trial);
    }

    /// Reports that the entry with the last decisions was applied, or that it was not added to the log.
    pub(crate) fn leases_decided(&mut self) {
        self.leases.decided();
    }

    /// Renews a lease in memory. Since the client's request, a quorum must have confirmed that this member leads.
    pub(crate) fn renew_lease(&mut self, id: LeaseId) -> LeaseRenewal {
        self.leases.renew(id)
    }

    /// Reports whether all members regard leases with a short TTL as open.
    pub(crate) const fn open_short_leases(&mut self, are_open: bool) {
        self.leases.open_short(are_open);
    }

    /// Whether the lease exists, and only another member knows its remaining time.
    #[doc(hidden)]
    pub fn is_lease_measured_elsewhere(&self, id: LeaseId) -> bool {
        self.leases.is_measured_elsewhere(id)
    }

    /// A lease and its remaining time. Only the leader knows the remaining time of a lease that it renews in memory.
    /// For such a lease, other members return at least half of the TTL, rounded down.
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<LeaseView> {
        self.leases.view(id)
    }

    /// The keys of a lease in order, starting at `from`. An empty `from` stands for the first one.
    pub fn lease_keys(&self, id: LeaseId, from: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.leases.keys().of(id, from)
    }

    /// All leases in the order of their IDs, starting at `from`.
    pub fn leases(&self, from: LeaseId) -> impl Iterator<Item = LeaseId> {
        self.leases.written_from(from).map(|(id, _)| id)
    }

    /// Starts a watch. Each [`Woken`] of the watcher contains `token`. Callers read the watcher once after this call, because
    /// only a watcher that has read all events is woken.
    ///
    /// # Errors
    /// [`Rejection::EmptyRange`] if the range can't contain any keys.
    pub fn watch(&mut self, request: &WatchRequest<'_>, token: u64) -> Result<WatcherId, Rejection> {
        self.watchers.add(request, token, &self.versions, self.revision, self.compacted)
    }

    /// Removes a watcher. Returns false if it didn't exist any more.
    pub fn unwatch(&mut self, watcher: WatcherId) -> bool {
        self.watchers.remove(watcher)
    }

    /// The keys that a watcher watches.
    #[must_use]
    pub fn watched(&self, watcher: WatcherId) -> Option<KeyRange<'_>> {
        self.watchers.range_of(watcher)
    }

    pub fn watcher_count(&self) -> usize {
        self.watchers.len()
    }

    /// Calls `tell` for each watcher that was woken and not reported yet, in the order of the events. Reports no
    /// watchers while a command is unfinished.
    #[inline]
    pub fn take_woken(&mut self, tell: impl FnMut(Woken)) {
        if self.unfinished.is_none() {
            self.watchers.take_woken(tell);
        }
    }

    /// Whether a client may be notified that its watch has progressed to [`Mvcc::revision`]. The watcher must have read
    /// all events up to this revision, and must not start after the next one. Clients resume after the revision of the
    /// last notification, so a client with a later start would receive events that it didn't request.
    #[must_use]
    pub fn is_caught_up(&self, watcher: WatcherId) -> bool {
        self.watchers.has_read_all(watcher) && !self.starts_later(watcher)
    }

    /// Whether a watcher starts at a revision after the next one.
    #[must_use]
    pub fn starts_later(&self, watcher: WatcherId) -> bool {
        self.watchers.starts_after(watcher, self.revision.next())
    }

    /// Appends the next events of a watcher to `out`, about `bytes_max` bytes. The result may be [`WatchRead::More`] without
    /// any events, after many changes of other keys.
    pub fn read_watch(&mut self, watcher: WatcherId, bytes_max: usize, out: &mut Vec<Event>) -> WatchRead {
        self.watchers.read(watcher, (&self.index, &self.versions), (self.revision, self.compacted), bytes_max, out)
    }

    /// Appends all unread events of a watcher to `out`. For replaying a log without writing snapshot layers, so the
    /// lists of removed keys and changed leases for the next layer are cleared.
    ///
    /// # Panics
    /// Events were compacted before the watcher has read them. Call this method after each command.
    pub fn take_events(&mut self, watcher: WatcherId, out: &mut Vec<Event>) {
        loop {
            match self.read_watch(watcher, usize::MAX / 2, out) {
                WatchRead::CaughtUp => break,
                WatchRead::More | WatchRead::MidRevision => {}
                WatchRead::Compacted(_) | WatchRead::Gone => panic!("the watcher reads after each command"),
            }
        }
        self.watchers.take_woken(|_| {});
        self.unsaved.forget_removed();
        self.leases.begin_saving();
        self.leases.saved();
    }
}
