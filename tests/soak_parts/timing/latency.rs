//! Measures how long a client waits while another one sends expensive requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringd_testkit::{Instance, StopOnDrop};

/// How many times longer a client may wait during expensive requests than during ordinary ones.
const SLOWDOWN_MAX: u32 = 4;
/// Shorter waits during ordinary requests count as this long, because a busy machine can cause such a wait at any time.
const WAIT_MIN: Duration = Duration::from_millis(10);
const ROUNDS: u32 = 3;

/// Runs `work` while a client reads a key repeatedly. Returns the longest time of these reads.
fn longest_read_during(instance: &Instance, work: impl Fn()) -> Duration {
    let done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut client = instance.connect();
        let mut read = move || {
            let begun = Instant::now();
            client.request("GET", "/v2/keys/", "");
            begun.elapsed()
        };
        read();
        let reader = scope.spawn(move || {
            let mut longest = Duration::ZERO;
            while !done.load(Ordering::Relaxed) {
                longest = longest.max(read());
            }
            longest
        });
        let stop_reader = StopOnDrop(done);
        work();
        drop(stop_reader);
        reader.join().expect("the reader")
    })
}

/// Asserts that other clients don't wait much longer during `expensive` requests than during `ordinary` ones. The
/// ordinary requests should equal the expensive ones in number and size. They are repeated until they have taken as long.
///
/// A server that blocks does so in every round, while other processes of the machine delay only some rounds. So only the
/// round in which the expensive requests delayed the client least counts.
pub fn assert_no_delay(instance: &Instance, expensive: impl Fn(), ordinary: impl Fn()) {
    let rounds = (0..ROUNDS).map(|_| {
        let begun = Instant::now();
        let during_expensive = longest_read_during(instance, &expensive);
        let duration = begun.elapsed();
        let begun = Instant::now();
        let repeated = || {
            ordinary();
            while begun.elapsed() < duration {
                ordinary();
            }
        };
        (during_expensive, longest_read_during(instance, repeated))
    });
    let (expensive, ordinary): (Vec<Duration>, Vec<Duration>) = rounds.unzip();
    let limit = SLOWDOWN_MAX * (*ordinary.iter().max().expect("rounds")).max(WAIT_MIN);
    let is_delayed = *expensive.iter().min().expect("rounds") > limit;
    assert!(
        !is_delayed,
        "another client waited {expensive:?} during expensive requests, {ordinary:?} during ordinary ones"
    );
}
