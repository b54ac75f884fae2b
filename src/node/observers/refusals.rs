//! What refused handshakes have in common: two nodes dial each other, and each link fails in words
//! of its own.

use std::net::SocketAddr;

use crate::event::{NodeEvent, cause};

/// Returns the host with which a handshake has failed and why, whoever has dialled, and whether it
/// was reading or writing; none for another event.
pub(super) fn fault(event: &NodeEvent) -> Option<String> {
    let NodeEvent::HandshakeRefused { peer, why, .. } = event else { return None };
    let (first, rest) = why.split_once(": ").unwrap_or(("", why));
    let (host, why) = match (peer, first.parse::<SocketAddr>()) {
        (None, _) => (first.trim_matches(['[', ']']).to_owned(), rest),
        (Some(_), Ok(place)) => (place.ip().to_string(), rest),
        (Some(peer), Err(_)) => (peer.host().to_owned(), &**why),
    };
    let why = why.trim_start_matches("reading failed: ").trim_start_matches("writing failed: ");
    Some(format!("{host} {}", cause(why)))
}
