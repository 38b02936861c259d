//! Transfer of snapshots between members, each on a stream of its own.
//!
//! A snapshot on disk may consist of layers: a full snapshot and files with later changes. The sender merges them while
//! it sends, so the receiver gets one file. The stream begins with the announcement, a raft message that describes the
//! snapshot.
//!
//! 1. The sender keeps the files open, so that it can finish even if they are deleted in the meantime.
//! 2. The receiver writes to a temporary file. The file gets its final name when all checksums are correct, the
//!    cluster, the last entry and the members match the announcement, and the data is durable. The node receives the
//!    announcement after the directory entry is durable, too. Only values that are damaged on the sender may be missing.
//! 3. The sender reads the snapshot in blocks, and pauses after each chunk ([`CHUNK_PAUSE`]).
//! 4. The size is limited ([`bytes_max`]). A slow transfer that doesn't stall ([`STALL_LIMIT`]) is aborted only if
//!    another one was rejected in the meantime ([`BYTES_PER_SECOND_MIN`]), because the next attempt would begin from
//!    the start.
//! 5. If the sender hasn't proven that it is a member, the receiver also checks whether the items form a valid state,
//!    because the log will refer to the snapshot, which must then be loadable. This check needs memory for all keys.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use glommio::timer::Timer;
use ringd_storage::ids::{ClusterId, MemberId};
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::{Medium as _, StoredFile as _};
use ringd_storage::log::format::{SnapshotMarker, TEMPORARY_SUFFIX};
use ringd_storage::log::prepare::is_no_space;
use ringd_storage::payload::StoreRecord;
use ringd_storage::payload::codec;
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::snapshot::{
    LONG_VALUE_BYTES, LayerReader, SnapshotError, SnapshotFault, SnapshotReader, SnapshotStream, snapshot_name,
};

use super::streams::{PeerStreams, receive_or_woken};
use super::{etcd, send};
use crate::core::disk::log_manager::LogManager;
use crate::core::input::Input;
use crate::core::raft::message::{PeerMessage, is_sound_snapshot, snapshot_members};
use crate::core::state::install::StateLoader;
use crate::core::v2::StoreOptions;
use crate::shell::host::notify::Notify;
use crate::shell::host::random::random_u64;
use crate::shell::host::{clock, raw};
use crate::shell::member::outboxes::Peer;
use crate::shell::net::stream::Stream;
use crate::shell::net::transfer;
use crate::wire::peer_frame::{
    Frame, FrameError, MessageClass, Outbox, addressee, append_chunk, append_stored, classify, sender, take_frame,
};
use crate::wire::peer_handshake::StreamPurpose;

/// Size of a chunk. Copying it to the socket takes about 50 µs.
const CHUNK_BYTES: usize = 128 << 10;
/// Pause after each chunk. Limits the transfer to about 60 MB/s, so that it doesn't delay raft messages and syncs of the log.
const CHUNK_PAUSE: Duration = Duration::from_millis(2);
/// A transfer without progress for this time is aborted.
const STALL_LIMIT: Duration = Duration::from_secs(10);
/// Minimum average speed after [`SLOW_START`] if another member wants to send a snapshot.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
const SLOW_START: Duration = Duration::from_secs(30);
/// Maximum value of counters in a snapshot. No real store reaches it, and the node could not continue to count close to
/// `u64::MAX`.
const COUNTER_MAX: u64 = 1 << 60;
/// Time limit for the receiver's response. The receiver checks a few gigabytes per second.
const VERDICT_LIMIT: Duration = Duration::from_secs(120);

/// Sends the snapshots that raft requests.
pub async fn send_all(streams: Rc<PeerStreams>) {
    loop {
        streams.member.peers.snapshots_wanted.wait().await;
        for message in streams.member.peers.snapshots.take() {
            let streams = Rc::clone(&streams);
            glommio::spawn_local(async move {
                let to = addressee(&message);
                let begun = clock::monotonic();
                let sent = send(&streams, &message).await;
                match &sent {
                    Ok(bytes) => {
                        let milliseconds = begun.elapsed().as_millis();
                        tracing::info!(bytes, milliseconds, "database snapshot was sent to member {to}");
                    }
                    Err(error) => {
                        tracing::warn!("database snapshot failed to be sent to member {to} ({error})");
                        if is_damaged(error) {
                            streams.member.values.is_suspicious.set(true);
                            streams.member.input(Input::SnapshotUnreadable);
                        }
                    }
                }
                if streams.member.node.borrow().awaits_transfer(&message) {
                    streams.member.input(Input::SnapshotSent { to, ok: sent.is_ok() });
                }
            })
            .detach();
        }
    }
}

/// Whether `error` means that a snapshot file can't be read. A missing file doesn't count, because a newer snapshot may
/// have replaced it.
fn is_damaged(error: &io::Error) -> bool {
    let source = error.get_ref().and_then(|source| source.downcast_ref::<SnapshotError>());
    source.is_some_and(
        |error| !matches!(&error.fault, SnapshotFault::Io(source) if source.kind() == io::ErrorKind::NotFound),
    )
}

async fn send(streams: &Rc<PeerStreams>, message: &PeerMessage) -> io::Result<u64> {
    let MessageClass::Snapshot { index, term } = classify(message) else {
        unreachable!("only snapshots are queued here")
    };
    let name = snapshot_name(SnapshotMarker { index, term });
    let to = addressee(message);
    let peer = streams.member.peers.get(to).ok_or(io::ErrorKind::NotFound)?;
    if streams.member.node.borrow().sends_checkpoints() {
        tracing::info!("start to send database snapshot in etcd's format to member {to}");
        return etcd::checkpoint::send(streams, &peer, message).await;
    }
    tracing::info!("start to send database snapshot {name} to member {to}");

    let medium = streams.member.disk.snapshots();
    let may_lack_values = streams.member.node.borrow().may_send_without_values(to);
    let stream = if may_lack_values { SnapshotStream::with_lost_values } else { SnapshotStream::new };
    let opened = glommio::executor().spawn_blocking(move || stream(&SnapshotReader::open(&medium, &name)?)).await;
    let snapshot = opened.map_err(io::Error::other)?;
    let total = snapshot.bytes();

    let (mut stream, rest) = open_any(streams, &peer, total).await?;

    let (mut head, mut bytes) = (Outbox::default(), Vec::new());
    head.push(message).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    head.take(&mut bytes);
    transfer::limited(STALL_LIMIT, transfer::send(&mut stream, &bytes)).await?;

    send_chunks(snapshot, bytes, async |chunk| {
        if let Some(obstacle) = streams.member.node.borrow().transfer_obstacle(message) {
            return Err(io::Error::other(obstacle));
        }
        transfer::limited(STALL_LIMIT, transfer::send(&mut stream, chunk)).await
    })
    .await?;

    let response = async {
        let mut inbox = BytesMut::from(&rest[..]);
        loop {
            match take_frame(&mut inbox).map_err(invalid)? {
                Some(Frame::Stored(true)) => return Ok(()),
                Some(_) => return Err(io::Error::other("the receiver rejected it; its log contains the reason")),
                None => {}
            }
            let mut more = Vec::new();
            if transfer::receive(&mut stream, &mut more).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            inbox.extend_from_slice(&more);
        }
    };
    transfer::limited(VERDICT_LIMIT, response).await?;
    Ok(total)
}

/// Opens a stream to the first of the peer's URLs that accepts it.
async fn open_any(streams: &Rc<PeerStreams>, peer: &Peer, bytes: u64) -> io::Result<(Stream, Vec<u8>)> {
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    for url in peer.urls() {
        match send::open(streams, peer.id, &url, StreamPurpose::Snapshot { bytes }).await {
            Ok((stream, rest, _)) => return Ok((stream, rest)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Passes the frames of a snapshot to `send`, with pauses between them.
async fn send_chunks(
    snapshot: SnapshotStream<FsFile>,
    mut frame: Vec<u8>,
    mut send: impl AsyncFnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut chunks = Chunks { snapshot, read: Vec::new(), sent: 0 };
    loop {
        let filled = glommio::executor().spawn_blocking(move || {
            let more = chunks.next(&mut frame)?;
            Ok::<_, io::Error>((chunks, frame, more))
        });
        let more;
        (chunks, frame, more) = filled.await?;
        if !more {
            return Ok(());
        }
        send(&frame).await?;
        Timer::new(CHUNK_PAUSE).await;
    }
}

/// Splits a snapshot into chunks of [`CHUNK_BYTES`].
struct Chunks {
    snapshot: SnapshotStream<FsFile>,
    read: Vec<u8>,
    /// Number of bytes of `read` that were already sent.
    sent: usize,
}

impl Chunks {
    /// Writes the next chunk to `frame`. Returns false at the end of the snapshot. Blocks the thread.
    fn next(&mut self, frame: &mut Vec<u8>) -> io::Result<bool> {
        while self.read.len() - self.sent < CHUNK_BYTES {
            self.read.drain(..self.sent);
            self.sent = 0;
            if self.snapshot.read_piece(&mut self.read).map_err(io::Error::other)?.is_done() {
                break;
            }
        }
        let rest = &self.read[self.sent..];
        let chunk = &rest[..rest.len().min(CHUNK_BYTES)];
        self.sent += chunk.len();
        frame.clear();
        append_chunk(frame, |out| {
            out.extend_from_slice(chunk);
            Ok::<_, io::Error>(())
        })?;
        Ok(!chunk.is_empty())
    }
}

fn invalid(error: FrameError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Maximum size of a snapshot. A snapshot is usually smaller than the state that counts for the quota, but also
/// contains the history, and the quota of the sender may be somewhat larger.
pub(super) const fn bytes_max(quota: u64) -> u64 {
    quota.saturating_mul(4).saturating_add(1 << 30)
}

/// Receives a snapshot of `total` bytes, and reports the result to the sender and the node.
///
/// # Errors
/// The error that ended the connection.
pub async fn receive(
    streams: &PeerStreams,
    wake: &Notify,
    stream: &mut Stream,
    from: MemberId,
    is_proven: bool,
    mut inbox: BytesMut,
    total: u64,
) -> io::Result<()> {
    let begun = clock::monotonic();
    let stored = store(streams, wake, stream, from, is_proven, &mut inbox, total).await;
    let mut response = Vec::new();
    append_stored(&mut response, stored.is_ok());
    match stored {
        Ok(message) => {
            tracing::info!(
                bytes = total,
                milliseconds = begun.elapsed().as_millis(),
                "received database snapshot from member {from}"
            );
            let MessageClass::Snapshot { index, term } = classify(&message) else {
                unreachable!("`store` only accepts snapshots")
            };
            streams.member.change(|core| core.snapshot_received(SnapshotMarker { index, term }));
            streams.member.receive(std::iter::once(message));
        }
        Err(error) => {
            if is_no_space(&error) {
                streams.member.disk.change(LogManager::make_room);
            }
            tracing::warn!("the snapshot from member {from} was not received: {error}");
        }
    }
    transfer::send(stream, &response).await?;
    transfer::linger(stream).await
}

async fn store(
    streams: &PeerStreams,
    wake: &Notify,
    stream: &mut Stream,
    from: MemberId,
    is_proven: bool,
    inbox: &mut BytesMut,
    total: u64,
) -> io::Result<PeerMessage> {
    let bad = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
    let quota = streams.member.memory.ceilings().quota;
    if total > bytes_max(quota) {
        return Err(bad(&format!(
            "{total} bytes are too many for this member's --quota-backend-bytes ({quota}), which must be the same on all \
             members"
        )));
    }

    let own = streams.member.node.borrow().config().id;
    let message = match next(streams, wake, stream, inbox).await? {
        Frame::Messages(messages) => <[PeerMessage; 1]>::try_from(messages).ok().map(|[message]| message),
        _ => None,
    };
    let message = message.filter(|message| addressee(message) == own && sender(message) == from);
    let Some((message, MessageClass::Snapshot { index, term })) = message.map(|message| {
        let class = classify(&message);
        (message, class)
    }) else {
        return Err(bad("the stream doesn't begin with a message that describes the snapshot"));
    };
    if !is_sound_snapshot(&message) {
        return Err(bad("the members in its description are not a valid cluster"));
    }

    let announced = Announcement {
        marker: SnapshotMarker { index, term },
        cluster: streams.member.node.borrow().config().cluster,
        members: snapshot_members(&message),
        is_proven,
        memory_max: streams
            .member
            .memory
            .process
            .size
            .get()
            .two_states_bytes()
            .saturating_sub(streams.member.node.borrow().memory()),
    };
    let marker = announced.marker;

    let directory = streams.member.disk.snapshots();
    let temporary = format!("{}{TEMPORARY_SUFFIX}", snapshot_name(marker));
    let (medium, name) = (directory.clone(), temporary.clone());
    let file = glommio::executor()
        .spawn_blocking(move || {
            if medium.list()?.contains(&name) {
                medium.remove(&name)?;
            }
            // Without this check, the file could use up the space that the log needs.
            let free = medium.free_bytes()?;
            if free < total {
                let what = format!(
                    "it needs {total} bytes, but only {free} are free on the disk; free some space, or use a larger disk. After \
                     a rejoin, you can move the old files (replaced-N or removed-N in member) to another disk"
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, what));
            }
            medium.create(&name)
        })
        .await?;

    let received = fill(streams, wake, stream, inbox, &file, total).await;

    let published = match received {
        Ok(()) => glommio::executor().spawn_blocking(move || publish(&directory, &temporary, &announced, &file)).await,
        Err(error) => {
            glommio::executor().spawn_blocking(move || directory.remove(&temporary)).await?;
            Err(error)
        }
    };
    published.map(|()| message)
}

/// Receives chunks until the file is complete.
async fn fill(
    streams: &PeerStreams,
    wake: &Notify,
    stream: &mut Stream,
    inbox: &mut BytesMut,
    file: &FsFile,
    total: u64,
) -> io::Result<()> {
    let (begun, mut offset) = (clock::monotonic(), 0);
    while offset < total {
        if must_give_way(streams.rejects_snapshots.get(), begun.elapsed(), offset) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the transfer is too slow"));
        }
        let Frame::Chunk(chunk) = next(streams, wake, stream, inbox).await? else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an unexpected frame"));
        };
        let length = chunk.len() as u64;
        if length == 0 || length > total - offset {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a chunk of the wrong size"));
        }
        let file = file.clone();
        glommio::executor().spawn_blocking(move || file.write_at(&chunk, offset)).await?;
        offset += length;
    }
    Ok(())
}

/// Whether a transfer must end, because it is slow and another member wants to send a snapshot. `received` is in bytes.
pub(super) fn must_give_way(is_other_waiting: bool, elapsed: Duration, received: u64) -> bool {
    let due = elapsed.saturating_sub(SLOW_START).as_secs().saturating_mul(BYTES_PER_SECOND_MIN);
    is_other_waiting && received < due
}

/// Receives the next frame within [`STALL_LIMIT`].
async fn next(streams: &PeerStreams, wake: &Notify, stream: &mut Stream, inbox: &mut BytesMut) -> io::Result<Frame> {
    let arrives = async {
        loop {
            if let Some(frame) = take_frame(inbox).map_err(invalid)? {
                return Ok(frame);
            }
            if !receive_or_woken(wake, stream, inbox).await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if streams.front.is_stopping() {
                return Err(io::Error::other("this member is stopping"));
            }
        }
    };
    transfer::limited(STALL_LIMIT, arrives).await
}

/// The sender's description of the file, and how the file is checked.
struct Announcement {
    marker: SnapshotMarker,
    cluster: ClusterId,
    /// Voters and learners, each sorted by ID.
    members: (Vec<MemberId>, Vec<MemberId>),
    /// Whether the sender has proven that it is a member.
    is_proven: bool,
    /// See [`check_state`].
    memory_max: u64,
}

/// Why a snapshot is rejected.
#[derive(Debug, thiserror::Error)]
enum InvalidSnapshot {
    #[error(transparent)]
    File(#[from] SnapshotError),
    #[error("{0}")]
    Item(String),
}

/// Checks whether the items form a valid state. Long values stay in the file. The check ends early if the state exceeds
/// `memory_max`, because a member with little free memory could otherwise never catch up. Blocks the thread.
fn check_state(reader: &SnapshotReader<FsFile>, memory_max: u64) -> Result<(), InvalidSnapshot> {
    let hash_seed = random_u64().map_err(|error| InvalidSnapshot::Item(error.to_string()))?;
    let mut loader = StateLoader::new(&StoreOptions { hash_seed, ..StoreOptions::default() });
    let mut items = reader.items_with_locations(0, LONG_VALUE_BYTES)?;
    while let Some((key, value)) = items.next()? {
        if key.first() == Some(&(ItemClass::Store as u8)) {
            let store: StoreRecord<'_> =
                codec::decode(value).map_err(|error| InvalidSnapshot::Item(error.to_string()))?;
            if store.index.get().max(store.expiry_seq) > COUNTER_MAX {
                return Err(InvalidSnapshot::Item("the index of the v2 store is too high to be real".to_owned()));
            }
        }
        loader.item(key, value).map_err(InvalidSnapshot::Item)?;
        if loader.memory() > memory_max {
            tracing::warn!("memory is short, so only the checksums of the received snapshot are checked");
            return Ok(());
        }
    }
    loader.finish().map(drop).map_err(InvalidSnapshot::Item)
}

/// Checks the received file, makes it durable and gives it its final name. Deletes an invalid file. Blocks the thread.
fn publish(medium: &FsMedium, temporary: &str, announced: &Announcement, received: &FsFile) -> io::Result<()> {
    let marker = announced.marker;
    let check = || -> io::Result<u64> {
        let bad = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
        // Opens only this file, because a layer that is based on another one is rejected.
        let file = LayerReader::open(medium, temporary).map_err(|error| bad(error.to_string()))?;
        if file.meta().base.is_some() {
            return Err(bad("it only contains changes since an earlier snapshot".to_owned()));
        }

        let lost_values = file.verify_except_lost().map_err(|error| bad(error.to_string()))?;

        let reader = SnapshotReader::alone(file);
        let meta = reader.meta();
        let (mut voters, mut learners) = (meta.voters.clone(), meta.learners.clone());
        voters.sort_unstable();
        learners.sort_unstable();
        let is_announced = meta.marker == marker && meta.identity.cluster == announced.cluster;
        if !is_announced || (voters, learners) != announced.members {
            return Err(bad("its content doesn't match its description".to_owned()));
        }

        if !announced.is_proven {
            let checked = check_state(&reader, announced.memory_max);
            raw::release_free_memory();
            checked.map_err(|error| bad(error.to_string()))?;
        }
        received.sync_data().map(|()| lost_values)
    };

    let lost_values = check().inspect_err(|_| drop(medium.remove(temporary)))?;
    if lost_values > 0 {
        tracing::warn!("the received snapshot lacks {lost_values} values that are damaged on the leader");
    }

    medium.rename(temporary, &snapshot_name(marker))?;
    medium.sync_dir()
}

#[cfg(test)]
mod tests {
    use ringd_storage::ids::{EtcdIndex, RaftIndex, Term, UnixNanos};
    use ringd_storage::log::format::Identity;
    use ringd_storage::snapshot::{SnapshotMeta, SnapshotWriter, push_item};

    use super::*;
    use crate::shell::host::executor;

    const CLUSTER: ClusterId = ClusterId::new(7);
    const MARKER: SnapshotMarker = SnapshotMarker { index: RaftIndex::new(9), term: Term::new(2) };
    const TEMPORARY: &str = "received.tmp";

    fn meta() -> SnapshotMeta {
        SnapshotMeta {
            identity: Identity { cluster: CLUSTER, member: MemberId::new(1) },
            marker: MARKER,
            etcd_index: EtcdIndex::new(5),
            voters: vec![MemberId::new(1)],
            learners: Vec::new(),
            items: 0,
            base: None,
            created: UnixNanos::ZERO,
        }
    }

    #[test]
    fn a_slow_transfer_ends_only_if_another_one_waits() {
        let hour = Duration::from_secs(3600);
        assert!(!must_give_way(false, hour, 1), "the next attempt would be as slow");
        assert!(must_give_way(true, hour, 1));
        assert!(!must_give_way(true, hour, 3600 * BYTES_PER_SECOND_MIN) && !must_give_way(true, SLOW_START, 0));
    }

    /// Creates a directory, and the bytes of a snapshot with a few items.
    fn medium() -> (tempfile::TempDir, FsMedium, Vec<u8>) {
        let directory = tempfile::tempdir().unwrap();
        let medium = FsMedium::open(directory.path()).unwrap();
        let (mut writer, mut chunk) = (SnapshotWriter::new(meta()), Vec::new());
        for key in 0..20_u8 {
            push_item(&mut chunk, &[&[key]], |out| out.extend_from_slice(&[key; 50]));
        }
        writer.push_chunk(chunk);
        let mut publish = writer.into_publish(medium.clone());
        while publish.step(&mut || {}).unwrap().is_some() {}
        let name = snapshot_name(MARKER);
        let bytes = std::fs::read(directory.path().join(&name)).unwrap();
        medium.remove(&name).unwrap();
        (directory, medium, bytes)
    }

    /// Publishes a received file with this content.
    fn publish_received(medium: &FsMedium, bytes: &[u8], marker: SnapshotMarker, cluster: ClusterId) -> io::Result<()> {
        let file = medium.create(TEMPORARY)?;
        file.write_at(bytes, 0)?;
        let members = (vec![MemberId::new(1)], Vec::new());
        publish(
            medium,
            TEMPORARY,
            &Announcement { marker, cluster, members, is_proven: true, memory_max: u64::MAX },
            &file,
        )
    }

    #[test]
    fn a_valid_snapshot_gets_its_final_name() {
        let (_directory, medium, bytes) = medium();
        publish_received(&medium, &bytes, MARKER, CLUSTER).unwrap();
        assert_eq!(medium.list().unwrap(), [snapshot_name(MARKER)]);
    }

    #[test]
    fn a_damaged_or_incomplete_snapshot_is_rejected_and_deleted() {
        let (_directory, medium, bytes) = medium();
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            let error = publish_received(&medium, &damaged, MARKER, CLUSTER).expect_err("a damaged snapshot");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at}: {error}");
            assert_eq!(medium.list().unwrap(), [""; 0], "byte {at}");
        }
        for end in [0, 1, bytes.len() / 2, bytes.len() - 1] {
            publish_received(&medium, &bytes[..end], MARKER, CLUSTER).expect_err("an incomplete snapshot");
            assert_eq!(medium.list().unwrap(), [""; 0], "{end} bytes");
        }
    }

    #[test]
    fn a_snapshot_of_another_entry_or_cluster_is_rejected() {
        let (_directory, medium, bytes) = medium();
        let later = SnapshotMarker { index: MARKER.index.next(), ..MARKER };
        for (marker, cluster) in [(later, CLUSTER), (MARKER, ClusterId::new(8))] {
            let error = publish_received(&medium, &bytes, marker, cluster).expect_err("another snapshot");
            assert_eq!(error.to_string(), "its content doesn't match its description");
            assert_eq!(medium.list().unwrap(), [""; 0]);
        }
    }

    #[test]
    fn a_snapshot_is_sent_in_chunks_with_pauses() {
        let (_directory, medium, _) = medium();
        let name = snapshot_name(MARKER);
        let mut writer = SnapshotWriter::new(meta());
        let mut chunk = Vec::new();
        for key in 0..30_u8 {
            push_item(&mut chunk, &[&[key]], |out| out.resize(out.len() + usize::from(key) * 5000, key));
        }
        writer.push_chunk(chunk);
        writer.publish(medium.clone(), &mut || {}).unwrap();
        let contents = std::fs::read(medium.path().join(&name)).unwrap();
        let snapshot = SnapshotStream::new(&SnapshotReader::open(&medium, &name).unwrap()).unwrap();
        assert_eq!(snapshot.bytes(), contents.len() as u64);
        let mut sent = Vec::new();
        let begun = clock::monotonic();
        executor::build().unwrap().run(async {
            let send = async |chunk: &[u8]| {
                sent.push(chunk.to_vec());
                Ok(())
            };
            send_chunks(snapshot, Vec::new(), send).await.unwrap();
        });
        let took = begun.elapsed();
        let chunks = u32::try_from(sent.len()).unwrap();
        assert!(took >= CHUNK_PAUSE * chunks, "{chunks} chunks took {took:?}");
        let mut received = Vec::new();
        for frame in &sent {
            let mut inbox = BytesMut::from(&frame[..]);
            let Ok(Some(Frame::Chunk(chunk))) = take_frame(&mut inbox) else { panic!("not one chunk") };
            assert!(inbox.is_empty() && chunk.len() <= CHUNK_BYTES);
            received.extend_from_slice(&chunk);
        }
        assert_eq!(sent.len(), contents.len().div_ceil(CHUNK_BYTES));
        assert!(received == contents, "other bytes arrived than are stored");
    }
}
