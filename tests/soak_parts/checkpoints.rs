//! The delays of checkpoints in a trial.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{Sender, channel};
use std::thread::spawn;
use std::time::{Duration, Instant};

use ringd_messages::v3::*;
use ringd_testkit::v3::{put_request, txn_request};
use ringd_testkit::{PATIENCE, free_port};

use crate::replace::replacement::Program::{Etcd, Ringd};
use crate::replace::replacement::Replacement;

const REQUEST: [u8; 19] = *b"POST /raft/snapshot";

/// Forwards a connection to `port`. For a snapshot, it reports the time before the first byte, and the time of the transfer.
fn relay(mut caller: TcpStream, port: u16, times: &Sender<[Duration; 2]>) -> io::Result<()> {
    let (accepted, mut head) = (Instant::now(), [0; REQUEST.len()]);
    caller.read_exact(&mut head)?;
    let silence = accepted.elapsed();

    let mut callee = TcpStream::connect(("127.0.0.1", port))?;
    let (mut from, mut to) = (callee.try_clone()?, caller.try_clone()?);
    spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    callee.write_all(&head)?;
    io::copy(&mut caller, &mut callee)?;

    if head == REQUEST {
        times.send([silence, accepted.elapsed() - silence]).ok();
    }
    callee.shutdown(Shutdown::Both)
}

/// etcd closes a connection that is silent for five seconds.
#[test]
fn the_connection_is_not_silent_while_the_leader_measures_the_database() {
    let mut cluster = Replacement::new(1, &["--election-timeout=1000", "--max-txn-ops=1000"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    for batch in 0..400 {
        let put = |number| RequestOpKind::RequestPut(put_request(&format!("/{number}/{batch}"), "value"));
        cluster.call(0, &txn_request((0..1000).map(put)));
    }
    cluster.replace(0, Ringd);
    cluster.call(0, &CompactionRequest { revision: 400, physical: false });

    let (listener, port, (times, measured)) = (TcpListener::bind("127.0.0.1:0").unwrap(), free_port(), channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    spawn(move || {
        for caller in listener.incoming().flatten() {
            let times = times.clone();
            spawn(move || relay(caller, port, &times));
        }
    });

    let learner = cluster.prepare_member();
    cluster.nodes[learner].peer_url.clone_from(&url);
    cluster.members[learner].etcd_flags =
        vec!["--initial-cluster-state=existing".to_owned(), format!("--listen-peer-urls=http://127.0.0.1:{port}")];
    cluster.call_once(0, &MemberAddRequest { peer_urls: vec![url], is_learner: true }, "already exists");
    cluster.launch(learner, Etcd);

    let [silence, transfer] = measured.recv_timeout(PATIENCE).expect("a snapshot");
    assert!(silence < transfer, "{silence:?} before a transfer of {transfer:?}");
    cluster.wait_for_log(0, "the keys equal those of etcd");
}

#[test]
fn defrag_does_not_wait_for_the_pause_after_failed_checkpoints() {
    let mut cluster = Replacement::new(1, &["--election-timeout=1000"]);
    cluster.is_manual = true;
    cluster.start_etcd();
    cluster.replace(0, Ringd);

    // The pause after these attempts is longer than six seconds.
    let [snap, moved] = ["member/snap", "moved"].map(|name| cluster.nodes[0].data_dir.join(name));
    std::fs::rename(&snap, &moved).unwrap();
    assert!(!cluster.ctl(0, &["defrag"]).status.success());
    std::fs::rename(&moved, &snap).unwrap();

    let begun = Instant::now();
    cluster.try_method::<()>(0, Method::Defragment, &()).unwrap();
    assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
}
