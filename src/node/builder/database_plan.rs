//! The configuration that follows from a database: the checks, the cluster's rules and the address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::cluster_plan::WithoutSeeds;
use super::{NodeBuilder, StartError, StartupHook};
use crate::address::{Endpoint, tidy, with_scheme};
use crate::lease::Lease;
use crate::seeds::Seeds;
use crate::transport::InProcessNetwork;

/// Present in the slots of a node whose address was chosen for it, and may differ at each start.
pub(crate) struct ChosenAddress;

impl NodeBuilder {
    pub(crate) fn system(&self) -> &str {
        &self.system
    }

    pub(crate) fn is_client(&self) -> bool {
        self.listen_plan.is_client
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn has_transport(&self) -> bool {
        !self.listen_plan.transports.is_empty()
    }

    /// Adds the transport that admits peers. Plain TCP would bypass it, and so needs an explicit
    /// `allow_plaintext`, even on this machine.
    #[cfg(feature = "postgres")]
    pub(crate) fn only_through(self, transport: impl crate::transport::Transport) -> Self {
        let is_allowed = self.listen_plan.plaintext == crate::transport::PlaintextPolicy::Anywhere;
        let builder = self.transport(transport);
        if is_allowed { builder } else { builder.encrypted_only() }
    }

    /// Returns the builder of a closed node, and whether the node was meant to stay closed.
    pub(crate) fn keep_closed(self) -> (Self, bool) {
        let was_closed = self.is_closed;
        (self.closed(), was_closed)
    }

    /// Registers a callback that runs before all other startup hooks.
    pub(crate) fn before_actors(mut self, hook: StartupHook) -> Self {
        self.startup_hooks.insert(0, hook);
        self
    }

    /// Refuses the options that a database replaces.
    pub(crate) fn check_database_options(&self) -> Result<(), StartError> {
        let cluster = &self.cluster;
        let has_seeds =
            cluster.lists_seeds() || cluster.seeds_file.is_some() || cluster.seeds_from.is_some();
        let keeps_majority = cluster
            .strategy
            .as_ref()
            .is_none_or(|strategy| strategy.keeps_majority() && strategy.counted_role().is_none());
        let conflicts = [
            (has_seeds, "seeds"),
            (cluster.without_seeds != WithoutSeeds::ActsAsSeed, "`single_node` or `standalone`"),
            (cluster.members_file.is_some(), "a members file"),
            (self.lease.is_some(), "another lease backend"),
            (cluster.sink.is_some() && !self.is_client(), "a gossip sink"),
            (!cluster.settings.failover.enabled, "`failover.enabled` turned off"),
            (!keeps_majority, "a downing strategy other than the default"),
        ];
        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, option)) => Err(StartError::Database {
                why: format!(
                    "the database decides who forms the cluster, so it cannot be combined with \
                     {option}; remove one of the two"
                ),
            }),
            None => Ok(()),
        }
    }

    /// Makes the node a cluster of its own, which by default no other process can reach.
    pub(crate) fn run_alone(mut self) -> Self {
        if self.listen_plan.listen.is_none() {
            self = self.note_chosen_address();
            self.listen_plan.advertise = None;
            self.replace_transport(InProcessNetwork::new());
            self = self.listen("mem://local:1");
        }
        self.single_node()
    }

    /// Makes the node find its cluster through a directory, and hold its leases in `lease`.
    ///
    /// `local_ip` returns the address at which other machines are most likely to reach this one.
    pub(crate) fn use_directory(
        mut self,
        seeds: impl Seeds,
        lease: impl Lease,
        local_ip: impl FnOnce() -> IpAddr,
    ) -> Result<Self, StartError> {
        self.cluster.seeds_from = Some(Arc::new(seeds));
        if self.is_client() {
            return Ok(self);
        }
        self.cluster.settings.failover.exclusive = true;
        self.cluster.forms_by_lease_alone = true;
        let scheme = self.listen_plan.default_scheme();
        let parse = |text: &String| with_scheme(&tidy(text), scheme).parse::<Endpoint>();
        let listen = self.listen_plan.listen.as_ref().map(parse).transpose()?;
        let advertise = self.listen_plan.advertise.as_ref().map(parse).transpose()?;
        let at = |scheme: &str, ip, port| format!("{scheme}://{}", SocketAddr::new(ip, port));
        let ip_of = |endpoint: &Endpoint| endpoint.host().parse::<IpAddr>().ok();
        let builder = match (listen, advertise) {
            (None, None) => self.listen(at(scheme, local_ip(), 0)).note_chosen_address(),
            (None, Some(advertise)) => {
                let any = match ip_of(&advertise) {
                    Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
                    _ => Ipv4Addr::UNSPECIFIED.into(),
                };
                self.listen(at(advertise.scheme(), any, advertise.port()))
            }
            (Some(listen), None) if ip_of(&listen).is_some_and(|ip| ip.is_unspecified()) => {
                self.advertise(at(listen.scheme(), local_ip(), 0)).note_chosen_address()
            }
            (Some(_), _) => self,
        };
        Ok(builder.lease(lease))
    }

    fn note_chosen_address(self) -> Self {
        self.before_actors(Box::new(|node| {
            node.core().slots.insert(Arc::new(ChosenAddress));
            Ok(())
        }))
    }
}
