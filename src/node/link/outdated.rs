//! The refusal of peers that are older than the oldest supported release.
//!
//! The fingerprint in a `Hello` or `Welcome` reveals most of these peers. The others are revealed
//! by their list of accepted names, which follows the activation of a link, but precedes all gossip
//! and messages. The node then refuses the handshakes of that incarnation for a while.

use std::time::Duration;

use crate::address::{Uid, UniqueAddress};
use crate::association::control::{Refusal, VERSION};
use crate::codec::is_outdated_fingerprint;
use crate::diagnostic::Code;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::transport::{LinkError, LinkErrorKind};

/// The answer to an outdated peer, which can decode no more specific refusal.
pub(super) const REFUSAL: Refusal = Refusal::Version { min: VERSION, max: VERSION };

/// Returns whether a node that has sent `fingerprint` in a handshake is known to be outdated.
pub(super) fn is_outdated(core: &Core, node: &UniqueAddress, fingerprint: u64) -> bool {
    let is_remembered = |peer: &Peer| {
        let outdated = peer.view().identity.outdated_until;
        outdated.is_some_and(|(uid, until)| uid == node.uid() && now() < until)
    };
    is_outdated_fingerprint(fingerprint)
        || core.peers.view(node.address(), is_remembered) == Some(true)
}

/// Records that the list of an incarnation has shown that the incarnation is outdated.
pub(super) fn remember(peer: &Peer, uid: Uid) {
    peer.view().identity.outdated_until = Some((uid, now() + REMEMBERED_FOR));
}

/// Returns the error of a link to an outdated peer.
pub(super) fn error() -> LinkError {
    let message = "the peer runs a version of tellwire that is older than 06f4296f; upgrade to \
         06f4296f first, or stop all nodes";
    LinkError::new(LinkErrorKind::Refused, message).with_code(Code::LinkOutdatedPeer)
}

/// The time after which a node reads the list of an outdated incarnation again. A list that was
/// corrupted on its way must not shut out a current node for good.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
