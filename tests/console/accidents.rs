//! Accidents in the timeline and the overview, their undo, and the check of its result.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_messages::v3::KeyValue;
use ringd_testkit::recording::Change;
use ringd_testkit::{Instance, Server};
use serde_json::{Value, json};

use super::browser::Browser;
use super::common::{NARROW, console_url, fill, put, recording_in, ringctl, save_variants, select};

const ROOT: &str = "/clusters/blue/";
const UNDO: &str = "Undo the deletion of Namespace shop";
const WEB: &str = "deployments/shop/web";
const REPLICAS: &str = "replicasets/shop/web-7bfb86f5d5";
const EPHEMERAL: &str = "persistentvolumeclaims/shop/web-0-scratch";
const SECRET: &str = "secrets/shop/db";

/// A member whose namespace `shop` is deleted.
struct Shop {
    browser: Browser,
    _server: Server,
    instance: Instance,
}

impl Shop {
    fn new(flags: &[&str]) -> Self {
        let (browser, instance) = (Browser::start(), Instance::with_flags(flags));
        let _server = instance.start();
        recording_in(&instance, ROOT).play(&instance.grpc(), "deleted");
        Self { browser, _server, instance }
    }

    fn open(&mut self, view: &str) {
        self.browser.open(&format!("{}#/{view}", console_url(&self.instance)));
    }

    fn preview(&mut self) {
        self.open("timeline");
        self.browser.click(UNDO);
        self.browser.wait_for_text("to create");
    }

    fn confirm(&mut self, expected: &str) {
        self.browser.wait_for("/^Restore/.test(document.querySelector('dialog .main:enabled').innerText)");
        self.browser.evaluate("document.querySelector('dialog .main').click()");
        self.browser.wait_for_text(expected);
    }

    fn get(&self, name: &str) -> Option<KeyValue> {
        self.instance.grpc().range(&format!("{ROOT}{name}"), "").kvs.pop()
    }

    /// Replaces or deletes an object after its next writes. This happens before the page sees the response, so no timing is involved.
    fn change_after_writes(&mut self, name: &str, value: Option<&str>, times: u32) {
        let key = STANDARD.encode(format!("{ROOT}{name}"));
        let (method, body) = match value {
            Some(value) => ("put", json!({"key": key, "value": STANDARD.encode(value)})),
            None => ("deleterange", json!({"key": key})),
        };
        self.browser.evaluate(&format!(
            "{{
                const [send, key] = [fetch, '{key}'];
                let left = {times};
                window.fetch = async (path, options) => {{
                    const response = await send(path, options);
                    if (path.endsWith('/txn') && options.body.includes(key) && left-- > 0)
                        await send('/v3/kv/{method}', {{ method: 'POST', body: '{body}' }});
                    return response;
                }};
            }}"
        ));
    }
}

fn toggle(browser: &mut Browser, name: &str) {
    let input = format!("document.querySelector('[aria-label=\"Restore {name}\"]:enabled')");
    browser.wait_for(&format!("({input}.focus(), {input}.click(), true)"));
    browser.wait_for(&format!("{input} === document.activeElement"));
}

#[test]
fn an_accident_is_one_line_with_a_button() {
    let mut shop = Shop::new(&[]);
    shop.open("timeline?namespace=shop");
    shop.browser.wait_for(r"/Namespace shop\s+deleted, \d+ objects rev:\d+ to rev:\d+\s+Undo…/.test(document.querySelector('.row').innerText)");
    save_variants(&mut shop.browser, "accident");
    select(&mut shop.browser, "Namespace shop");
    shop.browser.click("Show the single changes");
    select(&mut shop.browser, "Secret shop/db");
    save_variants(&mut shop.browser, "single");
    shop.browser.click("Show all deletions in the namespace");

    shop.browser.resize(NARROW, false);
    shop.browser.click(UNDO);
    shop.browser.wait_for_text("keys skipped");
    assert_eq!(
        shop.browser.evaluate("/Event|lease or a TTL,/.test(document.querySelector('dialog').innerText)"),
        false
    );
    assert_eq!(shop.browser.evaluate("document.querySelector('.plan').tabIndex"), 0);
    // The buttons need no scrolling, however long the preview is.
    shop.browser.wait_for(
        "(dialog => dialog.querySelector('.main').getBoundingClientRect().bottom <= dialog.getBoundingClientRect().bottom)\
         (document.querySelector('dialog'))",
    );
    save_variants(&mut shop.browser, "plan");
    shop.confirm("Restored 14 keys.");

    let [owner, dependent] = [WEB, REPLICAS].map(|name| shop.get(name).expect("it is restored"));
    assert_eq!(owner.create_revision, dependent.create_revision, "a family shares a transaction");
    shop.open("timeline");
    shop.browser.wait_for(r"/Secret shop.db\s+restored .* console/.test(document.body.innerText)");
    shop.browser.assert_clean(&shop.instance.server_url());
}

#[test]
fn the_overview_undoes_the_last_large_deletion() {
    // A family doesn't fit into a transaction of this member.
    let mut shop = Shop::new(&["--max-txn-ops=2"]);
    put(&mut shop.instance.connect(), "/small", b"1");
    ringctl(&shop.instance, "del /small");
    shop.open("overview");
    shop.browser.wait_for_text("Namespace shop deleted");
    save_variants(&mut shop.browser, "last-deletion");
    assert_eq!(shop.browser.requests.iter().filter(|url| url.contains("/history?")).count(), 1);

    shop.browser.click(UNDO);
    shop.confirm("Restored 14 keys.");
    let [owner, dependent] = [WEB, REPLICAS].map(|name| shop.get(name).expect("it is restored"));
    assert!(owner.create_revision < dependent.create_revision);
    assert_eq!(ringctl(&shop.instance, "get /small"), "");
}

#[test]
fn the_overview_works_without_a_history() {
    let mut shop = Shop::new(&["--ringd-key-history=off"]);
    shop.open("overview");
    shop.browser.wait_for_text("keys with");
    assert!(!shop.browser.requests.iter().any(|url| url.contains("/history?")));
    shop.browser.assert_clean(&shop.instance.server_url());
}

#[test]
fn the_dependents_of_an_unticked_owner_become_risks() {
    let mut shop = Shop::new(&[]);
    shop.preview();
    for name in ["Secret shop/db", "Deployment shop/web", "Secret shop/db"] {
        toggle(&mut shop.browser, name);
    }
    assert_eq!(shop.browser.evaluate("document.querySelectorAll('.plan input:not(:checked)').length"), 1);
    save_variants(&mut shop.browser, "unticked");
    shop.browser.wait_for("document.querySelector('.plan li').innerText.includes('without its owner Deployment web')");
    shop.confirm("Restored 13 keys.");
    assert_eq!([WEB, REPLICAS, SECRET].map(|name| shop.get(name).is_some()), [false, true, true]);
}

#[test]
fn an_object_that_keeps_being_deleted_fails_the_undo() {
    let mut shop = Shop::new(&[]);
    shop.preview();
    shop.change_after_writes(SECRET, None, 5 + 4);
    shop.confirm("it keeps being deleted");
    assert_eq!(shop.browser.evaluate("document.body.innerText.includes('Restored')"), false);
    save_variants(&mut shop.browser, "failed");

    // Now the fifth attempt lasts.
    shop.browser.click("Preview");
    shop.confirm("Restored 1 key.");
    assert!(shop.get(SECRET).is_some());
}

#[test]
fn an_object_that_appears_after_the_preview_is_kept_and_named_first() {
    let mut shop = Shop::new(&[]);
    shop.preview();
    let other =
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db", "namespace": "shop", "uid": "2"}});
    put(&mut shop.instance.connect(), &format!("{ROOT}{SECRET}"), other.to_string().as_bytes());
    shop.confirm("The restore has failed after writing 13 keys.");
    assert_eq!(serde_json::from_slice::<Value>(&shop.get(SECRET).expect("it exists").value).expect("JSON"), other);

    shop.browser.click("Preview");
    shop.browser.wait_for(r"/^blocked\s+Secret shop.db/.test(document.querySelector('.plan li').innerText)");
    save_variants(&mut shop.browser, "blocked");
}

#[test]
fn an_encrypted_object_is_not_blocked_by_its_own_restore() {
    let mut shop = Shop::new(&[]);
    let key = format!("{ROOT}secrets/kube-system/token");
    put(&mut shop.instance.connect(), &key, b"k8s:enc:aescbc:v1:one:first");
    ringctl(&shop.instance, &format!("del {key}"));
    shop.open(&format!("timeline?key={key}"));
    shop.browser.click("Undo…");
    shop.change_after_writes("secrets/kube-system/token", Some("k8s:enc:aescbc:v1:one:second"), 1);
    shop.confirm("Restored 1 key.");
    assert_eq!(shop.get("secrets/kube-system/token").map(|kv| kv.version), Some(2));
}

#[test]
fn plain_keys_follow_the_filters_and_the_ticks() {
    let (mut browser, instance) = (Browser::start(), Instance::new());
    let _server = instance.start();
    for prefix in ["/a/<b>", "/a/excluded/", "/b/"] {
        fill(&mut instance.connect(), prefix, 3);
    }
    ringctl(&instance, "del --prefix /");
    browser.open(&format!("{}#/timeline?key=/a/&prefix=1&exclude=/a/excluded/", console_url(&instance)));
    browser.click("Undo…");
    toggle(&mut browser, "/a/<b>000001");
    browser.click("Restore 2 keys");
    browser.wait_for_text("Restored 2 keys.");
    assert_eq!(ringctl(&instance, "get --prefix / --print-value-only"), "value 0\nvalue 2\n");

    for key in ["one", "two"] {
        instance.request("PUT", &format!("/v2/keys/c/{key}"), "value=old");
    }
    instance.request("DELETE", "/v2/keys/c?recursive=true", "");
    browser.open(&format!("{}#/timeline?api=2", console_url(&instance)));
    browser.click("Undo…");
    browser.click("Restore 2 keys");
    browser.wait_for_text("Restored 2 keys.");
    assert_eq!(instance.request("GET", "/v2/keys/c/two", "").json()["node"]["value"], "old");
    browser.assert_clean(&instance.server_url());
}

#[test]
fn a_deletion_that_goes_on_after_the_preview_is_undone() {
    let (browser, instance) = (Browser::start(), Instance::new());
    let mut shop = Shop { browser, _server: instance.start(), instance };
    let mut recording = recording_in(&shop.instance, ROOT);
    let middle = recording.0.iter().position(|change| matches!(change, Change::Delete(key) if key.ends_with(SECRET)));
    recording.0.insert(middle.expect("a deletion"), Change::Mark("middle".to_owned()));
    recording.play(&shop.instance.grpc(), "middle");
    let job = shop.get("jobs/shop/migrate").expect("it is deleted later");

    shop.preview();
    ringctl(&shop.instance, &format!("del {ROOT}{SECRET}"));
    shop.browser.requests.clear();
    shop.confirm("Restored ");
    assert!(shop.get(SECRET).is_some());
    let first = shop.browser.requests.iter().find(|url| url.contains("/history/at") || url.ends_with("/txn"));
    assert!(first.is_some_and(|url| url.contains("/history/at")), "the writes wait for the namespace controller");

    let touched = shop.get("jobs/shop/migrate").expect("it stays");
    assert_eq!((touched.version, touched.value), (job.version + 1, job.value));
}

#[test]
fn lost_data_comes_first_and_is_no_failure() {
    let (browser, instance) = (Browser::start(), Instance::new());
    let mut shop = Shop { browser, _server: instance.start(), instance };
    let mut recording = recording_in(&shop.instance, ROOT);
    recording.play(&shop.instance.grpc(), "changed");

    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv-1", "uid": "1"},
        "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "shop", "name": "data"}},
    });
    let mut ephemeral = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "web-0-scratch", "namespace": "shop", "uid": "2", "ownerReferences": [{"kind": "Pod", "name": "web-0"}]},
    });
    let keys = [("persistentvolumes/pv-1", &volume), (EPHEMERAL, &ephemeral)].map(|(name, object)| {
        put(&mut shop.instance.connect(), &format!("{ROOT}{name}"), object.to_string().as_bytes());
        format!("{ROOT}{name}")
    });

    let end = recording.0.iter().position(|change| matches!(change, Change::Delete(key) if key.ends_with(SECRET)));
    for key in keys {
        recording.0.insert(end.expect("a deletion"), Change::Delete(key));
    }
    recording.play(&shop.instance.grpc(), "deleted");

    let first_line = "document.querySelector('dialog [role=status]').innerText.split('\\n')[0]";
    shop.preview();
    assert_eq!(shop.browser.evaluate(first_line), "The data of 1 volume is lost.");
    shop.browser.wait_for_text(&format!("ringctl restore {ROOT}{EPHEMERAL} --since rev:"));
    save_variants(&mut shop.browser, "loss-preview");

    // The next Pod gets its own claim.
    ephemeral["metadata"]["uid"] = "3".into();
    put(&mut shop.instance.connect(), &format!("{ROOT}{EPHEMERAL}"), ephemeral.to_string().as_bytes());
    shop.confirm("Restored 14 keys.");
    assert_eq!(shop.browser.evaluate(first_line), "The data of 1 volume is lost.");
    shop.browser.wait_for_text("2 keys left out, as in the preview.");
    save_variants(&mut shop.browser, "loss-result");
    assert_eq!(shop.get(EPHEMERAL).map(|kv| kv.version), Some(1));
}
