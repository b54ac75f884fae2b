//! Kubernetes tests against a real control plane: `etcd`, `kube-apiserver` and
//! `kube-controller-manager`, from the directory in `TELLWIRE_KUBERNETES`.
//!
//! Each test runs in its own network namespace, so it can reach only the server that it started. A
//! stand-in for the kubelet runs each pod as a process on its own host. Without the programs or
//! without namespaces, the tests print a notice and pass.
#![expect(clippy::unwrap_used, reason = "a failing helper fails the test")]

#[path = "kubernetes/certificates.rs"]
mod certificates;
#[path = "kubernetes/control_plane.rs"]
mod control_plane;
#[path = "kubernetes/credentials.rs"]
mod credentials;
#[path = "kubernetes/deployments.rs"]
mod deployments;
#[path = "kubernetes/kubelet.rs"]
mod kubelet;
#[path = "kubernetes/leases.rs"]
mod leases;
#[path = "kubernetes/mock_server.rs"]
mod mock_server;
#[path = "hosts/namespaces.rs"]
mod namespaces;
#[expect(dead_code, reason = "shared with the tests of hosts")]
#[path = "hosts/network.rs"]
mod network;
#[path = "kubernetes/pod.rs"]
mod pod;
#[path = "kubernetes/shop.rs"]
mod shop;

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The entry point of the process in each pod.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "not a test; the entry point of a child process"]
async fn pod_main() {
    pod::run().await;
}

/// Polls `observe` until its result satisfies `is_expected`, and returns that result.
async fn until<T: Debug>(
    what: &str,
    mut observe: impl AsyncFnMut() -> T,
    is_expected: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + 150 * SECOND;
    loop {
        let observed = observe().await;
        if is_expected(&observed) {
            return observed;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}: {observed:#?}");
        tokio::time::sleep(SECOND / 4).await;
    }
}

const SECOND: Duration = Duration::from_secs(1);
