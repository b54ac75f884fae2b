//! Tests of joining a cluster, with nodes starting in different orders.

use std::time::Duration;

use tellwire::testkit::proxy::Cut;

use crate::process_cluster::NAMES;
use crate::{NEVER_MS, member, process_cluster};

#[tokio::test]
async fn nodes_join_concurrently_in_any_order() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(6).await.with(member::STABLE_AFTER, NEVER_MS);
    cluster.start(0..5).await;
    for member in [4, 1, 3, 0, 2] {
        cluster.join(member, &[0, 1]).await;
    }
    cluster.wait_all_up(&[0, 1, 2, 3, 4]).await;
    // Join through a member that is not the first seed and did not form the cluster.
    cluster.start([5]).await;
    cluster.join(5, &[3]).await;
    cluster.wait_all_up(&[0, 1, 2, 3, 4, 5]).await;
    cluster.assert_none_downed();
}

#[tokio::test]
async fn nodes_wait_for_late_first_seed() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(3).await.with(member::STABLE_AFTER, NEVER_MS);
    cluster.start(1..3).await;
    for member in 1..3 {
        cluster.join(member, &[0, 1]).await;
    }
    // Wait twice as long as a first seed waits before forming a cluster.
    tokio::time::sleep(Duration::from_secs(2)).await;
    for member in [1, 2] {
        let view = cluster.view(member).await;
        assert_eq!(view, "; pending; leader none; of none", "at {}", NAMES[member]);
    }
    cluster.start([0]).await;
    cluster.join(0, &[0, 1]).await;
    cluster.wait_all_up(&[0, 1, 2]).await;
}

#[tokio::test]
async fn restarted_first_seed_rejoins_existing_cluster() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(3).await;
    cluster.form(0..3).await;
    let before = cluster.wait_all_up(&[0, 1, 2]).await;
    cluster.kill(0).await;
    cluster.start([0]).await;
    cluster.join(0, &[0, 1]).await;
    assert_eq!(cluster.wait_all_up(&[0, 1, 2]).await, before, "the cluster or its leader changed");
}

#[tokio::test]
async fn seed_restarted_during_partition_rejoins_original_cluster() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(4).await;
    cluster.form(0..4).await;
    let before = cluster.wait_all_up(&[0, 1, 2, 3]).await;
    cluster.mesh.split(&[1], Cut::Silent);
    cluster.kill(1).await;
    cluster.start([1]).await;
    cluster.join(1, &[0, 1]).await;
    cluster.wait_all_up(&[0, 2, 3]).await;
    cluster.mesh.heal();
    assert_eq!(cluster.wait_all_up(&[0, 1, 2, 3]).await, before);
}

#[tokio::test]
async fn quick_restart_with_new_roles_replaces_member() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(3).await;
    cluster.start(0..2).await;
    cluster.start_with_env(2, &[(member::ROLES, "front store")]).await;
    for member in 0..3 {
        cluster.join(member, &[0, 1]).await;
    }
    cluster.wait_all_see(&[0, 1, 2], "ada=Up bob=Up cleo[front,store]=Up").await;
    for roles in ["back", "front"] {
        cluster.kill(2).await;
        cluster.start_with_env(2, &[(member::ROLES, roles)]).await;
        cluster.join(2, &[0, 1]).await;
        cluster.wait_all_see(&[0, 1, 2], &format!("ada=Up bob=Up cleo[{roles}]=Up")).await;
    }
}

#[tokio::test]
async fn joiner_becomes_weakly_up_while_member_is_unreachable() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(4).await.with(member::STABLE_AFTER, NEVER_MS);
    cluster.form(0..3).await;
    cluster.mesh.split(&[2], Cut::Silent);
    cluster.wait_unreachable(0, 2).await;
    cluster.wait_unreachable(1, 2).await;
    cluster.start([3]).await;
    cluster.join(3, &[0]).await;
    let is_weakly_up = |view: &str| view.contains("cleo=Up? dan=WeaklyUp");
    cluster.wait_for_view(0, "dan weakly up", is_weakly_up).await;
    cluster.wait_for_view(3, "dan weakly up", is_weakly_up).await;
    cluster.mesh.heal();
    cluster.wait_all_up(&[0, 1, 2, 3]).await;
    cluster.assert_none_downed();
}

#[tokio::test]
async fn separately_formed_clusters_merge() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(4).await;
    cluster.start(0..4).await;
    cluster.mesh.split(&[0, 1], Cut::Silent);
    for (member, seeds) in [(0, [0, 2]), (1, [0, 2]), (2, [2, 0]), (3, [2, 0])] {
        cluster.join(member, &seeds).await;
    }
    // On one machine, a first seed waits for a silent seed unless it is told to form a cluster.
    for member in [0, 2] {
        cluster.join(member, &[member]).await;
    }
    let first = cluster.wait_all_up(&[0, 1]).await;
    let second = cluster.wait_all_up(&[2, 3]).await;
    assert_ne!(first, second);
    cluster.mesh.heal();
    cluster.wait_all_up(&[0, 1, 2, 3]).await;
}

#[tokio::test]
async fn clusters_with_different_names_both_report_refusal_reason() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(2).await;
    cluster.start_with_env(0, &[(member::SYSTEM, "Shop")]).await;
    cluster.start_with_env(1, &[(member::SYSTEM, "Bank")]).await;
    cluster.join(0, &[0]).await;
    cluster.wait_all_up(&[0]).await;
    cluster.join(1, &[0, 1]).await;
    let first = cluster.next_refusal(0).await;
    let second = cluster.next_refusal(1).await;
    let first = first.split("; it has called from ").next().unwrap();
    assert_eq!(
        first.replace("this node", "the peer"),
        second,
        "each side should describe the same node from its own point of view"
    );
    assert!(first.contains("Shop") || first.contains("Bank"), "{first}");
    cluster.wait_all_up(&[0]).await;
}
