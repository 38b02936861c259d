//! The console with a million keys. With `--nocapture`, the test prints how long each step takes.

use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::Instance;

use crate::console::browser::Browser;
use crate::console::common::{console_url, fill, open_all_views};

const CONNECTIONS: usize = 8;
/// Keys of the v3 API in each of the directories `/group/0/` to `/group/7/`.
const GROUP_KEYS: usize = 106_250;
/// Keys of the v2 API that each connection writes.
const TREE_KEYS: usize = 6_250;

#[test]
fn a_million_keys_can_be_browsed_measured_and_searched() {
    let mut browser = Browser::start();
    // Searches in a long log take minutes in a debug build.
    browser.patience = Duration::from_secs(1200);
    let instance = Instance::new().on_disk();
    let _server = instance.start();
    let begun = Instant::now();
    let report = |what: &str| eprintln!("{:>6.1} s  {what}", begun.elapsed().as_secs_f64());
    fill(&mut instance.connect(), "/many/", 100_000);
    thread::scope(|scope| {
        for group in 0..CONNECTIONS {
            let mut client = instance.connect();
            scope.spawn(move || {
                fill(&mut client, &format!("/group/{group}/"), GROUP_KEYS);
                for number in 0..TREE_KEYS {
                    let response = client.request("PUT", &format!("/v2/keys/tree/{group}/{number}"), "value=1");
                    assert_eq!(response.status, 201);
                }
            });
        }
    });
    report("all keys are written");
    let url = console_url(&instance);
    open_all_views(&mut browser, &url);
    report("all views were opened at two widths");
    browser.open(&format!("{url}#/overview"));
    browser.click("Measure them");
    browser.wait_for_text("950,000 keys with");
    browser.wait_for_text("50,000 keys with");
    report("the storage of all prefixes is measured");
    browser.open(&format!("{url}#/keys?api=3&path=/many/"));
    browser.wait_for("document.querySelectorAll('.list li').length === 200");
    report("a directory with 100,000 keys is shown");
    browser.open(&format!("{url}#/keys?api=3&find=/7/106249"));
    browser.wait_for("document.querySelector('.list li')?.innerText.includes('/group/7/106249')");
    report("a key is found among all others");
    browser.open(&format!("{url}#/timeline?api=3&key=/many/099999"));
    browser.wait_for_text("1 change.");
    report("the change of a key is found in the log");
    browser.assert_clean(&instance.server_url());
}
