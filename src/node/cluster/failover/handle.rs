//! The state that the links and the services share with the failover driver.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::address::Address;
use crate::deterministic::watch;
use crate::membership::failover::FailoverStatus;
use crate::membership::voters::VoterSet;
use crate::node::cluster::inbox::GossipInbox;
use crate::roster::Config;
use crate::settings::Settings;

/// The inputs of the failover driver, and its report for the services.
#[derive(Debug)]
pub(crate) struct FailoverHandle {
    pub(crate) config: Config,
    pub(crate) inbox: GossipInbox,
    demand: watch::Sender<Demand>,
    pub(super) recorded: watch::Sender<Recorded>,
    /// The members for which the roster waits before it opens or becomes active.
    pub(super) awaited: Mutex<Vec<Address>>,
}

/// What the services of this node need from the roster.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Demand {
    pub(super) is_wanted: bool,
    /// The highest fencing token that a service has used or wants to use.
    pub(super) token: u64,
}

/// The latest voter sets that the members file holds, or `None` if the node has no such file.
pub(crate) type Recorded = Option<Arc<[VoterSet]>>;

impl FailoverHandle {
    pub(crate) fn new(config: Config) -> Self {
        // The limits for gossip are not used, because small limits would cost this node its lease.
        let mut limits = Settings::default().cluster;
        limits.max_pdus = MAX_QUEUED_PDUS;
        Self {
            config,
            inbox: GossipInbox::new(limits),
            demand: watch::Sender::default(),
            recorded: watch::Sender::default(),
            awaited: Mutex::default(),
        }
    }

    /// Returns the status of a roster that is not active yet, which names the awaited members.
    pub(crate) fn opening_status(&self) -> FailoverStatus {
        FailoverStatus::opening(self.awaited.lock().clone())
    }

    /// Reports that the members file holds the voter sets of a view. From the first call on, this
    /// node votes only while the file holds its latest sets.
    pub(crate) fn set_recorded(&self, voters: Arc<[VoterSet]>) {
        self.recorded.send_if_modified(|recorded| {
            let is_same = recorded.as_ref().is_some_and(|known| Arc::ptr_eq(known, &voters));
            *recorded = Some(voters);
            !is_same
        });
    }

    /// Returns a receiver of the reports to [`set_recorded`](Self::set_recorded).
    pub(crate) fn watch_recorded(&self) -> watch::Receiver<Recorded> {
        self.recorded.subscribe()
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
