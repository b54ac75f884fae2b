//! Tests of log output during entity failover and rolling restarts.

use tellwire::diagnostic::Code;
use tokio::time::sleep;
use tracing::Level;

use super::{WAIT, host, settle, start};
use crate::common::log::Log;

#[tokio::test(start_paused = true)]
async fn survivors_log_the_start_and_the_end_of_a_failover_once() {
    let (network, mut hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    sleep(WAIT).await;
    let lost = hosts.remove(2).shards().len();
    let log = Log::with_level(Level::INFO);
    network.crash(2).await.unwrap();
    settle(&hosts, &[32, 32]).await;
    sleep(WAIT).await;
    let text = log.text();
    for event in [
        format!("code={} kind=\"k\" shards={lost} ", Code::EntityShardsUnreachable),
        format!("taking over entity shards kind=\"k\" shards={lost} "),
        format!("available again kind=\"k\" shards={lost} moved={lost} elapsed="),
    ] {
        assert_eq!(text.matches(&event).count(), hosts.len(), "{event}\n{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn graceful_shutdown_of_a_host_logs_no_failover() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let log = Log::start();
    assert!(network.node(2).unwrap().shutdown(6 * WAIT).await.is_clean());
    sleep(6 * WAIT).await;
    assert!(!log.text().contains("entity shards"), "{}", log.text());
}

/// Restarts three hosts in turn, and returns what they logged at `level` or above.
async fn log_of_rolling_restart(level: Level) -> String {
    let (network, mut hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let log = Log::with_level(level);
    for (node, entities) in hosts.iter_mut().enumerate() {
        assert!(network.node(node).unwrap().shutdown(6 * WAIT).await.is_clean());
        *entities = host(&network.restart(node).await.unwrap());
        network.members().all_up(3).await;
        sleep(6 * WAIT).await;
    }
    settle(&hosts, &[21, 21, 22]).await;
    log.text()
}

#[tokio::test(start_paused = true)]
async fn rolling_restart_logs_nothing_that_reads_like_a_failure() {
    assert_eq!(log_of_rolling_restart(Level::WARN).await, "");
    let text = log_of_rolling_restart(Level::INFO).await;
    assert!(text.contains("has left the cluster"), "{text}");
    let alarming = ["code=", "unreachable", "dead", "fail", "lost", "quarantin"];
    assert!(!alarming.iter().any(|word| text.contains(word)), "{text}");
}
