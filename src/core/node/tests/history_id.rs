//! When a cluster gets its history ID, and what a member believes of a peer with another one.

use ringd_storage::ids::Generation;

use super::*;
use crate::cluster::history_id::{HistoryClaim, Relation};
use crate::cluster::process_info::Objection;
use crate::node::handshakes::PeerHandshake;
use crate::state::install::StateLoader;

fn relation(one: &Node, other: &Node) -> Relation {
    one.relation(&other.response_to(one))
}

/// A cluster with the settings of all others, whose members have other random numbers.
fn founded_again() -> TestCluster {
    let mut cluster = TestCluster::new(3);
    cluster.nodes[0] = start(NodeConfig { seed: 8, ..config(1) }, &cluster.disks[0], cluster.now);
    cluster.run();
    cluster.input(0, Input::Campaign);
    cluster.tick(2);
    cluster
}

fn founded() -> TestCluster {
    let mut cluster = TestCluster::with_leader(3);
    cluster.tick(2);
    // The logs record the commit of the ID with the next entry.
    cluster.put(0, 1, "/a", "1", None);
    cluster.run();
    cluster
}

/// Starts the log of node 0 of `cluster` after `--force-new-cluster`.
fn forced(cluster: &TestCluster, config: NodeConfig) -> TestCluster {
    let mut alone = TestCluster::new(1);
    let disk = &cluster.disks[0];
    alone.disks[0] = disk.clone();
    alone.disks[0].append(&append_alone(config.id, &[], &[], &disk.entries, &disk.hard_state).unwrap());
    alone.disks[0].unsynced.clear();

    alone.nodes[0] = start(config, &alone.disks[0], cluster.now);
    alone.nodes[0].set_forced();
    alone.tick(2);
    alone
}

#[test]
fn a_member_with_another_history_is_not_believed() {
    let (mut old, new) = (founded(), founded_again());
    let generations = [(MemberId::new(1), Generation { rejoins: 1, at: old.now })];
    old.input(2, Input::Generations(generations.into()));
    old.input(2, Input::GenerationsStored(generations.into()));
    assert_eq!(relation(&old.nodes[0], &old.nodes[2]), Relation::Same);

    let mut theirs = old.nodes[2].response_to(&new.nodes[0]);
    theirs.standing.removed_you = true;
    assert_eq!(new.nodes[0].admit(theirs, None).err(), Some(Objection::OtherHistory));
    assert!(new.nodes[1].new_generations(&old.nodes[2].response_to(&new.nodes[1])).is_empty());

    let blank = TestCluster::new(3);
    assert!(
        blank.nodes[1].new_generations(&old.nodes[2].response_to(&blank.nodes[1])).is_empty(),
        "it would pass them on"
    );
    assert_eq!(old.nodes[1].new_generations(&old.nodes[2].response_to(&old.nodes[1])), generations.into());
}

#[test]
fn an_id_that_was_only_appended_does_not_count() {
    let mut cluster = TestCluster::new(3);
    cluster.run();
    cluster.input(0, Input::Campaign);
    cluster.run_until(|cluster| cluster.nodes[0].is_leader());
    cluster.isolated = vec![0];
    cluster.run();

    let has_id =
        |entry: &Entry| Proposal::decode(&entry.data).is_ok_and(|it| matches!(it.command, Command::HistoryId(_)));
    assert!(cluster.disks[0].entries.iter().any(has_id));
    cluster.nodes[0] = start(config(1), &cluster.disks[0], cluster.now);
    cluster.tick(40);
    assert!(!cluster.nodes[0].history_claim().has_id() && cluster.nodes[1].history_claim().has_id());
    assert_eq!(relation(&cluster.nodes[0], &cluster.nodes[1]), Relation::Same);

    cluster.isolated.clear();
    cluster.tick(5);
    assert_eq!(cluster.nodes[0].history_claim(), cluster.nodes[1].history_claim());
}

#[test]
fn a_cluster_of_0_5_0_gets_its_id_with_the_last_upgrade() {
    let mut cluster = TestCluster::of_level(FormatLevel::LEVEL_7);
    cluster.restart_as(&[FormatLevel::CURRENT, FormatLevel::CURRENT, FormatLevel::LEVEL_7]);
    assert!(cluster.nodes.iter().all(|node| !node.history_claim().has_id()));

    let other = founded_again();
    for old in [0, 2] {
        assert_eq!(
            relation(&other.nodes[1], &cluster.nodes[old]),
            Relation::Unrelated,
            "their logs are too long to lack the ID"
        );
    }

    cluster.restart_as(&[FormatLevel::CURRENT; 3]);
    cluster.tick(2);
    let claims: Vec<_> = cluster.nodes.iter().map(Node::history_claim).collect();
    assert!(claims[0].has_id() && claims.iter().all(|claim| *claim == claims[0]), "{claims:?}");
}

#[test]
fn the_id_is_known_before_the_replay_and_is_in_snapshots() {
    let mut cluster = founded();
    assert_eq!(start(config(1), &cluster.disks[0], cluster.now).history_claim(), cluster.nodes[0].history_claim());

    let mut loader = StateLoader::new(&StoreOptions::default());
    capture(&mut cluster.nodes[0]).0.iter().for_each(|(key, value)| loader.item(key, value).unwrap());
    let loaded = loader.finish().unwrap().members.history_id;
    assert!(loaded.is_some() && loaded == cluster.nodes[0].members().history_id);
}

#[test]
fn each_forced_start_begins_a_branch_that_only_reports_removals() {
    let cluster = founded();
    let [one, other] = [8, 9].map(|seed| forced(&cluster, NodeConfig { seed, ..config(1) }));
    assert_eq!(relation(&one.nodes[0], &other.nodes[0]), Relation::Branched);

    let (left, theirs) = (&cluster.nodes[1], one.nodes[0].response_to(&cluster.nodes[1]));
    assert!(theirs.standing.removed_you && left.admit(theirs.clone(), None).is_ok());
    assert_eq!(left.admit(PeerHandshake { is_response: false, ..theirs }, None).err(), Some(Objection::OtherHistory));

    let catching_up = start_as(config(2), &cluster.disks[1], cluster.now, true);
    assert!(matches!(catching_up.history_claim(), HistoryClaim::Id { branch: None, .. }));
    assert_eq!(relation(&catching_up, &one.nodes[0]), Relation::Same);
}

/// `ringctl backup` keeps the entries, and changes the cluster ID.
#[test]
fn a_backup_does_not_pass_the_id_on() {
    let cluster = founded();
    let [one, other] =
        [8, 9].map(|seed| forced(&cluster, NodeConfig { seed, cluster: ClusterId::new(100), ..config(1) }));
    assert_eq!(relation(&one.nodes[0], &other.nodes[0]), Relation::Unrelated);
}
