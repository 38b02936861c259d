//! The fixed rounds of [the swarm test](super::swarm). Together they have each step that needs no earlier release.

use super::swarm::plan::{Data, Plan, Profile};
use super::swarm::round::Outcome;
use super::swarm::run_round;
use super::swarm::steps::Needs;
use super::swarm::steps::Step::{self, *};

const FAULTS: &[Step] = &[Kill, Pause, Isolate, Stop, CutLink, KillAll, MoveLeader, IsolateAll];
const REPAIRS: &[Step] = &[Pause, WipeDisk, Erase, DamageDisk, FlipBits, RollBackDisk, Defragment];
const STARTS: &[Step] = &[LateMount, MisreadDisk, SlowStart, WipeMajority, EarlierHost, LeftoverRestore];
const MEMBERS: &[Step] = &[AddMember, ChangeUsers, AddMember, SaveSnapshot, RemoveMember, AddMember, RestoreArchive];
const RESOURCES: &[Step] =
    &[FreezeDisk, SlowLink, FillDisk, ForgetConnections, FillQuota, CopyDirectory, ChangeSettings, ForceNewCluster];
const TRIAL: &[Step] = &[SwitchProgram, Kill, SwitchProgram, SwitchProgram, TakeOver, RestoreSnapshot];

/// Three voters with the server's defaults, and no further data.
fn plain(steps: &[Step]) -> Plan {
    let drawn = Plan::new(1, steps.to_vec());
    Plan { voters: 3, profile: Profile::Defaults, data: Data::Nothing, has_auth: false, is_on_disk: false, ..drawn }
}

fn run(plan: &Plan) -> Outcome {
    let outcome = run_round(plan);
    assert_eq!(outcome.steps, plan.steps, "a step was impossible");
    assert!(outcome.model.compacted > 0, "no compaction has succeeded");
    outcome
}

#[test]
fn with_default_settings() {
    run(&Plan { is_on_disk: true, ..plain(FAULTS) });
}

#[test]
fn with_lost_disks_and_frequent_snapshots() {
    let outcome = run(&Plan { flags: &["--snapshot-count=5", "--snapshot-catchup-entries=5"], ..plain(REPAIRS) });
    assert!(outcome.logs.iter().any(|log| !log.installed.is_empty()), "no member has received a snapshot");
}

#[test]
fn with_late_volumes_and_other_histories() {
    run(&plain(STARTS));
}

#[test]
fn with_changes_of_members_and_auth() {
    let flags = &["--strict-reconfig-check=false"];
    run(&Plan { voters: 1, profile: Profile::Kubeadm, has_auth: true, flags, ..plain(MEMBERS) });
}

#[test]
fn with_slow_and_full_resources() {
    run(&plain(RESOURCES));
}

#[test]
fn with_etcd() {
    run(&plain(TRIAL));
}

#[test]
fn each_step_is_in_a_fixed_round() {
    let fixed = [FAULTS, REPAIRS, STARTS, MEMBERS, RESOURCES, TRIAL].concat();
    for step in Step::ALL.iter().filter(|step| step.needs() != Needs::LastRelease) {
        assert!(fixed.contains(step), "add {step:?} to a round");
    }
}
