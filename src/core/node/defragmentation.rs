//! The clients that have requested a full snapshot ([`Input::Defragment`](crate::input::Input::Defragment)).
//!
//! A request is answered by a snapshot that has started after it, when the older snapshots are deleted.

use crate::event::ClientToken;
use crate::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};

/// The waiting clients, by the progress of their snapshot.
#[derive(Debug, Default)]
pub(super) struct Defragmentation {
    requested: Vec<ClientToken>,
    started: Vec<ClientToken>,
    stored: Vec<ClientToken>,
}

impl Defragmentation {
    pub(super) fn request(&mut self, token: ClientToken) {
        self.requested.push(token);
    }

    pub(super) const fn is_requested(&self) -> bool {
        !self.requested.is_empty()
    }

    pub(super) const fn is_stored(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Reports that a full snapshot has started.
    pub(super) fn started(&mut self) {
        self.started.append(&mut self.requested);
    }

    /// Reports that the started snapshot is durable.
    pub(super) fn stored(&mut self) {
        self.stored.append(&mut self.started);
    }

    /// Answers the clients whose snapshot is stored.
    pub(super) fn end(&mut self, responses: &mut Vec<ProposalResponse>) {
        responses.extend(
            self.stored.drain(..).map(|token| ProposalResponse { token, outcome: ProposalOutcome::Defragmented }),
        );
    }

    /// Answers the clients whose snapshot can't start.
    pub(super) fn reject(&mut self, why: &'static str, responses: &mut Vec<ProposalResponse>) {
        fail(&mut self.requested, why, responses);
    }

    /// Answers the clients whose snapshot has failed.
    pub(super) fn failed(&mut self, responses: &mut Vec<ProposalResponse>) {
        fail(&mut self.started, "the snapshot has failed; the log of the member names the cause", responses);
    }
}

fn fail(tokens: &mut Vec<ClientToken>, why: &'static str, responses: &mut Vec<ProposalResponse>) {
    responses.extend(tokens.drain(..).map(|token| ProposalResponse::failed(token, ProposalFailure::NoSnapshot(why))));
}
