//! Receives a snapshot in etcd's format, from either program: a message that contains the v2 store, followed by the database.
//!
//! The node gets the message when both forms of the snapshot are durable: the database in etcd's directory, and its import in
//! ringd's. The mirror installs the database if raft accepts the snapshot.

use std::fs::File;
use std::io::{self, Write as _};

use bytes::BytesMut;
use ringd_storage::etcd::file::EtcdFile;
use ringd_storage::etcd::snap::EtcdSnapshot;
use ringd_storage::etcd::trial_files::NewDatabase;
use ringd_storage::ids::MemberId;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium as _;
use ringd_storage::log::format::Identity;
use ringd_storage::log::prepare::is_no_space;

use super::{Body, admit, invalid};
use crate::core::disk::log_manager::LogManager;
use crate::core::etcd::import::Import;
use crate::core::raft::message::{MessageType, PeerMessage, is_sound_snapshot};
use crate::shell::host::{clock, raw};
use crate::shell::peers::accept::Receiving;
use crate::shell::peers::snapshots::{bytes_max, must_give_way};
use crate::shell::peers::streams::PeerStreams;
use crate::wire::etcd::http::RaftRequest;
use crate::wire::etcd::message;
use crate::wire::etcd::stream::take_sized;
use crate::wire::peer_frame::{addressee, sender};

/// Size of a write to the database.
const WRITE_BYTES: usize = 1 << 20;
/// The message may take one part in this many of the memory. The import needs several times the size of the v2 store.
const MEMORY_PARTS: u64 = 8;

/// Stores the snapshot in `body`, and passes it to the node.
///
/// # Errors
/// The reason why the snapshot is rejected. The leader sends it again.
pub async fn receive(streams: &PeerStreams, request: &RaftRequest, body: &mut Body) -> io::Result<()> {
    if streams.receiving.get() {
        streams.rejects_snapshots.set(true);
        return Err(io::Error::other("another snapshot is being received"));
    }
    let (_receiving, begun) = (Receiving::begin(streams), clock::monotonic());

    let bytes = store(streams, request, body).await.map_err(|error| {
        if is_no_space(&error) {
            streams.member.disk.change(LogManager::make_room);
        }
        io::Error::other(format!("the snapshot was not received: {error}"))
    })?;
    tracing::info!(
        bytes,
        milliseconds = begun.elapsed().as_millis(),
        "received database snapshot from member {}",
        request.from
    );
    Ok(())
}

/// Returns the size of the database.
async fn store(streams: &PeerStreams, request: &RaftRequest, body: &mut Body) -> io::Result<u64> {
    let (member, from, mut inbox) = (&streams.member, request.from, BytesMut::new());
    let (message, snapshot) = receive_message(streams, from, body, &mut inbox).await?;
    let database = member.disk.mirror.new_database().await.map_err(io::Error::other)?;
    let received = receive_database(streams, body, inbox, database.file()).await;

    let identity = Identity { cluster: member.node.borrow().config().cluster, member: addressee(&message) };
    let (directory, marker) = (member.disk.snapshots(), snapshot.marker);
    let imported = glommio::executor().spawn_blocking(move || {
        // After an error, this thread deletes the file, which can take long.
        let bytes = received?;
        let imported = import(&database, &snapshot, identity, &directory);
        raw::release_free_memory();
        imported.map(|()| (database, snapshot, bytes))
    });
    let (database, snapshot, bytes) = imported.await?;
    member.change(|core| core.snapshot_received(marker));

    member.disk.mirror.stage_snapshot(database, snapshot).await.map_err(io::Error::other)?;
    if request.is_from_ringd || admit(streams, from) {
        member.receive(std::iter::once(message));
    }
    Ok(bytes)
}

/// Receives and checks the message that describes the snapshot.
async fn receive_message(
    streams: &PeerStreams,
    from: MemberId,
    body: &mut Body,
    inbox: &mut BytesMut,
) -> io::Result<(PeerMessage, EtcdSnapshot)> {
    let bytes_max = streams.member.memory.process.size.get().threshold() / MEMORY_PARTS;
    let too_long = |_| invalid(format!("its v2 keys have more than {bytes_max} bytes: provide more memory"));
    let bytes = loop {
        if let Some(bytes) = take_sized(inbox, bytes_max as usize).map_err(too_long)? {
            break bytes;
        }
        if body.read(inbox).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };

    let decoded = glommio::executor().spawn_blocking(move || {
        let (message, snapshot) = message::decode(&bytes).ok()?;
        Some((message, EtcdSnapshot::decode(snapshot)?))
    });
    let (mut message, snapshot) = decoded.await.ok_or_else(|| invalid("its message is damaged"))?;
    let meta = message.mut_snapshot().mut_metadata();
    (meta.index, meta.term) = (snapshot.marker.index.get(), snapshot.marker.term.get());
    meta.mut_conf_state().voters = snapshot.voters.iter().map(|id| id.get()).collect();
    meta.mut_conf_state().learners = snapshot.learners.iter().map(|id| id.get()).collect();

    let node = streams.member.node.borrow();
    let is_addressed = addressee(&message) == node.config().id && sender(&message) == from;
    if message.get_msg_type() != MessageType::MsgSnapshot || !is_addressed || !is_sound_snapshot(&message) {
        return Err(invalid("its message doesn't describe a snapshot for this member"));
    }
    if message.term < node.term().get() {
        return Err(io::Error::other("its sender is no longer the leader"));
    }
    // The import must not replace a file that is in use. The leader finds out the position of this member next.
    if snapshot.marker.index <= node.committed() {
        return Err(io::Error::other("this member has its entries already"));
    }
    Ok((message, snapshot))
}

/// Writes the rest of the body to `file`, and returns its size.
async fn receive_database(streams: &PeerStreams, body: &mut Body, mut inbox: BytesMut, file: &File) -> io::Result<u64> {
    let mut file = file.try_clone()?;
    let (quota, begun, mut total) = (streams.member.memory.ceilings().quota, clock::monotonic(), 0);
    loop {
        let is_complete = body.read(&mut inbox).await? == 0;
        if must_give_way(streams.rejects_snapshots.get(), begun.elapsed(), total) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the transfer is too slow"));
        }
        if inbox.len() < WRITE_BYTES && !is_complete {
            continue;
        }

        total += inbox.len() as u64;
        if total > bytes_max(quota) {
            return Err(invalid(format!(
                "it is too large for this member's --quota-backend-bytes ({quota}), which must be the same on all members"
            )));
        }
        let (part, directory) = (inbox.split(), streams.member.disk.snapshots());
        let written = glommio::executor().spawn_blocking(move || {
            // etcd doesn't announce the size. Without this check, the files could use up the space that the logs need.
            if directory.free_bytes()? < total {
                let why = "the disk must have room for twice the size of etcd's database: free some space";
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
            file.write_all(&part).map(|()| file)
        });
        file = written.await?;
        if is_complete {
            return Ok(total);
        }
    }
}

/// Writes ringd's snapshot to `directory`. Blocks the thread.
fn import(database: &NewDatabase, snapshot: &EtcdSnapshot, identity: Identity, directory: &FsMedium) -> io::Result<()> {
    let file = EtcdFile::read_unhashed(FsFile::new(database.file().try_clone()?)).map_err(invalid)?;
    let import = Import::new(&file, &snapshot.store, snapshot.marker).map_err(invalid)?;
    let import = import.with_configuration(&snapshot.voters, &snapshot.learners);
    // A leader that has just started can be behind its own database. Its next snapshot is newer.
    if import.index() != snapshot.marker.index {
        return Err(invalid("its database is newer than its message"));
    }
    if import.overview().is_downgrading {
        return Err(invalid("a downgrade of etcd is in progress: complete it, or run `etcdctl downgrade cancel`"));
    }

    import.write(&file, identity, clock::now(), directory.clone(), &mut |_| ()).map(drop).map_err(io::Error::other)
}
