//! The start of a node: validates the configuration, binds the listeners, and assembles the node.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::{CodecTable, NodeBuilder, RegistryChoice, StartError};
use crate::association::control::{Identity, Limits};
use crate::codec::{ANY_REPLY, CodecRegistry, RegistryError};
use crate::lease::{NodeLease, check_backend};
use crate::node::Node;
use crate::node::builder::cluster_plan::{Prepared, Reach};
use crate::node::builder::listen_plan::{Bound, FreePort};
use crate::node::cluster::seeds::SeedRules;
#[cfg(feature = "testkit")]
use crate::node::cluster::simulated_file::SimulatedFile;
use crate::node::core::{Core, CoreParts};
use crate::node::hooks::{self, ServicePlan};
use crate::node::inbound::loopback;
use crate::node::mailbox::directory::Directory;
use crate::node::secrets::Secrets;
use crate::node::startup::PendingStartup;
use crate::node::tasks::Tasks;
use crate::secret::SharedSecret;

impl NodeBuilder {
    /// Starts the node with the given services.
    pub(crate) async fn start_with(mut self, services: &[ServicePlan]) -> Result<Node, StartError> {
        self.check()?;
        let startup_hooks = std::mem::take(&mut self.startup_hooks);
        let is_closed = self.is_closed;
        let lease = self.lease.take();
        if let Some(lease) = &lease {
            // Tests the backend now, so that a failure does not first appear when a lease is
            // needed.
            let checked = check_backend(&**lease, &self.system).await;
            self.cluster.lease_instance =
                checked.map_err(|error| StartError::Lease { why: error.to_string() })?;
        }
        self.cluster.lease.clone_from(&lease);
        self.cluster.advertises = self.listen_plan.advertise.is_some();
        let node = self.bind(services).await?;
        if let Some(lease) = lease {
            let core = node.core();
            core.slots.insert(Arc::new(NodeLease(core.lease_client(lease))));
        }
        for hook in startup_hooks {
            hook(&node)?;
        }
        if !is_closed {
            node.open();
        }
        Ok(node)
    }

    /// Places the node on a simulated machine, which may keep a members file for it.
    #[cfg(feature = "testkit")]
    pub(crate) fn on_simulated_machine(
        mut self,
        reach: Reach,
        file: Option<SimulatedFile>,
    ) -> Self {
        self.cluster.reach = Some(reach);
        self.cluster.simulated_file = file;
        self
    }

    fn check(&self) -> Result<(), StartError> {
        self.settings.check()?;
        let fault = self.secret.as_ref().and_then(SharedSecret::fault);
        fault.map_or(Ok(()), |reason| Err(StartError::Secret { why: reason }))
    }

    /// Creates the node, which listens but does not accept peers yet.
    async fn bind(mut self, services: &[ServicePlan]) -> Result<Node, StartError> {
        let runtime = Handle::try_current().map_err(|_| StartError::NoRuntime)?;
        let directory = Arc::<Directory>::default();
        let sink = self.sinks.build(&directory)?;
        let service_codecs = services.iter().map(|service| service.codecs);
        let builtin: Vec<_> = service_codecs.chain(self.builtin_codecs).collect();
        let replies =
            self.reply_formats.iter().map(|format| (format!("{format}:{ANY_REPLY}"), None));
        let registry = self.registry.build(&builtin, &self.required)?.with_names(replies)?;
        let is_client = self.listen_plan.is_client;
        let has_fixed_port = self.listen_plan.has_fixed_port(&self.system);
        // The user's secret must exist before a dialler can connect and look for it.
        let secrets = Secrets::new(self.secret, self.listen_plan.plaintext_use())
            .map_err(|why| StartError::Secret { why })?;
        let Bound { address, listeners, transports, plaintext } =
            self.listen_plan.bind(&self.system, &self.entropy).await?;
        let privacy = transports.get(address.scheme()).map(|transport| transport.privacy());
        self.cluster.reach.get_or_insert(Reach::of(&address, privacy, has_fixed_port));
        #[cfg(feature = "testkit")]
        let simulated_file = self.cluster.simulated_file().cloned();
        let max_message = u32::try_from(self.settings.inbound.max_message).unwrap_or(u32::MAX);
        let identity = Identity {
            local: self.entropy.incarnation(address),
            limits: Limits { max_message },
            registry: registry.fingerprint(),
        };
        directory.start_numbers(identity.local.uid());
        let schemes = transports.keys().copied().collect();
        let rules = SeedRules { own_address: identity.local.address().clone(), schemes };
        let client_seeds = if is_client { self.cluster.take_client_seeds(&rules)? } else { None };
        let started_at = self.clock.moment();
        let seed = self.entropy.next_u64();
        let Prepared { cluster, sink: gossip, tasks: membership, members_file } =
            self.cluster.prepare(&identity.local, rules, &self.settings, started_at, seed)?;
        let bound: Vec<_> = listeners.iter().map(|listener| listener.endpoint().clone()).collect();
        let listens = bound.first().map(tracing::field::display);
        tracing::info!(local = %identity.local, listens, codecs = registry.len(), "node started");
        let parts = CoreParts {
            identity,
            bound,
            entropy: self.entropy,
            clock: self.clock,
            settings: self.settings,
            secrets,
            #[cfg(feature = "lz4")]
            compression: self.compress,
            registry,
            transports,
            plaintext,
            directory,
            sink,
            gossip,
        };
        let tasks = Tasks::new(runtime);
        #[cfg(feature = "simulation")]
        let tasks = tasks.in_process(self.process);
        let core = Core::new(parts, tasks);
        if !has_fixed_port {
            core.slots.insert(Arc::new(FreePort));
        }
        if let Some(seeds) = client_seeds {
            core.slots.insert(Arc::new(seeds));
        }
        #[cfg(feature = "testkit")]
        if let Some(file) = simulated_file {
            core.tasks.spawn(file.run(Arc::clone(&core), cluster.clone()));
        }
        hooks::start_services(&core, &cluster, services);
        core.tasks.spawn_driver(loopback::run(Arc::clone(&core)));
        Ok(Node::new(core, cluster, PendingStartup { listeners, membership, members_file }))
    }
}

impl RegistryChoice {
    /// Builds the registry, adds the node's `builtin` tables, and checks that every entry of the
    /// `required` tables is present, and that every bincode type has a complete layout.
    fn build(
        self,
        builtin: &[CodecTable],
        required: &[CodecTable],
    ) -> Result<CodecRegistry, RegistryError> {
        let chosen = match self {
            Self::Linked => CodecRegistry::linked(),
            Self::Tables(tables) => CodecRegistry::from_tables(&tables),
            Self::Given(registry) => Ok(registry),
        };
        let registry = chosen?.with_tables(builtin)?;
        required.iter().try_for_each(|table| registry.require(table))?;
        registry.check_layouts()?;
        Ok(registry)
    }
}
