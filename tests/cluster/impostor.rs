//! A process without the shared secret answers at the peer URL of a stopped member.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use ringd::core::event::Standing;
use ringd::wire::peer_handshake::{Handshake, HandshakeVerdict, parse_request, render_verdict};
use ringd_testkit::cluster::Cluster;
use ringd_testkit::{PATIENCE, wait_until};

use super::rejoin::{has, path, put, three_with_secret};

/// Has the address of m2.
struct Impostor {
    listener: TcpListener,
    /// The response to `/members`, in which a new member has the peer URL of m0.
    members: String,
}

impl Impostor {
    fn beside_cluster() -> (Self, Cluster) {
        let mut cluster = three_with_secret();
        cluster.stop(2);

        let body = format!(r#"[{{"id":4660,"peerURLs":["{}"]}}]"#, cluster.nodes[0].peer_url);
        let members = format!(
            "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: {}\r\nX-Raft-Term: 9\r\nX-Raft-Index: 999\r\nContent-Length: {}\r\n\r\n{body}",
            cluster.request(0, "GET", "/v2/members", "").header("x-etcd-cluster-id").expect("an ID"),
            body.len()
        );

        let listener = TcpListener::bind(cluster.nodes[2].peer_url.replace("http://", "")).expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        (Self { listener, members }, cluster)
    }

    /// Answers the requests that have arrived, and returns the number of handshakes among them.
    fn answer(&self, verdict: &HandshakeVerdict) -> usize {
        let mut handshakes = 0;
        while let Ok((mut stream, _)) = self.listener.accept() {
            stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
            let (mut reader, mut head) = (BufReader::new(&stream), String::new());
            while reader.read_line(&mut head).is_ok_and(|bytes| bytes > 2) {}

            let handshake = parse_request(head.as_bytes());
            handshakes += usize::from(handshake.is_some());
            let response = handshake.map_or_else(|| self.members.clone(), |it| refusal(&it, verdict));
            // The caller may have ended.
            let _ = stream.write_all(response.as_bytes());
        }
        handshakes
    }
}

/// A response which claims that all voters have rejoined.
fn refusal(handshake: &Handshake, verdict: &HandshakeVerdict) -> String {
    let mut standing = Standing { removed_you: *verdict == HandshakeVerdict::Removed, ..handshake.standing.clone() };
    let generations: Vec<_> = standing.voters.iter().map(|voter| format!("{voter}=9-9")).collect();
    standing.voters.retain(|voter| *voter != handshake.from);

    let mut head = Vec::new();
    render_verdict(&mut head, verdict, (handshake.cluster, handshake.to), &standing, None);
    let line = format!("\r\nX-Ringd-Presence: 1 - 0 {}\r\n", generations.join(" "));
    String::from_utf8(head).expect("text").replacen("\r\n", &line, 1)
}

fn assert_logs_are_in_use(cluster: &Cluster) {
    for member in [0, 1] {
        let entries = ["", "wal"].map(|name| path(cluster, member, name).read_dir().expect("a directory"));
        for entry in entries.into_iter().flatten() {
            let name = entry.expect("an entry").file_name().into_string().expect("text");
            let traces = ["generation-", "disputed", "unusable-", "replaced-", "removed-"];
            assert!(!traces.iter().any(|trace| name.starts_with(trace)), "m{member} has {name}");
        }
    }

    put(cluster, 0, "new");
    assert!(has(cluster, 1, "old"));
}

#[test]
fn an_impostor_makes_no_log_outdated() {
    let (impostor, cluster) = Impostor::beside_cluster();

    let mut handshakes = 0;
    wait_until("repeated calls", || {
        handshakes += impostor.answer(&HandshakeVerdict::Busy);
        handshakes > 10 || cluster.log(0).contains("the process restarts")
    });
    assert_logs_are_in_use(&cluster);
}

#[test]
fn a_false_report_of_a_removal_changes_no_file() {
    let (impostor, mut cluster) = Impostor::beside_cluster();
    (0..2).for_each(|member| cluster.kill(member));

    cluster.restart(0);
    wait_until("the decision", || {
        impostor.answer(&HandshakeVerdict::Removed);
        cluster.log(0).contains("belongs to a member that was removed")
    });
    assert!(!cluster.log(0).contains("as the new member"), "{}", cluster.log(0));

    // The report holds only while it is repeated.
    drop(impostor);
    cluster.restart(1);
    cluster.wait_until_served(0);
    assert_logs_are_in_use(&cluster);
}
