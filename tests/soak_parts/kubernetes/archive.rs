//! A kube-apiserver and its client keep running while their store is rebuilt from its archive.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ringd_testkit::kubernetes::Kubernetes;
use ringd_testkit::{StopOnDrop, scratch, wait_until};
use serde_json::{Value, json};

use crate::tools::archiving::{archiving, stop};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The value of each object.
type Cache = Mutex<BTreeMap<String, String>>;

fn text(value: &Value) -> String {
    value.as_str().expect("a text").to_owned()
}

fn entry(object: &Value) -> (String, String) {
    (text(&object["metadata"]["name"]), text(&object["data"]["value"]))
}

/// Like an informer, lists from the cache of the kube-apiserver, and only does that again if its version has expired.
fn inform(api: &Kubernetes, cache: &Cache, is_stopped: &AtomicBool) {
    let list = || {
        let list = api.get(&format!("{CONFIG_MAPS}?resourceVersion=0"));
        *cache.lock().expect("no panic") = list["items"].as_array().expect("a list").iter().map(entry).collect();
        text(&list["metadata"]["resourceVersion"])
    };

    let mut version = list();
    while !is_stopped.load(Ordering::Relaxed) {
        let path = format!("{CONFIG_MAPS}?watch=true&timeoutSeconds=2&resourceVersion={version}");
        let Some((200, events)) = api.try_request("GET", &path, "") else { continue };
        for event in events.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")) {
            let object = &event["object"];
            if object["code"] == 410 {
                version = list();
            } else if event["type"] != "ERROR" {
                let ((name, value), mut cache) = (entry(object), cache.lock().expect("no panic"));
                match event["type"] == "DELETED" {
                    true => cache.remove(&name),
                    false => cache.insert(name, value),
                };
                version = text(&object["metadata"]["resourceVersion"]);
            }
        }
    }
}

#[test]
fn a_running_watcher_ends_with_the_objects_of_the_rebuilt_cluster() {
    let archive = scratch();
    let mut store = archiving(archive.path(), &[]);
    let server = store.start();
    let api = Kubernetes::start(&store.client_url(), &[]);
    let (cache, is_stopped) = (Cache::default(), AtomicBool::new(false));

    let set = |name: &str, value: &str| {
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"value": value}});
        api.apply(&object.to_string());
    };
    let wait_for_objects = |expected: &[(&str, &str)]| {
        let expected = expected.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        wait_until(&format!("{expected:?}"), || *cache.lock().expect("no panic") == expected);
    };

    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| inform(&api, &cache, &is_stopped));
        let archived = [("changed", "archived"), ("deleted", "archived"), ("kept", "archived")];
        archived.iter().for_each(|(name, value)| set(name, value));
        wait_for_objects(&archived);

        // The watcher sees writes that never reach the archive.
        stop(server);
        let usual_flags = std::mem::take(&mut store.flags);
        let server = store.start();
        set("changed", "lost");
        set("created", "lost");
        api.kubectl(&["delete", "configmap", "deleted"]);
        wait_for_objects(&[("changed", "lost"), ("created", "lost"), ("kept", "archived")]);

        drop(server);
        std::fs::remove_dir_all(&store.data_dir).expect("a directory");
        store.flags = [usual_flags, vec![format!("--ringd-restore-from={}", archive.path().display())]].concat();
        let _server = store.start();
        wait_for_objects(&archived);

        set("later", "new");
        wait_for_objects(&[&archived[..], &[("later", "new")]].concat());
    });
}
