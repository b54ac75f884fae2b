//! DNS seed discovery through SRV records, which carry a port as well as a host.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ProtocolConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RData};
use hickory_resolver::system_conf::read_system_conf;
use tokio::time::timeout;

use super::{Seeds, SeedsError};

/// Finds seeds in the SRV records of a DNS name, such as those of Kubernetes or Consul.
///
/// The seeds are ordered by priority and then by name, and the first 64 are used. A name without
/// records yields no seeds. A server failure is an error, so the node keeps its previous seeds.
///
/// The query uses TCP, because some servers, including Consul, shorten a UDP answer without marking
/// it as truncated. If TCP fails, the query is repeated over UDP with EDNS.
///
/// In Kubernetes, the service must be headless, have a named port, and set
/// `publishNotReadyAddresses`.
///
/// In Consul, register the cluster port. Consul omits failing instances, so check `/healthz`, not
/// `/readyz`. The system resolver must forward `.consul` to Consul, because the records point to
/// names in that domain.
///
/// Nomad's built-in service registry has no DNS interface. Register the service with Consul, or
/// render the addresses into a [`seeds_file`](crate::NodeBuilder::seeds_file) with a template.
///
/// This type needs the feature `dns`, which requires Rust 1.88.
#[derive(Debug, Clone)]
pub struct Srv {
    name: String,
    server: Option<SocketAddr>,
}

impl Srv {
    /// Looks up `name` at the system's DNS servers.
    ///
    /// The name is `_PORT._tcp.SERVICE.NAMESPACE.svc.cluster.local` in Kubernetes, and
    /// `SERVICE.service.consul` in Consul.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), server: None }
    }

    /// Sends the SRV query to `server` instead of the system's DNS servers.
    ///
    /// The hosts in the records are still resolved by the system.
    #[must_use]
    pub fn at(self, server: SocketAddr) -> Self {
        Self { server: Some(server), ..self }
    }

    /// Reads the configuration for every lookup, so that changes take effect at once.
    fn config(&self) -> Result<(ResolverConfig, ResolverOpts), NetError> {
        let Some(address) = self.server else {
            // The error type depends on the platform.
            return read_system_conf().map_err(|error| NetError::Msg(error.to_string()));
        };
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        for connection in &mut server.connections {
            connection.port = address.port();
        }
        Ok((ResolverConfig::from_parts(None, Vec::new(), vec![server]), ResolverOpts::default()))
    }

    async fn records(
        &self,
        config: ResolverConfig,
        mut options: ResolverOpts,
    ) -> Result<Vec<SRV>, NetError> {
        let names = candidates(Name::from_str_relaxed(&self.name)?, &config, options.ndots);
        options.timeout = QUERY_TIMEOUT;
        // The node repeats the lookup in its next round.
        options.attempts = 1;
        options.edns0 = true;
        options.edns_payload_len = MAX_UDP_BYTES;
        let mut tcp_only = config.clone();
        for server in &mut tcp_only.name_servers {
            server.connections.retain(|connection| connection.protocol == ProtocolConfig::Tcp);
        }
        match timeout(QUERY_TIMEOUT, search(&names, tcp_only, options.clone())).await {
            Ok(Ok(records)) => Ok(records),
            Ok(Err(_)) | Err(_) => search(&names, config, options).await,
        }
    }
}

#[async_trait]
impl Seeds for Srv {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        let failed =
            |error| SeedsError::new(format!("failed to look up {}: {error}", self.describe()));
        let (config, options) = self.config().map_err(failed)?;
        let records = self.records(config, options).await.map_err(failed)?;
        // The target "." means that the service is not available (RFC 2782).
        let records = records.iter().filter(|record| !record.target.is_root());
        let seed = |record: &SRV| {
            let host = record.target.to_lowercase().to_ascii();
            (record.priority, format!("{}:{}", host.trim_end_matches('.'), record.port))
        };
        let mut seeds: Vec<_> = records.map(seed).collect();
        seeds.sort_unstable();
        seeds.dedup();
        Ok(seeds.into_iter().map(|(_, seed)| seed).take(MAX_SEEDS).collect())
    }

    fn describe(&self) -> String {
        format!("the SRV records of `{}`", self.name)
    }
}

/// Returns the fully qualified names to try, in the order that `resolv.conf` defines.
fn candidates(mut name: Name, config: &ResolverConfig, ndots: usize) -> Vec<Name> {
    if name.is_fqdn() {
        return vec![name];
    }
    let domains = config.domain().into_iter().chain(config.search());
    let mut names: Vec<_> =
        domains.filter_map(|domain| name.clone().append_domain(domain).ok()).collect();
    names.dedup();
    let position = if usize::from(name.num_labels()) > ndots { 0 } else { names.len() };
    name.set_fqdn(true);
    names.insert(position, name);
    names
}

/// Returns the records of the first name that has any.
///
/// The resolver can walk a search list itself, but then reports only the outcome for the last name.
/// A server failure for the right name would look like a name without records.
async fn search(
    names: &[Name],
    config: ResolverConfig,
    options: ResolverOpts,
) -> Result<Vec<SRV>, NetError> {
    let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let resolver = builder.with_options(options).build()?;
    let mut first_error = None;
    for name in names {
        match resolver.srv_lookup(name.clone()).await {
            Ok(lookup) => {
                let records = lookup.answers().iter().filter_map(|record| match &record.data {
                    RData::SRV(record) => Some(record.clone()),
                    _ => None,
                });
                let records: Vec<_> = records.collect();
                if !records.is_empty() {
                    return Ok(records);
                }
            }
            Err(error) if error.is_no_records_found() => {}
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    first_error.map_or(Ok(Vec::new()), Err)
}

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest UDP answer that the query accepts: about 64 records with their addresses.
const MAX_UDP_BYTES: u16 = 4_096;
/// The maximum number of seeds that a node accepts.
const MAX_SEEDS: usize = 64;

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn server_failure_is_not_hidden_by_later_search_domain() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let srv = Srv::new("shop").at(socket.local_addr().unwrap());
        tokio::spawn(async move {
            let mut query = [0; 512];
            while let Ok((_, from)) = socket.recv_from(&mut query).await {
                let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
                let question = &query[12..end];
                // SERVFAIL in one domain, and NXDOMAIN in all others.
                let code = if question.starts_with(b"\x04shop\x06broken") { 2 } else { 3 };
                let header = [0x85, 0x80 | code, 0, 1, 0, 0, 0, 0, 0, 0];
                socket.send_to(&[&query[..2], &header, question].concat(), from).await.unwrap();
            }
        });
        for (domain, is_error) in [("broken.test", true), ("empty.test", false)] {
            let (mut config, options) = srv.config().unwrap();
            // The test owns only the UDP port.
            config.name_servers[0]
                .connections
                .retain(|connection| connection.protocol == ProtocolConfig::Udp);
            config.add_search(Name::from_ascii(domain).unwrap());
            config.add_search(Name::from_ascii("other.test").unwrap());
            assert_eq!(srv.records(config, options).await.is_err(), is_error, "{domain}");
        }
    }
}
