//! Keeps members with different histories apart.
//!
//! The cluster ID follows from the settings, so a cluster that was founded again has the ID of the earlier one. Its entries have the same
//! indexes and terms as well, and raft would take them for equal. Therefore the first leader commits a random *history ID*, and
//! `--force-new-cluster` changes a part of it. Handshakes carry the ID. Only a committed ID counts, because another leader may replace
//! an entry that is merely appended.

use ringd_storage::ids::RaftIndex;

/// What a member knows about its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryClaim {
    /// The committed entries up to this index have no ID.
    NoneUntil(RaftIndex),
    /// The fields of [`ringd_storage::payload::history_id::HistoryId`]. A member that catches up passes through earlier branches of its
    /// own history, so it names none.
    Id { root: u64, index: RaftIndex, branch: Option<u64> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The members have the same history, as far as they know yet.
    Same,
    /// `--force-new-cluster` has separated them. Only reports of a removal count.
    Branched,
    /// Nothing that the other member says counts.
    Unrelated,
}

impl HistoryClaim {
    #[must_use]
    pub const fn has_id(self) -> bool {
        matches!(self, Self::Id { .. })
    }

    #[must_use]
    pub fn relation(self, other: Self) -> Relation {
        match (self, other) {
            (Self::Id { root, .. }, Self::Id { root: other, .. }) if root != other => Relation::Unrelated,
            (Self::Id { branch: Some(branch), .. }, Self::Id { branch: Some(other), .. }) if branch != other => {
                Relation::Branched
            }
            (Self::Id { index, .. }, Self::NoneUntil(until)) | (Self::NoneUntil(until), Self::Id { index, .. })
                if until >= index =>
            {
                Relation::Unrelated
            }
            _ => Relation::Same,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_members_find_the_same_relation() {
        let none = |until| HistoryClaim::NoneUntil(RaftIndex::new(until));
        let id = |root, branch| HistoryClaim::Id { root, index: RaftIndex::new(5), branch };

        for (one, other, expected) in [
            (id(1, Some(1)), id(1, Some(1)), Relation::Same),
            (id(1, Some(1)), id(2, Some(2)), Relation::Unrelated),
            (id(1, None), id(2, None), Relation::Unrelated),
            (id(1, Some(1)), id(1, Some(3)), Relation::Branched),
            (id(1, None), id(1, Some(3)), Relation::Same),
            (none(4), id(1, Some(1)), Relation::Same),
            (none(5), id(1, Some(1)), Relation::Unrelated),
            (none(9), none(0), Relation::Same),
        ] {
            assert_eq!([one.relation(other), other.relation(one)], [expected; 2], "{one:?} and {other:?}");
        }
    }
}
