//! Events: the record of one change, for responses, watchers and the history.
//!
//! The index of an event is the store index after the change, so each event has a unique index.

use std::convert::Infallible;
use std::rc::Rc;

use ringd_storage::change_index::{Note, NoteKind};
use ringd_storage::ids::{EtcdIndex, UnixNanos};

use super::files_in_use::version_in_file;
use super::image::Image;
use crate::v3::KeyValue;

/// The type of a change. Snapshots contain these numbers (`EventRecord::action`), so existing numbers never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Action {
    /// PUT without conditions.
    Set = 1,
    /// PUT with `prevExist=false`, and POST.
    Create = 2,
    /// PUT with `prevExist=true`.
    Update = 3,
    /// PUT with `prevValue` or `prevIndex`.
    CompareAndSwap = 4,
    /// DELETE.
    Delete = 5,
    /// DELETE with `prevValue` or `prevIndex`.
    CompareAndDelete = 6,
    /// The TTL of a node has passed.
    Expire = 7,
    /// An internal change, such as a new cluster version. Invisible to clients.
    Bookkeeping = 8,
}

impl Action {
    /// The name in the `action` field of responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
            Self::Bookkeeping => "bookkeeping",
        }
    }

    /// Whether the change removes the node. The node of such an event has no value and no deadline.
    pub const fn removes(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete | Self::Expire)
    }

    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Set,
            2 => Self::Create,
            3 => Self::Update,
            4 => Self::CompareAndSwap,
            5 => Self::Delete,
            6 => Self::CompareAndDelete,
            7 => Self::Expire,
            8 => Self::Bookkeeping,
            _ => return None,
        })
    }
}

/// One change. The response, the history and all notified watchers share the same event.
pub struct Event {
    /// The store index after the change, and the node's `modifiedIndex`.
    pub index: EtcdIndex,
    /// The time of the change. The `ttl` in responses is relative to this time.
    pub at: UnixNanos,
    pub action: Action,
    /// Whether watchers ignore the event, which is the case for refreshes and internal changes.
    pub silent: bool,
    /// The node after the change. If the change removes the node, this is the same image as `prev`, and responses use only the
    /// path, the type and the `createdIndex` of this image.
    pub(super) node: Image,
    pub(super) prev: Option<Image>,
}

/// The attributes of a node in an event or a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeView<'a> {
    /// The full path from the root directory.
    pub key: &'a [u8],
    /// `None` for directories and removed nodes, and if the value is in a file.
    pub value: Option<&'a [u8]>,
    pub dir: bool,
    /// `createdIndex`.
    pub created: EtcdIndex,
    /// `modifiedIndex`.
    pub modified: EtcdIndex,
    pub expires_at: Option<UnixNanos>,
}

impl<'a> NodeView<'a> {
    pub(super) fn of(image: &'a Image) -> Self {
        Self {
            key: image.path(),
            value: image.value(),
            dir: image.is_dir(),
            created: image.created(),
            modified: image.modified(),
            expires_at: image.deadline().map(|deadline| deadline.at),
        }
    }
}

impl Event {
    /// The path of the changed node.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.node.path()
    }

    /// The `node` field of the response.
    #[must_use]
    pub fn node(&self) -> NodeView<'_> {
        let view = NodeView::of(&self.node);
        if self.action.removes() {
            return NodeView { value: None, expires_at: None, modified: self.index, ..view };
        }
        view
    }

    /// The `prevNode` field of the response.
    #[inline]
    pub fn prev(&self) -> Option<NodeView<'_>> {
        self.prev.as_ref().map(NodeView::of)
    }

    /// The note for the change index.
    pub(super) fn note(&self) -> Note<'_> {
        let (action, is_dir) = (self.action as u8, self.node.is_dir());
        let kind = if self.action.removes() {
            NoteKind::RemoveNode { action, is_dir }
        } else {
            // Whole seconds, rounded up, as etcd reports a TTL.
            let ttl = self.node.deadline().map(|deadline| deadline.at.nanos_since(self.at).div_ceil(1_000_000_000));
            NoteKind::SetNode { action, is_dir, is_refresh: self.silent, ttl }
        };

        let previous = self.prev.as_ref().filter(|prev| !prev.is_dir()).map_or(0, |prev| prev.modified().get());
        Note { kind, key: self.key(), number: self.index.get(), previous }
    }

    /// Whether the change created a node. The response then has the status 201 instead of 200.
    #[inline]
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.prev.is_none())
    }

    /// Upper bound for the memory that the event occupies if its values are in memory. The tree may share a part of this memory.
    #[inline]
    pub fn weight(&self) -> usize {
        size_of::<Self>() + self.images().map(Image::len).sum::<usize>()
    }

    /// The images without duplicates.
    #[inline]
    pub(super) fn images(&self) -> impl Iterator<Item = &Image> {
        let prev = self.prev.as_ref().filter(|prev| !prev.same(&self.node));
        std::iter::once(&self.node).chain(prev)
    }

    /// The part of [`Event::weight`] that isn't in memory.
    #[inline]
    pub(super) fn saved_bytes(&self) -> usize {
        self.images().map(Image::saved_bytes).sum::<u64>() as usize
    }

    /// Whether all values are in memory, and not in snapshot files.
    #[inline]
    pub fn is_in_memory(&self) -> bool {
        self.node.in_file().is_none() && self.prev.as_ref().is_none_or(|prev| prev.in_file().is_none())
    }

    /// The nodes whose values are in files.
    #[inline]
    pub fn versions_in_files(&self) -> impl Iterator<Item = KeyValue> {
        self.images().filter_map(|image| version_in_file(image.path(), image))
    }

    /// The event with its values in memory. `whole` returns a node of [`Event::versions_in_files`] with its value.
    ///
    /// # Errors
    /// A value could not be read: the error that `whole` returns.
    pub fn complete<E>(
        self: &Rc<Self>,
        mut whole: impl FnMut(&KeyValue) -> Result<KeyValue, E>,
    ) -> Result<Rc<Self>, E> {
        if self.is_in_memory() {
            return Ok(Rc::clone(self));
        }
        self.map_images(|image| match version_in_file(image.path(), image) {
            Some(without) => whole(&without).map(|whole| image.with_value(whole.node_parts().2)),
            None => Ok(image.clone()),
        })
    }

    /// The event for responses if the previous value is in a file and can't be read. Its `prevNode` has no value.
    #[inline]
    #[must_use]
    pub fn without_previous_value(&self) -> Rc<Self> {
        let node = if self.action.removes() { self.node.without_value_in_file() } else { self.node.clone() };
        Rc::new(Self { node, prev: self.prev.as_ref().map(Image::without_value_in_file), ..*self })
    }

    /// The event with the value of one node in memory.
    pub(super) fn with_value(&self, whole: &KeyValue) -> Rc<Self> {
        let is_wanted =
            |image: &Image| version_in_file(image.path(), image).is_some_and(|version| version.is_same_version(whole));
        let Ok(event) = self.map_images(|image| {
            let image = if is_wanted(image) { image.with_value(whole.node_parts().2) } else { image.clone() };
            Ok::<_, Infallible>(image)
        });
        event
    }

    fn map_images<E>(&self, mut map: impl FnMut(&Image) -> Result<Image, E>) -> Result<Rc<Self>, E> {
        let node = map(&self.node)?;
        let prev = match &self.prev {
            Some(prev) if prev.same(&self.node) => Some(node.clone()),
            prev => prev.as_ref().map(&mut map).transpose()?,
        };
        Ok(Rc::new(Self { node, prev, ..*self }))
    }
}
