//! The members of a cluster according to its log, for programs that read a directory without running a node. Also derives the
//! ids of the initial members and of the cluster, by the same rule as etcd.

use std::collections::{BTreeMap, BTreeSet};

use sha1::{Digest, Sha1};

use super::MemberRecord;
use super::codec;
use super::command::{self, Command, Proposal};
pub use super::compat::Meaning;
use super::item_class::ItemClass;
use crate::ids::{ClusterId, MemberId, Term};
use crate::log::record::Entry;

/// The term of the entries with which a cluster begins. Entries of elected leaders have higher terms.
pub const BOOTSTRAP_TERM: Term = Term::new(1);
/// The [`super::conf_change::Change::kind`] of a removal.
pub const REMOVE: u64 = 1;

/// The id of an initial member: the first 8 bytes of the SHA-1 hash of its sorted peer URLs and the cluster token.
#[must_use]
pub fn member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut sorted: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for url in sorted {
        hash.update(url);
    }
    hash.update(token);
    MemberId::new(first_8_bytes(hash))
}

/// The id of a cluster: the first 8 bytes of the SHA-1 hash of its sorted member ids.
#[must_use]
pub fn cluster_id(members: impl Iterator<Item = MemberId>) -> ClusterId {
    let mut sorted: Vec<MemberId> = members.collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.get().to_be_bytes());
    }
    ClusterId::new(first_8_bytes(hash))
}

fn first_8_bytes(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("SHA-1 has 20 bytes"))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMember {
    pub id: MemberId,
    /// Empty until the member has started for the first time.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
}

impl From<MemberRecord<'_>> for KnownMember {
    fn from(record: MemberRecord<'_>) -> Self {
        let owned = |urls: Vec<&str>| urls.into_iter().map(str::to_owned).collect();
        Self {
            id: record.id,
            name: record.name.to_owned(),
            peer_urls: owned(record.peer_urls),
            client_urls: owned(record.client_urls),
        }
    }
}

impl KnownMember {
    /// Converts the member to a record with the id `id`.
    #[must_use]
    pub fn record(&self, id: MemberId) -> MemberRecord<'_> {
        MemberRecord {
            id,
            name: &self.name,
            peer_urls: self.peer_urls.iter().map(String::as_str).collect(),
            client_urls: self.client_urls.iter().map(String::as_str).collect(),
        }
    }
}

/// The members after the entries that were applied so far.
#[derive(Clone, Debug, Default)]
pub struct Members {
    known: BTreeMap<MemberId, KnownMember>,
    /// Removed members, which can't be added again.
    removed: BTreeSet<MemberId>,
}

impl Members {
    /// Adds the member or the removed member in a snapshot item. Ignores other items. The error is a text for the user.
    pub fn restore(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        if key.first() == Some(&(ItemClass::Member as u8)) {
            let record: MemberRecord<'_> = codec::decode(value).map_err(|error| format!("a member record: {error}"))?;
            self.known.insert(record.id, record.into());
        } else if let Some((&class, id)) = key.split_first()
            && class == ItemClass::RemovedMember as u8
        {
            let id = id.try_into().map_err(|_| "a removed member has a malformed id".to_owned())?;
            self.removed.insert(MemberId::new(u64::from_be_bytes(id)));
        }
        Ok(())
    }

    /// Applies an entry, even if it isn't committed. The error is a text for the user.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), String> {
        match command::Meaning::of(entry)? {
            command::Meaning::Change(change) => {
                for removed in change.changes.iter().filter(|change| change.kind == REMOVE) {
                    let id = MemberId::new(removed.node);
                    self.known.remove(&id);
                    self.removed.insert(id);
                }
                if !change.context.is_empty() {
                    let record: MemberRecord<'_> = codec::decode(change.context).map_err(|error| error.to_string())?;
                    // Removals have a record as well. An entry that adds a known or removed member again has no effect.
                    if !self.removed.contains(&record.id) {
                        self.known.entry(record.id).or_insert_with(|| record.into());
                    }
                }
            }
            command::Meaning::Proposal(Proposal { command: Command::Publish(record), .. }) => {
                if let Some(known) = self.known.get_mut(&record.id) {
                    let peer_urls = std::mem::take(&mut known.peer_urls);
                    *known = KnownMember { peer_urls, ..record.into() };
                }
            }
            command::Meaning::Proposal(Proposal { command: Command::UpdateMember(record), .. }) => {
                if let Some(known) = self.known.get_mut(&record.id) {
                    known.peer_urls = KnownMember::from(record).peer_urls;
                }
            }
            command::Meaning::Proposal(_) | command::Meaning::Nothing => {}
        }
        Ok(())
    }

    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&KnownMember> {
        self.known.get(&id)
    }

    /// All members, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = &KnownMember> {
        self.known.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::RaftIndex;
    use crate::log::record::EntryKind;
    use crate::payload::protobuf::{push_message, push_number};

    #[test]
    fn ids_equal_those_of_etcd() {
        // From the log of etcd 3.4 with its default configuration.
        let id = member_id(&["http://localhost:2380".to_owned()], "etcd-cluster");
        assert_eq!(id.to_string(), "8e9e05c52164694d");
        assert_eq!(cluster_id([id].into_iter()).to_string(), "cdf818194e3a8c32");
    }

    #[test]
    fn the_order_of_urls_does_not_matter() {
        let forward = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        let backward = ["http://b:1".to_owned(), "http://a:1".to_owned()];
        assert_eq!(member_id(&forward, "t"), member_id(&backward, "t"));
    }

    #[test]
    fn a_removed_member_is_not_added_again() {
        let change = |kind, id| {
            let (mut context, mut data) = (Vec::new(), Vec::new());
            let id = MemberId::new(id);
            codec::encode_into(&KnownMember::default().record(id), &mut context);
            push_number(&mut data, 2, kind);
            push_number(&mut data, 3, id.get());
            push_message(&mut data, 4, &context);
            let (index, term) = (RaftIndex::new(1), BOOTSTRAP_TERM);
            Entry { kind: EntryKind::ConfChange, index, term, data, context: Vec::new() }
        };
        let mut members = Members::default();
        members.restore(&[&[ItemClass::RemovedMember as u8][..], &4_u64.to_be_bytes()].concat(), &[]).unwrap();
        for (kind, id) in [(0, 1), (0, 2), (0, 3), (REMOVE, 2), (0, 2), (0, 4)] {
            members.apply(&change(kind, id)).unwrap();
        }
        assert_eq!(members.iter().map(|member| member.id.get()).collect::<Vec<_>>(), [1, 3]);
    }
}
