//! Restores of objects that depend on each other. The tests take the place of the controllers.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use ringd_testkit::v3::delete_request;
use serde_json::json;

use super::common::{ToolTest, history};
use super::kubernetes_store::{CLAIM, DATABASE, DEFINITION, ENCRYPTED, NAMESPACE, SECRET, Store, VOLUME};
use super::undo::{Api, assert_has, assert_lacks};

/// Runs `controller` again and again during `command`.
fn with_controller(
    test: &ToolTest,
    mut controller: impl FnMut(&Store<'_>),
    command: impl FnOnce(Api<'_>) -> String + Send,
) -> String {
    let (store, instance, (sender, output)) = (Store::new(test, "/registry/"), &test.instance, channel());
    std::thread::scope(|threads| {
        threads.spawn(move || sender.send(command(Api(instance, "3"))));
        loop {
            match output.recv_timeout(Duration::from_millis(20)) {
                Err(RecvTimeoutError::Timeout) => controller(&store),
                output => return output.expect("the command ends as expected"),
            }
        }
    })
}

#[test]
fn an_owner_and_its_dependents_return_in_one_transaction() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let (account, set, pod) = ("serviceaccounts/shop/default", "statefulsets/shop/db", "pods/shop/db-0");
    store.create_all(&[NAMESPACE, account, DATABASE], &[]);
    store.create_all(&[set], &[DATABASE]);
    store.create_all(&[pod], &[set]);
    store.create_claim(&[set], "Retain");
    store.put(SECRET, ENCRYPTED);
    store.delete(&[NAMESPACE, pod, account, DATABASE, set, CLAIM, SECRET]);

    assert_has(&store.api.run("restore --namespace shop --yes"), "6 to create, 0 to replace, 1 skipped.");
    assert_eq!(store.revision(account), store.revision(NAMESPACE));
    assert_eq!([set, CLAIM, SECRET].map(|path| store.revision(path)), [store.revision(DATABASE); 3]);
    assert_eq!((store.owners(CLAIM), store.is_live(pod)), (1, false));

    // The key of the owner is enough.
    store.client.call(&delete_request(&store.key("secrets/"), &store.key("t"))).expect("a deletion");
    store.delete(&[CLAIM]);
    store.api.run(&format!("restore {}", store.key(DATABASE)));
    assert_eq!([set, CLAIM, SECRET].map(|path| store.revision(path)), [store.revision(DATABASE); 3]);
    assert!(!store.is_live(account));
}

#[test]
fn owners_come_first_beyond_the_limits_of_pages_and_transactions() {
    for flags in [&[][..], &["--max-txn-ops", "4"]] {
        let test = ToolTest::with_flags(flags);
        let store = Store::new(&test, "/registry/");
        let maps = Vec::from_iter((0..140).map(|number| format!("configmaps/shop/{number}")));
        let maps = Vec::from_iter(maps.iter().map(String::as_str));
        store.put(SECRET, ENCRYPTED);
        store.create_all(&maps, &["deployments/shop/web"]);
        store.create_all(&["deployments/shop/web"], &[DATABASE]);
        store.create_all(&[DATABASE], &[]);
        let since = store.now();
        store.api.run("del --prefix /registry/");

        let (page, _) = history(&test.instance, &format!("/history/at?undo=true&namespace=shop&since={since}&limit=1"));
        assert!(page[0]["value"].as_str().is_some_and(|value| value.contains("deployments/shop/web")), "{page:?}");

        assert_has(&store.api.run(&format!("restore --since {since} --yes")), "Restored 143 keys.");
        for map in maps {
            assert!([DATABASE, "deployments/shop/web", map, SECRET].map(|path| store.revision(path)).is_sorted());
        }
    }
}

#[test]
fn owners_in_a_cycle_return() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    store.create_all(&[SECRET], &[DATABASE, SECRET]);
    store.create_all(&[DATABASE], &[SECRET]);
    store.delete(&[SECRET, DATABASE]);

    store.api.run("restore --since rev:1 --yes");
    assert_eq!((store.owners(SECRET), store.revision(SECRET)), (2, store.revision(DATABASE)));
}

/// Each of these keys is also the key of the next one's Namespace.
#[test]
fn nested_roots_do_not_exhaust_the_stack() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/");
    let metadata = json!({"name": "namespaces", "namespace": "namespaces", "uid": "1"});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata}).to_string();
    (1..=1500).for_each(|depth| store.put(&format!("{}namespaces/namespaces", "jobs/".repeat(depth)), job.clone()));
    let at = store.now();
    store.api.run("del --prefix /");

    let (page, _) = history(&test.instance, &format!("/history/at?undo=true&api=3&key=/&prefix=true&at={at}&limit=1"));
    assert_eq!(page.len(), 1);
}

#[test]
fn a_rescued_claim_keeps_only_the_owners_that_stay() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let owners @ [gone, ending, replaced, _] =
        ["statefulsets/shop/a", "statefulsets/shop/b", DATABASE, "farm.example/geese/shop/c"];
    store.create_all(&owners, &[]);
    store.create_claim(&owners, "Delete");
    let since = store.now();
    store.delete(&[gone]);
    store.mark(ending);
    store.set_metadata(replaced, "uid", "other".into());
    store.mark(CLAIM);
    store.set_metadata(CLAIM, "labels", json!({"added": "later"}));

    let preview = store.api.run(&format!("restore --since {since} --dry-run"));
    assert_has(&preview, "its deletion is stopped; without its owner Database orders\nPreview");

    store.api.run(&format!("restore {}", store.key(CLAIM)));
    let metadata = store.get(CLAIM)["metadata"].take();
    assert_eq!((store.owners(CLAIM), &metadata["ownerReferences"][0]["kind"]), (1, &json!("Goose")));
    assert_eq!(metadata["labels"]["added"], "later");
}

#[test]
fn a_definition_returns_with_its_resources() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let all = [DEFINITION, DATABASE, "shop.example/databases/blog/posts", "secrets/blog/root"];
    store.create_all(&all[..3], &[]);
    store.create_all(&all[3..], &[all[2]]);
    store.mark(DEFINITION);
    store.set_metadata(DEFINITION, "finalizers", json!(["customresourcecleanup.apiextensions.k8s.io"]));
    store.mark(DATABASE);
    store.delete(&all[2..]);

    store.api.run(&format!("restore {}", store.key(DEFINITION)));
    assert_eq!(all.map(|path| store.owners(path)), [0, 0, 0, 1]);
    assert!(store.get(DEFINITION)["metadata"]["finalizers"].is_null());
}

#[test]
fn the_range_of_an_accident_has_no_deletions_of_others() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let others =
        ["clusterrolebindings/before", "clusterrolebindings/during", "secrets/blog/after", "secrets/shop/slow"];
    store.create_all(&others, &[]);
    store.create_all(&[NAMESPACE, SECRET, DATABASE], &[]);
    store.mark(others[3]);
    store.delete(&[others[0]]);
    store.mark(NAMESPACE);
    let since = format!(" --since rev:{}", store.revision(NAMESPACE));
    assert_eq!(store.api.undo_commands(&since).len(), 1);
    store.delete(&[others[3], SECRET, others[1], DATABASE, NAMESPACE, others[2]]);

    // This feed doesn't see the other namespaces.
    assert_has(&store.api.undo_commands(" --namespace shop")[0], " --namespace shop");
    let output = store.api.run(&store.api.undo_commands(&since)[0]);
    assert_has(&output, "Secret shop/slow; its deletion had begun earlier");
    assert_eq!([NAMESPACE, SECRET, DATABASE].map(|path| store.is_live(path)), [true; 3]);
    assert_eq!(others.map(|path| store.is_live(path)), [false; 4]);
}

#[test]
fn the_record_of_a_release_returns_as_deployed() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    store.create_all(&[SECRET], &[]);
    for status in ["deployed", "uninstalling", "uninstalled"] {
        store.set_metadata(SECRET, "labels", json!({"owner": "helm", "status": status}));
    }
    store.delete(&[SECRET]);

    store.api.run("restore --since rev:1 --yes");
    assert_eq!(store.get(SECRET)["metadata"]["labels"]["status"], "deployed");
}

#[test]
fn an_encrypted_object_loses_only_changes_that_may_have_marked_it() {
    let test = ToolTest::new();
    let (store, later) = (Store::new(&test, "/registry/"), [ENCRYPTED, b"later"].concat());
    for value in [ENCRYPTED, &later] {
        [SECRET, CLAIM].iter().for_each(|path| store.put(path, value));
    }
    store.delete(&[SECRET, CLAIM]);

    assert_has(&store.api.run("restore --since rev:1 --yes"), "without its changes in the range");
    assert_eq!([SECRET, CLAIM].map(|path| store.find(path).expect("it is back").value), [later, ENCRYPTED.to_vec()]);
}

#[test]
fn a_copy_of_an_object_is_a_plain_key() {
    let test = ToolTest::new();
    let (store, copy) = (Store::new(&test, "/"), "backups/2026/shop/root");
    store.create_all(&[SECRET], &[]);
    store.put(copy, store.get(SECRET).to_string());
    store.set_metadata(copy, "labels", json!({"added": "later"}));

    store.api.run(&format!("restore /{copy} --at rev:3"));
    assert_eq!(store.get(copy), store.get(SECRET));
}

#[test]
fn a_node_returns_only_by_name_and_with_a_free_range() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let (old, attachment) = ("minions/old", "volumeattachments/csi-1");
    store.create(old, &[], json!({"podCIDR": "10.244.2.0/24"}));
    store.create_all(&[attachment], &[]);
    store.delete(&[old, attachment]);
    assert_has(&store.api.run("restore --prefix / --at rev:3 --yes"), "0 to create, 0 to replace, 2 skipped");

    store.create("minions/new", &[], json!({"podCIDRs": ["10.244.2.0/24"]}));
    assert_has(&store.api.fail("restore /registry/minions/old"), "another Node has the Pod CIDR 10.244.2.0/24");
    store.delete(&["minions/new"]);
    store.api.run("restore /registry/minions/old");
    assert!(store.is_live(old));
}

#[test]
fn a_claim_gets_its_retained_volume_and_a_service_its_port() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let (service, endpoints, ports) =
        ("services/specs/shop/web", "services/endpoints/shop/web", "ranges/servicenodeports");
    let allocate = |data| {
        store.put(
            ports,
            json!({"apiVersion": "v1", "kind": "RangeAllocation", "range": "30000-32767", "data": data}).to_string(),
        )
    };
    store.create_all(&[NAMESPACE], &[]);
    store.create_claim(&[], "Retain");
    store.create(service, &[], json!({"ports": [{"nodePort": 30009}]}));
    store.put(endpoints, json!({"apiVersion": "v1", "kind": "Endpoints"}).to_string());
    allocate("AgA=");
    store.delete(&[NAMESPACE, CLAIM, service, endpoints, VOLUME]);
    allocate("AQ==");
    assert_lacks(&store.api.run("restore --namespace shop --yaml"), "RangeAllocation");

    let output = store.api.run(&format!("restore --namespace shop --yes --exclude {}", store.key(VOLUME)));
    assert_has(&output, "Restore the PersistentVolume first");
    assert_eq!((store.get(ports)["data"].take(), store.is_live(endpoints)), (json!("AgE="), true));

    assert_has(&store.api.run(&format!("restore {}", store.key(CLAIM))), "make sure that its storage still exists");
    assert_eq!((store.get(CLAIM)["spec"]["volumeName"].take(), store.is_live(VOLUME)), (json!("disk"), true));
}

#[test]
fn an_object_that_cannot_be_decoded_is_blocked() {
    let test = ToolTest::new();
    for store in ["/registry/", "/clusters/blue/"].map(|root| Store::new(&test, root)) {
        store.put(DATABASE, *b"\xd9\xd9\xf7\xa0");
        store.delete(&[DATABASE]);
        assert_has(&store.api.fail(&format!("restore {}", store.key(DATABASE))), "it can't be decoded");
    }
}

#[test]
fn a_namespace_is_found_in_any_root() {
    let roots =
        ["/kubernetes.io/", "/clusters/blue/", "/clusters/blue2/", "/clusters/blue.example/", "/registry/tenant/", "/"];
    let test = ToolTest::new();
    let stores = roots.map(|root| Store::new(&test, root));
    let paths = [NAMESPACE, SECRET, DATABASE, "serving.example/services/shop/a", "leases/shop/a", "events/shop/a"];
    for (number, store) in stores.iter().enumerate() {
        store.create_all(&paths, &[]);
        store.put(SECRET, ENCRYPTED);
        store.put("notes/shop/plain", "text");
        store.delete(&paths);
        store.delete(&["notes/shop/plain"]);

        if number == 0 {
            assert_has(&store.api.run("restore --namespace shop --dry-run"), "4 to create");
            assert_has(&store.api.run("restore --namespace shop --since 1h --dry-run"), "4 to create");
            assert_has(&store.api.run("log --feed --namespace shop"), "Namespace shop deleted, 4 objects");
            assert_lacks(&store.api.run("log --feed"), "Lease");
        }
    }

    for moment in ["", " --since 1h"] {
        assert_has(&stores[0].api.fail(&format!("restore /clusters/ --namespace shop --yes{moment}")), "several roots");
    }
    assert_has(&stores[1].api.run("restore /clusters/blue --namespace shop --since 1h --dry-run"), "4 to create");
    assert_has(&stores[1].api.run("restore /clusters/blue/secrets/ --namespace shop --dry-run"), "1 to create");
    assert_eq!(stores[1].api.undo_commands(" /clusters/blue --namespace shop").len(), 1);
    for store in &stores {
        assert_has(&store.api.run(&format!("restore {} --namespace shop --yes", store.root)), "Restored 4 keys.");
        assert_eq!(paths.map(|path| store.is_live(path)), [true, true, true, true, false, false], "{}", store.root);
    }
}

#[test]
fn dependents_are_shown_only_to_those_who_may_read_them() {
    let test = ToolTest::with_flags(&["--ringd-key-history", "readers"]);
    let store = Store::new(&test, "/registry/");
    store.create_all(&[DATABASE], &[]);
    store.create_all(&[SECRET], &[DATABASE]);
    store.delete(&[DATABASE, SECRET]);
    let grant = "role grant-permission reader --prefix read /registry/shop.example/";
    for line in
        ["user add root:pw", "user add ann:pw", "role add reader", grant, "user grant-role ann reader", "auth enable"]
    {
        store.api.run(line);
    }

    let preview = |user| store.api.run(&format!("--user {user}:pw restore {} --dry-run", store.key(DATABASE)));
    assert_has(&preview("root"), SECRET);
    assert_lacks(&preview("ann"), SECRET);
}

/// The changes happen while the command waits for the answer, so no race decides the result.
#[test]
fn a_deletion_that_goes_on_is_followed() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    let set = "statefulsets/shop/db";
    store.create_all(&[NAMESPACE, DATABASE, SECRET, set], &[]);
    store.create_claim(&[], "Delete");
    let created = store.revision(set);

    for (deleted, is_complete) in [([SECRET, DATABASE], true), ([CLAIM, VOLUME], false)] {
        store.mark(NAMESPACE);
        let mut terminal =
            test.terminal("\"$RINGCTL\" restore --namespace shop --settle 0s", 400, &[("ETCDCTL_API", "3")]);
        terminal.wait_for("Restore 1 key? [y/N]");
        store.delete(&deleted);
        terminal.type_keys("y\n");

        let (status, screen) = terminal.finish();
        assert_eq!((status.success(), screen.contains("a new, empty one")), (is_complete, !is_complete), "{screen}");
        assert!([NAMESPACE, DATABASE, SECRET, CLAIM].iter().all(|path| store.is_live(path)));
    }
    assert!(store.revision(set) > created);
}

#[test]
fn an_object_that_does_not_stay_fails_the_restore() {
    let test = ToolTest::new();
    let store = Store::new(&test, "/registry/");
    store.create_all(&[SECRET], &[]);
    store.set_metadata(SECRET, "managedFields", json!([{"manager": "argocd-controller"}]));
    store.delete(&[SECRET]);

    let restore = format!("restore {} --settle 60s", store.key(SECRET));
    let output = with_controller(&test, |store| store.delete(&[SECRET]), |api| api.fail(&restore));
    assert_has(&output, "it keeps being deleted through 127.0.0.1");
    assert_has(&output, "probably by argocd-controller, which manages it. Stop or pause that program");
}
