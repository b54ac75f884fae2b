//! Node startup: starts the listeners and the membership tasks when the node opens to peers.

use std::sync::Arc;
use std::time::Duration;

use crate::address::Endpoint;
use crate::lease::NodeLease;
use crate::node::clock::now;
use crate::node::cluster::directory_status::DirectoryStatus;
use crate::node::cluster::discovery::{DiscoveryParts, SeedDiscovery};
use crate::node::cluster::gossiper::{Gossiper, GossiperParts};
use crate::node::cluster::members_file::{self, MembersFile};
use crate::node::cluster::{Cluster, centre_record};
use crate::node::core::Core;
use crate::node::link::accept;
use crate::transport::{Listener, Privacy};

/// The components that are started when a node opens.
pub(super) struct PendingStartup {
    pub(super) listeners: Vec<Box<dyn Listener>>,
    /// `None` if a custom gossip sink replaces the built-in membership.
    pub(super) membership: Option<(GossiperParts, DiscoveryParts)>,
    pub(super) members_file: Option<MembersFile>,
}

impl PendingStartup {
    /// Starts accepting peers, and joins the cluster through the node's seeds.
    pub(super) fn run(self, core: &Arc<Core>, cluster: &Cluster) {
        if let Some((mut gossiper, discovery)) = self.membership {
            gossiper.machine.handle_open(now());
            let has_directory = core.slots.get::<DirectoryStatus>().is_some();
            if let Some(lease) = core.slots.get::<NodeLease>().filter(|_| !has_directory) {
                core.tasks.spawn(centre_record::run(
                    Arc::clone(core),
                    lease.0.clone(),
                    Arc::clone(cluster.profile()),
                    cluster.view(),
                    discovery.commands.clone(),
                ));
            }
            core.tasks.spawn(SeedDiscovery::new(Arc::clone(core), discovery).run());
            core.tasks.spawn(Gossiper::new(Arc::clone(core), gossiper).run());
        }
        if let Some(file) = self.members_file {
            core.tasks.spawn(members_file::run(Arc::clone(core), file, cluster.clone()));
        }
        let observed = Arc::clone(core);
        core.tasks.spawn(async move { observed.observers.run().await });
        log_plaintext_endpoints(core);
        let handshakes = accept::handshake_slots(core);
        for listener in self.listeners {
            core.tasks.spawn(accept::run(Arc::clone(core), Arc::clone(&handshakes), listener));
        }
        // Only encrypted transports have certificates.
        if core.transports.values().any(|network| network.privacy() == Privacy::Encrypted) {
            // The call passes the node's address to the transports, which need the address to check
            // their certificates.
            drop(core.certificate_problems());
            core.tasks.spawn(watch_certificates(Arc::clone(core)));
        }
    }
}

/// Logs each plaintext endpoint of a node that also has encrypted endpoints, because a plaintext
/// endpoint admits peers without a certificate.
fn log_plaintext_endpoints(core: &Core) {
    let endpoints_with = |privacy: Privacy| {
        let has_privacy = move |endpoint: &&Endpoint| {
            core.transports
                .get(endpoint.scheme())
                .is_some_and(|transport| transport.privacy() == privacy)
        };
        core.bound.iter().filter(has_privacy)
    };
    if endpoints_with(Privacy::Encrypted).next().is_none() {
        return;
    }
    for endpoint in endpoints_with(Privacy::Plaintext) {
        tracing::info!(
            %endpoint,
            "listening without encryption or certificates"
        );
    }
}

/// Periodically reports problems with this node's certificates. Polling is needed because
/// certificates expire, and their files change, without a notification.
async fn watch_certificates(core: Arc<Core>) {
    // Delay the first check, so that an application that subscribes to events right after startup
    // receives the first report.
    tokio::time::sleep(Duration::from_secs(1)).await;
    loop {
        core.check_certificates();
        tokio::time::sleep(CERTIFICATE_POLL_INTERVAL).await;
    }
}

const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(10);
