//! Tests of shard placement when a member's process is paused.

use crate::{member, process_cluster, turn};

#[tokio::test]
async fn a_coordinator_that_has_stood_still_moves_nothing() {
    let _turn = turn().await;
    let mut stage = stage(4).await.with(member::ENTITIES, 1);
    // Member 0 forms the cluster, so it is the oldest member and becomes the coordinator.
    stage.form([0]).await;
    stage.start(1..4).await;
    for member in 1..4 {
        stage.join(member, &[0]).await;
    }
    stage.all_up(&[0, 1, 2, 3]).await;
    stage.has_shards(&[0, 1, 2, 3], &[4; 4]).await;
    stage.pause(0).await;
    stage.all_up(&[1, 2, 3]).await;
    let before = stage.has_shards(&[1, 2, 3], &[5, 5, 6]).await;
    stage.resume(0).await;
    let why = stage.ended(0).await;
    assert!(["Stopped(Downed)", "Stopped(Removed)"].contains(&why.as_str()), "{why}");
    assert_eq!(stage.has_shards(&[1, 2, 3], &[5, 5, 6]).await, before);
}
