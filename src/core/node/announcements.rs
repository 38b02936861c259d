//! The proposals with which a member announces itself. It makes none whose content the cluster knows already, so a restart
//! without changes adds no entry.

use ringd_storage::ids::Term;
use ringd_storage::mix::splitmix;
use ringd_storage::payload::FormatLevel;
use ringd_storage::payload::command::Command;
use ringd_storage::payload::history_id::NewHistoryId;
use ringd_storage::payload::v3::Write;
use ringd_storage::payload::v3_auth::Change;

use super::shared::{OwnProposal, Shared};
use super::start::Start;
use crate::cluster::cluster_version;
use crate::cluster::membership::Member;
use crate::etcd::request::{AuthRequest, Request, decode};
use crate::etcd::trial::Stage;

/// The last proposal of each kind.
#[derive(Default)]
pub(super) struct Announcements {
    name: Option<OwnProposal>,
    peer_urls: Option<OwnProposal>,
    cluster_version: Option<OwnProposal>,
    format_level: Option<OwnProposal>,
    alignment: Option<OwnProposal>,
    /// The last format level that this member has proposed, and the term in which it did.
    proposed_level: Option<(Term, FormatLevel)>,
    /// The branch of the history ID that `--force-new-cluster` has left.
    pub(super) left_branch: Option<u64>,
    /// An entry without effect. A member that may have lost entries has all acknowledged entries again when this one is applied.
    presence: Option<OwnProposal>,
}

impl Announcements {
    /// Makes the proposals that are missing.
    pub(super) fn propose(&mut self, shared: &mut Shared, start: &Start, stage: Stage, takes_over_soon: bool) {
        // On a full disk, the proposals of an only voter would accumulate behind the first entry of its term.
        let awaits_first_entry = start.knows_all_acknowledged(shared) && !shared.has_applied_in_term();
        if !shared.has_leader() || awaits_first_entry || takes_over_soon {
            return;
        }
        if stage.is_trial() {
            return self.propose_in_trial(shared, start);
        }

        // These come first, so that they are applied when this member starts to serve clients.
        if !shared.is_pending(self.format_level) {
            self.propose_format_level(shared);
        }

        let Some(own) = own_record(shared) else { return };
        if !start.is_published() {
            let moved =
                has_moved(shared, own).then(|| Member { peer_urls: shared.config.peer_urls.clone(), ..own.clone() });
            if !is_named(shared, own) {
                self.propose_name(shared);
            }
            if let Some(moved) = moved.filter(|_| !shared.is_pending(self.peer_urls)) {
                self.peer_urls = Some(shared.propose(Command::UpdateMember(moved.record())));
            }
        }

        if start.may_lack_entries() && !shared.is_pending(self.presence) {
            self.presence = Some(shared.propose(Command::Expire { limit: 0 }));
        }

        let version = shared.config.cluster_version;
        if shared.replica.is_leader()
            && cluster_version::is_outdated(shared.machine.store.cluster_version(), version)
            && !shared.is_pending(self.cluster_version)
        {
            self.cluster_version = Some(shared.propose(Command::ClusterVersion(version)));
        }
    }

    /// The format level that a joining member needs. A proposed level counts, because it hasn't waited for members that have never run.
    pub(super) fn needed_level(&self, shared: &Shared) -> FormatLevel {
        let proposed = self.proposed_level.filter(|(term, _)| *term == shared.replica.term());
        proposed.map_or(shared.machine.format_level, |(_, level)| level.max(shared.machine.format_level))
    }

    /// Proposes a history ID or an alignment if one is missing. Both raise the format level, too.
    fn propose_format_level(&mut self, shared: &mut Shared) {
        let level = shared.format_levels.level_to_record(&shared.machine, &shared.replica);
        if let Some(level) = level {
            self.proposed_level = Some((shared.replica.term(), level));
        }

        let branch = shared.history_id(&shared.machine.members).map(|id| id.branch);
        let needs_history_id = (branch.is_none() || branch == self.left_branch)
            && shared.replica.is_leader()
            && level.unwrap_or(shared.machine.format_level) >= FormatLevel::LEVEL_8;

        if level >= Some(FormatLevel::LEVEL_6) && shared.machine.awaits_alignment() {
            if !shared.is_pending(self.alignment) {
                self.alignment = propose_alignment(shared);
            }
        } else if needs_history_id {
            let number = splitmix(shared.config.seed ^ shared.config.id.get(), shared.replica.term().get());
            let new = NewHistoryId { cluster: shared.config.cluster, number, replaces: self.left_branch };
            self.format_level = Some(shared.propose(Command::HistoryId(new)));
        } else if let Some(level) = level {
            self.format_level = Some(shared.propose(Command::raise_format_level(level)));
        }
    }

    /// The name with the client URLs is the only announcement that etcd knows. A member that may have lost entries needs an entry
    /// of its own even if they haven't changed.
    fn propose_in_trial(&mut self, shared: &mut Shared, start: &Start) {
        // The form of the request depends on the cluster version, which older entries may change.
        let Some(own) = own_record(shared).filter(|_| shared.has_applied_in_term()) else { return };

        if start.may_lack_entries() && !shared.is_only_voter() || !start.is_published() && !is_named(shared, own) {
            self.propose_name(shared);
        }
    }

    fn propose_name(&mut self, shared: &mut Shared) {
        if shared.is_pending(self.name) {
            return;
        }

        let (own, config) = (own_record(shared).expect("only a member announces its name"), &shared.config);
        let named = Member { name: config.name.clone(), client_urls: config.client_urls.clone(), ..own.clone() };
        self.name = Some(shared.propose(Command::Publish(named.record())));
    }

    /// Whether the cluster knows the name and the URLs of this member.
    pub(super) fn are_applied(shared: &Shared) -> bool {
        own_record(shared).is_some_and(|own| is_named(shared, own) && !has_moved(shared, own))
    }
}

/// Proposes the leader's auth revision for all members, unless an earlier entry may still change it.
fn propose_alignment(shared: &mut Shared) -> Option<OwnProposal> {
    let changes_users = |command: Command<'_>| match command {
        Command::V3(Write::Auth(change)) | Command::V3By { write: Write::Auth(change), .. } => {
            !matches!(change, Change::Login { .. })
        }
        Command::Etcd(data) => {
            matches!(decode(data), Ok((_, Request::Auth(request))) if !matches!(request, AuthRequest::Login { .. }))
        }
        _ => false,
    };
    let alignment = Command::Align(shared.machine.mvcc.auth().revision());
    (shared.may_propose() && !shared.may_have_unapplied(changes_users)).then(|| shared.propose(alignment))
}

/// The cluster's record of this member.
fn own_record(shared: &Shared) -> Option<&Member> {
    shared.machine.members.get(shared.config.id)
}

/// Whether the cluster knows the configured name and client URLs.
fn is_named(shared: &Shared, own: &Member) -> bool {
    own.name == shared.config.name && own.client_urls == shared.config.client_urls
}

/// Whether this member has to replace its own peer URLs in the log, so that new members can reach it. This is only
/// the case for the only member of a cluster, with `--force-new-cluster` or after a restore. (A backup
/// contains no URLs.) Otherwise, clients update the URLs.
fn has_moved(shared: &Shared, own: &Member) -> bool {
    let may_replace = shared.config.replace_peer_urls || own.peer_urls.is_empty();
    let is_alone = shared.machine.members.len() == 1 && shared.is_only_voter();
    may_replace && is_alone && !shared.config.peer_urls.is_empty() && own.peer_urls != shared.config.peer_urls
}
