//! Kubernetes clusters in any root.

use ringd_testkit::Instance;

use super::browser::Browser;
use super::common::{console_url, put, recording_in, save_variants};

#[test]
fn deleting_a_prefix_warns_about_kubernetes() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    for root in ["/kubernetes.io/", "/clusters/blue/", "/clusters/green/", "/plain/no-"] {
        put(&mut instance.connect(), &format!("{root}namespaces/kube-system"), b"");
    }

    for (path, expected) in [
        ("/kubernetes.io/", "This deletes a whole Kubernetes cluster (/kubernetes.io/)."),
        ("/kube", "This deletes a whole Kubernetes cluster (/kubernetes.io/)."),
        ("/clusters/", "This deletes 2 whole Kubernetes clusters (/clusters/blue/, /clusters/green/)."),
        ("/clusters/blue/pods/", "This deletes objects of a Kubernetes cluster (/clusters/blue/)."),
        ("/plain/", ""),
    ] {
        browser.open(&format!("{}#/keys?api=3&path={path}", console_url(&instance)));
        browser.click("Delete all…");
        browser.wait_for(r"/This deletes \d keys?\./.test(document.body.innerText)");
        assert_eq!(browser.evaluate("document.querySelector('.warning b')?.innerText ?? ''"), expected);
        if path == "/clusters/" {
            save_variants(&mut browser, "delete-all");
        }
    }
    browser.assert_clean(&instance.server_url());
}

#[test]
fn existing_and_deleted_namespaces_are_suggested() {
    let mut browser = Browser::start();
    let instance = Instance::new();
    let _server = instance.start();
    recording_in(&instance, "/clusters/blue/").play(&instance.grpc(), "deleted");

    browser.open(&format!("{}#/timeline?deleted=1", console_url(&instance)));
    let input = "document.querySelector('[name=namespace]')";
    browser.wait_for(&format!("({input}.focus(), true)"));
    browser.wait_for(&format!("[...{input}.list.options].map(one => one.value).join() === 'kube-system,shop'"));
    browser.assert_clean(&instance.server_url());
}
