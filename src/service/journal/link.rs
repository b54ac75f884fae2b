//! Link checks for journal delivery. Records are sent only while the link to the follower's node is
//! up.
//!
//! ```text
//! no link ─▶ dial ─┬─ connected ─▶ send the records that are next at that time
//!                  └─ failed ────▶ report the error as the reason for the stall
//! ```
//!
//! A batch sent to an unreachable node would be buffered, and could arrive after its follower has
//! been forgotten.

use std::time::Duration;

use tokio::time::sleep;

use crate::association::AssociationState;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::{AskError, RemoteRef};

/// Returns whether `service` is on this node, or the link to its node is up.
pub(super) fn is_up(service: &RemoteRef) -> bool {
    service.peer().is_linked()
}

/// Returns whether the link to `peer` is up, but the peer has been silent for `SILENT_PINGS` ping
/// intervals.
pub(super) fn is_silent(core: &Core, peer: &Peer) -> bool {
    let max_silence = SILENT_PINGS * core.settings.association.ping_interval;
    let is_linked = peer.inputs.is_some() && peer.view().link.up_since.is_some();
    is_linked && now() >= peer.last_read_at() + max_silence
}

/// Dials the node of `service` if necessary, and waits until the link is up. Cancel safe.
///
/// # Errors
///
/// Returns [`AskError::Unreached`] when a dial fails, or after `DIAL_POLL_INTERVAL` if the previous
/// dial failed and no new dial is in progress.
pub(super) async fn wait_for_link(service: &RemoteRef) -> Result<(), AskError> {
    let peer = service.peer();
    loop {
        // Subscribe before checking the link, so that no notification is missed.
        let linked = peer.linked.notified();
        let failed = peer.dial_failed.notified();
        if is_up(service) {
            return Ok(());
        }
        peer.request_dial();
        tokio::select! { biased;
            () = linked => {}
            () = failed => return Err(unreached_error(peer)),
            () = sleep(DIAL_POLL_INTERVAL) => if !is_dialing(peer) {
                return Err(unreached_error(peer));
            },
        }
    }
}

/// Returns an error that explains why there is no link to `peer`.
pub(super) fn unreached_error(peer: &Peer) -> AskError {
    let reason = peer.view().last_error_message();
    AskError::Unreached {
        why: reason.unwrap_or_else(|| "the peer has not responded yet".to_owned()),
    }
}

fn is_dialing(peer: &Peer) -> bool {
    matches!(peer.view().state, AssociationState::Dialing | AssociationState::Handshaking)
}

/// The number of consecutive unanswered pings after which a node is reported as silent.
const SILENT_PINGS: u32 = 2;
/// The interval at which `wait_for_link` checks whether a dial is still in progress.
const DIAL_POLL_INTERVAL: Duration = Duration::from_millis(250);
