//! What refused handshakes have in common: two nodes dial each other, and each link fails in words
//! of its own.

use std::borrow::Cow;
use std::net::SocketAddr;

use crate::event::{NodeEvent, cause};

/// How the reason ends for which a client was refused; it begins with the client's host.
pub(crate) const OF_CLIENT: &str = "; it is a client";

/// The same for one that has proved nothing, and names the address of another node.
pub(crate) const OF_POSER: &str = "; that address is another node's";

/// The same for one that has to answer at the address in front of this.
pub(crate) const NOBODY_ANSWERS: &str = "and does not answer there";

/// Returns an event as people are told it: a refused client goes by its host, since its address is
/// another one each time, and so does who poses as another node.
pub(crate) fn for_people(event: &NodeEvent) -> Cow<'_, NodeEvent> {
    match event {
        NodeEvent::HandshakeRefused { peer: Some(peer), why, .. }
            if peer.is_nowhere() && why.ends_with(OF_CLIENT) =>
        {
            Cow::Owned(NodeEvent::HandshakeRefused { peer: None, uid: None, why: why.clone() })
        }
        NodeEvent::HandshakeRefused { uid: Some(_), why, .. } => match why.strip_suffix(OF_POSER) {
            Some(why) => {
                Cow::Owned(NodeEvent::HandshakeRefused { peer: None, uid: None, why: why.into() })
            }
            None => Cow::Borrowed(event),
        },
        _ => Cow::Borrowed(event),
    }
}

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
