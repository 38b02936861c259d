//! Values that are in snapshot files and not in memory.
//!
//! Values in the page cache are read immediately. All others are read with io_uring, while other clients are served. If
//! values are often missing from the page cache, most requests use io_uring without trying the page cache first.
//!
//! [`SnapshotFiles`] decides which values are in memory, and which files are open.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;

use glommio::GlommioError;
use glommio::io::BufferedFile;
use ringd_storage::ids::MemberId;
use ringd_storage::io::fs::FsMedium;
use ringd_storage::snapshot::is_bad_sector;

use crate::core::disk::extents::Extent;
use crate::core::disk::snapshot_files::SnapshotFiles;
use crate::core::effects::Effects;
use crate::core::v2::Event;
use crate::core::v3::KeyValue;
use crate::shell::host::notify::Notify;
use crate::shell::host::raw;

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
    /// Whether the bytes on the disk are the cause, and not the state of the process or the machine.
    pub is_lasting: bool,
}

impl DamagedValue {
    /// The error without the remedy, for values that other members may still have.
    pub fn fault(&self) -> String {
        let Self { version, file, offset, reason, .. } = self;
        format!("the value of {} can't be read: {file} at offset {offset}: {reason}", version.name())
    }
}

impl fmt::Display for DamagedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; write the key again, or restore a backup", self.fault())
    }
}

/// Reads values from snapshot files.
pub struct ValueFiles {
    pub(super) files: RefCell<SnapshotFiles<FsMedium>>,
    /// The executor's handles for the files from which values were read asynchronously.
    pub(super) rings: RefCell<BTreeMap<u32, Rc<BufferedFile>>>,
    /// The remaining part of [`SKIPS_AFTER_MISS`].
    skips: Cell<u32>,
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
    #[must_use]
    pub fn new(files: SnapshotFiles<FsMedium>) -> Rc<Self> {
        Rc::new(Self {
            files: RefCell::new(files),
            rings: RefCell::default(),
            skips: Cell::new(0),
            place_wanted: Notify::default(),
            needed: RefCell::default(),
            is_needed: Notify::default(),
            requested: RefCell::default(),
            is_requested: Notify::default(),
            is_suspicious: Cell::default(),
        })
    }

    /// The error for a value. Without `error`, the bytes are wrong.
    fn damaged(&self, kv: &KeyValue, error: Option<io::Error>) -> DamagedValue {
        let location = kv.location().unwrap_or_default();
        DamagedValue {
            version: kv.clone(),
            file: self.files.borrow().get(location.file).map(|open| open.path.clone()).unwrap_or_default(),
            offset: location.offset,
            is_lasting: error.as_ref().is_none_or(is_bad_sector),
            reason: error.map_or_else(|| "the checksum does not match".to_owned(), |error| error.to_string()),
        }
    }

    /// The executor's handle for a file.
    fn ring(&self, number: u32) -> io::Result<Rc<BufferedFile>> {
        if let Some(ring) = self.rings.borrow().get(&number) {
            return Ok(Rc::clone(ring));
        }
        let files = self.files.borrow();
        let open = files.get(number).ok_or_else(|| io::Error::other("the file is closed"))?;
        let ring = Rc::new(raw::adopt_file(open.file.as_fd())?);
        self.rings.borrow_mut().insert(number, Rc::clone(&ring));
        Ok(ring)
    }

    /// Whether a new request should read all its values asynchronously, without [`Self::read_cached`].
    pub fn skips_cache(&self) -> bool {
        self.skips.replace(self.skips.get().saturating_sub(1)) > 0
    }

    /// Reads a value if it is in the page cache and intact.
    pub fn read_cached(&self, kv: &KeyValue, buffer: &mut Vec<u8>) -> Option<KeyValue> {
        let location = kv.location()?;
        buffer.resize(location.length as usize, 0);
        if self.read_cached_at(location.file, location.offset, buffer) { kv.with_value(buffer) } else { None }
    }

    /// Completes those versions whose values are in the page cache and intact.
    pub fn complete_from_cache(&self, versions: &mut [&mut KeyValue]) {
        let mut buffer = Vec::new();
        for extent in Extent::cover(versions.iter().map(|kv| &**kv)) {
            buffer.resize(extent.length, 0);
            if !self.read_cached_at(extent.file, extent.offset, &mut buffer) {
                continue;
            }
            for &at in &extent.positions {
                if let Some(whole) = extent.complete(versions[at], &buffer) {
                    *versions[at] = whole;
                }
            }
        }
    }

    fn read_cached_at(&self, file: u32, offset: u64, buffer: &mut [u8]) -> bool {
        let is_read = self.files.borrow().get(file).is_some_and(|open| open.file.read_cached_at(buffer, offset));
        if !is_read {
            self.skips.set(SKIPS_AFTER_MISS);
        }
        is_read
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

    /// Reads the values that have neighbours among `versions` from the disk. The result has no value for the other versions and
    /// after any failure, because only a read of a single value shows which one is damaged.
    pub(super) async fn read_neighbours(&self, versions: &[KeyValue]) -> Vec<Option<KeyValue>> {
        let start = |extent: Extent| {
            let ring = self.ring(extent.file).ok()?;
            Some(glommio::spawn_local(async move { (ring.read_at(extent.offset, extent.length).await, extent) }))
        };
        let extents = Extent::cover(versions).into_iter().filter(|extent| extent.positions.len() > 1);
        let reading: Vec<_> = extents.filter_map(start).collect();

        let mut found = vec![None; versions.len()];
        for one in reading {
            if let (Ok(content), extent) = one.await {
                extent.positions.iter().for_each(|&at| found[at] = extent.complete(&versions[at], &content));
            }
        }
        found
    }

    /// Reads a value from the disk.
    pub(super) async fn read(&self, kv: &KeyValue) -> Result<KeyValue, DamagedValue> {
        let Some(location) = kv.location() else { return Ok(kv.clone()) };
        let ring = self.ring(location.file).map_err(|error| self.damaged(kv, Some(error)))?;
        let mut value = Vec::with_capacity(location.length as usize);
        while value.len() < location.length as usize {
            let (at, left) = (location.offset + value.len() as u64, location.length as usize - value.len());
            match ring.read_at(at, left).await {
                Ok(read) if !read.is_empty() => value.extend_from_slice(&read),
                Ok(_) => break,
                Err(error) => return Err(self.damaged(kv, Some(os_error(error)))),
            }
        }
        kv.with_value(&value).ok_or_else(|| self.damaged(kv, None))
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
}

/// Converts an error of the executor. `From` would drop the error number, which shows whether a sector is bad.
fn os_error(error: GlommioError<()>) -> io::Error {
    error.raw_os_error().map_or_else(|| error.into(), io::Error::from_raw_os_error)
}

#[test]
fn bad_sectors_are_recognized_in_errors_of_the_executor() {
    use rustix::io::Errno;

    for (code, is_bad) in [(Errno::IO, true), (Errno::NOMEM, false)] {
        let source = io::Error::from(code);
        let error = GlommioError::EnhancedIoError { source, op: "Reading", path: None, fd: Some(3) };
        assert_eq!(is_bad_sector(&os_error(error)), is_bad, "{code}");
    }
}
