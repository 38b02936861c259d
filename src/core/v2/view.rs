//! Read access to nodes, in the current state or in a frozen state of the tree, without copying. A frozen state shows
//! the tree as it was at the call of [`super::Store::freeze`].

use std::borrow::Cow;

use ringd_storage::ids::{EtcdIndex, UnixNanos};

use super::event::NodeView;
use super::image::Image;
use super::tree::{ROOT, Reader};
use crate::v3::KeyValue;

/// Identifies a node within one frozen state ([`super::Store::frozen`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub(super) u32);

/// A node in one state of the tree.
#[derive(Clone, Copy)]
pub struct NodeRef<'s> {
    nodes: Reader<'s>,
    id: u32,
}

impl<'s> NodeRef<'s> {
    pub(super) const fn new(nodes: Reader<'s>, id: u32) -> Self {
        Self { nodes, id }
    }

    #[inline]
    fn image(&self) -> &'s Image {
        self.nodes.image(self.id)
    }

    pub const fn id(&self) -> NodeId {
        NodeId(self.id)
    }

    /// The node with this identifier in the same state.
    #[must_use]
    pub const fn other(&self, id: NodeId) -> Self {
        Self { nodes: self.nodes, id: id.0 }
    }

    /// The full path; `/` for the root.
    #[inline]
    pub fn key(&self) -> Cow<'s, [u8]> {
        self.nodes.path(self.id)
    }

    /// The last component of the path, or an empty string for the root.
    #[inline]
    pub fn name(&self) -> &'s [u8] {
        self.image().name()
    }

    /// The value; `None` for a directory, and if the value is in a snapshot file instead of in memory.
    #[inline]
    pub fn value(&self) -> Option<&'s [u8]> {
        self.image().value()
    }

    /// The length of the value, wherever it is. 0 for a directory.
    #[inline]
    pub fn value_len(&self) -> usize {
        self.image().value_len()
    }

    /// This node as a [`KeyValue`] with the location of its value, or `None` unless the value is in a snapshot file. The file
    /// stays in use until the caller drops the result.
    #[inline]
    #[must_use]
    pub fn version_in_file(&self) -> Option<KeyValue> {
        self.image().in_file()?;
        self.nodes.files().lend(&self.key(), self.image())
    }

    #[inline]
    pub fn is_dir(&self) -> bool {
        self.image().is_dir()
    }

    /// Whether this node is the root, which responses show without key and indexes.
    pub const fn is_root(&self) -> bool {
        self.id == ROOT
    }

    /// Whether the name starts with `_`. Listings omit such nodes.
    #[inline]
    pub fn is_hidden(&self) -> bool {
        self.name().first() == Some(&b'_')
    }

    /// `createdIndex`; zero for the root.
    #[inline]
    pub fn created(&self) -> EtcdIndex {
        self.image().created()
    }

    /// `modifiedIndex`; zero for the root.
    #[inline]
    pub fn modified(&self) -> EtcdIndex {
        self.image().modified()
    }

    /// The deadline of this node. Deadlines of parent directories are not considered.
    #[inline]
    pub fn expires_at(&self) -> Option<UnixNanos> {
        self.image().deadline().map(|deadline| deadline.at)
    }

    /// The attributes that responses contain. `key` is the result of [`NodeRef::key`].
    #[inline]
    #[must_use]
    pub fn view<'a>(&self, key: &'a [u8]) -> NodeView<'a>
    where
        's: 'a,
    {
        NodeView { key, ..NodeView::of(self.image()) }
    }

    /// The children, including hidden ones, in no particular order. Empty unless this node is a directory.
    #[inline]
    pub fn children(&self) -> Children<'s> {
        Children { nodes: self.nodes, next: self.nodes.first_child(self.id) }
    }

    /// The next node of the same directory, in the order of [`NodeRef::children`].
    #[inline]
    pub fn next_sibling(&self) -> Option<Self> {
        self.nodes.next_sibling(self.id).map(|id| Self { id, ..*self })
    }
}

/// Iterator over the children of a directory.
#[derive(Clone)]
pub struct Children<'s> {
    nodes: Reader<'s>,
    next: Option<u32>,
}

impl<'s> Iterator for Children<'s> {
    type Item = NodeRef<'s>;

    fn next(&mut self) -> Option<NodeRef<'s>> {
        let id = self.next?;
        self.next = self.nodes.next_sibling(id);
        Some(NodeRef::new(self.nodes, id))
    }
}
