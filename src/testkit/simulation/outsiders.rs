//! Processes that use the database or the seeds of the deployment, but do not belong to it.

use std::sync::Arc;

use super::scenario::Outsider;
use super::state::State;
use crate::BoxError;
use crate::node::NodeBuilder;
use crate::store::Store;
use crate::transport::InProcessNetwork;

impl State {
    /// Runs an outsider until the test calls `settle`.
    pub(super) async fn run_outsider(self: &Arc<Self>, outsider: Outsider) {
        let Some(host) = self.add_entry(Some(outsider)) else { return };
        let role = match outsider {
            Outsider::Stray if self.simulation.uses_directory => {
                "a stray that reaches the database, but no host"
            }
            Outsider::Stray => "a stray single node with the same lease backend",
            Outsider::SecondDeployment => "a second deployment with the same database",
            Outsider::RefusedJoiner => "a joiner whose settings the cluster refuses",
        };
        self.report(format_args!("host {host} starts as {role}"));
        self.start(host);
        self.settling.cancelled().await;
        self.remove_host(host);
    }

    /// Returns the builder of a host or an outsider, without the application's configuration.
    pub(super) fn builder_for(
        self: &Arc<Self>,
        host: usize,
        outsider: Option<Outsider>,
        store: &Store,
    ) -> Result<NodeBuilder, BoxError> {
        let mut builder = match outsider {
            None => self.builder(host)?,
            Some(Outsider::RefusedJoiner) => {
                self.builder(host)?.setting("downing.stable_after", "12345ms")?
            }
            Some(Outsider::Stray) if self.simulation.uses_directory => {
                let mut builder = self.network.node_builder(host)?;
                builder.replace_transport(InProcessNetwork::new());
                builder
            }
            Some(Outsider::Stray | Outsider::SecondDeployment) => {
                self.network.node_builder(host)?.single_node()
            }
        };
        let needs_backend = self.simulation.has_lease_backend && !self.simulation.uses_directory;
        if needs_backend && outsider != Some(Outsider::SecondDeployment) {
            builder = builder.lease(store.leases());
        }
        Ok(builder.listen(self.network.address(host)?.endpoint()))
    }
}
