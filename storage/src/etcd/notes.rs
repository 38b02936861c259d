//! What a member has found out in a trial, and needs after a restart. etcd ignores the file, and the exchange leaves it in place.

use std::fmt;
use std::path::Path;

use super::error::{DirError, sync_directory};
use super::temporary::TemporaryFile;
use crate::ids::{RaftIndex, UnixNanos};
use crate::payload::origin::EtcdVersion;

/// The file in `member`. Each line has a name and a value.
const NAME: &str = "ringd-trial";

/// The version of the program etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdRelease {
    pub version: EtcdVersion,
    pub patch: u32,
}

impl EtcdRelease {
    #[must_use]
    pub const fn new(version: EtcdVersion, patch: u32) -> Self {
        Self { version, patch }
    }

    /// Parses a text such as `3.5.21` or `3.6.0-rc.1`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Some(Self { version: EtcdVersion::parse(text)?, patch: text.split(['.', '-', '+']).nth(2)?.parse().ok()? })
    }
}

impl fmt::Display for EtcdRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.version, self.patch)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrialNotes {
    /// The version of the cluster at the last import.
    pub version: Option<EtcdVersion>,
    /// The lowest release among the etcd members, when there last were any.
    pub release: Option<EtcdRelease>,
    /// The last entry in etcd's database when the keys differed from etcd's. The result holds while the database is unchanged.
    pub differs_at: Option<RaftIndex>,
    /// The last entry in etcd's database at the last import.
    pub imported: Option<RaftIndex>,
    /// Like `differs_at`, for a comparison with a learner.
    pub learner_differs_at: Option<RaftIndex>,
    /// When the keys were last equal to etcd's.
    pub equal_at: Option<UnixNanos>,
}

impl TrialNotes {
    /// Reads the notes in a data directory. Those that are missing or unknown are left out.
    #[must_use]
    pub fn read(data_dir: &Path) -> Self {
        let text = std::fs::read_to_string(data_dir.join("member").join(NAME)).unwrap_or_default();
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let number = |name: &str| value(name)?.parse().ok();
        Self {
            version: value("version").and_then(EtcdVersion::parse),
            release: value("release").and_then(EtcdRelease::parse),
            differs_at: number("differs-at").map(RaftIndex::new),
            imported: number("imported").map(RaftIndex::new),
            learner_differs_at: number("learner-differs-at").map(RaftIndex::new),
            equal_at: number("equal-at").map(UnixNanos::new),
        }
    }

    pub(super) fn write(&self, member: &Path) -> Result<(), DirError> {
        let lines = [
            self.version.map(|version| format!("version {version}\n")),
            self.release.map(|release| format!("release {release}\n")),
            self.differs_at.map(|index| format!("differs-at {index}\n")),
            self.imported.map(|index| format!("imported {index}\n")),
            self.learner_differs_at.map(|index| format!("learner-differs-at {index}\n")),
            self.equal_at.map(|time| format!("equal-at {}\n", time.get())),
        ];
        TemporaryFile::with_content(member, lines.into_iter().flatten().collect::<String>().as_bytes())?
            .keep_as(NAME)?;
        sync_directory(member)
    }
}
