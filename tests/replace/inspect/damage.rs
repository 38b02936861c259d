//! Damage is named, and hides no more than it must.

use std::fs;
use std::rc::Rc;

use ringd::history::change::changes;
use ringd::history::replay::History as _;
use ringd::history::replay::etcd::{EtcdHistory, EtcdSource};
use ringd_storage::etcd::inspect::EtcdFiles;
use ringd_storage::io::damage::DamageList;
use ringd_testkit::flip_bit;

use super::workload::{Random, Workload};
use super::{objects, printed, ringwal};

const PAGE: usize = 4096;

#[test]
fn reading_continues_behind_a_flipped_bit_in_the_log() {
    let etcd = Workload::run(200);
    for lost in [20, etcd.compacted + 20] {
        let copy = etcd.copy();
        let offset = copy.records[copy.find(etcd.entries[&lost])].0;
        flip_bit(&copy.log, offset + 30);

        let place = format!("{} is damaged at byte {offset}", copy.log.display());
        for path in [&copy.path, &copy.log] {
            let (code, out, err) = ringwal(path, "show last");
            assert!(code == 1 && out == "value\n" && err.contains(&place), "{out} {err}");
            assert_eq!(objects(1, path, "verify")[0]["findings"][0]["offset"], offset);
            assert!(printed(1, path, "stat").contains(&place));
            assert!(printed(1, path, "dump").split_once("\ndamage ").unwrap().1.contains("key=last"));
        }

        etcd.check_log(&objects(1, &copy.path, "log --refused"), |revision| {
            revision < lost || revision > etcd.compacted
        });
        etcd.check_log(&objects(1, &copy.log, "log"), |revision| revision < lost);
        assert_eq!(objects(1, &copy.path, "ls"), etcd.states[&etcd.revision]);
    }
}

#[test]
fn reading_continues_behind_a_damaged_page() {
    let etcd = Workload::run(200);
    let (copy, mut losses) = (etcd.copy(), 0);
    let (original, all) = (fs::read(&copy.database).unwrap(), objects(0, &copy.database, "log").len());

    let has_own_number = |page: &usize| original[page * PAGE..].starts_with(&(*page as u64).to_le_bytes());
    for page in (0..original.len() / PAGE).filter(has_own_number) {
        let mut bytes = original.clone();
        bytes[page * PAGE..][..PAGE].fill(0);
        fs::write(&copy.database, bytes).unwrap();

        // Some pages are free.
        let (code, out, err) = ringwal(&copy.database, "log --json");
        let is_named = code == 1 && err.contains(&format!("damaged at byte {}: page {page} ", page * PAGE));
        assert!(is_named || code == 0 && out.lines().count() == all, "{page}: {err}");
        losses += usize::from(out.lines().count() < all && out.contains(r#""key":"last""#));
        assert_eq!(objects(code, &copy.path, "ls"), etcd.states[&etcd.revision], "the log replaces page {page}");
    }
    assert!(losses > 3, "{losses}");

    let (snapshot, bytes) = (&etcd.snapshot.0, fs::read(&etcd.snapshot.0).unwrap());
    flip_bit(snapshot, bytes.windows(8).position(|bytes| bytes == b"longlong").unwrap() as u64);
    let (code, out, err) = ringwal(snapshot, "ls");
    assert!(code == 1 && !out.is_empty() && err.contains("hash doesn't match"), "{err}");
}

fn change_bytes(random: &Random, bytes: &mut Vec<u8>, block: usize) {
    for _ in 0..random.pick(&[1, 2, 10]) {
        let Some(last) = bytes.len().checked_sub(1) else { return };
        let start = random.below(bytes.len()) / block * block;
        let (at, end) = (last.min(start + random.below(random.pick(&[16, 96, block]))), bytes.len().min(start + block));
        match random.below(40) {
            0 => bytes.truncate(at),
            1..4 => bytes[start..end].fill(random.pick(&[0, 0xff])),
            4..7 => bytes.copy_within(start..end, random.below(start + 1) / block * block),
            _ => bytes[at] ^= 1 << random.below(8),
        }
    }
}

#[test]
fn no_content_causes_a_panic_or_an_endless_history() {
    let (etcd, random) = (Workload::run(100), Random::new());
    let copy = etcd.copy();
    let databases = [&copy.database, &etcd.snapshot.0].map(|path| fs::read(path).unwrap());
    let (rounds, mut damaged) = (std::env::var("FUZZ_ITERATIONS").map_or(600, |rounds| rounds.parse().unwrap()), 0);

    for round in 0..rounds {
        let (mut records, mut database) = (copy.records.clone(), databases[random.below(2)].clone());
        records.drain(2..2 + random.pick(&[0, random.below(records.len() - 2)]));
        for _ in 0..random.pick(&[0, 0, 10]) {
            let number = random.below(records.len());
            change_bytes(&random, &mut records[number].1.data, 64);
        }
        copy.write_log(records.iter());

        let mut log = fs::read(&copy.log).unwrap();
        database.truncate(database.len() / PAGE * PAGE);
        for (path, bytes, block) in [(&copy.log, &mut log, 512), (&copy.database, &mut database, PAGE)] {
            if random.below(2) == 0 {
                change_bytes(&random, bytes, block);
            }
            fs::write(path, bytes).unwrap();
        }

        let Some(files) = EtcdFiles::find(random.pick(&[&copy.path, &copy.path, &copy.log]), None).unwrap() else {
            continue;
        };
        let damage = DamageList::default();
        let source = EtcdSource::open(files, &damage).unwrap();
        for history in [EtcdHistory::open(&source, None, Rc::new(|_| true)), EtcdHistory::of_all_versions(&source)] {
            let (mut history, mut count) = (history.unwrap(), 0);
            history.hold_back(false);
            while let Some(mut step) = history.next(None).unwrap() {
                history.replay().read_values(&mut step);
                count += 1 + changes(&step).len();
                assert!(count < 2000, "round {round}");
            }
        }
        damaged += usize::from(!damage.is_empty());
    }
    assert!(damaged > rounds / 3, "{damaged}");
}
