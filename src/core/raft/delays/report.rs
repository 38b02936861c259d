//! What a member adds to its answers to probes, from format level 7 on.
//!
//! The answers travel against the direction of a stream, so they don't wait behind the appends of a leader with a narrow link. No report
//! affects safety, so reports may be lost or outdated.

use ringd_storage::ids::{RaftIndex, Term};
use serde::{Deserialize, Serialize};

use super::Measurements;
use super::succession::Handovers;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub(crate) measurements: Measurements,
    /// The last applied entry, if the member serves clients with a working quorum.
    pub(crate) serves_at: Option<RaftIndex>,
    /// The last term whose leader has resigned.
    pub(crate) ended_term: Option<Term>,
    pub(crate) handovers: Handovers,
}
