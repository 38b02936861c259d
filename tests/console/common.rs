//! What the tests of the console share.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ringd_testkit::cluster::Cluster;
use ringd_testkit::recording::{Change, Recording};
use ringd_testkit::{Client, Instance, build_program};
use serde_json::json;

use super::browser::Browser;

pub const VIEWS: [&str; 6] = ["overview", "keys", "timeline", "events", "leases", "users"];
/// The width of a small phone.
pub const NARROW: u32 = 400;
pub static RINGCTL: LazyLock<PathBuf> = LazyLock::new(|| build_program("ringctl"));

/// The address of the console. The browser connects to the server directly, so `TEST_TRANSPORT=tls` tests it with HTTPS.
pub fn console_url(instance: &Instance) -> String {
    format!("{}/ui/", instance.server_url())
}

/// Calls the v3 API. Panics if the call fails.
pub fn call(client: &mut Client, path: &str, message: &serde_json::Value) -> serde_json::Value {
    let response = client.post_json(&format!("/v3/{path}"), &message.to_string()).expect("a response");
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

pub fn put(client: &mut Client, key: &str, value: &[u8]) {
    call(client, "kv/put", &json!({"key": STANDARD.encode(key), "value": STANDARD.encode(value)}));
}

/// Writes `count` keys that begin with `prefix`.
pub fn fill(client: &mut Client, prefix: &str, count: usize) {
    for begin in (0..count).step_by(100) {
        let puts = (begin..count.min(begin + 100)).map(|number| {
            let key = STANDARD.encode(format!("{prefix}{number:06}"));
            json!({"request_put": {"key": key, "value": STANDARD.encode(format!("value {number}"))}})
        });
        call(client, "kv/txn", &json!({"success": puts.collect::<Vec<_>>()}));
    }
}

/// Creates a Kubernetes with this root, and returns the recording for it.
pub fn recording_in(instance: &Instance, root: &str) -> Recording {
    let system = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "kube-system", "uid": "1"}});
    put(&mut instance.connect(), &format!("{root}namespaces/kube-system"), system.to_string().as_bytes());

    let mut recording = Recording::load();
    for change in &mut recording.0 {
        if let Change::Put(key, _) | Change::Delete(key) = change {
            *key = key.replacen("/registry/", root, 1);
        }
    }
    recording
}

/// Starts a cluster whose members have these names.
pub fn start_cluster(names: [&str; 3]) -> Cluster {
    let mut cluster = Cluster::new(3, &[]);
    cluster.nodes.iter_mut().zip(names).for_each(|(node, name)| name.clone_into(&mut node.name));
    cluster.started()
}

/// Adds users of the v3 API and enables auth. The password of each user is its name. Users in `with_root` may do everything.
pub fn add_users(client: &mut Client, with_root: &[&str], without_roles: &[&str]) {
    for user in with_root.iter().chain(without_roles) {
        call(client, "auth/user/add", &json!({"name": user, "password": user}));
    }
    call(client, "auth/role/add", &json!({"name": "root"}));
    for user in with_root {
        call(client, "auth/user/grant", &json!({"user": user, "role": "root"}));
    }
    call(client, "auth/enable", &json!({}));
}

pub fn log_in(browser: &mut Browser, user: &str) {
    browser.click("Log in");
    browser.fill("input[name=user]", user);
    browser.fill("input[name=password]", user);
    browser.press("Enter");
    browser.wait_for("!document.querySelector('dialog')");
}

/// Opens each view at a desktop's width and at [`NARROW`], and checks that the page isn't wider than the window.
pub fn open_all_views(browser: &mut Browser, url: &str) {
    for width in [1280, NARROW] {
        browser.resize(width, width == NARROW);
        for view in VIEWS {
            browser.open(&format!("{url}#/{view}"));
            browser.wait_for(&format!("document.querySelector('h1')?.innerText.toLowerCase() === '{view}'"));
            browser.wait_for("!/Loading|Measuring|Searching/.test(document.querySelector('main').innerText)");
            let widths = browser.evaluate("[document.documentElement.scrollWidth, innerWidth]");
            assert!(widths[0].as_u64() <= widths[1].as_u64(), "{view} at {width}: {widths}");
        }
    }
}

/// Selects the newest change in the timeline, and waits for its details.
pub fn select_newest(browser: &mut Browser) {
    select(browser, "");
}

/// Selects the newest change whose line has this text, and waits for its details.
pub fn select(browser: &mut Browser, text: &str) {
    let lines = "[...document.querySelectorAll('button.line')]";
    browser.wait_for(&format!("({lines}.find(line => line.textContent.includes({})).click(), true)", json!(text)));
    browser.wait_for("document.querySelector('.details h2')");
}

/// Takes a picture of the window, and checks its size. Only `SCREENSHOTS=DIR` saves it.
pub fn save_picture(browser: &mut Browser, name: &str) {
    /// Larger pictures would slow the manual down. Those in `all/` aren't part of it.
    const BYTES_MAX: usize = 60_000;

    // Removes the frame around the focused element.
    browser.evaluate("document.activeElement.blur()");
    let bottom = "document.querySelector('dialog') ? innerHeight : document.querySelector('main').getBoundingClientRect().bottom";
    let [top, width, height] =
        ["scrollY", "innerWidth", &format!("Math.min(innerHeight, {bottom})")].map(|text| browser.evaluate(text));
    let clip = json!({"x": 0, "y": top, "width": width, "height": height, "scale": 1});
    let picture = browser.call("Page.captureScreenshot", json!({"format": "webp", "quality": 70, "clip": clip}));

    let bytes = STANDARD.decode(picture["data"].as_str().expect("a picture")).expect("Base64");
    assert!(bytes.len() < BYTES_MAX || name.starts_with("all/"), "{name} has {} bytes", bytes.len());
    if let Some(directory) = std::env::var_os("SCREENSHOTS") {
        let file = PathBuf::from(directory).join(format!("{name}.webp"));
        std::fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
        std::fs::write(file, bytes).expect("the picture is written");
    }
}

/// With `SCREENSHOTS=DIR`, saves pictures of the window at two widths, in light and dark mode.
pub fn save_variants(browser: &mut Browser, name: &str) {
    if std::env::var_os("SCREENSHOTS").is_none() {
        return;
    }
    for (width, theme) in [(1280, "light"), (1280, "dark"), (NARROW, "light"), (NARROW, "dark")] {
        browser.resize(width, theme == "dark");
        save_picture(browser, &format!("all/{name}-{width}-{theme}"));
    }
}

pub fn ringctl(instance: &Instance, line: &str) -> String {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/patient-ringctl.sh"));
    command.env("RINGCTL_PROGRAM", &*RINGCTL).env("ETCDCTL_API", "3");
    command.env("ETCDCTL_ENDPOINTS", instance.client_url()).args(line.split(' ')).stdin(Stdio::null());
    let output = command.output().expect("ringctl runs");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
