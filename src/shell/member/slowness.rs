//! Log messages about slow members.

use std::time::Duration;

use ringd_storage::ids::MemberId;

use crate::core::effects::Unavailability;
use crate::core::node::Node;
use crate::core::raft::delays::{Cause, MemberDelay};

const MANUAL: &str = "slow-members.md in the manual describes what to do";

pub(super) fn describe(node: &Node, id: MemberId) -> String {
    match node.known_members().get(id).filter(|member| !member.name.is_empty()) {
        Some(member) => format!("member {} ({id})", member.name.escape_debug()),
        None => format!("member {id}"),
    }
}

pub(super) fn log_slow(node: &Node, delay: &MemberDelay) {
    let (member, cause) = (describe(node, delay.member), delay.likely_cause());
    let symptom = match cause {
        Cause::Disk => "its entries become durable after",
        Cause::Link => "its round trips take",
        Cause::Processor => "its event loop is late by",
    };
    let (name, ms) = (cause.name(), delay.of(cause).as_millis());
    tracing::warn!("{member} is slow because of its {name}: {symptom} {ms} ms; {MANUAL}");
}

pub(super) fn log_late(node: &Node, id: MemberId, after: Duration) {
    let (member, ms) = (describe(node, id), after.as_millis());
    tracing::warn!("{member} is too slow to lead: it acknowledges entries after {ms} ms; {MANUAL}");
}

pub(super) fn log_recovery(node: &Node, id: MemberId) {
    tracing::info!("{} is no longer slow", describe(node, id));
}

pub(super) fn log_handover(node: &Node, to: MemberId, stalled_ms: u64) {
    let own = node.member_delays().into_iter().find(|delay| delay.member == node.config().id);
    let why = match own.map(|delay| delay.likely_cause()) {
        Some(Cause::Link) => "the link is slow",
        Some(Cause::Processor) => "the processor is busy or limited",
        Some(Cause::Disk) | None => "the disk stalls",
    };
    tracing::warn!(%to, stalled_ms, "{why}; handing leadership over");
}

pub(super) fn log_availability(state: Option<Unavailability>) {
    let why = match state {
        None => return tracing::info!("this member keeps its clients again"),
        Some(Unavailability::NoLeader) => "it has no leader",
        Some(Unavailability::Stalled) => "it stalls behind members that can serve them",
        Some(Unavailability::Slow) => "it lags behind members that can serve them",
    };
    tracing::warn!("this member moves its clients, because {why}; {MANUAL}");
}
