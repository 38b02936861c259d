//! The Lock, Election, Cluster and Maintenance services, checked against the messages of the protobuf library.

use prost::Message;
use ringd_messages::v3::{
    AlarmRequest, AlarmResponse, CampaignRequest, CampaignResponse, HashKVResponse, LeaderKey, LeaderRequest,
    LeaderResponse, LockRequest, LockResponse, MemberAddRequest, MemberAddResponse, MemberListResponse,
    MemberPromoteRequest, MemberUpdateRequest, ProclaimRequest, ResignRequest, UnlockRequest,
};
use ringd_storage::ids::{LeaseId, MemberId, Revision, UnixNanos};
use ringd_storage::payload::v3::{KeyRange, Range, Write};
use ringd_storage::payload::{AlarmKind, AlarmRecord};

use super::super::locks::{self, LockEntry, LockQueue};
use super::super::maintenance::{self, AlarmCall};
use super::super::rpc::Method;
use super::super::{cluster, status};
use super::{ORIGIN, apply, decoded, header};
use crate::core::cluster::membership::{Member, MemberChange, Membership};
use crate::core::v3::{Body, KeySpaceHash, KeyValue, Mvcc};

fn store_with_leases(ids: &[i64]) -> Mvcc {
    let mut store = Mvcc::new(0);
    for id in ids {
        apply(&mut store, &Write::LeaseGrant { id: LeaseId::new(*id), ttl: 60 });
    }
    store
}

fn read_one(store: &Mvcc, query: &Range<'_>) -> Option<KeyValue> {
    let Body::Range(mut found) = store.range(query).unwrap().body else { panic!("a range") };
    found.kvs.pop()
}

fn entry(method: Method, message: &impl Message) -> LockEntry {
    LockEntry::parse(method, &message.encode_to_vec(), LeaseId::new(99)).unwrap()
}

#[test]
fn locks_are_granted_in_the_order_of_the_requests() {
    let mut store = store_with_leases(&[1, -26]);
    let lock = |lease| entry(Method::Lock, &LockRequest { name: b"n".to_vec(), lease });
    assert_eq!((lock(0).lease, &lock(0).key[..]), (LeaseId::new(99), &b"n/63"[..]));
    let (first, second) = (lock(1), lock(-26));
    assert_eq!((&first.key[..], &second.key[..]), (&b"n/1"[..], &b"n/-1a"[..]));
    let mut take = |entry: &LockEntry| LockEntry::taken(&apply(&mut store, &entry.take())).unwrap();
    let (held, waits, again) = (take(&first), take(&second), take(&first));
    assert_eq!((held.created.get(), held.is_first), (2, true));
    assert_eq!((waits.created.get(), waits.is_first), (3, false));
    assert_eq!((again.created, again.is_first, again.revision.get()), (held.created, true, 3));

    let before = |store: &Mvcc| read_one(store, &second.queue.last_before(waits.created)).map(|kv| kv.key().to_vec());
    assert_eq!(before(&store), Some(first.key.clone()));
    apply(&mut store, &first.give_up(waits.created));
    assert!(before(&store).is_some(), "the revision is that of another entry, so nothing was deleted");
    apply(&mut store, &first.give_up(held.created));
    assert_eq!((before(&store), store.revision().get()), (None, 4));
    let mut out = Vec::new();
    second.push_won(&mut out, ORIGIN, &waits, Revision::new(4));
    assert_eq!(decoded::<LockResponse>(&out), LockResponse { header: header(4), key: b"n/-1a".to_vec() });

    let unlock = UnlockRequest { key: second.key.clone() }.encode_to_vec();
    apply(&mut store, &locks::parse_write(Method::Unlock, &unlock).unwrap());
    assert_eq!(read_one(&store, &Range::new(KeyRange::one(&second.key))), None);
    assert_eq!(
        locks::parse_write(Method::Unlock, b"").unwrap_err().to_string(),
        "Unknown: etcdserver: key is not provided"
    );
}

#[test]
fn candidates_proclaim_their_values() {
    let mut store = store_with_leases(&[1]);
    let campaign = |value: &[u8]| {
        entry(Method::Campaign, &CampaignRequest { name: b"e".to_vec(), lease: 1, value: value.to_vec() })
    };
    let leader = LeaderKey { name: b"e".to_vec(), key: b"e/1".to_vec(), rev: 2, lease: 1 };
    for (value, at, now) in [(b"one", 2, 2), (b"one", 2, 2), (b"two", 2, 3)] {
        let entry = campaign(value);
        let position = LockEntry::taken(&apply(&mut store, &entry.take())).unwrap();
        assert_eq!((position.created.get(), position.is_first, position.revision.get()), (2, true, at));
        assert_eq!(store.revision().get(), now);
        let mut out = Vec::new();
        entry.push_won(&mut out, ORIGIN, &position, store.revision());
        let expected = CampaignResponse { header: header(at.cast_signed()), leader: Some(leader.clone()) };
        assert_eq!(decoded::<CampaignResponse>(&out), expected);
    }
    let proclaim =
        |rev| ProclaimRequest { leader: Some(LeaderKey { rev, ..leader.clone() }), value: b"three".to_vec() };
    for (rev, expected) in [(2, true), (3, false)] {
        let message = proclaim(rev).encode_to_vec();
        let done = apply(&mut store, &locks::parse_write(Method::Proclaim, &message).unwrap());
        assert!(matches!(done.body, Body::Txn { succeeded, .. } if succeeded == expected));
    }
    let election: LockQueue = locks::election(&LeaderRequest { name: b"e".to_vec() }.encode_to_vec()).unwrap();
    let mut out = Vec::new();
    locks::push_leader(&mut out, ORIGIN, Revision::new(4), &read_one(&store, &election.first()).unwrap());
    let response = decoded::<LeaderResponse>(&out);
    assert_eq!((response.header, response.kv.map(|kv| kv.value)), (header(4), Some(b"three".to_vec())));
    let resign = ResignRequest { leader: Some(leader) }.encode_to_vec();
    apply(&mut store, &locks::parse_write(Method::Resign, &resign).unwrap());
    assert_eq!(read_one(&store, &election.first()), None);
    assert_eq!(locks::parse_write(Method::Resign, b""), Err(status::LEADER_MISSING));
}

#[test]
fn member_changes_are_read_and_the_list_is_written() {
    let check = |url: &str| if url.starts_with("http") { Ok(url.to_owned()) } else { Err("no URL".to_owned()) };
    let read = |method, message: Vec<u8>| cluster::parse_change(method, &message, UnixNanos::new(1), check);
    let urls = || vec!["http://b:1".to_owned(), "http://a:1".to_owned()];
    let add = |is_learner| MemberAddRequest { peer_urls: urls(), is_learner }.encode_to_vec();
    let Ok(MemberChange::Add(member)) = read(Method::MemberAdd, add(false)) else { panic!("a member") };
    assert_eq!(member.peer_urls, ["http://a:1", "http://b:1"]);
    assert_eq!(read(Method::MemberAdd, add(true)), Ok(MemberChange::AddLearner(member.clone())));
    let promote = MemberPromoteRequest { id: 7 }.encode_to_vec();
    assert_eq!(read(Method::MemberPromote, promote), Ok(MemberChange::Promote(MemberId::new(7))));
    for peer_urls in [vec![], vec!["nonsense".to_owned()]] {
        let update = MemberUpdateRequest { id: 7, peer_urls }.encode_to_vec();
        assert_eq!(read(Method::MemberUpdate, update), Err(status::BAD_MEMBER_URLS));
    }

    let (mut members, mut out) = (Membership::default(), Vec::new());
    members.put(Member { name: "one".to_owned(), ..member.clone() });
    cluster::push_members(&mut out, ORIGIN, None, &members, &[member.id]);
    let list = decoded::<MemberListResponse>(&out);
    assert_eq!((list.header, list.members.len()), (header(0), 1));
    assert!(list.members[0].is_learner && list.members[0].name == "one");
    out.clear();
    cluster::push_members(&mut out, ORIGIN, Some(&MemberChange::Add(member)), &members, &[]);
    let added = decoded::<MemberAddResponse>(&out);
    assert_eq!((added.member.map(|member| member.is_learner), added.members.len()), (Some(false), 1));
}

#[test]
fn alarms_and_hashes_are_read_and_written() {
    let alarm = AlarmRecord { member: MemberId::new(7), kind: AlarmKind::Corrupt };
    for (action, kind, expected) in [
        (0, 0, Some(AlarmCall::Get(None))),
        (0, 1, Some(AlarmCall::Get(Some(AlarmKind::NoSpace)))),
        (1, 2, Some(AlarmCall::Set { alarm, is_on: true })),
        (2, 2, Some(AlarmCall::Set { alarm, is_on: false })),
        (2, 0, Some(AlarmCall::Nothing)),
        (1, 0, Some(AlarmCall::Nothing)),
        (3, 1, None),
        (1, 9, None),
    ] {
        let message = AlarmRequest { action, member_id: 7, alarm: kind }.encode_to_vec();
        assert_eq!(maintenance::alarm(&message).ok(), expected, "{action} {kind}");
    }
    let mut out = Vec::new();
    maintenance::push_alarms(&mut out, ORIGIN, Revision::new(4), [alarm]);
    let response = decoded::<AlarmResponse>(&out);
    assert_eq!((response.header, response.alarms[0].member_id, response.alarms[0].alarm), (header(4), 7, 2));
    for (compacted, shown) in [(0, -1), (3, 3)] {
        out.clear();
        let found = KeySpaceHash {
            hash: 5,
            revision: Revision::new(4),
            upto: Revision::new(3),
            compacted: Revision::new(compacted),
        };
        maintenance::push_hash(&mut out, ORIGIN, &found, true);
        let expected = HashKVResponse { header: header(4), hash: 5, compact_revision: shown, hash_revision: 3 };
        assert_eq!(decoded::<HashKVResponse>(&out), expected);
    }
}
