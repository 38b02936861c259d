//! Locks under the faults that the system tests leave out.

use crate::cluster::lock_rounds::{LeaderFault, check_locks};

#[test]
fn locks_keep_their_holders_when_the_leader_is_killed() {
    check_locks(LeaderFault::Kill);
}

#[test]
fn locks_keep_their_holders_when_the_leader_is_disconnected() {
    check_locks(LeaderFault::Disconnect);
}
