//! The states that a database file has: those of its two meta pages, or else those of the roots that a scan finds.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::leaves::version_of;
use super::tables::is_valid;
use super::tree::{Fault, Walk};
use super::{Leaves, Progress, Tables, Version};
use crate::etcd::bolt_reader::BoltReader;
use crate::etcd::file::{EtcdFault, EtcdFile, ends_with_hash};
use crate::etcd::schema::{VersionKey, bucket};
use crate::ids::Revision;
use crate::io::damage::Damage;
use crate::io::fs::FsFile;
use crate::io::medium::StoredFile as _;

/// The number of scanned roots that are tried. The pages of older ones are mostly overwritten.
const ROOTS_MAX: usize = 4;
/// Every database has these tables.
const REQUIRED: [&str; 4] = [bucket::AUTH, bucket::AUTH_ROLES, bucket::AUTH_USERS, bucket::LEASE];

/// Versions that damage hides.
pub struct Hole {
    /// The readable versions around the hole.
    pub bounds: (Option<VersionKey>, Option<VersionKey>),
    /// The first version of each skipped page or item, if it is known.
    pub firsts: Vec<Option<VersionKey>>,
    pub damage: Vec<Damage>,
}

pub enum Piece<'a> {
    Version(Version<'a>),
    Hole(Hole),
}

pub struct Transaction {
    pub path: PathBuf,
    pub tables: Tables,
    /// The damage of the tables.
    pub damage: Vec<Damage>,
    /// Whether the file is known to have no later transaction.
    pub is_last: bool,
    /// Whether the other meta page leads to a later revision. Either this transaction is half written, or the next one is.
    pub lags: bool,
    /// Without a root, nothing but [`Self::leaves`] is known.
    pub has_root: bool,
    /// Whether the file ends with a hash.
    pub is_snapshot: bool,
    bolt: BoltReader<FsFile>,
    versions: Option<Vec<u8>>,
    leaves: Rc<OnceCell<Leaves>>,
}

impl Transaction {
    /// The transactions of a file that have a root, the newest one first. If there is none, the result is one without a root.
    pub fn list(path: &Path, progress: Progress<'_>) -> io::Result<Vec<Self>> {
        let (file, leaves) = (FsFile::new(File::open(path)?), Rc::new(OnceCell::new()));
        let mut found = Vec::new();
        for (bolt, _) in BoltReader::open_each(file.clone(), file.len_bytes()?)? {
            let is_last = found.is_empty() && bolt.has_meta == [true; 2];
            found.push(Self { is_last, ..Self::read(path, bolt, &leaves)? });
        }

        if let [newer, older] = &mut found[..]
            && newer.revision().is_some_and(|revision| Some(revision) < older.revision())
        {
            (newer.is_last, newer.lags) = (false, true);
            // Only the meta page was written, and the page of the root has an earlier root.
            if newer.tables.applied() < older.tables.applied() {
                std::mem::swap(newer, older);
            }
        }

        if !found.iter().any(|found| found.has_root) {
            let scanned = leaves_of(&leaves, &file, progress)?;
            found.clear();
            for &root in &scanned.roots {
                found.push(Self::read(path, BoltReader { root, ..scanned.bolt.clone() }, &leaves)?);
                found.sort_by_key(|found| Reverse((found.has_root, found.position())));
                found.truncate(ROOTS_MAX);
            }
            if !found.iter().any(|found| found.has_root) {
                return Ok(vec![Self { damage: Vec::new(), ..Self::read(path, scanned.bolt.clone(), &leaves)? }]);
            }
        }

        found.retain(|found| found.has_root);
        Ok(found)
    }

    /// The transaction with which etcd would start. `None` if there is no valid meta page.
    pub fn newest(path: &Path) -> io::Result<Option<Self>> {
        let file = FsFile::new(File::open(path)?);
        let newest = BoltReader::open_each(file.clone(), file.len_bytes()?)?.into_iter().next();
        newest.map(|(bolt, _)| Self::read(path, bolt, &Rc::default())).transpose()
    }

    /// Decreases from one transaction to the next only in a restore.
    fn position(&self) -> impl Ord + use<> {
        (self.tables.applied(), self.tables.compacted(), self.tables.swept())
    }

    /// `None` if damage hides it.
    fn revision(&self) -> Option<Revision> {
        let mut cursor = self.bolt.seek(self.versions.as_ref()?, &[u8::MAX]).ok()?;
        let last = cursor.next(&self.bolt).ok()?.and_then(|(_, item)| VersionKey::decode(item.key));
        Some(last.map_or(Revision::ZERO, |last| last.revision).max(self.tables.compacted()))
    }

    fn read(path: &Path, bolt: BoltReader<FsFile>, leaves: &Rc<OnceCell<Leaves>>) -> io::Result<Self> {
        let (mut walk, mut buckets, mut faults) = (Walk::new(&bolt), Vec::new(), Vec::new());
        walk.buckets(&mut |found| {
            match found {
                Ok((_, item)) => buckets.push((String::from_utf8_lossy(item.key).into_owned(), item.value.to_vec())),
                Err(Fault { page, what, .. }) => faults.push((page, what.to_owned())),
            }
            Ok(())
        })?;
        let versions = buckets.extract_if(.., |(name, _)| name == bucket::KEY).next().map(|(_, bucket)| bucket);

        let (mut tables, mut has_root) = (Tables::default(), versions.is_some());
        for (name, bucket) in &buckets {
            let (items, before) = (tables.bucket_mut(name), faults.len());
            walk.bucket(bucket, &mut |found| {
                match found {
                    Ok((_, item)) if is_valid(name, item.key, item.value) => {
                        items.insert(item.key.to_vec(), item.value.to_vec());
                    }
                    Ok((page, _)) => faults.push((page, format!("has a malformed item of the bucket {name}"))),
                    Err(Fault { page, what, .. }) => faults.push((page, format!("of the bucket {name} {what}"))),
                }
                Ok(())
            })?;
            has_root &= name != bucket::META || faults.len() == before;
        }

        has_root &= tables.0.contains_key(bucket::META);
        if let Some(name) = REQUIRED.iter().find(|name| !tables.0.contains_key(**name)) {
            faults.push((bolt.root, format!("lacks the bucket {name}")));
        }

        let damage = faults.iter().map(|(page, what)| place(path, &bolt, *page, what)).collect();
        let (tables, versions) = if has_root { (tables, versions) } else { Default::default() };
        let (path, is_snapshot, leaves) = (path.into(), ends_with_hash(bolt.file.len_bytes()?), Rc::clone(leaves));
        Ok(Self { path, tables, damage, is_last: false, lags: false, has_root, is_snapshot, bolt, versions, leaves })
    }

    /// Visits the versions and the holes between them, in ascending order.
    pub fn read_versions(
        &self,
        progress: Progress<'_>,
        visit: &mut dyn FnMut(Piece<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(versions) = &self.versions else {
            return visit(Piece::Hole(Hole { bounds: (None, None), firsts: vec![None], damage: Vec::new() }));
        };

        let (mut last, mut hole, mut bytes) = (None::<VersionKey>, None::<Hole>, 0);
        Walk::new(&self.bolt).bucket(versions, &mut |found| {
            let found = found.and_then(|(page, item)| {
                bytes += (item.key.len() + item.value.len()) as u64;
                let is_later =
                    |at: VersionKey| last.is_none_or(|last| (last.revision, last.sub) < (at.revision, at.sub));
                let version = version_of(item.key, item.value).filter(|version| is_later(version.at));
                version.ok_or(Fault { page, what: "has a malformed version", first: Some(item.key) })
            });
            progress("reading the database", bytes, self.bolt.bytes());

            match found {
                Ok(version) => {
                    if let Some(hole) = hole.take() {
                        visit(Piece::Hole(Hole { bounds: (last, Some(version.at)), ..hole }))?;
                    }
                    last = Some(version.at);
                    visit(Piece::Version(version))
                }
                Err(Fault { page, what, first }) => {
                    let hole =
                        hole.get_or_insert(Hole { bounds: (last, None), firsts: Vec::new(), damage: Vec::new() });
                    hole.firsts.push(first.and_then(VersionKey::decode));
                    hole.damage.push(place(&self.path, &self.bolt, page, what));
                    Ok(())
                }
            }
        })?;
        hole.map_or(Ok(()), |hole| visit(Piece::Hole(hole)))
    }

    /// Checks all pages, as bbolt does when it finds the free ones.
    pub fn check_pages(&self) -> io::Result<Vec<Damage>> {
        let (mut walk, mut buckets, mut faults) = (Walk::new(&self.bolt), Vec::new(), Vec::new());
        walk.buckets(&mut |found| {
            match found {
                Ok((_, item)) => buckets.extend(item.is_bucket.then(|| item.value.to_vec())),
                Err(fault) => faults.push((fault.page, fault.what)),
            }
            Ok(())
        })?;
        for bucket in buckets {
            walk.bucket(&bucket, &mut |found| {
                faults.extend(found.err().map(|fault| (fault.page, fault.what)));
                Ok(())
            })?;
        }

        faults.extend(walk.double_use()?);
        Ok(faults.into_iter().map(|(page, what)| place(&self.path, &self.bolt, page, what)).collect())
    }

    /// All leaves of the file. The first call scans it.
    pub fn leaves(&self, progress: Progress<'_>) -> io::Result<&Leaves> {
        leaves_of(&self.leaves, &self.bolt.file, progress)
    }

    /// Whether the file is a snapshot whose hash doesn't match.
    #[must_use]
    pub fn has_wrong_hash(&self) -> bool {
        self.is_snapshot && matches!(EtcdFile::read(self.bolt.file.clone(), false), Err(EtcdFault::OtherHash { .. }))
    }
}

fn leaves_of<'c>(cell: &'c OnceCell<Leaves>, file: &FsFile, progress: Progress<'_>) -> io::Result<&'c Leaves> {
    match cell.get() {
        Some(leaves) => Ok(leaves),
        None => Leaves::scan(file, progress).map(|leaves| cell.get_or_init(|| leaves)),
    }
}

fn place(path: &Path, bolt: &BoltReader<FsFile>, page: u64, what: &str) -> Damage {
    let offset = page.saturating_mul(bolt.page_bytes).min(bolt.bytes());
    Damage { file: path.display().to_string(), offset, what: format!("page {page} {what}") }
}
