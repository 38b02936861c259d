//! Restores with a preview in the browser.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::Instance;
use serde_json::json;

use super::browser::Browser;
use super::common::{NARROW, call, console_url, put, ringctl, select_newest};

#[test]
fn a_prefix_is_restored_except_for_concurrent_changes() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    let (mut client, url) = (instance.connect(), console_url(&instance));

    let keys = ["/a/<b>gone", "/a/changed", "/a/raced"];
    keys.iter().for_each(|key| put(&mut client, key, b"old"));
    call(&mut client, "lease/grant", &json!({"ID": 7, "TTL": 3600}));
    call(&mut client, "kv/put", &json!({"key": STANDARD.encode("/a/leader"), "lease": 7}));
    call(&mut client, "lease/revoke", &json!({"ID": 7}));
    ringctl(&instance, "del --prefix /a/");
    put(&mut client, "/a/changed", b"new");

    browser.resize(NARROW, true);
    browser.open(&format!("{url}#/keys?api=3&path=/a/"));
    browser.click("Restore this prefix…");
    browser.fill("dialog [name=at]", "rev:5");
    for (option, expected) in [
        ("leased", "1 key had a lease or a TTL, but will never expire."),
        ("leased", "1 key had a lease or a TTL, and will be skipped."),
        ("deleted", "2 to create, 0 to replace."),
        ("deleted", "2 to create, 1 to replace."),
    ] {
        browser.wait_for(&format!("(document.querySelector('dialog [name={option}]:enabled').click(), true)"));
        browser.click("Preview");
        browser.wait_for_text(expected);
    }
    browser.wait_for_text(keys[0]);
    browser.wait_for("document.querySelector('.plan ins').textContent.startsWith('+old')");

    put(&mut instance.connect(), "/a/raced", b"concurrent");
    browser.click("Restore 3 keys");
    browser.wait_for_text("1 key changed after the preview.");
    assert_eq!(ringctl(&instance, "get --prefix /a/ --print-value-only"), "old\nold\nconcurrent\n");
    browser.click("Close");
    browser.wait_for("!document.querySelector('dialog')");

    instance.request("PUT", "/v2/keys/b/empty", "dir=true");
    instance.request("PUT", "/v2/keys/b/key", "value=old");
    instance.request("DELETE", "/v2/keys/b?recursive=true", "");
    browser.open(&format!("{url}#/timeline?api=2&key=/b/key"));
    select_newest(&mut browser);
    browser.click("Restore an earlier state…");
    browser.wait_for_text("1 to create");
    browser.click("Prefix");
    browser.click("Restore 2 keys");
    browser.wait_for_text("Restored 2 keys.");
    let nodes = instance.request("GET", "/v2/keys/b?sorted=true", "").json()["node"]["nodes"].take();
    assert_eq!((&nodes[0]["dir"], &nodes[1]["value"]), (&json!(true), &json!("old")));
    browser.assert_clean(&instance.server_url());
}
