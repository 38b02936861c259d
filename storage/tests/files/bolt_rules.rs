//! Checks the rules that bbolt relies on, for trees of all shapes. `bbolt check` reports some violations. Others only cause a
//! panic in a later write transaction of etcd.

use std::collections::BTreeSet;

use ringd_storage::etcd::bolt::Shape;
use ringd_storage::etcd::bolt_writer::BoltWriter;

const PAGE: usize = 4096;
const PAGE_HEAD: usize = 16;
const ELEMENT: usize = 16;
const BUCKET_HEAD: usize = 16;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const NO_FREE_LIST: u64 = u64::MAX;

fn number<const N: usize>(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word[..N].copy_from_slice(&bytes[at..at + N]);
    u64::from_le_bytes(word)
}

struct Element<'a> {
    is_bucket: bool,
    child: u64,
    key: &'a [u8],
    value: &'a [u8],
}

/// The pages of a file, and which of them were visited.
struct Pages<'a> {
    bytes: &'a [u8],
    seen: BTreeSet<u64>,
    leaves: usize,
}

impl<'a> Pages<'a> {
    /// Decodes the elements of a page. Their keys and values must be stored without gaps, and on as few pages as possible.
    fn elements(page: &'a [u8], id: u64) -> (u16, Vec<Element<'a>>) {
        assert_eq!(number::<8>(page, 0), id, "the header of a page has its id");
        let kind = number::<2>(page, 8) as u16;
        let count = number::<2>(page, 10) as usize;
        assert!(kind == LEAF || kind == BRANCH, "page {id} has kind {kind}");
        let mut end = PAGE_HEAD + count * ELEMENT;
        let elements = (0..count).map(|element| {
            let at = PAGE_HEAD + element * ELEMENT;
            let word = |index: usize| number::<4>(page, at + 4 * index) as usize;
            let (flags, position, key, value, child) = match kind {
                LEAF => (word(0), word(1), word(2), word(3), 0),
                _ => (0, word(0), word(1), 0, number::<8>(page, at + 8)),
            };
            assert_eq!(at + position, end, "page {id}: items lie end to end");
            end += key + value;
            assert!(flags <= 1 && key > 0, "page {id}: element {element}");
            let (key, value) = page[at + position..end].split_at(key);
            Element { is_bucket: flags == 1, child, key, value }
        });
        let elements: Vec<_> = elements.collect();
        assert!(elements.is_sorted_by(|one, other| one.key < other.key), "page {id}: keys ascend");
        let further = number::<4>(page, 12) as usize;
        if id > 0 {
            assert_eq!(further + 1, end.div_ceil(PAGE), "page {id}: its length");
        }
        (kind, elements)
    }

    /// Checks a page and all pages below it. Returns the depth of the tree. `range` has the first key according to the parent,
    /// and the first key after the page.
    fn tree(&mut self, id: u64, range: (Option<&[u8]>, Option<&[u8]>), is_top: bool) -> usize {
        let at = id as usize * PAGE;
        assert!(id >= 2 && at < self.bytes.len(), "page {id} is in the file");
        let (kind, elements) = Self::elements(&self.bytes[at..], id);
        for page in id..=id + number::<4>(self.bytes, at + 12) {
            assert!(self.seen.insert(page), "page {page} is used once");
        }
        if let (Some(first), Some(element)) = (range.0, elements.first()) {
            assert_eq!(element.key, first, "page {id}: its parent has its first key");
        }
        assert!(elements.last().is_none_or(|last| range.1.is_none_or(|end| last.key < end)), "page {id}: keys end");
        if kind == LEAF {
            assert!(is_top || !elements.is_empty(), "page {id} is not empty");
            self.leaves += 1;
            elements.iter().filter(|element| element.is_bucket).for_each(|bucket| self.bucket(bucket.value));
            return 1;
        }
        assert!(elements.len() >= 2, "branch page {id} has {} children", elements.len());
        let ends = elements.iter().skip(1).map(|next| Some(next.key)).chain([range.1]);
        let depths: BTreeSet<_> = elements
            .iter()
            .zip(ends)
            .map(|(element, end)| self.tree(element.child, (Some(element.key), end), false))
            .collect();
        assert_eq!(depths.len(), 1, "page {id}: all leaves are equally deep");
        1 + depths.first().expect("a branch page has children")
    }

    fn bucket(&mut self, value: &'a [u8]) {
        match number::<8>(value, 0) {
            0 => {
                let page = &value[BUCKET_HEAD..];
                assert!(page.len() <= PAGE / 4, "an inline bucket is small");
                let (kind, elements) = Self::elements(page, 0);
                assert!(
                    kind == LEAF && elements.iter().all(|element| !element.is_bucket),
                    "an inline bucket has no buckets"
                );
            }
            root => drop(self.tree(root, (None, None), true)),
        }
    }
}

/// Checks a file. Returns the number of leaf pages, without the one that lists the buckets.
fn check(bytes: &[u8]) -> usize {
    let pages = (bytes.len() / PAGE) as u64;
    assert_eq!(bytes.len() % PAGE, 0);
    let mut roots = [0, 1].map(|id: u64| {
        let meta = &bytes[id as usize * PAGE..][..PAGE];
        assert_eq!((number::<8>(meta, 0), number::<2>(meta, 8) as u16), (id, META));
        let content = &meta[PAGE_HEAD..];
        let (root, free, end, transaction) =
            (number::<8>(content, 16), number::<8>(content, 32), number::<8>(content, 40), number::<8>(content, 48));
        assert_eq!((free, end, transaction % 2), (NO_FREE_LIST, pages, id), "a transaction writes its own meta page");
        root
    });
    roots.sort_unstable();
    assert_eq!(roots[0], roots[1]);
    let mut file = Pages { bytes, seen: BTreeSet::from([0, 1]), leaves: 0 };
    file.tree(roots[0], (None, None), true);
    assert_eq!(file.seen.len() as u64, pages, "every page is in use");
    file.leaves - 1
}

/// Writes a file with a small bucket, and a large one with this number of leaf pages.
fn write(leaves: usize, key_bytes: usize) -> Vec<u8> {
    // Two items fill a leaf, together with their elements and its header.
    let least = key_bytes + 32;
    let value = vec![0; least.next_multiple_of(PAGE / 2) - least];

    let (mut shape, mut bytes) = (Shape::default(), Vec::new());
    for _ in 0..2 {
        bytes.clear();
        let mut writer = BoltWriter::begin(shape, &mut bytes);
        for item in 0..2 * leaves {
            let mut key = vec![b'k'; key_bytes];
            key[..8].copy_from_slice(&(item as u64).to_be_bytes());
            writer.put(&key, &value, &mut bytes);
        }
        writer.end_bucket(b"key", &mut bytes);
        writer.put(b"term", &[0; 8], &mut bytes);
        writer.end_bucket(b"meta", &mut bytes);
        shape = writer.finish(&mut bytes);
    }
    bytes
}

#[test]
fn trees_with_any_number_of_leaf_pages_follow_the_rules() {
    // The length of etcd's keys. A branch page has space for 123 children.
    const KEY_BYTES: usize = 17;
    for leaves in 2..=400 {
        assert_eq!(check(&write(leaves, KEY_BYTES)), leaves);
    }
    // A full branch page leaves one child to the next one, and keeps 122. Two levels of branch pages hold this many leaf pages.
    // One more needs a third level.
    const TWO_LEVELS: usize = 122 * 123 + 1;
    for leaves in TWO_LEVELS..=TWO_LEVELS + 2 {
        assert_eq!(check(&write(leaves, KEY_BYTES)), leaves);
    }
}

#[test]
fn trees_with_many_levels_and_long_keys_follow_the_rules() {
    // From 12 children per branch page to keys of which a page can't hold two.
    for key_bytes in [300, 700, 1000, 1300, 2100, 5000] {
        for leaves in 2..=150 {
            assert_eq!(check(&write(leaves, key_bytes)), leaves, "keys of {key_bytes} bytes");
        }
    }
}

#[test]
fn a_file_by_etcd_follows_the_rules_but_has_free_pages() {
    let bytes = include_bytes!("../../../tests/fuzz/corpus/etcd_file/etcd-3.4.23");
    let root = number::<8>(bytes, PAGE_HEAD + 16).max(number::<8>(bytes, PAGE + PAGE_HEAD + 16));
    let mut file = Pages { bytes, seen: BTreeSet::new(), leaves: 0 };
    assert_eq!(file.tree(root, (None, None), true), 1);
}
