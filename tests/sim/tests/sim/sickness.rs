//! One run for each way in which members are slow. `src/sickness` has the checks, and the soak varies the numbers.

use ringsim::events::{MILLI, SECOND};
use ringsim::run::run_with_sickness;
use ringsim::sickness::{Case, Pattern, Symptom};

const DELAY: Symptom = Symptom::Delay(150 * MILLI);
const NARROW: Symptom = Symptom::Bandwidth(35_000);
const LOSS: Symptom = Symptom::Loss(100_000);
const PAUSES: Symptom = Symptom::Pauses(80 * MILLI);
const SYNCS: Symptom = Symptom::Syncs(200 * MILLI);
const DEAD_DISK: Symptom = Symptom::Syncs(20 * SECOND);
const NO_ROOM: Symptom = Symptom::FileJobs(10 * SECOND);

fn check(pattern: Pattern, symptoms: &[Symptom]) {
    for &symptom in symptoms {
        assert_eq!(run_with_sickness(1, Case { pattern, symptom }, false).failure, None);
    }
}

#[test]
fn a_slow_leader_hands_over() {
    check(Pattern::Leader, &[DELAY, NARROW, LOSS, PAUSES, DEAD_DISK, NO_ROOM]);
}

#[test]
fn a_slow_follower_is_named_and_slows_nobody() {
    check(Pattern::Follower, &[NARROW, DEAD_DISK]);
}

#[test]
fn equally_slow_members_keep_their_leader() {
    check(Pattern::All, &[DELAY, PAUSES, SYNCS]);
}

#[test]
fn overload_causes_one_handover_at_most() {
    check(Pattern::Overload, &[PAUSES, NARROW]);
}

#[test]
fn successors_that_lose_their_quorum_are_a_sign_of_overload() {
    let case = Case { pattern: Pattern::Overload, symptom: Symptom::Bandwidth(25_200) };
    assert_eq!(run_with_sickness(108_000_851, case, false).failure, None);
}

#[test]
fn noise_causes_no_handover() {
    check(Pattern::Noise, &[DELAY, SYNCS]);
}

#[test]
fn a_slow_leader_that_the_operator_has_chosen_stays() {
    check(Pattern::ChosenLeader, &[DELAY]);
}

#[test]
fn a_slow_leader_that_has_to_stay_ends_no_renewed_lease() {
    check(Pattern::KeptLeader, &[NO_ROOM, NARROW]);
}

#[test]
fn a_slow_etcd_does_not_get_the_leadership_back() {
    check(Pattern::Etcd(false), &[DELAY, Symptom::Stalls(1500 * MILLI)]);
}
