//! Log messages about the causes of elections. The old leader says why it leaves, and a candidate why it asks for votes.

use std::fmt::Display;

use ringd_storage::ids::MemberId;
use ringd_storage::payload::client::Client;

use super::changes::describe_asker;
use super::slowness::describe;
use crate::core::node::Node;
use crate::core::raft::causes::{Departure, ElectionCause};

pub(super) fn log_campaign(node: &Node, cause: ElectionCause) {
    let of_leader = |id, what| format!("the leader, {}, {what}", describe(node, id));
    let why = match cause {
        ElectionCause::Start => "this member has had no leader since its start".to_owned(),
        ElectionCause::Silence(id) => of_leader(id, "has been silent for an election timeout"),
        ElectionCause::Disconnection(id) => of_leader(id, "has closed its connections and accepts no new one"),
        ElectionCause::Resignation(id) => of_leader(id, "has stepped down"),
        ElectionCause::Handover(id) => of_leader(id, "transfers the leadership to this member"),
        ElectionCause::NoWinner => "the last election had no winner that this member has heard from".to_owned(),
    };

    if matches!(cause, ElectionCause::Start | ElectionCause::Handover(_)) {
        tracing::info!("starting an election, because {why}");
    } else {
        tracing::warn!("starting an election, because {why}");
    }
}

pub(super) fn log_departure(node: &Node, departure: Departure, to: Option<MemberId>) {
    let why = match departure {
        Departure::Stop => "this member stops",
        Departure::Removal => "this member was removed",
        Departure::Blocked => "this member can't apply entries",
        Departure::Trial => "this member shouldn't lead at this stage of the trial",
        Departure::Slow => "this member is slow, and its handover has timed out",
        Departure::LostQuorum => "this member has lost its quorum: no majority has answered for an election timeout",
    };

    match to {
        Some(to) => tracing::info!("transferring the leadership to {}, because {why}", describe(node, to)),
        None => tracing::warn!("stepping down as the leader, because {why}"),
    }
}

/// Logs a client's `MoveLeader`. `context` describes the client.
pub fn log_move(node: &Node, to: MemberId, context: &[u8]) {
    let own = node.config().id;
    if to != own {
        let asker = describe_asker(node, &Client::decode(context).unwrap_or_default(), own);
        tracing::info!("transferring the leadership to {}; asked by {asker}", describe(node, to));
    }
}

/// Logs a message of raft-rs. Most of them concern elections.
pub(super) fn log_raft(message: &dyn Display) {
    tracing::debug!("raft: {message}");
}
