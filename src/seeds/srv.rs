//! Seeds from DNS: records of the type SRV have ports, and not only addresses.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::name_server::TokioConnectionProvider;
use hickory_resolver::proto::xfer::Protocol;

use super::{Seeds, SeedsError};

/// The nodes that a DNS name has SRV records for, as Kubernetes, Consul and Nomad write them: by
/// their priority, and then as text; 64 at most.
///
/// In Kubernetes the service needs a port with a name, and `publishNotReadyAddresses`.
#[derive(Debug, Clone)]
pub struct Srv {
    name: String,
    server: Option<SocketAddr>,
}

impl Srv {
    /// Looks a name up where the system does: `_PORT._tcp.SERVICE.NAMESPACE.svc.cluster.local` in
    /// Kubernetes.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), server: None }
    }

    /// Asks another server than the system's for the records. The hosts that they name are looked
    /// up as all others are.
    #[must_use]
    pub fn at(self, server: SocketAddr) -> Self {
        Self { server: Some(server), ..self }
    }

    fn resolver(&self) -> Result<TokioResolver, SeedsError> {
        let builder = match self.server {
            None => TokioResolver::builder_tokio(),
            Some(server) => {
                let mut config = ResolverConfig::new();
                // Long answers come by TCP.
                for protocol in [Protocol::Udp, Protocol::Tcp] {
                    config.add_name_server(NameServerConfig::new(server, protocol));
                }
                let provider = TokioConnectionProvider::default();
                Ok(TokioResolver::builder_with_config(config, provider))
            }
        };
        let mut builder = builder.map_err(|error| self.failed(&error.to_string()))?;
        // The next round asks again.
        (builder.options_mut().timeout, builder.options_mut().attempts) = (TO_ANSWER, 1);
        Ok(builder.build())
    }

    fn failed(&self, why: &str) -> SeedsError {
        SeedsError::new(format!("the SRV records of `{}`: {why}", self.name))
    }
}

#[async_trait]
impl Seeds for Srv {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        // A new one each time: what was changed counts at once.
        let records = match self.resolver()?.srv_lookup(self.name.as_str()).await {
            Ok(records) => records,
            Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
            Err(error) => return Err(self.failed(&error.to_string())),
        };
        let place = |record: &hickory_resolver::proto::rr::rdata::SRV| {
            let target = record.target().to_string();
            (record.priority(), format!("{}:{}", target.trim_end_matches('.'), record.port()))
        };
        let mut places: Vec<_> = records.iter().map(place).collect();
        places.sort_unstable();
        places.dedup();
        Ok(places.into_iter().map(|(_, place)| place).take(MOST).collect())
    }
}

const TO_ANSWER: Duration = Duration::from_secs(2);
/// Seeds that a node takes.
const MOST: usize = 64;
