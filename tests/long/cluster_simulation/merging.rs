//! Automatic rejoining and cluster merging after partitions, restarts and random faults, without
//! operator intervention.

use tellwire::membership::event::ClusterEvent;
use tellwire::testkit::cluster::{AfterEnd, Farewell, Seeds, SimCluster, Start};

use crate::chaos::random_action;
use crate::{
    SEEDS, TestResult, cluster_count, form_cluster, random, run_for_random, running, secs,
    settings, wait_agreed,
};

/// Runs a scenario with nodes that behave like real nodes: they notify the members that they have
/// removed, and rejoin when their own membership ends.
pub(crate) fn check(name: &str, scenario: impl Fn(&mut SimCluster) -> TestResult) {
    check_with_seeds(name, &[], scenario);
}

/// Runs a scenario like `check`, and additionally with the random seeds in `extra_seeds`, which
/// trigger rare cases.
pub(crate) fn check_with_seeds(
    name: &str,
    extra_seeds: &[u64],
    scenario: impl Fn(&mut SimCluster) -> TestResult,
) {
    let run = |seed| {
        let settings = settings(seed).with_after_end(AfterEnd::BeginAnew);
        // For some seeds, a node keeps running after leaving. For the other seeds, the node shuts
        // down.
        let settings = settings.with_answers_after_end(seed % 5 < 3);
        scenario(&mut SimCluster::new(settings.with_farewell(Farewell::Quarantine)))
    };
    Seeds::from_environment(SEEDS).run(name, run);
    for seed in extra_seeds {
        run(*seed).unwrap_or_else(|failure| panic!("{failure}: TELLWIRE_SEED={seed}"));
    }
}

/// Ends all faults, waits until the running nodes form a single cluster, and checks that the
/// cluster then stays stable.
pub(crate) fn heal_and_converge(cluster: &mut SimCluster) -> TestResult {
    cluster.end_faults();
    wait_agreed(cluster, secs(30))?;
    let before = rejoin_count(cluster);
    cluster.run_for(secs(60))?;
    cluster.require("no node rejoins after convergence", rejoin_count(cluster) == before)?;
    wait_agreed(cluster, secs(5))
}

/// Returns the total number of times that the running nodes have rejoined.
fn rejoin_count(cluster: &SimCluster) -> usize {
    let is_rejoin = |event: &&ClusterEvent| matches!(event, ClusterEvent::Renewed { .. });
    cluster.running().map(|node| cluster.events(node).filter(is_rejoin).count()).sum()
}

#[test]
fn minority_rejoins_after_partition_heals() {
    check("minority_rejoins_after_partition_heals", |cluster| {
        form_cluster(cluster, 5)?;
        cluster.split(&[&[1, 2], &[3, 4, 5]]);
        run_for_random(cluster, 20_000..=60_000)?;
        cluster.require("one side survives", cluster_count(cluster) == 1)?;
        heal_and_converge(cluster)?;
        cluster.require("all nodes are running", running(cluster).len() == 5)
    });
}

#[test]
fn first_seed_restarted_in_isolation_merges_back() {
    check("first_seed_restarted_in_isolation_merges_back", |cluster| {
        form_cluster(cluster, 5)?;
        cluster.split(&[&[1], &[2, 3, 4, 5]]);
        cluster.restart(1, Start::default(), &[1, 2]);
        run_for_random(cluster, 6_000..=40_000)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn minority_restarted_during_partition_rejoins() {
    check("minority_restarted_during_partition_rejoins", |cluster| {
        form_cluster(cluster, 5)?;
        cluster.split(&[&[1, 2], &[3, 4, 5]]);
        run_for_random(cluster, 10_000..=40_000)?;
        for node in [1, 2] {
            cluster.restart(node, Start::default(), &[1, 2]);
        }
        run_for_random(cluster, 10_000..=40_000)?;
        heal_and_converge(cluster)
    });
}

#[test]
fn any_number_of_islands_merge_into_one_cluster() {
    check("any_number_of_islands_merge_into_one_cluster", |cluster| {
        let nodes = random(cluster, 2..=9);
        let islands = random(cluster, 2..=4);
        let island_nodes = |island: u16| (1..=nodes).filter(move |node| node % islands == island);
        let groups: Vec<Vec<u16>> =
            (0..islands).map(|island| island_nodes(island).collect()).collect();
        let groups: Vec<&[u16]> = groups.iter().map(Vec::as_slice).collect();
        cluster.split(&groups);
        for group in groups.iter().filter(|group| !group.is_empty()) {
            // The first node of each group forms a cluster. The second seed belongs to another
            // group.
            cluster.boot(group.iter().copied(), &[group[0], group[0] % nodes + 1]);
            run_for_random(cluster, 0..=2_000)?;
        }
        run_for_random(cluster, 10_000..=20_000)?;
        heal_and_converge(cluster)?;
        let is_once = islands > 2 || rejoin_count(cluster) < usize::from(nodes);
        cluster.require("with two islands, each node rejoins at most once", is_once)?;
        cluster.require("all nodes are running", running(cluster).len() == usize::from(nodes))
    });
}

#[test]
fn cluster_reforms_after_majority_crash_once_node_returns() {
    check("cluster_reforms_after_majority_crash_once_node_returns", |cluster| {
        form_cluster(cluster, 5)?;
        for node in 1..=3 {
            cluster.crash(node);
        }
        cluster.run_for(secs(60))?;
        let is_member = |cluster: &SimCluster, node| {
            cluster
                .membership(node)
                .is_some_and(|membership| membership.state().self_member().is_some())
        };
        let has_member = (4..=5).any(|node| is_member(cluster, node));
        cluster.require("no node stays a member without the majority", !has_member)?;
        cluster.restart(3, Start::default(), &[1, 2]);
        heal_and_converge(cluster)
    });
}

/// Guarantee: cluster-merge.
#[test]
fn running_nodes_form_single_cluster_after_random_faults() {
    check("running_nodes_form_single_cluster_after_random_faults", |cluster| {
        let nodes = random(cluster, 3..=7);
        form_cluster(cluster, nodes)?;
        for _ in 0..random(cluster, 3..=15) {
            random_action(cluster, nodes, |_, _| vec![1, 2]);
            run_for_random(cluster, 0..=12_000)?;
        }
        // First, let the nodes that were asked to leave finish leaving.
        cluster.end_faults();
        cluster.run_for(secs(30))?;
        for node in 1..=nodes {
            if !cluster.running().any(|other| other == node) {
                cluster.restart(node, Start::default(), &[1, 2]);
            }
        }
        heal_and_converge(cluster)
    });
}

#[test]
fn sides_that_removed_each_other_merge_again() {
    check("sides_that_removed_each_other_merge_again", |cluster| {
        form_cluster(cluster, 5)?;
        cluster.split(&[&[1, 2], &[3, 4, 5]]);
        // Each side manually downs the other side.
        for node in 3..=5 {
            cluster.down(1, node);
        }
        for node in 1..=2 {
            cluster.down(3, node);
        }
        cluster.run_for(secs(60))?;
        let are_running = |nodes: &[u16]| nodes.iter().all(|node| running(cluster).contains(node));
        cluster.require("both sides keep running", are_running(&[1, 2, 3, 4, 5]))?;
        heal_and_converge(cluster)
    });
}

#[test]
fn one_of_two_partitioned_nodes_survives_regardless_of_age() {
    let name = "one_of_two_partitioned_nodes_survives_regardless_of_age";
    check(name, |cluster| {
        let seeds = if random(cluster, 0..=1) == 0 { [1, 2] } else { [2, 1] };
        cluster.boot(1..=2, &seeds);
        wait_agreed(cluster, secs(60))?;
        cluster.split(&[&[1], &[2]]);
        cluster.run_for(secs(40))?;
        for _ in 0..20 {
            let is_up = |node: &u16| {
                let membership = cluster.membership(*node);
                membership.is_some_and(|membership| membership.state().self_member().is_some())
            };
            let count = running(cluster).iter().filter(|node| is_up(node)).count();
            cluster.require("exactly one node stays a member", count == 1)?;
            cluster.run_for(secs(3))?;
        }
        heal_and_converge(cluster)
    });
}
