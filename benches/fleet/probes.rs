//! Clients that make small calls at each member, and note their longest wait.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringd_messages::v3::{LeaseGrantRequest, LeaseKeepAliveRequest, RangeRequest};
use ringd_testkit::StopOnDrop;
use ringd_testkit::bench::Error;
use ringd_testkit::v3::{put_request, range_request};

use crate::members::{Members, Root, WAIT_MAX};

/// A stall can be longer than the longest wait by this time.
const PAUSE: Duration = Duration::from_millis(10);
/// The probes continue for this time, because a server may leave a part of the work for later.
const AFTERMATH: Duration = Duration::from_secs(3);
const KEY: &str = "/probe";

/// Makes a call. The number is the ID of a lease.
type Probe = fn(&Root, i64) -> Result<(), Error>;

/// In the order of the columns.
const PROBES: [Probe; 4] = [
    |root, _| root.call(&RangeRequest { serializable: true, ..range_request(KEY, "") }).map(drop),
    |root, _| root.call(&range_request(KEY, "")).map(drop),
    |root, id| root.call(&LeaseKeepAliveRequest { id }).map(drop),
    |root, _| root.call(&put_request(KEY, "value")).map(drop),
];

pub struct Waits {
    /// The duration of the work.
    pub work: Duration,
    /// For each kind of call, the longest wait at any member.
    pub longest: [Duration; PROBES.len()],
    pub failures: usize,
}

/// Runs `work` while the probes run, each on its own connection. Its result is kept until they have ended.
pub fn during<T>(members: &Members, work: impl FnOnce() -> Result<T, Error>) -> Result<Waits, Error> {
    let lease = members.root(0)?.call(&LeaseGrantRequest { ttl: 3600, id: 0 })?.id;
    // The first renewal of so long a lease is a write.
    members.root(0)?.call(&LeaseKeepAliveRequest { id: lease })?;

    let mut clients = Vec::new();
    for member in members.cluster.all() {
        for kind in 0..PROBES.len() {
            clients.push((kind, members.root(member)?));
        }
    }

    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let start =
            |(kind, root): (usize, Root)| (kind, scope.spawn(move || repeat(|| PROBES[kind](&root, lease), stop)));
        let threads: Vec<_> = clients.into_iter().map(start).collect();

        let (measuring, begun) = (StopOnDrop(stop), Instant::now());
        let _result = work()?;
        let mut waits = Waits { work: begun.elapsed(), longest: Default::default(), failures: 0 };
        thread::sleep(AFTERMATH);
        drop(measuring);

        for (kind, thread) in threads {
            let (longest, failures) = thread.join().expect("a probe doesn't panic");
            waits.longest[kind] = waits.longest[kind].max(longest);
            waits.failures += failures;
        }
        Ok(waits)
    })
}

/// Returns the longest wait and the number of failures. A wait lasts until a call succeeds, so that a fast error doesn't shorten it.
fn repeat(call: impl Fn() -> Result<(), Error>, stop: &AtomicBool) -> (Duration, usize) {
    let (mut longest, mut failures) = (Duration::ZERO, 0);
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        while call().is_err() && begun.elapsed() < WAIT_MAX {
            failures += 1;
            thread::sleep(PAUSE);
        }

        longest = longest.max(begun.elapsed());
        thread::sleep(PAUSE);
    }
    (longest, failures)
}
