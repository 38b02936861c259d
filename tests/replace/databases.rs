//! The same log goes through etcd and ringd, whose files must then be equal item by item. No etcd starts on ringd's files, because it
//! would repair some differences.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;

use ringd_messages::v3::*;
use ringd_storage::etcd::bolt_reader::BoltReader;
use ringd_storage::etcd::dir::EtcdDir;
use ringd_storage::etcd::schema::{VersionKey, read_number, read_user};
use ringd_storage::etcd::wal_reader::{self, WalReader, WalRecord};
use ringd_storage::ids::AuthRevision;
use ringd_storage::io::fs::FsFile;
use ringd_storage::log::format::HardState;
use ringd_storage::log::record::Entry;
use ringd_testkit::v3::{delete_request, put_request, revision, txn_request};
use ringd_testkit::{free_port, wait_until};

use super::replacement::Program::Ringd;
use super::replacement::Replacement;

const ETCD: usize = 0;
const RINGD: usize = 1;
/// The member that misses all writes, and then gets a snapshot from ringd.
const LATE: usize = 2;

/// Around the fractions and multiples of a page.
const VALUE_SIZES: [usize; 13] = [0, 100, 1000, 1400, 2100, 3000, 4000, 4200, 5500, 6200, 8300, 65_600, 300_000];

struct Database {
    buckets: BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>,
    bytes: u64,
}

impl Database {
    fn read(path: &Path) -> Self {
        let file = File::open(path).unwrap();
        let bytes = file.metadata().unwrap().len();
        let reader = BoltReader::open(FsFile::new(file), bytes).unwrap();

        let (mut buckets, mut names) = (BTreeMap::new(), reader.buckets().unwrap());
        while let Some(bucket) = names.next().unwrap() {
            let (mut found, mut items) = (BTreeMap::new(), reader.items(bucket.value).unwrap());
            while let Some(item) = items.next().unwrap() {
                found.insert(item.key.to_vec(), item.value.to_vec());
            }
            buckets.insert(String::from_utf8(bucket.key.to_vec()).unwrap(), found);
        }
        Self { buckets, bytes }
    }

    fn of_stopped(cluster: &Replacement, member: usize) -> Self {
        Self::read(&EtcdDir::inspect(&cluster.nodes[member].data_dir, None).unwrap().database.unwrap())
    }

    fn get(&self, bucket: &str, key: impl AsRef<[u8]>) -> Option<&[u8]> {
        self.buckets[bucket].get(key.as_ref()).map(Vec::as_slice)
    }

    /// Checks this file of ringd. `etcd` has no free pages.
    fn assert_equals(&self, etcd: &Self, what: &str) {
        assert!(self.buckets.keys().eq(etcd.buckets.keys()), "{what}: {:?}", etcd.buckets.keys());

        let mut differences = Vec::new();
        for (bucket, items) in &etcd.buckets {
            for key in BTreeSet::from_iter(items.keys().chain(self.buckets[bucket].keys())) {
                let values = [etcd, self].map(|database| database.get(bucket, key));
                if values[0] != values[1] && !is_harmless(etcd, bucket, key, values) {
                    let [expected, found] =
                        values.map(|value| value.map(|value| format!("{:.300}", value.escape_ascii().to_string())));
                    differences.push(format!("{bucket}, {}: {found:?} instead of {expected:?}", key.escape_ascii()));
                }
            }
        }
        assert!(differences.is_empty(), "{what}:\n{}", differences.join("\n"));
        assert!(self.bytes <= etcd.bytes, "{what}: {} bytes instead of {}", self.bytes, etcd.bytes);
    }
}

/// The differences that remain between an item of etcd and one of ringd. `storage/FORMAT.md` lists them, too.
fn is_harmless(etcd: &Database, bucket: &str, key: &[u8], values: [Option<&[u8]>; 2]) -> bool {
    let version = etcd.get("cluster", "clusterVersion").unwrap();
    match (bucket, key, values) {
        // Entries without an effect may lie between the files, and etcd 3.4 doesn't count all entries. `assert_position` checks these.
        ("meta", b"consistent_index" | b"term", [Some(_), Some(_)]) => true,

        // etcd reads a missing item as "off".
        ("auth", b"authEnabled", [Some([0]), None]) => true,

        // etcd 3.4 logs passwords, and each member hashes them with its own salt and cost.
        ("authUsers", _, [Some(expected), Some(found)]) if version == b"3.4.0" => {
            let [theirs, ours] = [expected, found].map(|bytes| read_user(key, AuthRevision::default(), bytes).unwrap());
            let is_password =
                |text| [&theirs, &ours].iter().all(|user| bcrypt::verify(text, user.password_hash.unwrap()).unwrap());
            expected.len() == found.len()
                && theirs.roles == ours.roles
                && ["root", "secret", "new"].into_iter().any(is_password)
        }

        // etcd 3.5 reads the members from the v2 store, and its earlier patch levels write the client URLs only there.
        ("members", _, [Some([expected @ .., b'}']), Some(found)]) if version == b"3.5.0" => {
            found.strip_prefix(expected).is_some_and(|rest| rest.starts_with(b",\"clientURLs\":"))
        }

        // Only later patch levels of etcd keep the deletions of the compacted revision. Neither reads nor hashes include them.
        ("key", _, [None, _] | [_, None]) => {
            let (version, compacted) = (VersionKey::decode(key).unwrap(), etcd.get("meta", "finishedCompactRev"));
            version.is_deletion
                && compacted.and_then(VersionKey::decode).is_some_and(|at| at.revision == version.revision)
        }
        _ => false,
    }
}

/// The records in the files of a log.
#[derive(Default)]
struct Log {
    entries: BTreeMap<u64, Entry>,
    hard_state: HardState,
}

impl Log {
    /// `None` if a running member has just removed a file.
    fn read(cluster: &Replacement, member: usize) -> Option<Self> {
        let files = wal_reader::list(&cluster.nodes[member].data_dir.join("member/wal")).ok()?;
        let (mut log, mut reader) = (Self::default(), WalReader::new(&files));
        while let Some(record) = reader.next().ok()? {
            match record {
                WalRecord::Entry(entry) => _ = log.entries.insert(entry.index.get(), entry.into()),
                WalRecord::HardState(state) => log.hard_state = state,
                WalRecord::Metadata(_) | WalRecord::Snapshot(_) => {}
            }
        }
        Some(log)
    }

    /// Checks that a database belongs to an entry of this log, from the last change on.
    fn assert_position(&self, database: &Database, last_change: u64) {
        let [index, term] = ["consistent_index", "term"].map(|name| database.get("meta", name).and_then(read_number));
        let entry = &self.entries[&index.unwrap()];
        assert!(
            entry.index.get() >= last_change && term.is_none_or(|term| term == entry.term.get()),
            "{entry:?}: {term:?}"
        );
    }
}

/// Compares the results of `snapshot save`, and returns those of etcd and ringd.
fn compare_backups(cluster: &Replacement, what: &str) -> [Database; 2] {
    cluster.wait_for_reads(ETCD);
    cluster.method::<()>(ETCD, Method::Defragment, &());
    let [expected, found] = [ETCD, RINGD].map(|member| Database::read(&cluster.save_snapshot(member)));
    found.assert_equals(&expected, what);
    [expected, found]
}

fn put_values(cluster: &Replacement, member: usize, size: usize, total: usize) {
    let put = |number| RequestOpKind::RequestPut(put_request(&format!("/sized/{size}/{number}"), &"x".repeat(size)));
    for numbers in Vec::from_iter(0..=total / (size + 300)).chunks(100) {
        cluster.call(member, &txn_request(numbers.iter().copied().map(put)));
    }
}

/// Compacts at a revision that has deletions.
fn remove_values(cluster: &Replacement) {
    let revision = revision(&cluster.call(RINGD, &delete_request("/sized/", "/sized0")).header);
    cluster.call_once(ETCD, &CompactionRequest { revision, physical: true }, "compacted");
}

/// Changes keys, leases and members.
fn change(cluster: &Replacement, member: usize, round: i64) {
    let (kept, revoked) = (-round, round);
    for (id, ttl) in [(kept, 9000), (revoked, 8000)] {
        cluster.call_once(member, &LeaseGrantRequest { id, ttl }, "already exists");
        cluster.call(member, &PutRequest { lease: id, ..put_request(&format!("/leased/{id}"), "\0\u{fc}") });
    }
    cluster.call_once(member, &LeaseRevokeRequest { id: revoked }, "not found");
    VALUE_SIZES.into_iter().for_each(|size| put_values(cluster, member, size, 10_000));

    // The learners never start.
    for Member { id, .. } in cluster.member_list(member).into_iter().filter(|member| member.is_learner) {
        cluster.call_once(member, &MemberRemoveRequest { id }, "not found");
    }
    let peer_urls = vec![format!("https://127.0.0.1:{}", free_port())];
    cluster.call_once(member, &MemberAddRequest { peer_urls, is_learner: true }, "already exists");
}

fn change_users(cluster: &Replacement, member: usize, round: i64) {
    let role = format!("role{round}");
    cluster.call_once(member, &AuthRoleAddRequest { name: role.clone() }, "already exists");
    for (perm_type, key, end) in [(1, "c", "\0"), (0, "a", ""), (2, "b", "c")] {
        let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
        cluster.call(member, &AuthRoleGrantPermissionRequest { name: role.clone(), perm });
    }

    for password in ["secret", ""] {
        let (name, options) =
            (format!("user{round}{password}"), Some(UserAddOptions { no_password: password.is_empty() }));
        let user = AuthUserAddRequest { name: name.clone(), password: password.into(), options, ..Default::default() };
        cluster.call_once(member, &user, "already exists");
        cluster.call(member, &AuthUserGrantRoleRequest { user: name, role: role.clone() });
    }
}

/// Starts a trial, with changes before it and through both programs.
fn start_trial(has_users: bool) -> Replacement {
    // With pre-vote, the term stays the same when the quorum is lost.
    let mut cluster = Replacement::new(3, &["--strict-reconfig-check=false", "--pre-vote=true"]);
    cluster.start_etcd();
    cluster.hand_over_to(ETCD);

    for (round, member) in [(1, ETCD), (2, RINGD), (3, ETCD)] {
        change(&cluster, member, round);
        if has_users {
            change_users(&cluster, member, round);
        }
        if round == 1 {
            cluster.replace(RINGD, Ringd);
            cluster.stop(LATE);
        }
    }

    // Both members have to vote in these elections.
    cluster.hand_over_to(RINGD);
    cluster.hand_over_to(ETCD);
    cluster
}

/// Compares a backup, a checkpoint, the log after a crash, and a snapshot for a member.
fn compare_all_files(mut cluster: Replacement) {
    change(&cluster, RINGD, 4);
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::NoSpace.into());
    cluster.call(ETCD, &AlarmRequest { action, member_id: 7, alarm });
    let last_change = cluster.status(ETCD).raft_index;

    let [expected, backup] = compare_backups(&cluster, "the backup");
    cluster.method::<()>(RINGD, Method::Defragment, &());

    // This entry causes no checkpoint, which would also raise the commit index.
    cluster.call(ETCD, &AlarmRequest::default());
    let committed = cluster.status(ETCD).raft_index;
    wait_until("the commit index", || {
        Log::read(&cluster, RINGD).is_some_and(|log| log.hard_state.commit.get() >= committed)
    });
    cluster.kill(RINGD);
    cluster.stop(ETCD);

    let [of_etcd, of_ringd] = [ETCD, RINGD].map(|member| Log::read(&cluster, member).unwrap());
    assert_eq!(of_ringd.hard_state, of_etcd.hard_state);
    let first = *of_ringd.entries.keys().next().unwrap();
    assert!(of_ringd.entries.iter().eq(of_etcd.entries.range(first..)), "the entries differ");

    let checkpoint = Database::of_stopped(&cluster, RINGD);
    checkpoint.assert_equals(&expected, "the checkpoint");
    checkpoint.assert_equals(&Database::of_stopped(&cluster, ETCD), "the checkpoint beside etcd's own file");
    of_etcd.assert_position(&checkpoint, last_change);
    of_etcd.assert_position(&backup, last_change);

    // ringd stores the database of a snapshot as it arrives.
    cluster.flags.push("--election-timeout=1000".to_owned());
    [RINGD, LATE].into_iter().for_each(|member| cluster.launch(member, Ringd));
    cluster.wait_for_log(LATE, "received database snapshot");
    cluster.wait_for_reads(LATE);
    cluster.kill(LATE);

    let received = Database::of_stopped(&cluster, LATE);
    received.assert_equals(&expected, "the snapshot for a member");
    let mut whole = of_etcd;
    cluster.kill(RINGD);
    whole.entries.append(&mut Log::read(&cluster, RINGD).unwrap().entries);
    whole.assert_position(&received, last_change);
}

#[test]
fn the_files_equal_those_of_etcd_for_values_of_many_sizes() {
    let cluster = start_trial(false);
    compare_backups(&cluster, "before a compaction");

    for size in VALUE_SIZES {
        remove_values(&cluster);
        put_values(&cluster, RINGD, size, 600_000);
        compare_backups(&cluster, &format!("values of {size} bytes"));
    }
    compare_all_files(cluster);
}

#[test]
fn the_files_equal_those_of_etcd_with_auth() {
    let mut cluster = start_trial(true);
    cluster.add_users(&["root"]);
    compare_backups(&cluster, "before auth is enabled");

    cluster.enable_auth();
    cluster.method::<()>(RINGD, Method::AuthDisable, &());
    cluster.login = None;
    compare_backups(&cluster, "after auth was disabled");

    cluster.enable_auth();
    let changed =
        AuthUserChangePasswordRequest { name: "user1secret".into(), password: "new".into(), ..Default::default() };
    cluster.method::<()>(RINGD, Method::UserChangePassword, &changed);
    cluster.method::<()>(RINGD, Method::UserDelete, &AuthUserDeleteRequest { name: "user2".into() });
    cluster.method::<()>(ETCD, Method::RoleDelete, &AuthRoleDeleteRequest { role: "role3".into() });
    compare_all_files(cluster);
}
