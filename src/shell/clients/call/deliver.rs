//! Passes results of the node to connections, which send the responses while the disk syncs the log entries of the same
//! turn (one pass in which the node processes its input).
//!
//! The response to a write of the v2 API contains the previous value, which may have to be read from a snapshot file first.

use std::rc::Rc;

use crate::core::event::{ClientToken, LostWatcher};
use crate::core::outcome::{ProposalFailure, ProposalOutcome, ProposalResponse};
use crate::core::v2::Event;
use crate::metrics::{self, LoopStep};
use crate::shell::clients::frontend::Frontend;
use crate::shell::host::clock;
use crate::shell::member::client_outbox::Deliveries;
use crate::shell::member::repair::read_event;

/// Delivers results until the process ends.
pub async fn run(front: &'static Frontend) {
    loop {
        front.member.outbox.due.wait().await;
        deliver(front);
    }
}

/// Delivers queued watch events until the process ends. See [`FanOut`](crate::shell::clients::fan_out::FanOut).
pub async fn fan_out(front: &'static Frontend) {
    front.fan_out.run(&front.connections, &front.member).await;
}

/// Delivers the result of a write when its values were read from the disk.
fn complete_later(front: &'static Frontend, token: ClientToken, event: Rc<Event>) {
    glommio::spawn_local(async move {
        let outcome = match read_event(Rc::clone(&front.member), event).await {
            Ok(whole) => ProposalOutcome::V2(Ok(whole)),
            Err(damaged) => {
                let why = format!("the write was successful, but the response lacks a value: {}", damaged.fault());
                tracing::error!("{why}");
                ProposalOutcome::Failed(ProposalFailure::Unsupported(why.into()))
            }
        };
        if let Some(conn) = front.connections.borrow().get(token.slot, token.generation) {
            conn.results.add_outcome(token.seq, outcome);
        }
    })
    .detach();
}

fn deliver(front: &'static Frontend) {
    let begun = clock::monotonic();
    let Deliveries { mut responses, fired, reads, ended, recheck, recheck_all } = front.member.outbox.take();
    let connections = front.connections.borrow();
    for ProposalResponse { token, outcome } in responses.drain(..) {
        // As in etcd, a request that is rejected for its content isn't a failed proposal.
        if let ProposalOutcome::Failed(
            ProposalFailure::Timeout | ProposalFailure::NotProposed | ProposalFailure::NoRoomAtLeader,
        ) = outcome
        {
            metrics::add(&front.member.metrics.proposals_failed, 1);
        }
        if let Some(conn) = connections.get(token.slot, token.generation) {
            match outcome {
                ProposalOutcome::V2(Ok(event)) if !event.is_in_memory() => {
                    match front.member.values.complete_cached(&event) {
                        Some(whole) => conn.results.add_outcome(token.seq, ProposalOutcome::V2(Ok(whole))),
                        None => complete_later(front, token, event),
                    }
                }
                outcome => conn.results.add_outcome(token.seq, outcome),
            }
        }
    }

    for (token, confirmed) in reads {
        metrics::add(&front.member.metrics.reads_failed, u64::from(!confirmed));
        if let Some(conn) = connections.get(token.slot, token.generation) {
            conn.results.end_round(token.seq, confirmed);
        }
    }

    for LostWatcher { token, watcher } in ended {
        if let Some(conn) = connections.get(token as u32, (token >> 32) as u32) {
            conn.results.end_watch(watcher);
        }
    }

    for (slot, generation) in recheck {
        connections.get(slot, generation).inspect(|conn| conn.wake());
    }
    if recheck_all {
        front.wake_all();
    }

    front.fan_out.add(&connections, &front.member, fired);
    drop(connections);
    front.member.outbox.reuse(responses);
    front.member.metrics.step(LoopStep::Settle, begun.elapsed());
}
