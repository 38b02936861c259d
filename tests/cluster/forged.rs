//! The tests send messages and snapshots to members, and claim to be another member.
//!
//! `FORGE_SECONDS` sets for how long each test sends forged messages (4 by default).

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use ringd::core::event::Standing;
use ringd::core::raft::entries::Entry;
use ringd::core::raft::message::{MessageType, PeerMessage};
use ringd::wire::peer_frame::{
    FRAME_HEADER_BYTES, Frame, Outbox, PROTOCOL_VERSION, append_chunk, append_proof, take_frame,
};
use ringd::wire::peer_handshake::{Handshake, HandshakeResponse, StreamPurpose, parse_response, render_request};
use ringd::wire::peer_proof::Nonce;
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term};
use ringd_storage::mix::splitmix;
use ringd_storage::payload::FormatLevel;
use ringd_testkit::cluster::{Cluster, others};
use ringd_testkit::{PATIENCE, wait_for, wait_until};

use super::common::SOME;
use super::load::Load;

/// An id that no member has.
const STRANGER: MemberId = MemberId::new(0x1234);

/// The ids and peer addresses of a cluster, in the order of its nodes.
struct Target {
    cluster: ClusterId,
    members: Vec<MemberId>,
    hosts: Vec<String>,
}

impl Target {
    /// Reads the ids from public routes, as any client can.
    fn of(cluster: &Cluster) -> Self {
        let number = |hex: &str| u64::from_str_radix(hex, 16).expect("an id");
        let response = cluster.request(0, "GET", "/v2/members", "");
        let listed = response.json();
        let id = |node: &ringd_testkit::cluster::ClusterNode| {
            let members = listed["members"].as_array().expect("members");
            let found = members.iter().find(|member| member["peerURLs"][0] == *node.peer_url).expect("a member");
            MemberId::new(number(found["id"].as_str().expect("an id")))
        };
        Self {
            cluster: ClusterId::new(number(response.header("x-etcd-cluster-id").expect("a cluster id"))),
            members: cluster.nodes.iter().map(id).collect(),
            hosts: cluster.nodes.iter().map(|node| node.peer_url.replace("http://", "")).collect(),
        }
    }

    fn handshake(&self, from: MemberId, to: usize) -> Handshake {
        Handshake {
            cluster: self.cluster,
            from,
            to: self.members[to],
            protocol: PROTOCOL_VERSION,
            peer_urls: vec!["http://127.0.0.1:1".to_owned()],
            standing: Standing { format_level: Some(FormatLevel::CURRENT), ..Standing::default() },
            nonce: None,
            purpose: StreamPurpose::Messages,
        }
    }

    /// Sends a handshake and `frames` to a member. Returns the connection, the answer, and the received bytes after the
    /// answer.
    fn connect(
        &self,
        to: usize,
        handshake: &Handshake,
        frames: &[u8],
    ) -> Option<(TcpStream, HandshakeResponse, BytesMut)> {
        let mut stream = TcpStream::connect(&self.hosts[to]).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        let mut bytes = Vec::new();
        render_request(&mut bytes, &self.hosts[to], handshake);
        bytes.extend_from_slice(frames);
        stream.write_all(&bytes).ok()?;
        let (mut received, mut buffer) = (BytesMut::new(), [0; 4096]);
        loop {
            let read = stream.read(&mut buffer).ok().filter(|read| *read > 0)?;
            received.extend_from_slice(&buffer[..read]);
            if let Some(answer) = parse_response(&received).expect("an HTTP response") {
                let rest = received.split_off(answer.head_bytes);
                return Some((stream, answer, rest));
            }
        }
    }
}

/// A seed, and the number of values that were generated.
struct Rng(u64, u64);

impl Rng {
    fn below(&mut self, bound: u64) -> u64 {
        self.1 += 1;
        splitmix(self.0, self.1) % bound
    }
}

/// A random message to a member with this term and last index. The terms and indexes in the message are near these
/// values, so that some messages are valid.
fn random_message(rng: &mut Rng, (from, to): (MemberId, MemberId), (term, last): (u64, u64)) -> PeerMessage {
    let near = |rng: &mut Rng, number: u64| match rng.below(12) {
        0 => u64::MAX - rng.below(3),
        1 => 0,
        _ => (number + rng.below(6)).saturating_sub(3),
    };
    let mut message = PeerMessage { from: from.get(), to: to.get(), ..PeerMessage::default() };
    let kinds = [
        MessageType::MsgAppend,
        MessageType::MsgAppendResponse,
        MessageType::MsgPropose,
        MessageType::MsgHeartbeat,
        MessageType::MsgHeartbeatResponse,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
        MessageType::MsgTimeoutNow,
        MessageType::MsgReadIndex,
        MessageType::MsgReadIndexResp,
    ];
    message.set_msg_type(kinds[rng.below(kinds.len() as u64) as usize]);
    message.term = if rng.below(4) == 0 { 0 } else { near(rng, term) };
    (message.index, message.commit) = (near(rng, last), near(rng, last));
    (message.log_term, message.reject_hint) = (near(rng, term), near(rng, last));
    message.reject = rng.below(2) == 0;
    for offset in 0..rng.below(3) {
        let data = vec![rng.below(256) as u8; rng.below(40) as usize].into();
        let (index, term) = (message.index.wrapping_add(1 + offset), message.log_term);
        message.entries.push(Entry { index, term, data, ..Entry::default() });
    }
    message
}

/// Sends forged messages from `senders` to all members for some seconds. Returns how many streams were accepted.
fn send_forged_messages(cluster: &Cluster, target: &Target, senders: &[MemberId]) -> usize {
    const MESSAGES_PER_STREAM: usize = 200;
    let seconds = std::env::var("FORGE_SECONDS").map_or(4, |text| text.parse().expect("FORGE_SECONDS is a number"));
    let (begun, mut rng, mut accepted) = (Instant::now(), Rng(7, 0), 0);
    while begun.elapsed() < Duration::from_secs(seconds) {
        for (to, &member) in target.members.iter().enumerate() {
            let from = senders[rng.below(senders.len() as u64) as usize];
            let response = cluster.try_request(to, "GET", "/v2/keys/", "");
            let number = |name| response.as_ref().and_then(|now| now.header(name)?.parse().ok()).unwrap_or(1);
            let (term, last) = (number("x-raft-term"), number("x-raft-index"));
            let standing = Standing {
                last_index: RaftIndex::new(last + rng.below(9)),
                last_term: Term::new(term + rng.below(2)),
                removed_you: true,
                format_level: Some(FormatLevel::CURRENT),
                ..Standing::default()
            };
            let handshake = Handshake { standing, ..target.handshake(from, to) };
            let Some((mut stream, answer, _)) = target.connect(to, &handshake, &[]) else { continue };
            if answer.status != 101 {
                continue;
            }
            accepted += 1;
            let mut outbox = Outbox::default();
            for _ in 0..MESSAGES_PER_STREAM {
                outbox.push(&random_message(&mut rng, (from, member), (term, last))).expect("a short message");
            }
            let mut bytes = Vec::new();
            outbox.take(&mut bytes);
            let _ = stream.write_all(&bytes);
        }
    }
    accepted
}

fn assert_all_run(cluster: &Cluster) {
    for (member, node) in cluster.nodes.iter().enumerate() {
        let has_exited = node.server.as_ref().expect("the member was started").has_exited();
        assert!(!has_exited, "m{member} exited: {}", cluster.log(member));
    }
}

#[test]
fn messages_from_unknown_members_are_refused() {
    let cluster = Cluster::new(3, &[]).started();
    let load = Load::start(cluster.addresses());
    let target = Target::of(&cluster);
    // The member must not connect to the peer URL in the handshake of an unknown sender.
    let own = TcpListener::bind("127.0.0.1:0").expect("a port");
    let own_url = format!("http://{}", own.local_addr().expect("an address"));
    let handshake = Handshake { peer_urls: vec![own_url], ..target.handshake(STRANGER, 0) };
    let (_, answer, _) = target.connect(0, &handshake, &[]).expect("an answer");
    assert_eq!(answer.status, 403);
    assert_eq!(send_forged_messages(&cluster, &target, &[STRANGER]), 0);
    own.set_nonblocking(true).expect("a socket");
    assert!(own.accept().is_err(), "a member has connected");
    let refused = format!("rejected the stream from peer {STRANGER}: no known member of this cluster has this ID");
    wait_until(&refused, || cluster.log(0).contains(&refused));
    load.wait_for_writes(SOME);
    assert_all_run(&cluster);
    load.finish_and_check(&cluster);
}

#[test]
fn one_member_without_memory_stops_no_writes() {
    let mut cluster = Cluster::new(3, &[]).started();
    let target = Target::of(&cluster);
    // The real member would replace the stream of the test.
    cluster.stop(2);
    wait_until("a write", || cluster.request(0, "PUT", "/v2/keys/old", "value=1").status < 300);
    let (mut outbox, mut report) = (Outbox::default(), Vec::new());
    outbox.push_memory_report(true);
    outbox.push_capacity(0);
    outbox.ping(1);
    outbox.take(&mut report);
    let (mut stream, _, received) =
        target.connect(0, &target.handshake(target.members[2], 0), &report).expect("an answer");

    // The pong proves that the member has read the frames before the ping.
    let mut inbox = BytesMut::from(&received[..]);
    wait_until("the pong", || {
        let mut bytes = [0; 64];
        let count = if inbox.len() < FRAME_HEADER_BYTES + 8 { stream.read(&mut bytes).unwrap_or(0) } else { 0 };
        inbox.extend_from_slice(&bytes[..count]);
        take_frame(&mut inbox) == Ok(Some(Frame::Pong(1)))
    });
    wait_until("a write", || cluster.request(0, "PUT", "/v2/keys/new", "value=1").status < 300);
    assert_eq!(cluster.metric(0, "ringd_memory_full"), 0.0);
}

#[test]
fn a_member_with_another_version_of_the_protocol_is_refused_with_the_remedy() {
    let cluster = Cluster::new(1, &[]).started();
    let target = Target::of(&cluster);
    // The senders differ, because a member logs the same reason only once for each peer.
    for (from, protocol, outdated) in
        [(1, PROTOCOL_VERSION + 1, "this member"), (2, PROTOCOL_VERSION - 1, "the other member")]
    {
        let from = MemberId::new(from);
        let handshake = Handshake { protocol, ..target.handshake(from, 0) };
        let (_, answer, _) = target.connect(0, &handshake, &[]).expect("an answer");
        assert_eq!((answer.status, answer.protocol), (412, Some(PROTOCOL_VERSION)));
        let refused = format!(
            "rejected the stream from peer {from}: it uses version {protocol} of the protocol between members, and \
             this member uses version {PROTOCOL_VERSION}: upgrade {outdated}"
        );
        wait_until(&refused, || cluster.log(0).contains(&refused));
    }
}

/// Without certificates and without a secret, each host that can reach the peer port can claim to be a member. Forged
/// messages may harm the data, but they must not crash a member or prevent its next start.
#[test]
fn forged_messages_crash_no_member() {
    let mut cluster = Cluster::new(3, &[]).with_elections().started();
    let target = Target::of(&cluster);
    assert!(send_forged_messages(&cluster, &target, &target.members) > 0);
    assert_all_run(&cluster);
    for member in 0..3 {
        cluster.kill(member);
        cluster.restart(member);
    }
    for member in 0..3 {
        wait_until("the restart", || {
            assert_all_run(&cluster);
            cluster.log(member).contains("recovered ")
        });
    }
    std::thread::sleep(Duration::from_secs(2));
    assert_all_run(&cluster);
}

#[test]
fn members_with_a_secret_accept_only_members_that_know_it() {
    let mut cluster = Cluster::new(3, &[]).with_elections();
    let initial = cluster.initial(&[0, 1, 2]);
    let secret = |name: &str, text: &str| {
        let path = cluster.scratch.path().join(name);
        std::fs::write(&path, text).expect("a file");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("a changed mode");
        format!("--ringd-peer-secret-file={}", path.display())
    };
    let (ours, other) = (secret("ours", "correct horse battery\n"), secret("other", "staple staple staple\n"));
    cluster.spawn(0, &initial, &[&ours]);
    cluster.spawn(1, &initial, &[&ours]);
    cluster.wait_until_served(0);
    let logged = |cluster: &Cluster, member: usize, text: &str| {
        wait_until(&format!("m{member} to log {text:?}"), || cluster.log(member).contains(text));
    };
    // Both sides report that the third member has another secret, or none.
    cluster.spawn(2, &initial, &[&other]);
    logged(&cluster, 0, "its --ringd-peer-secret-file contains a different secret than this member's");
    logged(&cluster, 2, "its --ringd-peer-secret-file contains a different secret than this member's");
    cluster.kill(2);
    cluster.spawn(2, &initial, &[]);
    logged(&cluster, 0, "its --ringd-peer-secret-file is not set, and this member's is");
    logged(&cluster, 2, "its --ringd-peer-secret-file is set, and this member's is not");
    cluster.kill(2);
    cluster.spawn(2, &initial, &[&ours]);
    cluster.wait_until_served(2);
    let load = Load::start(cluster.addresses());
    load.wait_for_writes(SOME);
    let target = Target::of(&cluster);
    let senders = [&target.members[..], &[STRANGER]].concat();
    assert_eq!(send_forged_messages(&cluster, &target, &senders), 0);
    // With a nonce, the member continues the handshake, but refuses a wrong proof of the secret.
    let handshake = Handshake { nonce: Some(Nonce([1; 16])), ..target.handshake(target.members[1], 0) };
    let (mut stream, answer, mut rest) = target.connect(0, &handshake, &[]).expect("an answer");
    assert_eq!((answer.status, answer.nonce.is_some()), (101, true));
    let mut proof = Vec::new();
    append_proof(&mut proof, Some(&[7; 32]));
    stream.write_all(&proof).expect("the member receives the proof");
    let mut end = Vec::new();
    stream.read_to_end(&mut end).expect("the end");
    rest.extend_from_slice(&end);
    assert_eq!(take_frame(&mut rest), Ok(Some(Frame::Proof(None))));
    load.wait_for_writes(SOME);
    load.finish_and_check(&cluster);
}

/// A restarted member doesn't know a member that has joined in the meantime. If the leader is unreachable, the
/// restarted member learns of the new one from the other members.
#[test]
fn a_restarted_member_accepts_a_new_one_that_other_members_know() {
    let mut cluster = Cluster::new(4, &[]).with_elections().with_network();
    cluster.bootstrap(&[0, 1, 2]);
    let stopped = others(cluster.leader())[0];
    cluster.kill(stopped);
    let asked = cluster.leader();
    cluster.add(asked, 3);
    cluster.spawn(3, &cluster.initial(&[0, 1, 2, 3]), &["--initial-cluster-state=existing"]);
    cluster.wait_until_served(3);
    let new_id = cluster.member_id(asked, "m3").expect("m3 is a member");
    let leader = cluster.leader();
    // If the new member leads, nothing needs to be disconnected, because the restarted member refuses this leader at
    // first.
    if leader == 3 {
        cluster.restart(stopped);
        return cluster.wait_until_served(stopped);
    }
    cluster.net.disconnect(leader, stopped);
    cluster.restart(stopped);
    let added = format!("added peer {new_id}");
    wait_until(&added, || cluster.log(stopped).contains(&added));
    cluster.net.reconnect(leader, stopped);
    cluster.wait_until_served(stopped);
    cluster.wait_until_equal();
}

const SNAPSHOT_BYTES: usize = 100_000;
/// A raft message in protobuf that announces a snapshot (type 7) of term 1 and index 1 << 20, which no member has.
const SNAPSHOT_MESSAGE: &[u8] = b"\x08\x07\x4a\x08\x12\x06\x10\x80\x80\x40\x18\x01";

/// [`SNAPSHOT_MESSAGE`] between two members, decoded from a frame.
fn snapshot_message(from: MemberId, to: MemberId) -> PeerMessage {
    let mut frame = vec![0; FRAME_HEADER_BYTES];
    // The type of frames with messages.
    frame[8] = 1;
    let length = u32::try_from(SNAPSHOT_MESSAGE.len()).expect("a short message");
    frame.extend_from_slice(&length.to_le_bytes());
    frame.extend_from_slice(SNAPSHOT_MESSAGE);
    frame[..4].copy_from_slice(&(length + 4).to_le_bytes());
    let crc = crc32fast::hash(&frame[8..]);
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    match take_frame(&mut BytesMut::from(&frame[..])) {
        Ok(Some(Frame::Messages(mut messages))) if messages.len() == 1 => {
            let mut message = messages.pop().expect("a message");
            (message.from, message.to, message.term) = (from.get(), to.get(), 1);
            message.mut_snapshot().mut_metadata().mut_conf_state().voters = vec![from.get(), to.get()];
            message
        }
        other => panic!("{other:?}"),
    }
}

/// Announces a snapshot of `bytes` bytes from m2 to m0, and sends only `chunk`. Returns the reply.
fn send_snapshot(cluster: &Cluster, target: &Target, bytes: u64, chunk: &[u8]) -> Frame {
    let handshake = Handshake {
        peer_urls: vec![cluster.nodes[2].peer_url.clone()],
        purpose: StreamPurpose::Snapshot { bytes },
        ..target.handshake(target.members[2], 0)
    };
    let mut outbox = Outbox::default();
    outbox.push(&snapshot_message(target.members[2], target.members[0])).expect("a short message");
    let mut frames = Vec::new();
    outbox.take(&mut frames);
    frames.extend_from_slice(chunk);
    let (mut stream, answer, mut received) = target.connect(0, &handshake, &frames).expect("an answer");
    assert_eq!(answer.status, 101);
    let mut buffer = [0; 4096];
    loop {
        if let Some(frame) = take_frame(&mut received).expect("a frame") {
            return frame;
        }
        let read = stream.read(&mut buffer).expect("a reply");
        assert_ne!(read, 0, "the stream ended without a reply: {}", cluster.log(0));
        received.extend_from_slice(&buffer[..read]);
    }
}

#[test]
fn damaged_and_oversized_snapshots_are_refused_and_deleted() {
    let mut cluster = Cluster::new(3, &[]);
    let initial = cluster.initial(&[0, 1, 2]);
    cluster.spawn(0, &initial, &[]);
    cluster.spawn(1, &initial, &[]);
    cluster.wait_until_served(0);
    let target = Target::of(&cluster);
    let mut intact = Vec::new();
    append_chunk(&mut intact, |out| {
        out.extend_from_slice(&[7; SNAPSHOT_BYTES]);
        Ok::<(), ()>(())
    })
    .expect("the closure returns no error");
    let mut damaged = intact.clone();
    damaged[SNAPSHOT_BYTES / 2] ^= 1;
    for (bytes, chunk, reason) in [
        (SNAPSHOT_BYTES as u64, damaged, "the checksum of a frame does not match"),
        // Intact, but no snapshot.
        (SNAPSHOT_BYTES as u64, intact, "it does not end like a snapshot"),
        // Too large for `--quota-backend-bytes`.
        (1 << 40, Vec::new(), "which must be the same on all members"),
    ] {
        assert_eq!(send_snapshot(&cluster, &target, bytes, &chunk), Frame::Stored(false));
        let refused = format!("the snapshot from member {} was not received: ", target.members[2]);
        wait_until(&format!("the reason in the log: {reason}"), || {
            cluster.log(0).lines().any(|line| line.contains(&refused) && line.ends_with(reason))
        });
        let snap = cluster.nodes[0].data_dir.join("member/snap");
        let files: Vec<_> = snap.read_dir().expect("a folder").map(|entry| entry.expect("an entry").path()).collect();
        assert!(files.is_empty(), "{files:?}");
    }
    assert_eq!(cluster.request(0, "PUT", "/v2/keys/a", "value=1").status, 201);
}

/// The sender would otherwise replace a stream on a slow link, and never complete a long frame.
#[test]
fn a_member_answers_while_a_frame_arrives_slowly() {
    let mut cluster = Cluster::new(3, &[]).started();
    let target = Target::of(&cluster);
    cluster.stop(2);

    let (mut outbox, mut frame) = (Outbox::default(), Vec::new());
    outbox.push(&PeerMessage { context: vec![0; 1 << 20].into(), ..PeerMessage::default() }).expect("a short message");
    outbox.take(&mut frame);
    let handshake = target.handshake(target.members[2], 0);
    let (mut stream, _, mut received) = target.connect(0, &handshake, &[]).expect("a stream");
    stream.set_nonblocking(true).expect("a socket");

    let (mut bytes, mut buffer) = (frame.chunks(1), [0; 64]);
    let answer = wait_for("a frame", || {
        stream.write_all(bytes.next().expect("a further byte")).expect("an open stream");
        let length = stream.read(&mut buffer).unwrap_or(0);
        received.extend_from_slice(&buffer[..length]);
        take_frame(&mut received).expect("a valid frame")
    });
    assert_eq!(answer, Frame::Ping(0));
}
