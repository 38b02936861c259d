//! Rounds of faults in which [every response is checked](super::swarm).

use super::swarm::{Variant, run_rounds};

#[test]
fn with_default_settings() {
    run_rounds(Variant { is_on_disk: true, ..Variant::default() });
}

#[test]
fn with_frequent_snapshots() {
    run_rounds(Variant { flags: &["--snapshot-count=5", "--snapshot-catchup-entries=5"], ..Variant::default() });
}
