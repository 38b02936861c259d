//! Proposals of a node itself, for which no client waits.

use ringd_storage::ids::Term;

/// The time of a proposal of this node itself. The proposal may be lost with its leader, or time out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OwnProposal {
    pub(super) term: Term,
    pub(super) tick: u64,
}
