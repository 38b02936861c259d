//! How each mutation is detected. `mutations.rs` checks this, and `search.rs` finds new seeds.
//!
//! Scenarios survive changes of the code, and seeds don't. So a mutation only has a seed if that proves a checker of the random
//! runs, or if scenarios lack the steps.

use ringd_storage::mutation::{FailoverMutation, Mutation, ProgressMutation, RejoinMutation};
use ringsim::config::{DisabledFaults, FIRST_TAKEOVER_SEED, FaultKind};
use ringsim::plan::Plan;
use ringsim::run::run_plan;
use ringsim::scenario::Scenario;

const DAMAGED_DISKS: &str = include_str!("../../scenarios/damaged_disks.scenario");
const DAMAGED_VALUES: &str = include_str!("../../scenarios/damaged_values.scenario");
const DURABILITY: &str = include_str!("../../scenarios/durability.scenario");
const FAILOVERS: &str = include_str!("../../scenarios/failovers.scenario");
const GROWN_CLUSTERS: &str = include_str!("../../scenarios/grown_clusters.scenario");
const REJOINS: &str = include_str!("../../scenarios/rejoins.scenario");
const SNAPSHOTS: &str = include_str!("../../scenarios/snapshots.scenario");
const WATCHES: &str = include_str!("../../scenarios/watches.scenario");

const MANY_FEATURES: &str = "archive,comparisons,few-layers,follower-limit,no-index,prefix-quotas,quota,\
    short-history,values-on-disk,erasures,slow-member,small-disks";

#[derive(Clone, Copy)]
pub enum Run {
    /// The text of a file, and the name of a scenario in it.
    Scenario(&'static str, &'static str),
    /// A seed, and the names of all features of the run, so that it never gets a new one.
    Seed(u64, &'static str, DisabledFaults),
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
        let seed = |seed, features, text| Self { run: Run::Seed(seed, features, 0), text };

        match mutation {
            Mutation::AnswerBeforeSync => seed(170, "prefix-quotas,retention,short-log", "showed client"),
            Mutation::SkipFollowerSync => {
                scenario(DURABILITY, "leader_acknowledges_after_the_sync_of_a_quorum", "it was answered")
            }
            Mutation::DropHardState => seed(1, "small-disks", "after all faults ended"),
            Mutation::AcceptStaleFrame => {
                scenario(DURABILITY, "old_frames_of_a_recycled_segment_are_ignored", "not may-have-forgotten")
            }
            Mutation::ReadWithoutRound => seed(
                11,
                "auto-bootstrap,few-layers,follower-limit,short-log,values-on-disk,erasures,slow-member",
                "is not linearizable",
            ),
            Mutation::ForgetRefresh => seed(45, "small-disks", "gives another state"),
            Mutation::LoseHistoryEvent => scenario(WATCHES, "watch_starts_at_the_oldest_event", "the answer is 401"),
            Mutation::ApplyTwice => seed(1, "small-disks", "has two events"),
            Mutation::VoteAfterForgetting => {
                scenario(DAMAGED_DISKS, "member_with_an_empty_disk_elects_no_outdated_leader", " votes in term ")
            }
            Mutation::ServeEarly => {
                scenario(DURABILITY, "restarted_follower_serves_only_when_current", "expect f not serves")
            }
            Mutation::NameBeforeSync => seed(6, MANY_FEATURES, "refuses its undamaged disk"),
            Mutation::RetireEarly => {
                scenario(DURABILITY, "old_frames_of_a_recycled_segment_are_ignored", "refuses its undamaged disk")
            }
            Mutation::ForgetRemoval => {
                scenario(SNAPSHOTS, "deleted_key_stays_deleted_after_merging_layers", "-> missing")
            }
            Mutation::ForgetBase => scenario(SNAPSHOTS, "follower_far_behind_receives_a_snapshot", "has not caught up"),
            Mutation::ExpireLeaseByWallClock => seed(
                6,
                "archive,comparisons,few-layers,follower-limit,no-index,prefix-quotas,quota,short-history,values-on-disk,erasures,slow-member,small-disks",
                "but should last until",
            ),
            Mutation::RenewWithoutRound => Self {
                run: Run::Seed(
                    100,
                    "comparisons,no-index,short-history,short-turns,values-on-disk",
                    !(1 << FaultKind::Pause.index()),
                ),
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
            Mutation::SkipExchange | Mutation::MirrorNoVote => seed(
                FIRST_TAKEOVER_SEED,
                "auto-bootstrap,follower-limit,small-member,values-on-disk",
                "etcd's directory lacks",
            ),
            Mutation::SendAllToEtcd => seed(
                FIRST_TAKEOVER_SEED + 711,
                "archive,comparisons,follower-limit,no-rejoin,retention,erasures,slow-readers",
                "etcd can't read",
            ),
            Mutation::TakeOverAtHandover => seed(
                FIRST_TAKEOVER_SEED + 3,
                "auto-bootstrap,few-events,follower-limit,prefix-quotas,short-history,short-log,short-turns,values-on-disk,erasures",
                "although etcd answers",
            ),
        }
    }

    pub fn of_progress(mutation: ProgressMutation) -> Self {
        let second_snapshot = |name| Self { run: Run::Scenario(SNAPSHOTS, name), text: "needs a second snapshot" };
        let (seed, features, text) = match mutation {
            ProgressMutation::DropFollowerEntries => (1, "small-disks", "needs a second snapshot"),
            ProgressMutation::KeepWaitingFiles => (
                58,
                "archive,follower-limit,no-index,short-turns,values-on-disk,slow-member,small-disks",
                "refuses a write for lack of space",
            ),
            ProgressMutation::CountAbsentMembers => (
                132,
                "few-events,few-layers,no-index,small-member,values-on-disk,slow-member,small-disks",
                "although the quorum needs it",
            ),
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
        Self { run: Run::Seed(seed, features, 0), text }
    }

    pub const fn of_rejoin(mutation: RejoinMutation) -> Self {
        let (name, text) = match mutation {
            RejoinMutation::VoteAtOnce => ("rejoined_member_does_not_vote_before_it_has_caught_up", " votes in term "),
            RejoinMutation::NeedNoMajority => ("two_of_three_members_do_not_rejoin", "expect l down"),
            RejoinMutation::AcceptOldDirectory => ("old_directory_does_not_vote", " votes in term "),
            RejoinMutation::AcceptCopy => ("copies_do_not_displace_a_member", " displaces it "),
            RejoinMutation::AcceptOtherHistory => {
                ("host_of_an_earlier_cluster_changes_nothing", "with another history")
            }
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
            FailoverMutation::SendAfterDeadline => ("write_whose_client_has_left_is_never_sent", "no longer waits"),
        };
        Self { run: Run::Scenario(FAILOVERS, name), text }
    }

    /// Performs the run, and returns the message of its failure if that is the expected one.
    pub fn failure(self) -> Option<String> {
        let is_expected = |what: &String| what.contains(self.text);
        match self.run {
            Run::Scenario(file, name) => scenario_in(file, name).run().err().filter(is_expected),
            Run::Seed(seed, features, disabled) => {
                failure_of(&Plan::parse(seed, features).unwrap().with_disabled(disabled)).filter(is_expected)
            }
        }
    }
}

pub fn failure_of(plan: &Plan) -> Option<String> {
    run_plan(plan, false).0.failure.map(|failure| failure.what)
}

fn scenario_in(file: &'static str, name: &str) -> Scenario<'static> {
    let scenario = Scenario::parse_file(file).into_iter().find(|scenario| scenario.name == name);
    scenario.unwrap_or_else(|| panic!("there is no scenario {name}"))
}
