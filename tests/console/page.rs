//! The web console at `/ui/` in a real browser, and its protective headers and host names.

use std::collections::BTreeMap;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::transport::repeat;
use ringd_testkit::{HttpResponse, Instance, Server, build_program, free_port, wait_until, without_settings};
use serde_json::json;

use super::browser::Browser;
use super::common::{add_users, call, console_url, fill, log_in, open_all_views, put, start_cluster};
use super::common::{select, select_newest};

/// Sends a request with these header lines.
fn send(instance: &Instance, request: &str, headers: &str) -> HttpResponse {
    let mut client = instance.connect();
    client.send(format!("{request} HTTP/1.1\r\n{headers}\r\n"));
    client.receive()
}

#[test]
fn an_empty_cluster_has_all_views() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let url = console_url(&instance);
    open_all_views(&mut browser, &url);
    browser.wait_for_text("1 member, tolerates no failure");
    browser.open(&format!("{url}#/keys?api=2"));
    browser.wait_for_text("There are no keys here yet.");
    browser.assert_clean(&instance.server_url());
}

#[test]
fn a_large_prefix_can_be_browsed_and_searched() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    fill(&mut client, "/many/", 10_000);
    client.request("PUT", "/v2/keys/dir/sub/key", "value=1");
    let url = console_url(&instance);
    open_all_views(&mut browser, &url);
    browser.open(&format!("{url}#/overview"));
    browser.wait_for_text("10,000 keys with");
    // Navigates from the list of directories to a value with only the keyboard.
    browser.open(&format!("{url}#/keys"));
    browser.wait_for("document.activeElement.closest('.list')");
    browser.press("Enter");
    browser.wait_for("document.querySelectorAll('.list li').length === 200 && document.activeElement.closest('.list')");
    browser.press("ArrowDown");
    browser.press("Enter");
    browser.wait_for("document.querySelector('.value pre')?.innerText === 'value 1'");
    browser.evaluate("history.back()");
    browser.click("Next 200");
    browser.wait_for_text("000399");
    browser.fill("input[type=search]", "9999");
    browser.press("Enter");
    browser.wait_for("document.querySelectorAll('.list li').length === 1");
    browser.click("All keys");
    browser.click("v2 API");
    browser.click("dir/");
    browser.click("sub/");
    browser.click("/dir/sub/key");
    browser.wait_for("document.querySelector('.value pre')?.innerText === '1'");
    browser.assert_clean(&instance.server_url());
}

#[test]
fn the_login_lasts_as_long_as_the_tab_and_uses_no_cookies() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    put(&mut client, "/secret", b"of root");
    add_users(&mut client, &["root"], &[]);
    let url = console_url(&instance);
    open_all_views(&mut browser, &url);
    browser.open(&format!("{url}#/keys?api=3"));
    browser.wait_for_text("Log in");
    browser.wait_for_text("Only the v3 API has auth, so the v2 API is open");
    assert_eq!(browser.evaluate("document.body.innerText.includes('secret')"), false);
    browser.assert_clean(&instance.server_url());
    browser.click("Log in");
    browser.fill("input[name=user]", "root");
    browser.fill("input[name=password]", "wrong");
    browser.press("Enter");
    browser.wait_for_text("The user name or the password is wrong.");
    // The browser itself reports the response to the wrong password.
    assert!(browser.errors.iter().all(|error| error.contains("/v3/auth/authenticate")), "{:?}", browser.errors);
    browser.errors.clear();
    browser.fill("input[name=password]", "root");
    browser.press("Enter");
    browser.click("/secret");
    browser.wait_for_text("of root");
    browser.reload();
    browser.wait_for_text("of root");
    assert_eq!(browser.evaluate("document.cookie + Object.keys(localStorage)"), "");
    assert_eq!(browser.call("Network.getCookies", json!({}))["cookies"], json!([]));
    browser.click("Log out");
    browser.wait_for("!document.body.innerText.includes('of root')");
    browser.assert_clean(&instance.server_url());
}

#[test]
fn a_request_during_a_login_does_not_use_the_unchecked_password() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    add_users(&mut instance.connect(), &["root"], &[]);
    browser.open(&console_url(&instance));
    browser.wait_for_text("Log in");

    let both = "[api.logIn('root', 'wrong'), api.list(3, '/').catch(error => error.message)]";
    let messages = browser.evaluate(&format!("import('/ui/api.js').then(api => Promise.all({both}))"));
    assert_eq!(messages, json!(["The user name or the password is wrong.", "The v3 API requires a login"]));
}

#[test]
fn the_password_of_root_is_checked_if_only_the_v2_api_has_auth() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    assert_eq!(client.request("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"root"}"#).status, 201);
    assert_eq!(client.request("PUT", "/v2/auth/enable", "").status, 200);
    browser.open(&console_url(&instance));
    browser.wait_for_text("Log in");

    let mut problem_with =
        |password| browser.evaluate(&format!("import('/ui/api.js').then(api => api.logIn('root', '{password}'))"));
    assert_eq!(problem_with("wrong"), "The user name or the password is wrong.");
    assert_eq!(problem_with("root"), json!(null));
}

#[test]
fn a_failed_member_is_named() {
    let mut browser = Browser::start();
    let mut cluster = start_cluster(["one", "two", "three"]);
    cluster.move_leader(0);
    let url = console_url(&cluster.nodes[0]);
    browser.open(&url);
    browser.wait_for_text("3 members, tolerates 1 failure");
    browser.wait_for("document.querySelectorAll('td.leader').length === 1");
    assert_eq!(browser.evaluate("document.querySelectorAll('td.follower').length"), 2);
    cluster.kill(2);
    browser.wait_for_text("Member three does not answer");
    browser.wait_for_text("3 members, tolerates no failure");
    open_all_views(&mut browser, &url);
    browser.assert_clean(&cluster.nodes[0].server_url());
}

#[test]
fn a_member_with_a_frozen_disk_names_itself_and_the_cause() {
    const NAME: &str = r#"<b>"a"} 1"#;
    let mut browser = Browser::start();
    let mut cluster = Cluster::new(3, &[]).with_elections().on_loop_disks();
    NAME.clone_into(&mut cluster.nodes[0].name);
    let cluster = cluster.started();

    let _frozen = cluster.nodes[0].freeze();
    cluster.grpc(1).put("key", "missed");
    cluster.wait_for_log(0, "this member moves its clients");

    browser.open(&console_url(&cluster.nodes[0]));
    browser.wait_for_text(&format!("Member {NAME} is slow because of its disk, and moves its clients"));
}

#[test]
fn an_unreachable_learner_is_no_voter() {
    let mut browser = Browser::start();
    let (instance, learner) = (Instance::new(), Instance::new());
    let _server = instance.start();
    let added = json!({"peerURLs": [learner.peer_url], "isLearner": true});
    call(&mut instance.connect(), "cluster/member/add", &added);
    let url = console_url(&instance);
    browser.open(&url);
    browser.wait_for_text("2 members, tolerates no failure");
    browser.wait_for_text("does not answer");
    let summary =
        "import('/ui/cluster.js').then(({ members }) => [...members.values()].filter(one => one.isLearner).length)";
    assert_eq!(browser.evaluate(summary), 1);
    browser.assert_clean(&instance.server_url());
}

#[test]
fn the_overview_has_the_figures_of_top() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    fill(&mut client, "/jobs/", 100);
    client.request("PUT", "/v2/keys/dir/key", "value=1");
    browser.open(&console_url(&instance));
    browser.wait_for("document.querySelectorAll('.members tbody td').length > 0");
    let mut command = without_settings(Command::new(build_program("ringctl")));
    let output = command.args(["--endpoints", &instance.client_url(), "top", "--once"]).output().expect("ringctl runs");
    let top = String::from_utf8(output.stdout).expect("a text");
    let state = browser.evaluate("document.querySelector('#status').innerText");
    // The console says nothing about snapshots, which readers take for backups.
    assert_eq!(top.replace("; no snapshot since the start", "").lines().last(), state.as_str(), "{top}");
    // The cells of `ringctl top` by the titles of their columns.
    let mut lines = top.lines().skip(2).map(|line| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()));
    let (titles, cells) = (lines.next().expect("titles"), lines.next().expect("a member"));
    let figures: BTreeMap<&str, &str> = titles.zip(cells).collect();
    for (label, title) in [("Role", "ROLE"), ("Term", "TERM"), ("Behind", "BEHIND"), ("Watchers", "WATCHERS")] {
        let cell = browser.evaluate(&format!("document.querySelector('[data-label={label}]').innerText"));
        assert_eq!(cell, figures[title], "{label}: {top}");
    }
    browser.wait_for_text("/jobs");
    assert!(top.contains("\n/jobs  "), "{top}");
    browser.wait_for("/Log\\s+[\\d.]+ MiB[^]* are free/.test(document.querySelector('.disk').innerText)");
    browser.assert_clean(&instance.server_url());
}

#[test]
fn unusual_values_are_shown_safely_and_copied_completely() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let markup = "<img src=x onerror=\"document.title='run'\">";
    let long: String = (0..150_000).map(|number| format!("{number:06}\n")).collect();
    let binary: Vec<u8> = (0..=255).collect();
    for (key, value) in [
        (markup, markup.as_bytes()),
        ("control", b"a\0b\x1b[31mc\xe2\x80\xaed\r\n"),
        ("binary", &binary),
        ("long", long.as_bytes()),
        ("json", br#"{"n":12345678901234567890,"t":"a, b: {"}"#),
    ] {
        put(&mut client, key, value);
    }
    let encoded: String = binary.iter().map(|byte| format!("%{byte:02x}")).collect();
    client.request("PUT", "/v2/keys/binary", &format!("value={encoded}"));
    let origin = instance.server_url();
    let permissions = json!({"origin": origin, "permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]});
    browser.call("Browser.grantPermissions", permissions);
    let url = console_url(&instance);
    browser.open(&format!("{url}#/keys?api=3"));
    let mut copy = |name: &str, shown: &str| {
        browser.click(name);
        browser.wait_for(&format!("document.querySelector('.value pre')?.innerText.includes({})", json!(shown)));
        browser.click("Copy");
        browser.wait_for("/Copied/.test(document.querySelector('.value .note').innerText)");
        let copied = browser.evaluate("navigator.clipboard.readText()");
        browser.evaluate("document.querySelector('.value .note').innerText = ''");
        copied
    };
    assert_eq!(copy("control", r"a\x00b\x1b[31mc\u202ed\x0d"), "a\0b\u{1b}[31mc\u{202e}d\r\n");
    assert_eq!(copy("binary", "000000  00 01 02 03"), STANDARD.encode(&binary));
    assert!(copy("long", "000001") == long.as_str(), "the copy differs");
    assert_eq!(copy("json", "\"n\": 12345678901234567890,"), r#"{"n":12345678901234567890,"t":"a, b: {"}"#);
    assert_eq!(copy(markup, markup), markup);
    assert_ne!(browser.evaluate("document.title"), "run");
    browser.open(&format!("{url}#/keys?api=2&key=/binary"));
    browser.wait_for_text("0000f0  f0 f1 f2 f3");
    browser.assert_clean(&origin);
}

#[test]
fn an_edit_never_replaces_a_concurrent_change() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let url = console_url(&instance);
    for api in [2, 3] {
        let mut write = |value: &str| match api {
            2 => drop(client.request("PUT", "/v2/keys/shared", &format!("value={value}"))),
            _ => put(&mut client, "/shared", value.as_bytes()),
        };
        write("first");
        browser.open(&format!("{url}#/keys?api={api}&key=/shared"));
        browser.click("Edit");
        write("theirs");
        browser.fill("textarea", "mine");
        browser.click("Save");
        browser.wait_for_text("someone else has changed this key");
        browser.wait_for("document.querySelector('.diff del').innerText.includes('theirs')");
        write("theirs again");
        browser.click("Store my value anyway");
        browser.wait_for("document.querySelector('.diff del')?.innerText.includes('theirs again')");
        browser.click("Store my value anyway");
        browser.wait_for("document.querySelector('.value pre')?.innerText === 'mine'");
        browser.click("Delete…");
        write("theirs");
        browser.click("Delete");
        browser.wait_for_text("Not deleted: the key has changed");
        browser.click("Cancel");
        browser.reload();
        browser.click("Delete…");
        browser.click("Delete");
        browser.wait_for("location.hash.endsWith('path=/')");
    }
    // The browser itself reports the failed conditions of the v2 API, which have status 412.
    assert!(browser.errors.iter().all(|error| error.contains("412")), "{:?}", browser.errors);
}

#[test]
fn prefixes_can_be_copied_and_deleted() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let url = console_url(&instance);
    fill(&mut client, "/from/a/", 250);
    for number in 0..20 {
        client.request("PUT", &format!("/v2/keys/from/a/{number}"), "value=1");
    }
    for (api, count) in [(3, 250), (2, 20)] {
        browser.open(&format!("{url}#/keys?api={api}&path=/from/"));
        browser.click("Copy all…");
        browser.wait_for_text(&format!("{count} keys. Existing keys are never replaced"));
        browser.fill("input[name=to]", "/to/");
        browser.click("Copy all");
        browser.wait_for("location.hash.endsWith('path=/to/')");
        browser.open(&format!("{url}#/keys?api={api}&path=/from/"));
        browser.click("Delete all…");
        browser.wait_for_text(&format!("This deletes {count} keys"));
        browser.click("Delete all");
        browser.wait_for("!document.querySelector('dialog')");
        for (path, expected) in [("/from", 0), ("/to", count)] {
            let request = format!("GET /ui/ls?api={api}&kind=all&limit=1000&path={path}");
            let response = send(&instance, &request, "Host: localhost\r\n");
            let body = if response.status == 404 { json!({"entries": []}) } else { response.json() };
            let entries = body["entries"].as_array().expect("a list");
            assert_eq!(entries.iter().filter(|entry| entry["dir"] != true).count(), expected, "{path} of v{api}");
        }
    }
    // Now the prefix has no keys, which isn't an error.
    browser.open(&format!("{url}#/keys?api=3&path=/from/"));
    browser.click("Delete all…");
    browser.wait_for_text("This deletes 0 keys");
    browser.click("Delete all");
    browser.wait_for("!document.querySelector('dialog')");
    // The deletions of one transaction share a line in the timeline. A click lists them.
    browser.open(&format!("{url}#/timeline?api=3&key=/from/&prefix=1&single=1"));
    browser.wait_for_text("and 199 other keys deleted");
    browser.evaluate("document.querySelector('summary.line').click()");
    browser.wait_for(
        "[...document.querySelectorAll('button.line')].filter(line => line.checkVisibility()).length === 200",
    );
    browser.assert_clean(&instance.server_url());
}

#[test]
fn the_console_works_without_the_v2_api() {
    let mut browser = Browser::start();
    let instance = Instance::with_flags(&["--enable-v2=false", "--cors=self"]);
    let _server = instance.start();
    let mut client = instance.connect();
    put(&mut client, "/secret", b"of root");
    let url = console_url(&instance);
    open_all_views(&mut browser, &url);
    browser.wait_for_text("1 member");

    add_users(&mut client, &["root"], &[]);
    browser.wait_for_text("The v3 API requires a login");
    browser.open(&format!("{url}#/keys"));
    log_in(&mut browser, "root");
    browser.click("/secret");
    browser.wait_for_text("of root");
    browser.wait_for_text("1 member");
    assert_eq!(browser.evaluate("document.body.innerText.includes('v2 API')"), false);
    browser.assert_clean(&instance.server_url());
}

#[test]
fn only_browsers_are_redirected_to_the_console() {
    let instance = Instance::new();
    let _server = instance.start();
    let browser = "Host: localhost\r\nAccept: text/html,*/*;q=0.8\r\n";
    let response = send(&instance, "GET /", browser);
    assert_eq!((response.status, response.header("location")), (307, Some("/ui/")));
    for (request, headers) in
        [("GET /", "Host: localhost\r\nAccept: */*\r\n"), ("POST /", browser), ("GET /ui/x", browser)]
    {
        let response = send(&instance, request, headers);
        assert_eq!((response.status, response.text()), (404, "404 page not found\n".to_owned()), "{request}");
    }
    let disabled = Instance::with_flags(&["--ringd-ui=false"]);
    let _server = disabled.start();
    for path in ["/", "/ui/", "/ui/ls"] {
        assert_eq!(send(&disabled, &format!("GET {path}"), browser).status, 404, "{path}");
    }
}

#[test]
fn the_console_has_protective_headers_and_needs_a_known_host_name() {
    let instance = Instance::new();
    let _server = instance.start();
    for path in ["/ui/", "/ui/app.js", "/ui/ls?api=3", "/ui/ls"] {
        let headers = "Host: 127.0.0.1:2379\r\nOrigin: http://evil.example\r\n";
        let response = send(&instance, &format!("GET {path}"), headers);
        assert_eq!(response.status, 200, "{path}");
        let policy = response.header("content-security-policy").expect("a policy");
        assert!(
            policy.starts_with(
                "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; \
                 frame-ancestors 'none'"
            ),
            "{policy}"
        );
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(response.header("referrer-policy"), Some("no-referrer"));
        assert_eq!(response.header("access-control-allow-origin"), None, "other pages can't read {path}");
    }
    for (host, status) in [("localhost", 200), ("[::1]:2379", 200), ("evil.example", 421)] {
        let response = send(&instance, "GET /ui/ls", &format!("Host: {host}\r\n"));
        assert_eq!(response.status, status, "{host}: {}", response.text());
        assert_eq!(send(&instance, "GET /v2/keys/", &format!("Host: {host}\r\n")).status, 200, "{host}");
    }
    let open = Instance::with_flags(&["--host-whitelist", "*"]);
    let _server = open.start();
    assert_eq!(send(&open, "GET /ui/", "Host: console.example\r\n").status, 200);
}

#[test]
fn an_earlier_value_can_be_restored() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let long = "earlier ".repeat(100);
    put(&mut client, "/restored", long.as_bytes());
    call(&mut client, "kv/deleterange", &json!({"key": STANDARD.encode("/restored")}));
    client.request("PUT", "/v2/keys/restored", "value=earlier");
    client.request("PUT", "/v2/keys/restored", "value=later");
    let url = console_url(&instance);
    for (api, verb, value) in [(3, "deleted", long.as_str()), (2, "written", "earlier")] {
        browser.open(&format!("{url}#/timeline?key=/restored&api={api}"));
        select_newest(&mut browser);
        browser.wait_for(&format!("document.querySelector('.details h2')?.innerText.endsWith('was {verb}')"));
        browser.click("Undo…");
        browser.click("Restore 1 key");
        browser.wait_for_text("Restored 1 key.");
        browser.open(&format!("{url}#/keys?key=/restored&api={api}"));
        browser.wait_for(&format!("document.querySelector('.value pre')?.innerText === {}", json!(value)));
    }
    browser.assert_clean(&instance.server_url());
}

#[test]
fn the_console_works_over_tls() {
    // Browsers use HTTP/2 with TLS.
    repeat(
        "tls",
        &[
            "console::page::the_login_lasts_as_long_as_the_tab_and_uses_no_cookies",
            "console::page::events_are_shown_as_they_happen",
        ],
    );
}

#[test]
fn events_are_shown_as_they_happen() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    browser.open(&format!("{}#/events?key=/a/", console_url(&instance)));
    browser.wait_for_text("Waiting for changes");
    wait_until("both watches", || {
        ["etcd_debugging_mvcc_watcher_total", "etcd_debugging_store_watchers"].map(|name| instance.metric(name))
            == [1.0; 2]
    });
    let mut client = instance.connect();
    put(&mut client, "/a/v3", b"<b>new</b>");
    put(&mut client, "/b/other", b"1");
    client.request("PUT", "/v2/keys/a/v2", "value=second");
    client.request("DELETE", "/v2/keys/a/v2", "");
    browser.wait_for("document.querySelectorAll('.events tbody tr').length === 3");
    let rows = browser.evaluate("document.querySelector('.events tbody').innerText");
    let rows = rows.as_str().expect("a text");
    assert!(rows.contains("<b>new</b>") && rows.contains("second") && rows.contains("delete"), "{rows}");
    assert!(!rows.contains("other"), "{rows}");
    browser.assert_clean(&instance.server_url());
}

/// One of three users deletes a key through a load balancer. Another one finds out who it was, when and with which program, and
/// restores the key, in the browser and with `ringctl`. The third one sees nothing.
#[test]
fn a_deletion_through_a_load_balancer_is_explained_and_undone() {
    let mut browser = Browser::start();
    let cluster = start_cluster(["one", "two", "three"]);
    let members = &cluster.nodes;
    let mut client = members[0].connect();
    put(&mut client, "/shop/db", b"10.0.0.7:5432");
    add_users(&mut client, &["root", "ann", "bob"], &["eve"]);
    let balancer = format!("127.0.0.1:{}", free_port());
    let endpoints = [0, 1, 2].map(|member| members[member].address().to_string()).join(",");
    let mut command = without_settings(Command::new(env!("CARGO_BIN_EXE_ringd")));
    command.args(["gateway", "start", "--listen-addr", &balancer, "--endpoints", &endpoints]);
    let gateway = Server::spawn(command);
    gateway.wait_for_log("ready to proxy client requests to");
    let program = build_program("ringctl");
    let ringctl = |user: &str, args: &[&str]| {
        let mut command = without_settings(Command::new(&program));
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &balancer, "--user", &format!("{user}:{user}")])
            .args(args);
        let output = command.output().expect("ringctl runs");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let version = format!("ringctl/{}", env!("CARGO_PKG_VERSION"));

    // In the browser.
    assert_eq!(ringctl("bob", &["del", "/shop/db"]), (true, "1\n".to_owned()));
    let origin = format!("http://{balancer}");
    let timeline = format!("{origin}/ui/#/timeline?key=/shop/&prefix=1");
    browser.open(&timeline);
    log_in(&mut browser, "ann");
    select(&mut browser, "deleted");
    browser.wait_for_text("/shop/db was deleted");
    for text in ["second", "user bob", "address 127.0.0.1", &version, "10.0.0.7:5432"] {
        browser.wait_for_text(text);
    }
    browser.click("Undo…");
    browser.click("Restore 1 key");
    browser.wait_for_text("Restored 1 key.");
    browser.open(&format!("{origin}/ui/#/keys?api=3&key=/shop/db"));
    browser.wait_for("document.querySelector('.value pre')?.innerText === '10.0.0.7:5432'");
    browser.wait_for_text("3 members, tolerates 1 failure");
    browser.assert_clean(&origin);

    // With ringctl.
    assert_eq!(ringctl("bob", &["del", "/shop/db"]), (true, "1\n".to_owned()));
    let (_, log) = ringctl("ann", &["log", "/shop/db"]);
    let deletion = log.lines().rfind(|line| line.contains("10.0.0.7:5432 → gone")).unwrap_or_else(|| panic!("{log}"));
    assert!(deletion.contains("bob@127.0.0.1") && deletion.contains(&version), "{log}");
    let revision = deletion.split_whitespace().next().and_then(|text| text.strip_prefix("rev:")).expect("a revision");
    let before = format!("rev:{}", revision.parse::<u64>().expect("a number") - 1);
    let (is_restored, output) = ringctl("ann", &["restore", "/shop/db", "--at", &before]);
    assert!(is_restored && output.starts_with(&format!("OK\nState at {before}")), "{output}");
    assert_eq!(ringctl("ann", &["get", "/shop/db"]), (true, "/shop/db\n10.0.0.7:5432\n".to_owned()));

    // Without permission.
    let (is_permitted, log) = ringctl("eve", &["log", "/shop/db"]);
    assert!(!is_permitted && !log.contains("bob") && !log.contains("10.0.0.7"), "{log}");
    browser.click("Log out");
    log_in(&mut browser, "eve");
    for view in ["timeline?key=/shop/&prefix=1&api=3", "keys?api=3&key=/shop/db", "keys?api=3"] {
        browser.open(&format!("{origin}/ui/#/{view}"));
        browser.wait_for("/permission/.test(document.querySelector('main').innerText)");
        let text = browser.evaluate("document.querySelector('main').innerText").to_string();
        assert!(!text.contains("bob") && !text.contains("10.0.0.7"), "{view}: {text}");
    }
}
