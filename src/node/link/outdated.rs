//! The refusal of peers that are older than the oldest supported release.
//!
//! The fingerprint in a `Hello` or `Welcome` reveals most of these peers. The others are revealed
//! by their list of accepted names, which follows the activation of a link, but precedes all gossip
//! and messages. The node then remembers the incarnation, and refuses its later handshakes.

use crate::address::UniqueAddress;
use crate::association::control::{Refusal, VERSION};
use crate::codec::is_outdated_fingerprint;
use crate::diagnostic::Code;
use crate::node::core::Core;
use crate::transport::{LinkError, LinkErrorKind};

/// The answer to an outdated peer, which can decode no more specific refusal.
pub(super) const REFUSAL: Refusal = Refusal::Version { min: VERSION, max: VERSION };

/// Returns whether a node that has sent `fingerprint` in a handshake is known to be outdated.
pub(super) fn is_outdated(core: &Core, node: &UniqueAddress, fingerprint: u64) -> bool {
    let remembered = || core.peers.view(node.address(), |peer| peer.view().identity.outdated_uid);
    is_outdated_fingerprint(fingerprint) || remembered().flatten() == Some(node.uid())
}

/// Returns the error of a link to an outdated peer.
pub(super) fn error() -> LinkError {
    let message = "the peer runs a version of tellwire that is older than 06f4296f; upgrade to \
         06f4296f first, or stop all nodes";
    LinkError::new(LinkErrorKind::Refused, message).with_code(Code::LinkOutdatedPeer)
}
