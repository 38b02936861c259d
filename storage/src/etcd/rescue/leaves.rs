//! Scans all pages of a file for leaves, whether a tree refers to them or not.
//!
//! A version never changes, so any copy of it is right. But a free page can have versions that a compaction has removed since.

use std::collections::BTreeMap;
use std::io;

use super::{Progress, Version};
use crate::etcd::bolt::{PAGE_BYTES, PAGE_HEAD_BYTES, kind};
use crate::etcd::bolt_reader::{BoltFault, BoltReader, TreePage, page_sizes, word16, word64};
use crate::etcd::import::read_version;
use crate::etcd::inspect::REVISION_LIMIT;
use crate::etcd::schema::{VersionKey, bucket};
use crate::ids::Revision;
use crate::io::fs::FsFile;
use crate::io::medium::{StoredFile as _, read_vec};
use crate::payload::key_value::KeyValueRecord;

/// The number of pages by which the page size is recognized.
const SAMPLE_PAGES: u64 = 1000;

struct Leaf {
    first: VersionKey,
    last: VersionKey,
    page: u64,
}

pub struct Leaves {
    pub(super) bolt: BoltReader<FsFile>,
    /// The leaves with versions, sorted by their first one.
    list: Vec<Leaf>,
    /// The leaves with the buckets.
    pub(super) roots: Vec<u64>,
}

/// Whether these bytes are the beginning of the page with this number.
fn begins_page(bytes: &[u8], page: u64) -> bool {
    bytes.len() >= PAGE_HEAD_BYTES
        && word64(bytes, 0) == page
        && [kind::BRANCH, kind::LEAF, kind::FREE_LIST].contains(&word16(bytes, 8))
}

/// The size at whose multiples most pages begin.
fn guess_page_bytes(file: &FsFile) -> u64 {
    let count = |size: &u64| {
        let begins = |page: &u64| read_vec(file, page * size, PAGE_HEAD_BYTES).is_ok_and(|at| begins_page(&at, *page));
        (2..SAMPLE_PAGES).filter(begins).count()
    };
    page_sizes().chain([PAGE_BYTES as u64]).max_by_key(count).expect("there are page sizes")
}

/// Decodes an item of the bucket with the versions.
pub(super) fn version_of<'a>(key: &[u8], value: &'a [u8]) -> Option<Version<'a>> {
    let (at, record) = read_version(key, value).ok().filter(|(at, _)| at.revision < REVISION_LIMIT)?;
    Some(Version { at, record, is_unconfirmed: false })
}

fn versions_in(node: &TreePage) -> impl Iterator<Item = Version<'_>> {
    (0..node.count).filter_map(|number| node.item(number).ok()).filter_map(|item| version_of(item.key, item.value))
}

impl Leaves {
    pub(super) fn scan(file: &FsFile, progress: Progress<'_>) -> io::Result<Self> {
        let bolt = BoltReader::without_meta(file.clone(), file.len_bytes()?, guess_page_bytes(file));
        let mut leaves = Self { bolt, list: Vec::new(), roots: Vec::new() };

        for page in 2..leaves.bolt.pages {
            progress("scanning for leaves", page, leaves.bolt.pages);
            let Some(node) = leaves.read(page)? else { continue };

            let places = || versions_in(&node).map(|version| version.at);
            leaves.list.extend(places().min().zip(places().max()).map(|(first, last)| Leaf { first, last, page }));
            let mut items = (0..node.count).filter_map(|number| node.item(number).ok());
            if items.any(|item| item.is_bucket && item.key == bucket::KEY.as_bytes()) {
                leaves.roots.push(page);
            }
        }

        leaves.list.sort_by_key(|leaf| leaf.first);
        Ok(leaves)
    }

    /// `None` if the page is no leaf, or if a later page has overwritten its end.
    fn read(&self, page: u64) -> io::Result<Option<TreePage>> {
        let node = match self.bolt.node(page, &mut { u64::MAX }) {
            Err(BoltFault::Io(error)) => return Err(error),
            read => read.ok().filter(|node| node.is_leaf),
        };
        Ok(node.filter(|node| {
            let mut further = node.bytes.chunks(self.bolt.page_bytes as usize).zip(page..).skip(1);
            !further.any(|(bytes, page)| begins_page(bytes, page))
        }))
    }

    /// Visits the versions between two others, in ascending order. `compacted` is the revision of the last compaction.
    ///
    /// A leaf has all versions that existed between its first and its last one. If one leaf lacks a version of another, a
    /// compaction has removed that version, which is then visited as a deletion.
    pub fn between(
        &self,
        (after, before): (Option<VersionKey>, Option<VersionKey>),
        compacted: Revision,
        visit: &mut dyn FnMut(Version<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let is_inside = |at: VersionKey| Some(at) > after && before.is_none_or(|before| at < before);
        let overlaps = |leaf: &&Leaf| Some(leaf.last) > after && before.is_none_or(|before| leaf.first < before);
        let leaves = Vec::from_iter(self.list.iter().filter(overlaps));

        // The last versions of the leaves that were read, and their versions with the number of copies.
        let (mut ends, mut waiting) = (Vec::new(), BTreeMap::<VersionKey, (Vec<u8>, usize)>::new());
        for (number, leaf) in leaves.iter().enumerate() {
            ends.push(leaf.last);
            for version in self.read(leaf.page)?.iter().flat_map(versions_in).filter(|found| is_inside(found.at)) {
                let (message, copies) = waiting.entry(version.at).or_default();
                if *copies == 0 {
                    version.encode_into(message);
                }
                *copies += 1;
            }

            let is_complete = |at: &VersionKey| leaves.get(number + 1).is_none_or(|next| *at < next.first);
            while let Some(next) = waiting.first_entry().filter(|next| is_complete(next.key())) {
                let (at, (message, copies)) = next.remove_entry();
                ends.retain(|last| *last >= at);

                let is_unconfirmed = at.revision <= compacted;
                let at = VersionKey { is_deletion: at.is_deletion || is_unconfirmed && copies < ends.len(), ..at };
                visit(Version { at, record: KeyValueRecord::decode(&message).unwrap_or_default(), is_unconfirmed })?;
            }
        }
        Ok(())
    }
}
