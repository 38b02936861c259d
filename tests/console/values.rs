//! How the console shows values and their changes, also to readers, without the gateway and without a quorum.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::recording::{Change, Recording};
use ringd_testkit::{Client, Instance, wait_until};
use serde_json::json;

use super::browser::Browser;
use super::common::{NARROW, add_users, call, console_url, log_in, put, select, select_newest};
use crate::tools::common::ringctl_with;

const WEB: &str = "/registry/deployments/shop/web";
const DB: &str = "/registry/secrets/shop/db";

fn assert_lacks(browser: &mut Browser, texts: &[&str]) {
    let page = browser.evaluate("document.querySelector('main').innerText").to_string();
    assert!(!texts.iter().any(|text| page.contains(text)), "one of {texts:?} is in {page}");
}

/// The steps share a browser, whose start takes longer than they do.
#[test]
fn values_and_changes_are_readable() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    browser.call("Emulation.setTimezoneOverride", json!({"timezoneId": "Asia/Tokyo"}));
    browser.resize(NARROW, false);

    let (mut recording, grpc, url) = (Recording::load(), instance.grpc(), console_url(&instance));
    recording.play(&grpc, "changed");
    for step in [objects_are_yaml_and_compared_whole, secrets_are_hidden_until_requested, filters_select_changes] {
        step(&mut browser, &mut instance.connect(), &url);
    }

    for step in [
        long_keys_and_details_are_in_view,
        invalid_json_and_lost_leases_get_warnings,
        buttons_and_messages_follow_permissions,
    ] {
        step(&mut browser, &mut instance.connect(), &url);
    }
    browser.assert_clean(&instance.server_url());

    // The browser logs the rejected requests of this step.
    a_limited_user_is_led_to_the_permitted_keys(&mut browser, &url);
}

fn a_limited_user_is_led_to_the_permitted_keys(browser: &mut Browser, url: &str) {
    for view in ["overview", "keys?api=3", "timeline"] {
        browser.open(&format!("{url}#/{view}"));
        browser.wait_for(&format!(
            "document.querySelector('h1').innerText.toLowerCase() === '{}'",
            view.replace("?api=3", "")
        ));
        browser.wait_for_text("You may read: /read/ /write/");
        assert_lacks(browser, &["denied"]);
        browser.wait_for(
            "getComputedStyle(document.querySelector('a[href*=\"/read/\"]')).textDecorationLine === 'underline'",
        );
    }
}

fn objects_are_yaml_and_compared_whole(browser: &mut Browser, _: &mut Client, url: &str) {
    browser.open(&format!("{url}#/overview"));
    for text in ["deployments/", "No member that answers has an archive"] {
        browser.wait_for_text(text);
    }

    browser.open(&format!("{url}#/keys?api=3&key={WEB}"));
    browser.wait_for_text("kind: Deployment");
    assert_eq!(browser.evaluate("document.querySelector('.details .main').innerText"), "Earlier changes");
    browser.wait_for_text("\n  name: web\n  namespace: shop\n");
    assert_lacks(browser, &["managedFields:", "f:image", "last-applied", r#"{"apiVersion""#]);
    browser.click("Show managedFields");
    browser.wait_for_text("f:image");
    browser.wait_for_text(r#"{"apiVersion""#);
    browser.click("Hex");
    browser.wait_for_text("6b 38 73 00");

    browser.click("Earlier changes");
    select(browser, "image 1.4 → 1.5");
    browser.wait_for(r"/^-.*image: shop:1.4[^]*^\+.*image: shop:1.5/m.test(document.querySelector('.diff').innerText)");
    for text in ["Deployment shop/web", "Field manager: kubectl-set", "The history reaches back to 2"] {
        browser.wait_for_text(text);
    }
    browser.wait_for_text("--yaml | kubectl apply -f -");
    assert_lacks(browser, &["f:image", "Go back to this value…"]);
    browser.click("Show managedFields");
    browser.wait_for_text("f:image");

    // A time that is shown can be entered, whatever the time zone of the browser is.
    let shown = browser.evaluate("document.querySelector('[role=status] span').innerText");
    browser.click("More filters");
    browser.fill("input[name=from]", shown.as_str().expect("a time"));
    browser.click("Show");
    browser.wait_for("location.hash.includes('from=')");
    browser.wait_for_text("4 changes.");
}

fn secrets_are_hidden_until_requested(browser: &mut Browser, _: &mut Client, url: &str) {
    let reveal = |browser: &mut Browser| {
        browser.wait_for_text("The data of this Secret is hidden.");
        assert_lacks(browser, &["hunter", &STANDARD.encode("hunter"), "Hex", "Edit", "the same"]);
        browser.click("Show the Secret");
        browser.wait_for_text(&STANDARD.encode("hunter3"));
    };

    browser.open(&format!("{url}#/keys?api=3&key={DB}"));
    reveal(browser);
    browser.click("Earlier changes");
    select_newest(browser);
    reveal(browser);
    browser.click("Undo…");
    browser.wait_for("document.querySelector('dialog .diff').innerText.includes('(hidden, changed)')");
    browser.wait_for_text("Nothing to restore.");
    browser.wait_for_text("--yaml --show-secrets |");
    browser.wait_for(&format!(
        "document.querySelector('dialog .command').innerText.startsWith('ringctl restore {DB} --at rev:')"
    ));
}

fn filters_select_changes(browser: &mut Browser, client: &mut Client, url: &str) {
    put(client, "/registry/leases/shop/leader", b"1");
    put(client, "/registry/pods/other/web", b"1");
    browser.open(&format!("{url}#/timeline"));
    browser.wait_for_text("19 changes.");
    assert_lacks(browser, &["Without prefixes"]);
    browser.click("More filters");

    for (name, text, expected) in
        [("exclude", "/registry/deployments/ /registry/secrets/", "13 changes."), ("namespace", "shop", "10 changes.")]
    {
        browser.fill(&format!("input[name={name}]"), text);
        browser.click("Show");
        browser.wait_for_text(expected);
        browser.wait_for_text("Without prefixes");
    }
    for (name, expected) in [("all", "status updated"), ("all", "10 changes."), ("deleted", "1 change.")] {
        browser.evaluate(&format!("document.querySelector('input[name={name}]').click()"));
        browser.click("Show");
        browser.wait_for_text(expected);
    }

    // A key with only routine changes shows them.
    browser.open(&format!("{url}#/timeline?key=/registry/leases/shop/leader"));
    browser.wait_for_text("created 1");
}

fn long_keys_and_details_are_in_view(browser: &mut Browser, client: &mut Client, url: &str) {
    for number in 0..15 {
        put(client, &format!("/long/{}{number}", "x".repeat(300)), b"1");
    }
    for (view, selector) in [("keys?api=3&path=/long/", ".list li span"), ("timeline?key=/long/&prefix=1", ".line b")] {
        browser.open(&format!("{url}#/{view}"));
        browser.wait_for(&format!(
            "[...document.querySelectorAll('{selector}')].some(name => name.innerText.endsWith('x14') && \
             name.scrollWidth <= name.clientWidth && name.getBoundingClientRect().right <= innerWidth)"
        ));
    }

    select_newest(browser);
    browser.wait_for(
        "(box => box.top >= 0 && box.bottom <= innerHeight)(document.querySelector('.diff').getBoundingClientRect())",
    );
}

fn invalid_json_and_lost_leases_get_warnings(browser: &mut Browser, client: &mut Client, url: &str) {
    let (key, value) = (STANDARD.encode("/leader"), STANDARD.encode("[1]"));
    call(client, "lease/grant", &json!({"ID": 255, "TTL": 3600}));
    call(client, "kv/put", &json!({"key": key, "value": value, "lease": 255}));
    browser.open(&format!("{url}#/keys?api=3&key=/leader"));
    browser.click("Edit");
    browser.fill("textarea", "[1,");
    browser.click("Save");
    browser.wait_for_text("the stored value is JSON, but yours is not");
    assert_eq!(call(client, "kv/range", &json!({"key": key}))["kvs"][0]["value"], value);
    browser.click("Store invalid JSON");
    browser.wait_for("document.querySelector('.value pre').innerText === '[1,'");

    call(client, "kv/deleterange", &json!({"key": key}));
    browser.click("Earlier changes");
    select_newest(browser);
    call(client, "lease/revoke", &json!({"ID": 255}));
    browser.click("Undo…");
    browser.wait_for_text("1 key had a lease or a TTL, but will never expire.");
}

fn buttons_and_messages_follow_permissions(browser: &mut Browser, client: &mut Client, url: &str) {
    call(client, "auth/role/add", &json!({"name": "ann"}));
    for (name, kind) in [("read", "READ"), ("write", "READWRITE")] {
        put(client, &format!("/{name}/key"), b"1");
        let [key, end] = ['/', '0'].map(|last| STANDARD.encode(format!("/{name}{last}")));
        call(
            client,
            "auth/role/grant",
            &json!({"name": "ann", "perm": {"permType": kind, "key": key, "range_end": end}}),
        );
    }
    call(client, "auth/user/add", &json!({"name": "ann", "password": "ann"}));
    call(client, "auth/user/grant", &json!({"user": "ann", "role": "ann"}));
    add_users(client, &["root"], &[]);

    // The v2 API is open, so the search itself succeeds.
    browser.open(&format!("{url}#/timeline?key={DB}"));
    log_in(browser, "ann");
    browser.wait_for_text("You have no permission to read this history in the v3 API.");
    assert_lacks(browser, &["No changes"]);

    browser.open(&format!("{url}#/keys?api=3&path=/read/"));
    browser.wait_for_text("Earlier changes");
    assert_lacks(browser, &["Delete", "Restore"]);
    browser.click("/read/key");
    browser.wait_for_text("You may not change this key.");
    assert_lacks(browser, &["Edit", "Delete"]);
    browser.click("Earlier changes");
    select_newest(browser);
    assert_lacks(browser, &["Undo", "Go back"]);

    browser.open(&format!("{url}#/keys?api=3&path=/write/"));
    browser.wait_for_text("Delete all…");
    browser.click("/write/key");
    browser.wait_for_text("Edit");
}

#[test]
fn values_are_shown_without_the_gateway_and_without_a_quorum() {
    let mut browser = Browser::start();
    let mut cluster = Cluster::new(2, &["--enable-grpc-gateway=false"]).with_elections().started();
    let url = console_url(&cluster.nodes[0]);

    browser.open(&format!("{url}#/events"));
    browser.wait_for_text("Waiting for changes");
    wait_until("the watch", || cluster.nodes[0].metric("etcd_debugging_mvcc_watcher_total") == 1.0);
    let grpc = cluster.nodes[0].grpc();
    grpc.put(DB, "hunter2");
    grpc.put("/clusters/blue/secrets/shop/db", "hunter2");
    grpc.put("/clusters/blue/a.example/zones/east", r#"{"apiVersion":"a.example/v1","kind":"Zone"}"#);
    let mut recording = Recording::load();
    recording.0.retain(|change| !matches!(change, Change::Put(key, _) if key != WEB && !key.ends_with("/orders")));
    recording.play(&grpc, "installed");
    grpc.put("/key", "the value");
    browser.wait_for_text("the value");
    browser.wait_for_text("Deployment shop/web");
    browser.wait_for_text("Database shop/orders");
    browser.wait_for_text("Zone east");
    assert_lacks(&mut browser, &["hunter2"]);

    cluster.kill(1);
    browser.click("/key");
    for text in ["No quorum has answered", "the value", "Read-only, because of --enable-grpc-gateway=false"] {
        browser.wait_for_text(text);
    }
    assert_lacks(&mut browser, &["Edit", "Delete"]);
}

#[test]
fn the_routes_for_values_check_their_requests_and_change_nothing() {
    let instance = Instance::new();
    let _server = instance.start();
    for (target, body, status, expected) in [
        ("diff?api=3&key=k&before=2", "a\nb\n", 200, r"-a\n+b\n"),
        ("diff?api=3&key=k&before=0", "", 200, r#""diff":"""#),
        ("diff?api=3&key=k", "", 200, "+(empty value)"),
        ("diff?api=3&key=k&before=3", "ab", 400, "must not exceed"),
        ("decode?api=3&key=k", "k8s:enc:aescbc:v1:key1:x", 200, "encrypted"),
        ("decode?api=4", "", 400, "invalid parameter api=4"),
        ("v3/kv/range", r#"{"key":"aw=="}"#, 200, "revision"),
        ("v3/kv/put", r#"{"key":"aw=="}"#, 404, "not found"),
        ("v3/kv/txn", "{}", 404, "not found"),
    ] {
        let mut client = instance.connect();
        client.send(format!(
            "POST /ui/{target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ));
        let response = client.receive();
        assert!(response.status == status && response.text().contains(expected), "{target}: {}", response.text());
    }
}

#[test]
fn a_v2_user_can_list_the_directory_of_a_permission() {
    let instance = Instance::new();
    let _server = instance.start();
    instance.request("PUT", "/v2/keys/svc/web", "value=1");
    for line in [
        "user add root:root",
        "user add ann:ann",
        "role add svc",
        "role grant svc --path /svc/* --read",
        "user grant ann --roles svc",
        "auth enable",
        "--username root:root role remove guest",
    ] {
        ringctl_with(&instance, "2", &line.split(' ').collect::<Vec<_>>());
    }

    for (path, status) in [("/svc/", 200), ("/svc", 200), ("/", 401)] {
        let mut client = instance.connect();
        client.send(format!(
            "GET /ui/ls?api=2&path={path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic YW5uOmFubg==\r\n\r\n"
        ));
        assert_eq!(client.receive().status, status, "{path}");
    }
}
