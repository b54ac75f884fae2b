//! Tests of clusters of processes over TCP: joining, crashes, partitions and leaving, as in the
//! simulated clusters.
//!
//! Time is real, so the intervals are short; the processes dial each other through a mesh of
//! proxies that can cut any two of them apart. Tests that start many processes take turns.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

#[path = "cluster_processes/crashes.rs"]
mod crashes;
#[cfg(feature = "entities")]
#[path = "cluster_processes/entities.rs"]
mod entities;
#[path = "cluster_processes/harness.rs"]
mod harness;
#[path = "cluster_processes/joining.rs"]
mod joining;
#[cfg(feature = "store")]
#[path = "cluster_processes/journals.rs"]
mod journals;
#[path = "cluster_processes/leaving.rs"]
mod leaving;
#[path = "cluster_processes/member.rs"]
mod member;
#[path = "cluster_processes/partitions.rs"]
mod partitions;
#[path = "cluster_processes/stage.rs"]
mod stage;

use std::sync::LazyLock;

use tellwire::testkit::Process;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::stage::Stage;

/// The process that all tests start.
#[tokio::test]
#[ignore = "is no test but a process of one"]
async fn member_main() {
    member::run().await;
}

/// The processes of the tests of journals.
#[cfg(feature = "store")]
#[tokio::test]
#[ignore = "is no test but a process of one"]
async fn journal_main() {
    journals::run().await;
}

/// Sets up a stage for so many members.
async fn stage(members: usize) -> Stage {
    Stage::new(members, |name| Process::this_test("member_main", name)).await
}

/// Waits for the turn of a scenario: two at a time leave a busy machine enough for each.
async fn turn() -> SemaphorePermit<'static> {
    static TURNS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(2));
    TURNS.acquire().await.unwrap()
}

/// Milliseconds after which downing would decide, if anything took that long.
const NEVER: u64 = 600_000;
