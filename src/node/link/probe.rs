//! Handshake probe: tests whether a node would accept a connection from this node.
//!
//! The probe creates no local association, so no messages are queued for the node and the node is
//! not redialled.

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::MAX_HANDSHAKE_FRAME_BYTES;
use super::dial::dial;
use super::hello::read_frame;
use super::outdated;
use super::proof::{answer_challenge, unverified_listener, write_proof};
use super::refuse::send_refusal;
use crate::address::Address;
use crate::association::control::{ControlPdu, Refusal, Welcome};
use crate::frame::{ClusterFrame, FrameFault};
use crate::node::core::Core;
use crate::node::diagnostics::HandshakeFailure;
use crate::node::peer::input::check_names;
use crate::node::secrets::END_OF_SHARED;
use crate::secret::ProofPdu;
use crate::transport::{Link, LinkError};
use crate::wire::FrameDecoder;

/// A handshake message from the accepting node.
enum HandshakeReply {
    Proof(ProofPdu),
    Welcome(Welcome),
    Refusal(Refusal),
}

impl Core {
    /// Performs a trial handshake with an address. Returns an error if no node at the address would
    /// accept this node.
    pub(crate) async fn try_handshake(&self, address: &Address) -> Result<(), LinkError> {
        if self.live_incarnation(address).is_some() {
            return Ok(());
        }
        let limit = self.probe_timeout();
        let trial = async {
            let link = dial(self, address, limit).await?;
            self.try_handshake_on(link, address).await.inspect_err(|error| {
                // The caller gets the error, so there is no lasting problem to report.
                self.observers.handshake_notice(HandshakeFailure::of_peer(
                    address,
                    None,
                    error.clone(),
                ));
            })
        };
        timeout(limit, trial).await.unwrap_or_else(|_| Err(self.no_answer()))
    }

    async fn try_handshake_on(&self, link: Link, address: &Address) -> Result<(), LinkError> {
        let names = link.peer_names().cloned();
        let secrets = self.offered_secrets(address, names.as_ref(), link.is_local());
        let mut is_unverified = self.must_verify_listener(address, &link);
        let socket = self.proved_socket(address, &link);
        let (mut reader, mut writer) = link.split();
        self.send_hello(address, secrets, &mut writer).await?;
        let mut decoder = FrameDecoder::new(MAX_HANDSHAKE_FRAME_BYTES);
        // The refusal that applies unless the acceptor sends more. The probe only checks that a
        // proof arrives; the real link verifies the proof.
        let mut missing_proof = self.secrets.is_shared_required().then_some(Refusal::NoSecret);
        let refusal = loop {
            let reply = read_frame(&mut reader, &mut decoder, |frame| match frame {
                ClusterFrame::Proof(pdu) => Ok(HandshakeReply::Proof(pdu)),
                ClusterFrame::Control(ControlPdu::Welcome(welcome)) => {
                    Ok(HandshakeReply::Welcome(welcome))
                }
                ClusterFrame::Control(ControlPdu::Refuse(refusal)) => {
                    Ok(HandshakeReply::Refusal(refusal))
                }
                _ => Err(FrameFault::OutOfTurn.into()),
            });
            match reply.await? {
                HandshakeReply::Proof(ProofPdu::Challenge { from, number }) => {
                    let (_, pdu) = answer_challenge(self, secrets, address, socket, from, number)?;
                    write_proof(&pdu, &mut writer).await?;
                    missing_proof = missing_proof.and(Some(Refusal::OtherSecret));
                }
                HandshakeReply::Proof(ProofPdu::Proof { code: END_OF_SHARED }) => {
                    missing_proof = missing_proof.and(Some(Refusal::NoSecret));
                }
                HandshakeReply::Proof(_) => (missing_proof, is_unverified) = (None, false),
                HandshakeReply::Welcome(_) if is_unverified => {
                    send_refusal(self, &mut writer, Refusal::NoSecret).await;
                    return Err(self.explain_dial_error(address, unverified_listener()));
                }
                HandshakeReply::Welcome(welcome) => {
                    let Some(refusal) =
                        check_names(names.as_ref(), address).err().or(missing_proof)
                    else {
                        if outdated::is_outdated(self, &welcome.from, welcome.registry) {
                            send_refusal(self, &mut writer, outdated::REFUSAL).await;
                            return Err(outdated::error());
                        }
                        break None;
                    };
                    send_refusal(self, &mut writer, refusal.clone()).await;
                    break Some(refusal);
                }
                HandshakeReply::Refusal(refusal) => break Some(refusal).filter(is_permanent),
            }
        };
        drop(writer.shutdown().await);
        let Some(refusal) = refusal else { return Ok(()) };
        Err(self.explain_dial_error(address, refusal.to_error(address, self.address())))
    }
}

/// Returns whether a refusal applies regardless of the address at which the node is dialled.
///
/// A node that is dialled under another name only refuses in order to report its advertised
/// address, and is then contacted at that address.
fn is_permanent(refusal: &Refusal) -> bool {
    refusal.is_about_proof()
        || matches!(refusal, Refusal::System { .. } | Refusal::Version { .. } | Refusal::OwnAddress)
}
