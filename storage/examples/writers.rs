//! Lists the clients whose writes are in the log of a member. Changes no file, so the member may be running.

use std::error::Error;
use std::path::PathBuf;

use ringd_storage::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::log_reader::LogReader;
use ringd_storage::payload::client::Client;
use ringd_storage::record::{EntryKind, Record};

fn main() -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: writers DATA_DIR")?);
    let dirs = ReadOnlyDirs::find(&path)?;
    let mut reader = LogReader::open(dirs.wal, RaftIndex::new(0))?;

    // The log also has entries that aren't committed. A later entry with the same index replaces such an entry.
    let mut print_writer = |record: Record<'_>| {
        if let Record::Entry(entry) = record
            && entry.kind == EntryKind::Normal
            && let Some(Client { user, address: Some(address), program, .. }) = Client::decode(entry.context)
        {
            // Clients choose the name of their program, so it is printed with escapes.
            println!("entry {}: {address}, user {user:?}, program {program:?}", entry.index);
        }
    };
    while reader.read_frame(&mut print_writer)?.is_more() {}

    Ok(reader.check_end()?)
}
