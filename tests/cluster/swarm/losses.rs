//! Steps in which a member loses its data, and rejoins without further help.
//!
//! Only one member at a time lacks its data. The steps leave out the starts that fail for known reasons: a member without data that
//! names only itself, or that would found a restored cluster again.

use std::fs;
use std::path::Path;

use ringd_storage::log::format::parse_segment_name;
use ringd_storage::snapshot::TRAILER_BYTES;
use ringd_testkit::flip_bit;

use super::operator::Operator;
use super::record::Cause;
use crate::cluster::common::needed_byte;

/// The extension of a directory from before a rejoin.
const OLD: &str = "old";

impl Operator {
    /// Gives a member an empty disk.
    pub fn wipe_disk(&mut self) -> Option<()> {
        let member = self.lose_data(|_, _| true)?;
        self.move_aside(member);
        Some(())
    }

    /// Flips a bit that a member needs in each of its segments, or in each snapshot.
    pub fn damage_disk(&mut self) -> Option<()> {
        let member = self.lose_data(|operator, member| !operator.hosts.hosts[member].was_damaged)?;
        self.hosts.hosts[member].was_damaged = true;

        let member_dir = self.hosts.data_dir(member).join("member");
        let wal_dir = self.hosts.hosts[member].wal_dir.clone().unwrap_or_else(|| member_dir.join("wal"));
        if self.random.one_in(2)
            || damage_files(&member_dir.join("snap"), |name| name.ends_with(".snap"), end_of_last_block) == 0
        {
            let offset = |segment: &Path| needed_byte(segment, &member_dir.join("snap"));
            damage_files(&wal_dir, |name| parse_segment_name(name).is_some(), offset);
        }
        Some(())
    }

    /// Gives a member the directory back that it had before a rejoin, like a volume that wasn't mounted then.
    pub fn roll_back_disk(&mut self) -> Option<()> {
        let member = self.lose_data(|_, _| true)?;
        if !self.hosts.data_dir(member).with_extension(OLD).exists() {
            self.move_aside(member);
            self.wait_for_data(&[member]);
            self.lose_data(|_, other| other == member)?;
        }

        self.hosts.record.causes.insert((Cause::OldDirectory, member));
        for directory in self.hosts.directories(member) {
            remove(&directory);
            rename(&directory.with_extension(OLD), &directory);
        }
        Some(())
    }

    /// Chooses a member that can rejoin, and ends its process when all others have their data.
    fn lose_data(&mut self, is_suitable: impl Fn(&Self, usize) -> bool) -> Option<usize> {
        let member = self.target(|operator, member| {
            let rejoins = !operator.hosts.is_trial && operator.hosts.rejoins(member);
            rejoins && !operator.others(member).is_empty() && is_suitable(operator, member)
        })?;
        self.wait_for_data(&self.others(member));

        self.shut_down(member);
        self.free_disk(member);
        self.hosts.hosts[member].has_data = false;
        Some(member)
    }

    /// Keeps the directories of a stopped member for [`Operator::roll_back_disk`].
    fn move_aside(&mut self, member: usize) {
        for directory in self.hosts.directories(member) {
            remove(&directory.with_extension(OLD));
            rename(&directory, &directory.with_extension(OLD));
        }
    }

    /// Deletes the directories that [`Operator::roll_back_disk`] would use.
    pub fn discard_old_data(&mut self, member: usize) {
        self.free_disk(member);
        self.hosts.directories(member).iter().for_each(|directory| remove(&directory.with_extension(OLD)));
    }

    /// Deletes all data of a host without a process.
    pub fn discard_data(&mut self, member: usize) {
        self.discard_old_data(member);
        self.hosts.directories(member).iter().for_each(|directory| remove(directory));
        self.hosts.hosts[member].was_damaged = false;
        self.hosts.hosts[member].has_data = false;
    }
}

/// The last byte before the footer of a snapshot. Earlier bytes may belong to long values, which are repaired without a rejoin.
fn end_of_last_block(snapshot: &Path) -> u64 {
    let bytes = fs::read(snapshot).expect("a snapshot");
    let footer_offset = bytes[bytes.len() - TRAILER_BYTES..].first_chunk().expect("a trailer");
    // A layer without changes has no block.
    u64::from_le_bytes(*footer_offset).saturating_sub(1)
}

/// Returns the number of damaged files.
fn damage_files(directory: &Path, is_wanted: fn(&str) -> bool, offset: impl Fn(&Path) -> u64) -> usize {
    let entries = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.expect("a file"));
    let wanted = entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy()));
    let files: Vec<_> = wanted.map(|entry| entry.path()).collect();
    for file in &files {
        // Archives and backups may have hard links to the file, which stand for copies on other disks.
        let copy = file.with_extension("copy");
        fs::copy(file, &copy).expect("a copy");
        flip_bit(&copy, offset(&copy));
        rename(&copy, file);
    }
    files.len()
}

/// Removes a directory if it exists.
pub fn remove(directory: &Path) {
    if directory.exists() {
        fs::remove_dir_all(directory).expect("a directory");
    }
}

/// Renames a file or a directory if it exists. A process may have ended before it has created its directories.
fn rename(from: &Path, to: &Path) {
    if from.exists() {
        fs::rename(from, to).expect("a rename");
    }
}
