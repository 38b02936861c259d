//! Log messages about changes of users, roles, members and alarms, and about compactions. Each one names who asked.

use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::payload::ProposalId;
use ringd_storage::payload::client::Client;

use super::slowness::describe;
use crate::core::cluster::membership::MemberChange;
use crate::core::node::Node;
use crate::history::audit::{self, Description, quoted};
use crate::shell::host::throttle::{Omitted, Throttle};

/// Kubernetes compacts every five minutes, but other clients may do so after each write.
const COMPACTION_LINES_MAX: u32 = 10;
const COMPACTION_PERIOD_SECONDS: u32 = 60;

pub struct ChangeLog {
    compactions: Throttle,
}

impl Default for ChangeLog {
    fn default() -> Self {
        Self { compactions: Throttle::new(COMPACTION_LINES_MAX, COMPACTION_PERIOD_SECONDS) }
    }
}

impl ChangeLog {
    /// Logs a [`Notice::Changed`](crate::core::effects::Notice::Changed).
    pub(super) fn log_entry(&self, node: &Node, index: RaftIndex, data: &[u8], context: &[u8]) {
        let Some(Description { action, is_compaction, client, origin }) = audit::entry(data, context) else { return };
        let line = format!("{action}; asked by {}", describe_asker(node, &client, origin));

        let line = if is_compaction { self.compactions.pass(client.address, client.user, line) } else { Some(line) };
        if let Some(line) = line {
            tracing::info!(%index, "{line}");
        }
    }

    /// See [`Throttle::tick`].
    pub fn tick(&self, is_last: bool) {
        if let Some(Omitted { count, last }) = self.compactions.tick(is_last) {
            tracing::info!("{count} further compactions were not logged; the last one: {last}");
        }
    }
}

/// Logs a [`Notice::MemberChanged`](crate::core::effects::Notice::MemberChanged).
pub(super) fn log_member_change(
    node: &Node,
    index: RaftIndex,
    change: &MemberChange,
    proposal: Option<ProposalId>,
    context: &[u8],
) {
    let asker = match proposal {
        Some(id) => describe_asker(node, &Client::decode(context).unwrap_or_default(), id.origin),
        None => "the leader, because the member has caught up".to_owned(),
    };
    tracing::info!(%index, "{}; asked by {asker}", audit::member_change(change));
}

/// `origin` is the member that has received the request, or zero for etcd.
pub(super) fn describe_asker(node: &Node, client: &Client<'_>, origin: MemberId) -> String {
    let member = if origin == MemberId::default() { "an etcd member".to_owned() } else { describe(node, origin) };
    if let Some(purpose) = audit::own_purpose(client) {
        return format!("{member} itself ({})", purpose.escape_debug());
    }

    let user = if client.user.is_empty() { "a client".to_owned() } else { format!("the user {}", quoted(client.user)) };
    let address = client.address.map(|address| format!(" at {address}")).unwrap_or_default();
    let program = if client.program.is_empty() { String::new() } else { format!(" with {}", quoted(client.program)) };
    format!("{user}{address}{program} through {member}")
}
