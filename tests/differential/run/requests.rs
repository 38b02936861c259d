//! Random requests for a few keys, leases, users and roles, so that the requests meet. Some of their fields have odd values.

use std::cell::Cell;

use ringd_messages::v3::*;
use ringd_storage::mix::splitmix;
use ringd_testkit::v3::{put_request, txn_request};

use super::call::{Call, ROOT};
use super::server::PASSWORD;

const KEYS: [&[u8]; 15] = [
    b"a",
    b"a\0",
    b"a/",
    b"a/b",
    b"a/c",
    b"a0",
    b"b",
    b"ba",
    b"c",
    b"d",
    b"\0",
    b"\0\0",
    b"\xff",
    b"\xff\xff",
    &[b'k'; 300],
];
const USERS: [&str; 4] = ["al", "al", "bo", "cy"];
const ROLES: [&str; 4] = ["r", "r", "s", "t"];

pub struct Requests {
    seed: u64,
    drawn: Cell<u64>,
    /// A recent revision of the servers.
    pub revision: i64,
    pub compacted: i64,
}

/// Fields.
impl Requests {
    pub const fn new(seed: u64) -> Self {
        Self { seed, drawn: Cell::new(0), revision: 1, compacted: 0 }
    }

    pub fn below(&self, limit: i64) -> i64 {
        (splitmix(self.seed, self.drawn.replace(self.drawn.get() + 1)) % limit.cast_unsigned()).cast_signed()
    }

    pub fn one_in(&self, count: i64) -> bool {
        self.below(count) == 0
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len() as i64) as usize].clone()
    }

    pub fn mostly<T: Clone>(&self, usual: T, odd: &[T]) -> T {
        if self.one_in(50) { self.pick(odd) } else { usual }
    }

    /// `value` in one of `count` cases, and otherwise the default.
    fn sometimes<T: Default>(&self, count: i64, value: T) -> T {
        if self.one_in(count) { value } else { T::default() }
    }

    /// One of `count` values of an enum, or rarely an unknown one.
    fn choice(&self, count: i64) -> i32 {
        self.mostly(self.below(count) as i32, &[9])
    }

    pub fn user(&self) -> &'static str {
        self.mostly(if self.one_in(2) { ROOT } else { self.pick(&USERS) }, &["unknown"])
    }

    fn key(&self) -> Vec<u8> {
        let key = if self.one_in(7) { format!("a/{}", self.below(40)).into() } else { self.pick(&KEYS).to_vec() };
        self.mostly(key, &[Vec::new()])
    }

    fn span(&self) -> (Vec<u8>, Vec<u8>) {
        let key = self.key();
        let end = match (self.below(7), &key[..]) {
            (0, [start @ .., last @ ..=254]) => [start, &[last + 1]].concat(),
            (0 | 1, _) => vec![0],
            (2, _) => self.key(),
            (3, _) => self.mostly([&key[..], b"\0"].concat(), std::slice::from_ref(&key)),
            _ => Vec::new(),
        };
        (key, end)
    }

    pub fn value(&self) -> Vec<u8> {
        vec![self.pick(b"xyz"); self.mostly(self.pick(&[0, 1, 1, 2, 127, 128, 129]), &[5000, 5000, 70_000])]
    }

    pub fn any_revision(&self) -> i64 {
        let kept = self.compacted + self.below((self.revision - self.compacted).max(0) + 1);
        let usual = self.pick(&[kept, kept, self.revision + 1 - self.below(10), self.compacted - 1 + self.below(4)]);
        self.mostly(usual, &[0, 1, -1, i64::MAX, i64::MIN])
    }

    pub fn lease(&self) -> i64 {
        self.mostly(self.pick(&[1, 2, 3, 4, 255, i64::MAX]), &[77, -5])
    }
}

/// Keys.
impl Requests {
    fn range(&self) -> RangeRequest {
        let ((key, range_end), filter) = (self.span(), || self.sometimes(15, self.any_revision()));
        RangeRequest {
            key,
            range_end,
            limit: self.sometimes(4, self.mostly(self.pick(&[1, 2, 3, 10, 11]), &[-1, i64::MAX])),
            revision: self.sometimes(4, self.any_revision()),
            sort_order: self.sometimes(4, self.choice(3)),
            sort_target: self.sometimes(4, self.choice(5)),
            serializable: self.one_in(4),
            keys_only: self.one_in(4),
            count_only: self.one_in(10),
            min_mod_revision: filter(),
            max_mod_revision: filter(),
            min_create_revision: filter(),
            max_create_revision: filter(),
        }
    }

    pub fn put(&self) -> PutRequest {
        let (ignore_value, ignore_lease) = (self.one_in(15), self.one_in(15));
        let value = self.sometimes(if ignore_value { 50 } else { 1 }, self.value());
        let lease = self.sometimes(if ignore_lease { 50 } else { 4 }, self.lease());
        PutRequest { key: self.key(), value, lease, prev_kv: self.one_in(4), ignore_value, ignore_lease }
    }

    fn delete(&self) -> DeleteRangeRequest {
        let (key, end) = self.span();
        DeleteRangeRequest { key, range_end: self.sometimes(3, end), prev_kv: self.one_in(3) }
    }

    fn compare(&self) -> Compare {
        let ((key, range_end), target) = (self.span(), self.choice(5));
        let operands = [
            CompareTargetUnion::Version(self.below(4)),
            CompareTargetUnion::CreateRevision(self.sometimes(2, self.any_revision())),
            CompareTargetUnion::ModRevision(self.sometimes(2, self.any_revision())),
            CompareTargetUnion::Value(self.value()),
            CompareTargetUnion::Lease(self.sometimes(2, self.lease())),
        ];
        let target_union = operands.get(self.mostly(target as usize, &[0, 3, 9])).cloned();
        Compare { key, range_end, result: self.choice(4), target, target_union }
    }

    fn txn(&self, depth: usize) -> TxnRequest {
        if self.one_in(300) {
            let put = |number| RequestOpKind::RequestPut(put_request(&format!("a/{number}"), ""));
            return txn_request((0..self.pick(&[30, 125, 127, 128, 129])).map(put));
        }

        let operation = |_| {
            let request = match self.below(6) {
                0 | 1 => RequestOpKind::RequestRange(self.range()),
                2 => RequestOpKind::RequestDeleteRange(self.delete()),
                3 if depth < 3 => RequestOpKind::RequestTxn(self.txn(depth + 1)),
                _ => RequestOpKind::RequestPut(self.put()),
            };
            RequestOp { request: (!self.one_in(1000)).then_some(request) }
        };
        let [success, failure] = [4, 3].map(|limit| (0..self.below(limit)).map(operation).collect());
        TxnRequest { compare: (0..self.below(3)).map(|_| self.compare()).collect(), success, failure }
    }

    pub fn watch(&self) -> WatchCreateRequest {
        let (key, range_end) = self.span();
        WatchCreateRequest {
            key,
            range_end,
            start_revision: self.sometimes(2, self.any_revision().min(self.revision + 3)),
            filters: self.sometimes(4, (0..=self.below(2)).map(|_| self.choice(2)).collect()),
            prev_kv: self.one_in(2),
            watch_id: self.sometimes(4, self.mostly(self.below(8), &[-7, i64::MAX])),
            fragment: self.one_in(2),
            // These notifications depend on the time.
            progress_notify: false,
        }
    }
}

/// Calls.
impl Requests {
    /// A call that changes at most keys and leases.
    pub fn ordinary_call(&self) -> Call {
        let id = self.lease();
        let ttl = self.mostly(self.pick(&[90_000, 100_000]), &[9_000_000_000, 9_000_000_001]);
        let call = match self.below(100) {
            0..20 => Call::new(Method::Range, &self.range()),
            20..25 => Call::new(Method::RangeStream, &self.range()),
            25..47 => Call::new(Method::Put, &self.put()),
            47..51 => Call::new(Method::DeleteRange, &self.delete()),
            51..81 => Call::new(Method::Txn, &self.txn(0)),
            81..86 => Call::new(Method::LeaseGrant, &LeaseGrantRequest { id, ttl }),
            86 => Call::new(Method::LeaseRevoke, &LeaseRevokeRequest { id }),
            87 => Call::new(Method::LeaseKeepAlive, &LeaseKeepAliveRequest { id }),
            88..91 => Call::new(Method::LeaseTimeToLive, &LeaseTimeToLiveRequest { id, keys: !self.one_in(3) }),
            _ => self.query(),
        };
        call.by(self.user())
    }

    fn query(&self) -> Call {
        use Method::{AuthStatus, Hash, LeaseLeases, MemberList, RoleList, Status, UserList};

        let (name, role) = (self.user().to_owned(), self.mostly(self.pick(&ROLES), &[ROOT, ""]).to_owned());
        let password = self.pick(&[PASSWORD, "", "other"]).to_owned();
        match self.below(12) {
            0 => Call::new(Method::UserGet, &AuthUserGetRequest { name }),
            1 => Call::new(Method::RoleGet, &AuthRoleGetRequest { role }),
            2 => Call::new(Method::Authenticate, &AuthenticateRequest { name, password }),
            3 => Call::new(Method::Alarm, &AlarmRequest { alarm: self.below(3) as i32, ..AlarmRequest::default() }),
            4 => Call::new(Method::HashKv, &HashKVRequest { revision: self.sometimes(2, self.any_revision()) }),
            _ => Call::new(self.pick(&[UserList, RoleList, AuthStatus, Status, LeaseLeases, Hash, MemberList]), &()),
        }
    }

    pub fn change_of_users(&self) -> Call {
        let [user, role] = [USERS, ROLES].map(|names| self.mostly(self.pick(&names), &["", "é \n"]).to_owned());
        let password = self.mostly(PASSWORD.to_owned(), &["other".to_owned(), "p".repeat(72)]);
        let (key, end) = self.pick(&[("a", "b"), ("b", "\0"), ("\0", "a")]);
        let (key, range_end) = if self.one_in(4) { self.span() } else { (key.into(), end.into()) };

        let call = match self.below(24) {
            0..3 => {
                let options = self.sometimes(3, Some(UserAddOptions { no_password: user == "cy" }));
                Call::new(Method::UserAdd, &AuthUserAddRequest { name: user, password, options, ..Default::default() })
            }
            3..6 => Call::new(Method::RoleAdd, &AuthRoleAddRequest { name: role }),
            6..11 => Call::new(Method::UserGrantRole, &AuthUserGrantRoleRequest { user, role }),
            11 if user != "al" => Call::new(Method::UserDelete, &AuthUserDeleteRequest { name: user }),
            12 => Call::new(Method::RoleDelete, &AuthRoleDeleteRequest { role }),
            13 => Call::new(Method::UserRevokeRole, &AuthUserRevokeRoleRequest { name: user, role }),
            14 => {
                let request = AuthUserChangePasswordRequest { name: user, password, ..Default::default() };
                Call::new(Method::UserChangePassword, &request)
            }
            15 => Call::new(Method::RoleRevokePermission, &AuthRoleRevokePermissionRequest { role, key, range_end }),
            _ => {
                let perm = Some(Permission { perm_type: self.pick(&[0, 1, 2, 2]), key, range_end });
                Call::new(Method::RoleGrantPermission, &AuthRoleGrantPermissionRequest { name: role, perm })
            }
        };
        call.by(self.mostly(ROOT, &["al", "unknown"]))
    }
}
