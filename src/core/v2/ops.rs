//! The write operations of the v2 API.
//!
//! The checks and their order match etcd's observed behaviour (see `tests/conformance`). Comments that start with *etcd*
//! mark surprising behaviour that is intentional. Each operation performs all checks before its first change.

use std::rc::Rc;

use ringd_storage::ids::{EtcdIndex, UnixNanos};
use ringd_storage::payload::{KeyWrite, WriteMethod};

use super::Store;
use super::error::{StoreError, StoreErrorCode};
use super::event::{Action, Event};
use super::image::{Content, Image, ImageParts, NodeDeadline, PATH_BYTES_MAX, head_bytes_max};
use super::stats::Counter;
use super::tree::{NODE_OVERHEAD_BYTES, ROOT};
use super::watch::Fired;

/// A larger scratch buffer is freed after use, so that one large value doesn't occupy memory forever.
const SCRATCH_KEEP_BYTES: usize = 64 << 10;

/// Number of digits in an in-order name, which a POST creates from the index.
const IN_ORDER_DIGITS: usize = 20;

/// The new content of a node.
#[derive(Clone, Copy)]
struct NewNode<'a> {
    content: Content<'a>,
    expires_at: Option<UnixNanos>,
}

impl Store {
    /// Whether a write adds no node and lengthens no value: a deletion, a refresh, a new value that is not longer than the old
    /// one, or a change of an existing directory. The node may still grow by a deadline and a `createdIndex`.
    #[must_use]
    pub fn holds_room_for(&self, write: &KeyWrite<'_>) -> bool {
        match write.method {
            WriteMethod::Delete => true,
            // A refresh keeps the value, and fails if the node doesn't exist. Creating a node ignores the flag.
            WriteMethod::Put if write.refresh && write.prev_exist != Some(false) => true,
            WriteMethod::Put => self.tree.find(write.path).is_some_and(|id| {
                // The length is 0 for a directory.
                write.value.len() <= self.tree.image(id).value_len()
            }),
            WriteMethod::Post => false,
        }
    }

    /// Applies a write from a client that was proposed at `at`. Appends the resulting notifications to `fired`.
    ///
    /// # Errors
    /// The error that etcd returns. The store is unchanged, and no parent directories were created.
    ///
    /// # Panics
    /// The write compares a value that is in a snapshot file ([`Store::needed_for`]).
    pub fn apply(
        &mut self,
        write: &KeyWrite<'_>,
        at: UnixNanos,
        fired: &mut Vec<Fired>,
    ) -> Result<Rc<Event>, StoreError> {
        self.apply_with(write, None, at, fired)
    }

    /// Like [`Store::apply`], for a write that compares a value in a snapshot file. `found` is the value from that file.
    ///
    /// # Errors
    /// See [`Store::apply`].
    ///
    /// # Panics
    /// The value is needed and `found` is `None`.
    pub fn apply_with(
        &mut self,
        write: &KeyWrite<'_>,
        found: Option<&[u8]>,
        at: UnixNanos,
        fired: &mut Vec<Fired>,
    ) -> Result<Rc<Event>, StoreError> {
        self.expiry.begin_entry(at);
        if self.tree.has_removed() {
            self.tree.clear_more_than(levels(write.path), write.value.len(), |image| self.expiry.forget(image));
        }
        let conditional =
            write.prev_index != EtcdIndex::ZERO || write.prev_value.is_some_and(|value| !value.is_empty());
        let index_before = self.index;
        let (result, success, failure) = match (write.method, write.prev_exist) {
            (WriteMethod::Put, Some(false)) => {
                (self.create(write, at, fired), Counter::CreateSuccess, Counter::CreateFail)
            }
            (WriteMethod::Put, Some(true)) if !conditional => {
                (self.update(write, at, fired), Counter::UpdateSuccess, Counter::UpdateFail)
            }
            (WriteMethod::Put, _) if conditional => (
                self.compare_and_swap(write, found, at, fired),
                Counter::CompareAndSwapSuccess,
                Counter::CompareAndSwapFail,
            ),
            (WriteMethod::Put, _) => (self.set(write, at, fired), Counter::SetsSuccess, Counter::SetsFail),
            (WriteMethod::Post, _) => {
                (self.create_in_order(write, at, fired), Counter::CreateSuccess, Counter::CreateFail)
            }
            (WriteMethod::Delete, _) if conditional => (
                self.compare_and_delete(write, found, at, fired),
                Counter::CompareAndDeleteSuccess,
                Counter::CompareAndDeleteFail,
            ),
            (WriteMethod::Delete, _) => (self.delete(write, at, fired), Counter::DeleteSuccess, Counter::DeleteFail),
        };

        debug_assert_eq!(
            self.index,
            if result.is_ok() { index_before.next() } else { index_before },
            "invariant 2: only a successful change increases the index"
        );

        match &result {
            Ok(_) => self.stats.count(success),
            Err(error) => {
                self.stats.count(counted_as(error.code, success, failure));
                // etcd: a creation that finds a file in the way counts as a failed set too.
                if success == Counter::CreateSuccess && error.code == StoreErrorCode::NotDirectory {
                    self.stats.count(Counter::SetsFail);
                }
            }
        }

        if self.scratch.capacity() > SCRATCH_KEEP_BYTES {
            self.scratch = Vec::new();
        }
        result
    }

    /// Removes at most `limit` nodes whose deadline is not after `upto`, ordered by deadline and then by the time at which
    /// the deadline was set. A directory and its content produce one event. Returns the number of events.
    pub fn expire(&mut self, upto: UnixNanos, limit: u32, fired: &mut Vec<Fired>) -> u32 {
        let mut expired = 0;
        while expired < limit {
            match self.expiry.first() {
                // The node was removed with its directory, but its deadline has not been cleared yet.
                Some((deadline, id)) if !self.tree.is_in_place(id) => self.expiry.remove(deadline),
                Some((deadline, id)) if deadline.at <= upto => {
                    self.remove(id, Action::Expire, upto, fired);
                    self.stats.count(Counter::ExpireCount);
                    expired += 1;
                }
                _ => break,
            }
        }
        expired
    }

    /// Expires the nodes with these deadlines, each given by its date and order number. A node whose deadline has changed since
    /// the leader's decision is kept. A directory and its content produce one event.
    pub fn expire_named(&mut self, deadlines: &[(UnixNanos, u64)], now: UnixNanos, fired: &mut Vec<Fired>) {
        for &(at, seq) in deadlines {
            if let Some(id) = self.expiry.get(NodeDeadline { at, seq }).filter(|id| self.tree.is_in_place(*id)) {
                self.remove(id, Action::Expire, now, fired);
                self.stats.count(Counter::ExpireCount);
            }
        }
    }

    /// Increases the index by one for an internal write outside the key space. The event is invisible to watchers.
    pub fn bump(&mut self, at: UnixNanos) {
        let node = self.tree.image(ROOT).clone();
        self.commit(Action::Bookkeeping, true, at, node, None, &mut Vec::new());
    }

    /// Removes the events up to `index` from the history, except for the newest event.
    pub(crate) fn erase_events(&mut self, index: EtcdIndex) {
        self.history.remove_until(index);
    }

    /// Replaces all events by one without content, because a snapshot needs an event with the store's index.
    pub(crate) fn erase_all_events(&mut self) {
        if let Some(previous) = self.index.get().checked_sub(1) {
            self.index = EtcdIndex::new(previous);
            self.continue_above(self.index);
        }
    }

    /// Continues with an index above `index`, and clears the history. Watches from an earlier index fail with
    /// [`StoreErrorCode::IndexCleared`].
    pub fn continue_above(&mut self, index: EtcdIndex) {
        self.index = self.index.max(index);
        self.history.forget();
        self.bump(UnixNanos::ZERO);
    }

    fn set(&mut self, write: &KeyWrite<'_>, at: UnixNanos, fired: &mut Vec<Fired>) -> Result<Rc<Event>, StoreError> {
        self.reject_root(write.path)?;
        let content = Content::of((!write.dir).then_some(write.value));
        let new = NewNode { content, expires_at: write.expires_at };
        let Some(id) = self.tree.find(write.path) else {
            if write.refresh {
                return Err(self.miss(write.path));
            }
            let node = self.add(write.path, new)?;
            return Ok(self.commit(Action::Set, false, at, node, None, fired));
        };
        if self.tree.is_dir(id) {
            return Err(self.error(StoreErrorCode::NotFile, write.path));
        }
        let index = self.index.next();
        let old = self.tree.image(id).clone();
        let content = if write.refresh && !write.dir { old.content() } else { content };
        let (node, prev) = self.put(id, write.path, NewNode { content, ..new }, index, index);
        Ok(self.commit(Action::Set, write.refresh, at, node, Some(prev), fired))
    }

    fn create(&mut self, write: &KeyWrite<'_>, at: UnixNanos, fired: &mut Vec<Fired>) -> Result<Rc<Event>, StoreError> {
        self.reject_root(write.path)?;
        if self.tree.find(write.path).is_some() {
            return Err(self.error(StoreErrorCode::NodeExists, write.path));
        }
        let content = Content::of((!write.dir).then_some(write.value));
        let new = NewNode { content, expires_at: write.expires_at };
        let node = self.add(write.path, new)?;
        // etcd: watchers receive the event even if the request has the `refresh` flag.
        Ok(self.commit(Action::Create, false, at, node, None, fired))
    }

    fn create_in_order(
        &mut self,
        write: &KeyWrite<'_>,
        at: UnixNanos,
        fired: &mut Vec<Fired>,
    ) -> Result<Rc<Event>, StoreError> {
        let dir = if write.path == b"/" { b"" } else { write.path };
        let mut path = Vec::with_capacity(dir.len() + 1 + IN_ORDER_DIGITS);
        path.extend_from_slice(dir);
        path.extend_from_slice(format!("/{:0width$}", self.index.next(), width = IN_ORDER_DIGITS).as_bytes());
        self.create(&KeyWrite { path: &path, ..write.clone() }, at, fired)
    }

    fn update(&mut self, write: &KeyWrite<'_>, at: UnixNanos, fired: &mut Vec<Fired>) -> Result<Rc<Event>, StoreError> {
        self.reject_root(write.path)?;
        let id = self.find(write.path)?;
        let index = self.index.next();
        let old = self.tree.image(id).clone();
        if self.tree.is_dir(id) {
            if !write.value.is_empty() {
                return Err(self.error(StoreErrorCode::NotFile, write.path));
            }
            // etcd: only the deadline of a directory changes; the event shows a new modifiedIndex, the stored
            // directory keeps its old one.
            let new = NewNode { content: Content::Directory, expires_at: write.expires_at };
            let (stored, prev) = self.put(id, write.path, new, old.created(), old.modified());
            let shown = ImageParts { modified: index, ..stored.parts_at(write.path) }.build(&mut self.scratch);
            return Ok(self.commit(Action::Update, write.refresh, at, shown, Some(prev), fired));
        }
        let content = if write.refresh { old.content() } else { Content::Value(write.value) };
        let new = NewNode { content, expires_at: write.expires_at };
        let (node, prev) = self.put(id, write.path, new, old.created(), index);
        Ok(self.commit(Action::Update, write.refresh, at, node, Some(prev), fired))
    }

    fn compare_and_swap(
        &mut self,
        write: &KeyWrite<'_>,
        found: Option<&[u8]>,
        at: UnixNanos,
        fired: &mut Vec<Fired>,
    ) -> Result<Rc<Event>, StoreError> {
        self.reject_root(write.path)?;
        let id = self.find(write.path)?;
        self.compare(id, write, found)?;
        let index = self.index.next();
        let old = self.tree.image(id).clone();
        let content = if write.refresh { old.content() } else { Content::Value(write.value) };
        let new = NewNode { content, expires_at: write.expires_at };
        let (node, prev) = self.put(id, write.path, new, old.created(), index);
        Ok(self.commit(Action::CompareAndSwap, write.refresh, at, node, Some(prev), fired))
    }

    fn delete(&mut self, write: &KeyWrite<'_>, at: UnixNanos, fired: &mut Vec<Fired>) -> Result<Rc<Event>, StoreError> {
        self.reject_root(write.path)?;
        let id = self.find(write.path)?;
        if self.tree.is_dir(id) {
            if !write.dir && !write.recursive {
                return Err(self.error(StoreErrorCode::NotFile, write.path));
            }
            if !write.recursive && self.tree.has_children(id) {
                return Err(self.error(StoreErrorCode::DirectoryNotEmpty, write.path));
            }
        }
        Ok(self.remove(id, Action::Delete, at, fired))
    }

    fn compare_and_delete(
        &mut self,
        write: &KeyWrite<'_>,
        found: Option<&[u8]>,
        at: UnixNanos,
        fired: &mut Vec<Fired>,
    ) -> Result<Rc<Event>, StoreError> {
        let id = self.find(write.path)?;
        self.compare(id, write, found)?;
        Ok(self.remove(id, Action::CompareAndDelete, at, fired))
    }

    /// Checks `prevValue` and `prevIndex`. Fails for a directory. `found` is the node's value if that is in a snapshot file.
    fn compare(&self, id: u32, write: &KeyWrite<'_>, found: Option<&[u8]>) -> Result<(), StoreError> {
        let image = self.tree.image(id);
        if image.is_dir() {
            // etcd: the cause is empty for the root.
            let cause = if id == ROOT { b"" } else { write.path };
            return Err(self.error(StoreErrorCode::NotFile, cause));
        }

        let asked = write.prev_value.unwrap_or_default();
        let value =
            if asked.is_empty() { b"" } else { image.value().or(found).expect("the caller has read the value") };
        let value_fits = asked == value;
        let index_fits = write.prev_index == EtcdIndex::ZERO || write.prev_index == image.modified();
        let mut cause = Vec::new();
        if !value_fits {
            cause = [b"[", asked, b" != ", value, b"]"].concat();
        }
        if !index_fits {
            if !cause.is_empty() {
                cause.push(b' ');
            }
            cause.extend_from_slice(format!("[{} != {}]", write.prev_index, image.modified()).as_bytes());
        }
        if cause.is_empty() { Ok(()) } else { Err(self.error(StoreErrorCode::CompareFailed, &cause)) }
    }

    fn reject_root(&self, path: &[u8]) -> Result<(), StoreError> {
        if path == b"/" { Err(self.error(StoreErrorCode::RootReadOnly, b"/")) } else { Ok(()) }
    }

    /// Creates a node and its missing parent directories. The path must be free.
    fn add(&mut self, path: &[u8], new: NewNode<'_>) -> Result<Image, StoreError> {
        if !is_clean(path) {
            return Err(self.error(StoreErrorCode::InvalidPath, b"path"));
        }

        let index = self.index.next();
        let miss = self.tree.miss(path);
        if !self.tree.is_dir(miss.deepest) {
            return Err(self.error(StoreErrorCode::NotDirectory, &path[..miss.deepest_len]));
        }

        let mut parent = miss.deepest;
        for end in (miss.deepest_len + 1..path.len()).filter(|&at| path[at] == b'/') {
            let path = &path[..end];
            let dir = ImageParts { path, content: Content::Directory, created: index, modified: index, deadline: None };
            parent = self.tree.insert(parent, path, dir.build_stored(&mut self.scratch));
        }

        let deadline = new.expires_at.map(|at| self.expiry.deadline(at));
        let parts = ImageParts { path, content: new.content, created: index, modified: index, deadline };
        let (image, stored) = parts.build_both(&mut self.scratch);
        let id = self.tree.insert(parent, path, stored);
        if let Some(deadline) = deadline {
            self.expiry.insert(deadline, id);
        }
        Ok(image)
    }

    /// Replaces the content of a node. Returns the new and the old image for the event.
    fn put(
        &mut self,
        id: u32,
        path: &[u8],
        new: NewNode<'_>,
        created: EtcdIndex,
        modified: EtcdIndex,
    ) -> (Image, Image) {
        let deadline = new.expires_at.map(|at| self.expiry.deadline(at));
        let parts = ImageParts { path, content: new.content, created, modified, deadline };
        let (image, stored) = parts.build_both(&mut self.scratch);
        let mut old = self.tree.replace(id, stored);
        if let Some(deadline) = old.deadline() {
            self.expiry.remove(deadline);
        }
        if let Some(deadline) = deadline {
            self.expiry.insert(deadline, id);
        }
        if old.is_name_only() {
            old = old.parts_at(path).build(&mut self.scratch);
        }
        (image, old)
    }

    /// Removes a node and its descendants. Notifies the watchers of each removed path first, children before parents, and
    /// then the watchers of the node and its ancestors. etcd: a stream on the node itself receives the event twice.
    fn remove(&mut self, id: u32, action: Action, at: UnixNanos, fired: &mut Vec<Fired>) -> Rc<Event> {
        let mut node = self.tree.image(id).clone();
        if node.is_name_only() {
            node = node.parts_at(&self.tree.path(id)).build(&mut self.scratch);
        }
        let index = self.index.next();
        let event = Rc::new(Event { index, at, action, silent: false, prev: Some(node.clone()), node });
        if !self.watchers.is_empty() {
            self.notify_removed(id, &event, fired);
        }
        self.tree.remove(id, |image| self.expiry.forget(image));
        self.publish(&event, fired);
        event
    }

    /// Notifies the watchers of a removed node and its descendants. The cost depends on the number of removed nodes or of
    /// watched paths, whichever is smaller.
    fn notify_removed(&mut self, top: u32, event: &Rc<Event>, fired: &mut Vec<Fired>) {
        let nodes = self.tree.now();
        let most = self.watchers.watched_paths();
        let mut removed = Vec::new();
        let mut next = Some(top);
        while let Some(id) = next.filter(|_| removed.len() <= most) {
            removed.push(id);
            next = nodes.after(top, id);
        }
        if removed.len() <= most {
            for id in removed.into_iter().rev() {
                self.watchers.notify_at(&self.tree.path(id), event, true, fired);
            }
            return;
        }
        for path in self.watchers.watched_from(event.key()) {
            if self.tree.find(&path).is_some() {
                self.watchers.notify_at(&path, event, true, fired);
            }
        }
    }

    fn commit(
        &mut self,
        action: Action,
        silent: bool,
        at: UnixNanos,
        node: Image,
        prev: Option<Image>,
        fired: &mut Vec<Fired>,
    ) -> Rc<Event> {
        let event = Rc::new(Event { index: self.index.next(), at, action, silent, node, prev });
        self.publish(&event, fired);
        event
    }

    fn publish(&mut self, event: &Rc<Event>, fired: &mut Vec<Fired>) {
        self.index = event.index;
        self.history.push(Rc::clone(event));
        if event.action != Action::Bookkeeping {
            self.notes.add(|| event.note());
        }
        if !event.silent {
            self.watchers.notify(event, fired);
        }
    }
}

/// Maximum number of bytes that a write adds to [`Store::bytes`], including the parent directories that it creates.
#[inline]
#[must_use]
pub fn growth_max(write: &KeyWrite<'_>) -> u64 {
    if write.method == WriteMethod::Delete {
        return 0;
    }
    write.value.len() as u64
        + levels(write.path) as u64 * (NODE_OVERHEAD_BYTES + head_bytes_max(write.path.len()) as u64)
}

/// Maximum number of nodes that a write to `path` creates, including the in-order node of a POST.
#[inline]
pub(super) fn levels(path: &[u8]) -> usize {
    1 + path.iter().filter(|&&byte| byte == b'/').count()
}

/// The counter for a failed operation. etcd: some failures count as success.
fn counted_as(code: StoreErrorCode, success: Counter, failure: Counter) -> Counter {
    use StoreErrorCode::{CompareFailed, NotFile, RootReadOnly};
    match (success, code) {
        (Counter::CompareAndDeleteSuccess, CompareFailed | NotFile)
        | (Counter::UpdateSuccess, NotFile | RootReadOnly)
        | (Counter::CompareAndSwapSuccess | Counter::DeleteSuccess, RootReadOnly) => success,
        _ => failure,
    }
}

/// Whether a path is absolute, has no empty components, and doesn't exceed [`PATH_BYTES_MAX`]. `.` and `..` are ordinary
/// names.
pub(super) fn is_clean(path: &[u8]) -> bool {
    path.len() > 1
        && path.len() <= PATH_BYTES_MAX
        && path.starts_with(b"/")
        && !path.ends_with(b"/")
        && !path.windows(2).any(|pair| pair == b"//")
}
