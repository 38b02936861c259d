//! Reads the versions of keys in etcd's database, the oldest first.
//!
//! Only a compaction changes stored versions. So the reader can continue in a later transaction of a running etcd.

use std::collections::VecDeque;
use std::rc::Rc;

use super::database::{TRIES_MAX, View, seek};
use super::{Database, ReadError};
use crate::etcd::bolt_reader::Cursor;
use crate::etcd::file::EtcdFault;
use crate::etcd::import::{compacted, read_version};
use crate::etcd::schema::{VERSION_KEY_BYTES_MAX, VersionKey};
use crate::ids::Revision;
use crate::payload::key_value::KeyValueRecord;

/// No cluster reaches this revision.
pub const REVISION_LIMIT: Revision = Revision::new(1 << 62);
/// About this much is read between two checks of the meta pages.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_ITEMS: usize = 1024;

pub struct StoredVersion {
    pub at: VersionKey,
    pub page: u64,
    message: Vec<u8>,
}

impl StoredVersion {
    #[must_use]
    pub fn record(&self) -> KeyValueRecord<'_> {
        let stored = KeyValueRecord::decode(&self.message).unwrap_or_default();
        let deletion = KeyValueRecord { key: stored.key, mod_revision: self.at.revision, ..KeyValueRecord::default() };
        if self.at.is_deletion { deletion } else { stored }
    }
}

/// Versions, and faults with their pages.
type Batch = Vec<Result<StoredVersion, (u64, EtcdFault)>>;

/// Returns the versions that the database had when it was opened, in ascending order.
pub struct StoredVersions {
    database: Rc<Database>,
    view: Rc<View>,
    /// `None` until the position in `view` is found.
    cursor: Option<Cursor>,
    /// The last version waits here until the one after it confirms its order.
    ahead: VecDeque<StoredVersion>,
    returned: Option<VersionKey>,
    is_at_end: bool,
}

impl StoredVersions {
    #[must_use]
    pub fn new(database: &Rc<Database>) -> Self {
        let (view, ahead) = (database.view(), VecDeque::new());
        Self { database: Rc::clone(database), view, cursor: None, ahead, returned: None, is_at_end: false }
    }

    /// The next version, unless it is later than `last`.
    pub fn next_until(&mut self, last: Revision) -> Result<Option<StoredVersion>, ReadError> {
        loop {
            while self.ahead.len() < 2 && !self.is_at_end {
                self.read()?;
            }
            let Some(version) = self.ahead.pop_front_if(|next| next.at.revision <= last) else { return Ok(None) };

            // An empty version only raises the revision.
            let before = self.returned.replace(version.at).map_or(Revision::new(1), |at| at.revision);
            if !version.message.is_empty() {
                let expected = before.max(self.database.head.compacted).next();
                if version.at.revision > expected && !self.database.is_damaged() {
                    self.database.report(version.page, format_args!("revision {expected} is missing"));
                }
                return Ok(Some(version));
            }
        }
    }

    fn read(&mut self) -> Result<(), ReadError> {
        for _ in 0..TRIES_MAX {
            let is_complete = self.cursor.is_some() || self.has_all_versions();
            let (batch, is_at_end) = self.read_batch();
            if !self.database.confirm(&self.view) {
                (self.view, self.cursor) = (self.database.view(), None);
                continue;
            }
            if !is_complete {
                break;
            }

            self.is_at_end = is_at_end;
            for found in batch {
                match found {
                    Ok(version) => self.push(version),
                    Err((page, fault)) => self.database.report_fault(page, &fault),
                }
            }
            return Ok(());
        }
        Err(ReadError::Outdated)
    }

    fn is_later_transaction(&self) -> bool {
        self.view.bolt.transaction != self.database.head.transaction
    }

    fn last_read(&self) -> Option<VersionKey> {
        self.ahead.back().map(|last| last.at).or(self.returned)
    }

    /// Whether no compaction has removed unread versions since the database was opened.
    fn has_all_versions(&self) -> bool {
        let is_harmless = |(_, scheduled): (Revision, Revision)| {
            scheduled <= self.database.head.swept || self.last_read().is_some_and(|last| last.revision > scheduled)
        };
        !self.is_later_transaction() || compacted(&self.view).is_ok_and(is_harmless)
    }

    /// Also returns whether this is the last batch.
    fn read_batch(&mut self) -> (Batch, bool) {
        let (is_later, last) = (self.is_later_transaction(), self.last_read());
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            unknown => {
                let room = &mut [0; VERSION_KEY_BYTES_MAX];
                match seek(&self.view, last.map_or(&[], |last| last.encode(room))) {
                    Ok(cursor) => unknown.insert(cursor),
                    Err(fault) => return (vec![Err((0, fault))], true),
                }
            }
        };

        let (mut batch, mut bytes) = (Batch::new(), 0);
        while bytes < BATCH_BYTES && batch.len() < BATCH_ITEMS {
            match cursor.next(&self.view.bolt) {
                Ok(None) => return (batch, true),
                Ok(Some((page, item))) => match read_version(item.key, item.value) {
                    Ok((at, _)) if is_later && Some(at) > self.database.head.last => return (batch, true),
                    Ok((at, _)) if is_later && Some(at) <= last => {}
                    Ok((at, _)) => {
                        bytes += item.value.len();
                        batch.push(Ok(StoredVersion { at, page, message: item.value.to_vec() }));
                    }
                    Err(fault) => batch.push(Err((page, fault))),
                },
                Err(fault) => batch.push(Err((0, fault.into()))),
            }
        }
        (batch, false)
    }

    fn push(&mut self, version: StoredVersion) {
        // A put repeats its revision, but a deletion doesn't. One whose revision is too high must not hide all that follows.
        let before = self.ahead.iter().nth_back(1).map(|before| before.at).or(self.returned);
        let too_late = self.ahead.pop_back_if(|last| last.at >= version.at && Some(version.at) > before);
        let wrong = if Some(version.at) > self.last_read() && version.at.revision < REVISION_LIMIT {
            self.ahead.push_back(version);
            too_late
        } else {
            Some(version)
        };

        if let Some(wrong) = wrong {
            self.database.report(wrong.page, "a version breaks the order of revisions");
        }
    }
}
