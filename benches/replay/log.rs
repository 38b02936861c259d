//! Creates a data directory with a long log and without snapshots. All entries are committed.

use std::path::Path;

use ringd_storage::dir::datadir::DataDir;
use ringd_storage::ids::{ClusterId, MemberId, RaftIndex, Term, UnixNanos};
use ringd_storage::io::fs::FsMedium;
use ringd_storage::log::format::{HardState, Identity, SEGMENT_BYTES};
use ringd_storage::log::prepare::prepare_spare;
use ringd_storage::log::record::{EntryKind, EntryRef};
use ringd_storage::log::wal::{AppendError, Wal, WalOptions};
use ringd_storage::payload::codec;
use ringd_storage::payload::command::{Command, Proposal};
use ringd_storage::payload::conf_change::encode_add;
use ringd_storage::payload::v3::{Put, Write};
use ringd_storage::payload::{KeyWrite, MemberRecord, ProposalId, WriteMethod};
use ringd_testkit::bench::Error;

const IDENTITY: Identity = Identity { cluster: ClusterId::new(1), member: MemberId::new(2) };
const TERM: Term = Term::new(1);
/// The number of entries per frame, as on a busy server.
const BATCH: u64 = 64;
/// The number of different keys.
const KEYS: u64 = 50_000;
/// The number of entries between two compactions of the v3 API.
const COMPACT_EVERY: u64 = 100_000;
/// The Unix time before the first proposal, in nanoseconds.
const BEGUN: u64 = 1_700_000_000_000_000_000;
const MICROSECOND: u64 = 1000;

#[derive(Clone, Copy, Debug)]
pub struct LogPlan {
    pub entries: u64,
    pub value_bytes: usize,
    /// Every other write is for the v3 API.
    pub both_apis: bool,
}

impl LogPlan {
    fn entry(self, index: u64, value: &[u8]) -> (EntryKind, Vec<u8>) {
        let record =
            MemberRecord { id: IDENTITY.member, name: "", peer_urls: vec!["http://a:2380"], client_urls: vec![] };
        if index == 1 {
            let mut context = Vec::new();
            codec::encode_into(&record, &mut context);
            return (EntryKind::ConfChange, encode_add(IDENTITY.member.get(), &context));
        }
        // Spreads the keys, as real clients do.
        let key = format!("/bench/{:05}", index.wrapping_mul(7919) % KEYS);
        let command = match index {
            2 => Command::Publish(MemberRecord { name: "a", ..record }),
            _ if !self.both_apis || index % 2 == 1 => {
                Command::Keys(KeyWrite { value, ..KeyWrite::new(WriteMethod::Put, key.as_bytes()) })
            }
            _ if index.is_multiple_of(COMPACT_EVERY) => {
                Command::V3(Write::Compact { revision: index as i64 / 2 - 1000 })
            }
            _ => Command::V3(Write::Put(Put::new(key.as_bytes(), value))),
        };
        let id = ProposalId { origin: IDENTITY.member, seq: index };
        let mut data = Vec::new();
        Proposal { id, at: UnixNanos::new(BEGUN + index * MICROSECOND), command }.encode_into(&mut data);
        (EntryKind::Normal, data)
    }
}

/// Creates the directory if it doesn't exist. Returns the size of the log in bytes.
pub fn create(dir: &Path, plan: LogPlan) -> Result<u64, Error> {
    if !dir.exists() {
        fill(dir, plan)?;
    }
    let files = std::fs::read_dir(dir.join("member/wal"))?.flatten();
    Ok(files.filter(|file| file.path().extension() == Some("wal".as_ref())).count() as u64 * SEGMENT_BYTES)
}

fn fill(dir: &Path, plan: LogPlan) -> Result<(), Error> {
    let data = DataDir::open(dir, None)?;
    let mut wal = Wal::create(data.wal().clone(), IDENTITY, WalOptions::default())?;
    let (value, mut next) = (vec![b'v'; plan.value_bytes], 1);
    while next <= plan.entries {
        let last = (next + BATCH - 1).min(plan.entries);
        let batch: Vec<_> = (next..=last).map(|index| (index, plan.entry(index, &value))).collect();
        append(&mut wal, |frame| {
            for (index, (kind, data)) in &batch {
                let index = RaftIndex::new(*index);
                frame.push_entry(&EntryRef { term: TERM, index, kind: *kind, data, context: &[] });
            }
            frame.push_hard_state(&HardState { term: TERM, vote: MemberId::new(0), commit: RaftIndex::new(last) });
        })?;
        next = last + 1;
    }
    sync(&mut wal)
}

fn sync(wal: &mut Wal<FsMedium>) -> Result<(), Error> {
    if let Some(ticket) = wal.begin_sync()? {
        ticket.run()?;
        wal.finish_sync(ticket);
    }
    Ok(())
}

fn append(
    wal: &mut Wal<FsMedium>,
    fill: impl Fn(&mut ringd_storage::log::wal::FrameBuilder<'_, FsMedium>),
) -> Result<(), Error> {
    loop {
        let mut frame = wal.begin();
        fill(&mut frame);
        match frame.finish() {
            Ok(_) => return Ok(()),
            Err(AppendError::NoSpace { .. }) => {
                // The sync also gives the full segment its final name.
                sync(wal)?;
                wal.add_spare(prepare_spare(&wal.medium().clone(), wal.options().segment_bytes, None, &mut || {})?);
            }
            Err(error) => return Err(error.into()),
        }
    }
}
