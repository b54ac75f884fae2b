//! Kubernetes: seeds from a pod selector, leases without a database, and pod deletion costs.
//!
//! With these, a cluster can run as a plain Deployment. `examples/kubernetes/shop.yaml` is a
//! complete manifest, including the Role that the pods need.
//!
//! ```no_run
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! use tellwire::Node;
//! use tellwire::kubernetes::Api;
//!
//! let api = Api::in_cluster()?;
//! let builder = Node::builder("Shop").from_env("SHOP")?;
//! let builder = builder.seeds_from(api.pods("app=shop", "cluster")).lease(api.leases());
//! let node = builder.start().await?;
//! api.protect_oldest(&node, &std::env::var("POD_NAME")?);
//! # Ok(()) }
//! ```
//!
//! # Outages of the API server
//!
//! A starting node with leases gives up after 30 s, and Kubernetes restarts its container. After an
//! outage, the running cluster has 6 s to renew its lease before another node may take it. A lease
//! request consists of a read and a write, which together must finish within 5 s. The node honors
//! `Retry-After` for up to 3 s.
//!
//! If all members lose the API server, the cluster suspends its singletons and entities, and its
//! lease expires. A new pod that reaches the API server but no member then forms the next cluster,
//! and the members of the previous cluster rejoin. A crash of all pods likewise delays the next
//! cluster until the previous cluster's lease has expired.
//!
//! # Objects and load
//!
//! Lease objects have the label `tellwire-lease`, and nodes delete those that have been free for a
//! day. The object `tellwire-identity` distinguishes namespaces of the same name in different
//! Kubernetes clusters. Each member sends up to two requests per lease every 5 s.
//!
//! A forced deletion of a pod does not remove its member at once, because the process may still be
//! running. The cluster removes the member when the member stops answering.
//!
//! Layer 6.

mod client;
mod credentials;
mod deletion_cost;
mod error;
mod lease_object;
mod leases;
mod pods;

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::client::Client;
pub use self::error::ConfigError;
pub use self::pods::Pods;
use crate::Node;
use crate::lease::Lease;

/// A client for one namespace of a Kubernetes API server.
///
/// Creating the client contacts nothing. Each request is limited to 4 s and 4 MiB. The token and CA
/// files are read again every minute, and when the server rejects the token.
#[derive(Debug, Clone)]
pub struct Api(Arc<Client>);

impl Api {
    /// Creates a client with the service account and the namespace of the current pod.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError`] if the process does not run in a pod, or if the pod's service
    /// account is not mounted.
    pub fn in_cluster() -> Result<Self, ConfigError> {
        let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
        let host = variable("KUBERNETES_SERVICE_HOST").ok_or(ConfigError::NotInPod)?;
        let port = variable("KUBERNETES_SERVICE_PORT").unwrap_or_else(|| "443".to_owned());
        let directory = Path::new(SERVICE_ACCOUNT);
        let namespace = std::fs::read_to_string(directory.join("namespace"))
            .map_err(|error| ConfigError::NoServiceAccount { why: error.to_string() })?;
        let url = format!("https://{}", join_host_and_port(&host, &port));
        Self::new(&url, directory.join("ca.crt"), directory.join("token"), &namespace)
    }

    /// Creates a client for the API server at `url`, such as `https://10.0.0.1:6443`.
    ///
    /// `ca_file` has the PEM certificates against which the server is verified, and `token_file`
    /// has a bearer token.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError`] if the URL or the namespace is invalid, or a file cannot be used.
    pub fn new(
        url: &str,
        ca_file: impl Into<PathBuf>,
        token_file: impl Into<PathBuf>,
        namespace: &str,
    ) -> Result<Self, ConfigError> {
        let files = credentials::Files { ca: ca_file.into(), token: token_file.into() };
        Ok(Self(Arc::new(Client::new(url.trim(), files, namespace.trim())?)))
    }

    /// Returns a source of [seeds](crate::NodeBuilder::seeds_from): the pods that match a label
    /// selector such as `app=shop`.
    ///
    /// The seeds are the 64 oldest pods that match, have an IP address and a running container, and
    /// are not terminating. The oldest pod forms the cluster. With [`leases`](Self::leases), any of
    /// these pods can.
    ///
    /// `port` is the name or the number of the container port on which the nodes listen. The
    /// service account needs `list` on `pods`.
    #[must_use]
    pub fn pods(&self, selector: &str, port: &str) -> Pods {
        Pods::new(Arc::clone(&self.0), selector.trim(), port.trim())
    }

    /// Returns a [lease backend](crate::NodeBuilder::lease) that stores each lease as a `Lease`
    /// object in the namespace.
    ///
    /// Expiry is measured by the API server's clock, so another holder can take over 2 s later than
    /// the duration suggests. The service account needs `get`, `list`, `create`, `update` and
    /// `delete` on `leases`.
    #[must_use]
    pub fn leases(&self) -> impl Lease + use<> {
        leases::Leases::new(Arc::clone(&self.0))
    }

    /// Makes a Deployment delete the pods of the three oldest members last, so that singletons move
    /// only once in a rollout or a scale-down.
    ///
    /// Call this method on every member, with the name of the member's own pod. Until the node
    /// stops, a task keeps the pod's `pod-deletion-cost` annotation up to date. The service account
    /// needs `patch` on `pods`. A failure is logged as a warning, and is retried.
    pub fn protect_oldest(&self, node: &Node, pod: &str) {
        let task = deletion_cost::run(Arc::clone(&self.0), node.cluster(), pod.trim().to_owned());
        node.core().tasks.spawn(task);
    }
}

/// Returns `host:port`, with brackets around an IPv6 address.
fn join_host_and_port(host: &str, port: &str) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The directory in which Kubernetes mounts a pod's service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
