//! Reading the log of a running member.

use std::cell::RefCell;

use ringd_storage::dir::datadir::{DataDir, ReadOnlyDirs};
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::Identity;
use ringd_storage::log::record::{Entry, EntryKind};
use ringd_storage::log::recover::inspect;
use ringd_storage::log::wal::{Wal, WalOptions};

const ENTRIES_MAX: u64 = 200;

thread_local! {
    /// The member's log and its number of entries.
    static WRITER: RefCell<Option<(Wal<FsMedium>, u64)>> = const { RefCell::new(None) };
}

fn append() {
    WRITER.with_borrow_mut(|writer| {
        let Some((wal, count)) = writer.as_mut().filter(|(_, count)| *count < ENTRIES_MAX) else { return };
        *count += 1;
        let (term, index) = (Term::new(1), RaftIndex::new(*count));
        let entry = Entry { term, index, kind: EntryKind::Normal, data: vec![1; 100], context: Vec::new() };
        let mut frame = wal.begin();
        frame.push_entry(&entry.as_ref());
        frame.finish().unwrap();

        let ticket = wal.begin_sync().unwrap().unwrap();
        ticket.run().unwrap();
        wal.finish_sync(ticket);
    });
}

#[test]
fn a_reader_does_not_follow_a_member_that_writes_before_each_read() {
    let root = tempfile::tempdir().unwrap();
    let data = DataDir::open(root.path(), None).unwrap();
    let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };
    let options = WalOptions { segment_bytes: 1 << 20, spares: 1, epoch_seed: 5 };
    WRITER.set(Some((Wal::create(data.wal().clone(), identity, options).unwrap(), 0)));
    (0..10).for_each(|_| append());

    let found = ReadOnlyDirs::find(root.path()).unwrap();
    let inspection = inspect(&found.wal.resting(append).unwrap(), &found.snap.unwrap()).unwrap();
    WRITER.take();

    assert!((10..ENTRIES_MAX).contains(&inspection.last.get()), "{}", inspection.last);
    assert_eq!(inspection.walk.end.torn, None);
}
