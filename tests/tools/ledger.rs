//! The ledger of a data directory, which `ringwal stat` and the metrics show.

use std::fs;

use ringd::core::disk::ledger::{FileKind, Ledger};
use ringd_storage::io::fs::FsMedium;
use ringd_testkit::scratch;

#[test]
fn each_file_counts_once_for_its_kind() {
    const SEGMENTS: [&str; 3] = [
        "0000000000000001-0000000000000001.wal",
        "0000000000000002-0000000000000010.wal",
        "0000000000000003-0000000000000020.wal",
    ];
    let scratch = scratch();
    let path = |path: &str| scratch.path().join(path);
    let files = [
        (format!("member/wal/{}", SEGMENTS[2]), FileKind::Log),
        ("member/snap/0000000000000001-0000000000000020.snap".to_owned(), FileKind::Snapshots),
        (format!("member/wal/{}.history", SEGMENTS[1]), FileKind::History),
        ("member/history-7/member/wal/log".to_owned(), FileKind::KeptChanges),
        ("member/index/0000000000000001.index".to_owned(), FileKind::Index),
        (format!("member/wal/held/{}", SEGMENTS[0]), FileKind::Waiting),
        ("member/replaced-1/snap/file".to_owned(), FileKind::Replaced),
        ("member/wal/replaced-1/wal/log".to_owned(), FileKind::Replaced),
        ("member/removed-2/wal/log".to_owned(), FileKind::Copies),
        ("member.etcd/snap/db".to_owned(), FileKind::Copies),
        ("member/differing-9/member/wal/log".to_owned(), FileKind::Copies),
    ];
    let foreign = ["member/history-old/notes", "member/index/notes.index", "member/wal/held/notes"];
    for name in files.iter().map(|(name, _)| name.as_str()).chain(foreign) {
        fs::create_dir_all(path(name).parent().expect("a file operation")).expect("a file operation");
        fs::write(path(name), [1; 8192]).expect("a file operation");
    }
    for (name, segment) in [(&files[0].0, SEGMENTS[2]), (&files[2].0, SEGMENTS[1])] {
        fs::hard_link(path(name), path(&format!("member/wal/held/{segment}"))).expect("a file operation");
    }

    let [wal, snap] = ["member/wal", "member/snap"].map(|name| FsMedium::open(&path(name)).expect("a file operation"));
    let ledger = Ledger::measure(&wal, &snap).expect("a file operation");
    for kind in FileKind::ALL {
        let count = files.iter().filter(|(_, own)| *own == kind).count() as u64;
        assert_eq!(ledger.bytes(kind), count * 8192, "{kind:?}");
    }

    // Replaced files don't give way before the member has caught up.
    fs::write(path("member/wal/tail-cut"), []).expect("a file operation");
    let ledger = Ledger::measure(&wal, &snap).expect("a file operation");
    assert_eq!([FileKind::Replaced, FileKind::Copies].map(|kind| ledger.bytes(kind)), [0, 5 * 8192]);
}

#[test]
fn the_files_of_etcd_count_as_copies_in_a_trial() {
    let scratch = scratch();
    let [_, _, wal, snap] = ["wal", "snap", "member.ringd/wal", "member.ringd/snap"].map(|name| {
        let directory = scratch.path().join("member").join(name);
        fs::create_dir_all(&directory).expect("a directory");
        fs::write(directory.join("file"), [1; 8192]).expect("a file");
        FsMedium::open(&directory).expect("a directory")
    });
    assert_eq!(Ledger::measure(&wal, &snap).expect("a ledger").bytes(FileKind::Copies), 2 * 8192);
}
