//! Decides when a member in a trial compares its keys with those of etcd, and what follows from the result.
//!
//! The member asks an etcd member for its newest hash, applies all entries that were committed until then, and computes its own
//! hash at etcd's revision. The hash covers the keys of the v3 API with their history, and nothing else.
//!
//! etcd reads its whole database for that hash, and applies no writes meanwhile. From 3.5.5 on, it also stores a hash with each
//! compaction, which costs it nothing. The member asks for that of the compaction before the last one: the last one may still be
//! running, in which case etcd would read its database instead.

use ringd_storage::etcd::notes::EtcdRelease;
use ringd_storage::etcd::schema::bucket;
use ringd_storage::ids::{RaftIndex, Revision, UnixNanos};
use ringd_storage::payload::origin::EtcdVersion;
use serde_json::Value;

use crate::state::machine::Machine;
use crate::v3::{HashReader, KeySpaceHash, Mvcc};

/// The first release that stores the hashes of compactions.
#[doc(hidden)]
pub const STORES_HASHES: EtcdRelease = EtcdRelease::new(EtcdVersion::V3_5, 5);

/// A single mismatch doesn't count, because etcd's hash isn't atomic with its compactions.
const MISMATCHES_MIN: usize = 2;
/// Without keys, etcd's hash includes the versions that a running compaction hasn't removed yet.
const MISMATCHES_WITHOUT_KEYS: usize = 20;

/// An equal hash of a compaction permits checkpoints for this number of seconds, which is twice Kubernetes' interval.
const STORED_VALID_SECONDS: u64 = 600;

/// The response of an etcd member to `GET /members/hashkv`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdHash {
    pub hash: u32,
    pub revision: Revision,
    compacted: Revision,
}

impl EtcdHash {
    #[must_use]
    pub fn parse(json: &[u8]) -> Option<Self> {
        let json: Value = serde_json::from_slice(json).ok()?;
        // etcd omits zeros, and has the compacted revision -1 before the first compaction.
        let number =
            |value: &Value| if value.is_null() { Some(0) } else { Some(value.as_i64()?.max(0).cast_unsigned()) };
        Some(Self {
            hash: number(&json["hash"])?.try_into().ok()?,
            revision: Revision::new(number(&json["header"]["revision"]).filter(|revision| *revision > 0)?),
            compacted: Revision::new(number(&json["compact_revision"])?),
        })
    }

    /// Whether this is the stored hash of a compaction at revision 0. etcd returns that hash in place of the newest one, because
    /// requests name both with a zero. It has no versions, although there were writes and no compaction.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_revision_zero(&self) -> bool {
        let is_empty = self.hash == crc32c::crc32c(bucket::KEY.as_bytes());
        is_empty && self.compacted == Revision::ZERO && self.revision > Revision::new(1)
    }

    /// Starts this member's hash at the same revision, or at its newest one if it lacks that. `None` after a later compaction.
    #[must_use]
    pub fn begin_own(&self, mvcc: &Mvcc) -> Option<HashReader> {
        mvcc.begin_hash(if self.revision < mvcc.revision() { self.revision.get().cast_signed() } else { 0 }).ok()
    }
}

/// The state of the member before it asks etcd.
#[derive(Clone, Copy, Debug, Default)]
pub struct Occasion {
    /// Changes with a snapshot from the leader, and with an entry whose effect depends on etcd's patch level.
    cause: (u64, RaftIndex),
    revision: Revision,
    has_keys: bool,
}

impl Occasion {
    pub(crate) fn of(Machine { mvcc, etcd, .. }: &Machine) -> Self {
        let cause = (mvcc.era(), etcd.disputed);
        Self { cause, revision: mvcc.revision(), has_keys: mvcc.keys() > 0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The keys at the time of the [`Occasion`] equal those of etcd, so they may become a checkpoint.
    Equal,
    /// The comparison has to be repeated for this reason, with the next etcd member.
    Undecided(&'static str),
    Differs,
}

/// The role of the etcd member that has answered, and the number of connected ones with that role.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Witnesses {
    Voters(usize),
    Learners(usize),
}

/// The results of the comparisons since the start.
#[derive(Debug, Default)]
pub struct HashCheck {
    last_equal: Option<Occasion>,
    /// The number of mismatches since then.
    mismatches: usize,
    /// Those of them with learners.
    learner_mismatches: usize,
    /// This member's hash of the last compaction.
    compaction: Option<KeySpaceHash>,
    /// Until when the equal hash of a compaction counts.
    stored_until: UnixNanos,
}

impl HashCheck {
    /// Whether a comparison is needed even without a checkpoint.
    #[must_use]
    pub fn is_due(&self, now: Occasion) -> bool {
        self.mismatches > 0 || self.last_equal.is_none_or(|equal| equal.cause != now.cause)
    }

    /// Takes this member's hash of a new compaction. Returns the one to compare with etcd's.
    #[doc(hidden)]
    pub const fn compacted(&mut self, own: KeySpaceHash) -> Option<KeySpaceHash> {
        self.compaction.replace(own)
    }

    /// Compares the hashes of a compaction, and returns whether they are equal. Otherwise a full comparison becomes due.
    #[doc(hidden)]
    pub fn judge_stored(&mut self, etcd: EtcdHash, own: KeySpaceHash, now: UnixNanos) -> bool {
        let is_equal = (etcd.hash, etcd.compacted) == (own.hash, own.compacted);
        if is_equal {
            self.stored_until = now.plus_seconds(STORED_VALID_SECONDS);
        } else {
            (self.last_equal, self.stored_until) = (None, UnixNanos::ZERO);
        }
        is_equal
    }

    pub(crate) fn has_stored_evidence(&self, now: UnixNanos) -> bool {
        now < self.stored_until
    }

    /// The number of mismatches since the last equal hash.
    #[doc(hidden)]
    #[must_use]
    pub const fn mismatches(&self) -> usize {
        self.mismatches
    }

    /// Compares two hashes. All `etcd_members` get a turn before the verdict [`Verdict::Differs`], because one of them may be
    /// damaged itself.
    pub fn judge(&mut self, occasion: Occasion, etcd: EtcdHash, own: KeySpaceHash, etcd_members: usize) -> Verdict {
        self.judge_among(occasion, etcd, own, Witnesses::Voters(etcd_members))
    }

    /// Like [`Self::judge`]. The mismatches with voters and with learners count separately.
    pub(crate) fn judge_among(
        &mut self,
        occasion: Occasion,
        etcd: EtcdHash,
        own: KeySpaceHash,
        witnesses: Witnesses,
    ) -> Verdict {
        if own.upto == etcd.revision {
            if own.compacted != etcd.compacted {
                return Verdict::Undecided("the compacted revisions differ");
            }
            if own.hash == etcd.hash && etcd.revision < occasion.revision {
                return Verdict::Undecided("etcd has a lower revision");
            }
            if own.hash == etcd.hash {
                (self.last_equal, self.mismatches, self.learner_mismatches) = (Some(occasion), 0, 0);
                return Verdict::Equal;
            }
        }

        self.mismatches += 1;
        let (mismatches, etcd_members) = match witnesses {
            Witnesses::Voters(count) => (self.mismatches - self.learner_mismatches, count),
            Witnesses::Learners(count) => {
                self.learner_mismatches += 1;
                (self.learner_mismatches, count)
            }
        };

        let is_reliable = occasion.has_keys || etcd.compacted == Revision::ZERO;
        let needed = if is_reliable { MISMATCHES_MIN.max(etcd_members) } else { MISMATCHES_WITHOUT_KEYS };
        if mismatches >= needed { Verdict::Differs } else { Verdict::Undecided("the hashes were different") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REVISION: Revision = Revision::new(9);
    const NOW: Occasion = Occasion { cause: (0, RaftIndex::ZERO), revision: REVISION, has_keys: true };
    const ETCD: EtcdHash = EtcdHash { hash: 7, revision: REVISION, compacted: Revision::ZERO };
    const OWN: KeySpaceHash = KeySpaceHash { hash: 7, revision: REVISION, upto: REVISION, compacted: Revision::ZERO };

    #[test]
    fn only_a_response_with_a_revision_is_a_hash() {
        assert_eq!(EtcdHash::parse(br#"{"header":{"revision":9},"hash":7,"compact_revision":-1}"#), Some(ETCD));
        for other in ["", "{}", "[]", r#"{"header":{"revision":9},"hash":"7"}"#] {
            assert_eq!(EtcdHash::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn a_mismatch_counts_when_all_etcd_members_had_their_turn() {
        for wrong in [KeySpaceHash { hash: 8, ..OWN }, KeySpaceHash { upto: Revision::new(8), ..OWN }] {
            for (members, needed) in [(1, 2), (2, 2), (4, 4)] {
                let mut check = HashCheck::default();
                for (last, verdict) in [(OWN, Verdict::Equal), (wrong, Verdict::Differs)] {
                    for _ in 1..needed {
                        assert!(matches!(check.judge(NOW, ETCD, wrong, members), Verdict::Undecided(_)));
                        assert!(check.is_due(NOW));
                    }
                    assert_eq!(check.judge(NOW, ETCD, last, members), verdict);
                }
            }
        }
    }

    #[test]
    fn mismatches_with_a_learner_do_not_confirm_one_with_a_voter() {
        let (mut check, wrong) = (HashCheck::default(), KeySpaceHash { hash: 8, ..OWN });
        let turns = [Witnesses::Learners(1), Witnesses::Voters(1), Witnesses::Learners(1), Witnesses::Voters(1)];
        let verdicts = turns.map(|witnesses| check.judge_among(NOW, ETCD, wrong, witnesses) == Verdict::Differs);
        assert_eq!(verdicts, [false, false, true, true]);
    }

    #[test]
    fn the_hash_of_a_compaction_counts_for_a_while_or_calls_for_a_scan() {
        let (mut check, now) = (HashCheck::default(), UnixNanos::ZERO);
        assert_eq!(check.judge(NOW, ETCD, OWN, 1), Verdict::Equal);
        assert_eq!([OWN, KeySpaceHash { hash: 8, ..OWN }].map(|own| check.compacted(own)), [None, Some(OWN)]);

        assert!(!check.has_stored_evidence(now) && check.judge_stored(ETCD, OWN, now));
        assert!(
            check.has_stored_evidence(now) && !check.has_stored_evidence(now.plus_seconds(600)) && !check.is_due(NOW)
        );

        assert!(!check.judge_stored(ETCD, KeySpaceHash { hash: 8, ..OWN }, now));
        assert!(!check.has_stored_evidence(now) && check.is_due(NOW));
    }

    #[test]
    fn hashes_of_other_moments_decide_nothing() {
        let mut check = HashCheck::default();
        let compacted = KeySpaceHash { hash: 8, compacted: REVISION, ..OWN };
        let later = Occasion { revision: REVISION.next(), ..NOW };
        for (occasion, own) in [(NOW, compacted), (later, OWN)].repeat(MISMATCHES_WITHOUT_KEYS) {
            assert!(matches!(check.judge(occasion, ETCD, own, 1), Verdict::Undecided(_)));
        }

        assert_eq!(check.judge(NOW, ETCD, OWN, 1), Verdict::Equal);
        assert!(!check.is_due(later));
        assert!(check.is_due(Occasion { cause: (1, RaftIndex::ZERO), ..NOW }));
    }
}
