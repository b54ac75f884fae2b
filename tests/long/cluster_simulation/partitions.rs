//! Network partitions: full, partial and one-way.

use tellwire::membership::event::StopCause;
use tellwire::membership::member::MemberStatus;
use tellwire::testkit::cluster::SimCluster;

use crate::{
    check, form_cluster, none_downed, random, run_for_random, running, secs, status, wait_agreed,
};

#[test]
fn partition_that_heals_downs_no_member() {
    check("partition_that_heals_downs_no_member", |cluster| {
        let nodes = random(cluster, 2..=7);
        form_cluster(cluster, nodes)?;
        for _ in 0..2 {
            random_partition(cluster, nodes);
            run_for_random(cluster, 500..=6_000)?;
            cluster.recover();
            cluster.run_for(secs(5))?;
            wait_agreed(cluster, secs(30))?;
        }
        cluster.require("no member was downed", none_downed(cluster))
    });
}

/// Guarantee: one-survivor.
#[test]
fn exactly_one_of_two_sides_survives() {
    check("exactly_one_of_two_sides_survives", |cluster| {
        let nodes = random(cluster, 2..=8);
        form_cluster(cluster, nodes)?;
        let sides = random_partition(cluster, nodes);
        // The larger side survives. In a tie, the side with the lowest address survives.
        let expected = sides.into_iter().max_by_key(|side| (side.len(), side.contains(&1)));
        cluster.run_for(secs(90))?;
        cluster.require("only the expected side is running", Some(running(cluster)) == expected)?;
        cluster.recover();
        wait_agreed(cluster, secs(30))?;
        cluster.require(
            "the same side is running after the partition heals",
            Some(running(cluster)) == expected,
        )
    });
}

#[test]
fn newly_formed_cluster_survives_partition() {
    check("newly_formed_cluster_survives_partition", |cluster| {
        let nodes = random(cluster, 3..=8);
        cluster.boot(1..=nodes, &[1, 2]);
        let all_up = |cluster: &SimCluster| {
            let is_up = |node| {
                (1..=nodes).all(|other| status(cluster, node, other) == Some(MemberStatus::Up))
            };
            (1..=nodes).all(is_up)
        };
        cluster.run_until("all members see all members as Up", secs(60), all_up)?;
        // Wait until every member also knows that the other members have seen this state.
        run_for_random(cluster, 1_500..=5_000)?;
        let sides = random_partition(cluster, nodes);
        cluster.run_for(secs(90))?;
        let expected = sides.into_iter().max_by_key(|side| (side.len(), side.contains(&1)));
        let is_larger = expected.iter().all(|side| 2 * side.len() > usize::from(nodes));
        cluster.require(
            "the larger side survives",
            !is_larger || Some(running(cluster)) == expected,
        )?;
        cluster.recover();
        wait_agreed(cluster, secs(30))
    });
}

#[test]
fn only_majority_survives_three_way_partition() {
    check("only_majority_survives_three_way_partition", |cluster| {
        form_cluster(cluster, 7)?;
        let mut nodes: Vec<u16> = (1..=7).collect();
        cluster.rng().shuffle(&mut nodes);
        let first = usize::from(random(cluster, 2..=5));
        let second = first + 1;
        cluster.split(&[&nodes[..first], &nodes[first..second], &nodes[second..]]);
        cluster.run_for(secs(120))?;
        let sides = [&nodes[..first], &nodes[second..]];
        let majority = sides.into_iter().find(|side| side.len() > 3);
        let mut expected = majority.map(<[u16]>::to_vec).unwrap_or_default();
        expected.sort_unstable();
        cluster.require("only a majority survives", running(cluster) == expected)
    });
}

#[test]
fn single_cut_link_downs_one_of_its_ends() {
    check("single_cut_link_downs_one_of_its_ends", |cluster| {
        let nodes = random(cluster, 3..=8);
        form_cluster(cluster, nodes)?;
        let [left, right] = cut_random_link(cluster, nodes);
        cluster.run_for(secs(120))?;
        let downed: Vec<_> = (1..=nodes).filter(|node| !running(cluster).contains(node)).collect();
        cluster.require("one end of the link was downed", downed == [left] || downed == [right])?;
        wait_agreed(cluster, secs(60))
    });
}

#[test]
fn bridging_node_survives_with_one_of_two_separated_pairs() {
    check("bridging_node_survives_with_one_of_two_separated_pairs", |cluster| {
        form_cluster(cluster, 5)?;
        for (left, right) in [(1, 4), (1, 5), (2, 4), (2, 5)] {
            cluster.cut(left, right);
        }
        cluster.run_for(secs(120))?;
        let is_one_side = [[1, 2, 3], [3, 4, 5]].iter().any(|side| running(cluster) == side);
        cluster.require("two members were downed", is_one_side)?;
        wait_agreed(cluster, secs(60))
    });
}

/// Guarantee: minimal-downing.
#[test]
fn partial_partition_downs_minimum_number_of_members() {
    check("partial_partition_downs_minimum_number_of_members", |cluster| {
        let nodes = random(cluster, 4..=8);
        form_cluster(cluster, nodes)?;
        // Keep the links between neighbours in a ring, so that the cluster stays connected.
        for left in 1..=nodes {
            for right in left + 2..=nodes {
                if (left, right) != (1, nodes) && random(cluster, 1..=3) == 1 {
                    cluster.cut(left, right);
                }
            }
        }
        let fewest = min_nodes_to_down(cluster, nodes);
        cluster.run_for(secs(120))?;
        let downed = usize::from(nodes) - running(cluster).len();
        cluster.require("the minimum number of members was downed", downed == fewest)?;
        wait_agreed(cluster, secs(60))
    });
}

#[test]
fn joining_node_on_minority_side_does_not_down_majority() {
    check("joining_node_on_minority_side_does_not_down_majority", |cluster| {
        cluster.boot(2..=4, &[2, 3]);
        wait_agreed(cluster, secs(60))?;
        cluster.boot([1], &[4]);
        let is_known = |cluster: &SimCluster| {
            (2..=4).all(|observer| status(cluster, observer, 1) == Some(MemberStatus::Joining))
        };
        cluster.run_until("all members see the node as Joining", secs(30), is_known)?;
        cluster.split(&[&[2, 3], &[4, 1]]);
        cluster.run_for(secs(90))?;
        cluster.require("the Up members survive", running(cluster) == [2, 3])?;
        wait_agreed(cluster, secs(30))
    });
}

#[test]
fn only_node_with_inbound_link_failures_is_downed() {
    check("only_node_with_inbound_link_failures_is_downed", |cluster| {
        let nodes = random(cluster, 4..=8);
        form_cluster(cluster, nodes)?;
        let deaf = random(cluster, 1..=nodes);
        let unheard: Vec<_> = (1..=nodes).filter(|node| *node != deaf).collect();
        let unheard = &unheard[..usize::from(random(cluster, 1..=nodes - 1))];
        for &node in unheard {
            cluster.cut_one_way(node, deaf);
        }
        let rest: Vec<_> = (1..=nodes).filter(|node| *node != deaf).collect();
        cluster.run_until("all other members are running", secs(120), |cluster| {
            running(cluster) == rest
        })?;
        wait_agreed(cluster, secs(60))
    });
}

#[test]
fn only_node_with_outbound_link_failures_is_downed() {
    check("only_node_with_outbound_link_failures_is_downed", |cluster| {
        let nodes = random(cluster, 3..=8);
        form_cluster(cluster, nodes)?;
        let mute = random(cluster, 1..=nodes);
        for node in 1..=nodes {
            if node != mute {
                cluster.cut_one_way(mute, node);
            }
        }
        let rest: Vec<_> = (1..=nodes).filter(|node| *node != mute).collect();
        cluster.run_until("all other members are running", secs(120), |cluster| {
            running(cluster) == rest
        })?;
        wait_agreed(cluster, secs(60))?;
        let knows_cause =
            matches!(cluster.stop_cause(mute), Some(StopCause::Downed | StopCause::Removed));
        cluster.require("the node knows that it was downed or removed", knows_cause)
    });
}

/// Cuts the link between two random nodes, and returns the two nodes.
fn cut_random_link(cluster: &mut SimCluster, nodes: u16) -> [u16; 2] {
    let left = random(cluster, 1..=nodes - 1);
    let right = random(cluster, left + 1..=nodes);
    cluster.cut(left, right);
    [left, right]
}

/// Returns the minimum number of nodes that must be removed to leave the other nodes fully
/// connected. Tries every subset.
fn min_nodes_to_down(cluster: &SimCluster, nodes: u16) -> usize {
    let stays = |downed: u32, node: u16| downed >> node & 1 == 0;
    let is_mesh = |downed: &u32| {
        let rest = || (1..=nodes).filter(|node| stays(*downed, *node));
        rest().all(|a| rest().all(|b| a == b || cluster.carries(a, b)))
    };
    let sets = (0..1 << nodes).map(|set: u32| set << 1);
    sets.filter(is_mesh).map(|set| set.count_ones() as usize).min().unwrap_or_default()
}

/// Partitions the nodes into two random, non-empty groups.
pub(crate) fn random_partition(cluster: &mut SimCluster, nodes: u16) -> [Vec<u16>; 2] {
    let mut all: Vec<u16> = (1..=nodes).collect();
    cluster.rng().shuffle(&mut all);
    let size = usize::from(random(cluster, 1..=nodes - 1));
    let (left, right) = all.split_at(size);
    cluster.split(&[left, right]);
    [left, right].map(|side| {
        let mut side = side.to_vec();
        side.sort_unstable();
        side
    })
}
