//! Images: the state of one node as a shared, immutable byte string.
//!
//! The tree has the current image of each node. Events and frozen states share the same allocations. A change creates a new
//! image.
//!
//! ```text
//! flags u8 | path length u16 | modified u64 | [created u64] | [deadline u64 | expiry seq u64] | [whole u16] | path | value
//! ```
//!
//! `created` is omitted if it equals `modified`, which is the case after each unconditional set. Long values can be in a snapshot
//! file instead of in the image (`placement.rs`).
//!
//! Events contain the whole path. The tree also stores the whole path if it has at most [`WHOLE_PATH_MAX`] bytes, so that a
//! lookup compares a single string and events share the tree's images. For longer paths, the tree stores only the last
//! component, because the memory for deep trees would otherwise grow with the square of their depth. `whole` is the length of
//! the whole path in this case.

use std::rc::Rc;

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::payload::detached::ValueLocation;
use ringd_storage::snapshot::LONG_VALUE_BYTES;

const FLAG_DIR: u8 = 1;
const FLAG_DEADLINE: u8 = 2;
const FLAG_CREATED: u8 = 4;
const FLAG_NAME_ONLY: u8 = 8;
const FLAG_VALUE_OMITTED: u8 = 16;
const PATH_LEN_AT: usize = 1;
const MODIFIED_AT: usize = 3;
const OPTIONAL_AT: usize = 11;
const WORD_BYTES: usize = 8;
const WHOLE_BYTES: usize = 2;
const HEADER_BYTES_MAX: usize = OPTIONAL_AT + 3 * WORD_BYTES + WHOLE_BYTES;

/// Maximum length of a path. Limits the number of directories that one request can create.
pub const PATH_BYTES_MAX: usize = 8192;
const _: () = assert!(PATH_BYTES_MAX <= u16::MAX as usize);
/// Maximum length of paths that the tree stores completely. Smaller in tests, so that they cover both cases.
pub(super) const WHOLE_PATH_MAX: usize = if cfg!(test) { 4 } else { 255 };

/// The time at which a node expires, and its position among nodes that expire at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeDeadline {
    pub(super) at: UnixNanos,
    pub(super) seq: u64,
}

/// A value in a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileValue {
    pub(super) location: ValueLocation,
    /// The number of the file. All images with values in the file share this allocation, so its reference count shows whether
    /// the file is in use (`files_in_use.rs`).
    pub(super) file: Rc<u32>,
}

/// The content of a node.
#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    Directory,
    Value(&'a [u8]),
    InFile(&'a FileValue),
}

impl<'a> Content<'a> {
    /// `None` stands for a directory.
    pub(super) fn of(value: Option<&'a [u8]>) -> Self {
        value.map_or(Self::Directory, Self::Value)
    }
}

/// The state of a node. Clones share the same bytes.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Image {
    /// The node is a directory, or its value is in memory.
    InMemory(Rc<[u8]>),
    /// The value is in a snapshot file.
    InFile(Rc<PlacedImage>),
}

#[derive(PartialEq, Eq)]
pub(super) struct PlacedImage {
    /// The image without its value.
    head: Box<[u8]>,
    value: FileValue,
}

/// Memory that an image with its value in a file needs in addition to the bytes without the value, including the overhead of the
/// allocator.
const PLACED_BYTES: usize = size_of::<PlacedImage>() + 32;

/// The content of an image.
#[derive(Clone, Copy)]
pub(super) struct ImageParts<'a> {
    pub(super) path: &'a [u8],
    pub(super) content: Content<'a>,
    pub(super) created: EtcdIndex,
    pub(super) modified: EtcdIndex,
    pub(super) deadline: Option<NodeDeadline>,
}

impl ImageParts<'_> {
    /// Builds an image with the whole path. `scratch` is a reusable buffer.
    ///
    /// # Panics
    /// The path is longer than [`PATH_BYTES_MAX`]. Callers check the length first.
    pub(super) fn build(&self, scratch: &mut Vec<u8>) -> Image {
        self.lay_out(None, scratch)
    }

    /// Builds an image for the tree, which contains only the last component of a long path.
    pub(super) fn build_stored(&self, scratch: &mut Vec<u8>) -> Image {
        if self.path.len() <= WHOLE_PATH_MAX {
            return self.lay_out(None, scratch);
        }
        Self { path: name_of(self.path), ..*self }.lay_out(Some(self.path.len() as u16), scratch)
    }

    /// Builds the images for an event and for the tree. They share one allocation unless the path is long.
    #[inline]
    pub(super) fn build_both(&self, scratch: &mut Vec<u8>) -> (Image, Image) {
        let whole = self.build(scratch);
        let stored = if self.path.len() <= WHOLE_PATH_MAX { whole.clone() } else { self.build_stored(scratch) };
        (whole, stored)
    }

    /// `whole` is the length of the whole path if `self.path` is only its last component.
    fn lay_out(&self, whole: Option<u16>, scratch: &mut Vec<u8>) -> Image {
        assert!(self.path.len() <= PATH_BYTES_MAX, "image: path of {} bytes", self.path.len());
        let value = if let Content::Value(value) = self.content { value } else { b"" };
        let mut flags = if whole.is_some() { FLAG_NAME_ONLY } else { 0 };
        if matches!(self.content, Content::Directory) {
            flags |= FLAG_DIR;
        }
        if self.deadline.is_some() {
            flags |= FLAG_DEADLINE;
        }
        if self.created != self.modified {
            flags |= FLAG_CREATED;
        }
        scratch.clear();
        scratch.reserve(HEADER_BYTES_MAX + self.path.len() + value.len());
        scratch.push(flags);
        scratch.extend_from_slice(&(self.path.len() as u16).to_le_bytes());
        scratch.extend_from_slice(&self.modified.get().to_le_bytes());
        if self.created != self.modified {
            scratch.extend_from_slice(&self.created.get().to_le_bytes());
        }
        if let Some(deadline) = self.deadline {
            scratch.extend_from_slice(&deadline.at.get().to_le_bytes());
            scratch.extend_from_slice(&deadline.seq.to_le_bytes());
        }

        if let Some(whole) = whole {
            scratch.extend_from_slice(&whole.to_le_bytes());
        }
        scratch.extend_from_slice(self.path);
        scratch.extend_from_slice(value);
        match self.content {
            Content::InFile(value) => {
                Image::InFile(Rc::new(PlacedImage { head: scratch.as_slice().into(), value: value.clone() }))
            }
            Content::Directory | Content::Value(_) => Image::InMemory(Rc::from(scratch.as_slice())),
        }
    }
}

impl Image {
    /// The image of vacant slots.
    pub(super) fn vacant() -> Self {
        let (created, modified) = (EtcdIndex::ZERO, EtcdIndex::ZERO);
        ImageParts { path: b"", content: Content::Directory, created, modified, deadline: None }.build(&mut Vec::new())
    }

    /// All bytes except a value in a file.
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Self::InMemory(bytes) => bytes,
            Self::InFile(placed) => &placed.head,
        }
    }

    /// The same image with its value in a file.
    pub(super) fn placed(&self, value: FileValue) -> Self {
        let bytes = self.bytes();
        let head = &bytes[..bytes.len() - self.value().map_or(0, <[u8]>::len)];
        Self::InFile(Rc::new(PlacedImage { head: head.into(), value }))
    }

    /// The same image with its value in memory. `value` must be the value that is in the file.
    pub(super) fn with_value(&self, value: &[u8]) -> Self {
        match self {
            Self::InMemory(_) => self.clone(),
            Self::InFile(placed) => Self::InMemory([&placed.head, value].concat().into()),
        }
    }

    /// An image in memory that omits the value if the value is in a file. It is only for responses.
    pub(super) fn without_value_in_file(&self) -> Self {
        let Self::InFile(placed) = self else { return self.clone() };
        let mut head = placed.head.to_vec();
        head[0] |= FLAG_VALUE_OMITTED;
        Self::InMemory(head.into())
    }

    /// The value, if it is in a file.
    #[inline]
    pub(super) fn in_file(&self) -> Option<&FileValue> {
        match self {
            Self::InMemory(_) => None,
            Self::InFile(placed) => Some(&placed.value),
        }
    }

    pub(super) fn content(&self) -> Content<'_> {
        match self {
            Self::InMemory(_) => Content::of(self.value()),
            Self::InFile(placed) => Content::InFile(&placed.value),
        }
    }

    /// The length of the value, wherever it is. 0 for a directory.
    pub(super) fn value_len(&self) -> usize {
        let in_file = self.in_file().map(|value| value.location.length as usize);
        in_file.unwrap_or_else(|| self.value().map_or(0, <[u8]>::len))
    }

    /// The memory that the image doesn't need because its value is in a file.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.in_file().map_or(0, |value| (value.location.length as usize).saturating_sub(PLACED_BYTES) as u64)
    }

    /// The [`Image::saved_bytes`] after a long value has moved to a file.
    pub(super) fn movable_bytes(&self) -> u64 {
        let length = self.value_len();
        if length < LONG_VALUE_BYTES { 0 } else { length.saturating_sub(PLACED_BYTES) as u64 }
    }

    /// The content of the image, with `path` as the whole path.
    pub(super) fn parts_at<'a>(&'a self, path: &'a [u8]) -> ImageParts<'a> {
        ImageParts {
            path,
            content: self.content(),
            created: self.created(),
            modified: self.modified(),
            deadline: self.deadline(),
        }
    }

    /// The whole path, or only its last component ([`Image::is_name_only`]).
    #[inline]
    pub(super) fn path(&self) -> &[u8] {
        let (bytes, body) = (self.bytes(), self.body_at());
        let len = usize::from(u16::from_le_bytes([bytes[PATH_LEN_AT], bytes[PATH_LEN_AT + 1]]));
        &bytes[body..body + len]
    }

    /// Whether the image contains only the last component of the path. This is only possible in the tree.
    #[inline]
    pub(super) fn is_name_only(&self) -> bool {
        self.has(FLAG_NAME_ONLY)
    }

    /// The last component of the path.
    pub(super) fn name(&self) -> &[u8] {
        name_of(self.path())
    }

    /// `None` for a directory, and for a value that is in a file or omitted.
    #[inline]
    pub(super) fn value(&self) -> Option<&[u8]> {
        let Self::InMemory(bytes) = self else { return None };
        if self.has(FLAG_DIR | FLAG_VALUE_OMITTED) {
            return None;
        }
        let len = usize::from(u16::from_le_bytes([bytes[PATH_LEN_AT], bytes[PATH_LEN_AT + 1]]));
        Some(&bytes[self.body_at() + len..])
    }

    #[inline]
    pub(super) fn is_dir(&self) -> bool {
        self.has(FLAG_DIR)
    }

    pub(super) fn created(&self) -> EtcdIndex {
        EtcdIndex::new(self.word(if self.has(FLAG_CREATED) { OPTIONAL_AT } else { MODIFIED_AT }))
    }

    pub(super) fn modified(&self) -> EtcdIndex {
        EtcdIndex::new(self.word(MODIFIED_AT))
    }

    #[inline]
    pub(super) fn deadline(&self) -> Option<NodeDeadline> {
        self.has(FLAG_DEADLINE).then(|| {
            let at = self.deadline_at();
            NodeDeadline { at: UnixNanos::new(self.word(at)), seq: self.word(at + WORD_BYTES) }
        })
    }

    /// Size in bytes with the value, wherever it is. Excludes the overhead of the allocator.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.bytes().len() + self.in_file().map_or(0, |value| value.location.length as usize)
    }

    /// Size in bytes of the corresponding image with the whole path, as in snapshots.
    #[inline]
    pub(super) fn whole_len(&self) -> usize {
        if !self.is_name_only() {
            return self.len();
        }
        self.len() - self.path().len() - WHOLE_BYTES + self.whole_path_len()
    }

    /// The length of the whole path, also if the image contains only the last component.
    #[inline]
    pub(super) fn whole_path_len(&self) -> usize {
        if !self.is_name_only() {
            return self.path().len();
        }
        let (bytes, at) = (self.bytes(), self.body_at() - WHOLE_BYTES);
        usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
    }

    /// Whether two images share their allocation.
    pub(super) fn same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::InMemory(one), Self::InMemory(other)) => Rc::ptr_eq(one, other),
            (Self::InFile(one), Self::InFile(other)) => Rc::ptr_eq(one, other),
            _ => false,
        }
    }

    #[inline]
    fn has(&self, flag: u8) -> bool {
        self.bytes()[0] & flag != 0
    }

    #[inline]
    fn deadline_at(&self) -> usize {
        OPTIONAL_AT + if self.has(FLAG_CREATED) { WORD_BYTES } else { 0 }
    }

    #[inline]
    fn body_at(&self) -> usize {
        self.deadline_at()
            + if self.has(FLAG_DEADLINE) { 2 * WORD_BYTES } else { 0 }
            + if self.has(FLAG_NAME_ONLY) { WHOLE_BYTES } else { 0 }
    }

    fn word(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.bytes()[at..at + WORD_BYTES].try_into().expect("a word"))
    }
}

fn name_of(path: &[u8]) -> &[u8] {
    path.iter().rposition(|&byte| byte == b'/').map_or(path, |slash| &path[slash + 1..])
}

/// Maximum size of an image with a path of this length, excluding the value.
pub(super) const fn head_bytes_max(path_bytes: usize) -> usize {
    HEADER_BYTES_MAX + path_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_have_all_their_parts() {
        for value in [None, Some(&b""[..]), Some(b"v\0x")] {
            for deadline in [None, Some(NodeDeadline { at: UnixNanos::new(5), seq: 9 })] {
                for created in [EtcdIndex::new(3), EtcdIndex::new(u64::MAX)] {
                    let (content, modified) = (Content::of(value), EtcdIndex::new(u64::MAX));
                    let parts = ImageParts { path: b"/a/b", content, created, modified, deadline };
                    let image = parts.build(&mut Vec::new());
                    assert_eq!(image.path(), b"/a/b");
                    assert_eq!(image.value(), value);
                    assert_eq!(image.is_dir(), value.is_none());
                    assert_eq!((image.created(), image.modified()), (parts.created, parts.modified));
                    assert_eq!(image.deadline(), deadline);
                    assert!(image.parts_at(b"/a/b").build(&mut Vec::new()) == image);
                    let (whole, stored) = parts.build_both(&mut Vec::new());
                    assert!(whole.same(&stored) && whole == image);
                    let long = [&[b'/'; 1][..], &[b'x'; WHOLE_PATH_MAX], b"/b"].concat();
                    let (whole, stored) = ImageParts { path: &long, ..parts }.build_both(&mut Vec::new());
                    assert_eq!((whole.path(), whole.is_name_only(), whole.name()), (&long[..], false, &b"b"[..]));
                    assert_eq!((stored.path(), stored.is_name_only(), stored.name()), (&b"b"[..], true, &b"b"[..]));
                    assert_eq!((stored.value(), stored.deadline()), (value, deadline));
                    assert_eq!((stored.whole_len(), whole.whole_len()), (whole.len(), whole.len()));
                    let Some(value) = value else { continue };
                    let in_file = FileValue { location: ValueLocation::new(3, 7, value), file: Rc::new(3) };
                    for image in [whole, stored] {
                        let placed = image.placed(in_file.clone());
                        assert_eq!((placed.path(), placed.value(), placed.is_dir()), (image.path(), None, false));
                        assert_eq!((placed.len(), placed.whole_len()), (image.len(), image.whole_len()));
                        assert_eq!((placed.deadline(), placed.value_len()), (deadline, value.len()));
                        assert!(placed.with_value(value) == image && placed.in_file() == Some(&in_file));
                    }
                }
            }
        }
    }
}
