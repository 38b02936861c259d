//! Checks every response and every watch event of the v3 API while members fail.
//!
//! Revisions give the order of all calls, so no search for a linearization is needed. A round ([`round`]) records what the
//! clients send and receive. [`check`] replays the committed entries of the members' logs in a [`model`], and compares.
//!
//! `REVISIONS_ROUNDS` sets the number of rounds of each variant, and `REVISIONS_SEED` the seed of the first round. A seed
//! determines the random choices of clients and faults, but not their timing.

pub mod check;
pub mod clients;
pub mod entries;
mod faults;
pub mod history;
pub mod logs;
pub mod model;
mod relay;
pub mod round;
pub mod watchers;
pub mod workload;

pub use round::Variant;

fn setting(name: &str) -> u64 {
    let parse = |text: String| text.parse().ok().filter(|&number| number > 0);
    std::env::var(name).map_or(Some(1), parse).unwrap_or_else(|| panic!("{name} must be a number from 1"))
}

pub fn first_seed() -> u64 {
    setting("REVISIONS_SEED")
}

pub fn run_rounds(variant: Variant) {
    for seed in (first_seed()..).take(setting("REVISIONS_ROUNDS") as usize) {
        println!("round with REVISIONS_SEED={seed}");
        let (history, logs) = round::run(variant, seed);
        let replay = check::check(&history, &logs).unwrap_or_else(|violation| {
            panic!("seed {seed} breaks the rule {:?}: {}", violation.rule, violation.details)
        });

        let results = history.calls.iter().filter(|call| call.result.is_some()).count();
        let responses = history.watches.iter().flat_map(|watch| &watch.responses);
        let events: usize = responses.map(|(_, response)| response.events.len()).sum();
        let snapshots: usize = logs.iter().map(|log| log.installed.len()).sum();
        let revisions = replay.model.revision();
        println!("{revisions} revisions, {results} results, {events} events, {snapshots} installed snapshots");
        assert!(events > 0 && replay.model.compacted > 0, "the round had no events or no compaction");
    }
}
