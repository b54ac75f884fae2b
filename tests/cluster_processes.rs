//! Multi-process cluster tests over TCP: joining, crashes, partitions and leaving, mirroring the
//! simulation tests.
//!
//! The tests run in real time, so they use short intervals. The processes dial each other through a
//! mesh of proxies, which can partition any two processes. A semaphore limits the concurrency of
//! tests that start many processes.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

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
#[path = "cluster_processes/process_cluster.rs"]
mod process_cluster;

use std::sync::LazyLock;

use tellwire::testkit::Process;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::process_cluster::ProcessCluster;

/// The entry point of the member processes that the tests start.
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
async fn member_main() {
    member::run().await;
}

/// The entry point of the processes that the journal tests start.
#[cfg(feature = "store")]
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
async fn journal_main() {
    journals::run().await;
}

/// Creates a `ProcessCluster` for `members` member processes.
async fn process_cluster(members: usize) -> ProcessCluster {
    ProcessCluster::new(members, |name| Process::this_test("member_main", name)).await
}

/// Acquires a permit to run a scenario. The limit of two concurrent scenarios leaves enough
/// resources for each on a busy machine.
async fn acquire_permit() -> SemaphorePermit<'static> {
    static PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(2));
    PERMITS.acquire().await.unwrap()
}

/// A downing delay in milliseconds, long enough never to expire during a test.
const NEVER_MS: u64 = 600_000;
