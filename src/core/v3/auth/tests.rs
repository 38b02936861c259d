//! Tests of permissions. The rules are those of etcd, but stricter where etcd is too permissive.

use ringd_storage::ids::{LeaseId, Term, UnixNanos};
use ringd_storage::payload::item_class::ItemClass;
use ringd_storage::payload::v3::{Compare, DeleteRange, KeyRange, Op, Operand, Put, Range, Relation, Txn, Write};
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};
use ringd_storage::snapshot::{Removal, push_removal};

use super::super::{ApplyContext, Mvcc, MvccLoader, Rejection};
use super::{AccessRequest, AuthStoreRejection};

const HASH: Option<&str> = Some("$2a$04$x");
const DENIED: Result<(), Rejection> = Err(Rejection::Auth(AuthStoreRejection::PermissionDenied));
const NOT_AUTHENTICATED: Result<(), Rejection> = Err(Rejection::Auth(AuthStoreRejection::UserNameMissing));

fn apply(store: &mut Mvcc, write: &Write<'_>) -> Result<(), Rejection> {
    let context = ApplyContext { at: UnixNanos::ZERO, term: Term::ZERO, is_awaited: true };
    let mut result = store.apply(write, context);
    while result.is_none() {
        result = store.resume();
    }
    result.unwrap().map(drop)
}

fn change(store: &mut Mvcc, change: Change<'_>) -> Result<(), AuthStoreRejection> {
    match apply(store, &Write::Auth(change)) {
        Ok(()) => Ok(()),
        Err(Rejection::Auth(rejection)) => Err(rejection),
        Err(other) => panic!("{other:?}"),
    }
}

fn permit(store: &mut Mvcc, role: &str, access: Access, key: &str, end: &str) {
    let permission = PermissionRecord { access, key: key.as_bytes(), end: end.as_bytes() };
    change(store, Change::GrantPermission { role, permission }).unwrap();
}

/// A store with authentication enabled. The user `al` may read and write the keys from `b` to `d` (exclusive), read `e`, and
/// write `w`.
fn guarded() -> Mvcc {
    let mut store = Mvcc::new(1);
    for one in [
        Change::AddUser { name: "root", password_hash: HASH },
        Change::GrantRole { user: "root", role: "root" },
        Change::AddUser { name: "al", password_hash: HASH },
        Change::AddRole { name: "some" },
        Change::GrantRole { user: "al", role: "some" },
    ] {
        change(&mut store, one).unwrap();
    }
    permit(&mut store, "some", Access::ReadWrite, "b", "d");
    permit(&mut store, "some", Access::Read, "e", "");
    permit(&mut store, "some", Access::Write, "w", "");
    change(&mut store, Change::Enable).unwrap();
    store
}

fn login<'a>(store: &Mvcc, user: &'a str) -> Option<By<'a>> {
    Some(By { user, revision: store.auth().revision() })
}

/// Checks a write by the user `al`.
fn al(store: &Mvcc, write: &Write<'_>) -> Result<(), Rejection> {
    store.authorize(login(store, "al"), AccessRequest::Write(write))
}

fn put<'a>(key: &'a str, value: &'a str) -> Put<'a> {
    Put::new(key.as_bytes(), value.as_bytes())
}

fn read(key: &'static str, end: &'static str) -> AccessRequest<'static> {
    AccessRequest::Read(KeyRange { key: key.as_bytes(), end: end.as_bytes() })
}

#[test]
fn reads_and_watches_need_permission_for_the_whole_range() {
    let store = guarded();
    let may = |request| store.authorize(login(&store, "al"), request);
    for (key, end) in [("b", ""), ("b", "d"), ("c", "cc"), ("e", "")] {
        assert_eq!(may(read(key, end)), Ok(()), "{key} {end}");
    }
    // As the end of a range, `\0` means that there is no upper bound. It must not be compared as the smallest key.
    for (key, end) in [("a", ""), ("b", "e"), ("b", "\0"), ("\0", "\0"), ("a", "c"), ("w", "")] {
        assert_eq!(may(read(key, end)), DENIED, "{key} {end}");
    }
    assert_eq!(store.authorize(None, read("b", "")), NOT_AUTHENTICATED);
    assert_eq!(
        store.authorize(login(&store, "nobody"), read("b", "")),
        DENIED,
        "a client certificate may have any name"
    );
    assert_eq!(store.authorize(login(&store, "root"), read("\0", "\0")), Ok(()));
}

#[test]
fn permissions_are_checked_in_nested_transactions() {
    let store = guarded();
    let txn = |ops: Vec<Op<'static>>| Txn { compares: vec![], success: ops, failure: vec![] };
    let nestings: [fn(Txn<'static>) -> Txn<'static>; 3] = [
        |inner| inner,
        |inner| Txn { success: vec![Op::Txn(inner)], ..Txn::default() },
        |inner| Txn {
            failure: vec![Op::Txn(Txn { failure: vec![Op::Txn(inner)], ..Txn::default() })],
            ..Txn::default()
        },
    ];
    let range = |key| KeyRange { key, end: b"" };
    for nest in nestings {
        for (op, expected) in [
            (Op::Put(Put::new(b"b", b"")), Ok(())),
            (Op::Put(Put::new(b"a", b"")), DENIED),
            (Op::Put(Put::new(b"w", b"")), Ok(())),
            (Op::Put(Put { prev_kv: true, ..Put::new(b"w", b"") }), DENIED),
            (Op::Range(Range::new(range(b"a"))), DENIED),
            (Op::Range(Range::new(range(b"e"))), Ok(())),
            (Op::DeleteRange(DeleteRange { range: range(b"e"), prev_kv: false }), DENIED),
            (Op::DeleteRange(DeleteRange { range: range(b"w"), prev_kv: false }), Ok(())),
            (Op::DeleteRange(DeleteRange { range: range(b"w"), prev_kv: true }), DENIED),
        ] {
            let write = Write::Txn(nest(txn(vec![op.clone()])));
            assert_eq!(al(&store, &write), expected, "{op:?}");
        }
        let compares = vec![Compare { range: range(b"a"), relation: Relation::Equal, operand: Operand::Version(0) }];
        let reads = nest(Txn { compares, ..Txn::default() });
        let denied = store.authorize(login(&store, "al"), AccessRequest::ReadTxn(&reads));
        assert_eq!(denied, DENIED, "the result of a comparison reveals something about the key");
        assert_eq!(store.authorize(None, AccessRequest::ReadTxn(&nest(Txn::default()))), NOT_AUTHENTICATED);
    }
}

#[test]
fn leases_need_write_permission_for_all_their_keys() {
    let mut store = guarded();
    let (own, mixed) = (LeaseId::new(1), LeaseId::new(2));
    for id in [own, mixed] {
        apply(&mut store, &Write::LeaseGrant { id, ttl: 60 }).unwrap();
        assert_eq!(
            store.authorize(None, AccessRequest::Write(&Write::LeaseRevoke { id })),
            Ok(()),
            "the lease has no keys"
        );
        apply(&mut store, &Write::Put(Put { lease: id, ..put("c", "") })).unwrap();
        apply(&mut store, &Write::Put(Put { lease: id, ..put("b", "") })).unwrap();
    }
    apply(&mut store, &Write::Put(Put { lease: mixed, ..put("secret", "") })).unwrap();
    apply(&mut store, &Write::Put(Put { lease: own, ..put("c", "") })).unwrap();
    for (lease, expected) in [(own, Ok(())), (mixed, DENIED)] {
        let one = Put { lease, ..put("b", "") };
        assert_eq!(al(&store, &Write::LeaseRevoke { id: lease }), expected);
        assert_eq!(al(&store, &Write::Put(one)), expected);
        assert_eq!(al(&store, &Write::Txn(Txn { success: vec![Op::Put(one)], ..Txn::default() })), expected);
        let names = store.authorize(login(&store, "al"), AccessRequest::LeaseKeys(lease));
        assert_eq!(names, expected, "the names of keys are protected, too");
        assert_eq!(store.authorize(None, AccessRequest::LeaseKeys(lease)), NOT_AUTHENTICATED);
        assert_eq!(store.authorize(login(&store, "al"), AccessRequest::RenewLease(lease)), expected);
        assert_eq!(store.authorize(None, AccessRequest::RenewLease(lease)), NOT_AUTHENTICATED);
        assert_eq!(store.authorize(None, AccessRequest::Write(&Write::LeaseRevoke { id: lease })), NOT_AUTHENTICATED);
    }
}

#[test]
fn management_needs_root() {
    let store = guarded();
    for (request, of_al) in [
        (AccessRequest::Root, DENIED),
        (AccessRequest::Write(&Write::Auth(Change::Disable)), DENIED),
        (AccessRequest::Write(&Write::Auth(Change::ChangePassword { name: "al", password_hash: "" })), DENIED),
        (AccessRequest::Write(&Write::Compact { revision: 1 }), Ok(())),
        (AccessRequest::AnyUser, Ok(())),
        (AccessRequest::User("al"), Ok(())),
        (AccessRequest::User("root"), DENIED),
        (AccessRequest::Role("some"), Ok(())),
        (AccessRequest::Role("root"), DENIED),
    ] {
        assert_eq!(store.authorize(login(&store, "al"), request), of_al, "{request:?}");
        assert_eq!(store.authorize(login(&store, "root"), request), Ok(()), "{request:?}");
        assert_eq!(store.authorize(None, request), NOT_AUTHENTICATED, "{request:?}");
    }
}

#[test]
fn entries_since_format_level_3_need_stricter_permissions() {
    let mut store = guarded();
    let id = LeaseId::new(1);
    apply(&mut store, &Write::LeaseGrant { id, ttl: 60 }).unwrap();
    let (al, root) = (login(&store, "al"), login(&store, "root"));
    for (write, of_al) in [
        (Write::Compact { revision: 1 }, DENIED),
        (Write::LeaseGrant { id: LeaseId::new(2), ttl: 60 }, Ok(())),
        (Write::LeaseRenew { id }, Ok(())),
        (Write::LeaseRevoke { id }, Ok(())),
        (Write::Put(put("b", "")), Ok(())),
        (Write::Put(put("secret", "")), DENIED),
    ] {
        assert_eq!(store.authorize(None, AccessRequest::StrictWrite(&write)), NOT_AUTHENTICATED, "{write:?}");
        assert_eq!(store.authorize(al, AccessRequest::StrictWrite(&write)), of_al, "{write:?}");
        assert_eq!(store.authorize(root, AccessRequest::StrictWrite(&write)), Ok(()), "{write:?}");
    }
    apply(&mut store, &Write::Put(Put { lease: id, ..put("secret", "") })).unwrap();
    for write in [Write::LeaseRenew { id }, Write::LeaseRevoke { id }] {
        assert_eq!(store.authorize(al, AccessRequest::StrictWrite(&write)), DENIED, "{write:?}");
    }
}

#[test]
fn logins_end_with_the_password_and_with_the_user() {
    let mut store = guarded();
    let old = login(&store, "al");
    let log_in = |by: Option<By<'static>>, token| Change::Login { by: by.unwrap(), token: [token; 32], ttl: 5 };
    change(&mut store, log_in(old, 1)).unwrap();
    assert!(store.auth().login(&[1; 32]).is_some_and(|login| store.auth().knows(login.by())));
    change(&mut store, Change::AddUser { name: "other", password_hash: None }).unwrap();
    assert_eq!(store.authorize(old, read("b", "")), Ok(()), "changes of other users don't matter");
    change(&mut store, Change::ChangePassword { name: "al", password_hash: "$2" }).unwrap();
    let too_old = Err(Rejection::Auth(AuthStoreRejection::OldRevision));
    assert_eq!(store.authorize(old, read("b", "")), too_old);
    assert_eq!(
        change(&mut store, log_in(old, 2)),
        Err(AuthStoreRejection::OldRevision),
        "the password has changed since"
    );
    let new = login(&store, "al");
    assert_eq!(store.authorize(new, read("b", "")), Ok(()));
    change(&mut store, Change::DeleteUser { name: "al" }).unwrap();
    assert_eq!(store.authorize(new, read("b", "")), DENIED);
    change(&mut store, Change::AddUser { name: "al", password_hash: HASH }).unwrap();
    change(&mut store, Change::GrantRole { user: "al", role: "some" }).unwrap();
    assert_eq!(store.authorize(new, read("b", "")), too_old, "this is a new user with the same name");
    let root = login(&store, "root");
    change(&mut store, Change::Disable).unwrap();
    assert_eq!(store.authorize(None, AccessRequest::Root), Ok(()));
    change(&mut store, Change::Enable).unwrap();
    assert_eq!(store.authorize(root, read("b", "")), too_old);
}

#[test]
fn permissions_end_with_the_permission_the_grant_or_the_role() {
    for end in [
        Change::RevokePermission { role: "some", key: b"b", end: b"d" },
        Change::RevokeRole { user: "al", role: "some" },
        Change::DeleteRole { name: "some" },
    ] {
        let mut store = guarded();
        let by = login(&store, "al");
        assert_eq!(store.authorize(by, read("b", "")), Ok(()));
        change(&mut store, end).unwrap();
        assert_eq!(store.authorize(by, read("b", "")), DENIED, "{end:?}");
    }
}

#[test]
fn invalid_ranges_and_the_loss_of_root_are_rejected() {
    let mut store = guarded();
    let permission = PermissionRecord { access: Access::Read, key: b"c", end: b"b" };
    let reversed = Change::GrantPermission { role: "some", permission };
    for rejected in [
        reversed,
        Change::DeleteUser { name: "root" },
        Change::RevokeRole { user: "root", role: "root" },
        Change::DeleteRole { name: "root" },
    ] {
        let before = store.auth().revision();
        assert_eq!(change(&mut store, rejected), Err(AuthStoreRejection::InvalidManagement), "{rejected:?}");
        assert_eq!(store.auth().revision(), before);
    }
}

/// The items of a snapshot, by key.
fn items(store: &mut Mvcc) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut bytes = Vec::new();
    store.capture_begin();
    while store.capture_step(&mut bytes, 1).is_more() {}
    let (mut items, mut rest) = (Vec::new(), &bytes[..]);
    while let Some((head, tail)) = rest.split_first_chunk::<8>() {
        let [key, value] = [0, 4].map(|at| u32::from_le_bytes(head[at..at + 4].try_into().unwrap()) as usize);
        items.push((tail[..key].to_vec(), tail[key..key + value].to_vec()));
        rest = &tail[key + value..];
    }
    items
}

#[test]
fn snapshots_contain_everything_except_logins() {
    let mut store = guarded();
    apply(&mut store, &Write::Put(put("b", "1"))).unwrap();
    change(&mut store, Change::AddUser { name: "certified", password_hash: None }).unwrap();
    let by = login(&store, "al");
    change(&mut store, Change::Login { by: by.unwrap(), token: [9; 32], ttl: 5 }).unwrap();
    let written = items(&mut store);
    assert!(written.is_sorted(), "items are sorted by key");
    let mut loader = MvccLoader::new(2);
    written.iter().for_each(|(key, value)| assert_eq!(loader.item(key, value), Ok(true)));
    let mut loaded = loader.finish().unwrap();
    assert_eq!(items(&mut loaded), written);
    assert_eq!((loaded.auth().revision(), loaded.auth().is_enabled()), (store.auth().revision(), true));
    assert_eq!(loaded.auth().bytes(), store.auth().bytes());
    assert_eq!((loaded.authorize(by, read("b", "d")), loaded.authorize(by, read("a", ""))), (Ok(()), DENIED));
    assert!(loaded.auth().login(&[9; 32]).is_none());
    loaded.take_over(&mut store);
    assert!(loaded.auth().login(&[9; 32]).is_some(), "a member keeps its logins when it installs a snapshot");
    assert!(items(&mut Mvcc::new(1)).is_empty());
}

#[test]
fn users_and_roles_count_until_they_are_removed() {
    let mut store = guarded();
    let before = store.auth().bytes();
    permit(&mut store, "some", Access::Read, &"k".repeat(1000), "");
    assert!(store.auth().bytes() > before + 1000);
    for one in [
        Change::Disable,
        Change::ChangePassword { name: "al", password_hash: "$2a$04$longer" },
        Change::DeleteRole { name: "some" },
        Change::DeleteUser { name: "al" },
        Change::RevokeRole { user: "root", role: "root" },
        Change::DeleteUser { name: "root" },
    ] {
        let before = store.auth().bytes();
        change(&mut store, one).unwrap();
        assert!(store.auth().bytes() != before || one == Change::Disable, "{one:?}");
    }
    assert_eq!(store.auth().bytes(), 0);
}

#[test]
fn a_layer_contains_all_users_and_removes_earlier_ones() {
    let snapshot = |store: &mut Mvcc, is_layer| {
        let mut bytes = Vec::new();
        store.snapshot_begin(is_layer);
        while store.capture_step(&mut bytes, 1).is_more() {}
        store.snapshot_stored();
        bytes
    };
    let mut store = guarded();
    let whole = snapshot(&mut store, false);
    change(&mut store, Change::DeleteUser { name: "al" }).unwrap();
    let layer = snapshot(&mut store, true);
    let mut removal = Vec::new();
    push_removal(&mut removal, &[&[ItemClass::V3User as u8]], Removal::Prefix);
    let has = |bytes: &[u8], wanted: &[u8]| bytes.windows(wanted.len()).any(|part| part == wanted);
    let al = [&[ItemClass::V3User as u8][..], b"al"].concat();
    assert!(has(&whole, &al) && !has(&whole, &removal));
    assert!(has(&layer, &removal) && !has(&layer, &al));
}

#[test]
fn invalid_items_are_rejected() {
    let mut store = guarded();
    let written = items(&mut store);
    let of = |class: ItemClass| {
        let item = written.iter().find(|(key, _)| key[0] == class as u8);
        item.expect("there is an item of this class").clone()
    };
    let [revisions, auth, user] = [ItemClass::Revisions, ItemClass::V3Auth, ItemClass::V3User].map(of);
    let load = |items: &[(Vec<u8>, Vec<u8>)]| {
        let mut loader = MvccLoader::new(1);
        items.iter().try_for_each(|(key, value)| loader.item(key, value).map(drop))
    };
    assert_eq!(load(&[revisions.clone(), auth.clone(), user.clone()]), Ok(()));
    assert!(load(&[revisions.clone(), user.clone()]).is_err());
    assert!(load(&[revisions.clone(), auth.clone(), auth.clone()]).is_err());
    let cut = |(key, value): &(Vec<u8>, Vec<u8>)| (key.clone(), value[..value.len() - 1].to_vec());
    assert!(load(&[revisions.clone(), cut(&auth)]).is_err() && load(&[revisions, auth, cut(&user)]).is_err());
}

#[test]
fn a_role_larger_than_a_request_can_be_loaded() {
    let mut store = guarded();
    let key = "k".repeat(3 << 20);
    for number in 0..25 {
        permit(&mut store, "some", Access::Read, &format!("{number}{key}"), "");
    }
    let mut loader = MvccLoader::new(2);
    items(&mut store).iter().for_each(|(key, value)| assert_eq!(loader.item(key, value), Ok(true)));
}

/// A loaded store calculates permissions and sizes anew, so it is the model for the store that updates them with each change.
#[test]
fn updated_permissions_equal_calculated_ones() {
    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
    let (lease, mut seed) = (LeaseId::new(7), 1_u64);
    let mut below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % limit
    };
    let mut store = guarded();
    apply(&mut store, &Write::LeaseGrant { id: lease, ttl: 60 }).unwrap();
    let decisions = |store: &Mvcc, user| {
        let keys = KEYS.map(|key| store.authorize(login(store, user), read(key, "")));
        let requests = [AccessRequest::LeaseKeys(lease), AccessRequest::RenewLease(lease), read("a", "d")];
        [&keys[..], &requests.map(|request| store.authorize(login(store, user), request))].concat()
    };

    for _ in 0..2000 {
        let (user, role) = (["al", "bo"][below(2)], ["some", "other"][below(2)]);
        let (name, end) = (KEYS[below(5)], ["", "", "c", "e"][below(4)].as_bytes());
        let (key, access) = (name.as_bytes(), [Access::Read, Access::Write, Access::ReadWrite][below(3)]);
        let (before, revision) = (decisions(&store, user), store.auth().revision());
        let write = match below(40) {
            0 => Write::Auth(Change::DeleteUser { name: user }),
            1 => Write::Auth(Change::DeleteRole { name: role }),
            2..4 => Write::Auth(Change::RevokeRole { user, role }),
            4..8 => Write::Auth(Change::AddUser { name: user, password_hash: HASH }),
            8..12 => Write::Auth(Change::AddRole { name: role }),
            12..18 => Write::Auth(Change::GrantRole { user, role }),
            18..22 => Write::Auth(Change::RevokePermission { role, key, end }),
            22..34 => Write::Auth(Change::GrantPermission { role, permission: PermissionRecord { access, key, end } }),
            34..37 => Write::Put(Put { lease, ..put(name, "") }),
            _ => Write::Put(put(name, "")),
        };
        apply(&mut store, &write).ok();

        let (mut loader, mut items) = (MvccLoader::new(2), items(&mut store));
        items.sort();
        items.iter().for_each(|(key, value)| assert_eq!(loader.item(key, value), Ok(true)));
        let (model, after) = (loader.finish().unwrap(), decisions(&store, user));
        assert_eq!((&after, store.auth().bytes()), (&decisions(&model, user), model.auth().bytes()), "{write:?}");
        assert_eq!(store.auth().holders, model.auth().holders);
        if matches!(write, Write::Auth(_)) && before[..5].iter().zip(&after).any(|(was, is)| was.is_ok() && is.is_err())
        {
            assert!(store.auth().restricted_in() > revision, "{write:?}");
            assert!(store.auth().has_restricted(login(&store, user), revision), "{write:?}");
        }
    }
}

#[test]
fn grants_and_changes_of_other_users_restrict_nobody() {
    let mut store = guarded();
    let revision = store.auth().revision();
    change(&mut store, Change::AddRole { name: "other" }).unwrap();
    change(&mut store, Change::GrantRole { user: "al", role: "other" }).unwrap();
    permit(&mut store, "other", Access::Read, "x", "");
    assert!(store.auth().restricted_in() <= revision);

    change(&mut store, Change::DeleteRole { name: "other" }).unwrap();
    let is_restricted = |user| store.auth().has_restricted(login(&store, user), revision);
    assert!(is_restricted("al") && !is_restricted("root"));
}
