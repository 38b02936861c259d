//! Checkers of a run. They use only the responses and events that clients have received, and the messages, events and
//! states of members. They share no code with ringd.

pub(crate) mod departures;
pub mod events;
pub mod linear;
pub(crate) mod proposals;
pub(crate) mod quotas;
pub mod revisions;
pub mod state;
pub mod ttl;
pub mod votes;
pub mod watch;

/// Identifies a value. Every request that writes a key writes a unique value.
pub type ValueId = u64;
/// An error describes the violated property in a sentence.
pub type CheckResult = Result<(), String>;

/// A simple hash that gives the same result in every build. It is similar to FNV-1a, but takes 8 bytes at a time, and
/// rotates so that high bits also influence low ones.
pub fn digest(parts: &[&[u8]]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325u64;
    let mut eat = |word: u64| hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    for part in parts {
        let (words, rest) = part.as_chunks::<8>();
        words.iter().for_each(|word| eat(u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        eat(u64::from_le_bytes(last));
        eat(part.len() as u64);
    }
    hash
}
