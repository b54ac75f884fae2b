//! Address verification for joining nodes on encrypted links. See [`PendingJoiners`].
//!
//! The check applies to nodes that ask to become members, and to nodes that invite this node into
//! their cluster. Any peer with a valid certificate may connect and claim any address that the
//! certificate names, even an address at which the peer cannot be dialled: a client certificate
//! also names a host. The peer's membership PDUs are therefore held until the peer has answered at
//! its own address, which requires a server certificate for that address. PDUs are not held if this
//! node has already dialled the peer for any reason.
//!
//! ```text
//!   Join on an inbound link ─▶ PendingJoiners ─ dial back ─┬─ answer ────▶ membership
//!                                                          └─ no answer ─▶ dropped, with a warning
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::task::JoinSet;

use crate::address::{Address, UniqueAddress};
use crate::deterministic::HashMap;
use crate::membership::explain::JoinProgress;
use crate::membership::pdu::MembershipPdu;
use crate::node::core::Core;
use crate::node::observers::log_error;
use crate::transport::{LinkError, LinkErrorKind, Privacy};

/// The held PDUs of nodes that have not yet answered at their addresses.
#[derive(Debug, Default)]
pub(crate) struct PendingJoiners {
    waiting: HashMap<UniqueAddress, Vec<MembershipPdu>>,
    /// The waiting nodes that have not been dialled yet.
    dial_queue: VecDeque<UniqueAddress>,
    dials: JoinSet<DialResult>,
}

/// A node and the result of dialling it. The result is `None` if the dial was skipped, for example
/// because another task is already checking the address.
type DialResult = (UniqueAddress, Option<Result<(), LinkError>>);

impl PendingJoiners {
    /// Handles a PDU of `size` bytes from a node that is not a member. Returns the PDU if it can be
    /// processed immediately.
    pub(crate) fn receive(
        &mut self,
        core: &Arc<Core>,
        from: &UniqueAddress,
        pdu: MembershipPdu,
        size: usize,
    ) -> Option<MembershipPdu> {
        // A client needs no check, because the membership ignores clients.
        if !grants_membership(&pdu) || from.address().is_nowhere() || core.is_address_verified(from)
        {
            return Some(pdu);
        }
        if !self.waiting.contains_key(from) {
            if self.waiting.len() >= MAX_WAITING {
                return None;
            }
            self.dial_queue.push_back(from.clone());
            self.dial(core);
        }
        let pdus = self.waiting.entry(from.clone()).or_default();
        // Dropping a PDU is safe, because the sender repeats it within seconds.
        if pdus.len() < MAX_PDUS && size <= MAX_PDU_BYTES {
            pdus.push(pdu);
        }
        None
    }

    /// Waits for the next node that answers at its address, and returns the node's held PDUs.
    /// Cancel safe.
    pub(crate) async fn next_verified(
        &mut self,
        core: &Arc<Core>,
    ) -> (UniqueAddress, Vec<MembershipPdu>) {
        loop {
            let Some(dialled) = self.dials.join_next().await else {
                return std::future::pending().await;
            };
            let (node, result) = match dialled {
                Ok(result) => result,
                Err(error) => {
                    // The failed task does not identify its node, so discard all state. The waiting
                    // nodes will repeat their requests.
                    log_error(&error, "address check of a joining node failed");
                    *self = Self::default();
                    continue;
                }
            };
            self.dial(core);
            let pdus = self.waiting.remove(&node).unwrap_or_default();
            match result {
                Some(Ok(())) => return (node, pdus),
                Some(Err(error)) => report_failure(core, &node, &error),
                None => {}
            }
        }
    }

    fn dial(&mut self, core: &Arc<Core>) {
        while self.dials.len() < MAX_DIALS {
            let Some(node) = self.dial_queue.pop_front() else { return };
            let task_core = Arc::clone(core);
            let dialling = async move {
                let result = task_core.verify_address(&node).await;
                (node, result)
            };
            core.tasks.spawn_in(&mut self.dials, dialling);
        }
    }
}

/// Returns the likely reason why this node is not admitted, while the node waits for a member to
/// accept its join request.
pub(crate) fn join_advice(core: &Core, progress: Option<&JoinProgress>) -> Option<String> {
    let Some(JoinProgress::Requested { of: contact, .. }) = progress else { return None };
    let own_address = core.address();
    let member = contact.address();
    let is_encrypted =
        |address: &Address| core.privacy(address.scheme()) == Some(Privacy::Encrypted);
    if is_encrypted(own_address) {
        return Some(format!(
            "{member} admits this node only after connecting to it at {own_address}; {ADVICE}"
        ));
    }
    is_encrypted(member).then(|| {
        format!(
            "{member} admits only nodes that it may dial, and rejects this node at {own_address} \
             if it lacks `allow_plaintext`"
        )
    })
}

/// Returns whether a PDU causes its sender to be treated as a member, of this or of another
/// cluster.
fn grants_membership(pdu: &MembershipPdu) -> bool {
    match pdu {
        MembershipPdu::Join { .. }
        | MembershipPdu::Welcome { .. }
        | MembershipPdu::InitJoinAck { .. }
        | MembershipPdu::Card { .. }
        | MembershipPdu::Offer { .. }
        | MembershipPdu::Promise { .. } => true,
        // These PDUs are queries, concern only their sender, or are accepted only from members.
        MembershipPdu::InitJoin { .. }
        | MembershipPdu::InitJoinNack { .. }
        | MembershipPdu::Returning { .. }
        | MembershipPdu::Voters { .. }
        | MembershipPdu::Status(_)
        | MembershipPdu::Gossip(_)
        | MembershipPdu::Heartbeat(_)
        | MembershipPdu::HeartbeatReply(_)
        | MembershipPdu::Leave { .. }
        | MembershipPdu::ExitingConfirmed { .. }
        | MembershipPdu::Move { .. } => false,
    }
}

fn report_failure(core: &Core, node: &UniqueAddress, error: &LinkError) {
    if let Some(peer) = core.peers.get(node.address()) {
        peer.view().failure.last_error = Some(error.clone());
    }
    let describe = |reason: &str| match core.privacy(node.address().scheme()) {
        // The node does answer; the problem is this node's own certificate.
        _ if error.kind() == LinkErrorKind::OwnCertificate => reason.to_owned(),
        Some(Privacy::Plaintext) => {
            format!("the peer asks to join, but may not be dialled: {reason}")
        }
        _ => {
            format!("the peer asks to join, but does not answer at its address: {reason}; {ADVICE}")
        }
    };
    let described = error
        .clone()
        .with_message(describe(error.message()))
        .with_summary(describe(error.summary()), error.detail().map(str::to_owned));
    core.observers.refused(node.address(), Some(node.uid()), described);
}

/// Troubleshooting advice for the operator.
const ADVICE: &str = "check the advertised address, the firewalls in between, and that the \
     certificate is valid for server authentication";
/// The maximum number of concurrent dials. The limit leaves capacity for other [identity
/// checks](crate::node::link).
const MAX_DIALS: usize = 8;
/// The maximum number of nodes that are waiting to be dialled or are being dialled.
const MAX_WAITING: usize = 256;
/// The maximum number of PDUs held per node.
const MAX_PDUS: usize = 4;
/// The maximum size of a held PDU, in bytes. Only PDUs with the full cluster state are larger, and
/// they come from nodes that have already answered.
const MAX_PDU_BYTES: usize = 16 * 1024;
