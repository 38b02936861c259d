//! Reads all of etcd's directory without changing it, and collects the facts that decide about a start. All functions block.

use ringd_storage::etcd::dir::{DirError, EtcdDir};
use ringd_storage::etcd::file::{EtcdFault, EtcdFile};
use ringd_storage::etcd::notes::TrialNotes;
use ringd_storage::etcd::schema::bucket;
use ringd_storage::ids::{MemberId, RaftIndex};
use ringd_storage::io::fs::FsFile;
use ringd_storage::io::medium::StoredFile as _;
use ringd_storage::log::record::{EntryKind, EntryRef};
use ringd_storage::payload::origin::EtcdVersion;

use super::estimate::DataSize;
use super::progress::Progress;
use crate::core::cluster::logged_members::LoggedMembers;
use crate::core::cluster::membership::Member;
use crate::core::etcd::checks::Facts;
use crate::core::etcd::import::Import;
use crate::core::etcd::request::{AuthRequest, Request, decode};
use crate::core::etcd::wrap::{check, wrap};
use crate::core::node::NodeStart;
use crate::core::raft::entries::{entry_from_record, entry_ref};
use crate::core::v2::PATH_BYTES_MAX;
use crate::shell::boot::StartError;

/// The key of the v2 store that has the version of the cluster.
const VERSION_PATH: &[u8] = b"/0/version";

/// The member and its cluster at the end of etcd's log, whether that end is committed or not.
#[derive(Debug, Default)]
pub struct Survey {
    pub own: MemberId,
    pub logged: LoggedMembers,
    pub version: EtcdVersion,
    /// Whether the database or any later entry begins a downgrade.
    pub is_downgrading: bool,
    pub has_auth: bool,
    /// The first entry after the database that ringd can't decode, and the reason.
    pub unknown_entry: Option<(RaftIndex, String)>,
    pub size: DataSize,
    /// See [`Import::facts`].
    pub facts: Facts,
    /// Whether ringd has run on this directory, and etcd hasn't changed the database since.
    pub is_restart: bool,
}

impl Survey {
    /// # Errors
    /// A file can't be read or is damaged.
    pub fn read(etcd: &EtcdDir, notes: TrialNotes, progress: &Progress) -> Result<Self, StartError> {
        // ringd only replaces the database together with a snapshot.
        let known = [notes.imported, etcd.snapshot.as_ref().map(|snapshot| snapshot.marker.index)];
        let is_restart = notes.version.is_some() && known.contains(&Some(etcd.applied.index));

        let mut survey = Self { own: etcd.identity.member, is_restart, ..Self::default() };
        survey.size.add_v2_store(etcd.snapshot.as_ref().map_or(0, |snapshot| snapshot.store.len()));
        survey.size.scanned_bytes = etcd.log_bytes;

        if let Some(database) = open_database(etcd)? {
            progress.set_total(etcd.open_database().map_or(Ok(0), |file| file.len_bytes())?);
            survey.measure(&database, progress).map_err(|fault| damaged(etcd, fault))?;

            if etcd.applied.index > RaftIndex::ZERO {
                survey.begin_with(&begin_import(etcd, &database)?);
            } else if survey.size.versions > 0 {
                return Err(damaged(etcd, "it has keys, but belongs to no entry of the log"));
            }
        }

        let (mut entries, mut of_members) = (etcd.entries(etcd.applied.index), Vec::new());
        let affects_members = NodeStart::selection(0).keeps_older;
        while let Some(entry) = entries.next()? {
            let wrapped = wrap(&entry_from_record(entry));
            survey.size.add_entry(wrapped.data.len() + wrapped.context.len());
            survey.follow(entry);

            if let Err(error) = check(&wrapped) {
                survey.unknown_entry.get_or_insert((entry.index, error.to_string()));
            } else if affects_members(entry_ref(&wrapped)) {
                of_members.push(entry_ref(&wrapped).into());
            }
        }

        let voters = Vec::from_iter(survey.logged.voters);
        survey.logged = LoggedMembers::at_end_of_log(&survey.logged.members, &voters, &of_members);
        Ok(survey)
    }

    pub fn is_only_voter(&self) -> bool {
        self.logged.voters.iter().eq([&self.own])
    }

    /// Whether this is the only voter, and no learner has started.
    pub fn is_alone(&self) -> bool {
        let members = &self.logged.members;
        let is_learner = |member: &Member| members.stays_learner(member.id) && !member.name.is_empty();
        self.is_only_voter() && !members.iter().any(is_learner)
    }

    fn measure(&mut self, database: &EtcdFile<FsFile>, progress: &Progress) -> Result<(), EtcdFault> {
        let Some(mut items) = database.items(bucket::KEY)? else { return Ok(()) };
        while let Some(item) = items.next()? {
            self.size.add_version(item.value);
            progress.add((item.key.len() + item.value.len()) as u64);
        }
        Ok(())
    }

    fn begin_with(&mut self, import: &Import) {
        let (overview, members) = (import.overview(), import.members().clone());
        self.version = EtcdVersion::parse(&overview.cluster_version).unwrap_or_default();
        (self.is_downgrading, self.has_auth) = (overview.is_downgrading, overview.has_auth);
        self.facts = import.facts();

        let (voters, _) = import.configuration();
        self.logged = LoggedMembers { members, voters: voters.into_iter().collect() };
    }

    /// Follows an entry in etcd's form. etcd may have refused a request that ends auth, so that is ignored.
    fn follow(&mut self, entry: EntryRef<'_>) {
        let (EntryKind::Normal, Ok((_, request))) = (entry.kind, decode(entry.data)) else { return };
        match request {
            Request::Downgrade { is_enabled: true, .. } => self.is_downgrading = true,
            Request::Auth(AuthRequest::Enable) => self.has_auth = true,
            Request::ClusterVersion(text) => self.set_version(text),
            Request::V2(write) if write.path == VERSION_PATH => self.set_version(&String::from_utf8_lossy(write.value)),
            Request::V2(write) if write.path.len() > "/1".len() + PATH_BYTES_MAX => {
                self.unknown_entry.get_or_insert((entry.index, format!("its v2 key exceeds {PATH_BYTES_MAX} bytes")));
            }
            _ => {}
        }
    }

    fn set_version(&mut self, text: &str) {
        self.version = EtcdVersion::parse(text).unwrap_or(self.version);
    }
}

/// `None` if the member has no database yet.
pub fn open_database(etcd: &EtcdDir) -> Result<Option<EtcdFile<FsFile>>, StartError> {
    etcd.open_database().map(EtcdFile::read_unhashed).transpose().map_err(|fault| damaged(etcd, fault))
}

/// Brings the parts of the state that aren't in the database to the database's last entry.
pub fn begin_import(etcd: &EtcdDir, database: &EtcdFile<FsFile>) -> Result<Import, StartError> {
    let (store, base) = etcd.snapshot.as_ref().map(|found| (&found.store[..], found.marker)).unwrap_or_default();
    let mut import = Import::new(database, store, base).map_err(StartError::Import)?;
    if let Some(snapshot) = &etcd.snapshot {
        import = import.with_configuration(&snapshot.voters, &snapshot.learners);
    }

    let mut entries = etcd.entries(base.index);
    while let Some(entry) = entries.next()?.filter(|entry| entry.index <= etcd.applied.index) {
        import.replay(&wrap(&entry_from_record(entry))).map_err(StartError::Import)?;
    }
    Ok(import)
}

fn damaged(etcd: &EtcdDir, why: impl std::fmt::Display) -> StartError {
    let path = etcd.database.clone().unwrap_or_default();
    StartError::EtcdDir(DirError::Invalid { path, why: why.to_string() })
}
