//! Backups as people have them: packed by the usual tools, and in pipes.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringd_testkit::{build_program, flip_bit};

use super::started;
use super::workload::compact;
use crate::tools::common::all_text;

/// The exit code and the output of a script. Checks that no temporary file is left.
fn shell(directory: &Path, script: &str) -> (i32, String) {
    let temporary = directory.join("temporary");
    fs::create_dir_all(&temporary).unwrap();

    let mut command = Command::new("bash");
    command.args(["-c", &script.replace("ringwal", &build_program("ringwal").display().to_string())]);
    let output = command.current_dir(directory).env("TMPDIR", &temporary).output().unwrap();
    assert_eq!(fs::read_dir(&temporary).unwrap().count(), 0, "{script}");
    (output.status.code().unwrap(), all_text(&output))
}

#[test]
fn packed_backups_are_read_and_other_formats_are_named() {
    let mut cluster = started(1, &[]);
    let directory = cluster.scratch.path().join("backups");
    fs::create_dir(&directory).unwrap();

    cluster.put(0, "key", "older");
    fs::rename(cluster.save_snapshot(0), directory.join("older.db")).unwrap();
    cluster.put(0, "other", "");
    compact(&cluster.grpc(0), cluster.put(0, "key", "saved"));
    fs::rename(cluster.save_snapshot(0), directory.join("snapshot")).unwrap();
    cluster.stop(0);
    fs::rename(&cluster.nodes[0].data_dir, directory.join("etcd")).unwrap();

    let check = |script: &str, code: i32, expected: &str| {
        let (found, output) = shell(&directory, script);
        assert!(found == code && output.contains(expected), "{script}: {found}: {output}");
    };
    let pack = "echo notes > notes && gzip -k snapshot && tar cf one.tar notes snapshot && cp older.db etcd/db.old \
                && tar czSf etcd.tgz etcd \
                && python3 -m zipfile -c one.zip notes snapshot && tar cf nested.tar one.zip && tar cf two.tar snapshot older.db \
                && tar cPf escape.tar --transform 's|^|../../|' snapshot && ln -s /etc/passwd db && tar cf link.tar db notes";
    check(pack, 0, "");

    for file in ["snapshot.gz", "one.tar", "one.zip", "nested.tar", "escape.tar", "etcd.tgz"] {
        check(&format!("ringwal show {file} key"), 0, "saved\n");
        check(&format!("cat {file} | ringwal verify -"), 0, "ok\n");
    }
    check("ringwal ls <(cat snapshot)", 0, "other\n");
    check("cat snapshot | ringwal ls /dev/stdin", 0, "other\n");
    check("ringwal verify etcd.tgz", 0, "etcd would start");
    check("ringwal rescue etcd.tgz out.db && ringwal diff out.db one.zip", 0, "they are equal");
    check("ringwal diff older.db snapshot.gz -p", 0, "~ key  \"older\" → \"saved\"\n+ other");
    check("ringwal diff older.db missing.db", 2, "missing.db: no such file");

    check("ringwal ls two.tar", 2, "more than one backup: snapshot and older.db");
    check("ringwal ls link.tar", 2, "no log and no snapshot");
    check("head -c 500 snapshot.gz | ringwal verify -", 1, "damaged or incomplete");
    check(r"printf '\x28\xb5\x2f\xfd' > a.zst; ringwal verify a.zst", 2, "compressed with zstd. Use a pipe: `zstd -dc");
    check("xz -k snapshot; tar cf xz.tar snapshot.xz; ringwal verify xz.tar", 2, "compressed with xz");
    for file in ["snapshot.gz", "one.zip", "etcd.tgz"] {
        check(&format!("ringwal ls {file} --max-unpacked 8KiB"), 2, "--max-unpacked");
    }

    // The pipe stays open until ringwal has begun to unpack it.
    let interrupted = "mkfifo pipe; ringwal ls pipe & exec 3> pipe; cat snapshot >&3; \
                       until [ -e temporary/*/content ]; do sleep 0.05; done; kill $!; wait $!";
    check(interrupted, 143, "");
    check(&interrupted.replace("mkfifo pipe;", "nohup").replace("kill $!", "kill -HUP $!; exec 3>&-"), 0, "other\n");

    let bytes = fs::read(directory.join("snapshot")).unwrap();
    flip_bit(&directory.join("snapshot"), bytes.len() as u64 - 1);
    check("gzip < snapshot > changed.gz; ringwal verify changed.gz", 1, "rescue changed.gz rescued.db");
    check("ringwal rescue changed.gz changed.db", 0, "uncertain    key\n");

    fs::set_permissions(directory.join("etcd/member"), std::os::unix::fs::PermissionsExt::from_mode(0o0)).unwrap();
    check("setpriv --bounding-set -dac_override,-dac_read_search ringwal verify etcd", 2, "member: Permission denied");
}
