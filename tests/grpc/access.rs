//! What both APIs share: the table of routes in `tools/manual/src/permissions.md` with every kind of login, and the settings
//! that close routes.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd::api::access::ConsolePath;
use ringd::api::router::{self, Route};
use ringd_messages::v3::*;
use ringd_testkit::grpc::GrpcClient;
use ringd_testkit::{Client, HttpResponse, Instance, Server, wait_until};
use serde_json::{Value, json};

use super::common::start;
use super::permissions::{call_over_grpc, calls, codes, json_route, refusal, request, rows};

/// The users of each API. In the v3 API, a password is the user's name. In the v2 API, a 2 follows.
const USERS: [&str; 4] = ["plain", "reader", "writer", "root"];
const FLAGS: [&str; 1] = ["--enable-pprof"];

/// The header line for a password.
fn basic(user: &str, password: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("{user}:{password}")))
}

fn send(client: &mut Client, request: &str, headers: &str, body: &str) -> HttpResponse {
    client.send(format!(
        "{request} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    ));
    client.receive()
}

fn get(instance: &Instance, path: &str, headers: &str) -> HttpResponse {
    send(&mut instance.connect(), &format!("GET {path}"), headers, "")
}

/// A member with the same users and keys in both APIs.
struct Member {
    instance: Instance,
    server: Server,
    grpc: GrpcClient,
    /// The APIs that have auth.
    locked: &'static [&'static str],
}

impl Member {
    fn start(flags: &[&str], locked: &'static [&'static str]) -> Self {
        let (instance, server, grpc) = start(&[&FLAGS, flags].concat());
        let member = Self { instance, server, grpc, locked };
        member.grpc.put("/k/a", "of v3");
        assert_eq!(member.instance.request("PUT", "/v2/keys/k/a", "value=of+v2").status, 201);

        member.change_v2("PUT /v2/auth/users/root", &json!({"user": "root", "password": "root2"}));
        for (user, read, write) in
            [("plain", "/none", "/none"), ("reader", "/k/*", "/none"), ("writer", "/none", "/k/*")]
        {
            let role = json!({"role": user, "permissions": {"kv": {"read": [read], "write": [write]}}});
            member.change_v2(&format!("PUT /v2/auth/roles/{user}"), &role);
            let record = json!({"user": user, "password": format!("{user}2"), "roles": [user]});
            member.change_v2(&format!("PUT /v2/auth/users/{user}"), &record);
        }
        let guest = json!({"role": "guest", "permissions": {"kv": {"read": ["/none"], "write": ["/none"]}}});
        member.change_v2("PUT /v2/auth/roles/guest", &guest);

        member.grpc.add_user("plain").expect("a user");
        member.grpc.enable_auth(&[
            ("reader", PermissionType::Read, "/k", "/l"),
            ("writer", PermissionType::Write, "/k", "/l"),
        ]);
        if locked.contains(&"v2") {
            member.change_v2("PUT /v2/auth/enable", &json!({}));
        }
        if !locked.contains(&"v3") {
            member.disable_v3();
        }
        member
    }

    /// Sends a request to the v2 API as root of whichever API has auth.
    fn change_v2(&self, request: &str, body: &Value) {
        let root =
            if request == "PUT /v2/auth/enable" && self.grpc.log_in("root", "root").is_ok() { "root" } else { "root2" };
        let response = send(&mut self.instance.connect(), request, &basic("root", root), &body.to_string());
        assert!(response.status < 300, "{request}: {}", response.text());
    }

    fn disable_v3(&self) {
        let token = self.grpc.log_in("root", "root").expect("a token");
        self.grpc.call_empty::<HeadOnly>(Method::AuthDisable, &[("token", &token)]).expect("no auth");
    }

    /// Every kind of login: its header lines, and its API and user if it is valid.
    fn logins(&self) -> Vec<(String, Option<(&'static str, &'static str)>)> {
        let mut logins = vec![(String::new(), None), (basic("root", "wrong"), None), (basic("nobody", "root"), None)];
        logins.push(("Grpc-Metadata-Token: wrong.1\r\n".to_owned(), None));
        for user in USERS {
            logins.push((basic(user, &format!("{user}2")), Some(("v2", user))));
            logins.push((basic(user, user), Some(("v3", user))));
            if self.locked.contains(&"v3") {
                let token = self.grpc.log_in(user, user).expect("a token");
                logins.push((format!("Authorization: Bearer {token}\r\n"), Some(("v3", user))));
                logins.push((format!("Grpc-Metadata-Token: {token}\r\n"), Some(("v3", user))));
            }
        }
        logins
    }

    /// Whether a login has what a row of the manual requires in an API.
    fn allows(&self, (api, requires): (&str, &str), login: Option<(&str, &str)>) -> bool {
        let users: &[&str] = match requires {
            "nothing" => return true,
            "read access" => &["reader", "root"],
            "write access" => &["writer", "root"],
            "root" => &["root"],
            other => panic!("an unknown requirement: {other:?}"),
        };
        let apis: Vec<_> = self.locked.iter().filter(|locked| api == "both" || api == **locked).collect();
        apis.is_empty() || login.is_some_and(|(api, user)| apis.contains(&&api) && users.contains(&user))
    }

    fn start_proxy(&self) -> (Instance, Server) {
        let cluster = format!("--initial-cluster=x={}", self.instance.peer_url);
        let proxy = Instance::with_flags(&["--proxy=on", "--proxy-dial-timeout=30000", &cluster]);
        let server = proxy.spawn();
        server.wait_for_log("v2 proxy started listening");
        wait_until("the proxy to find the member", || get(&proxy, "/version", "").status == 200);
        (proxy, server)
    }
}

/// The requests in the table of routes, each with its API and requirement.
fn routes() -> Vec<(String, String, String)> {
    let mut routes = Vec::new();
    for row in rows("Routes") {
        for request in codes(&row[0]) {
            let request =
                request.replace("/KEY", "KEY").replace("KEY", "/k/a").replace("ID", "1").replace("NAME", "none");
            routes.push((request, row[1].clone(), row[2].clone()));
        }
    }
    routes
}

fn check_routes(locked: &'static [&'static str]) {
    let member = Member::start(&[], locked);
    let (proxy, _proxy) = member.start_proxy();

    let mut failures = Vec::new();
    for (headers, login) in member.logins() {
        for (way, instance) in [("directly", &member.instance), ("through a proxy", &proxy)] {
            let mut client = instance.connect();
            for (request, api, requires) in routes() {
                let response = send(&mut client, &request, &headers, "");
                let text = response.text();
                let is_denied = matches!(response.status, 401 | 403) || refusal(&text).is_some();
                if is_denied == member.allows((&api, &requires), login) {
                    failures.push(format!("{request} {way} with {headers:?} {login:?}: {} {text}", response.status));
                }

                match (request.as_str(), response.status) {
                    ("PUT /v2/auth/enable", 200) => member.change_v2("DELETE /v2/auth/enable", &json!({})),
                    ("DELETE /v2/auth/enable", 200) => member.change_v2("PUT /v2/auth/enable", &json!({})),
                    _ => {}
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn routes_follow_the_manual_if_only_v2_has_auth() {
    check_routes(&["v2"]);
}

#[test]
fn routes_follow_the_manual_if_only_v3_has_auth() {
    check_routes(&["v3"]);
}

#[test]
fn routes_follow_the_manual_if_both_apis_have_auth() {
    check_routes(&["v2", "v3"]);
}

#[test]
fn the_console_learns_the_permissions_of_each_login() {
    let member = Member::start(&[], &["v2", "v3"]);
    for (headers, login) in member.logins() {
        for (api, keys) in ["v2", "v3"].into_iter().flat_map(|api| [(api, "/k/a"), (api, "/k/&prefix=true")]) {
            let found =
                get(&member.instance, &format!("/ui/permissions?api={}&key={keys}", &api[1..]), &headers).json();
            let expected = ["write access", "read access"].map(|access| member.allows((api, access), login));
            assert_eq!([found["write"] == true, found["history"] == true], expected, "{api} {keys} {login:?}");
        }

        if !headers.contains("Basic") {
            let range = json!({"key": STANDARD.encode("/k/a")}).to_string();
            let response = send(&mut member.instance.connect(), "POST /ui/v3/kv/range", &headers, &range);
            assert_eq!(response.status == 200, member.allows(("v3", "read access"), login), "{headers}");
        }
    }
}

#[test]
fn the_manual_has_a_row_for_every_route() {
    /// A new route doesn't compile until it has a number here, and then fails the test until it has a row.
    fn number(route: &Route<'_>) -> Option<usize> {
        Some(match route {
            Route::Keys(_) => 0,
            Route::Members => 1,
            Route::MembersLeader => 2,
            Route::Member(_) => 3,
            Route::Machines => 4,
            Route::StatsSelf => 5,
            Route::StatsStore => 6,
            Route::StatsLeader => 7,
            Route::AuthEnable => 8,
            Route::AuthUsers => 9,
            Route::AuthUser(_) => 10,
            Route::AuthRoles => 11,
            Route::AuthRole(_) => 12,
            Route::Version => 13,
            Route::Health => 14,
            Route::Livez(_) => 15,
            Route::Readyz(_) => 16,
            Route::Metrics => 17,
            Route::Pprof(_) => 18,
            Route::DebugVars => 19,
            Route::History => 20,
            Route::PastKeys => 21,
            Route::LocalLog => 22,
            Route::Console(path) => match ConsolePath::of(path) {
                ConsolePath::File => 23,
                ConsolePath::Apis => 24,
                ConsolePath::List => 25,
                ConsolePath::Value => 26,
                ConsolePath::Metrics => 27,
                ConsolePath::Vars => 28,
                ConsolePath::Learners => 29,
            },
            Route::Takeover => 30,
            // Calls have their own table, and the others aren't routes of a client URL.
            Route::Gateway(_) | Route::PeerMembers | Route::Redirect(_) | Route::NotFound | Route::BadTarget => {
                return None;
            }
        })
    }

    let of_request = |(request, ..): &(String, String, String)| {
        let target = request.split_once(' ').expect("a method and a target").1;
        number(&router::route(target.as_bytes(), &mut Vec::new()).route)
            .unwrap_or_else(|| panic!("{request} is no route"))
    };
    assert_eq!(routes().iter().map(of_request).collect::<BTreeSet<_>>(), (0..31).collect());
}

#[test]
fn calls_that_affect_both_apis_need_root_of_v2_if_only_that_has_auth() {
    let member = Member::start(&[], &["v2"]);
    for (user, password) in [("root", "root"), ("root", "wrong"), ("reader", "reader2")] {
        let refusal = member.grpc.log_in(user, password).expect_err("no token");
        assert_eq!(refusal.message, "etcdserver: authentication is not enabled", "{user}:{password}");
    }
    let root = member.grpc.log_in("root", "root2").expect("a token for root of the v2 API");
    let other = format!("Basic {}", STANDARD.encode("reader:reader2"));

    for (name, requires) in &calls() {
        let is_shared = requires == "root of either API";
        if name.contains("Observe") {
            // Without a leader of the election, the call has no response.
            continue;
        }
        for (token, expected) in
            [("", "user name is empty"), (&other, "permission denied"), ("wrong.1", "permission denied")]
        {
            let (method, request) = request(name, &format!("{}{}", name.trim_matches('`'), token.len()));
            let response = call_over_grpc(&member.grpc, method, token, &request);
            assert_eq!(refusal(&response), is_shared.then_some(expected), "{name} with {token:?}: {response}");
        }
        if is_shared {
            let (method, request) = request(name, "");
            let path = json_route(method).expect("a route");
            let response = send(&mut member.instance.connect(), &format!("POST {path}"), "", &request.to_string());
            assert_eq!(refusal(&response.text()), Some("user name is empty"), "{name} in JSON");

            assert_eq!(refusal(&call_over_grpc(&member.grpc, method, &root, &request)), None, "{name} by root");
            if method == Method::AuthEnable {
                member.disable_v3();
            }
        }
    }
}

#[test]
fn the_log_warns_while_only_one_api_has_auth() {
    let member = Member::start(&[], &["v3"]);
    member.server.wait_for_log("only the v3 API has auth, so the v2 API is open");

    member.change_v2("PUT /v2/auth/enable", &json!({}));
    member.disable_v3();
    member.server.wait_for_log("only the v2 API has auth, so the v3 API is open");
}

#[test]
fn a_member_without_the_v2_api_shows_nothing_of_it_and_keeps_its_keys() {
    let Member { mut instance, server, grpc, .. } = Member::start(&[], &["v2", "v3"]);
    server.kill();
    drop(grpc);
    instance.flags.push("--enable-v2=false".to_owned());
    let server = instance.start();

    let (v2_root, v3_root) = (basic("root", "root2"), basic("root", "root"));
    for (request, ..) in routes().iter().filter(|(request, ..)| request.contains(" /v2/")) {
        let response = send(&mut instance.connect(), request, &v2_root, "");
        assert_eq!((response.status, response.text().as_str()), (404, "404 page not found\n"), "{request}");
    }
    for path in ["/history?api=2&key=/k/a", "/history/at?api=2&key=/k/a&at=1s", "/ui/ls?path=/k", "/ui/value?path=/k/a"]
    {
        assert_eq!(get(&instance, path, &v2_root).status, 404, "{path}");
    }
    let history = get(&instance, "/history?key=/k/a", &v3_root).text();
    assert!(history.contains("of v3") && !history.contains("of v2"), "{history}");
    assert_eq!([&v2_root, &v3_root].map(|root| get(&instance, "/debug/vars", root).status), [401, 200]);
    assert!(
        !server.stderr().contains("API is open") && !server.stderr().contains("has no effect"),
        "{}",
        server.stderr()
    );

    server.kill();
    instance.flags.pop();
    let server = instance.spawn();
    server.wait_for_log("ready to serve");
    assert_eq!(get(&instance, "/v2/keys/k/a", &v2_root).json()["node"]["value"], "of v2");
}

#[test]
fn the_key_history_can_be_limited_to_root_or_turned_off() {
    let paths = ["/history?key=/k/a", "/history/at?key=/k/a&at=0s"];
    for locked in [&["v2"][..], &["v3"], &["v2", "v3"]] {
        let member = Member::start(&["--ringd-key-history=root"], locked);
        for (headers, login) in member.logins() {
            for path in paths {
                let text = get(&member.instance, path, &headers).text();
                let is_root = member.allows(("both", "root"), login);
                assert_eq!(text.contains("of v"), is_root, "{path} with {login:?} in {locked:?}: {text}");
            }
        }
    }

    let member = Member::start(&["--ringd-key-history=off"], &["v3"]);
    for path in paths {
        let response = get(&member.instance, path, &basic("root", "root"));
        assert!(response.status == 404 && response.text().contains("--ringd-key-history=off"), "{}", response.text());
    }
}

#[test]
fn an_idle_search_that_follows_changes_ends_with_its_permission() {
    let member = Member::start(&[], &["v2", "v3"]);
    let follow = |api: u8, headers: &str| {
        let mut client = member.instance.connect();
        client
            .send(format!("GET /history?api={api}&key=/k/a&follow=true HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"));
        let head = client.receive_head().expect("a response");
        assert_eq!(head.status, 200);
        move || {
            let mut body = Vec::new();
            client.receive_body(&head, |part| body.extend_from_slice(part)).expect("the response ends");
            assert!(String::from_utf8_lossy(&body).contains("the permission to read these keys has ended"), "v{api}");
        }
    };
    let [root, reader] = ["root", "reader"].map(|user| member.grpc.log_in(user, user).expect("a token"));
    let (mut end_of_v2, mut end_of_v3) =
        (follow(2, &basic("reader", "reader2")), follow(3, &format!("Authorization: {reader}\r\n")));

    member.change_v2("PUT /v2/auth/users/reader", &json!({"user": "reader", "revoke": ["reader"]}));
    end_of_v2();
    let request = AuthUserRevokeRoleRequest { name: "reader".to_owned(), role: "reader".to_owned() };
    member.grpc.call_with(&[("token", &root)], &request).expect("a change");
    end_of_v3();
}

#[test]
fn only_listed_origins_can_read_the_history_and_the_data_of_the_console() {
    let origin = "https://page.example";
    for (cors, for_etcd, for_ringd) in
        [("*", Some("*"), None), ("https://page.example:443", Some(origin), Some(origin))]
    {
        let flag = format!("--cors={cors}");
        let member = Member::start(&[&flag], &[]);
        let cluster = format!("--initial-cluster=x={}", member.instance.peer_url);
        let proxy = Instance::with_flags(&["--proxy=on", "--proxy-dial-timeout=30000", &cluster, &flag]);
        let server = proxy.spawn();
        server.wait_for_log("v2 proxy started listening");

        for instance in [&member.instance, &proxy] {
            let allowed = |request: &str| {
                let response = send(&mut instance.connect(), request, &format!("Origin: {origin}\r\n"), "");
                response.header("access-control-allow-origin").map(str::to_owned)
            };
            assert_eq!(allowed("GET /v2/keys/k/a").as_deref(), for_etcd, "{cors}");
            for path in [
                "/history?key=/k/a",
                "/%68istory?key=",
                "/history/at",
                "/ui/ls?path=/none",
                "/ui/value?path=/k/a",
                "/takeover",
            ] {
                for method in ["GET", "OPTIONS", "DELETE"] {
                    assert_eq!(
                        allowed(&format!("{method} {path}")).as_deref(),
                        for_ringd,
                        "{method} {path} with {cors}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_peer_url_shows_neither_the_command_line_nor_key_prefixes() {
    let (instance, _server, grpc) = start(&[]);
    wait_until("a sampled request", || {
        grpc.put("/hot/key", "");
        get(&instance, "/debug/vars", "").text().contains("/hot")
    });

    let of_peer = |query: &str| {
        let mut client = Client::open(instance.peer_port).expect("a connection");
        client.request("GET", &format!("/debug/vars{query}"), "").text()
    };
    let text = of_peer("");
    assert!(text.contains("raft.status") && !text.contains("/hot") && !text.contains("data-dir"), "{text}");
    let members = get(&instance, "/v2/members", "");
    let for_members = of_peer(&format!("?cluster={}", members.header("x-etcd-cluster-id").expect("an ID")));
    assert!(for_members.contains("/hot") && !for_members.contains("data-dir"), "{for_members}");
}
