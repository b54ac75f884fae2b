//! Network partitions between processes that keep running.

use tellwire::testkit::proxy::Cut;

use crate::{NEVER_MS, member, process_cluster};

#[tokio::test]
async fn partition_that_heals_in_time_downs_no_member() {
    for cut in [Cut::Silent, Cut::Reset] {
        let _permit = crate::acquire_permit().await;
        let mut cluster = process_cluster(5).await.with(member::STABLE_AFTER, NEVER_MS);
        cluster.form(0..5).await;
        let before = cluster.wait_all_up(&[0, 1, 2, 3, 4]).await;
        cluster.mesh.split(&[0, 1], cut);
        for (member, unreachable) in [(0, 2), (0, 4), (1, 3), (2, 0), (3, 1), (4, 0)] {
            cluster.wait_unreachable(member, unreachable).await;
        }
        cluster.mesh.heal();
        assert_eq!(cluster.wait_all_up(&[0, 1, 2, 3, 4]).await, before);
        cluster.assert_none_downed();
    }
}

#[tokio::test]
async fn unreachable_members_are_redialled_before_backoff_expires() {
    let _permit = crate::acquire_permit().await;
    let cluster = process_cluster(5).await.with(member::STABLE_AFTER, NEVER_MS);
    let mut cluster = cluster.with(member::BACKOFF, NEVER_MS);
    cluster.form(0..5).await;
    cluster.mesh.split(&[0, 1], Cut::Reset);
    for (member, unreachable) in [(0, 4), (1, 3), (2, 0), (3, 1), (4, 0)] {
        cluster.wait_unreachable(member, unreachable).await;
    }
    cluster.mesh.heal();
    cluster.wait_all_up(&[0, 1, 2, 3, 4]).await;
    cluster.assert_none_downed();
}

/// Guarantee: one-survivor.
#[tokio::test]
async fn exactly_one_side_survives_lasting_partition() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(5).await;
    cluster.form(0..5).await;
    cluster.mesh.split(&[0, 1], Cut::Reset);
    cluster.wait_all_up(&[2, 3, 4]).await;
    for member in 0..2 {
        assert_eq!(cluster.wait_exit(member).await, "Stopped(Downed)");
    }
    // New incarnations of the downed members can join after the partition heals.
    cluster.mesh.heal();
    cluster.start(0..2).await;
    for member in 0..2 {
        cluster.join(member, &[0, 1, 2]).await;
    }
    cluster.wait_all_up(&[0, 1, 2, 3, 4]).await;
}

#[tokio::test]
async fn partial_partition_downs_no_bystander() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(4).await;
    cluster.form(0..4).await;
    cluster.mesh.cut(1, 2, Cut::Silent);
    // The cluster can converge while the downed member is still listed, so also wait for the
    // removal.
    let has_three_members =
        |view: &str| view.contains("; converged; ") && view.matches('=').count() == 3;
    let view = cluster.wait_for_view(0, "three members", has_three_members).await;
    let (survivor, downed) = if view.contains("bob=") { (1, 2) } else { (2, 1) };
    assert_eq!(cluster.wait_exit(downed).await, "Stopped(Downed)");
    cluster.wait_all_up(&[0, survivor, 3]).await;
}
