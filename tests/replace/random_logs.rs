//! ringd follows an etcd member that gets random requests, many of them invalid or forbidden, and must reach the same state.
//!
//! The requests avoid what depends on etcd's patch level. `RANDOM_LOG_SEED` selects other ones.

use std::cell::Cell;
use std::time::Instant;

use prost::Message;
use ringd_messages::v3::*;
use ringd_storage::mix::splitmix;
use ringd_testkit::v3::{delete_request, put_request, range_request, txn_request};
use ringd_testkit::{PATIENCE, wait_until};
use serde_json::Value;

use super::replacement::Program::Ringd;
use super::replacement::{Replacement, Stage};

const ETCD: usize = 0;
const RINGD: usize = 1;
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const USERS: [&str; 4] = ["al", "al", "bo", ""];
const ROLES: [&str; 4] = ["r", "r", "s", "t"];

struct RandomClient {
    cluster: Replacement,
    seed: u64,
    drawn: Cell<u64>,
    /// With auth, the tokens of root and of another user.
    tokens: [String; 2],
    has_alarm: bool,
}

/// Requests.
impl RandomClient {
    fn below(&self, limit: u64) -> i64 {
        (splitmix(self.seed, self.drawn.replace(self.drawn.get() + 1)) % limit) as i64
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn range(&self) -> (&'static str, &'static str) {
        let at = self.below(4) as usize;
        (KEYS[at], self.pick(&["", "", KEYS[at + 1], "f", "\0"]))
    }

    fn put(&self) -> PutRequest {
        put_request(self.pick(&KEYS), self.pick(&["", "1", "2"]))
    }

    fn delete(&self) -> DeleteRangeRequest {
        let (key, end) = self.range();
        DeleteRangeRequest { prev_kv: self.below(3) == 0, ..delete_request(key, end) }
    }

    fn txn(&self, depth: usize, depth_max: usize) -> TxnRequest {
        let operation = |_| {
            let request = match self.below(7) {
                0..3 if depth < depth_max => RequestOpKind::RequestTxn(self.txn(depth + 1, depth_max)),
                3 if depth > 0 => {
                    let revision = self.pick(&[0, 0, 2, -1, -2, 1 << 40]);
                    RequestOpKind::RequestRange(RangeRequest { revision, ..range_request("a", "") })
                }
                4 => RequestOpKind::RequestDeleteRange(self.delete()),
                _ => RequestOpKind::RequestPut(self.put()),
            };
            RequestOp { request: Some(request) }
        };

        // The highest result and target don't exist.
        let (key, end) = self.range();
        let compare = Compare {
            key: key.into(),
            range_end: end.into(),
            result: self.below(5) as i32,
            target: self.below(6) as i32,
            target_union: Some(CompareTargetUnion::Version(self.below(3))),
        };
        let [success, failure] = [2, 1].map(|count| (0..count).map(operation).collect());
        TxnRequest { compare: vec![compare], success, failure }
    }

    fn as_root(&self, method: Method, request: &impl Message) {
        let _ = self.cluster.decide::<()>(self.pick(&[ETCD, RINGD]), method, &self.tokens[0], request);
    }

    fn change_keys(&self) {
        let (cluster, member) = (&self.cluster, self.pick(&[ETCD, ETCD, RINGD]));
        let token = self.pick(&[&*self.tokens[0], &*self.tokens[1], &*self.tokens[1], ""]);
        let (id, flag) = (self.below(4), || self.below(5) == 0);

        let _: Result<(), _> = match self.below(12) {
            0..4 => {
                let put =
                    PutRequest { lease: id, prev_kv: flag(), ignore_value: flag(), ignore_lease: flag(), ..self.put() };
                cluster.decide(member, Method::Put, token, &put)
            }
            4 => cluster.decide(member, Method::DeleteRange, token, &self.delete()),
            5 | 6 => {
                let grant = LeaseGrantRequest { id: id.max(1), ttl: self.pick(&[5000, 6000, i64::MAX]) };
                cluster.decide(member, Method::LeaseGrant, token, &grant)
            }
            7 => cluster.decide(ETCD, Method::LeaseRevoke, token, &LeaseRevokeRequest { id }),
            8 | 9 if !self.has_alarm => cluster.decide(ETCD, Method::Txn, &self.tokens[0], &self.txn(0, 2)),
            _ => cluster.decide(member, Method::Txn, token, &self.txn(0, 0)),
        };
    }

    fn change_users(&self) {
        let (user, role, (key, end)) = (self.pick(&USERS).to_owned(), self.pick(&ROLES).to_owned(), self.range());
        let (key, range_end) = (key.into(), end.into());
        match self.below(20) {
            0 => {
                let options = Some(UserAddOptions { no_password: true });
                self.as_root(
                    Method::UserAdd,
                    &AuthUserAddRequest { name: user, password: String::new(), options, ..Default::default() },
                );
            }
            1 => self.as_root(Method::UserDelete, &AuthUserDeleteRequest { name: "bo".to_owned() }),
            2..5 => self.as_root(Method::RoleAdd, &AuthRoleAddRequest { name: role }),
            5 => {
                let token = &self.tokens[self.below(2) as usize];
                let _ = self.cluster.decide::<()>(
                    self.pick(&[ETCD, RINGD]),
                    Method::RoleDelete,
                    token,
                    &AuthRoleDeleteRequest { role },
                );
            }
            6..9 => self.as_root(Method::UserGrantRole, &AuthUserGrantRoleRequest { user, role }),
            9 => self.as_root(Method::UserRevokeRole, &AuthUserRevokeRoleRequest { name: user, role }),
            10 => self.as_root(Method::RoleRevokePermission, &AuthRoleRevokePermissionRequest { role, key, range_end }),
            _ => {
                // The type 3 doesn't exist.
                let perm = Some(Permission { perm_type: self.pick(&[0, 1, 2, 2, 3]), key, range_end });
                self.as_root(Method::RoleGrantPermission, &AuthRoleGrantPermissionRequest { name: role, perm });
            }
        }
    }

    fn change_v2(&self) {
        let path = self.pick(&["", "a", "b", "a/b", "c/d/e", "c"]);
        let method = self.pick(&["PUT", "PUT", "PUT", "POST", "DELETE"]);
        let value =
            self.pick(&["value=1", "value=2", "value=1&ttl=9000", "dir=true&ttl=9000", "refresh=true&ttl=8000"]);
        let options =
            ["", "", "prevExist=true", "prevExist=true&dir=true", "prevExist=false", "prevValue=1", "recursive=true"];
        let option = self.pick(&options);

        // etcd 3.5 rejects some of them with status 500.
        self.cluster.try_request(self.pick(&[ETCD, RINGD]), method, &format!("/v2/keys/{path}?{value}&{option}"), "");
    }

    /// Adds and removes learners that never start. etcd's log also gets the additions that it refuses.
    fn change_members(&mut self) {
        for _ in 0..2 {
            let peer_urls = vec![format!("https://127.0.0.1:{}", ringd_testkit::free_port())];
            self.as_root(Method::MemberAdd, &MemberAddRequest { peer_urls, is_learner: true });
        }
        self.compare();

        for Member { id, .. } in self.cluster.member_list(ETCD).into_iter().filter(|member| member.is_learner) {
            self.as_root(Method::MemberRemove, &MemberRemoveRequest { id });
        }
        let (id, peer_urls) = (self.cluster.id(ETCD), vec![self.cluster.nodes[ETCD].peer_url.clone()]);
        self.as_root(Method::MemberUpdate, &MemberUpdateRequest { id, peer_urls });
    }

    fn send(&self, count: usize) {
        for _ in 0..count {
            match self.below(6) {
                0 if self.has_v2() => self.change_v2(),
                1 | 2 => self.change_users(),
                _ => self.change_keys(),
            }
        }
    }

    /// Sends requests with and without alarms.
    fn round(&mut self) {
        self.send(70);
        for alarm in [AlarmType::NoSpace, AlarmType::Corrupt] {
            for action in [AlarmAction::Activate, AlarmAction::Deactivate] {
                self.as_root(Method::Alarm, &AlarmRequest { action: action.into(), member_id: 7, alarm: alarm.into() });
                self.has_alarm = action == AlarmAction::Activate;
                self.send(15);
            }
        }
        self.compare();
    }
}

/// Comparisons.
impl RandomClient {
    fn has_v2(&self) -> bool {
        self.cluster.etcd.minor < 6
    }

    fn state(&self, member: usize) -> Vec<String> {
        let cluster = &self.cluster;
        let keys = cluster.call(member, &range_request("\0", "\0")).kvs;
        let hash = cluster.call(member, &HashKVRequest { revision: 0 }).hash;
        let mut lines = vec![format!("{hash} {keys:?}"), format!("{:?}", cluster.member_list(member))];

        for LeaseStatus { id } in cluster.method::<LeaseLeasesResponse>(member, Method::LeaseLeases, &()).leases {
            let ttl = cluster.call(member, &LeaseTimeToLiveRequest { id, keys: false }).granted_ttl;
            lines.push(format!("lease {id}: {ttl}"));
        }
        for name in cluster.method::<AuthUserListResponse>(member, Method::UserList, &()).users {
            let request = AuthUserGetRequest { name };
            let roles = cluster.method::<AuthUserGetResponse>(member, Method::UserGet, &request).roles;
            lines.push(format!("user {}: {roles:?}", request.name));
        }
        for role in cluster.method::<AuthRoleListResponse>(member, Method::RoleList, &()).roles {
            let request = AuthRoleGetRequest { role };
            let permissions = cluster.method::<AuthRoleGetResponse>(member, Method::RoleGet, &request).perm;
            lines.push(format!("role {}", request.role));

            // The order of permissions with the same key, and with it their duplicates, depends on etcd's version of Go.
            for Permission { perm_type, key, range_end } in permissions {
                let rights =
                    [("has", true), ("reads", matches!(perm_type, 0 | 2)), ("writes", matches!(perm_type, 1 | 2))];
                let granted = rights.into_iter().filter(|(_, is_granted)| *is_granted);
                lines.extend(granted.map(|(right, _)| format!("role {} {right} {key:?}..{range_end:?}", request.role)));
            }
        }
        if cluster.etcd.minor > 4 {
            let status: AuthStatusResponse = cluster.method(member, Method::AuthStatus, &());
            lines.push(format!("auth revision {}", status.auth_revision));
        }
        if self.has_v2() {
            let root = cluster.insist(member, "GET", "/v2/keys?recursive=true&quorum=true", "");
            lines.push(format!("v2 index {:?}", root.header("X-Etcd-Index")));
            list_nodes(&root.json()["node"], &mut lines);
        }

        lines.sort();
        lines.dedup();
        lines
    }

    fn compare(&self) {
        let begun = Instant::now();
        wait_until("equal states", || {
            let [expected, found] = [ETCD, RINGD].map(|member| self.state(member));
            assert!(found == expected || begun.elapsed() < PATIENCE / 2, "{found:#?} instead of {expected:#?}");
            found == expected
        });
    }
}

fn list_nodes(directory: &Value, lines: &mut Vec<String>) {
    for node in directory["nodes"].as_array().into_iter().flatten() {
        let fields = ["key", "value", "createdIndex", "modifiedIndex", "expiration"];
        lines.push(fields.map(|field| node[field].to_string()).join(" "));
        list_nodes(node, lines);
    }
}

#[test]
fn random_requests_lead_to_equal_states() {
    let mut cluster = Replacement::pair();
    cluster.start_etcd();
    cluster.add_users(&["root", "al"]);

    let seed = std::env::var("RANDOM_LOG_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut client = RandomClient { cluster, seed, drawn: Cell::new(1), tokens: Default::default(), has_alarm: false };
    client.send(60);
    client.cluster.hand_over_to(ETCD);
    client.cluster.replace(RINGD, Ringd);
    client.change_members();
    client.round();

    // ringd refuses both from its own clients: a put and a deletion of one key, and this depth.
    let nest = |operation| RequestOpKind::RequestTxn(txn_request([operation]));
    let put = (0..40).fold(RequestOpKind::RequestPut(put_request("twice", "")), |inner, _| nest(inner));
    let twice = txn_request([put, nest(RequestOpKind::RequestDeleteRange(delete_request("twice", "")))]);
    client.cluster.method::<()>(ETCD, Method::Txn, &twice);
    client.compare();

    // Before 3.7, etcd would apply the put if ringd proposed this.
    let read = RequestOpKind::RequestRange(RangeRequest { revision: 1 << 40, ..range_request("a", "") });
    let failing = txn_request([RequestOpKind::RequestPut(put_request("failing", "")), read]);
    assert_eq!(client.cluster.decide::<()>(RINGD, Method::Txn, "", &failing).unwrap_err().code, "OUT_OF_RANGE");
    assert_eq!(client.cluster.get(ETCD, "failing"), None);

    // No request deletes this key. If the last revision has deleted all keys, even to put them again, etcd's hash depends on its
    // patch level.
    let revision = client.cluster.put(ETCD, "/lasting", "");
    client.as_root(Method::Compact, &CompactionRequest { revision, physical: true });
    client.cluster.method::<()>(ETCD, Method::Txn, &twice);
    client.cluster.enable_auth();
    client.tokens = ["root", "al"].map(|user| client.cluster.token(ETCD, user, user));
    client.round();

    // One member has applied the requests, and the other one imports their results.
    let is_lasting = |line: &String| !line.starts_with("auth revision") && !line.starts_with("v2 index");
    let lasting = |state: Vec<String>| Vec::from_iter(state.into_iter().filter(is_lasting));
    let expected = lasting(client.state(ETCD));
    client.cluster.replace(ETCD, Ringd);
    for member in [ETCD, RINGD] {
        client.cluster.wait_for_stage(member, Stage::TakenOver);
        assert_eq!(lasting(client.state(member)), expected);
    }
    client.cluster.wait_for_equal_comparison();
}
