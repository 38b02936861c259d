//! Records what a real Kubernetes writes, for the tests that can't start one, and takes the manual's picture of the timeline:
//!
//! ```sh
//! RINGD_WRITE_GOLDEN=1 SCREENSHOTS=tools/manual/src/console cargo test --test soak recording
//! ```

use std::thread::sleep;
use std::time::Duration;

use ringd_messages::v3::{WatchCreateRequest, WatchResponse};
use ringd_testkit::Instance;
use ringd_testkit::recording::{self, Change};
use ringd_testkit::v3::watch_request;

use super::shop::{Shop, revision, run};
use crate::console::browser::Browser;
use crate::console::common::{console_url, save_picture, select};

/// Field managers are told apart by times with whole seconds.
const PAUSE: Duration = Duration::from_millis(1100);

#[test]
fn the_feed_has_what_people_have_done() {
    let store = Instance::new();
    let _server = store.start();
    let shop = Shop::start(&store, &[]);

    shop.install("shop", "pv-1");
    let mut marks = vec![("installed", revision(&store))];
    shop.finish_jobs("shop");
    for line in [
        r#"patch configmap settings -p {"data":{"currency":"CHF"}}"#,
        r#"patch secret db -p {"stringData":{"password":"hunter3"}}"#,
        "set image deployment/web web=shop:1.5",
        "set env deployment/web LOG_LEVEL=debug",
        "label deployment/web team=checkout",
        "delete pod debug",
        "run debug --image=debian --overrides={\"spec\":{\"terminationGracePeriodSeconds\":0}}",
    ] {
        sleep(PAUSE);
        shop.kubectl(&format!("--namespace shop {line}"));
        shop.wait_for_rollout("shop");
    }
    marks.push(("changed", revision(&store)));

    let feed = run(&store, &format!("log --feed --namespace shop --since rev:{}", marks[0].1 + 1));
    let lines =
        feed.lines().filter(|line| line.ends_with(')')).map(|line| line[9..].split("  (").next().expect("a line"));
    assert_eq!(
        Vec::from_iter(lines),
        [
            "ConfigMap shop/settings kubectl-patch data.currency EUR → CHF",
            "Secret shop/db kubectl-patch data.password changed",
            "Deployment shop/web kubectl-set image 1.4 → 1.5",
            "Deployment shop/web kubectl-set env.LOG_LEVEL = debug",
            "Deployment shop/web kubectl-label labels.team = checkout",
            "Pod shop/debug deleted",
            "Pod shop/debug kubectl-run created",
        ],
        "{feed}"
    );

    let mut browser = Browser::start();
    browser.resize(1000, false);
    browser.open(&format!("{}#/timeline?namespace=shop", console_url(&store)));
    select(&mut browser, "image 1.4 → 1.5");
    browser.wait_for("document.querySelector('.diff').innerText.includes('image: shop:1.5')");
    browser.evaluate("document.querySelector('.feed').scrollIntoView()");
    save_picture(&mut browser, "timeline");

    shop.delete_namespace("shop");
    marks.push(("deleted", revision(&store)));
    if std::env::var_os("RINGD_WRITE_GOLDEN").is_some() {
        recording::save(&changes(&store, &marks));
    }
}

/// The changes of the application's keys.
fn changes(store: &Instance, marks: &[(&str, i64)]) -> Vec<Change> {
    let client = store.grpc();
    let end = client.put("/registry/end", "");
    let watch =
        client.watch(&[], WatchCreateRequest { start_revision: 1, ..watch_request("/registry/", "/registry0") });

    let (mut changes, mut marks) = (Vec::new(), marks.iter().peekable());
    for kv in (1..).flat_map(|number| watch.response::<WatchResponse>(number).events).filter_map(|event| event.kv) {
        while let Some((name, _)) = marks.next_if(|(_, revision)| *revision < kv.mod_revision) {
            changes.push(Change::Mark((*name).to_owned()));
        }
        if kv.mod_revision == end {
            break;
        }

        let key = String::from_utf8(kv.key).expect("a name");
        if ["shop", "/persistentvolumes/"].iter().any(|part| key.contains(part)) {
            changes.push(if kv.version == 0 { Change::Delete(key) } else { Change::Put(key, kv.value) });
        }
    }
    changes
}
