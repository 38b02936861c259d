//! The ways in which etcd's files break, as its users report them. `verify` names each, and etcd runs on what `rescue` writes.

use std::fs;

use ringd_messages::v3::*;
use ringd_testkit::flip_bit;

use super::copies::{DATABASE, DirectoryCopy};
use super::pages::{self, PAGE};
use super::store::{LEASE, Rescue, Store, etcd_starts, key, value};
use super::workload::state_at;
use super::{objects, printed, ringwal, started};
use crate::replace::replacement::Program::Ringd;

fn edit(copy: &DirectoryCopy, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(&copy.database).unwrap();
    change(&mut bytes);
    fs::write(&copy.database, bytes).unwrap();
}

/// Checks `verify` against etcd, and the rescue against the keys that etcd had. At most `lost` of them may be wrong or missing.
fn check(store: &Store, copy: &DirectoryCopy, name: &str, verdict: &str, lost: usize) -> Rescue {
    let (report, before) = (objects(1, &copy.path, "verify").remove(0), contents(copy));
    assert!(report["findings"].to_string().contains(verdict), "{name}: {report}");
    assert!(report["findings"][0]["remedy"].as_str().unwrap().contains("ringwal rescue"), "{name}: {report}");
    assert_eq!(report["starts"] != false, etcd_starts(&copy.path), "{name}: {report}");

    let rescue = Rescue::of(&copy.path, "");
    let right = rescue.check(&state_at(&rescue.restore().grpc(0), 0), &store.state, name);
    println!("{name}: {right} of {} keys; {}", store.state.len(), rescue.summary);
    assert!(right + lost >= store.state.len(), "{name}: {right} of {}: {}", store.state.len(), rescue.summary);
    assert!(contents(copy) == before, "{name}: the files have changed");
    rescue
}

fn contents(copy: &DirectoryCopy) -> Vec<Vec<u8>> {
    let files = ["member/wal", "member/snap"].into_iter().flat_map(|name| fs::read_dir(copy.path.join(name)).unwrap());
    files.map(|file| fs::read(file.unwrap().path()).unwrap()).collect()
}

#[test]
fn a_healthy_member_is_rescued_with_its_history_leases_and_users() {
    let store = Store::run();
    let with_old_database = store.copy();
    fs::write(&with_old_database.database, &store.previous_database).unwrap();

    for copy in [store.copy(), store.purged_copy(), with_old_database] {
        assert_eq!(objects(0, &copy.path, "verify")[0]["starts"], true);
        let rescue = Rescue::of(&copy.path, "");
        assert!(rescue.is_complete(), "{}", rescue.summary);
        assert!(ringwal(&rescue.file, &format!("diff {}", copy.path.display())).1.contains("they are equal"));

        let (cluster, earlier) = (rescue.restore(), store.first_logged.0);
        assert_eq!(state_at(&cluster.grpc(0), 0), store.state);
        assert_eq!(state_at(&cluster.grpc(0), earlier), objects(0, &copy.path, &format!("ls --at rev:{earlier}")));
        assert_eq!(cluster.call(0, &LeaseTimeToLiveRequest { id: LEASE, keys: false }).granted_ttl, 5000);
        assert_eq!(cluster.method::<AuthUserListResponse>(0, Method::UserList, &()).users, ["alice"]);
    }

    let (copy, last) = (store.purged_copy(), store.state.iter().filter_map(|line| line["modRevision"].as_i64()).max());
    let cluster = Rescue::of(&copy.path, "--bump-revision 5000").restore();
    assert_eq!((state_at(&cluster.grpc(0), 0), cluster.put(0, "new", "")), (store.state.clone(), last.unwrap() + 5001));
}

#[test]
fn a_damaged_log_costs_no_key() {
    let store = Store::run();
    let incident = |name, verdict, damage: &dyn Fn(&DirectoryCopy)| {
        let copy = store.purged_copy();
        damage(&copy);
        let rescue = check(&store, &copy, name, verdict, 0);
        assert!(rescue.listed.is_empty(), "{name}: {}", rescue.summary);
    };
    let find = |copy: &DirectoryCopy, text: &str| {
        let log = fs::read(&copy.log).unwrap();
        log.windows(text.len()).rposition(|bytes| bytes == text.as_bytes()).unwrap() as u64
    };

    incident("crc mismatch", "wrong length or checksum", &|copy| flip_bit(&copy.log, find(copy, &value(1000, 4))));
    incident("wal: file not found", "an earlier file is missing", &|copy| {
        fs::rename(&copy.log, copy.log.with_file_name("0000000000000001-0000000000000fff.wal")).unwrap();
    });
    incident("the end of the log is lost", "but the log ends with", &|copy| {
        let kept = &copy.records[copy.find(store.first_logged.1)..copy.records.len() - 20];
        copy.write_log(copy.records[..2].iter().chain(kept));
    });
    incident("the snapshot is lost", "missing or damaged", &|copy| {
        let files = fs::read_dir(copy.path.join("member/snap")).unwrap().map(|file| file.unwrap().path());
        files.filter(|file| *file != copy.database).for_each(|file| fs::remove_file(file).unwrap());
    });

    // Some releases of etcd repair this one.
    let copy = store.purged_copy();
    let head = [&400_u64.to_le_bytes()[..], b"\x08\x02\x10\x01\x1a\x89\x03 the beginning of an entry"].concat();
    fs::write(&copy.log, [fs::read(&copy.log).unwrap(), head].concat()).unwrap();
    assert!(printed(1, &copy.path, "verify").contains("longer than the rest of the file"));
    let rescue = Rescue::of(&copy.path, "");
    assert!(rescue.listed.is_empty(), "{}", rescue.summary);
    assert_eq!(state_at(&rescue.restore().grpc(0), 0), store.state);
}

#[test]
fn a_copy_that_ends_within_the_log_is_not_called_complete() {
    let store = Store::run();
    let copy = store.copy();
    let (log, last) = (fs::read(&copy.log).unwrap(), value(1290, 5));
    fs::write(&copy.log, &log[..log.windows(last.len()).rposition(|bytes| bytes == last.as_bytes()).unwrap()]).unwrap();

    fs::write(&copy.database, &store.previous_database).unwrap();
    let rescue = Rescue::of(&copy.path, "");
    assert!(rescue.summary["losses"].to_string().contains("ends within a record"), "{}", rescue.summary);

    // A torn write was never acknowledged.
    let cut = fs::read(&copy.log).unwrap();
    fs::write(&copy.log, [&cut[..], &[0; PAGE]].concat()).unwrap();
    assert!(Rescue::of(&copy.path, "").is_complete());

    // Without the last transaction, nothing shows how long the log was.
    fs::write(&copy.log, cut).unwrap();
    for database in [[&[0; 2 * PAGE], &store.previous_database[2 * PAGE..]].concat(), Vec::new()] {
        fs::write(&copy.database, database).unwrap();
        let rescue = Rescue::of(&copy.path, "");
        rescue.check(&rescue.keys(), &store.state, "a cut log");
        assert_eq!(rescue.listed[&key(1290)], "uncertain");
    }
}

#[test]
fn an_empty_database_stops_neither_etcd_nor_ringd() {
    let mut cluster = started(1, &[]);
    let path = cluster.nodes[0].data_dir.clone();
    cluster.put(0, "key", "value");
    cluster.stop(0);

    fs::write(path.join(DATABASE), "").unwrap();
    assert!(etcd_starts(&path));
    assert_ne!(objects(1, &path, "verify")[0]["starts"], false);

    cluster.start(0, Ringd);
    assert_eq!(cluster.get(0, "key").as_deref(), Some("value"));
}

#[test]
fn the_log_replaces_an_old_or_half_written_database() {
    let store = Store::run();
    let incident = |name, verdict, damage: &dyn Fn(&mut Vec<u8>)| {
        let copy = store.purged_copy();
        edit(&copy, damage);
        let rescue = check(&store, &copy, name, verdict, 0);
        assert!(rescue.is_complete(), "{name}: {}", rescue.summary);
    };

    incident("an old db", "older than the snapshot", &|file| file.clone_from(&store.old_database));
    incident("a zeroed root", "page", &|file| {
        let root = pages::root(file);
        pages::zero(file, root);
    });
    incident("zeroed meta pages", "no valid meta page", &|file| file[..2 * PAGE].fill(0));
    incident("a half-written transaction", "page", &|file| {
        let (root, top) = (pages::root(file), pages::bucket(file, "key"));
        let before = |page: usize| store.previous_database.get(page * PAGE..(page + 1) * PAGE).unwrap_or(&[0; PAGE]);
        for page in (2..file.len() / PAGE).filter(|page| ![root, top].contains(page)) {
            file[page * PAGE..][..PAGE].copy_from_slice(before(page));
        }
    });

    let empty_top = |file: &mut Vec<u8>| {
        let top = pages::bucket(file, "key") * PAGE;
        file[top + 8..top + 16].copy_from_slice(&[2, 0, 0, 0, 0, 0, 0, 0]);
    };
    incident("an earlier leaf in place of all keys", "the log and the database differ", &empty_top);

    // Without a log, the transaction before is the best one, even if the last root looks like a valid one.
    let (copy, previous) = (store.copy(), store.copy());
    fs::write(&previous.database, &store.previous_database).unwrap();
    edit(&copy, |file| *file = [&file[..2 * PAGE], &store.previous_database[2 * PAGE..]].concat());
    let keys = |copy: &DirectoryCopy| Rescue::of(&copy.database, "").keys();
    assert!(keys(&copy) == keys(&previous));

    let copy = store.copy();
    edit(&copy, empty_top);
    assert!(keys(&copy) == store.state);
}

#[test]
fn keys_come_from_the_log_if_the_database_is_lost() {
    let store = Store::run();
    let older = store.state.iter().filter(|line| line["modRevision"].as_i64().unwrap() < store.first_logged.0).count();

    // The lease of these keys is older than the log.
    let leased = store.state.iter().filter(|line| line["lease"].is_string()).count();
    let copy = store.purged_copy();
    fs::remove_file(&copy.database).unwrap();
    let rescue = check(&store, &copy, "no db", "older than the snapshot", older + leased);
    assert_eq!(rescue.listed[&key(1000)], "from-log");

    let rescue = Rescue::of(&copy.path, "--include-unconfirmed");
    assert_eq!(rescue.check(&rescue.keys(), &store.state, "with the flag"), store.state.len() - older);
    assert!(rescue.summary["losses"].to_string().contains("lease revoke 0000000000000007"), "{}", rescue.summary);

    let copy = store.copy();
    fs::remove_file(&copy.database).unwrap();
    assert!(check(&store, &copy, "no db, but the whole log", "older than the snapshot", 0).is_complete());
}

#[test]
fn a_zeroed_page_costs_at_most_its_own_keys() {
    let store = Store::run();
    let original = fs::read(&store.copy().database).unwrap();
    let branches = pages::children(&original, pages::bucket(&original, "key"));
    let leaves = Vec::from_iter(branches.iter().flat_map(|branch| pages::children(&original, *branch)));

    let recent = leaves[leaves.len() - 20];
    for (name, page, lost) in [
        ("a compacted leaf", leaves[10], pages::items(&original, leaves[10])),
        ("a recent leaf", recent, 0),
        ("a branch", branches[0], pages::items(&original, branches[0])),
    ] {
        let copy = store.purged_copy();
        edit(&copy, |file| pages::zero(file, page));
        let rescue = check(&store, &copy, name, &format!("page {page} "), lost);
        assert!(rescue.listed.values().all(|doubt| doubt != "uncertain"), "{name}: {}", rescue.summary);

        if page == branches[0] {
            let rescue = Rescue::of(&copy.path, "--include-unconfirmed");
            assert_eq!(rescue.check(&rescue.keys(), &store.state, "with the flag"), store.state.len());
        }
    }
}

#[test]
fn the_log_reveals_a_changed_value_and_a_foreign_database() {
    let store = Store::run();
    for number in [1000, 1005] {
        let (copy, right) = (store.purged_copy(), value(number, 4));
        edit(&copy, |file| {
            while let Some(at) = file.windows(right.len()).position(|bytes| bytes == right.as_bytes()) {
                file[at + 20] ^= 1;
            }
        });
        let rescue = check(&store, &copy, "a changed value", &key(number), 0);
        assert_eq!(Vec::from_iter(rescue.listed), [(key(number), "from-log".to_owned())]);
    }

    let (other, copy) = (super::workload::Workload::run(20), store.purged_copy());
    let foreign = other.copy();
    fs::copy(&copy.database, &foreign.database).unwrap();
    assert!(printed(1, &foreign.path, "verify").contains("different clusters"));
    assert_eq!(Rescue::of(&foreign.path, "").keys(), store.state);
}

#[test]
fn a_broken_list_of_free_pages_is_found() {
    let store = Store::run();
    let rescue = Rescue::of(&store.copy().path, "");
    let cluster = rescue.restore_without_start();

    // The last transaction of a restore lowers the index.
    let copy = DirectoryCopy::of(&cluster.nodes[0].data_dir);
    printed(0, &copy.path, "verify");
    assert!(Rescue::of(&copy.path, "").is_complete());

    // Old releases of etcd write the list. This one is the root, which is in use.
    edit(&copy, |file| {
        let (meta, root) = (pages::meta(file) * PAGE + 16, pages::root(file));
        assert_ne!(pages::free_list(file), root);
        file[meta + 32..meta + 40].copy_from_slice(&(root as u64).to_le_bytes());
        let fnv = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let checksum = file[meta..meta + 56].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
        file[meta + 56..meta + 64].copy_from_slice(&checksum.to_le_bytes());
    });
    assert!(check(&store, &copy, "a broken free list", "list of free pages", 0).is_complete());
}
