//! Computes etcd's hash of the key space at a revision (`HashKV`), in slices while the key space continues to change.
//!
//! The result equals that of etcd 3.4 for the same history. The hash covers all versions after the last compaction up
//! to the revision, and the earlier versions that are still current at the revision. If no key exists at the revision,
//! the hash covers all versions that the compaction has kept.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ringd_storage::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey};
use ringd_storage::ids::Revision;
use ringd_storage::payload::v3::KeyRange;

use super::Mvcc;
use super::holds::{Hold, Holder};
use super::key_value::Parts;
use super::known_hashes::KeySpaceHash;
use super::needed::NeededValues;
use super::response::Rejection;
use super::versions::{NONE, end_of};

/// Number of versions per slice, which takes a few tenths of a millisecond.
const SLICE: usize = if cfg!(test) { 3 } else { 1024 };
/// Hashing this many bytes takes about as long as finding a version.
const STEP_BYTES: usize = 4096;
/// Number of versions whose values are requested together.
const AHEAD: u64 = 64;

/// The next step of the computation.
enum HashStage {
    /// Return the hash, which is known.
    Done,
    /// Find the versions that a compaction has kept, starting with this key.
    Keys(Vec<u8>),
    /// Hash the versions that a compaction has kept.
    Remaining,
    /// Hash all later versions, starting at this position in the log of versions.
    Log(u64),
}

/// A version that a compaction has kept: its revision, its position in the revision, its slot, and whether the version is
/// current at the requested revision.
type Remaining = (Revision, u32, u32, bool);

pub struct HashReader {
    asked: i64,
    found: KeySpaceHash,
    era: u64,
    /// Holds the revision of the last compaction before the start.
    hold: Hold,
    /// Whether [`HashStage::Keys`] has found a key that exists at the requested revision.
    has_keys: bool,
    /// See [`HashReader::as_if_without_keys`].
    ignores_keys: bool,
    remaining: BinaryHeap<Reverse<Remaining>>,
    stage: HashStage,
    needed: NeededValues,
}

impl Mvcc {
    /// Starts computing the hash at a revision. Zero and negative numbers stand for the current revision.
    ///
    /// # Errors
    /// The revision is in the future, or before the last compaction and its hash is unknown.
    pub fn begin_hash(&self, revision: i64) -> Result<HashReader, Rejection> {
        let asked = u64::try_from(revision).ok().filter(|revision| *revision > 0).map(Revision::new);
        let known = asked.and_then(|revision| self.hashes.borrow().of_compaction(revision));
        let deferred = self.hashes.borrow().deferred().find(|(revision, _)| Some(*revision) == asked);
        let compacted = deferred.map_or(self.compacted, |(_, before)| before);
        if known.is_none() && asked.is_some_and(|revision| revision < compacted) {
            return Err(Rejection::Compacted);
        }
        if asked.is_some_and(|revision| revision > self.revision) {
            return Err(Rejection::FutureRevision);
        }

        let (found, stage, keys) = match known {
            Some(known) => (KeySpaceHash { revision: self.revision, ..known }, HashStage::Done, 0),
            None => {
                let revision = self.revision;
                let start =
                    KeySpaceHash { hash: crc32c::crc32c(b"key"), revision, upto: asked.unwrap_or(revision), compacted };
                if compacted == Revision::ZERO {
                    (start, HashStage::Remaining, 0)
                } else {
                    (start, HashStage::Keys(vec![0]), self.index.live() as usize)
                }
            }
        };
        Ok(HashReader {
            asked: revision,
            found,
            era: self.era,
            hold: self.versions.holds.hold(compacted, Holder::Read),
            has_keys: false,
            ignores_keys: false,
            // Allocated at once, to avoid copying during growth.
            remaining: BinaryHeap::with_capacity(keys),
            stage,
            needed: NeededValues::default(),
        })
    }

    /// Precedes a compaction, and keeps its versions until the hash at its revision is computed.
    pub(crate) fn defer_hash(&mut self, compaction: i64) {
        let revision = Revision::new(u64::try_from(compaction).unwrap_or_default());
        if self.compacted < revision && revision <= self.revision {
            self.hashes.get_mut().defer(revision, self.versions.holds.hold(self.compacted, Holder::DeferredHash));
        }
    }

    /// The revisions of the compactions that wait for their hashes, the oldest first.
    #[doc(hidden)]
    #[must_use]
    pub fn deferred_hashes(&self) -> Vec<Revision> {
        self.hashes.borrow().deferred().map(|(revision, _)| revision).collect()
    }

    pub(crate) fn forget_deferred_hashes(&mut self) {
        self.hashes.get_mut().forget_deferred();
    }
}

impl HashReader {
    /// Includes all versions that the compaction has kept. Some releases of etcd do so if the revision has deleted all keys, even
    /// if it has put one again.
    #[doc(hidden)]
    #[must_use]
    pub fn as_if_without_keys(self) -> Self {
        Self { ignores_keys: true, ..self }
    }

    /// The values that must be provided before the computation can continue.
    pub const fn needed(&mut self) -> &mut NeededValues {
        &mut self.needed
    }

    /// Processes the next slice. Returns `None` until the hash is complete. Values may have to be provided in between.
    ///
    /// # Errors
    /// [`Rejection::Compacted`] if the computation has to start again, and the revision was compacted in the meantime.
    pub fn slice(&mut self, store: &Mvcc) -> Result<Option<KeySpaceHash>, Rejection> {
        if self.era != store.era || !store.keeps(&mut self.hold) {
            // The versions that were found so far may not exist any more.
            *self = store.begin_hash(self.asked)?;
        }

        let mut steps = SLICE;
        while steps > 0 {
            match &mut self.stage {
                HashStage::Done => return Ok(Some(self.found)),
                HashStage::Keys(from) => {
                    let from = std::mem::take(from);
                    self.find_remaining(store, &from, &mut steps);
                }
                HashStage::Remaining => match self.remaining.peek() {
                    Some(&Reverse((_, _, id, stays))) => {
                        let cost =
                            if stays || !self.has_keys || self.ignores_keys { self.add(store, id) } else { Some(1) };
                        let Some(cost) = cost else { break };
                        self.remaining.pop();
                        steps = steps.saturating_sub(cost);
                    }
                    None => self.stage = HashStage::Log(store.versions.log_find(self.found.compacted.next())),
                },
                HashStage::Log(at) => {
                    let id = (*at < store.versions.log_end()).then(|| store.versions.logged(*at));
                    let Some(id) = id.filter(|id| store.versions[*id].revision <= self.found.upto) else {
                        match self.found.compacted == store.compacted {
                            _ if self.ignores_keys => {}
                            true => store.hashes.borrow_mut().add(self.found),
                            false => store.hashes.borrow_mut().add_late(self.found),
                        }
                        return Ok(Some(self.found));
                    };
                    let next = *at + 1;
                    let Some(cost) = self.add(store, id) else {
                        for later in next..(next + AHEAD).min(store.versions.log_end()) {
                            self.needed.request(&store.versions.message(store.versions.logged(later)));
                        }
                        break;
                    };
                    self.stage = HashStage::Log(next);
                    steps = steps.saturating_sub(cost);
                }
            }
        }
        Ok(None)
    }

    fn find_remaining(&mut self, store: &Mvcc, from: &[u8], steps: &mut usize) {
        let versions = &store.versions;
        let mut next = None;
        store.walk(&KeyRange { key: from, end: b"\0" }, |head| {
            if *steps == 0 {
                next = Some(versions.key(head).to_vec());
                return false;
            }
            *steps -= 1;
            let now = versions.visible_before(head, end_of(self.found.upto), steps);
            self.has_keys |= now.is_some();
            if let Some(id) = versions.visible_before(head, end_of(self.found.compacted), steps) {
                self.remaining.push(Reverse((versions[id].revision, versions[id].sub(), id, now == Some(id))));
            }
            true
        });
        if let (None, Some(bump)) = (&next, store.bump) {
            self.has_keys = true;
            self.remaining.push(Reverse((bump, 0, NONE, true)));
        }
        self.stage = next.map_or(HashStage::Remaining, HashStage::Keys);
    }

    /// Hashes a version in etcd's format. Returns the cost, or `None` if the value has to be read first. [`NONE`] stands for
    /// [`Mvcc::bump`].
    fn add(&mut self, store: &Mvcc, id: u32) -> Option<usize> {
        if let (NONE, Some(revision)) = (id, store.bump) {
            let key = VersionKey { revision, sub: 0, is_deletion: false };
            self.found.hash = crc32c::crc32c_append(self.found.hash, key.encode(&mut [0; VERSION_KEY_BYTES_MAX]));
            return Some(1);
        }

        let version = &store.versions[id];
        let kv = self.needed.get(&store.versions.message(id))?;
        let (mut buffer, is_deletion) = ([0; VERSION_KEY_BYTES_MAX], version.is_deleted());
        let key = VersionKey { revision: version.revision, sub: version.sub().into(), is_deletion }.encode(&mut buffer);
        let hash = &mut self.found.hash;
        if is_deletion {
            let mut only_key = Vec::new();
            Parts { key: kv.key(), ..Parts::default() }.encode_into(&mut only_key);
            *hash = crc32c::crc32c_append(crc32c::crc32c_append(*hash, key), &only_key);
        } else {
            *hash = crc32c::crc32c_append(crc32c::crc32c_append(*hash, key), kv.bytes());
        }
        Some(1 + kv.bytes().len() / STEP_BYTES)
    }
}
