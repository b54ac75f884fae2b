//! Deterministic cluster simulation tests. Each test runs a failure scenario in virtual time, with
//! many random seeds.
//!
//! | Goal | Command |
//! |---|---|
//! | Run only these tests | `cargo test-long --test cluster_simulation` |
//! | Run each test with more seeds | Prefix the command with `TELLWIRE_SEEDS=5000` |
//! | Reproduce a failure | Prefix the command with `TELLWIRE_SEED=17`, and append the test name |
//!
//! # Coverage
//!
//! | Scenario | Tests |
//! |---|---|
//! | Nodes join in any order, or all at once | `joining::nodes_join_in_any_order`, `nodes_join_all_at_once` |
//! | The first seed starts late, or restarts | `joining::cluster_forms_only_after_late_first_seed_starts`, `restarted_first_seed_joins_existing_cluster` |
//! | A seed restarts while partitioned from the other nodes | `islands::seed_restarted_in_isolation_forms_island_that_is_reported` |
//! | Quick restarts with different roles | `joining::quick_restarts_change_roles` |
//! | A single crash, several crashes, or five of six nodes at once | `crashes::crashed_member_is_unreachable_…`, `members_crash_in_sequence_…`, `strategy_decides_whether_…` |
//! | A second crash before downing has decided about the first | `crashes::majority_survives_two_crashes_…` |
//! | A partition that heals, or is resolved by downing on both sides | `partitions::partition_that_heals_…`, `exactly_one_of_two_sides_…`, `only_majority_survives_…` |
//! | Partial partitions | `partitions::single_cut_link_…`, `bridging_node_survives_…`, `partial_partition_downs_…`, `cut_link_downs_both_ends_…` |
//! | One-way link failures | `partitions::only_node_with_…` |
//! | Lasting failures of arbitrary links, where downed nodes rejoin | `partial_partitions` |
//! | A partition while a node joins | `partitions::joining_node_on_minority_side_…` |
//! | The leader leaves, with or without a crashed member | `leaving::new_leader_takes_over_…`, `leader_leaves_despite_…` |
//! | A member leaves during a partition | `leaving::member_leaves_during_partition` |
//! | A node joins while a member is unreachable | `joining::joiner_is_weakly_up_while_member_is_unreachable` |
//! | New nodes start, leave and crash during a partition | `newcomers` |
//! | Operator commands (leave, restart, join, down), with and without partitions | `commands` |
//! | Two clusters are commanded to join each other | `islands::two_clusters_commanded_to_join_each_other_stay_separate` |
//! | An hour of 5 % loss, 200 ms jitter and 2 s process pauses | `clocks::no_member_is_removed_in_hour_of_loss_jitter_and_pauses` |
//! | A data centre is lost, returns, is downed manually or leaves; two of three are separated | `data_centres` |
//! | Clusters merge after a partition, or after forming separately | `merging` |
//! | Random faults in random order, and determinism for a given seed | `chaos` |
//!
//! | Invalid input | Tests |
//! |---|---|
//! | Gossip from a non-member, or with a spoofed sender | `hostile::gossip_from_non_member_is_ignored`, `pdu_with_spoofed_sender_is_ignored` |
//! | Any PDU from a non-member: a client, or a node that left, was removed or never joined | `non_members` |
//! | Gossip from a previous incarnation | `hostile::gossip_from_previous_incarnation_is_ignored` |
//! | Gossip for another cluster | `hostile::gossip_for_another_cluster_is_ignored` |
//! | Gossip with more members than the limit | `hostile::gossip_with_too_many_members_is_refused` |
//! | Gossip in which statuses move backward | `hostile::statuses_that_go_backwards_are_corrected` |
//! | Gossip that declares the receiver dead | `hostile::tombstone_for_receiver_is_refused`; the tests with non-members cover `Down` |
//! | A member that reports all other members as unreachable | `hostile::member_reporting_all_others_unreachable_is_downed_alone` |
//! | Truncated, corrupted or oversized PDUs | `hostile::truncated_or_oversized_pdus_are_ignored` |
//! | Process pauses: of one node, of all nodes, or lasting until removal | `crashes::short_pauses_…`, `pause_of_all_nodes_…`, `clocks::member_removed_during_pause_…` |
//! | A paused process resumes after all members that removed it are gone | `process_pauses` |
//! | Wall clock skew; monotonic clocks jump only because of pauses | `clocks::wall_clock_skew_of_years_is_harmless` |

#[path = "cluster_simulation/chaos.rs"]
mod chaos;
#[path = "cluster_simulation/clocks.rs"]
mod clocks;
#[path = "cluster_simulation/commands.rs"]
mod commands;
#[path = "cluster_simulation/crashes.rs"]
mod crashes;
#[path = "cluster_simulation/data_centres.rs"]
mod data_centres;
#[path = "cluster_simulation/hostile.rs"]
mod hostile;
#[path = "cluster_simulation/islands.rs"]
mod islands;
#[path = "cluster_simulation/joining.rs"]
mod joining;
#[path = "cluster_simulation/leaving.rs"]
mod leaving;
#[path = "cluster_simulation/merging.rs"]
mod merging;
#[path = "cluster_simulation/newcomers.rs"]
mod newcomers;
#[path = "cluster_simulation/non_members.rs"]
mod non_members;
#[path = "cluster_simulation/partial_partitions.rs"]
mod partial_partitions;
#[path = "cluster_simulation/partitions.rs"]
mod partitions;
#[path = "cluster_simulation/process_pauses.rs"]
mod process_pauses;
#[path = "../common/sample_pdus.rs"]
mod sample_pdus;

use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::membership::event::ClusterEvent;
use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::{
    Failure, Farewell, NetworkSettings, Seeds, SimCluster, SimSettings,
};

type TestResult = Result<(), Failure>;

/// Runs a scenario once for each random seed.
fn check(name: &str, scenario: impl Fn(&mut SimCluster) -> TestResult) {
    Seeds::from_environment(SEEDS).run(name, |seed| scenario(&mut SimCluster::new(settings(seed))));
}

/// Returns the simulation settings for a random seed. Seeds vary the latency, the loss and
/// duplication of PDUs, and the `Farewell` mode.
fn settings(seed: u64) -> SimSettings {
    let [latency, jitter] = [[1, 1], [1, 20], [20, 80], [50, 200]][index(seed, 4)].map(millis);
    let (loss, duplication) = [(0.0, 0.0), (0.01, 0.0), (0.03, 0.05)][index(seed / 4, 3)];
    let network = NetworkSettings::default()
        .with_delay(latency, jitter)
        .with_loss(loss)
        .with_duplication(duplication);
    let farewell = [Farewell::Silent, Farewell::Quarantine][index(seed / 12, 2)];
    SimSettings::seeded(seed).with_network(network).with_farewell(farewell)
}

/// Forms a cluster of `nodes` nodes, and waits until all are `Up`.
fn form_cluster(cluster: &mut SimCluster, nodes: u16) -> TestResult {
    cluster.boot(1..=nodes, &[1, 2]);
    wait_agreed(cluster, secs(60))
}

/// Waits until the running nodes agree, without healing any faults.
fn wait_agreed(cluster: &mut SimCluster, timeout: Duration) -> TestResult {
    cluster.run_until("all running nodes agree", timeout, SimCluster::agrees)
}

/// Returns a random number from `range`.
fn random(cluster: &mut SimCluster, range: std::ops::RangeInclusive<u16>) -> u16 {
    cluster.rng().u16(range)
}

/// Runs the simulation for a random duration from `range`, in milliseconds.
fn run_for_random(cluster: &mut SimCluster, range: std::ops::RangeInclusive<u64>) -> TestResult {
    let time = millis(cluster.rng().u64(range));
    cluster.run_for(time)
}

fn running(cluster: &SimCluster) -> Vec<u16> {
    cluster.running().collect()
}

/// Returns the number of distinct clusters among the running nodes.
fn cluster_count(cluster: &SimCluster) -> usize {
    let ids = cluster.running().filter_map(|node| cluster.membership(node)?.cluster());
    ids.collect::<BTreeSet<_>>().len()
}

/// Returns the status of `node` as seen by the node `observer`.
fn status(cluster: &SimCluster, observer: u16, node: u16) -> Option<MemberStatus> {
    let member = cluster.gossip(observer)?.member(cluster.own(node)?)?;
    Some(member.status())
}

/// Returns whether a node has emitted an event that satisfies `predicate`.
fn has_emitted(cluster: &SimCluster, node: u16, predicate: impl Fn(&ClusterEvent) -> bool) -> bool {
    cluster.events(node).any(predicate)
}

/// Returns whether no running node has emitted a `Downed` event.
fn none_downed(cluster: &SimCluster) -> bool {
    let is_down = |event: &ClusterEvent| matches!(event, ClusterEvent::Downed(_));
    cluster.running().all(|node| !has_emitted(cluster, node, is_down))
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn millis(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn index(number: u64, length: u64) -> usize {
    usize::try_from(number % length).unwrap_or_default()
}

/// The default number of random seeds per scenario. The whole suite amounts to more than 1,000
/// runs.
const SEEDS: u64 = 40;
