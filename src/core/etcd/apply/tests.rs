//! Rules that the tests with real etcd can't reach, because they need a race, a certain version, or a second import.

use ringd_storage::etcd::schema::name_to_bytes;
use ringd_storage::ids::{AuthRevision, LeaseId, MemberId, RaftIndex, Revision, UnixNanos};
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::origin::{EtcdVersion, OriginRecord};
use ringd_storage::payload::protobuf::push_bytes;
use ringd_storage::payload::v3::{DeleteRange, KeyRange, Op, Put, Range, TXN_DEPTH_MAX, Txn, Write};
use ringd_storage::payload::v3_auth::{Access, By, Change, PermissionRecord};
use ringd_storage::payload::{AlarmKind, AlarmRecord, KeyWrite, ProposalId, WriteMethod};

use super::bcrypt::PasswordHasher;
use crate::etcd::encode::encode_proposal;
use crate::etcd::fields::push_field;
use crate::history::replay::Replay;
use crate::outcome::compat::{ProposalFailure, ProposalOutcome};
use crate::raft::entries::Entry;
use crate::state::install::State;
use crate::v2::{PATH_BYTES_MAX, StoreOptions, etcd_expiry_seq};
use crate::v3::auth::AuthStoreRejection;
use crate::v3::{Body, Rejection};

const ADD_USER: u32 = 1100;
const LOGIN: u32 = 1012;

struct Trial(Replay);

impl Trial {
    fn new(version: EtcdVersion) -> Self {
        let origin = Some(OriginRecord { version, ..OriginRecord::default() });
        let state = State { origin, ..State::empty(&StoreOptions::default()) };
        Self(Replay::new(MemberId::new(1), state, None).unwrap())
    }

    fn apply(&mut self, command: Command<'_>) -> Option<ProposalOutcome> {
        let index = self.0.machine.applied.next().get();
        let proposal =
            Proposal { id: ProposalId { origin: MemberId::new(1), seq: index }, at: UnixNanos::new(1), command };
        let data = encode_proposal(&proposal, b"", self.0.machine.origin.unwrap().version).unwrap();
        self.0.apply(&Entry { index, term: 1, data: data.into(), ..Entry::default() }).unwrap().outcome
    }

    fn v3(&mut self, command: Command<'_>) -> Result<Body, Rejection> {
        let Some(ProposalOutcome::V3(result)) = self.apply(command) else { panic!("no response") };
        result.map(|response| response.body)
    }

    /// Applies the request in a field, whose own fields are `texts`.
    fn request(&mut self, field: u32, texts: &[&[u8]]) -> Result<Body, Rejection> {
        let mut data = Vec::new();
        push_field(&mut data, field, |out| (1..).zip(texts).for_each(|(field, text)| push_bytes(out, field, text)));
        self.v3(Command::Etcd(&data))
    }

    /// Returns the auth revision after the change.
    fn change(&mut self, change: Change<'_>) -> u64 {
        let auth = self.0.machine.mvcc.auth_mut();
        auth.apply_from_etcd(&change, UnixNanos::ZERO).unwrap();
        auth.revision().get()
    }

    fn enable_auth(&mut self) {
        assert_eq!(self.change(Change::AddUser { name: "root", password_hash: Some("hash") }), 2);
        assert_eq!(self.change(Change::GrantRole { user: "root", role: "root" }), 3);
        assert_eq!(self.change(Change::Enable), 3);
    }
}

fn txn<const N: usize>(success: [Op<'static>; N]) -> Txn<'static> {
    Txn { success: success.into(), ..Txn::default() }
}

const PUT: Op<'static> = Op::Put(Put::new(b"a", b"1"));

#[test]
fn a_hash_in_slices_equals_that_of_other_implementations() {
    let mut hasher = PasswordHasher::new(b"secret", [0; 16]);
    assert_eq!(hasher.step(), None);
    let hash = std::iter::repeat_with(|| hasher.step()).flatten().next();
    assert_eq!(hash.unwrap(), "$2a$10$......................a8yCYP74N5C7MbVWc4itOGadCb9nAeG");
}

#[test]
fn a_name_may_have_any_bytes_and_a_logged_password_is_hashed() {
    let mut trial = Trial::new(EtcdVersion::V3_4);
    trial.request(ADD_USER, &[b"\xff", b"secret"]).unwrap();

    let auth = trial.0.machine.mvcc.auth();
    let name = auth.users().next().unwrap();
    assert_eq!(*name_to_bytes(name), *b"\xff");
    assert!(auth.user(name).unwrap().password_hash().unwrap().starts_with("$2a$10$"));
}

#[test]
fn an_old_auth_revision_fails_a_write_of_keys_only() {
    let mut trial = Trial::new(EtcdVersion::V3_5);
    trial.enable_auth();
    let mut apply = |revision, write| {
        trial.v3(Command::V3By { by: By { user: "root", revision: AuthRevision::new(revision) }, write }).err()
    };

    let id = LeaseId::new(7);
    let put = Put { lease: id, ..Put::new(b"a", b"1") };
    assert_eq!(apply(2, Write::LeaseGrant { id, ttl: 60 }), None);
    assert_eq!(apply(2, Write::Put(put)), Some(Rejection::Auth(AuthStoreRejection::OldRevision)));
    assert_eq!(apply(3, Write::Put(put)), None);
    assert_eq!(apply(2, Write::LeaseRevoke { id }), None);
    assert_eq!(apply(0, Write::Compact { revision: 2 }), None);
}

#[test]
fn only_a_login_with_a_text_has_a_token() {
    for (version, token) in [(EtcdVersion::V3_4, "text.2"), (EtcdVersion::V3_5, "text.1")] {
        let mut trial = Trial::new(version);
        trial.enable_auth();
        assert_eq!(trial.request(LOGIN, &[b"root"]), Ok(Body::Auth));
        assert_eq!(trial.request(LOGIN, &[b"root", b"", b"text"]), Ok(Body::Token(token.into())));
    }
}

#[test]
fn repeated_permissions_are_revoked_together() {
    let mut trial = Trial::new(EtcdVersion::V3_5);
    trial.change(Change::AddRole { name: "r" });
    for end in [b"b", b"b", b"c", b"c"] {
        trial.change(Change::GrantPermission {
            role: "r",
            permission: PermissionRecord { access: Access::Read, key: b"a", end },
        });
    }
    assert_eq!(trial.0.machine.mvcc.auth().role("r").unwrap().len(), 3);

    assert_eq!(trial.change(Change::RevokePermission { role: "r", key: b"a", end: b"c" }), 7);
    assert_eq!(trial.0.machine.mvcc.auth().role("r").unwrap().len(), 1);
    trial.change(Change::DeleteRole { name: "r" });
    assert_eq!(trial.0.machine.mvcc.auth().bytes(), 0);
}

#[test]
fn a_failing_read_prevents_writes_since_3_7() {
    let read = Op::Range(Range { revision: 9, ..Range::new(KeyRange::one(b"a")) });
    let command = Command::V3(Write::Txn(txn([PUT, read])));
    assert_eq!(Trial::new(EtcdVersion::V3_7).v3(command.clone()), Err(Rejection::FutureRevision));

    let mut trial = Trial::new(EtcdVersion::V3_6);
    assert!(matches!(trial.apply(command), Some(ProposalOutcome::Failed(ProposalFailure::Timeout))));
    assert_eq!((trial.0.machine.mvcc.keys(), trial.0.machine.etcd.disputed), (1, RaftIndex::new(1)));
}

#[test]
fn a_reversed_range_is_never_proposed_and_is_disputed_if_etcd_proposes_it() {
    let mut trial = Trial::new(EtcdVersion::V3_7);
    trial.enable_auth();
    trial.change(Change::AddUser { name: "al", password_hash: None });
    trial.change(Change::AddRole { name: "r" });
    trial.change(Change::GrantRole { user: "al", role: "r" });
    let permission = PermissionRecord { access: Access::ReadWrite, key: b"a", end: b"z" };
    let revision = AuthRevision::new(trial.change(Change::GrantPermission { role: "r", permission }));

    let delete = |end| {
        let delete = Op::DeleteRange(DeleteRange { range: KeyRange { key: b"middle", end }, prev_kv: false });
        Command::V3By { by: By { user: "al", revision }, write: Write::Txn(txn([delete, PUT])) }
    };
    trial.v3(delete(b"before")).unwrap();
    assert_eq!(trial.0.machine.etcd.disputed, RaftIndex::ZERO);

    let id = ProposalId { origin: MemberId::new(2), seq: 1 };
    let proposal = Proposal { id, at: UnixNanos::new(1), command: delete(b"theend") };
    let mut data = encode_proposal(&proposal, b"", EtcdVersion::V3_7).unwrap();
    let end = memchr::memmem::find(&data, b"theend").unwrap();
    data[end..][..6].copy_from_slice(b"before");
    trial.0.apply(&Entry { index: 2, term: 1, data: data.into(), ..Entry::default() }).unwrap();
    assert_eq!((trial.0.machine.mvcc.revision(), trial.0.machine.etcd.disputed), (Revision::new(3), RaftIndex::new(2)));
}

#[test]
fn a_nested_put_without_space_is_disputed() {
    for (version, rejection) in [(EtcdVersion::V3_5, None), (EtcdVersion::V3_7, Some(Rejection::NoSpace))] {
        let mut trial = Trial::new(version);
        trial.apply(Command::Alarm {
            alarm: AlarmRecord { member: MemberId::new(9), kind: AlarmKind::NoSpace },
            is_on: true,
        });
        assert_eq!(trial.v3(Command::V3(Write::Txn(txn([PUT])))), Err(Rejection::NoSpace));
        assert_eq!(trial.0.machine.etcd.disputed, RaftIndex::ZERO);

        assert_eq!(trial.v3(Command::V3(Write::Txn(txn([Op::Txn(txn([PUT]))])))).err(), rejection);
        assert_eq!(trial.0.machine.etcd.disputed, RaftIndex::new(3));
    }
}

#[test]
fn a_deep_transaction_changes_a_key_twice_in_the_compacted_revision() {
    let deep = (0..TXN_DEPTH_MAX).fold(PUT, |inner, _| Op::Txn(txn([inner])));
    let delete = Op::DeleteRange(DeleteRange { range: KeyRange { key: b"a", end: b"\0" }, prev_kv: false });
    for (operations, versions) in [([deep.clone(), delete.clone()], 1), ([delete, deep], 2)] {
        let mut trial = Trial::new(EtcdVersion::V3_5);
        for write in [
            Write::Txn(txn([PUT])),
            Write::Txn(txn(operations)),
            Write::Compact { revision: 3 },
            Write::Put(Put::new(b"b", b"")),
            Write::Compact { revision: 4 },
        ] {
            trial.v3(Command::V3(write)).unwrap();
            while trial.0.machine.mvcc.has_compacted() {
                trial.0.machine.mvcc.compact_some();
            }
        }
        assert_eq!((trial.0.machine.mvcc.revision(), trial.0.machine.mvcc.versions()), (Revision::new(4), versions));
    }
}

#[test]
fn deadlines_have_the_numbers_that_an_import_gives_them() {
    let (mut trial, at) = (Trial::new(EtcdVersion::V3_4), UnixNanos::new(9));
    for (method, path, prev_exist) in [
        (WriteMethod::Post, "/", None),
        (WriteMethod::Post, "/a/b", None),
        (WriteMethod::Put, "/a/b", Some(true)),
        (WriteMethod::Put, "/a", Some(true)),
    ] {
        trial.apply(Command::Keys(KeyWrite {
            prev_exist,
            expires_at: Some(at),
            ..KeyWrite::new(method, path.as_bytes())
        }));
    }

    let store = &mut trial.0.machine.store;
    for path in ["/00000000000000000001", "/a/b/00000000000000000002", "/a/b", "/a"] {
        let seq = etcd_expiry_seq(store.lookup(path.as_bytes()).unwrap().modified(), path.matches('/').count());
        store.expire_named(&[(at, seq)], at, &mut Vec::new());
        assert!(store.lookup(path.as_bytes()).is_err(), "{path}");
    }
}

#[test]
fn a_v2_key_above_the_limit_is_reported() {
    let mut trial = Trial::new(EtcdVersion::V3_5);
    let path = format!("/{}", "a".repeat(PATH_BYTES_MAX));
    trial.apply(Command::Keys(KeyWrite::new(WriteMethod::Put, path.as_bytes())));
    assert!(trial.0.machine.etcd.differs.unwrap().contains("8192 bytes"));
}
