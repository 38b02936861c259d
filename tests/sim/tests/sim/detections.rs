//! How each mutation is detected. `mutations.rs` checks this, and `search.rs` finds new seeds.
//!
//! Scenarios survive changes of the code, and seeds don't. So a mutation only has a seed if that proves a checker of the random
//! runs, or if scenarios lack the steps.

use ringd_storage::mutation::{FailoverMutation, Mutation, ProgressMutation, RejoinMutation};
use ringsim::config::{DisabledFaults, FIRST_TAKEOVER_SEED, FaultKind};
use ringsim::run::run;
use ringsim::scenario::Scenario;

const DAMAGED_DISKS: &str = include_str!("../../scenarios/damaged_disks.scenario");
const DAMAGED_VALUES: &str = include_str!("../../scenarios/damaged_values.scenario");
const DURABILITY: &str = include_str!("../../scenarios/durability.scenario");
const FAILOVERS: &str = include_str!("../../scenarios/failovers.scenario");
const GROWN_CLUSTERS: &str = include_str!("../../scenarios/grown_clusters.scenario");
const REJOINS: &str = include_str!("../../scenarios/rejoins.scenario");
const SNAPSHOTS: &str = include_str!("../../scenarios/snapshots.scenario");
const WATCHES: &str = include_str!("../../scenarios/watches.scenario");

#[derive(Clone, Copy)]
pub enum Run {
    /// The text of a file, and the name of a scenario in it.
    Scenario(&'static str, &'static str),
    Seed(u64, DisabledFaults),
}

/// A run that fails with a mutation.
#[derive(Clone, Copy)]
pub struct Detection {
    pub run: Run,
    /// A part of the message, which identifies the checker or the step.
    pub text: &'static str,
}

impl Detection {
    pub fn of(mutation: Mutation) -> Self {
        let scenario = |file, name, text| Self { run: Run::Scenario(file, name), text };
        let seed = |seed, text| Self { run: Run::Seed(seed, 0), text };

        match mutation {
            Mutation::AnswerBeforeSync => seed(2, "showed client"),
            Mutation::SkipFollowerSync => {
                scenario(DURABILITY, "leader_acknowledges_after_the_sync_of_a_quorum", "it was answered")
            }
            Mutation::DropHardState => seed(2, "after all faults ended"),
            Mutation::AcceptStaleFrame => {
                scenario(DURABILITY, "old_frames_of_a_recycled_segment_are_ignored", "not may-have-forgotten")
            }
            Mutation::ReadWithoutRound => seed(5, "is not linearizable"),
            Mutation::ForgetRefresh => seed(3, "gives another state"),
            Mutation::LoseHistoryEvent => scenario(WATCHES, "watch_starts_at_the_oldest_event", "the answer is 401"),
            Mutation::ApplyTwice => seed(2, "has two events"),
            Mutation::VoteAfterForgetting => {
                scenario(DAMAGED_DISKS, "member_with_an_empty_disk_elects_no_outdated_leader", " votes in term ")
            }
            Mutation::ServeEarly => {
                scenario(DURABILITY, "restarted_follower_serves_only_when_current", "expect f not serves")
            }
            Mutation::NameBeforeSync => seed(9, "refuses its undamaged disk"),
            Mutation::RetireEarly => {
                scenario(DURABILITY, "old_frames_of_a_recycled_segment_are_ignored", "refuses its undamaged disk")
            }
            Mutation::ForgetRemoval => {
                scenario(SNAPSHOTS, "deleted_key_stays_deleted_after_merging_layers", "-> missing")
            }
            Mutation::ForgetBase => scenario(SNAPSHOTS, "follower_far_behind_receives_a_snapshot", "has not caught up"),
            Mutation::ExpireLeaseByWallClock => seed(1, "but should last until"),
            Mutation::RenewWithoutRound => Self {
                run: Run::Seed(96, !(1 << FaultKind::Pause.index())),
                text: "a later answer to a client promised",
            },
            Mutation::CampaignDuringReplay => {
                scenario(GROWN_CLUSTERS, "founder_does_not_elect_itself_during_its_replay", "has two events")
            }
            Mutation::FreeGuardDuringReplay => scenario(
                GROWN_CLUSTERS,
                "founder_with_a_cut_log_does_not_vote_freely_during_its_replay",
                "expect a may-have-forgotten",
            ),
            Mutation::StopAtDamagedValue => {
                scenario(DAMAGED_VALUES, "single_member_tests_a_damaged_value_for_equality", "had to stop")
            }
            Mutation::WaitForDamagedValue => {
                scenario(DAMAGED_VALUES, "replay_that_needs_a_compacted_value_ends_with_a_snapshot", "expect f blocked")
            }
            Mutation::KeepReplacedFiles => scenario(
                DAMAGED_VALUES,
                "full_snapshot_frees_the_files_from_before_a_restart",
                "removed snapshot files",
            ),
            Mutation::SkipExchange | Mutation::MirrorNoVote => seed(FIRST_TAKEOVER_SEED, "etcd's directory lacks"),
            Mutation::SendAllToEtcd => seed(FIRST_TAKEOVER_SEED + 19, "etcd can't read"),
            Mutation::TakeOverAtHandover => seed(FIRST_TAKEOVER_SEED + 3, "although etcd answers"),
        }
    }

    pub fn of_progress(mutation: ProgressMutation) -> Self {
        let second_snapshot = |name| Self { run: Run::Scenario(SNAPSHOTS, name), text: "needs a second snapshot" };
        let (seed, text) = match mutation {
            ProgressMutation::DropFollowerEntries => (1003, "needs a second snapshot"),
            ProgressMutation::KeepWaitingFiles => (1215, "refuses a write for lack of space"),
            ProgressMutation::CountAbsentMembers => (2810, "although the quorum needs it"),
            ProgressMutation::HandOverDuringCatchUp => {
                return second_snapshot("follower_catches_up_with_one_snapshot_although_the_disk_of_the_leader_stalls");
            }
            ProgressMutation::ReserveTwoSnapshots => {
                return second_snapshot("follower_catches_up_with_one_snapshot_on_the_smallest_disk");
            }
            ProgressMutation::DiscardSnapshot => {
                let run = Run::Scenario(SNAPSHOTS, "follower_far_behind_receives_a_snapshot");
                return Self { run, text: "hasn't caught up after" };
            }
        };
        Self { run: Run::Seed(seed, 0), text }
    }

    pub const fn of_rejoin(mutation: RejoinMutation) -> Self {
        let (name, text) = match mutation {
            RejoinMutation::VoteAtOnce => ("rejoined_member_does_not_vote_before_it_has_caught_up", " votes in term "),
            RejoinMutation::NeedNoWitnesses => ("two_of_three_members_do_not_rejoin", "expect l down"),
            RejoinMutation::AcceptOldDirectory => ("old_directory_does_not_vote", " votes in term "),
            RejoinMutation::AcceptCopy => ("copies_do_not_displace_a_member", " displaces it "),
        };
        Self { run: Run::Scenario(REJOINS, name), text }
    }

    pub const fn of_failover(mutation: FailoverMutation) -> Self {
        const TWICE: &str = "a second time";
        let (name, text) = match mutation {
            FailoverMutation::IgnoreTerm => ("stopping_leader_loses_no_write", TWICE),
            FailoverMutation::IgnoreNumbers => {
                ("write_that_is_lost_with_a_link_is_repeated_in_its_order", "the answer is 100")
            }
            FailoverMutation::RepeatAtOnce => ("write_that_survives_its_leader_is_not_repeated", TWICE),
            FailoverMutation::RepeatAfterSnapshot => ("write_that_a_snapshot_may_contain_is_not_repeated", TWICE),
            FailoverMutation::RepeatNothing => {
                ("writes_that_are_lost_with_the_leader_are_repeated", "which is healthy")
            }
        };
        Self { run: Run::Scenario(FAILOVERS, name), text }
    }

    /// Performs the run, and returns the message of its failure if that is the expected one.
    pub fn failure(self) -> Option<String> {
        let is_expected = |what: &String| what.contains(self.text);
        match self.run {
            Run::Scenario(file, name) => scenario_in(file, name).run().err().filter(is_expected),
            Run::Seed(seed, disabled) => {
                run(seed, disabled, false).failure.map(|failure| failure.what).filter(is_expected)
            }
        }
    }
}

fn scenario_in(file: &'static str, name: &str) -> Scenario<'static> {
    let scenario = Scenario::parse_file(file).into_iter().find(|scenario| scenario.name == name);
    scenario.unwrap_or_else(|| panic!("there is no scenario {name}"))
}
