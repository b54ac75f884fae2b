//! Graceful leaving of members that run in separate processes.

use tellwire::testkit::proxy::Cut;

use crate::process_cluster::NAMES;
use crate::{NEVER_MS, member, process_cluster};

#[tokio::test]
async fn new_leader_takes_over_after_leader_leaves() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(4).await.with(member::STABLE_AFTER, NEVER_MS);
    cluster.form(0..4).await;
    let leader = cluster.leader(0).await;
    let others: Vec<usize> = (0..4).filter(|member| *member != leader).collect();
    cluster.send_command(leader, "leave").await;
    assert_eq!(cluster.wait_exit(leader).await, "Left");
    cluster.wait_all_up(&others).await;
    assert!(others.contains(&cluster.leader(others[0]).await));
    for member in others {
        let mut events = cluster.events_about(member, leader);
        // A process that has left no longer answers heartbeats, so a member may find the process
        // unreachable before learning of the removal.
        events.retain(|event| event != "Unreachable");
        assert!(
            events.ends_with(&["Leaving", "Exited", "Removed"].map(String::from)),
            "{events:?}"
        );
        assert!(!events.contains(&"Downed".to_owned()), "{events:?}");
    }
}

#[tokio::test]
async fn leave_during_partition_completes_after_downing() {
    let _permit = crate::acquire_permit().await;
    let mut cluster = process_cluster(5).await;
    cluster.form(0..5).await;
    cluster.mesh.split(&[4], Cut::Silent);
    cluster.wait_unreachable(3, 4).await;
    cluster.send_command(3, "leave").await;
    assert_eq!(cluster.wait_exit(3).await, "Left");
    assert_eq!(cluster.wait_exit(4).await, "Stopped(Downed)");
    cluster.wait_all_up(&[0, 1, 2]).await;
    for member in [0, 1, 2] {
        let leaver_events = cluster.events_about(member, 3);
        let isolated_events = cluster.events_about(member, 4);
        assert!(
            leaver_events.contains(&"Exited".to_owned())
                && !leaver_events.contains(&"Downed".to_owned())
        );
        assert!(
            isolated_events.contains(&"Downed".to_owned()),
            "{} saw {isolated_events:?}",
            NAMES[member]
        );
    }
}
