//! The dispatch of control PDUs: acknowledgements, credit, refusals and the peer's list of codecs.

use super::link_peer::LinkPeer;
use super::{Dispatcher, Pause};
use crate::association::control::{ControlPdu, Rest};
use crate::association::handshake::PROOF_NONCE;
use crate::codec::is_outdated_list;
use crate::event::RegistryDifference;
use crate::frame::FrameFault;
use crate::node::ask::Answer;

impl Dispatcher {
    /// Handles the control PDUs that concern tells and asks, and returns the other PDUs for the
    /// association to handle.
    pub(super) fn handle_control(&mut self, pdu: ControlPdu) -> Result<Option<Pause>, FrameFault> {
        let peer = &self.from.peer;
        match pdu {
            ControlPdu::Activate { .. } => {
                self.has_peer_activated = true;
                return Ok(Some(Pause::Control(pdu)));
            }
            ControlPdu::Welcome(_)
            | ControlPdu::Refuse(_)
            | ControlPdu::Goodbye
            // Ignore the receive count of this ping: the peer sends it before resetting the count
            // of messages from a previous incarnation.
            | ControlPdu::Ping { nonce: PROOF_NONCE, .. } => return Ok(Some(Pause::Control(pdu))),
            ControlPdu::Ping { received, .. } | ControlPdu::Pong { received, .. } => {
                if self.is_active {
                    peer.outbox.acknowledge(received);
                }
                return Ok(Some(Pause::Control(pdu)));
            }
            ControlPdu::Refused { reason, count, target, manifest } => {
                if self.refusal_is_ours() {
                    let count = self.core.plausible_refusals(peer, count);
                    self.core.losses.refused_by(peer, reason, count, &target, manifest);
                }
            }
            // On an inactive link, PDUs about tells and asks may refer to another incarnation's
            // messages.
            _ if !self.is_active => {}
            ControlPdu::Received { received } => peer.outbox.acknowledge(received),
            ControlPdu::Credit { grants } if grants.is_empty() => peer.recv_window().allow_stalls(),
            ControlPdu::Credit { grants } => peer.outbox.grant(&grants),
            ControlPdu::Stalled(stalled) => peer.outbox.stall(&stalled),
            ControlPdu::Standing { accounts, is_last } => {
                peer.outbox.reconcile_credit(&accounts, is_last);
            }
            ControlPdu::Codecs { lines, rest } => return self.handle_codecs(&lines, rest),
            ControlPdu::AskFailed { correlation, reason } => {
                self.complete_ask(correlation, Answer::Failed(reason));
            }
        }
        Ok(None)
    }

    /// Returns whether a `Refused` PDU refers to tells that this process sent.
    ///
    /// A `Refused` PDU that precedes the peer's `Activate` refers to a previous incarnation of this
    /// node. That incarnation belonged to this process only if there was an earlier link.
    fn refusal_is_ours(&self) -> bool {
        if self.has_peer_activated {
            return self.is_active;
        }
        self.from.peer.view().link.activations > u64::from(self.is_active)
    }

    /// Adds a part of the peer's list of accepted codecs, and compares the list with the local
    /// registry once the list is complete.
    fn handle_codecs(&mut self, lines: &str, rest: Rest) -> Result<Option<Pause>, FrameFault> {
        let Some((listed, accepts_unlisted)) = self.listing.add(lines, rest)? else {
            return Ok(None);
        };
        if is_outdated_list(&listed, accepts_unlisted) {
            return Ok(Some(Pause::Outdated));
        }
        let LinkPeer { peer, node, .. } = &self.from;
        let learned = peer.negotiation.set_list(&self.core.registry, listed, accepts_unlisted);
        peer.decide_forms();
        let learned = learned.filter(|difference| *difference != RegistryDifference::default());
        if let (Some(difference), Some(peer)) = (learned, node.clone()) {
            self.core.report_registry_difference(peer, difference);
        }
        Ok(None)
    }
}
