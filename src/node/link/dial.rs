//! Outbound connections: checks whether a peer may be dialled, dials it, and describes timeouts.

use std::time::Duration;

use crate::address::Address;
use crate::node::core::Core;
use crate::node::peer::input::DialError;
use crate::node::schedule::panics::unless_it_panics;
use crate::transport::TransportError;
use crate::transport::{Link, Transport};

/// Opens a link to a peer, with the timeout `limit`.
pub(super) async fn dial(core: &Core, to: &Address, limit: Duration) -> Result<Link, DialError> {
    if to.is_nowhere() {
        return Err(DialError::Client);
    }
    let Some(transport) = core.transports.get(to.scheme()) else {
        return Err(DialError::UnknownScheme(to.scheme().to_owned()));
    };
    if !core.plaintext.allows(&**transport, to.host()) {
        return Err(DialError::Plaintext(format!(
            "{} is not encrypted, and this node has an encrypted transport: use an encrypted \
             scheme, or call `allow_plaintext` if plaintext is intended",
            to.endpoint()
        )));
    }
    let is_client = transport.why_no_member().is_some();
    match tokio::time::timeout(limit, unless_it_panics(async { transport.dial(to).await })).await {
        Ok(dialled) => {
            let source = || std::io::Error::other("the transport panicked");
            let panicked =
                || TransportError::Unreachable { endpoint: to.endpoint(), source: source() };
            let dialled = dialled.ok_or_else(panicked)??;
            core.peers.view(to, |peer| peer.view().identity.dialled_as_client = is_client);
            Ok(dialled)
        }
        Err(_) => Err(DialError::Timeout {
            limit,
            resolution: describe_resolution(&**transport, to).await,
        }),
    }
}

/// Resolves a peer's host name. Returns an empty list unless the lookup finishes within
/// `LOOKUP_TIMEOUT`.
pub(super) async fn resolve(transport: &dyn Transport, to: &Address) -> Vec<Address> {
    let places = unless_it_panics(async { transport.places(to).await });
    tokio::time::timeout(LOOKUP_TIMEOUT, places).await.ok().flatten().unwrap_or_default()
}

/// Describes how a peer's host name resolves, for an error message. Returns an empty string if the
/// address needs no resolution.
async fn describe_resolution(transport: &dyn Transport, to: &Address) -> String {
    let addresses = resolve(transport, to).await;
    if addresses.first() == Some(to) {
        return String::new();
    }
    let hosts: Vec<_> = addresses.iter().take(MAX_SHOWN_ADDRESSES).map(Address::host).collect();
    match hosts.as_slice() {
        [] => format!(": the DNS lookup of `{}` failed or timed out", to.host()),
        hosts => format!(": `{}` resolves to {}", to.host(), hosts.join(", ")),
    }
}

/// The timeout for a DNS lookup. The timeout is short because the name has been looked up before.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);
/// The maximum number of resolved addresses in an error message.
const MAX_SHOWN_ADDRESSES: usize = 8;
