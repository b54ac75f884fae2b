//! Handshake probe: tests whether a node would accept a connection from this node.
//!
//! The probe creates no local association, so no messages are queued for the node and the node is
//! not redialled.

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::HANDSHAKE_LIMIT;
use super::dial::dial;
use super::hello::read_frame;
use super::proof::{answer, write};
use super::refuse::tell_refusal;
use crate::address::Address;
use crate::association::control::{ControlPdu, Refusal};
use crate::frame::{ClusterFrame, FrameFault};
use crate::node::core::Core;
use crate::node::diagnostics::HandshakeFailure;
use crate::node::peer::input::check_names;
use crate::secret::ProofPdu;
use crate::transport::{Link, LinkError};
use crate::wire::FrameDecoder;

/// A handshake message from the accepting node.
enum Said {
    Proof(ProofPdu),
    Welcome,
    Refusal(Refusal),
}

impl Core {
    /// Performs a trial handshake with an address. Returns an error if no node at the address would
    /// accept this node.
    pub(crate) async fn try_handshake(&self, at: &Address) -> Result<(), LinkError> {
        if self.live_incarnation(at).is_some() {
            return Ok(());
        }
        let limit = self.time_to_answer();
        let trial = async {
            let link = dial(self, at, limit).await?;
            self.try_over(link, at).await.inspect_err(|error| {
                // The caller gets the error, so there is no lasting problem to report.
                self.observers.handshake_notice(HandshakeFailure::of_peer(at, None, error.clone()));
            })
        };
        timeout(limit, trial).await.unwrap_or_else(|_| Err(self.no_answer()))
    }

    async fn try_over(&self, link: Link, at: &Address) -> Result<(), LinkError> {
        let names = link.peer_names().cloned();
        let (mut reader, mut writer) = link.split();
        self.say_hello(at, &mut writer).await?;
        let mut decoder = FrameDecoder::new(HANDSHAKE_LIMIT);
        // The refusal that applies unless the acceptor sends more. The probe only checks that a
        // proof arrives; the real link verifies the proof.
        let mut lack = self.secret.as_ref().filter(|it| !it.is_optional).map(|_| Refusal::NoSecret);
        let refusal = loop {
            let said = read_frame(&mut reader, &mut decoder, |frame| match frame {
                ClusterFrame::Proof(pdu) => Ok(Said::Proof(pdu)),
                ClusterFrame::Control(ControlPdu::Welcome(_)) => Ok(Said::Welcome),
                ClusterFrame::Control(ControlPdu::Refuse(why)) => Ok(Said::Refusal(why)),
                _ => Err(FrameFault::OutOfTurn.into()),
            });
            match said.await? {
                Said::Proof(ProofPdu::Challenge { from, number }) => {
                    let (_, pdu) = answer(self, at, from, number)?;
                    write(&pdu, &mut writer).await?;
                    lack = lack.and(Some(Refusal::OtherSecret));
                }
                Said::Proof(_) => lack = None,
                Said::Welcome => {
                    let Some(why) = check_names(names.as_ref(), at).err().or(lack) else {
                        break None;
                    };
                    tell_refusal(self, &mut writer, why.clone()).await;
                    break Some(why);
                }
                Said::Refusal(why) => break Some(why).filter(lasts),
            }
        };
        drop(writer.shutdown().await);
        refusal.map_or(Ok(()), |why| Err(why.to_error(at, self.address())))
    }
}

/// Returns whether a refusal applies regardless of the address at which the node is dialled.
///
/// A node that is dialled under another name only refuses in order to report its advertised
/// address, and is then contacted at that address.
fn lasts(why: &Refusal) -> bool {
    why.is_about_proof()
        || matches!(why, Refusal::System { .. } | Refusal::Version { .. } | Refusal::OwnAddress)
}
