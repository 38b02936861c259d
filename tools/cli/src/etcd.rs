//! Opens etcd's files, whose etcd may be running.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ringd_core::history::replay::etcd::EtcdSource;
use ringd_storage::etcd::inspect::{EtcdFiles, ReadError};
use ringd_storage::io::damage::DamageList;

/// A compaction of a large database takes some seconds.
const TRIES_MAX: u32 = 40;
const PAUSE: Duration = Duration::from_millis(250);

/// The source at a path, which is opened again whenever etcd has removed something that was needed.
pub struct EtcdPath {
    path: Box<Path>,
    wal_dir: Option<Box<Path>>,
    damage: DamageList,
    source: Option<Rc<EtcdSource>>,
}

impl EtcdPath {
    /// `None` if the path has no files of etcd.
    pub fn find(path: &Path, wal_dir: Option<&Path>, damage: &DamageList) -> Result<Option<Self>, ReadError> {
        let found = EtcdFiles::find(path, wal_dir)?;
        Ok(found.map(|_| Self {
            path: path.into(),
            wal_dir: wal_dir.map(Box::from),
            damage: damage.clone(),
            source: None,
        }))
    }

    /// Runs `read`, which may be repeated, and so must not print.
    pub fn read<T>(&mut self, mut read: impl FnMut(&Rc<EtcdSource>) -> T) -> Result<T, ReadError> {
        for _ in 0..TRIES_MAX {
            match self.source.take().map_or_else(|| self.open(), Ok).map(|source| (read(&source), source)) {
                Ok((result, source)) if !source.is_outdated() => {
                    self.source = Some(source);
                    return Ok(result);
                }
                Ok(_) | Err(ReadError::Outdated) => std::thread::sleep(PAUSE),
                Err(error) => return Err(error),
            }
        }
        Err(ReadError::Outdated)
    }

    fn open(&self) -> Result<Rc<EtcdSource>, ReadError> {
        EtcdSource::open(
            EtcdFiles::find(&self.path, self.wal_dir.as_deref())?.ok_or(ReadError::Outdated)?,
            &self.damage,
        )
    }
}
