//! Dialling a peer: whether it may be dialled, and what is said if nobody answers.

use std::time::Duration;

use crate::address::Address;
use crate::node::core::Core;
use crate::node::peer::input::DialError;
use crate::transport::{Link, Transport};

/// Opens a link to a peer within a time.
pub(super) async fn dial(core: &Core, to: &Address, limit: Duration) -> Result<Link, DialError> {
    if to.is_nowhere() {
        return Err(DialError::Client);
    }
    let Some(transport) = core.transports.get(to.scheme()) else {
        return Err(DialError::UnknownScheme(to.scheme().to_owned()));
    };
    if !core.plaintext.allows(&**transport, to.host()) {
        return Err(DialError::Plaintext(core.plaintext.refusal(&to.endpoint())));
    }
    let is_client = transport.why_no_member().is_some();
    match tokio::time::timeout(limit, transport.dial(to)).await {
        Ok(dialled) => {
            let dialled = dialled?;
            core.peers.view(to, |peer| peer.view().takes_for_client = is_client);
            Ok(dialled)
        }
        Err(_) => Err(DialError::Late { limit, way: way(&**transport, to).await }),
    }
}

/// Returns where the name of a peer leads, if that is found out at once.
pub(super) async fn places(transport: &dyn Transport, to: &Address) -> Vec<Address> {
    tokio::time::timeout(LOOKUP, transport.places(to)).await.unwrap_or_default()
}

/// Says where the name of a peer leads; nothing if its address has none.
async fn way(transport: &dyn Transport, to: &Address) -> String {
    let places = places(transport, to).await;
    if places.first() == Some(to) {
        return String::new();
    }
    let hosts: Vec<_> = places.iter().take(MOST_SHOWN).map(Address::host).collect();
    match hosts.as_slice() {
        [] => format!(": no name server knows `{}`, or none has answered", to.host()),
        hosts => format!(": `{}` leads to {}", to.host(), hosts.join(", ")),
    }
}

/// How long a name server, which has been asked before, has for its answer.
const LOOKUP: Duration = Duration::from_millis(250);
/// The most places of a name that are shown.
const MOST_SHOWN: usize = 8;
