//! The thread that replays the log. It runs one replay at a time, because each has a past state of the member in memory. Users take
//! turns, and jobs that need the same entries share a replay.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Weak};

use super::job::{Job, Task, describe};
use super::{ALTERNATIVES, Sources};
use crate::core::history::replay::{HistoryError, IsWanted};
use crate::history::search::{catch_up, read_section};
use crate::shell::host::memory;
use crate::shell::host::pace::pause_for_others;

/// Maximum number of attempts to read files, which fail if the member removes the files in the meantime. The member removes
/// files only once in thousands of writes.
const ATTEMPTS: u32 = 10;
/// A replay only begins if the process then uses at most this share of the memory, in percent. A larger share would stop writes.
const MEMORY_PERCENT: u64 = 75;

/// Passes unfinished jobs to `back` after each replay.
pub(super) fn run(sources: &Sources, jobs: &Receiver<Job>, back: &Weak<Sender<Job>>) {
    let mut queue = Vec::new();
    loop {
        queue.retain(|job: &Job| job.output.is_wanted());
        if queue.is_empty() {
            let Ok(job) = jobs.recv() else { return };
            queue.push(job);
        }
        queue.extend(jobs.try_iter());

        let mut group = take_group(&mut queue);
        let result = check_memory(&group).and_then(|()| replay(sources, &mut group));

        // Other users come first, also those who have arrived in the meantime.
        queue.extend(jobs.try_iter());
        queue.sort_by_key(|job| job.user == group[0].user);

        let Some(back) = back.upgrade() else { return };
        match result {
            // If the other thread has ended, dropping a job ends its response.
            Ok(()) => group.into_iter().filter_map(Job::deliver).for_each(|job| drop(back.send(job))),
            Err(failure) => Job::fail_all(group, &failure),
        }
    }
}

/// Takes the first job, and those that can share its replay.
fn take_group(queue: &mut Vec<Job>) -> Vec<Job> {
    let first = queue.remove(0);
    let is_shared = |job: &mut Job| match (&first.task, &job.task) {
        (Task::Changes { search: first, .. }, Task::Changes { search, .. }) => {
            first.next_section() == search.next_section()
        }
        (Task::Follow(first), Task::Follow(follower)) => first.shown() == follower.shown(),
        _ => false,
    };

    let mut group: Vec<Job> = queue.extract_if(.., is_shared).collect();
    group.insert(0, first);
    group
}

fn check_memory(group: &[Job]) -> Result<(), (u16, String)> {
    let needed = group.iter().map(|job| job.state_bytes).max().unwrap_or(0);
    let used = memory::used().unwrap_or(0);
    if let Some(total) = memory::available().filter(|total| used + needed > total / 100 * MEMORY_PERCENT) {
        let message = format!(
            "the search needs up to {} MiB of memory, but this member uses {} of {} MiB: {ALTERNATIVES}",
            needed >> 20,
            used >> 20,
            total >> 20
        );
        return Err((503, message));
    }
    Ok(())
}

fn replay(sources: &Sources, group: &mut [Job]) -> Result<(), (u16, String)> {
    let (dirs, is_wanted) = (sources.open()?, any_wanted(sources, group));
    let bounds @ (erased, newest) = sources.bounds();

    let (mut searches, mut followers) = (Vec::new(), Vec::new());
    for job in group {
        job.hide_until(erased);
        match &mut job.task {
            Task::Changes { search, .. } => searches.push(&mut **search),
            Task::Follow(follower) => followers.push((&mut **follower, job.output.sink())),
            Task::Replay(read) => {
                retry(|| read(&dirs, bounds, &is_wanted))?.iter().for_each(|line| job.output.push(line))
            }
        }
    }

    if !searches.is_empty() {
        retry(|| read_section(&dirs, newest, &mut searches, &is_wanted))?;
    }
    match catch_up(&dirs, newest, &mut followers, &is_wanted) {
        // The followers try again at the next poll.
        Err(error) if error.is_retired() || matches!(error, HistoryError::Replaced(_)) => Ok(()),
        result => result.map_err(|error| describe(&error)),
    }
}

/// Whether any of the clients is still connected, and the process has memory for their replay. Also pauses, because a replay may
/// work for a long time between two reads.
fn any_wanted(sources: &Sources, group: &[Job]) -> IsWanted {
    let is_memory_short = Arc::clone(&sources.is_memory_short);
    let clients: Vec<Weak<()>> = group.iter().map(|job| Weak::clone(&job.output.client)).collect();
    Rc::new(move || {
        pause_for_others();
        !is_memory_short.load(Ordering::Relaxed) && clients.iter().any(|client| client.strong_count() > 0)
    })
}

/// Repeats `read` while the member removes the files that are being read.
fn retry<T>(mut read: impl FnMut() -> Result<T, HistoryError>) -> Result<T, (u16, String)> {
    let mut attempt = 1;
    loop {
        match read() {
            Err(error) if error.is_retired() && attempt < ATTEMPTS => attempt += 1,
            result => return result.map_err(|error| describe(&error)),
        }
    }
}
