//! Reads etcd's database without a lock.
//!
//! bbolt reuses the pages of a transaction only after it has written the meta page of the next one. So whatever was read is valid
//! if the meta pages are still the same afterwards, and is otherwise read again.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::{REVISION_LIMIT, ReadError};
use crate::etcd::bolt_reader::{BoltFault, BoltReader, Cursor};
use crate::etcd::error::failed;
use crate::etcd::file::{EtcdFault, EtcdFile, HASH_BYTES, ends_with_hash};
use crate::etcd::import::{SortedItems, compacted, items_without_keys};
use crate::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey, bucket, name, read_alarm, read_number};
use crate::ids::{RaftIndex, Revision};
use crate::io::damage::DamageList;
use crate::io::fs::FsFile;
use crate::io::medium::StoredFile as _;
use crate::payload::AlarmRecord;
use crate::payload::key_value::KeyValueRecord;
use crate::payload::origin::EtcdVersion;

/// How often a read is repeated. A read takes less time than a transaction, which has two syncs.
pub(super) const TRIES_MAX: usize = 1000;

/// Everything except the versions of keys, from one transaction.
#[derive(Debug, Default)]
pub struct DatabaseHead {
    /// The last entry that the database contains.
    pub applied: RaftIndex,
    /// The oldest complete revision, or zero.
    pub compacted: Revision,
    /// The last compaction that has removed all its versions.
    pub swept: Revision,
    pub version: EtcdVersion,
    pub alarms: Vec<AlarmRecord>,
    pub has_auth: bool,
    /// The IDs in hex, and the attributes as JSON.
    pub members: SortedItems,
    /// The leases, users and roles, as the items of a snapshot.
    pub items: SortedItems,
    /// The newest version.
    pub(super) last: Option<VersionKey>,
    pub(super) transaction: u64,
}

impl DatabaseHead {
    /// Reads the parts that have no damage, and returns the damage of the others.
    fn read(&mut self, view: &View) -> Vec<EtcdFault> {
        let mut last = seek(view, &[u8::MAX]).unwrap_or_default();
        self.last = last.next(&view.bolt).ok().flatten().and_then(|(_, item)| VersionKey::decode(item.key));
        self.transaction = view.bolt.transaction;

        let mut faults = Vec::from_iter(self.read_meta(view).err());
        faults.extend(items_without_keys(view).map(|items| self.items = items).err());
        for name in view.buckets.keys().filter(|name| *name != bucket::KEY.as_bytes()) {
            faults.extend(self.read_bucket(view, &String::from_utf8_lossy(name)).err().map(EtcdFault::from));
        }
        faults
    }

    fn read_meta(&mut self, view: &View) -> Result<(), EtcdFault> {
        let invalid = |why| EtcdFault::Item { bucket: bucket::META, why };
        view.items(bucket::META)?.ok_or(invalid("it is missing"))?;

        let applied = view.value(bucket::META, name::CONSISTENT_INDEX)?.map_or(Some(0), |bytes| read_number(&bytes));
        self.applied = RaftIndex::new(applied.ok_or(invalid("the index of the last entry is malformed"))?);

        let (finished, scheduled) = compacted(view)?;
        if finished.max(scheduled) >= REVISION_LIMIT {
            return Err(invalid("the revision of a compaction is malformed"));
        }
        (self.swept, self.compacted) = (finished, finished.max(scheduled));
        Ok(())
    }

    fn read_bucket(&mut self, view: &View, name: &str) -> Result<(), BoltFault> {
        let Some(mut items) = view.items(name)? else { return Ok(()) };
        while let Some(item) = items.next()? {
            match name {
                bucket::ALARM => self.alarms.extend(read_alarm(item.key).flatten()),
                bucket::AUTH if item.key == name::AUTH_ENABLED.as_bytes() => self.has_auth = item.value == [1],
                bucket::MEMBERS => self.members.push((item.key.to_vec(), item.value.to_vec())),
                bucket::CLUSTER if item.key == name::CLUSTER_VERSION.as_bytes() => {
                    self.version = EtcdVersion::parse(&String::from_utf8_lossy(item.value)).unwrap_or_default();
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The buckets of one transaction.
pub(super) type View = EtcdFile<FsFile>;

/// See [`BoltReader::seek`].
pub(super) fn seek(view: &View, key: &[u8]) -> Result<Cursor, EtcdFault> {
    let missing = EtcdFault::Item { bucket: bucket::KEY, why: "it is missing" };
    let versions = view.buckets.get(bucket::KEY.as_bytes()).ok_or(missing)?;
    Ok(if key.is_empty() { view.bolt.cursor(versions) } else { view.bolt.seek(versions, key) }?)
}

pub struct Database {
    pub path: PathBuf,
    pub file_bytes: u64,
    pub head: DatabaseHead,
    file: FsFile,
    view: RefCell<Rc<View>>,
    damage: DamageList,
    is_damaged: Cell<bool>,
}

impl Database {
    /// Also checks the hash of a snapshot. `None` if damage hides all buckets.
    pub(super) fn open(path: &Path, damage: &DamageList) -> Result<Option<Self>, ReadError> {
        let file = FsFile::new(File::open(path).map_err(failed("open", path))?);
        for _ in 0..TRIES_MAX {
            let file_bytes = file.len_bytes().map_err(failed("read", path))?;
            let (bolt, is_cut) = match BoltReader::open_rest(file.clone(), file_bytes) {
                Ok(opened) => opened,
                Err(fault) => {
                    damage.add(path.display(), 0, format_args!("pages 0 and 1: {fault}"));
                    return Ok(None);
                }
            };

            let (view, mut head) = (View::of_pages(bolt.clone(), [0; 32], true), DatabaseHead::default());
            let mut faults = view.as_ref().map(|view| head.read(view)).unwrap_or_default();
            if !is_current(&file, &bolt) {
                continue;
            }

            let view = view.map_err(|fault| faults.push(fault));
            faults.extend(is_cut.then_some(BoltFault::Cut.into()));
            let mut places = Vec::from_iter(faults.iter().map(|fault| place_of(&bolt, 0, fault)));
            if let Some(page) = bolt.has_meta.iter().position(|is_valid| !is_valid) {
                let what = format!("page {page} is no valid meta page, so the last transaction may be missing");
                places.push((page as u64 * bolt.page_bytes, what));
            }
            if ends_with_hash(file_bytes)
                && matches!(EtcdFile::read(file.clone(), false), Err(EtcdFault::OtherHash { .. }))
            {
                let what =
                    "this hash doesn't match the file. Pages have no checksums, so any key or value may be wrong";
                places.push((file_bytes - HASH_BYTES, what.to_owned()));
            }

            places.iter().for_each(|(offset, what)| damage.add(path.display(), *offset, what));
            let (path, damage, is_damaged) = (path.to_owned(), damage.clone(), Cell::new(!places.is_empty()));
            return Ok(view.ok().map(|view| Self {
                path,
                file_bytes,
                head,
                file,
                view: Rc::new(view).into(),
                damage,
                is_damaged,
            }));
        }
        Err(ReadError::Outdated)
    }

    /// Whether the parts that were read so far have damage.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.get()
    }

    /// Lists damage in a page. 0 stands for the page with the buckets.
    pub fn report(&self, page: u64, what: impl Display) {
        self.report_fault(page, &std::io::Error::other(what.to_string()).into());
    }

    pub(super) fn report_fault(&self, page: u64, fault: &EtcdFault) {
        let (offset, what) = place_of(&self.view().bolt, page, fault);
        self.damage.add(self.path.display(), offset, what);
        self.is_damaged.set(true);
    }

    /// The newest known transaction.
    pub(super) fn view(&self) -> Rc<View> {
        Rc::clone(&self.view.borrow())
    }

    /// Whether the pages that were read from `view` are valid. If not, [`Self::view`] becomes a newer transaction.
    pub(super) fn confirm(&self, view: &View) -> bool {
        if is_current(&self.file, &view.bolt) {
            return true;
        }
        if let Ok(newer) = View::read_unhashed(self.file.clone()) {
            self.view.replace(Rc::new(newer));
        }
        false
    }

    /// Reads the value of a version again. `None` if damage hides it.
    pub fn value(&self, at: VersionKey, is_right: impl Fn(&[u8]) -> bool) -> Result<Option<Vec<u8>>, ReadError> {
        for _ in 0..TRIES_MAX {
            let view = self.view();
            let mut cursor = seek(&view, at.encode(&mut [0; VERSION_KEY_BYTES_MAX])).unwrap_or_default();
            let (page, item) = cursor.next(&view.bolt).ok().flatten().unzip();
            let record = item.and_then(|item| KeyValueRecord::decode(item.value));
            if let Some(record) = record.filter(|record| is_right(record.value)) {
                return Ok(Some(record.value.to_vec()));
            }

            if self.confirm(&view) {
                if view.bolt.transaction != self.head.transaction {
                    break;
                }
                self.report(page.unwrap_or(0), format_args!("the search for revision {} ends here", at.revision));
                return Ok(None);
            }
        }
        Err(ReadError::Outdated)
    }
}

fn is_current(file: &FsFile, bolt: &BoltReader<FsFile>) -> bool {
    let state = |bolt: &BoltReader<FsFile>| (bolt.transaction, bolt.has_meta, bolt.bytes());
    BoltReader::open_rest(file.clone(), file.len_bytes().unwrap_or(0)).is_ok_and(|(now, _)| state(&now) == state(bolt))
}

/// The offset and the description of a fault that was found while `page` was read.
fn place_of(bolt: &BoltReader<FsFile>, page: u64, fault: &EtcdFault) -> (u64, String) {
    let (page, what) = match fault {
        EtcdFault::Bolt(BoltFault::Page { page, what }) => (bolt.page_in_file(*page), format!(" {what}")),
        EtcdFault::Bolt(BoltFault::Cut) => {
            (bolt.bytes() / bolt.page_bytes, " and all later ones are missing".to_owned())
        }
        _ => (bolt.page_in_file(page), format!(": {fault}")),
    };
    (page.saturating_mul(bolt.page_bytes).min(bolt.bytes()), format!("page {page}{what}"))
}
