//! Tests of shard placement when a member's process is paused.

use crate::{acquire_permit, member, process_cluster};

#[tokio::test]
async fn coordinator_moves_no_shards_after_process_pause() {
    let _permit = acquire_permit().await;
    let mut cluster = process_cluster(4).await.with(member::ENTITIES, 1);
    // Member 0 forms the cluster, so it is the oldest member and becomes the coordinator.
    cluster.form([0]).await;
    cluster.start(1..4).await;
    for member in 1..4 {
        cluster.join(member, &[0]).await;
    }
    cluster.wait_all_up(&[0, 1, 2, 3]).await;
    cluster.wait_shard_counts(&[0, 1, 2, 3], &[4; 4]).await;
    cluster.pause(0).await;
    cluster.wait_all_up(&[1, 2, 3]).await;
    let before = cluster.wait_shard_counts(&[1, 2, 3], &[5, 5, 6]).await;
    cluster.resume(0).await;
    let reason = cluster.wait_exit(0).await;
    assert!(["Stopped(Downed)", "Stopped(Removed)"].contains(&reason.as_str()), "{reason}");
    assert_eq!(cluster.wait_shard_counts(&[1, 2, 3], &[5, 5, 6]).await, before);
}
