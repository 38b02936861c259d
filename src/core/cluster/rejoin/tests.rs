//! The verdicts for member 1 of cluster 7.

use super::*;

const OWN: Identity = identity(7, 1);
const NOW: UnixNanos = UnixNanos::new(1 << 60);
const REJOIN: Verdict = Verdict::Rejoin(OWN, Generation { rejoins: 1, at: NOW });
const TOO_FEW: Verdict = Verdict::Wait(Obstacle::TooFewWitnesses);

const fn identity(cluster: u64, member: u64) -> Identity {
    Identity { cluster: ClusterId::new(cluster), member: MemberId::new(member) }
}

fn empty() -> Applicant {
    Applicant { founding: Some(OWN), ..Applicant::default() }
}

fn with_files(loss: Loss) -> Applicant {
    Applicant { loss: Some(loss), owner: Some(OWN), ..empty() }
}

fn list(you: Identity, has_started: bool) -> Answer {
    let kind = AnswerKind::Members { index: RaftIndex::new(9), you: Some(Listed { id: you.member, has_started }) };
    Answer { cluster: you.cluster, has_same_token: false, kind }
}

/// The calls of `count` other members of a cluster with `voters`.
fn calls(count: u64, voters: u64) -> Vec<Call> {
    let voters = (1..=voters).map(MemberId::new).collect();
    let standing = Standing { voters, past_bootstrap: true, knows_you: true, ..Standing::default() };
    let call = |from| Call { from, to: OWN, standing: standing.clone(), info: ProcessInfo::default() };
    (2..2 + count).map(MemberId::new).map(call).collect()
}

fn decide(mut applicant: Applicant, answers: &[Answer], calls: &[Call]) -> Verdict {
    applicant.decide(answers, calls, true, NOW)
}

#[test]
fn a_majority_of_the_other_voters_must_call() {
    for applicant in [empty(), with_files(Loss::Damaged), with_files(Loss::Outdated), with_files(Loss::Missing)] {
        let verdict = |calls: &[Call]| decide(applicant.clone(), &[list(OWN, true)], calls);
        for (voters, needed) in [(3, 2), (4, 2), (5, 3), (7, 4)] {
            assert_eq!([needed - 1, needed].map(|count| verdict(&calls(count, voters))), [TOO_FEW, REJOIN]);
        }
        assert_eq!(verdict(&calls(1, 2)), REJOIN);
        assert_eq!(verdict(&calls(2, 1)), TOO_FEW, "learners may lack acknowledged writes");
        assert_eq!(verdict(&[]), Verdict::Wait(Obstacle::NotCalled));
    }
}

#[test]
fn members_without_their_own_data_are_no_witnesses() {
    let (mut rejoining, mut founded_again) = (calls(2, 3), calls(2, 3));
    rejoining[0].info.is_rejoining = true;
    founded_again[0].standing.past_bootstrap = false;
    assert_eq!([rejoining, founded_again].map(|calls| decide(empty(), &[list(OWN, true)], &calls)), [TOO_FEW; 2]);
}

#[test]
fn the_generation_is_later_than_all_known_ones_whatever_the_clock_says() {
    let mut calls = calls(2, 3);
    calls[0].info.generations.insert(OWN.member, Generation { rejoins: 4, at: UnixNanos::new(u64::MAX) });
    assert_eq!(decide(empty(), &[list(OWN, true)], &calls), Verdict::Rejoin(OWN, Generation { rejoins: 5, at: NOW }));
}

#[test]
fn a_founder_listens_and_never_forgets_a_former_peer() {
    let mut founder = empty();
    assert_eq!(founder.decide(&[], &[], false, NOW), Verdict::Wait(Obstacle::Listening));
    assert_eq!(founder.decide(&[list(OWN, false)], &[], false, NOW), Verdict::FirstStart, "another one has listened");
    assert_eq!(founder.decide(&[], &[], true, NOW), Verdict::FirstStart);
    assert_eq!(founder.decide(&[], &calls(1, 3), true, NOW), TOO_FEW);
    assert_eq!(founder.decide(&[], &[], true, NOW), TOO_FEW);

    let damaged_peer = Answer { kind: AnswerKind::NoLog { has_peers: true }, ..list(OWN, true) };
    assert_eq!(decide(empty(), &[damaged_peer], &[]), TOO_FEW);
}

#[test]
fn a_cluster_is_recognized_by_an_id_or_the_token() {
    let (answer, calls) = (list(OWN, true), calls(2, 3));
    let founder_of = |cluster, member| Applicant { founding: Some(identity(cluster, member)), ..empty() };
    assert_eq!(decide(founder_of(7, 9), &[answer], &calls), REJOIN);
    assert_eq!(decide(founder_of(9, 1), &[answer], &calls), REJOIN);
    assert_eq!(decide(founder_of(9, 9), &[Answer { has_same_token: true, ..answer }], &calls), REJOIN);
    assert_eq!(decide(Applicant { joins_any: true, ..founder_of(9, 9) }, &[answer], &calls), REJOIN);
    assert_eq!(decide(founder_of(9, 9), &[answer], &calls), Verdict::FirstStart);

    let mut call = calls[0].clone();
    call.info.founding_id = Some(MemberId::new(9));
    assert_eq!(decide(founder_of(9, 9), &[], &[call]), TOO_FEW, "a call suffices");
}

#[test]
fn files_that_may_be_the_only_copy_stay() {
    let damaged = || Applicant { joins_any: true, ..with_files(Loss::Damaged) };
    assert_eq!(decide(damaged(), &[], &[]), Verdict::Refuse(Refusal::Alone));
    assert_eq!(decide(damaged(), &[list(identity(9, 1), true)], &[]), Verdict::Refuse(Refusal::Alone));
    assert_eq!(decide(damaged(), &[list(OWN, false)], &[]), Verdict::Wait(Obstacle::NeverStarted(OWN.cluster)));

    let second = decide(with_files(Loss::SecondCluster), &[list(OWN, true)], &calls(2, 3));
    assert_eq!(second, Verdict::Refuse(Refusal::SecondCluster));
}

#[test]
fn a_removed_member_only_joins_as_another_one() {
    let successor = identity(7, 4);
    let verdict = |answer, to| {
        let call = Call { to, standing: Standing::default(), ..calls(1, 3).remove(0) };
        decide(with_files(Loss::Removed), &[answer], &[call])
    };
    assert_eq!(verdict(list(successor, false), successor), Verdict::Join(successor));
    assert_eq!(verdict(list(successor, false), OWN), Verdict::Wait(Obstacle::NotCalled));
    assert_eq!(verdict(list(OWN, true), successor), Verdict::Wait(Obstacle::Listening));

    let with_witnesses = decide(with_files(Loss::Removed), &[list(OWN, true)], &calls(2, 3));
    assert_eq!(with_witnesses, Verdict::Refuse(Refusal::NoSuccessor));
}

#[test]
fn the_files_of_another_member_are_kept_unless_two_of_its_peers_remain() {
    let is_kept = |owner, voters| {
        let former_peers = [2, 3].map(MemberId::new).to_vec();
        let applicant = Applicant { owner, former_peers, ..with_files(Loss::Damaged) };
        applicant.may_have_only_copy(OWN, &calls(1, voters))
    };
    let owners = [Some(OWN), Some(identity(7, 9)), None];
    assert_eq!(owners.map(|owner| is_kept(owner, 2)), [false, true, true]);
    assert_eq!(owners.map(|owner| is_kept(owner, 3)), [false, false, true]);
}

#[test]
fn damage_is_repaired_once_a_day() {
    let after_hours = |hours: u64| {
        let repaired_at = Some(UnixNanos::new(NOW.get() - hours * 3_600_000_000_000));
        decide(Applicant { repaired_at, ..with_files(Loss::Damaged) }, &[list(OWN, true)], &calls(2, 3))
    };
    assert_eq!([23, 25].map(after_hours), [Verdict::Refuse(Refusal::RepeatedDamage), REJOIN]);
}

#[test]
fn a_trial_keeps_the_rules_of_etcd() {
    let answer = Answer { kind: AnswerKind::Etcd, ..list(OWN, true) };
    assert_eq!(decide(empty(), &[answer], &calls(2, 3)), Verdict::FirstStart);
}
