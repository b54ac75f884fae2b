//! A handshake on trial: whether a node would talk to this one. No association comes of it here, so
//! nothing waits for that node, and nobody dials it again.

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

/// What the other side says in a handshake.
enum Said {
    Proof(ProofPdu),
    Welcome,
    Refusal(Refusal),
}

impl Core {
    /// Says why there is nobody at an address who would listen to this node, if that is so.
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
        // What is wrong unless more is said. The proof itself is checked by the link that counts.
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

/// Returns whether a refusal holds however a node is asked: one that has another address than that
/// by which it was dialled says so, and is asked there.
fn lasts(why: &Refusal) -> bool {
    why.is_about_proof()
        || matches!(why, Refusal::System { .. } | Refusal::Version { .. } | Refusal::OwnAddress)
}
