//! Gives random inputs to the parsers. Most inputs are mutations of the files in `corpus/`.
//!
//! `FUZZ_ITERATIONS` sets the number of inputs per test, and `FUZZ_SEED` the seed of the mutations. A failure prints the seed,
//! the iteration and the input. Add an input that failed to `corpus/`, so that each run tests it first.

mod chunked;
mod etcd_entries;
mod etcd_files;
mod etcd_streams;
mod form;
mod http;
mod http2;
mod peer;
mod raft_messages;
mod storage;

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;

use ringd_storage::mix::splitmix;

/// The default of `FUZZ_ITERATIONS`. It takes about a second per test in an unoptimized build.
const ITERATIONS: u64 = 20_000;
/// The default of `FUZZ_SEED`.
const SEED: u64 = 0x5249_4e47_4401;
/// The most mutations of one input. More would leave nothing of its structure.
const MUTATIONS_MAX: u64 = 6;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// A seed, and the number of values that were generated.
struct Rng(u64, u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.1 += 1;
        splitmix(self.0, self.1)
    }

    /// A number below `bound`, which isn't 0.
    fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }
}

/// The names and contents of the files in a folder of the corpus, sorted by name.
fn corpus(folder: &str) -> Vec<(String, Vec<u8>)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(folder);
    let mut files: Vec<_> = fs::read_dir(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        .map(|entry| entry.unwrap().path())
        .map(|file| (file.file_name().unwrap().to_string_lossy().into_owned(), fs::read(&file).unwrap()))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{} is empty", path.display());
    files
}

/// Runs `check` on every file of a folder of the corpus, and then on mutations of these files. Some mutations insert one of
/// `words`.
fn run(folder: &str, words: &[&[u8]], check: impl Fn(&[u8], &mut Rng)) {
    let seeds = corpus(folder);
    let seed = setting("FUZZ_SEED", SEED);
    for (name, bytes) in &seeds {
        run_check(&format!("corpus/{folder}/{name}"), bytes, || check(bytes, &mut Rng(seed, 0)));
    }
    for iteration in 0..setting("FUZZ_ITERATIONS", ITERATIONS) {
        let mut rng = Rng(seed ^ iteration.wrapping_mul(0x2545_f491_4f6c_dd1d), 0);
        let mut input = seeds[rng.below(seeds.len())].1.clone();
        for _ in 0..=rng.next() % MUTATIONS_MAX {
            mutate(&mut input, &seeds, words, &mut rng);
        }
        run_check(&format!("FUZZ_SEED={seed}, iteration {iteration}"), &input, || check(&input, &mut rng));
    }
}

/// Runs `check`. After a panic, prints the input and its origin.
fn run_check(origin: &str, input: &[u8], check: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(check)) {
        eprintln!("failed on {origin}: \"{}\"", input.escape_ascii());
        resume_unwind(panic);
    }
}

/// Splits the input at random positions.
fn split<'i>(mut rest: &'i [u8], rng: &mut Rng) -> Vec<&'i [u8]> {
    let mut pieces = Vec::new();
    while !rest.is_empty() {
        let (piece, tail) = rest.split_at(1 + rng.below(rest.len()));
        pieces.push(piece);
        rest = tail;
    }
    pieces
}

/// Makes one small change.
fn mutate(input: &mut Vec<u8>, seeds: &[(String, Vec<u8>)], words: &[&[u8]], rng: &mut Rng) {
    let at = rng.below(input.len() + 1);
    let end = at + rng.below(input.len() - at + 1).min(16);
    match rng.below(8) {
        0 => drop(input.drain(at..end)),
        1 => input.insert(at, rng.next() as u8),
        2 if at < input.len() => input[at] ^= 1 << rng.below(8),
        3 => {
            let copy = input[at..end].to_vec();
            input.splice(at..at, copy);
        }
        4 => {
            let word = words[rng.below(words.len())];
            input.splice(at..at, word.iter().copied());
        }
        5 => {
            let word = words[rng.below(words.len())];
            input.splice(at..end, word.iter().copied());
        }
        6 => {
            // The start of this input with the end of another.
            let other = &seeds[rng.below(seeds.len())].1;
            input.truncate(at);
            input.extend_from_slice(&other[rng.below(other.len() + 1)..]);
        }
        _ => input.truncate(at),
    }
}
