//! Applies etcd's entries by etcd's rules, and the entry of the takeover.
//!
//! ringd refuses writes before it proposes them. etcd's log also contains writes that its members refuse when they apply them.
//! Where etcd's rules depend on its patch level, which the log doesn't show, the entry counts as [`EtcdRules::disputed`].

mod bcrypt;
mod keys;
mod members;
#[cfg(test)]
mod tests;
mod users;
mod v2;

use std::time::Duration;

use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::ids::{AuthRevision, EtcdIndex, RaftIndex, Term, UnixNanos};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::origin::EtcdVersion;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::{AlarmKind, AlarmRecord, FormatLevel, ProposalId};

pub(crate) use members::{check_change, follow_change, replay_change};
pub(crate) use v2::compared_value;

use super::change::EtcdChange;
use super::check_step::CheckStep;
use super::request::{AuthRequest, Header, Request, decode};
use crate::effects::{Effects, Notice};
use crate::outcome::{ProposalFailure, ProposalOutcome};
use crate::raft::entries::Entry;
use crate::state::install::State;
use crate::state::machine::Machine;
use crate::v2::auth::V2AuthResponse;
use crate::v3::ApplyContext;
use bcrypt::PasswordHasher;
use v2::V2State;

/// An upper bound for the number of v2 indexes that etcd has used per entry.
const INDEXES_PER_ENTRY: u64 = 8;

/// What the effect of etcd's entries depends on, besides the replicated state. etcd's members have the same settings.
pub struct EtcdRules {
    /// This member's wall clock, because the entries of etcd members have no time. Zero in a replay.
    pub(crate) now: UnixNanos,
    /// `--auth-token-ttl`, in seconds.
    pub(crate) token_ttl: u64,
    pub(crate) election_timeout: Duration,
    /// `--max-learners`.
    pub(crate) learners_max: u64,
    /// The lowest release among the etcd members, if it is known.
    pub(crate) release: Option<EtcdRelease>,
    /// The last entry that some etcd members may have applied differently, so that hashes should be compared.
    pub disputed: RaftIndex,
    /// The last entry that has changed what etcd keeps in its database.
    pub(crate) changed: RaftIndex,
    /// Whether the hash at the revision of each compaction is kept.
    pub(crate) hashes_compactions: bool,
    /// Why the state can't follow etcd's any more. Taken by the node.
    pub(crate) differs: Option<String>,
    /// The hash in progress for the entry with this index.
    hasher: Option<(RaftIndex, Box<PasswordHasher>)>,
    /// The responses to changes of v2 users and roles, by the last proposal of each change.
    pub(crate) v2_auth_responses: Vec<(ProposalId, V2AuthResponse)>,
}

impl Default for EtcdRules {
    /// etcd's defaults.
    fn default() -> Self {
        Self {
            now: UnixNanos::ZERO,
            token_ttl: 300,
            election_timeout: Duration::from_secs(1),
            learners_max: 1,
            release: None,
            disputed: RaftIndex::ZERO,
            changed: RaftIndex::ZERO,
            hashes_compactions: false,
            differs: None,
            hasher: None,
            v2_auth_responses: Vec::new(),
        }
    }
}

/// How far an entry is applied.
pub(crate) enum Progress {
    Done(Option<ProposalOutcome>),
    /// Like `Done`, for an entry that expires keys of the v2 API.
    Expired,
    /// Like `Done`, for a step in the checks.
    Check(CheckStep),
    /// The v3 key space needs further steps. A failure replaces the result for the client.
    Begun(Option<ProposalFailure>),
    /// The entry has had no effect yet, and must be applied again.
    Again,
}

/// What is known about an entry besides its request.
struct Envelope<'a> {
    header: Header<'a>,
    index: RaftIndex,
    version: EtcdVersion,
    /// Whether an etcd member has proposed the entry.
    is_from_etcd: bool,
    context: ApplyContext,
}

impl Machine {
    /// Applies a [`Command::Etcd`] with this `data`.
    #[inline(never)]
    pub(crate) fn apply_etcd(
        &mut self,
        entry: &Entry,
        proposal: &Proposal<'_>,
        data: &[u8],
        effects: &mut Effects,
    ) -> Result<Progress, String> {
        let (header, request) = match decode(data) {
            Ok(decoded) => decoded,
            // etcd needs the vote of this member.
            Err(error) if self.origin.is_none_or(|origin| !origin.is_taken_over) => {
                self.etcd.differs = Some(format!("ringd can't apply entry {} of etcd's log: {error}", entry.index));
                return Ok(Progress::Done(None));
            }
            Err(error) => return Err(error.to_string()),
        };
        let is_from_etcd = proposal.id.origin.get() == 0;
        let at = if is_from_etcd { self.etcd.now } else { proposal.at };
        let envelope = Envelope {
            header,
            index: RaftIndex::new(entry.index),
            version: self.origin.get_or_insert_default().version,
            is_from_etcd,
            context: ApplyContext {
                at,
                term: Term::new(entry.term),
                is_awaited: self.proposals.is_awaited(proposal.id),
            },
        };

        if !matches!(request, Request::Read | Request::Sync(_) | Request::Auth(AuthRequest::Login { .. })) {
            self.etcd.changed = envelope.index;
        }

        Ok(match request {
            Request::Write(write) => self.apply_etcd_write(write, &envelope),
            Request::LeaseGrant { id, ttl } => {
                let ttl_min = (self.etcd.election_timeout * 3 / 2).as_millis().div_ceil(1000) as u64;
                let ttl = u64::try_from(ttl).unwrap_or(0).max(ttl_min);
                self.apply_etcd_write(Write::LeaseGrant { id, ttl }, &envelope)
            }
            Request::Auth(request) => self.apply_etcd_auth(&request, &envelope, effects),
            Request::Alarm { member, kind, is_on } => {
                // Alarms of other kinds don't affect requests.
                let kind = match kind {
                    1 => Some(AlarmKind::NoSpace),
                    2 => Some(AlarmKind::Corrupt),
                    _ => None,
                };
                let changed = kind.and_then(|kind| self.alarms.set(AlarmRecord { member, kind }, is_on));
                Progress::Done(Some(ProposalOutcome::Alarm(changed)))
            }
            Request::Downgrade { is_enabled: true, .. } => {
                self.etcd.differs = Some("a downgrade of etcd has begun, which ringd can't follow".to_owned());
                Progress::Done(None)
            }
            Request::Read if !is_from_etcd && let Some(step) = CheckStep::decode(data) => Progress::Check(step),
            // Checkpoints only shorten leases, which get their full TTL from a ringd leader.
            Request::Read | Request::LeaseCheckpoint(_) | Request::Downgrade { .. } => Progress::Done(None),
            Request::V2(_) | Request::Sync(_) | Request::ClusterVersion(_) | Request::Attributes { .. } => {
                let users_before = self.auth.version();
                let index_before = self.store.index();
                let progress = self.apply_etcd_v2(&request, (proposal.id, at), effects);

                // A write that fails takes no index.
                if self.auth.version() != users_before && self.store.index() > index_before {
                    self.report_change(entry, proposal.id, effects);
                }
                progress
            }
        })
    }

    /// Applies [`Command::Takeover`]. The members have imported etcd's state at different indexes. Whatever depends on that
    /// becomes equal here, because ringd's entries rely on it. `keeps_v2` is set for the entries of 0.3.0, after which v2 keys
    /// turn on the v2 API.
    pub(crate) fn apply_takeover(&mut self, index: RaftIndex, keeps_v2: bool) {
        let origin = self.origin.get_or_insert_default();
        if std::mem::replace(&mut origin.is_taken_over, true) {
            return;
        }

        origin.auth_revision = self.mvcc.auth().revision();
        origin.had_auth = self.auth.is_enabled() || self.mvcc.auth().is_enabled();
        origin.had_v2_keys = keeps_v2 && self.store.has_keys();

        // These versions have no v2 API, and their members don't agree on its index.
        if origin.version >= EtcdVersion::V3_6 {
            self.store.continue_above(EtcdIndex::new(index.get() * INDEXES_PER_ENTRY));
        }
        self.store.skip_etcd_expiry_seqs();
    }

    /// Whether the cluster comes from etcd, and [`Self::apply_alignment`] is still to come.
    pub(crate) fn awaits_alignment(&self) -> bool {
        self.origin.is_some() && self.format_level < FormatLevel::LEVEL_6
    }

    /// Makes the counters equal in which working etcd members differ, for example after a downgrade. This has an entry of its own,
    /// because 0.3.0 has taken over without it.
    pub(crate) fn apply_alignment(&mut self, index: RaftIndex, revision: AuthRevision, effects: &mut Effects) {
        self.mvcc.auth_mut().align(revision);
        effects.notices.push(Notice::PermissionsChanged);

        let origin = self.origin.get_or_insert_default();
        origin.auth_revision = self.mvcc.auth().revision();
        if origin.version < EtcdVersion::V3_6 && !self.store.has_keys() {
            self.store.continue_above(EtcdIndex::new(index.get() * INDEXES_PER_ENTRY));
            self.store.skip_etcd_expiry_seqs();
        }

        // From now on, the quota itself rejects writes, and only while it is exceeded.
        let of_quota: Vec<_> = self.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace).collect();
        for alarm in of_quota {
            self.alarms.set(alarm, false);
        }
    }
}

/// Applies the part of a wrapped entry that etcd's database lacks: v2 keys and users, members, and the cluster version.
///
/// # Errors
/// A message if the entry can't be applied.
pub fn replay_v2(state: &mut State, entry: &Entry) -> Result<(), String> {
    let State { store, auth, members, origin, .. } = state;
    if let Some(change) = EtcdChange::of(entry) {
        let change = change.map_err(|error| error.to_string())?;
        replay_change(&change, members, store).ok();
        return Ok(());
    }

    let Ok(Proposal { command: Command::Etcd(data), at, .. }) = Proposal::decode(&entry.data) else { return Ok(()) };
    let (_, request) = decode(data).map_err(|error| error.to_string())?;
    let (origin, fired, notices) = (origin.get_or_insert_default(), &mut Vec::new(), &mut Vec::new());
    V2State { store, auth, members, origin, fired, notices }.apply(&request, None, at)?;
    store.clear_some();
    Ok(())
}
