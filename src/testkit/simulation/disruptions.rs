//! The current faults of the network and the database. Faults overlap, so the conditions of each
//! link are derived from all of them whenever one begins or ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::state::{CLIENT, LATENCY, State};
use crate::testkit::database::Delay;

#[derive(Default)]
pub(super) struct Disruptions {
    current: BTreeMap<u64, Disruption>,
    last_id: u64,
    /// The hosts whose machines are dead. Their addresses neither answer nor refuse.
    powered_off: BTreeSet<usize>,
}

/// A fault that lasts for some time. A host of `None` stands for all hosts.
#[derive(Debug, Clone)]
pub(super) enum Disruption {
    /// The messages from each host of `from` to each host of `to` are held back.
    Cut {
        from: Vec<usize>,
        to: Vec<usize>,
        is_mutual: bool,
    },
    /// A host reaches nothing.
    Unplugged(usize),
    /// A host reaches only the client and the database.
    Isolated(usize),
    SlowLinks(Option<usize>, Duration),
    DatabaseOutage(Option<usize>),
    SlowDatabase(Duration),
}

impl State {
    /// Applies a disruption for `duration`, or until `settle` is called.
    pub(super) async fn disrupt(&self, disruption: Disruption, duration: Duration) {
        let id = self.change(|disruptions| {
            disruptions.last_id += 1;
            disruptions.current.insert(disruptions.last_id, disruption);
            disruptions.last_id
        });
        self.hold(duration).await;
        self.change(|disruptions| disruptions.current.remove(&id));
    }

    pub(super) fn power_off(&self, host: usize) {
        self.change(|disruptions| disruptions.powered_off.insert(host));
    }

    /// Connects a starting host, under the current disruptions.
    pub(super) fn power_on(&self, host: usize) {
        if self.change(|disruptions| disruptions.powered_off.remove(&host)) {
            // The machine has forgotten its connections.
            self.network.take_down(host);
        }
    }

    pub(super) fn is_disrupted(&self) -> bool {
        !self.disruptions.lock().current.is_empty()
    }

    pub(super) fn isolated_hosts(&self) -> Vec<usize> {
        let host = |disruption: &Disruption| match disruption {
            Disruption::Isolated(host) => Some(*host),
            _ => None,
        };
        self.disruptions.lock().current.values().filter_map(host).collect()
    }

    pub(super) fn reaches_database(&self, host: usize) -> bool {
        self.running(host).is_some_and(|running| !running.process.is_paused())
            && self.disruptions.lock().database_delay(host).is_some()
    }

    pub(super) fn is_powered_off(&self, host: usize) -> bool {
        self.disruptions.lock().powered_off.contains(&host)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Disruptions) -> T) -> T {
        let nodes = self.deployment.lock().last_number + 1;
        let mut disruptions = self.disruptions.lock();
        let result = change(&mut disruptions);
        self.network.shape(nodes, |from, to| disruptions.link_delay(from, to));
        for host in self.hosts_and_outsiders() {
            let Some(running) = self.running(host) else { continue };
            match disruptions.database_delay(host) {
                Some(delay) => {
                    running.connection.set_delay(Delay { latency: LATENCY + delay, jitter_ms: 1 });
                    running.connection.restore();
                }
                None => running.connection.cut(),
            }
        }
        result
    }
}

impl Disruptions {
    /// Returns the added delay from one node to another, or `None` if the direction is cut.
    fn link_delay(&self, sender: usize, receiver: usize) -> Option<Duration> {
        let touches = |host: &usize| [sender, receiver].contains(host);
        if self.powered_off.iter().any(touches) {
            return None;
        }
        self.largest_delay(|disruption| match disruption {
            Disruption::Cut { from, to, is_mutual } => {
                let cuts = |sender, receiver| from.contains(&sender) && to.contains(&receiver);
                let is_cut = cuts(sender, receiver) || *is_mutual && cuts(receiver, sender);
                (!is_cut).then_some(Duration::ZERO)
            }
            Disruption::Unplugged(host) if touches(host) => None,
            Disruption::Isolated(host) if touches(host) && !touches(&CLIENT) => None,
            Disruption::SlowLinks(host, delay) if host.as_ref().is_none_or(touches) => Some(*delay),
            _ => Some(Duration::ZERO),
        })
    }

    /// Returns the added delay between a host and the database, or `None` during an outage.
    fn database_delay(&self, host: usize) -> Option<Duration> {
        self.largest_delay(|disruption| match disruption {
            Disruption::Unplugged(affected) if *affected == host => None,
            Disruption::DatabaseOutage(affected) if affected.is_none_or(|only| only == host) => {
                None
            }
            Disruption::SlowDatabase(delay) => Some(*delay),
            _ => Some(Duration::ZERO),
        })
    }

    fn largest_delay(&self, delay: impl Fn(&Disruption) -> Option<Duration>) -> Option<Duration> {
        let mut disruptions = self.current.values();
        disruptions.try_fold(Duration::ZERO, |largest, next| Some(largest.max(delay(next)?)))
    }
}
