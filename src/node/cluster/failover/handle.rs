//! The state that the links and the services share with the failover driver.

use crate::deterministic::watch;
use crate::node::cluster::inbox::GossipInbox;
use crate::roster::Config;
use crate::settings::Settings;

/// The inputs of the failover driver.
#[derive(Debug)]
pub(crate) struct FailoverHandle {
    pub(crate) config: Config,
    pub(crate) inbox: GossipInbox,
    demand: watch::Sender<Demand>,
}

/// What the services of this node need from the roster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Demand {
    pub(super) is_wanted: bool,
    /// The highest fencing token that a service has used or wants to use.
    pub(super) token: u64,
}

impl FailoverHandle {
    pub(crate) fn new(config: Config) -> Self {
        // The limits for gossip are not used, because small limits would cost this node its lease.
        let mut limits = Settings::default().cluster;
        limits.max_pdus = MAX_QUEUED_PDUS;
        Self { config, inbox: GossipInbox::new(limits), demand: watch::Sender::default() }
    }

    /// Asks for a roster, because this node runs singletons or entities.
    pub(crate) fn request_roster(&self) {
        self.demand.send_if_modified(|demand| !std::mem::replace(&mut demand.is_wanted, true));
    }

    /// Asks for a roster that allows this fencing token.
    pub(crate) fn request_token(&self, token: u64) {
        self.demand.send_if_modified(|demand| {
            let is_higher = token > demand.token;
            demand.token = demand.token.max(token);
            is_higher
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Demand> {
        self.demand.subscribe()
    }
}

/// The capacity of the inbox: four messages from each member of the largest cluster.
const MAX_QUEUED_PDUS: usize = 16_384;
