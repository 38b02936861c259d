//! Rescues after random damage, from members that differ, and those that are refused.

use std::fs;
use std::process::Command;

use ringd_messages::v3::PermissionType;
use ringd_testkit::v3::put_request;
use ringd_testkit::{build_program, flip_bit, wait_until};

use super::copies::{DATABASE, DirectoryCopy};
use super::pages::{self, PAGE};
use super::store::{Rescue, Store};
use super::workload::{Random, Workload, compact, state_at};
use super::{objects, printed, ringwal, started};
use crate::replace::replacement::Program::Etcd;

/// Damage that shows in the structure of the file.
fn damage_pages(random: &Random, file: &mut Vec<u8>) {
    let used = Vec::from_iter(
        (0..file.len() / PAGE).filter(|page| file[page * PAGE..].starts_with(&(*page as u64).to_le_bytes())),
    );
    let (root, top) = (pages::root(file), pages::bucket(file, "key"));
    let high = [vec![0, 1, root, top], pages::children(file, top)].concat();

    for _ in 0..random.pick(&[1, 1, 2, 5, 30]) {
        let page = random.pick(random.pick(&[&used, &used, &high]));
        match random.below(3) {
            0 => file[page * PAGE..][..PAGE].fill_with(|| random.below(256) as u8),
            _ => pages::zero(file, page),
        }
    }
    if random.below(10) == 0 {
        file.truncate(random.pick(&used) * PAGE);
    }
}

/// `first` is the entry with which a purged log begins.
fn rescue_at_random(original: &DirectoryCopy, first: u64, state: &[serde_json::Value], rounds: usize) {
    let (random, database) = (Random::new(), fs::read(&original.database).unwrap());
    let rounds = std::env::var("FUZZ_ITERATIONS").map_or(rounds, |rounds| rounds.parse().unwrap());
    let (mut complete, mut listing) = (0, 0);

    for round in 0..rounds {
        let mut file = database.clone();
        original.write_log(original.records.iter());
        if random.below(5) == 0 {
            // Only a whole log can tell every flipped bit.
            let at = random.below(file.len() / PAGE) * PAGE + random.below(random.pick(&[32, 200, PAGE]));
            file[at] ^= 1 << random.below(8);
        } else {
            if random.below(4) > 0 {
                original.purge_before(first);
            }
            if random.below(5) > 0 {
                damage_pages(&random, &mut file);
            }
            let log_bytes = fs::metadata(&original.log).unwrap().len() as usize;
            for _ in 0..random.pick(&[0, 0, 1, 3]) {
                flip_bit(&original.log, random.below(log_bytes) as u64);
            }

            // Nothing can reveal a cut between two records, whose offsets are even.
            if random.below(6) == 0 {
                let lost = random.below(random.pick(&[log_bytes / 50, log_bytes - 2]));
                let log = fs::File::options().write(true).open(&original.log).unwrap();
                log.set_len((log_bytes - 2 - lost) as u64 | 1).unwrap();
            }
        }
        fs::write(&original.database, file).unwrap();

        let (code, _, err) = ringwal(&original.path, "verify");
        let rescue = Rescue::try_of(&original.path, random.pick(&["", "--include-unconfirmed"]));
        assert!(
            code == 1 || code == 0 && rescue.as_ref().is_some_and(|it| it.listed.is_empty()),
            "round {round}: {err}"
        );
        if let Some(rescue) = rescue {
            rescue.check(&rescue.keys(), state, &format!("round {round}"));
            complete += usize::from(rescue.is_complete());
            listing += usize::from(!rescue.listed.is_empty());
        }
    }
    assert!(complete > rounds / 5 && listing > rounds / 20, "{complete} and {listing} of {rounds}");
}

#[test]
fn random_damage_leaves_no_wrong_key_unlisted() {
    let store = Store::run();
    rescue_at_random(&store.copy(), store.first_logged.1, &store.state, 60);
}

#[test]
fn random_damage_leaves_no_wrong_key_unlisted_after_requests_that_fail() {
    let etcd = Workload::run(400);
    let first = etcd.entries.range(etcd.compacted - 30..).next().unwrap().1;
    rescue_at_random(&etcd.copy(), *first, &etcd.states[&etcd.revision], 200);
}

#[test]
fn no_beginning_of_a_log_disagrees_with_a_healthy_database() {
    let etcd = Workload::run(400);
    let (copy, state) = (etcd.copy(), &etcd.states[&etcd.revision]);

    for first in etcd.entries.values().step_by(9) {
        copy.purge_before(*first);
        let report = objects(1, &copy.path, "verify").remove(0);
        assert!(report["findings"].as_array().unwrap().len() == 1 && report["starts"] == false, "{first}: {report}");

        let rescue = Rescue::of(&copy.path, "");
        assert!(rescue.is_complete() && rescue.keys() == *state, "{first}: {}", rescue.summary);
    }
}

#[test]
fn a_member_that_has_skipped_an_entry_is_found() {
    let mut cluster = started(3, &["--election-timeout=1000"]);
    let paths = [0, 1, 2].map(|member| cluster.nodes[member].data_dir.clone());
    cluster.put(0, "deleted", "1");
    compact(&cluster.grpc(0), cluster.put(0, "deleted", "2"));
    let before = cluster.put(0, "before", "1");
    cluster.hand_over_to(0);
    cluster.wait_for_reads(2);
    cluster.stop(2);

    // As in etcd 3.5.0, the database records an entry without its change.
    let skipped = cluster.put(0, "skipped", "1");
    let logged = objects(0, &paths[0], "log skipped").into_iter().chain(objects(0, &paths[1], "log skipped"));
    let index = logged.filter_map(|line| line["raft"].as_u64()).max().unwrap();
    let (path, name) = (paths[2].join(DATABASE), b"consistent_index");
    let mut file = fs::read(&path).unwrap();
    for at in Vec::from_iter((0..file.len()).filter(|at| file[*at..].starts_with(name))) {
        file[at + name.len()..][..8].copy_from_slice(&index.to_be_bytes());
    }
    fs::write(&path, file).unwrap();

    // Its first start would compare the hashes.
    cluster.members[2].etcd_flags.push("--experimental-initial-corrupt-check=false".to_owned());
    cluster.start(2, Etcd);
    (0..3).for_each(|number| _ = cluster.put(0, &format!("after/{number}"), "1"));
    let state = state_at(&cluster.grpc(0), 0);
    (0..3).for_each(|member| cluster.wait_for_reads(member));
    assert_eq!((skipped, cluster.get(2, "skipped")), (before + 1, None));

    let (code, out, err) = ringwal(&paths[0], &format!("diff {}", paths[2].display()));
    assert!(
        code == 1 && out.contains("- skipped") && out.contains(&format!("first differ at rev:{skipped};")),
        "{out}{err}"
    );
    let mut unread = Command::new(build_program("ringwal"));
    unread.arg("diff").args([&paths[0], &paths[2]]).stdout(std::io::pipe().unwrap().1);
    assert_eq!(unread.status().unwrap().code(), Some(1), "a closed pipe hides the difference");

    let (code, out, err) = ringwal(&paths[0], &format!("diff {}", paths[1].display()));
    assert!(code == 0 && out.starts_with("they are equal"), "{out}{err}");
    assert_eq!(ringwal(&paths[0], &format!("diff {} before", paths[2].display())).0, 0);

    (0..3).for_each(|member| cluster.stop(member));
    let report = printed(1, &paths[2], "verify");
    assert!(report.contains("lacks the change of skipped") && report.contains("replace this member"), "{report}");
    assert!(!report.contains("in short"), "{report}");
    printed(0, &paths[0], "verify");
    assert_eq!(Rescue::of(&paths[2], "").keys(), state);
}

#[test]
fn authentication_stays_on_and_refused_writes_stay_refused() {
    let mut cluster = started(1, &[]);
    let client = cluster.grpc(0);
    client.enable_auth(&[("alice", PermissionType::ReadWrite, "own", "")]);
    let token = client.log_in("alice", "alice").unwrap();
    client.call_with(&[("token", &token)], &put_request("own", "1")).unwrap();
    client.call_with(&[("token", &token)], &put_request("other", "1")).unwrap_err();
    drop(client);
    cluster.stop(0);

    let copy = DirectoryCopy::of(&cluster.nodes[0].data_dir);
    printed(0, &copy.path, "verify");
    for path in [&copy.path, &copy.database] {
        let rescue = Rescue::of(path, "");
        assert_eq!((rescue.keys().len(), &rescue.summary["users"]), (1, &2.into()));

        let restored = rescue.restore_with(Some(("root", "root")));
        let client = restored.grpc(0);
        let token = client.log_in("alice", "alice").unwrap();
        client.call_with(&[("token", &token)], &put_request("own", "2")).unwrap();
        client.call(&put_request("own", "3")).unwrap_err();
    }
}

#[test]
fn a_rescue_overwrites_nothing_and_waits_for_the_member_to_stop() {
    let mut cluster = started(1, &[]);
    cluster.put(0, "key", "value");
    let (path, out) = (cluster.nodes[0].data_dir.clone(), cluster.scratch.path().join("out.db"));
    let refusal = |out: &std::path::Path| {
        let (code, _, err) = ringwal(&path, &format!("rescue {}", out.display()));
        assert_eq!(code, 2, "{err}");
        err
    };

    assert!(refusal(&out).contains("is running"));
    cluster.kill(0);
    wait_until("the lock to be released", || !printed(0, &path, "verify").contains("is running"));
    assert!(refusal(&path.join("member/snap/new.db")).contains("stay unchanged"));

    let text = printed(0, &path, &format!("rescue {}", out.display()));
    assert!(
        text.contains("nothing is known to be lost") && text.contains("--bump-revision 1000000000 --mark-compacted")
    );
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&fs::metadata(&out).unwrap()) & 0o777, 0o600);

    fs::write(&out, "precious").unwrap();
    assert!(refusal(&out).contains("exists already"));
    assert_eq!(fs::read(&out).unwrap(), b"precious");
}
