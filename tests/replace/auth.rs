//! Users, passwords and tokens during a trial and after the takeover.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcStatus;
use ringd_testkit::v3::{delete_request, put_request, txn_request, watch_request};
use ringd_testkit::{Client, wait_for, wait_until};

use super::replacement::Program::Ringd;
use super::replacement::{Replacement, Stage};

const FLAGS: [&str; 3] = ["--strict-reconfig-check=false", "--election-timeout=1000", "--auth-token-ttl=9000"];

impl Replacement {
    /// Repeats a call until it succeeds or is refused. The token may be empty.
    pub fn decide<A: Message + Default>(
        &self,
        member: usize,
        method: Method,
        token: &str,
        request: &impl Message,
    ) -> Result<A, GrpcStatus> {
        let metadata = Vec::from_iter((!token.is_empty()).then_some(("token", token)));
        let is_open = |error: &GrpcStatus| {
            let causes = ["deadline", "canceled", "dropped", "too many requests", "is old"];
            error.code == "UNAVAILABLE" || causes.iter().any(|cause| error.message.contains(cause))
        };
        wait_for(method.path(), || {
            Some(self.try_call_with(member, method, &metadata, request))
                .filter(|result| !result.as_ref().is_err_and(is_open))
        })
    }

    /// Adds users whose passwords are their names, and gives root its role.
    pub fn add_users(&self, names: &[&str]) {
        for &name in names {
            let user = AuthUserAddRequest { name: name.to_owned(), password: name.to_owned(), ..Default::default() };
            self.call_once(0, &user, "already exists");
        }
        self.call(0, &AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() });
    }

    pub fn enable_auth(&mut self) {
        // A repetition is refused if the first attempt has succeeded.
        let _ = self.decide::<()>(0, Method::AuthEnable, "", &());
        self.login = Some(("root", "root"));
    }

    /// Logs in, and waits until all members have applied the login.
    pub fn token(&self, member: usize, name: &str, password: &str) -> String {
        self.wait_for_reads(member);
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let response: AuthenticateResponse = self.decide(member, Method::Authenticate, "", &request).expect("a login");
        self.running().into_iter().for_each(|member| self.wait_for_reads(member));
        response.token
    }

    /// Prepares two members. After the takeover, they compare their states every second.
    pub fn pair() -> Self {
        let mut cluster = Self::new(2, &FLAGS);
        if cluster.etcd.minor < 6 {
            cluster.flags.push("--enable-v2=true".to_owned());
        }
        for member in &mut cluster.members {
            member.ringd_flags.push("--corrupt-check-time=1s".to_owned());
        }
        cluster
    }

    /// Waits until ringd members have compared their whole states with success.
    pub fn wait_for_equal_comparison(&self) {
        wait_until("a comparison of states", || {
            self.metric(0, "ringd_state_comparisons_total{result=\"equal\"}") > 0.0
        });
    }

    /// Lets the user al access the key `a`.
    fn add_al(&self) {
        self.add_users(&["root", "al"]);
        self.call_once(0, &AuthRoleAddRequest { name: "r".to_owned() }, "already exists");
        let perm = Permission { perm_type: PermissionType::ReadWrite.into(), key: "a".into(), range_end: Vec::new() };
        self.call(0, &AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(perm) });
        self.call(0, &AuthUserGrantRoleRequest { user: "al".to_owned(), role: "r".to_owned() });
    }

    /// The status code for a put of the token as a value.
    fn put_with(&self, member: usize, token: &str, key: &str) -> String {
        let result = self.decide::<()>(member, Method::Put, token, &put_request(key, token));
        result.map_or_else(|error| error.code, |()| "OK".to_owned())
    }

    /// Checks that both members accept al's tokens from both members, with al's permissions.
    fn check_tokens(&self) {
        for token in [0, 1].map(|member| self.token(member, "al", "al")) {
            for member in [0, 1] {
                assert_eq!(self.put_with(member, &token, "a"), "OK");
                assert_eq!(self.put_with(member, &token, "b"), "PERMISSION_DENIED");
            }
        }
        self.wait_for_equal_hashes();
    }

    /// The status for a request of the v2 API. `login` is `USER:PASSWORD`.
    fn v2_status(&self, member: usize, login: &str, request: &str, json: &str) -> u16 {
        let (login, length) = (STANDARD.encode(login), json.len());
        let headers =
            format!("Authorization: Basic {login}\r\nContent-Type: application/json\r\nContent-Length: {length}");
        wait_for(request, || {
            let mut client = Client::open(self.nodes[member].address().port()).ok()?;
            client.try_send(format!("{request} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n{json}")).ok()?;
            Some(client.try_receive(false).ok()?.status).filter(|status| *status < 500)
        })
    }
}

#[test]
fn the_log_names_the_changes_that_either_program_has_received() {
    let mut cluster = Replacement::pair();
    cluster.start_etcd();
    cluster.hand_over_to(0);
    cluster.replace(1, Ringd);

    // A member that comes from etcd 3.5 or later logs JSON.
    let is_json = cluster.etcd.minor >= 5;
    let in_log = |text: &str| if is_json { text.replace('"', "\\\"") } else { text.to_owned() };

    cluster.add_users(&["root"]);
    cluster.wait_for_log(1, &in_log(r#"added the v3 user "root"; asked by a client through an etcd member"#));
    if cluster.etcd.minor < 6 {
        let user = r#"{"user":"al","password":"s3cret"}"#;
        assert!(cluster.v2_status(1, "", "PUT /v2/auth/users/al", user) < 300);
        cluster.wait_for_log(1, &in_log(r#"set the v2 user "al"; asked by a client at 127.0.0.1 through member "#));
    }

    cluster.add_learner(0);
    cluster.wait_for_log(1, " as a learner with the peer URLs ");
    cluster.enable_auth();
    cluster.call(0, &AuthUserAddRequest { name: "bo".into(), password: "s3cret".into(), ..Default::default() });
    cluster.wait_for_log(1, &in_log(r#"added the v3 user "bo"; asked by the user "root" through an etcd member"#));
    assert!(!cluster.log(1).contains("s3cret") && !cluster.log(1).contains("$2a$"), "{}", cluster.log(1));
}

#[test]
fn tokens_are_valid_in_both_programs_and_outlast_the_takeover() {
    let mut cluster = Replacement::pair();
    cluster.start_etcd();
    cluster.add_al();
    cluster.hand_over_to(0);
    cluster.replace(1, Ringd);

    // As without etcd, auth ends the watches of clients without a user.
    let client = cluster.grpc(1);
    let watch = client.watch(&[], watch_request("a", ""));
    cluster.enable_auth();
    watch.find_response(|response| response.canceled);
    cluster.check_tokens();

    let old = cluster.token(1, "al", "al");
    cluster.call(
        1,
        &AuthUserChangePasswordRequest { name: "al".to_owned(), password: "new".to_owned(), ..Default::default() },
    );
    let new = cluster.token(1, "al", "new");
    assert_eq!(cluster.put_with(1, &old, "a"), "UNAUTHENTICATED");

    // The token is then older than the auth revision at which member 0 imports the users.
    let watch = client.watch(&[("token", &new)], watch_request("a", ""));
    cluster.call_once(1, &AuthRoleAddRequest { name: "s".to_owned() }, "already exists");
    cluster.replace(0, Ringd);
    cluster.wait_for_stage(1, Stage::TakenOver);

    assert_eq!(cluster.put_with(1, &old, "a"), "UNAUTHENTICATED");
    assert_eq!(cluster.put_with(1, &new, "a"), "OK");
    assert_eq!(watch.event_values(1)[0], new);
    assert_eq!(cluster.get(0, "a"), Some(new));
    cluster.wait_for_equal_comparison();
}

#[test]
fn signed_tokens_and_users_of_the_v2_api_work_in_a_trial() {
    let mut cluster = Replacement::pair();
    let key = cluster.scratch.path().join("secret");
    std::fs::write(&key, "secret").expect("a scratch file");
    cluster.flags.push(format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", key.display()));
    cluster.start_etcd();
    cluster.add_al();
    cluster.hand_over_to(0);
    cluster.enable_auth();
    cluster.stop(1);
    check_patch_level(&mut cluster);
    cluster.start(1, Ringd);
    cluster.check_tokens();

    if cluster.etcd.minor < 6 {
        check_v2_users(&cluster);
    }
}

#[test]
fn etcd_applies_a_transaction_with_a_reversed_range_that_ringd_has_acknowledged() {
    let mut cluster = Replacement::pair();
    cluster.start_etcd();
    cluster.add_al();
    let perm = Permission { perm_type: PermissionType::ReadWrite.into(), key: "j".into(), range_end: "k".into() };
    cluster.call(0, &AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(perm) });
    cluster.hand_over_to(0);
    cluster.enable_auth();
    cluster.replace(1, Ringd);

    let reversed = RequestOpKind::RequestDeleteRange(delete_request("j5", "a"));
    let txn = txn_request([reversed, RequestOpKind::RequestPut(put_request("job", "done"))]);
    cluster.decide::<()>(1, Method::Txn, &cluster.token(1, "al", "al"), &txn).expect("a transaction");
    assert_eq!(cluster.get(0, "job").as_deref(), Some("done"));
}

/// An old etcd on member 0 prevents the first start of ringd on member 1, unless it answers too late.
fn check_patch_level(cluster: &mut Replacement) {
    if !cluster.insist(0, "GET", "/version", "").text().contains("\"3.4.2") {
        return;
    }

    cluster.members[1].ringd_flags.push("--ringd-allow-old-etcd=false".to_owned());
    wait_until("a refusal", || {
        std::fs::remove_file(cluster.nodes[1].data_dir.join("member/ringd-trial")).ok();
        cluster.launch(1, Ringd);
        wait_until("a decision", || cluster.server(1).has_exited() || cluster.log(1).contains("way back is open"));
        cluster.kill(1);
        cluster.log(1).contains("upgrade all members to etcd 3.4.44")
    });
    cluster.members[1].ringd_flags.pop();
}

fn check_v2_users(cluster: &Replacement) {
    let changes = [
        ("PUT /v2/auth/users/root", r#"{"user":"root","password":"root"}"#),
        ("PUT /v2/auth/roles/guest", r#"{"role":"guest","permissions":{"kv":{"read":["/*"]}}}"#),
        ("PUT /v2/auth/roles/r", r#"{"role":"r","permissions":{"kv":{"write":["/a"]}}}"#),
        ("PUT /v2/auth/roles/s", r#"{"role":"s","permissions":{"kv":{"write":["/b"]}}}"#),
        ("PUT /v2/auth/users/bo", r#"{"user":"bo","password":"bo","roles":["r","s"]}"#),
        ("DELETE /v2/auth/roles/s", ""),
        ("DELETE /v2/auth/roles/s", ""),
        ("PUT /v2/auth/enable", ""),
    ];
    for (number, (request, json)) in changes.into_iter().enumerate() {
        cluster.wait_for_reads(number % 2);
        cluster.v2_status(number % 2, "root:root", request, json);
    }

    cluster.wait_for_reads(1);
    assert!(matches!(cluster.v2_status(1, "bo:bo", "PUT /v2/keys/a?value=1", ""), 200 | 201));
    assert_eq!(cluster.v2_status(1, "bo:bo", "PUT /v2/keys/b?value=1", ""), 401);
    assert_eq!(cluster.insist(1, "PUT", "/v2/keys/a", "value=2").status, 401);

    // Each change of users takes an index.
    let node = |member| cluster.insist(member, "GET", "/v2/keys/a?quorum=true", "").json();
    wait_until("equal indexes", || node(0) == node(1));
}
