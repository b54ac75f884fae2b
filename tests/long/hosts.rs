//! Multi-host cluster tests: real nodes with default settings, on a virtual network that drops real
//! packets.
//!
//! Each host is a network namespace, and each test has an isolated network. See [`namespaces`] for
//! the system requirements. If the requirements are not met, the tests print a notice and pass.
#![expect(clippy::unwrap_used, reason = "a failing helper fails the test")]

#[path = "hosts/driver.rs"]
mod driver;
#[path = "hosts/failover.rs"]
mod failover;
#[path = "hosts/failover_figures.rs"]
mod failover_figures;
#[path = "hosts/faults.rs"]
mod faults;
#[path = "hosts/namespaces.rs"]
mod namespaces;
#[path = "hosts/network.rs"]
mod network;
#[path = "hosts/node.rs"]
mod node;
#[path = "hosts/rounds.rs"]
mod rounds;
#[path = "hosts/scenarios.rs"]
mod scenarios;
#[path = "../../examples/common/view.rs"]
mod view;
#[path = "hosts/workload.rs"]
mod workload;

/// The entry point of the node process on each host.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "not a test; the entry point of a child process"]
async fn node_main() {
    node::run().await;
}

/// The entry point of the operator process, which sends an admin query to a node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "not a test; the entry point of a child process"]
async fn operator_main() {
    node::run_operator().await;
}
