//! The content of a tree slot: the image of a node and its links.

use ringd_storage::snapshot::index_bytes_per_item;

use super::super::image::Image;
use crate::collections::slab::ID_LIMIT;

/// The slot of the root directory.
pub(in super::super) const ROOT: u32 = 0;
/// A link that points to no node.
pub(super) const NONE: u32 = u32::MAX;
/// The value of `first_child` in files, which is etcd's term for nodes that aren't directories.
pub(super) const FILE: u32 = u32::MAX - 1;
const _: () = assert!(FILE > ID_LIMIT && NONE > ID_LIMIT);

/// A slot. Two slots fit into a cache line.
#[derive(Clone)]
pub(super) struct TreeNode {
    pub(super) image: Image,
    /// [`NONE`] for the root and for the top of a removed subtree.
    pub(super) parent: u32,
    /// [`NONE`] for an empty directory, and [`FILE`] for a file.
    pub(super) first_child: u32,
    /// The next sibling, or [`NONE`].
    pub(super) next: u32,
    /// The previous sibling, or [`NONE`].
    pub(super) prev: u32,
}

const _: () = assert!(size_of::<TreeNode>() == 32);

/// Memory of a node in addition to its image: the slot, the reference counters of the image, and the entry in the path index
/// at its usual load factor.
pub(in super::super) const NODE_OVERHEAD_BYTES: u64 = 32 + 16 + 12;

/// Freeing this many bytes of a value takes about as long as freeing a node.
pub(super) const VALUE_BYTES_PER_NODE: usize = 8192;

/// The size of a node for quotas: an upper bound for both its memory and its size in a snapshot, which has whole paths.
pub(super) fn cost(image: &Image) -> u64 {
    image.whole_len() as u64 + NODE_OVERHEAD_BYTES
}

/// The share of a node in the index of a snapshot.
pub(super) fn index_bytes(image: &Image) -> u64 {
    let path_bytes = image.whole_path_len();
    index_bytes_per_item(path_bytes, path_bytes)
}
