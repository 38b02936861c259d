//! The rounds of faults that the system tests leave out.

use crate::cluster::swarm::{Variant, run_rounds};

#[test]
fn with_damaged_peer_tls() {
    // Large values make snapshots long enough to be damaged.
    let flags = &["--snapshot-count=50", "--snapshot-catchup-entries=5"];
    run_rounds(Variant { flags, damages_peer_tls: true, has_large_writes: true, ..Variant::default() });
}

#[test]
fn with_values_on_disk() {
    run_rounds(Variant { flags: &["--snapshot-count=10"], has_values_on_disk: true, ..Variant::default() });
}

#[test]
fn with_many_keys() {
    // A member reads 1,000 keys in one slice.
    run_rounds(Variant { fillers: 2100, ..Variant::default() });
}

#[test]
fn with_a_cluster_that_grew_from_one_member() {
    let flags = &["--snapshot-count=150"];
    run_rounds(Variant { flags, grows: true, has_large_writes: true, ..Variant::default() });
}
