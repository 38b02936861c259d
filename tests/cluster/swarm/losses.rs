//! Steps in which a member loses its data, and rejoins without further help.
//!
//! Only one member at a time lacks its data.

use std::fs;
use std::path::Path;

use ringd_storage::dir::datadir::{LOCK_NAME, is_locked};
use ringd_storage::log::format::parse_segment_name;
use ringd_storage::snapshot::TRAILER_BYTES;
use ringd_testkit::{flip_bit, wait_until};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::faults::Fault;
use super::hosts::Program;
use super::operator::Operator;
use super::record::Cause;
use crate::cluster::common::{SIGTERM, needed_byte};

/// The extension of a directory from before a rejoin.
const OLD: &str = "old";

impl Operator {
    /// Gives a member an empty disk.
    pub fn wipe_disk(&mut self) -> Option<()> {
        let member = self.lose_data(|_, _| true)?;
        self.move_aside(member);
        Some(())
    }

    /// Like [`Operator::wipe_disk`], for a member that can rejoin.
    pub fn wipe(&mut self, member: usize) {
        self.lose_data(|_, other| other == member).expect("the member can rejoin");
        self.move_aside(member);
    }

    /// Starts a member without its volumes, and mounts them while it starts, rejoins or serves.
    pub fn mount_late(&mut self) -> Option<()> {
        self.wait_for_data(&self.hosts.members());
        let member = self.lose_data(|operator, member| operator.hosts.hosts[member].program == Program::Ringd)?;
        self.hosts.record.causes.insert((Cause::LateMount, member));
        self.move_aside(member);
        self.end(|fault| matches!(fault, Fault::Down(down) if *down == member));

        let lock = self.hosts.data_dir(member).join("member").join(LOCK_NAME);
        let wal_dir = self.hosts.hosts[member].wal_dir.clone().unwrap_or_else(|| lock.with_file_name("wal"));
        self.insist("the start", |_| (lock.with_file_name("snap").exists() && wal_dir.exists()).then_some(()));
        if self.random.one_in(2) {
            self.wait_for_data(&[member]);
        }

        // An exchange stands for a mount: the open files stay in the covered directory.
        self.note(&format!("  the volumes of m{member} are mounted"));
        for directory in self.hosts.directories(member) {
            renameat_with(CWD, &directory, CWD, directory.with_extension(OLD), RenameFlags::EXCHANGE)
                .expect("an exchange");
        }

        self.insist("the move to the volumes", |_| is_locked(&lock).then_some(()));
        self.hosts.directories(member).iter().for_each(|directory| remove(&directory.with_extension(OLD)));
        self.hosts.hosts[member].has_data = false;
        Some(())
    }

    /// Lets a member read wrong bytes for a while, when the quorum needs it and it can't rejoin.
    pub fn misread_disk(&mut self) -> Option<()> {
        let member = self.target(|operator, member| {
            let host = &operator.hosts.hosts[member];
            !operator.hosts.is_trial
                && operator.hosts.rejoins(member)
                && host.program == Program::Ringd
                && !host.was_damaged
        })?;
        let others = Some(self.others(member)).filter(|others| matches!(others.len(), 2 | 4))?;
        self.recover();
        for &stopped in others[..others.len() / 2].iter().chain([&member]) {
            self.take_down(stopped, SIGTERM);
            self.wait_for_exit(stopped);
        }

        let wal_dir =
            self.hosts.hosts[member].wal_dir.clone().unwrap_or_else(|| self.hosts.data_dir(member).join("member/wal"));
        let flip_headers = || damage_files(&wal_dir, |name| parse_segment_name(name).is_some(), |_| 0);
        flip_headers();
        self.end(|fault| matches!(fault, Fault::Down(down) if *down == member));
        self.hosts.cluster.wait_for_log(member, "is damaged");

        flip_headers();
        wait_until("the member to read its files again", || self.hosts.probe(member));
        Some(())
    }

    /// Flips a bit that a member needs in each of its segments, or in each snapshot.
    pub fn damage_disk(&mut self) -> Option<()> {
        let member = self.lose_data(|operator, member| {
            let host = &operator.hosts.hosts[member];
            // With hundreds of damaged snapshots, 0.5.0 reads for minutes before it rejoins.
            host.program == Program::Ringd && !host.was_damaged
        })?;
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
