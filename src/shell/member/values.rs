//! Values that are in snapshot files and not in memory.
//!
//! Values in the page cache are read immediately. All others are read with io_uring, while other clients are served. If
//! values are often missing from the page cache, most requests use io_uring without trying the page cache first.
//!
//! `place.rs` decides which values are in memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;

use glommio::io::BufferedFile;
use ringd_storage::fs::FsFile;
use ringd_storage::ids::MemberId;

use crate::core::event::Effects;
use crate::core::store::Event;
use crate::core::v3::KeyValue;
use crate::shell::host::notify::Notify;
use crate::shell::host::raw;

/// Shorter values always stay in memory. Removing them would free little, because their location has to be in memory.
pub const VALUE_BYTES_MIN: usize = 128;
/// Maximum number of values that wait to be sent to other members.
const REQUESTED_MAX: usize = 256;
/// Number of requests that don't try the page cache after a miss. A miss sends its own request to the disk, which takes several
/// times the processor time of a read in a batch of io_uring. io_uring also finds values in the page cache.
const SKIPS_AFTER_MISS: u32 = 16;

/// A value can't be read from its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedValue {
    pub version: KeyValue,
    file: String,
    offset: u64,
    reason: String,
}

impl DamagedValue {
    /// The error without the remedy, for values that other members may still have.
    #[must_use]
    pub fn fault(&self) -> String {
        let Self { version, file, offset, reason } = self;
        format!("the value of {} can't be read: {file} at offset {offset}: {reason}", version.name())
    }
}

impl fmt::Display for DamagedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; write the key again, or restore a backup", self.fault())
    }
}

/// An open snapshot file.
struct ValueFile {
    file: FsFile,
    path: String,
    /// The executor's handle.
    ring: Rc<BufferedFile>,
}

/// See the module documentation.
pub struct ValueFiles {
    files: RefCell<BTreeMap<u32, ValueFile>>,
    next_number: Cell<u32>,
    /// The remaining part of [`SKIPS_AFTER_MISS`].
    skips: Cell<u32>,
    pub(super) memory_max: u64,
    /// The names of snapshot files whose values may be in memory.
    pub(super) unplaced: RefCell<BTreeSet<String>>,
    /// A file that was created by a merge, and contains values that are still read from older files.
    merged: RefCell<Option<String>>,
    pub(super) place_wanted: Notify,
    /// Values that the node needs to apply an entry.
    pub(super) needed: RefCell<Vec<KeyValue>>,
    pub(super) is_needed: Notify,
    /// Values that are damaged on other members.
    pub(super) requested: RefCell<VecDeque<(MemberId, KeyValue)>>,
    pub(super) is_requested: Notify,
    /// Whether a snapshot file may be damaged, so that all values should be checked soon.
    pub is_suspicious: Cell<bool>,
}

impl ValueFiles {
    /// `files` are the open files with their paths. Their numbers begin with 0.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn new(files: Vec<(FsFile, String)>, memory_max: u64) -> io::Result<Rc<Self>> {
        let values = Rc::new(Self {
            files: RefCell::default(),
            next_number: Cell::new(0),
            skips: Cell::new(0),
            memory_max,
            unplaced: RefCell::default(),
            merged: RefCell::default(),
            place_wanted: Notify::default(),
            needed: RefCell::default(),
            is_needed: Notify::default(),
            requested: RefCell::default(),
            is_requested: Notify::default(),
            is_suspicious: Cell::default(),
        });
        for (file, path) in files {
            values.add(file, path)?;
        }
        Ok(values)
    }

    /// Adds an open file, and returns its number.
    ///
    /// # Errors
    /// The process has no free file descriptor.
    pub fn add(&self, file: FsFile, path: String) -> io::Result<u32> {
        let ring = Rc::new(raw::adopt_file(file.as_fd())?);
        let number = self.next_number.replace(self.next_number.get() + 1);
        self.files.borrow_mut().insert(number, ValueFile { file, path, ring });
        Ok(number)
    }

    /// All files, for the thread that writes a snapshot.
    #[must_use]
    pub fn all(&self) -> BTreeMap<u32, FsFile> {
        self.files.borrow().iter().map(|(number, opened)| (*number, opened.file.clone())).collect()
    }

    fn damaged(&self, kv: &KeyValue, reason: &str) -> DamagedValue {
        let location = kv.location();
        let path_of = |number: u32| self.files.borrow().get(&number).map(|opened| opened.path.clone());
        DamagedValue {
            version: kv.clone(),
            file: location.and_then(|location| path_of(location.file)).unwrap_or_default(),
            offset: location.map_or(0, |location| location.offset),
            reason: reason.to_owned(),
        }
    }

    /// Whether a new request should read all its values asynchronously, without [`Self::read_cached`].
    pub fn skips_cache(&self) -> bool {
        self.skips.replace(self.skips.get().saturating_sub(1)) > 0
    }

    /// Reads a value if it is in the page cache and intact.
    pub fn read_cached(&self, kv: &KeyValue, buffer: &mut Vec<u8>) -> Option<KeyValue> {
        let location = kv.location()?;
        buffer.resize(location.length as usize, 0);
        let is_read = self.files.borrow().get(&location.file)?.file.read_cached_at(buffer, location.offset);
        if !is_read {
            self.skips.set(SKIPS_AFTER_MISS);
            return None;
        }
        kv.with_value(buffer)
    }

    /// The version with its value, if the value is in the page cache or in `found`. `found` contains pairs of a version without
    /// its value and the same version with its value.
    pub fn find(&self, found: &[(KeyValue, KeyValue)], version: &KeyValue) -> Option<KeyValue> {
        let found = found.iter().find(|(without, _)| without == version).map(|(_, whole)| whole.clone());
        found.or_else(|| self.read_cached(version, &mut Vec::new()))
    }

    /// The event with its values in memory, if these are in the page cache.
    pub fn complete_cached(&self, event: &Rc<Event>) -> Option<Rc<Event>> {
        let mut buffer = Vec::new();
        event.complete(|version| self.read_cached(version, &mut buffer).ok_or(())).ok()
    }

    /// Reads a value from the disk.
    pub(super) async fn read(&self, kv: &KeyValue) -> Result<KeyValue, DamagedValue> {
        let Some(location) = kv.location() else { return Ok(kv.clone()) };
        let ring = self.files.borrow().get(&location.file).map(|opened| Rc::clone(&opened.ring));
        let Some(ring) = ring else { return Err(self.damaged(kv, "the file is closed")) };
        let mut value = Vec::with_capacity(location.length as usize);
        while value.len() < location.length as usize {
            let (at, left) = (location.offset + value.len() as u64, location.length as usize - value.len());
            match ring.read_at(at, left).await {
                Ok(read) if !read.is_empty() => value.extend_from_slice(&read),
                Ok(_) => break,
                Err(error) => return Err(self.damaged(kv, &io::Error::from(error).to_string())),
            }
        }
        kv.with_value(&value).ok_or_else(|| self.damaged(kv, "the checksum does not match"))
    }

    /// Requests values that the node needs to apply an entry, and values for other members.
    pub fn request(&self, effects: &mut Effects) {
        let Effects { needed_values: needed, requested_values: by_members, .. } = effects;
        if !needed.is_empty() {
            self.needed.borrow_mut().append(needed);
            self.is_needed.notify();
        }
        if !by_members.is_empty() {
            let mut requested = self.requested.borrow_mut();
            requested.extend(by_members.drain(..));
            // Members repeat requests that get no answer.
            requested.truncate(REQUESTED_MAX);
            self.is_requested.notify();
        }
    }

    /// Reports a new snapshot file of this member. If `is_merged` is set, the file replaces all older ones.
    pub fn file_written(&self, name: &str, is_merged: bool) {
        let mut unplaced = self.unplaced.borrow_mut();
        if is_merged {
            unplaced.retain(|other| other.as_str() > name);
            *self.merged.borrow_mut() = Some(name.to_owned());
        }
        unplaced.insert(name.to_owned());
        self.place_wanted.notify();
    }

    /// The next file whose values should be moved, and whether the file was created by a merge.
    pub(super) fn next_to_place(&self, memory: u64) -> Option<(String, bool)> {
        if let Some(merged) = self.merged.take()
            && !self.files.borrow().is_empty()
        {
            return Some((merged, true));
        }
        if memory <= self.memory_max { None } else { Some((self.unplaced.borrow().first()?.clone(), false)) }
    }

    /// The files with older snapshots than this one, and the files that were merged into this one.
    pub(super) fn replaced_by(&self, number: u32) -> Vec<u32> {
        let files = self.files.borrow();
        let Some(new) = files.get(&number) else { return Vec::new() };
        // The names of snapshots are sorted by age.
        files.iter().filter(|(other, old)| **other != number && old.path <= new.path).map(|(other, _)| *other).collect()
    }

    /// The numbers of all files.
    pub(super) fn numbers(&self) -> Vec<u32> {
        self.files.borrow().keys().copied().collect()
    }

    /// Closes a file. Returns the file for [`FsFile::give_back`], and its path.
    pub(super) fn close(&self, number: u32) -> Option<(FsFile, String)> {
        self.files.borrow_mut().remove(&number).map(|closed| (closed.file, closed.path))
    }
}
