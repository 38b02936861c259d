//! Takes the screenshots of the manual from a running cluster, and checks their size. That of the timeline comes from
//! `tests/soak_parts/kubernetes/recording.rs`. Only `SCREENSHOTS=DIR` saves them. It
//! also adds pictures of all views at two widths, in light and dark mode:
//!
//! ```sh
//! SCREENSHOTS=tools/manual/src/console cargo test --test system screenshots
//! ```

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::cluster::{Cluster, ClusterNode};
use ringd_testkit::recording::Recording;
use ringd_testkit::{Client, Instance, StopOnDrop};
use serde_json::json;

use super::browser::Browser;
use super::common::{NARROW, VIEWS, call, console_url, fill, log_in, put, save_picture, select};

const CONFIG: &[u8] = br#"{"replicas":3,"image":"shop:1.4.2","limits":{"cpu":"500m","memory":"256Mi"}}"#;

/// With auth in only one of two APIs, each page would have a warning.
fn start_cluster_without_v2() -> Cluster {
    let mut cluster = Cluster::new(3, &[]);
    for (node, name) in cluster.nodes.iter_mut().zip(["berlin", "paris", "rome"]) {
        name.clone_into(&mut node.name);
        node.flags.push("--enable-v2=false".to_owned());
    }

    let members = cluster.all();
    let initial = cluster.initial(&members);
    members.iter().for_each(|&member| cluster.spawn(member, &initial, &[]));
    members.iter().for_each(|&member| cluster.nodes[member].wait_until_served(cluster.server(member)));
    cluster
}

/// Logs a user in, and writes keys with this login. An empty value deletes the key.
fn write_as(client: &mut Client, user: &str, pairs: &[(&str, &str)]) {
    let token = call(client, "auth/authenticate", &json!({"name": user, "password": user}))["token"].take();
    for (key, value) in pairs {
        let body = match *value {
            "" => json!({"key": STANDARD.encode(key)}),
            value => json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value)}),
        };
        let (path, body) = (if value.is_empty() { "deleterange" } else { "put" }, body.to_string());
        client.send(format!(
            "POST /v3/kv/{path} HTTP/1.1\r\nHost: x\r\nUser-Agent: {user}-tool/1.4\r\nAuthorization: {}\r\nContent-Length: {}\r\n\r\n\
             {body}",
            token.as_str().expect("a token"),
            body.len()
        ));
        let response = client.receive();
        assert_eq!(response.status, 200, "{}", response.text());
    }
}

/// Fills a cluster with the data and the users of a small shop, and enables auth.
fn prepare(member: &Instance) {
    let client = &mut member.connect();
    put(client, "/config/shop.json", CONFIG);
    fill(client, "/sessions/", 1200);
    fill(client, "/orders/2026/", 700);
    fill(client, "/carts/", 400);
    Recording::load().play(&member.grpc(), "changed");
    for number in 1..=3 {
        put(client, &format!("/services/web/{number}"), format!("10.0.0.{number}:8080").as_bytes());
    }
    for user in ["root", "alice", "deploy"] {
        call(client, "auth/user/add", &json!({"name": user, "password": user}));
        call(client, "auth/role/add", &json!({"name": user}));
        let everything = json!({"permType": "READWRITE", "key": "AA==", "range_end": "AA=="});
        call(client, "auth/role/grant", &json!({"name": user, "perm": everything}));
        call(client, "auth/user/grant", &json!({"user": user, "role": user}));
    }
    call(client, "auth/enable", &json!({}));
    write_as(client, "deploy", &[("/services/web/1", "10.0.0.1:9090"), ("/services/web/2", "10.0.0.2:9090")]);
    write_as(
        client,
        "alice",
        &[("/config/shop.json", r#"{"replicas":5,"image":"shop:1.4.2"}"#), ("/services/web/3", "")],
    );
    write_as(client, "deploy", &[("/config/shop.json", std::str::from_utf8(CONFIG).expect("JSON"))]);
}

/// Saves the overview while each member has a client that writes.
fn save_busy_overview(browser: &mut Browser, members: &[ClusterNode]) {
    // The page reads the metrics every five seconds, so only the picture for the manual waits for longer lines.
    let points = if std::env::var_os("SCREENSHOTS").is_some() { 12 } else { 2 };
    let is_done = AtomicBool::new(false);

    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for member in members {
            let (mut client, is_done) = (member.connect(), &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    write_as(&mut client, "deploy", &[("/sessions/1", "active"); 10]);
                    thread::sleep(Duration::from_millis(100));
                }
            });
        }

        browser.resize(1000, false);
        browser.open(&format!("{}#/overview", console_url(&members[0])));
        browser.wait_for(&format!(
            "[...document.querySelectorAll('polyline')].filter(line => line.points.length >= {points}).length === 4"
        ));
        browser.wait_for("!/Loading|Measuring/.test(document.querySelector('main').innerText)");
        save_picture(browser, "overview");
    });
}

#[test]
fn screenshots_are_small() {
    let mut browser = Browser::start();
    let cluster = start_cluster_without_v2();
    let members = &cluster.nodes;
    prepare(&members[0]);
    let url = console_url(&members[0]);
    browser.resize(1280, false);
    browser.open(&url);
    log_in(&mut browser, "root");
    save_busy_overview(&mut browser, members);

    let mut pictures =
        vec![("keys".to_owned(), "keys?api=3&path=/config/&key=/config/shop.json".to_owned(), 1000, false)];
    if std::env::var_os("SCREENSHOTS").is_some() {
        for (width, is_dark) in [(1280, false), (1280, true), (NARROW, false), (NARROW, true)] {
            let theme = if is_dark { "dark" } else { "light" };
            for (name, fragment) in [
                ("object", "keys?api=3&key=/registry/deployments/shop/web"),
                ("secret", "keys?api=3&key=/registry/secrets/shop/db"),
                ("change", "timeline?namespace=shop"),
                ("undo", "timeline?key=/registry/&prefix=1"),
            ] {
                pictures.push((format!("all/{name}-{width}-{theme}"), fragment.to_owned(), width, is_dark));
            }
            pictures.extend(
                VIEWS.iter().map(|view| (format!("all/{view}-{width}-{theme}"), (*view).to_owned(), width, is_dark)),
            );
        }
    }
    for (name, fragment, width, is_dark) in pictures {
        browser.resize(width, is_dark);
        browser.open(&format!("{url}#/{fragment}"));
        let view = fragment.split('?').next().expect("a view");
        browser.wait_for(&format!("document.querySelector('h1')?.innerText.toLowerCase() === '{view}'"));
        browser.wait_for("!/Loading|Measuring|Searching/.test(document.querySelector('main').innerText)");
        // A chart has no line until its metric was read several times.
        browser.wait_for("document.querySelectorAll('figure').length === document.querySelectorAll('polyline').length");
        browser.evaluate("scrollTo(0, 0)");
        if fragment.starts_with("timeline?") {
            select(&mut browser, "image 1.4 → 1.5");
        }
        if name.contains("undo") {
            browser.click("Undo…");
            browser.wait_for_text("Nothing to restore");
            browser.click("Namespace");
            browser.wait_for_text("rolled back with kubectl");
        }
        save_picture(&mut browser, &name);
    }
}
