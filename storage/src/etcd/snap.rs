//! etcd's raft snapshots, and the files in its directory `snap`.

use std::io;
use std::path::Path;

use super::error::{DirError, failed};
use super::layout;
use super::wal_format::{fields, marker, push_numbers};
use crate::ids::{MemberId, RaftIndex};
use crate::log::format::SnapshotMarker;
use crate::payload::protobuf::{Malformed, push_bytes, push_message, read};
use crate::snapshot::parse_snapshot_name;

const PENDING_SUFFIX: &str = ".snap.db";

/// A raft snapshot of etcd. The data of the v3 API is in a separate database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdSnapshot {
    pub marker: SnapshotMarker,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    /// The store of the v2 API as JSON. Empty if only the log has a record of the snapshot.
    pub store: Vec<u8>,
}

impl EtcdSnapshot {
    /// Decodes raft's message `Snapshot`.
    #[must_use]
    pub fn decode(message: &[u8]) -> Option<Self> {
        let (_, [store, metadata, ..]) = fields(message)?;
        let ([_, index, term, _], [members, ..]) = fields(metadata)?;
        Some(Self { store: store.to_vec(), ..Self::with_members(marker(index, term)?, members)? })
    }

    /// Encodes raft's message `Snapshot`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (mut metadata, mut message) = (Vec::new(), Vec::new());
        push_message(&mut metadata, 1, &self.encode_members());
        push_numbers(&mut metadata, 2, &[self.marker.index.get(), self.marker.term.get()]);

        push_bytes(&mut message, 1, &self.store);
        push_message(&mut message, 2, &metadata);
        message
    }

    /// A snapshot without a store. `members` is raft's message `ConfState`.
    pub(super) fn with_members(marker: SnapshotMarker, members: &[u8]) -> Option<Self> {
        let mut snapshot = Self { marker, ..Self::default() };
        let decoded = read(members, |field, value| {
            match field {
                1 => snapshot.voters.push(MemberId::new(value.int()?.cast_unsigned())),
                2 => snapshot.learners.push(MemberId::new(value.int()?.cast_unsigned())),
                3 | 4 => return Err(Malformed("etcd doesn't use joint consensus")),
                _ => {}
            }
            Ok(())
        });
        decoded.ok().map(|()| snapshot)
    }

    pub(super) fn encode_members(&self) -> Vec<u8> {
        let mut members = Vec::new();
        self.voters.iter().for_each(|id| push_numbers(&mut members, 1, &[id.get()]));
        self.learners.iter().for_each(|id| push_numbers(&mut members, 2, &[id.get()]));
        // `auto_leave`. etcd may distinguish a missing field from `false` when it compares two of these messages.
        push_numbers(&mut members, 5, &[0]);
        members
    }

    /// The content of a `.snap` file.
    pub(super) fn encode_file(&self) -> Vec<u8> {
        let (message, mut file) = (self.encode(), Vec::new());
        push_numbers(&mut file, 1, &[crc32c::crc32c(&message).into()]);
        push_message(&mut file, 2, &message);
        file
    }

    /// Reads a `.snap` file. Returns `None` if it is missing or damaged.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, DirError> {
        let file = match std::fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(failed("read", path))?,
        };

        let Some(([checksum, ..], [_, message, ..])) = fields(&file) else { return Ok(None) };
        let is_intact = !message.is_empty() && checksum == u64::from(crc32c::crc32c(message));
        Ok(if is_intact { Self::decode(message) } else { None })
    }

    /// Reads the newest intact `.snap` file in a directory, whether the log has a record of it or not.
    pub fn read_newest(directory: &Path) -> Result<Option<Self>, DirError> {
        let names = layout::names(directory)?.into_iter().filter(|name| parse_snapshot_name(name).is_some());
        names.rev().find_map(|name| Self::read(&directory.join(name)).transpose()).transpose()
    }
}

/// The name of a snapshot's database until it replaces `db`.
pub(super) fn pending_name(index: RaftIndex) -> String {
    format!("{:016x}{PENDING_SUFFIX}", index.get())
}

#[doc(hidden)]
#[must_use]
pub fn parse_pending_name(name: &str) -> Option<RaftIndex> {
    u64::from_str_radix(name.strip_suffix(PENDING_SUFFIX)?, 16).ok().map(RaftIndex::new)
}
