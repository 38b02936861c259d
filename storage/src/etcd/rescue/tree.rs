//! Reads the trees of one transaction, and skips each page that doesn't fit into its place.
//!
//! Pages have no checksums. But a branch repeats the first key of each child, which reveals most pages of other transactions.

use std::io;
use std::ops::RangeInclusive;

use crate::etcd::bolt::{NO_FREE_LIST, PAGE_HEAD_BYTES, kind};
use crate::etcd::bolt_reader::{BoltFault, BoltReader, DEPTH_MAX, Item, TreePage, word16, word64};
use crate::io::fs::FsFile;
use crate::io::medium::read_vec;

/// A page, or an item of it, that is skipped.
pub(super) struct Fault<'a> {
    pub page: u64,
    pub what: &'static str,
    /// The first key that is skipped, if it is known.
    pub first: Option<&'a [u8]>,
}

/// Gets each item with its page, and each fault, in the order of the keys.
pub(super) type Visit<'v> = &'v mut dyn FnMut(Result<(u64, Item<'_>), Fault<'_>>) -> io::Result<()>;

pub(super) struct Walk<'b> {
    bolt: &'b BoltReader<FsFile>,
    is_used: Vec<bool>,
    /// Pages that claim further pages without having items in them.
    surplus: Vec<(u64, RangeInclusive<u64>)>,
}

impl<'b> Walk<'b> {
    pub fn new(bolt: &'b BoltReader<FsFile>) -> Self {
        Self { bolt, is_used: vec![false; bolt.pages as usize], surplus: Vec::new() }
    }

    /// Visits the items that describe the buckets.
    pub fn buckets(&mut self, visit: Visit<'_>) -> io::Result<()> {
        self.page(self.bolt.node(self.bolt.root, &mut { u64::MAX }), (None, None), 0, visit)
    }

    pub fn bucket(&mut self, bucket: &[u8], visit: Visit<'_>) -> io::Result<()> {
        self.page(self.bolt.root_of(bucket, &mut { u64::MAX }), (None, None), 0, visit)
    }

    /// The page must begin with the key `first`, and end before `limit`.
    fn page(
        &mut self,
        read: Result<TreePage, BoltFault>,
        (first, limit): (Option<&[u8]>, Option<&[u8]>),
        depth: usize,
        visit: Visit<'_>,
    ) -> io::Result<()> {
        let node = match read {
            Ok(node) => node,
            Err(BoltFault::Page { page, what }) => {
                return visit(Err(Fault { page: self.bolt.page_in_file(page), what, first }));
            }
            Err(fault) => return Err(io::Error::other(fault)),
        };
        let page = self.bolt.page_in_file(node.id);
        if let Err(what) = self.claim(&node, first, depth) {
            return visit(Err(Fault { page, what, first }));
        }

        let mut previous = None;
        for number in 0..node.count {
            // A key that is too high must not hide all that follow.
            let key = node.key(number).filter(|key| Some(*key) > previous);
            let next = (number + 1 < node.count).then(|| node.key(number + 1)).flatten();
            let next = next.filter(|next| Some(*next) > previous).into_iter().chain(limit).min();
            if key.is_none_or(|key| next.is_some_and(|next| key >= next)) {
                visit(Err(Fault { page, what: "breaks the order of keys", first: None }))?;
                continue;
            }

            previous = key;
            if node.is_leaf {
                let fault = |_| Fault { page, what: "has an item that exceeds the page", first: key };
                visit(node.item(number).map(|item| (page, item)).map_err(fault))?;
            } else {
                self.page(self.bolt.node(node.child(number), &mut { u64::MAX }), (key, next), depth + 1, visit)?;
            }
        }
        Ok(())
    }

    /// Marks a page as used, if it fits.
    fn claim(&mut self, node: &TreePage, first: Option<&[u8]>, depth: usize) -> Result<(), &'static str> {
        if depth > DEPTH_MAX {
            return Err("is too deep in the tree");
        }
        if node.count == 0 && (first.is_some() || !node.is_leaf) || first.is_some() && node.key(0) != first {
            return Err("has other keys than its parent expects");
        }
        if node.id == 0 {
            return Ok(());
        }

        let pages = &mut self.is_used[node.id as usize..][..node.bytes.len() / self.bolt.page_bytes as usize];
        if pages.contains(&true) {
            return Err("is in the tree more than once");
        }
        pages.fill(true);
        if node.further_pages() >= pages.len() as u64 {
            self.surplus.push((node.id, node.id + pages.len() as u64..=node.id + node.further_pages()));
        }
        Ok(())
    }

    /// After all buckets were read: a page that bbolt would use twice, and the reason.
    pub fn double_use(&self) -> io::Result<Option<(u64, &'static str)>> {
        let is_used = |page: u64| page < 2 || self.is_used.get(page as usize) != Some(&false);
        if let Some((page, _)) = self.surplus.iter().find(|(_, pages)| pages.clone().any(is_used)) {
            return Ok(Some((*page, "extends into another page")));
        }

        let BoltReader { file, free_list, page_bytes, pages, .. } = self.bolt;
        if *free_list == NO_FREE_LIST {
            return Ok(None);
        }
        let broken = Some(((*free_list).min(*pages), "is no valid list of free pages"));
        if is_used(*free_list) {
            return Ok(broken);
        }

        // A long list has its length in place of the first number.
        let head = read_vec(file, free_list * page_bytes, PAGE_HEAD_BYTES + 8)?;
        let (skipped, count) = match word16(&head, 10) {
            u16::MAX => (8, word64(&head, PAGE_HEAD_BYTES)),
            count => (0, count.into()),
        };
        if word64(&head, 0) != *free_list || word16(&head, 8) != kind::FREE_LIST || count > *pages {
            return Ok(broken);
        }

        let list = read_vec(file, free_list * page_bytes + PAGE_HEAD_BYTES as u64 + skipped, count as usize * 8)?;
        let mut free = Vec::from_iter(list.as_chunks().0.iter().map(|page| u64::from_le_bytes(*page)));
        free.sort_unstable();
        free.dedup();
        let is_valid = free.len() as u64 == count && !free.into_iter().any(|page| page == *free_list || is_used(page));
        Ok(broken.filter(|_| !is_valid))
    }
}
