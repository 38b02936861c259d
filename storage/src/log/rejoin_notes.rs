//! The notes beside a log about members that have lost their data and rejoined. All functions block.
//!
//! Each note is an empty file, and its name is the content. A name changes atomically, and needs no block of a full disk.

use std::collections::BTreeMap;
use std::io;

use super::recover::note_empty_start;
use crate::ids::{Generation, MemberId, UnixNanos};
use crate::io::medium::Medium;

const DISPUTED: &str = "disputed";
const GENERATION: &str = "generation-";
const REJOINING: &str = "rejoining";
const REPAIRED: &str = "repaired-";
const UNUSABLE: &str = "unusable-";

/// The newest known generation of each member that has rejoined.
pub type Generations = BTreeMap<MemberId, Generation>;

/// The reason why a member can't use its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The log with which the member has run before isn't there.
    Missing,
    Damaged,
}

impl Loss {
    const fn file_name(self) -> &'static str {
        match self {
            Self::Missing => "unusable-missing",
            Self::Damaged => "unusable-damaged",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RejoinNotes {
    /// Includes the generation of this log.
    pub generations: Generations,
    /// Whether this log replaces a lost one, and the member hasn't caught up yet.
    pub is_rejoining: bool,
    /// When the member has last replaced damaged files.
    pub repaired_at: Option<UnixNanos>,
    /// Set while the files are moved aside, so that no start takes the remaining ones for a log.
    pub unusable: Option<Loss>,
    /// Whether the last process has ended because of what its peers have said about this log.
    pub is_disputed: bool,
}

impl RejoinNotes {
    pub fn read(wal_dir: &impl Medium) -> io::Result<Self> {
        let names = wal_dir.list()?;
        let mut generations: Vec<_> = names.iter().filter_map(|name| parse_generation(name)).collect();
        // A crash can leave two notes about a member. The map keeps the later one.
        generations.sort_unstable();

        let repairs = names.iter().filter_map(|name| name.strip_prefix(REPAIRED)?.parse().ok());
        let unusable =
            [Loss::Missing, Loss::Damaged].into_iter().find(|loss| names.iter().any(|name| name == loss.file_name()));
        Ok(Self {
            generations: generations.into_iter().collect(),
            is_rejoining: names.iter().any(|name| name == REJOINING),
            repaired_at: repairs.max().map(UnixNanos::new),
            unusable,
            // 0.5.0 has noted each objection of a peer as a loss.
            is_disputed: names.iter().any(|name| name == DISPUTED || name.starts_with(UNUSABLE) && unusable.is_none()),
        })
    }
}

fn parse_generation(name: &str) -> Option<(MemberId, Generation)> {
    let (member, generation) = name.strip_prefix(GENERATION)?.split_once('-')?;
    Some((MemberId::new(u64::from_str_radix(member, 16).ok()?), Generation::parse(generation)?))
}

/// Whether a file is a note that has to move together with its log. The other notes describe the directory.
pub(crate) fn belongs_to_log(name: &str) -> bool {
    name == REJOINING || name.starts_with(GENERATION)
}

pub fn store_generations(wal_dir: &impl Medium, generations: &Generations) -> io::Result<()> {
    for (member, generation) in generations {
        create(wal_dir, &format!("{GENERATION}{member}-{generation}"))?;
    }

    let is_superseded = |(member, old)| generations.get(&member).is_some_and(|new| *new > old);
    remove_if(wal_dir, |name| parse_generation(name).is_some_and(is_superseded))
}

/// Prepares a directory for the log that replaces a lost one.
pub fn begin_rejoin(wal_dir: &impl Medium, own: MemberId, generation: Generation) -> io::Result<()> {
    note_empty_start(wal_dir)?;
    store_generations(wal_dir, &Generations::from([(own, generation)]))?;
    create(wal_dir, REJOINING)
}

pub(super) fn end_rejoin(wal_dir: &impl Medium) -> io::Result<()> {
    remove_if(wal_dir, |name| name == REJOINING)
}

pub fn mark_unusable(wal_dir: &impl Medium, loss: Loss) -> io::Result<()> {
    create(wal_dir, loss.file_name())
}

pub fn mark_disputed(wal_dir: &impl Medium) -> io::Result<()> {
    create(wal_dir, DISPUTED)
}

pub fn mark_usable(wal_dir: &impl Medium) -> io::Result<()> {
    remove_if(wal_dir, |name| name == DISPUTED || name.starts_with(UNUSABLE))
}

pub fn note_repair(wal_dir: &impl Medium, now: UnixNanos) -> io::Result<()> {
    remove_if(wal_dir, |name| name.starts_with(REPAIRED))?;
    create(wal_dir, &format!("{REPAIRED}{}", now.get()))
}

fn create(wal_dir: &impl Medium, name: &str) -> io::Result<()> {
    match wal_dir.create(name) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => wal_dir.sync_dir(),
    }
}

fn remove_if(wal_dir: &impl Medium, is_obsolete: impl Fn(&str) -> bool) -> io::Result<()> {
    for name in wal_dir.list()?.iter().filter(|name| is_obsolete(name)) {
        match wal_dir.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => wal_dir.sync_dir()?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::memory::MemoryMedium;
    use crate::log::recover::clear_tail_cut;

    #[test]
    fn notes_have_their_documented_names_and_survive_a_power_cut() {
        let (wal_dir, own) = (MemoryMedium::new(), MemberId::new(0xab));
        let generation = |rejoins| Generation { rejoins, at: UnixNanos::new(7) };
        begin_rejoin(&wal_dir, own, generation(9)).unwrap();
        begin_rejoin(&wal_dir, own, generation(10)).unwrap();
        note_repair(&wal_dir, UnixNanos::new(5)).unwrap();
        mark_unusable(&wal_dir, Loss::Missing).unwrap();
        mark_disputed(&wal_dir).unwrap();

        let wal_dir = wal_dir.crash(&mut |_| 0);
        let names = ["disputed", "generation-ab-10-7", "rejoining", "repaired-5", "tail-cut", "unusable-missing"];
        assert_eq!(wal_dir.list().unwrap(), names);

        wal_dir.put_file("generation-ab-9-7", Vec::new());
        let expected = RejoinNotes {
            generations: Generations::from([(own, generation(10))]),
            is_rejoining: true,
            repaired_at: Some(UnixNanos::new(5)),
            unusable: Some(Loss::Missing),
            is_disputed: true,
        };
        assert_eq!(RejoinNotes::read(&wal_dir).unwrap(), expected);

        clear_tail_cut(&wal_dir).unwrap();
        mark_usable(&wal_dir).unwrap();
        assert_eq!(
            RejoinNotes::read(&wal_dir).unwrap(),
            RejoinNotes { is_rejoining: false, unusable: None, is_disputed: false, ..expected }
        );
    }

    #[test]
    fn the_objections_that_0_5_0_has_noted_are_disputes() {
        for name in ["unusable-outdated", "unusable-removed", "unusable-second-cluster"] {
            let wal_dir = MemoryMedium::new();
            wal_dir.put_file(name, Vec::new());
            assert_eq!(
                RejoinNotes::read(&wal_dir).unwrap(),
                RejoinNotes { is_disputed: true, ..RejoinNotes::default() }
            );
        }
    }
}
