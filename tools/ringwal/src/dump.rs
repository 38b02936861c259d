//! `ringwal dump`: prints every record in order. After damaged data, it continues with the next valid frame.

use std::io::{ErrorKind, Write};

use ringd_core::history::describe;
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::WalIndex;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::{Access, Medium};
use ringd_storage::log::format::{FrameHeader, PAGE_BYTES, SEGMENT_FLAG_ZEROED};
use ringd_storage::log::record::Record;
use ringd_storage::log::scan::{NextFrame, OpenError, SegmentReader};
use ringd_storage::snapshot::{Change, LayerReader, SnapshotError};
use serde_json::{Map, Value};

use crate::source::{InspectedPath, is_retired, segment_files};
use crate::{CommandError, ExitStatus, PathArgs};

/// The raft indexes of the entries that are printed. Both ends are inclusive. If an end is given, records other than
/// entries are left out.
#[derive(Debug)]
pub struct Filter {
    pub from: Option<u64>,
    pub to: Option<u64>,
}

impl Filter {
    fn wants(&self, record: &Record<'_>) -> bool {
        let is_open = self.from.is_none() && self.to.is_none();
        match record {
            Record::Entry(entry) => {
                let index = entry.index.get();
                self.from.is_none_or(|from| index >= from) && self.to.is_none_or(|to| index <= to)
            }
            _ => is_open,
        }
    }
}

struct Printer<'a> {
    out: &'a mut dyn Write,
    json: bool,
    /// A member may still write to this log.
    is_live: bool,
    outcome: ExitStatus,
}

impl Printer<'_> {
    fn print(&mut self, object: Map<String, Value>) -> Result<(), CommandError> {
        if self.json {
            writeln!(self.out, "{}", Value::Object(object))?;
        } else {
            writeln!(self.out, "{}", describe::line(&object))?;
        }
        Ok(())
    }

    fn damage(&mut self, file: &str, offset: u64, what: &str) -> Result<(), CommandError> {
        self.outcome = ExitStatus::Damaged;
        self.note("damage", file, offset, what)
    }

    fn note(&mut self, kind: &str, file: &str, offset: u64, what: &str) -> Result<(), CommandError> {
        let mut object = Map::new();
        object.insert("type".into(), kind.into());
        object.insert("file".into(), file.into());
        object.insert("offset".into(), offset.into());
        object.insert("error".into(), what.into());
        self.print(object)
    }
}

pub fn run(args: &PathArgs, filter: &Filter, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let mut printer = Printer { out, json: args.json, is_live: false, outcome: ExitStatus::Fine };
    match InspectedPath::find(&args.path, args.wal_dir.as_deref())? {
        InspectedPath::Snapshot(medium, name) => snapshot(&medium, &name, &mut printer)?,
        InspectedPath::Segment(medium, name) => {
            printer.is_live = ReadOnlyDirs::find(medium.path()).is_ok_and(|found| found.live);
            segment(&medium, &name, filter, &mut printer)?;
        }
        InspectedPath::Directory(found) => {
            printer.is_live = found.live;
            let (segments, _) = segment_files(&found.wal)?;
            if segments.is_empty() {
                return Err(CommandError::Message(format!("{} holds no WAL segment", found.wal.path().display())));
            }
            for name in segments {
                segment(&found.wal, &name, filter, &mut printer)?;
            }
        }
    }
    Ok(printer.outcome)
}

fn segment(medium: &FsMedium, name: &str, filter: &Filter, printer: &mut Printer<'_>) -> Result<(), CommandError> {
    let path = medium.path_of(name);
    let mut reader = match medium.open(name, Access::Read).map_err(OpenError::from).and_then(SegmentReader::open) {
        Ok(reader) => reader,
        Err(error) if is_retired(&error) => return Ok(()),
        Err(error) => return printer.damage(&path, 0, &error.to_string()),
    };
    if let Err(length) = reader.header().check_length(reader.bytes()) {
        printer.damage(&path, reader.bytes(), &length.to_string())?;
    }

    let (mut cursor, mut crc) = (PAGE_BYTES, reader.header_crc());
    let mut expect = reader.header().first_wal_index;

    loop {
        let (next, rest) = match reader.examine_next(cursor, expect, crc) {
            Ok(found) => found,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return printer.note("retired", &path, cursor, &error.to_string());
            }
            Err(error) => return printer.damage(&path, cursor, &error.to_string()),
        };

        let (at, frame) = match next {
            // The member has written this frame since the dump began. Printing all further frames could take forever.
            NextFrame::Frame(..) if rest.has_grown && printer.is_live => return Ok(()),
            NextFrame::Frame(at, frame) => (at, frame),
            NextFrame::Other(at, frame) => {
                let what = format!("WAL index {} where {expect} belongs", frame.wal_index);
                printer.damage(&path, at, &what)?;
                (at, frame)
            }
            NextFrame::Absent { torn } => {
                let zeroed = reader.header().flags & SEGMENT_FLAG_ZEROED != 0;
                let at = torn.unwrap_or(cursor);
                if rest.vouches_for(expect) {
                    let what = format!("frame {expect} is damaged although a later frame says that it was synced");
                    printer.damage(&path, at, &what)?;
                } else if torn.is_some() || rest.this_epoch || (zeroed && rest.nonzero_end > cursor) {
                    let what =
                        format!("frame {expect} is incomplete: the write is still in progress, or was interrupted");
                    printer.note("torn", &path, at, &what)?;
                }
                // No valid frame follows in this segment. A search could only find frames that were written since.
                if rest.voucher.is_none() {
                    return Ok(());
                }
                match reader.find(cursor) {
                    Ok(Some(found)) => found,
                    Ok(None) => return Ok(()),
                    Err(error) => return printer.damage(&path, cursor, &error.to_string()),
                }
            }
        };

        records(&mut reader, name, &path, at, &frame, filter, printer)?;
        cursor = at + frame.total_bytes();
        crc = frame.crc;
        expect = WalIndex::new(frame.wal_index.get().saturating_add(1));
    }
}

fn records(
    reader: &mut SegmentReader<FsFile>,
    name: &str,
    path: &str,
    at: u64,
    frame: &FrameHeader,
    filter: &Filter,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    let records = match reader.records(at, frame) {
        Ok(records) => records,
        Err(error) => return printer.damage(path, at, &error.to_string()),
    };
    for record in records {
        match record {
            Ok(record) if filter.wants(&record) => {
                let mut object = describe::record(&record);
                object.insert("wal".into(), frame.wal_index.get().into());
                object.insert("file".into(), name.into());
                object.insert("offset".into(), at.into());
                printer.print(object)?;
            }
            Ok(_) => {}
            Err(error) => printer.damage(path, at, &error.to_string())?,
        }
    }
    Ok(())
}

fn snapshot(medium: &FsMedium, name: &str, printer: &mut Printer<'_>) -> Result<(), CommandError> {
    let reader = match LayerReader::open(medium, name) {
        Ok(reader) => reader,
        Err(error) => return printer.damage(&error.file, error.offset, &error.fault.to_string()),
    };
    for number in 0..reader.blocks() {
        let mut print = |key: &[u8], change: Change<'_>| {
            let item = match change {
                Change::Put(value) => describe::item(key, value),
                Change::Removed => describe::removal(key, "removed"),
                Change::AllRemoved => describe::removal(key, "all-removed"),
            };
            printer.print(item).map_err(BlockError::Output)
        };
        match reader.for_each_in_block(number, &mut print) {
            Ok(()) => {}
            // Damage affects at most the rest of the block.
            Err(BlockError::Damage(error)) => printer.damage(&error.file, error.offset, &error.fault.to_string())?,
            Err(BlockError::Output(error)) => return Err(error),
        }
    }
    Ok(())
}

/// The reason why the items of a block can't be printed.
enum BlockError {
    Damage(SnapshotError),
    Output(CommandError),
}

impl From<SnapshotError> for BlockError {
    fn from(error: SnapshotError) -> Self {
        Self::Damage(error)
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::os::unix::fs::FileExt as _;

    use ringd_storage::dir::datadir::DataDir;
    use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term};
    use ringd_storage::log::format::Identity;
    use ringd_storage::log::record::{Entry, EntryKind};
    use ringd_storage::log::wal::{Wal, WalOptions};

    use super::*;

    fn append(wal: &mut Wal<FsMedium>, index: u64) {
        let (term, index) = (Term::new(1), RaftIndex::new(index));
        let entry = Entry { term, index, kind: EntryKind::Normal, data: vec![1; 5000], context: Vec::new() };
        let mut frame = wal.begin();
        frame.push_entry(&entry.as_ref());
        frame.finish().unwrap();
    }

    /// An output that appends to the log whenever something is printed.
    struct WriterDuringDump {
        wal: Wal<FsMedium>,
        next: u64,
        shown: Vec<u8>,
    }

    impl Write for WriterDuringDump {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if self.next < 100 {
                append(&mut self.wal, self.next);
                self.next += 1;
            }
            self.shown.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Dumps a log with one frame, while further frames are appended. Returns the output.
    fn shown(is_torn: bool) -> String {
        let root = tempfile::tempdir().unwrap();
        let data = DataDir::open(root.path(), None).unwrap();
        let identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };
        // The segment is larger than the buffer of the reader, so the reader sees frames that are appended later.
        let options = WalOptions { segment_bytes: 4 << 20, spares: 1, epoch_seed: 5 };
        let mut wal = Wal::create(data.wal().clone(), identity, options).unwrap();
        append(&mut wal, 1);
        if is_torn {
            let segment = data.wal().list().unwrap().into_iter().find(|name| name.ends_with(".wal")).unwrap();
            let file = std::fs::OpenOptions::new().write(true).open(data.wal().path().join(segment)).unwrap();
            file.write_all_at(&[0; 512], PAGE_BYTES + 1024).unwrap();
        }
        let mut out = WriterDuringDump { wal, next: 2, shown: Vec::new() };
        let args = PathArgs { path: root.path().to_owned(), wal_dir: None, json: false };
        run(&args, &Filter { from: None, to: None }, &mut out).unwrap();
        assert!(out.next > 2, "frames were appended during the dump");
        String::from_utf8(out.shown).unwrap()
    }

    #[test]
    fn dump_ignores_frames_that_are_written_meanwhile() {
        for (is_torn, begins) in [(false, "entry term=1 index=1 "), (true, "torn ")] {
            let shown = shown(is_torn);
            assert!(shown.starts_with(begins) && shown.lines().count() == 1, "{shown}");
        }
    }
}
