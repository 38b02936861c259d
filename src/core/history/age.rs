//! Finds out from a log how old a state is.

use ringd_storage::ids::{RaftIndex, UnixNanos};
use ringd_storage::io::damage::DamageList;
use ringd_storage::io::medium::Medium;
use ringd_storage::log::log_reader::LogReader;
use ringd_storage::log::record::{EntryKind, Record};
use ringd_storage::payload::command::{Command, Proposal};

use super::moment::describe_time;

/// The last write is sought in this number of segments.
const SEGMENTS_MAX: usize = 2;

/// The times of the last write of a key, and of the last proposal of any kind.
#[derive(Default)]
struct LastTimes {
    write: Option<UnixNanos>,
    any: Option<UnixNanos>,
}

/// A sentence about the age of the state after the entry `last`.
pub fn describe_age(wal: &impl Medium, last: RaftIndex, now: UnixNanos) -> String {
    let time = |time| describe_time(time, now);
    match last_times(wal, last) {
        LastTimes { write: Some(write), .. } => format!("the last write in this state is from {}", time(write)),
        LastTimes { any: Some(any), .. } => {
            format!("this state is from {}, and its log shows no write of a key", time(any))
        }
        LastTimes { .. } => "the age of this state is unknown, because its log has no entry with a time".to_owned(),
    }
}

/// The time of the last proposal in a log.
pub fn end_time(wal: &impl Medium) -> Option<UnixNanos> {
    last_times(wal, RaftIndex::new(u64::MAX - 1)).any
}

fn last_times(wal: &impl Medium, last: RaftIndex) -> LastTimes {
    let (mut times, mut covered) = (LastTimes::default(), RaftIndex::new(last.get().saturating_sub(1)));
    for _ in 0..SEGMENTS_MAX {
        let Ok(mut log) = LogReader::open_with(wal.clone(), covered, Some(&DamageList::default())) else { break };
        covered = RaftIndex::new(log.first_raft_index().get().saturating_sub(2));

        let mut is_done = false;
        while !is_done {
            let step = log.read_frame(&mut |record| match record {
                Record::Entry(entry) if entry.index > last => is_done = true,
                Record::Entry(entry) if entry.kind == EntryKind::Normal => times.add(entry.data),
                _ => {}
            });
            is_done |= !step.is_ok_and(|step| step.is_more());
        }
        if times.write.is_some() {
            break;
        }
    }
    times
}

impl LastTimes {
    fn add(&mut self, proposal: &[u8]) {
        let Ok(Proposal { at, command, .. }) = Proposal::decode(proposal) else { return };
        let time = Some(at).filter(|at| *at != UnixNanos::ZERO);
        self.any = time.or(self.any);
        if matches!(
            command,
            Command::Keys(_) | Command::V3(_) | Command::V3By { .. } | Command::Etcd(_) | Command::Align(_)
        ) {
            self.write = time.or(self.write);
        }
    }
}
