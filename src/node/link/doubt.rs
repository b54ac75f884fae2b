//! Who a node is that claims the uid or the address of another live one, or wants to be a member.
//!
//! Anybody who is let in may claim all that. Right is who answers at its address when it is
//! dialled; over TLS that takes a certificate for the address. A client can be dialled nowhere, so
//! it keeps no uid from anybody.

use std::mem::take;
use std::time::Duration;

use tokio::io::AsyncWriteExt;

use super::HANDSHAKE_LIMIT;
use super::accept::read_frame;
use super::dial::dial;
use crate::address::{Address, UniqueAddress};
use crate::association::control::{ControlPdu, Refusal};
use crate::frame::{self, ClusterFrame, FrameFault};
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::peer::input::check_names;
use crate::secret::ProofPdu;
use crate::transport::{Privacy, with_causes};
use crate::wire::FrameDecoder;

impl Core {
    /// Returns why a node that has dialled this one is not who it says, if that is so.
    pub(super) async fn doubt(&self, dialler: &UniqueAddress) -> Option<Refusal> {
        if let Some(holder) = self.uid_holder(dialler) {
            let answers = self.answers(dialler).await == Some(true);
            let is_right = answers && self.release_uid(&holder).await;
            return if is_right { None } else { Some(self.refuse_uid(&holder, dialler)) };
        }
        let known = self.live_incarnation(dialler.address()).filter(|known| known != dialler)?;
        self.is_there(&known).await.then_some(Refusal::StaleIncarnation)
    }

    /// Returns whether a node answers at its own address. If others want to know that of it, or of
    /// too many nodes, at the same time, it waits for its turn.
    async fn is_there(&self, known: &UniqueAddress) -> bool {
        let given_up =
            tokio::time::Instant::now() + self.settings.association.handshake_timeout / 4;
        loop {
            if let Some(answers) = self.answers(known).await {
                return answers;
            }
            if tokio::time::Instant::now() >= given_up {
                // Two that have begun anew at the same time would wait for each other for ever.
                return !self.peers.is_called_back(known.address());
            }
            tokio::time::sleep(TURN).await;
        }
    }

    /// Returns which other live node has the uid of this one.
    pub(super) fn uid_holder(&self, node: &UniqueAddress) -> Option<UniqueAddress> {
        if node.uid() == self.local().uid() {
            return Some(self.local());
        }
        self.peers.holder_of(node.uid()).filter(|holder| holder != node)
    }

    /// Frees a uid for who has answered with it at another address, unless its holder answers too.
    /// Returns whether it is free.
    pub(super) async fn release_uid(&self, holder: &UniqueAddress) -> bool {
        if *holder == self.local() || self.answers(holder).await != Some(false) {
            return false;
        }
        if let Some(held_back) = self.log.admit() {
            tracing::warn!(%holder, held_back, "a node cannot be dialled, and another has its uid");
        }
        self.peers.release_uid(holder);
        true
    }

    /// Reports that a uid stays with its holder.
    pub(super) fn refuse_uid(&self, holder: &UniqueAddress, refused: &UniqueAddress) -> Refusal {
        if let Some(held_back) = self.log.admit() {
            tracing::error!(%refused, %holder, held_back, "two live nodes have the same uid");
        }
        Refusal::UidTaken
    }

    /// Returns which incarnation of a node this one has a link with.
    pub(crate) fn live_incarnation(&self, at: &Address) -> Option<UniqueAddress> {
        let peer = self.peers.get(at)?;
        let view = peer.view();
        view.peer.clone().filter(|_| view.up_since.is_some())
    }

    /// Returns whether a node has answered at its own address, unless this one dials in the clear
    /// there, where an answer would prove nothing. Whom it may not dial at all has not.
    pub(crate) fn has_answered(&self, node: &UniqueAddress) -> bool {
        let at = node.address();
        let has_to_answer = self.transports.get(at.scheme()).is_some_and(|it| match it.privacy() {
            Privacy::Encrypted => true,
            Privacy::Plaintext => !self.plaintext.allows(&**it, at.host()),
            Privacy::Local => false,
        });
        !has_to_answer || self.was_dialled(node)
    }

    /// Returns whether a node has answered when this one dialled its address.
    pub(crate) fn was_dialled(&self, node: &UniqueAddress) -> bool {
        let has_answered = |peer: &Peer| peer.view().answered.as_ref() == Some(node);
        self.peers.view(node.address(), has_answered) == Some(true)
    }

    /// Says which other node answers at the address of this one, if any does. That nobody answers
    /// proves nothing: many networks have no way from a node to what it advertises.
    pub(crate) async fn other_at_own_address(&self) -> Option<String> {
        let (limit, own) = (self.settings.association.handshake_timeout / 4, self.address());
        let is_this_node = || self.peers.view(own, |it| take(&mut it.view().is_this_node));
        // Of a dial that was given up.
        is_this_node();
        match tokio::time::timeout(limit, self.greet(own, limit)).await.ok()?.ok()?.err()? {
            Refusal::OwnAddress if is_this_node() == Some(false) => {
                Some("another node with the same address".to_owned())
            }
            Refusal::WrongTarget { address } => Some(address.to_string()),
            Refusal::System { system } => Some(format!("a node of the system `{system}`")),
            _ => None,
        }
    }

    /// Returns whether it is this node that answers at its address; none if that is being found
    /// out, or too much else.
    async fn answers(&self, node: &UniqueAddress) -> Option<bool> {
        self.call_back(node).await.map(|answered| answered.is_ok())
    }

    /// The same, with what went wrong.
    pub(crate) async fn call_back(&self, node: &UniqueAddress) -> Option<Result<(), String>> {
        let (limit, at) = (self.settings.association.handshake_timeout / 4, node.address());
        let begun = self.peers.call_back(at)?;
        let answered = tokio::time::timeout(limit, self.greet(at, limit)).await;
        drop(begun);
        Some(match answered {
            Ok(Ok(Ok(answered))) if answered == *node => {
                self.peers.view(at, |peer| peer.view().answered = Some(answered));
                Ok(())
            }
            Ok(Ok(Ok(other))) => Err(format!("{other} answers there")),
            Ok(Ok(Err(why))) => Err(format!("it refuses: {why}")),
            Ok(Err(why)) => Err(why),
            Err(_) => Err(format!("no answer within {limit:?}")),
        })
    }

    /// Dials an address only to hear who is there.
    async fn greet(
        &self,
        at: &Address,
        limit: Duration,
    ) -> Result<Result<UniqueAddress, Refusal>, String> {
        let link = dial(self, at, limit).await.map_err(|error| with_causes(&error))?;
        let names = link.peer_names().cloned();
        let (mut reader, mut writer) = link.split();
        let (hello, mut out) = (self.identity().hello(at.clone(), None), Vec::new());
        frame::encode_hello(&hello, frame::versions(self.secret.is_some()), &mut out)
            .map_err(|fault| fault.to_string())?;
        let greeted = async {
            writer.write_all(&out).await?;
            writer.flush().await
        };
        greeted.await.map_err(|error: std::io::Error| error.to_string())?;
        let mut decoder = FrameDecoder::new(HANDSHAKE_LIMIT);
        let answer = read_frame(&mut reader, &mut decoder, |frame| match frame {
            ClusterFrame::Control(ControlPdu::Welcome(welcome)) => Ok(Ok(welcome.from)),
            ClusterFrame::Control(ControlPdu::Refuse(why)) => Ok(Err(why)),
            ClusterFrame::Proof(ProofPdu::Challenge { from, .. }) => Ok(Ok(from)),
            _ => Err(FrameFault::OutOfTurn.into()),
        });
        let answer = answer.await.map_err(|error| error.to_string())?;
        if let Ok(node) = &answer {
            check_names(names.as_ref(), node.address()).map_err(|refusal| refusal.to_string())?;
        }
        // It has answered, however the link ends.
        drop(writer.shutdown().await);
        Ok(answer)
    }
}

/// The time after which a node looks whether it is its turn to dial back.
const TURN: Duration = Duration::from_millis(5);
