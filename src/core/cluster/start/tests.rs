//! The decisions for member 1 of cluster 7.

use ringd_storage::ids::{RaftIndex, Term, UnixNanos};

use super::*;
use crate::cluster::history_id::HistoryClaim;
use crate::cluster::logged_members::LoggedMembers;
use crate::cluster::membership::Member;

const OWN: Identity = identity(7, 1);
const NOW: UnixNanos = UnixNanos::new(1 << 60);
const REJOIN: Decision = Decision::Rejoin(OWN, Generation { rejoins: 1, at: NOW });
const NO_MAJORITY: Decision = Decision::Wait(Obstacle::NoMajority);
const CONFLICT: Decision = Decision::Wait(Obstacle::Conflict);
const UNUSABLE: Decision = Decision::Refuse(Refusal::Unusable);

const fn identity(cluster: u64, member: u64) -> Identity {
    Identity { cluster: ClusterId::new(cluster), member: MemberId::new(member) }
}

const fn found(may_have_forgotten: bool) -> Decision {
    Decision::Found { own: OWN, may_have_forgotten }
}

fn settings() -> Settings {
    let (name, founding) = ("m1".to_owned(), Some(OWN));
    Settings { name, founding, names_others: true, may_have_peers: true, may_rejoin: true, ..Settings::default() }
}

fn auto() -> Settings {
    Settings { state: InitialState::Auto, ..settings() }
}

fn archive(term: u64, index: u64) -> Option<Backup> {
    Some(Backup::Archive((Term::new(term), RaftIndex::new(index))))
}

fn unusable(loss: Loss) -> UnusableFiles {
    UnusableFiles { loss, owner: Some(OWN), peers: Vec::new(), knows_members: true, repaired_at: None }
}

fn damaged() -> Disk {
    Disk::Unusable(unusable(Loss::Damaged))
}

/// The disputed log of a cluster with the members 1 to `voters`.
fn disputed(voters: u64) -> Log {
    let mut logged = LoggedMembers { voters: (1..=voters).map(MemberId::new).collect(), ..LoggedMembers::default() };
    for id in (1..=voters).map(MemberId::new) {
        logged.members.put(Member {
            id,
            name: format!("m{id}"),
            peer_urls: vec![format!("http://m{id}:1")],
            client_urls: Vec::new(),
        });
    }
    Log { is_disputed: true, ..Log::complete(OWN, logged) }
}

fn without_log() -> Report {
    Report { cluster: OWN.cluster, ..Report::default() }
}

fn list(you: Identity, has_started: bool) -> Report {
    let (members, listed) =
        ([you.member, MemberId::new(2), MemberId::new(3)].into(), Listed { id: you.member, has_started });
    Report { cluster: you.cluster, members, you: Some(listed), had_election: has_started, ..Report::default() }
}

/// The calls of `count` other members of a cluster with `voters`.
fn calls(count: u64, voters: u64) -> Vec<Call> {
    let voters = (1..=voters).map(MemberId::new).collect();
    let standing = Standing { voters, past_bootstrap: true, knows_you: true, ..Standing::default() };
    let call = |from| Call { from, to: OWN, standing: standing.clone(), info: ProcessInfo::default() };
    (2..2 + count).map(MemberId::new).map(call).collect()
}

/// The other two founders answer with `reports`, or not at all.
fn round(reports: &[Report], calls: &[Call]) -> Round {
    let answer = |at: usize| Answer {
        name: Some(format!("m{}", at + 2)),
        member: Some(MemberId::new(at as u64 + 2)),
        report: reports.get(at).cloned().ok_or(NoReport::Unreachable),
    };
    Round {
        answers: (0..2).map(answer).collect(),
        calls: calls.to_vec(),
        listened: LISTEN_TIME,
        now: NOW,
        random: ClusterId::new(55),
    }
}

fn with(disk: &Disk, reports: &[Report], calls: &[Call]) -> Decision {
    decide(disk, &settings(), &round(reports, calls))
}

fn empty_with(settings: &Settings, reports: &[Report]) -> Decision {
    decide(&Disk::Empty, settings, &round(reports, &[]))
}

#[test]
fn a_majority_of_the_other_voters_must_call() {
    for disk in [Disk::Empty, damaged(), Disk::Unusable(unusable(Loss::Missing))] {
        let decision = |calls: &[Call]| with(&disk, &[list(OWN, true)], calls);
        for (voters, needed) in [(3, 2), (4, 2), (5, 3), (7, 4)] {
            assert_eq!([needed - 1, needed].map(|count| decision(&calls(count, voters))), [NO_MAJORITY, REJOIN]);
        }
        assert_eq!(decision(&calls(1, 2)), REJOIN);
        assert_eq!(decision(&calls(2, 1)), NO_MAJORITY, "learners may lack acknowledged writes");
        assert_eq!(decision(&[]), NO_MAJORITY);
    }
}

#[test]
fn only_voters_with_their_data_and_one_history_are_a_majority() {
    let [mut rejoining, mut founded_again, mut unrelated] = [(); 3].map(|()| calls(2, 3));
    rejoining[0].info.is_rejoining = true;
    founded_again[0].standing.past_bootstrap = false;
    for call in &mut unrelated {
        call.info.history = Some(HistoryClaim::Id { root: call.from.get(), index: RaftIndex::new(5), branch: None });
    }

    let decisions = [rejoining, founded_again, unrelated].map(|calls| with(&Disk::Empty, &[list(OWN, true)], &calls));
    assert_eq!(decisions, [NO_MAJORITY; 3]);
}

#[test]
fn the_generation_is_later_than_all_known_ones_whatever_the_clock_says() {
    let mut calls = calls(2, 3);
    calls[0].info.generations.insert(OWN.member, Generation { rejoins: 4, at: UnixNanos::new(u64::MAX) });
    assert_eq!(
        with(&Disk::Empty, &[list(OWN, true)], &calls),
        Decision::Rejoin(OWN, Generation { rejoins: 5, at: NOW })
    );
}

#[test]
fn a_founder_listens_and_waits_for_as_long_as_a_peer_knows_it() {
    let at_once = |reports: &[Report]| {
        decide(&Disk::Empty, &settings(), &Round { listened: Duration::ZERO, ..round(reports, &[]) })
    };
    assert_eq!(at_once(&[]), Decision::Wait(Obstacle::Listening));
    assert_eq!(at_once(&[list(OWN, false)]), found(true), "another one has listened");

    assert_eq!(with(&Disk::Empty, &[], &calls(1, 3)), NO_MAJORITY);
    assert_eq!(with(&Disk::Empty, &[Report { has_run: true, ..without_log() }], &[]), NO_MAJORITY);
    assert_eq!(with(&Disk::Empty, &[], &[]), found(true));
    assert_eq!(with(&Disk::Empty, &[without_log(), without_log()], &[]), found(false));
}

#[test]
fn a_peer_that_does_not_answer_delays_a_founding() {
    let mut round = round(&[without_log()], &[]);
    round.answers[1].report = Err(NoReport::Loading);
    assert_eq!(decide(&Disk::Empty, &settings(), &round), Decision::Wait(Obstacle::NoAnswer));
    assert_eq!(decide(&Disk::Empty, &settings(), &Round { listened: LOADING_PATIENCE, ..round }), found(true));
}

#[test]
fn a_cluster_is_recognized_by_an_id_or_the_token() {
    let founder_of = |cluster, member| Settings { founding: Some(identity(cluster, member)), ..settings() };
    let decision = |settings: Settings, report| decide(&Disk::Empty, &settings, &round(&[report], &calls(2, 3)));
    assert_eq!(decision(founder_of(7, 9), list(OWN, true)), REJOIN);
    assert_eq!(decision(founder_of(9, 1), list(OWN, true)), REJOIN);
    assert_eq!(decision(Settings { usual_id: Some(OWN.member), ..founder_of(9, 9) }, list(OWN, true)), REJOIN);
    assert_eq!(decision(founder_of(9, 9), Report { has_same_token: true, ..list(OWN, true) }), REJOIN);
    assert_eq!(decision(Settings { state: InitialState::Auto, ..founder_of(9, 9) }, list(OWN, true)), REJOIN);
    assert!(matches!(decision(founder_of(9, 9), list(OWN, true)), Decision::Found { .. }));

    let mut calls = calls(1, 3);
    calls[0].info.founding_id = Some(MemberId::new(9));
    assert_eq!(decide(&Disk::Empty, &founder_of(9, 9), &round(&[], &calls)), NO_MAJORITY, "a call suffices");
}

#[test]
fn files_that_may_be_the_only_copy_stay() {
    let decision = |reports: &[Report]| decide(&damaged(), &auto(), &round(reports, &[]));
    assert_eq!(decision(&[]), UNUSABLE);
    assert_eq!(decision(&[list(identity(9, 1), true)]), UNUSABLE);
}

#[test]
fn a_member_that_the_cluster_has_never_seen_rejoins_and_keeps_its_files() {
    let mut calls = calls(2, 3);
    calls.iter_mut().for_each(|call| call.standing.knows_you = false);

    let reports = [list(OWN, false)];
    assert_eq!([1, 2].map(|count| with(&damaged(), &reports, &calls[..count])), [NO_MAJORITY, REJOIN]);
    assert!(may_be_only_copy(&damaged(), OWN, &round(&reports, &calls)));
}

#[test]
fn a_removed_member_only_joins_as_another_one() {
    let successor = identity(7, 4);
    let decision = |report, to| {
        let call = Call { to, standing: Standing::default(), ..calls(1, 3).remove(0) };
        with(&Disk::Log(disputed(3)), &[report], &[call])
    };
    assert_eq!(decision(list(successor, false), successor), Decision::Join(successor));
    assert_eq!(decision(list(successor, false), OWN), NO_MAJORITY);
    assert_eq!(with(&Disk::Log(disputed(3)), &[list(OWN, true)], &calls(2, 3)), Decision::Resume);
}

#[test]
fn a_log_is_outdated_only_while_a_peer_says_so() {
    let mut calls = calls(2, 3);
    calls[0].info.generations.insert(OWN.member, Generation { rejoins: 1, at: NOW });
    let decision = |calls: &[Call]| with(&Disk::Log(disputed(3)), &[list(OWN, true)], calls);

    assert_eq!(decision(&calls), Decision::Rejoin(OWN, Generation { rejoins: 2, at: NOW }));
    assert_eq!(decision(&calls[..1]), NO_MAJORITY);
    assert_eq!(decision(&calls[1..]), Decision::Resume);
}

#[test]
fn one_old_host_does_not_stop_an_only_founder() {
    let decision = |count| with(&Disk::Log(disputed(1)), &[list(OWN, true)], &calls(count, 3));
    assert_eq!([0, 1, 2].map(decision), [Decision::Resume, Decision::Resume, Decision::Wait(Obstacle::SecondCluster)]);
}

#[test]
fn a_founder_that_has_acknowledged_nothing_returns_to_a_restored_cluster() {
    let tentative = Disk::Log(Log { may_lack_entries: true, had_election: false, ..disputed(3) });
    let restored = identity(8, 5);
    let mut calls = calls(2, 3);
    for call in &mut calls {
        (call.to, call.standing.voters[0]) = (restored, restored.member);
    }

    let report = Report { has_same_token: true, ..list(restored, true) };
    assert_eq!(with(&tentative, &[report], &calls), Decision::Rejoin(restored, Generation { rejoins: 1, at: NOW }));
    assert_eq!(with(&tentative, &[], &[]), Decision::Resume);
}

#[test]
fn the_files_of_another_member_are_kept_unless_two_of_its_peers_remain() {
    let is_kept = |owner, voters| {
        let files = UnusableFiles { owner, peers: [2, 3].map(MemberId::new).to_vec(), ..unusable(Loss::Damaged) };
        may_be_only_copy(&Disk::Unusable(files), OWN, &round(&[], &calls(1, voters)))
    };
    let owners = [Some(OWN), Some(identity(7, 9)), None];
    assert_eq!(owners.map(|owner| is_kept(owner, 2)), [false, true, true]);
    assert_eq!(owners.map(|owner| is_kept(owner, 3)), [false, false, true]);
    assert!(may_be_only_copy(&Disk::Log(disputed(3)), OWN, &round(&[], &[])), "a restore continues no cluster");
}

#[test]
fn damage_is_repaired_once_a_day() {
    let after_hours = |hours: u64| {
        let repaired_at = Some(UnixNanos::new(NOW.get() - hours * 3_600_000_000_000));
        with(
            &Disk::Unusable(UnusableFiles { repaired_at, ..unusable(Loss::Damaged) }),
            &[list(OWN, true)],
            &calls(2, 3),
        )
    };
    assert_eq!([23, 25].map(after_hours), [Decision::Refuse(Refusal::RepeatedDamage), REJOIN]);
}

#[test]
fn a_trial_keeps_the_rules_of_etcd() {
    let beside_etcd =
        |has_started| with(&Disk::Empty, &[Report { is_etcd: true, ..list(OWN, has_started) }], &calls(2, 3));
    assert_eq!([false, true].map(beside_etcd), [Decision::Join(OWN), Decision::Refuse(Refusal::AlreadyStarted)]);
}

#[test]
fn auto_founds_only_if_all_founders_know_of_no_other_cluster() {
    let (fresh, other) = (list(OWN, false), identity(8, 5));
    assert_eq!(empty_with(&auto(), &[fresh.clone(), without_log()]), found(false));
    assert_eq!(empty_with(&auto(), &[without_log()]), Decision::Wait(Obstacle::NoAnswer));
    assert_eq!(empty_with(&auto(), &[Report { had_election: true, ..fresh.clone() }]), Decision::Join(OWN));
    assert_eq!(empty_with(&auto(), &[list(other, false)]), Decision::Join(other));
    assert_eq!(
        empty_with(&auto(), &[Report { you: None, ..fresh.clone() }]),
        Decision::Wait(Obstacle::NotMember(OWN.cluster))
    );
    assert_eq!(empty_with(&auto(), &[fresh, list(other, false)]), CONFLICT);
    assert_eq!(empty_with(&auto(), &[Report { cluster: other.cluster, ..without_log() }]), CONFLICT);
}

#[test]
fn a_backup_is_given_up_only_for_a_cluster_that_has_had_a_leader() {
    let (restoring, other) = (Settings { backup: Some(Backup::File), ..auto() }, identity(8, 5));
    assert_eq!(empty_with(&restoring, &[list(other, false), without_log()]), CONFLICT);

    let with_archive = Settings { backup: archive(2, 9), usual_id: Some(other.member), ..settings() };
    assert_eq!(empty_with(&with_archive, &[list(other, false), without_log()]), CONFLICT);
    assert_eq!(empty_with(&restoring, &[Report { had_election: true, ..list(other, false) }]), Decision::Join(other));
}

#[test]
fn founders_without_the_backup_do_not_outvote_a_restore() {
    let (restored, cofounder) = (identity(8, 5), Report { has_same_token: true, ..without_log() });
    let waiting = Report { cluster: restored.cluster, archive_end: Some(Default::default()), ..cofounder.clone() };
    assert_eq!(empty_with(&settings(), &[waiting, cofounder.clone()]), CONFLICT);

    let done = Report { has_same_token: true, ..list(restored, false) };
    assert_eq!(empty_with(&settings(), &[done, cofounder]), Decision::Join(restored));
}

#[test]
fn the_archive_with_the_latest_term_is_restored() {
    let end = |term, index| Report { archive_end: Some((Term::new(term), RaftIndex::new(index))), ..without_log() };
    let decision = |backup| empty_with(&Settings { backup, ..settings() }, &[end(3, 50), end(2, 900)]);
    assert_eq!(decision(archive(3, 51)), found(false));
    assert_eq!(decision(archive(3, 50)), Decision::Wait(Obstacle::NewerArchive), "the last name wins a tie");
}

#[test]
fn an_unfinished_rejoin_is_restored_over_only_if_all_founders_have_nothing() {
    let rejoining = Disk::Log(Log { is_disputed: false, may_lack_entries: true, is_rejoining: true, ..disputed(3) });
    let restoring = Settings { backup: Some(Backup::File), ..settings() };
    let decision = |reports: &[Report], calls: &[Call]| decide(&rejoining, &restoring, &round(reports, calls));

    assert!(!has_run(&rejoining, &restoring) && has_run(&rejoining, &settings()));
    assert_eq!(decision(&[without_log(), without_log()], &[]), found(false));
    assert_eq!(decision(&[without_log()], &[]), Decision::Wait(Obstacle::NoAnswer));
    assert_eq!(decision(&[list(OWN, true)], &calls(2, 3)), Decision::Resume);
}
