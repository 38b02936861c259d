//! The released types that have a successor work as in their releases.

use std::time::Duration;

use bytes::BytesMut;
use prost::Message as _;
use ringd::api::access::{self, Requirement};
use ringd::api::route::{self, MethodVerdict, Route};
use ringd::api::v3::{auth, method};
use ringd::config::Config;
use ringd::core::bootstrap::bootstrap_log;
use ringd::core::entries::entry_from_record;
use ringd::core::event::{ClientToken, Effects, Input, Notice, ProposalOutcome};
use ringd::core::install::State;
use ringd::core::membership::Member;
use ringd::core::node::{Node, NodeConfig, NodeStart, SnapshotPolicy};
use ringd::core::raft_log::RaftLog;
use ringd::core::replica::{Replica, ReplicaStart};
use ringd::core::v2::StoreOptions;
use ringd::core::v3::auth::AccessRequest;
use ringd::metrics::{self, Metrics, Scrape};
use ringd::wire::peer_frame::{PeerFrame, append_pong, next_frame};
use ringd_messages::{AuthUserAddRequest, Method, StatusResponse, v3};
use ringd_storage::format::HardState;
use ringd_storage::ids::{AuthRevision, ClusterId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::payload::{Command, FormatLevel, KeyWrite, Proposal, ProposalId, WriteMethod, command};
use ringd_storage::record::Record;

const OWN: MemberId = MemberId::new(1);
const NOW: UnixNanos = UnixNanos::new(1);
const PEER_URL: &str = "http://127.0.0.1:1";

/// The log with which a single member starts.
fn first_log() -> RaftLog {
    let member = Member { id: OWN, name: "a".into(), peer_urls: vec![PEER_URL.into()], client_urls: Vec::new() };
    let mut entries = Vec::new();
    let mut hard_state = HardState::default();
    for record in bootstrap_log(&[member]).records() {
        match record {
            Record::Entry(entry) => entries.push(entry_from_record(entry)),
            Record::HardState(state) => hard_state = state,
            Record::SnapshotMarker { .. } => unreachable!("a new log has no snapshot"),
        }
    }
    RaftLog::recovered(&hard_state, &[], &[], RaftIndex::ZERO, Term::ZERO, entries)
}

fn single_node() -> Node {
    let config = NodeConfig {
        id: OWN,
        cluster: ClusterId::new(9),
        name: "a".into(),
        client_urls: Vec::new(),
        peer_urls: vec![PEER_URL.into()],
        replace_peer_urls: false,
        election_ticks: 10,
        heartbeat: Duration::from_millis(100),
        request_timeout_ticks: 70,
        snapshots: SnapshotPolicy {
            entries: 1000,
            bytes: 1 << 20,
            catch_up_entries: 10,
            lagging_bytes: 1 << 20,
            log_bytes: 1 << 20,
        },
        queued_bytes: 1 << 20,
        strict_reconfig_check: true,
        learners_max: 1,
        cluster_version: "3.7.0",
        format_level: FormatLevel::CURRENT,
        seed: 0,
    };
    let start = NodeStart {
        log: first_log(),
        applied: RaftIndex::ZERO,
        applied_term: Term::ZERO,
        state: State::empty(&StoreOptions::default()),
        store_options: StoreOptions::default(),
        now: NOW,
        may_have_forgotten: false,
    };
    Node::new(config, start).unwrap()
}

#[test]
fn a_node_serves_a_write_and_adds_to_earlier_effects() {
    let mut node = single_node();
    let mut effects = Effects::default();
    let token = ClientToken { slot: 1, generation: 2, seq: 3 };
    node.handle(Input::Propose { token, command: Command::Keys(KeyWrite::new(WriteMethod::Put, b"/a")) }, NOW);
    for _ in 0..20 {
        node.handle(Input::Tick, NOW);
        node.poll(NOW, &mut effects);
        for append in effects.appends.drain(..) {
            node.handle(Input::Persisted { upto: append.ready }, NOW);
        }
    }
    node.force_snapshot(&mut effects);

    let [answer] = &effects.answers[..] else { panic!("{} answers", effects.answers.len()) };
    assert!(answer.token == token && matches!(answer.outcome, ProposalOutcome::V2(Ok(_))));
    assert!(effects.notices.contains(&Notice::BecameLeader { term: node.term() }));
    assert_eq!(effects.notices.last(), Some(&Notice::SnapshotStarted { index: node.applied() }));
    assert!(effects.snapshot_begun);

    effects.clear();
    assert!(effects.answers.is_empty() && effects.notices.is_empty() && !effects.snapshot_begun);
}

#[test]
fn a_replica_shares_the_effects_with_its_callback() {
    let start = ReplicaStart { id: OWN, election_ticks: 10, seed: 0, applied: RaftIndex::ZERO, log: first_log() };
    let mut effects = Effects { notices: vec![Notice::Published], ..Effects::default() };
    let result = Replica::new(start).unwrap().process_ready(&mut effects, true, |_, _, effects| {
        assert_eq!(effects.notices, [Notice::Published]);
        effects.notices.push(Notice::Removed);
        Err("stop".to_owned())
    });

    assert_eq!(result, Err("stop".to_owned()));
    assert_eq!(effects.notices, [Notice::Published, Notice::Removed]);
}

#[test]
fn an_alignment_is_an_entry_of_etcd() {
    let command = Command::Etcd(b"\0align\x05\0\0\0\0\0\0\0");
    assert_eq!(command.format_level(), FormatLevel::new(6));

    let proposal = Proposal { id: ProposalId { origin: OWN, seq: 1 }, at: NOW, command };
    let mut bytes = Vec::new();
    proposal.encode_into(&mut bytes);
    assert_eq!(Proposal::decode(&bytes).unwrap(), proposal);
    assert_eq!(command::Proposal::decode(&bytes).unwrap().command, command::Command::Align(AuthRevision::new(5)));
}

#[test]
fn routes_and_calls_keep_their_rows() {
    let mut buffer = Vec::new();
    assert_eq!(route::route(b"/takeover", &mut buffer).route, Route::NotFound);
    assert_eq!(route::route(b"/v2/keys/a?b", &mut buffer), route::Routed { route: Route::Keys(b"/a"), query: b"b" });

    let put = route::route(b"/v3/kv/put", &mut buffer).route;
    assert_eq!(put, Route::Gateway(Some(Method::Put)));
    assert_eq!(put.check_method(route::Method::Get), MethodVerdict::NotAllowed { allow: None });
    assert!(matches!(access::of_route(&put, route::Method::Post).requires, Requirement::Call));

    assert!(matches!(auth::needs(Method::Put, b""), Ok(None)));
    assert!(matches!(auth::needs(Method::Authenticate, b""), Ok(Some(AccessRequest::Public))));
    assert!(matches!(auth::needs(Method::MemberAdd, b""), Ok(Some(AccessRequest::Root))));
    for &call in Method::ALL {
        assert_eq!(method::of(call.path().as_bytes()), Ok(call));
        assert_eq!(method::kind(call), v3::Method::from(call).kind().label());
    }
}

#[test]
fn messages_lack_the_later_fields() {
    let user = v3::AuthUserAddRequest { name: "al".into(), hashed_password: "x".into(), ..Default::default() };
    let expected = AuthUserAddRequest { name: "al".into(), password: String::new(), options: None };
    assert_eq!(AuthUserAddRequest::decode(&*user.encode_to_vec()), Ok(expected));

    let status = v3::StatusResponse { leader: 7, ringd_archive: "x".into(), ..Default::default() };
    let expected = StatusResponse { leader: 7, ..StatusResponse::default() };
    assert_eq!(StatusResponse::decode(&*status.encode_to_vec()), Ok(expected));
}

#[test]
fn a_config_checks_its_changed_fields() {
    let mut config = Config::parse(["--name=a".into()], [], |_| Ok(String::new())).unwrap();
    assert_eq!(config.initial_cluster_text(), "a=http://localhost:2380");
    assert_eq!(config.listed_peer_urls().unwrap(), config.initial_advertise_peer_urls);
    assert!(config.check_bootstrap().is_ok());

    config.name = "b".into();
    assert!(config.listed_peer_urls().is_err() && config.check_bootstrap().is_err());
}

#[test]
fn a_scrape_is_rendered() {
    let mut text = Vec::new();
    metrics::render(&mut text, &Metrics::default(), &Scrape { term: 7, ..Scrape::default() });
    assert!(String::from_utf8(text).unwrap().contains("\nringd_raft_term 7\n"));
}

#[test]
fn a_frame_is_read() {
    let mut bytes = Vec::new();
    append_pong(&mut bytes, 7);

    let mut buffer = BytesMut::from(&*bytes);
    assert_eq!(next_frame(&mut buffer), Ok(Some(PeerFrame::Pong(7))));
    assert_eq!(next_frame(&mut buffer), Ok(None));
}
