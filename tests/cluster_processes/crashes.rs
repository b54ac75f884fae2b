//! Tests of process crashes, and of process pauses that look like crashes.

use crate::{NEVER_MS, member, process_cluster};

#[tokio::test]
async fn killed_process_becomes_unreachable_then_downed_and_removed() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(3).await;
    cluster.form(0..3).await;
    cluster.kill(2).await;
    cluster.wait_all_up(&[0, 1]).await;
    for member in 0..2 {
        let events = cluster.events_about(member, 2);
        let expected = ["Up", "Unreachable", "Downed", "Removed"].map(String::from);
        assert!(events.ends_with(&expected), "{events:?}");
    }
}

#[tokio::test]
async fn survivor_downs_itself_when_five_of_six_crash() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(6).await;
    cluster.form(0..6).await;
    cluster.kill_all(1..6).await;
    // The survivor cannot distinguish five crashes from a partition that isolates it.
    assert_eq!(cluster.wait_exit(0).await, "Stopped(Downed)");
}

#[tokio::test]
async fn paused_process_recovers_without_downing() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(3).await.with(member::STABLE_AFTER, NEVER_MS);
    cluster.form(0..3).await;
    cluster.pause(2).await;
    cluster.wait_unreachable(0, 2).await;
    cluster.wait_unreachable(1, 2).await;
    cluster.resume(2).await;
    cluster.wait_all_up(&[0, 1, 2]).await;
    cluster.assert_none_downed();
}

#[tokio::test]
async fn process_paused_too_long_stops_on_resume() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(3).await;
    cluster.form(0..3).await;
    cluster.pause(2).await;
    cluster.wait_all_up(&[0, 1]).await;
    cluster.resume(2).await;
    let reason = cluster.wait_exit(2).await;
    assert!(["Stopped(Downed)", "Stopped(Removed)"].contains(&reason.as_str()), "{reason}");
    cluster.wait_all_up(&[0, 1]).await;
    for member in 0..2 {
        let events = cluster.events_about(member, 1 - member);
        assert_eq!(events.last().map(String::as_str), Some("Up"), "{events:?}");
    }
}
