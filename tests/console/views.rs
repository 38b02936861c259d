//! Statistics by prefix, leases, users and roles.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::Instance;
use serde_json::json;

use super::browser::Browser;
use super::common::{add_users, call, console_url, fill, log_in, put, start_cluster};

/// Waits until the elements that `selector` finds have these texts, apart from white space.
fn wait_for_texts(browser: &mut Browser, selector: &str, texts: &[&str]) {
    browser.wait_for(&format!(
        "[...document.querySelectorAll({})].map(one => one.innerText.trim().replace(/\\s+/g, ' ')).join('|') === {}",
        json!(selector),
        json!(texts.join("|"))
    ));
}

#[test]
fn storage_and_activity_zoom_to_any_depth() {
    let mut browser = Browser::start();
    let cluster = start_cluster(["a", "b", "c"]);
    let members = &cluster.nodes;
    let mut client = members[0].connect();
    fill(&mut client, "/registry/pods/a & b/web/", 100);
    fill(&mut client, "/registry/leases/", 50);
    client.request("PUT", "/v2/keys/registry/old/key", "value=1");
    // The requests to other members count, too.
    let mut other = members[1].connect();
    for _ in 0..40 {
        call(&mut other, "kv/range", &json!({"key": STANDARD.encode("/registry/pods/a & b/busy")}));
    }

    browser.open(&format!("{}#/overview", console_url(&members[0])));
    browser.click("/registry");
    wait_for_texts(&mut browser, ".map b", &["pods/", "leases/", "old/"]);
    browser.evaluate("document.querySelector('.map a').click()");
    wait_for_texts(&mut browser, ".columns .bars li", &["a & b/ 100 %"]);
    browser.click("a & b/");
    wait_for_texts(&mut browser, ".map b", &["web/"]);
    wait_for_texts(&mut browser, ".columns .bars li:first-child span", &["busy"]);
    browser.wait_for_text("100 keys with");

    browser.click("/registry/");
    browser.wait_for_text("150 keys with");
}

#[test]
fn the_overview_says_up_to_when_the_archive_can_restore() {
    let (mut browser, directory) = (Browser::start(), ringd_testkit::scratch());
    let instance =
        Instance::with_flags(&[&format!("--ringd-archive-dir={}", directory.path().join("archive").display())]);
    let _server = instance.start();

    browser.open(&console_url(&instance));
    browser.wait_for(
        r"/The archive of default can restore up to 2\S+ \S+ UTC \(\d+ \w+ ago\)/.test(document.body.innerText)",
    );
    browser.assert_clean(&instance.server_url());
}

#[test]
fn leases_are_listed_with_their_keys() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    for id in (1..=50).chain([i64::MAX]) {
        call(&mut client, "lease/grant", &json!({"ID": id.to_string(), "TTL": 3 * 86400 + 7200}));
    }
    put(&mut client, "/permanent", b"");
    for key in ["/a", "/b", "/c", "/d<b>"] {
        call(&mut client, "kv/put", &json!({"key": STANDARD.encode(key), "lease": i64::MAX.to_string()}));
    }

    let url = console_url(&instance);
    browser.open(&format!("{url}#/leases"));
    browser.wait_for_text("51 leases");
    browser.click("Next 50");
    wait_for_texts(&mut browser, "td", &["7fffffffffffffff", "3 days of 3 days", "/a /b /c and 1 more"]);
    browser.click("7fffffffffffffff");
    wait_for_texts(&mut browser, "td div", &["/a", "/b", "/c", "/d<b>"]);

    browser.open(&format!("{url}#/leases?id=abc"));
    browser.wait_for_text("has ended");
    browser.open(&format!("{url}#/leases?id=xyz"));
    browser.wait_for_text("hexadecimal digits");
    browser.assert_clean(&instance.server_url());
}

#[test]
fn root_sees_all_users_and_others_see_themselves() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let mut client = instance.connect();
    let role = r#"{"role":"old","permissions":{"kv":{"read":["/old/*"]}}}"#;
    assert_eq!(client.request("PUT", "/v2/auth/roles/old", role).status, 201);
    let prefix = json!({"key": STANDARD.encode("/app/"), "range_end": STANDARD.encode("/app0")});
    call(&mut client, "auth/role/add", &json!({"name": "<i>app"}));
    call(&mut client, "auth/role/grant", &json!({"name": "<i>app", "perm": prefix}));
    call(&mut client, "auth/user/add", &json!({"name": "reader", "password": "reader"}));
    call(&mut client, "auth/user/grant", &json!({"user": "reader", "role": "<i>app"}));
    add_users(&mut client, &["root"], &[]);

    browser.open(&format!("{}#/users", console_url(&instance)));
    browser.wait_for_text("Log in as root");
    browser.wait_for_text("read /old/*");

    let (rows, reader, app) = (".columns:first-of-type tbody tr", "reader <i>app", "<i>app read prefix /app/");
    log_in(&mut browser, "reader");
    wait_for_texts(&mut browser, rows, &[reader, app]);
    browser.click("Log out");
    log_in(&mut browser, "root");
    wait_for_texts(&mut browser, rows, &[reader, "root root", app, "root everything"]);
}

#[test]
fn the_overview_shows_the_quotas_of_prefixes() {
    const PREFIX: &str = "/<b>\"a\\b\"/";
    let instance = Instance::with_flags(&["--ringd-quota-prefix", &format!("{PREFIX}=100,/empty/=100")]);
    let _server = instance.start();
    instance.grpc().put(PREFIX, &"x".repeat(90 - PREFIX.len()));

    let mut browser = Browser::start();
    browser.open(&format!("{}#/overview", console_url(&instance)));
    wait_for_texts(&mut browser, ".quotas li", &[&format!("{PREFIX} 90 B of 100 B"), "/empty/ 0 B of 100 B"]);
    browser.wait_for_text(&format!("{PREFIX} uses more than 80 % of its quota"));
}
