//! The configuration that follows from a database: the checks, the cluster's rules and the address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::cluster_plan::WithoutSeeds;
use super::{NodeBuilder, StartError, StartupHook};
use crate::address::{Endpoint, tidy, with_scheme};
use crate::lease::Lease;
use crate::seeds::Seeds;
use crate::transport::{InProcessNetwork, PlaintextPolicy};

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

    /// Adds the transport that admits peers.
    #[cfg(feature = "postgres")]
    pub(crate) fn only_through(self, tls: crate::transport::Tls) -> Self {
        let tls = tls.tcp_settings(self.listen_plan.tcp_settings.clone());
        self.transport(tls)
    }

    /// Returns whether plaintext links are either authenticated by a secret or explicitly allowed.
    pub(crate) fn expects_plaintext(&self) -> bool {
        self.secret.is_some() || self.listen_plan.plaintext == PlaintextPolicy::Anywhere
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
    /// `local_ips` returns the addresses at which other machines may reach this one, the most
    /// likely first.
    pub(crate) fn use_directory(
        mut self,
        seeds: impl Seeds,
        lease: impl Lease,
        local_ips: impl FnOnce() -> Vec<IpAddr>,
    ) -> Result<Self, StartError> {
        self.cluster.seeds_from = Some(Arc::new(seeds));
        if self.is_client() {
            return Ok(self);
        }
        self.cluster.forms_by_lease_alone = true;
        Ok(self.complete_endpoints(local_ips)?.lease(lease))
    }

    /// Chooses whichever of the listening and the advertised endpoint is not given.
    fn complete_endpoints(
        mut self,
        local_ips: impl FnOnce() -> Vec<IpAddr>,
    ) -> Result<Self, StartError> {
        let scheme = self.listen_plan.default_scheme();
        let parse = |text: &String| with_scheme(&tidy(text), scheme).parse::<Endpoint>();
        let listen = self.listen_plan.listen.as_ref().map(parse).transpose()?;
        let advertise = self.listen_plan.advertise.as_ref().map(parse).transpose()?;
        let at = |scheme: &str, ip, port| format!("{scheme}://{}", SocketAddr::new(ip, port));
        Ok(match (listen, advertise) {
            (None, None) => {
                self.listen(at(scheme, preferred(&local_ips()), 0)).note_chosen_address()
            }
            (None, Some(advertise)) => {
                let any = match ip_of(&advertise) {
                    Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
                    _ => Ipv4Addr::UNSPECIFIED.into(),
                };
                let listen = at(advertise.scheme(), any, advertise.port());
                if ip_of(&advertise).is_none() {
                    // The host name may resolve to an IPv6 address alone.
                    self.listen_beside(&listen.parse::<Endpoint>()?, preferred(&local_ips()));
                }
                self.listen(listen)
            }
            (Some(listen), None) if ip_of(&listen).is_some_and(|ip| ip.is_unspecified()) => {
                let ip = self.advertised_ip(&listen, &local_ips());
                self.listen_beside(&listen, ip);
                self.advertise(at(listen.scheme(), ip, 0)).note_chosen_address()
            }
            (Some(_), _) => self,
        })
    }

    /// Returns the preferred address, unless the node listens only at another routable address.
    fn advertised_ip(&self, wildcard: &Endpoint, local_ips: &[IpAddr]) -> IpAddr {
        let preferred = preferred(local_ips);
        if self.listens_at(wildcard, preferred) {
            return preferred;
        }
        // IPv6 networks may give a host a link-local IPv4 address for outgoing traffic.
        let is_routable_v4 = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if !ip.is_link_local());
        local_ips.iter().copied().find(is_routable_v4).unwrap_or(preferred)
    }

    /// Makes the node also accept links at `ip`, on the port of `wildcard`.
    fn listen_beside(&mut self, wildcard: &Endpoint, ip: IpAddr) {
        self.listen_plan.additional_ip = (!self.listens_at(wildcard, ip)).then_some(ip);
    }

    /// Returns whether `wildcard` or an additional endpoint accepts links at `ip`, on the port of
    /// `wildcard`. The IPv6 wildcard covers IPv4 too.
    fn listens_at(&self, wildcard: &Endpoint, ip: IpAddr) -> bool {
        let covers = |endpoint: &Endpoint| {
            let covers_ip = |bound: IpAddr| bound == ip || bound == Ipv6Addr::UNSPECIFIED;
            (endpoint.scheme(), endpoint.port()) == (wildcard.scheme(), wildcard.port())
                && ip_of(endpoint).is_some_and(covers_ip)
        };
        let mut additional = self.listen_plan.additional.iter();
        ip.is_ipv4()
            || covers(wildcard)
            || wildcard.port() != 0
                && additional
                    .any(|text| tidy(text).parse::<Endpoint>().is_ok_and(|other| covers(&other)))
    }

    fn note_chosen_address(self) -> Self {
        self.before_actors(Box::new(|node| {
            node.core().slots.insert(Arc::new(ChosenAddress));
            Ok(())
        }))
    }
}

fn preferred(local_ips: &[IpAddr]) -> IpAddr {
    local_ips.first().copied().unwrap_or(Ipv4Addr::LOCALHOST.into())
}

fn ip_of(endpoint: &Endpoint) -> Option<IpAddr> {
    endpoint.host().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V4: &str = "192.0.2.1";
    const V6: &str = "2001:db8::1";

    fn builder() -> NodeBuilder {
        NodeBuilder::new("Shop".to_owned()).transport(InProcessNetwork::new())
    }

    /// Returns the advertised host, and the hosts at which the node listens on the advertised port.
    async fn hosts(builder: NodeBuilder, local_ips: &[&str]) -> (String, Vec<String>) {
        let local_ips = || local_ips.iter().map(|ip| ip.parse().unwrap()).collect();
        let node = builder.complete_endpoints(local_ips).unwrap().start_with(&[]).await.unwrap();
        let address = node.address();
        let bound = node.core().bound.iter().filter(|endpoint| endpoint.port() == address.port());
        (address.host().to_owned(), bound.map(|endpoint| endpoint.host().to_owned()).collect())
    }

    #[tokio::test(start_paused = true)]
    async fn node_listens_at_the_address_that_it_advertises() {
        let any_v4 = || builder().listen("0.0.0.0:2551");
        let any_v6 = || builder().listen("[::]:2551");
        let named = || builder().advertise("shop-1:2551");
        let cases: [(_, &[&str], _, &[&str]); 10] = [
            (any_v4(), &[], "127.0.0.1", &["0.0.0.0"]),
            (any_v4(), &[V6, V4], V4, &["0.0.0.0"]),
            (any_v4(), &[V6], V6, &["0.0.0.0", V6]),
            (any_v4(), &[V6, "169.254.0.2"], V6, &["0.0.0.0", V6]),
            (any_v4().also_listen(format!("mem://[{V6}]:2551")), &[V6, V4], V6, &["0.0.0.0", V6]),
            (any_v6(), &[V6, V4], V6, &["::"]),
            (any_v6(), &[V4, V6], V4, &["::"]),
            (builder(), &[V6, V4], V6, &[V6]),
            (named(), &[V4, V6], "shop-1", &["0.0.0.0"]),
            (named(), &[V6], "shop-1", &["0.0.0.0", V6]),
        ];
        for (case, (builder, local_ips, advertised, bound)) in cases.into_iter().enumerate() {
            let (actual, actual_bound) = hosts(builder, local_ips).await;
            assert_eq!(actual, advertised, "case {case}");
            assert_eq!(actual_bound, bound, "case {case}");
        }
    }
}
