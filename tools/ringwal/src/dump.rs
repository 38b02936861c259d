//! `ringwal dump`: prints every record in order. After damaged data, it continues with the next valid frame.

use std::io::{ErrorKind, Write};

use ringd_core::history::describe;
use ringd_storage::io::fs::{FsFile, FsMedium};
use ringd_storage::io::medium::Medium;
use ringd_storage::log::frames::{Found, Frame, Frames};
use ringd_storage::log::record::Record;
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
    pub fn wants(&self, record: &Record<'_>) -> bool {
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

pub struct Printer<'a> {
    out: &'a mut dyn Write,
    json: bool,
    outcome: ExitStatus,
}

impl Printer<'_> {
    pub fn print(&mut self, object: Map<String, Value>) -> Result<(), CommandError> {
        if self.json {
            writeln!(self.out, "{}", Value::Object(object))?;
        } else {
            writeln!(self.out, "{}", describe::line(&object))?;
        }
        Ok(())
    }

    pub fn damage(&mut self, file: &str, offset: u64, what: &str) -> Result<(), CommandError> {
        self.outcome = ExitStatus::Damaged;
        self.note("damage", file, offset, what)
    }

    pub fn note(&mut self, kind: &str, file: &str, offset: u64, what: &str) -> Result<(), CommandError> {
        let mut object = Map::new();
        object.insert("type".into(), kind.into());
        object.insert("file".into(), file.into());
        object.insert("offset".into(), offset.into());
        object.insert("error".into(), what.into());
        self.print(object)
    }
}

pub fn run(args: &PathArgs, filter: &Filter, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    let mut printer = Printer { out, json: args.json, outcome: ExitStatus::Fine };
    match InspectedPath::find(&args.path, args.wal_dir.as_deref())? {
        InspectedPath::Etcd(files) => crate::etcd::dump(&files, filter, &mut printer)?,
        InspectedPath::Snapshot(medium, name) => snapshot(&medium, &name, &mut printer)?,
        InspectedPath::Segment(medium, name) => segment(&medium, &name, filter, &mut printer)?,
        InspectedPath::Directory(found) => {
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
    let mut frames = match Frames::open(medium, name) {
        Ok(frames) => frames,
        Err(error) if is_retired(&error) => return Ok(()),
        Err(error) => return printer.damage(&path, 0, &error.to_string()),
    };
    if let Err(length) = frames.segment.header().check_length(frames.segment.bytes()) {
        printer.damage(&path, frames.segment.bytes(), &length.to_string())?;
    }

    loop {
        let (cursor, expect) = (frames.offset(), frames.wal_index());
        let frame = match frames.examine() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return printer.note("retired", &path, cursor, &error.to_string());
            }
            Err(error) => return printer.damage(&path, cursor, &error.to_string()),
            // The member has written this frame since the dump began. Printing all further frames could take forever.
            Ok(Found::Next { is_new: true, .. }) if medium.is_live() => return Ok(()),
            Ok(Found::Next { frame, .. }) => frame,
            Ok(Found::Other(frame)) => {
                let what = format!("WAL index {} where {expect} belongs", frame.header.wal_index);
                printer.damage(&path, frame.offset, &what)?;
                frame
            }
            Ok(Found::Gap(gap)) => {
                if gap.voucher.is_some() {
                    let what = format!("frame {expect} is damaged although a later frame says that it was synced");
                    printer.damage(&path, gap.offset, &what)?;
                } else if gap.is_torn {
                    let what =
                        format!("frame {expect} is incomplete: the write is still in progress, or was interrupted");
                    printer.note("torn", &path, gap.offset, &what)?;
                }
                // A search could only find frames that were written since.
                if !gap.has_later_frames {
                    return Ok(());
                }
                match frames.after_damage() {
                    Ok(Some(frame)) => frame,
                    Ok(None) => return Ok(()),
                    Err(error) => return printer.damage(&path, cursor, &error.to_string()),
                }
            }
        };

        records(&mut frames, name, &path, &frame, filter, printer)?;
        frames.pass(&frame);
    }
}

fn records(
    frames: &mut Frames<FsFile>,
    name: &str,
    path: &str,
    frame: &Frame,
    filter: &Filter,
    printer: &mut Printer<'_>,
) -> Result<(), CommandError> {
    let at = frame.offset;
    let records = match frames.records(frame) {
        Ok(records) => records,
        Err(error) => return printer.damage(path, at, &error.to_string()),
    };
    for record in records {
        match record {
            Ok(record) if filter.wants(&record) => {
                let mut object = describe::record(&record);
                object.insert("wal".into(), frame.header.wal_index.get().into());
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

    use ringd_storage::log::format::PAGE_BYTES;

    use super::*;

    fn append(wal: &mut Wal<FsMedium>, index: u64) {
        let (term, index) = (Term::new(1), RaftIndex::new(index));
        let entry = Entry { term, index, kind: EntryKind::Normal, data: vec![1; 5000], context: Vec::new() };
        let mut frame = wal.begin();
        frame.push_entry(&entry.as_ref());
        frame.finish().unwrap();

        let ticket = wal.begin_sync().unwrap().unwrap();
        ticket.run().unwrap();
        wal.finish_sync(ticket);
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
        let args = PathArgs { path: root.path().to_owned(), wal_dir: None, json: false, backup: None };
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
