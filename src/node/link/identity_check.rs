//! Peer identity checks: verifies a node that claims the UID or address of another live node, or
//! that asks to become a member.
//!
//! Any admitted peer can make these claims. To resolve a conflict, this node dials the claimed
//! address and trusts the node that answers. Over TLS, answering requires a certificate for the
//! address. A client cannot be dialled, so a client never keeps a UID against another node, and
//! keeps its address only while its link exists.
//!
//! If no node answers, the newer incarnation is treated as a restart, except in these cases:
//!
//! - The older incarnation is only paused.
//! - The two incarnations were seen running at the same time.
//! - The newer incarnation has presented no certificate, at an address where a member had to
//!   present one.

use std::mem::take;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};

use super::HANDSHAKE_LIMIT;
use super::dial::dial;
use super::hello::read_frame;
use crate::address::{Address, Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Refusal};
use crate::frame::{self, ClusterFrame, FrameFault};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::peer::input::{LinkWriter, check_names};
use crate::secret::ProofPdu;
use crate::transport::{Link, LinkError, LinkErrorKind, Privacy, classify};
use crate::wire::FrameDecoder;

/// The outcome of dialling an address for an identity check.
enum Heard {
    Node(UniqueAddress),
    Refusal(Refusal),
    /// The connection was accepted but not answered, as happens when the operating system accepts
    /// connections for a paused process.
    Nothing,
    Failure(LinkError),
}

/// The kind of claim that a dialler makes to the address of a known incarnation.
#[derive(Clone, Copy)]
enum Claim {
    /// The known incarnation is a member or has a link.
    Restart,
    /// The dialler has presented no certificate, and the known incarnation is a member.
    UnprovenRestart,
    /// The dialler has presented no certificate, and the address belonged to a former member.
    /// Messages to the former member are queued for the next incarnation at the address.
    UnprovenHeir,
    /// The dialler and the known incarnation were seen running at the same time.
    Rival,
}

/// The reason why a dialler's claimed identity is rejected.
#[derive(Clone, Copy)]
pub(super) enum Doubt {
    /// Another node has the dialler's UID.
    Uid,
    /// Another incarnation has the dialler's address, as far as this node can tell.
    Taken,
    /// Another incarnation answers at the address, or has answered there before and is paused.
    AnotherAnswers,
    /// The dialler must answer at the address in order to replace the known incarnation, but no
    /// node answers.
    NobodyAnswers,
}

impl Doubt {
    pub(super) fn refusal(self) -> Refusal {
        if matches!(self, Self::Uid) { Refusal::UidTaken } else { Refusal::StaleIncarnation }
    }
}

impl Core {
    /// Checks the identity that a dialler claims, and returns the reason if the claim is rejected.
    ///
    /// `is_named` is whether the dialler has presented a certificate.
    pub(super) async fn doubt(&self, dialler: &UniqueAddress, is_named: bool) -> Option<Doubt> {
        if let Some(holder) = self.uid_holder(dialler) {
            if self.answers(dialler).await == Some(true) && self.release_uid(&holder).await {
                return None;
            }
            self.log_uid_taken(&holder, dialler);
            return Some(Doubt::Uid);
        }
        let at = dialler.address();
        let last = || self.peers.view(at, |peer| peer.view().peer.as_ref().map(|it| it.uid()));
        let known = self.linked_at(at).or_else(|| last().flatten())?;
        let known = Some(UniqueAddress::new(at.clone(), known)).filter(|it| it != dialler)?;
        let is_unproven = !is_named && self.privacy(at.scheme()) == Some(Privacy::Encrypted);
        self.weigh(dialler, &known, is_unproven).await
    }

    /// Decides whether a dialler may replace the known incarnation at its address, and returns the
    /// reason if not.
    async fn weigh(
        &self,
        dialler: &UniqueAddress,
        known: &UniqueAddress,
        is_unproven: bool,
    ) -> Option<Doubt> {
        let at = dialler.address();
        let claim = self.claim(dialler, known, is_unproven)?;
        if at.is_nowhere() {
            // A restarted client has a new address, so this dialler cannot be a restart.
            return Some(Doubt::Taken);
        }
        let heard = self.dial_back_in_turn(known).await;
        let is_linked = self.linked_at(at) == Some(known.uid());
        match (heard, claim) {
            (Some(Heard::Node(node)), _) if node == *dialler => None,
            (Some(Heard::Node(node)), _) => {
                if node == *known {
                    self.peers.view(at, |peer| peer.view().rival = Some(dialler.uid()));
                }
                Some(Doubt::AnotherAnswers)
            }
            (Some(Heard::Nothing), Claim::Rival) => Some(Doubt::AnotherAnswers),
            // If the known process had exited, its operating system would also have closed the
            // link.
            (Some(Heard::Nothing), Claim::Restart | Claim::UnprovenHeir) => {
                is_linked.then_some(Doubt::Taken)
            }
            (Some(_), Claim::Restart) => None,
            (Some(_), _) => Some(Doubt::NobodyAnswers),
            // Without this exception, two nodes that rejoin at the same time would wait for each
            // other forever.
            (None, Claim::Restart) if !is_linked || self.peers.is_called_back(at) => None,
            (None, _) => Some(Doubt::Taken),
        }
    }

    /// Classifies a dialler's claim to the address of the known incarnation. Returns `None` if the
    /// claim needs no verification.
    fn claim(
        &self,
        dialler: &UniqueAddress,
        known: &UniqueAddress,
        is_unproven: bool,
    ) -> Option<Claim> {
        let is_member = self.gossip.is_member(known);
        let peer = self.peers.get(dialler.address())?;
        let view = peer.view();
        if view.rival == Some(dialler.uid()) {
            Some(Claim::Rival)
        } else if is_unproven && is_member {
            Some(Claim::UnprovenRestart)
        } else if is_unproven && view.has_had_member {
            Some(Claim::UnprovenHeir)
        } else {
            (is_member || view.linked == Some(known.uid())).then_some(Claim::Restart)
        }
    }

    /// Returns the UID of the incarnation at an address that has a link to this node, even if the
    /// link is still in its handshake.
    pub(super) fn linked_at(&self, at: &Address) -> Option<Uid> {
        self.peers.view(at, |peer| peer.view().linked).flatten()
    }

    /// Dials a node back, first waiting if the same address or too many other addresses are being
    /// checked. Returns `None` if the wait times out.
    async fn dial_back_in_turn(&self, node: &UniqueAddress) -> Option<Heard> {
        let given_up = Instant::now() + self.time_to_answer();
        loop {
            let heard = self.dial_back(node).await;
            if heard.is_some() || Instant::now() >= given_up {
                return heard;
            }
            tokio::time::sleep(TURN).await;
        }
    }

    pub(super) fn time_to_answer(&self) -> Duration {
        self.settings.association.handshake_timeout / 4
    }

    /// Returns the other live node that has the same UID as `node`, if any.
    pub(super) fn uid_holder(&self, node: &UniqueAddress) -> Option<UniqueAddress> {
        if node.uid() == self.local().uid() {
            return Some(self.local());
        }
        self.peers.holder_of(node.uid()).filter(|holder| holder != node)
    }

    /// Releases a UID for a node that has answered with the UID at another address, unless `holder`
    /// also answers. Returns whether the UID was released.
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

    /// Logs that a node was refused because `holder` has the same UID.
    pub(super) fn log_uid_taken(&self, holder: &UniqueAddress, refused: &UniqueAddress) {
        if let Some(held_back) = self.log.admit_once(format!("uid {holder} {refused}")) {
            tracing::error!(%refused, %holder, held_back, "two live nodes have the same uid");
        }
    }

    /// Returns the incarnation at an address with which this node has an active link, if any.
    pub(crate) fn live_incarnation(&self, at: &Address) -> Option<UniqueAddress> {
        let peer = self.peers.get(at)?;
        let view = peer.view();
        view.peer.clone().filter(|_| view.up_since.is_some())
    }

    /// Returns whether a node has answered at its own address, or needs no such verification.
    ///
    /// No verification is needed if this node dials the address without encryption, because an
    /// answer would prove nothing. A node that may not be dialled at all counts as unverified.
    pub(crate) fn has_answered(&self, node: &UniqueAddress) -> bool {
        let at = node.address();
        let has_to_answer = self.transports.get(at.scheme()).is_some_and(|it| match it.privacy() {
            Privacy::Encrypted => true,
            Privacy::Plaintext => !self.plaintext.allows(&**it, at.host()),
            Privacy::Local => false,
        });
        !has_to_answer || self.was_dialled(node)
    }

    /// Returns whether `node` has answered a dial from this node to its address.
    pub(crate) fn was_dialled(&self, node: &UniqueAddress) -> bool {
        let has_answered = |peer: &Peer| peer.view().answered.as_ref() == Some(node);
        self.peers.view(node.address(), has_answered) == Some(true)
    }

    /// Returns a description of another node that answers at this node's address, even if only
    /// peers can reach the other node.
    ///
    /// The absence of an answer proves nothing, because in many networks a node cannot reach its
    /// own advertised address.
    pub(crate) async fn other_at_own_address(&self) -> Option<String> {
        let own = self.address();
        let is_this_node = || self.peers.view(own, |it| take(&mut it.view().is_this_node));
        // Clear a flag that an abandoned dial may have left.
        is_this_node();
        let is_other = match self.greet(own).await {
            Heard::Refusal(Refusal::OwnAddress) => is_this_node() == Some(false),
            Heard::Refusal(Refusal::WrongTarget { address }) => return Some(address.to_string()),
            Heard::Refusal(Refusal::System { system }) => {
                return Some(format!("a node of the system `{system}`"));
            }
            _ => self.peers.remote().iter().any(|peer| {
                let view = peer.view();
                let is_recent = |at| now() < at + self.settings.association.handshake_timeout;
                view.up_since.is_none() && view.knows_other_at.is_some_and(is_recent)
            }),
        };
        is_other.then(|| "another node with the same address".to_owned())
    }

    /// Returns whether `node` itself answers at its address. Returns `None` if the same address or
    /// too many other addresses are already being checked.
    async fn answers(&self, node: &UniqueAddress) -> Option<bool> {
        self.call_back(node).await.map(|answered| answered.is_ok())
    }

    /// Checks whether `node` answers at its address like `answers`, but returns the error on
    /// failure.
    pub(crate) async fn call_back(&self, node: &UniqueAddress) -> Option<Result<(), LinkError>> {
        Some(match self.dial_back(node).await? {
            Heard::Node(answered) if answered == *node => Ok(()),
            Heard::Node(other) => {
                Err(LinkError::new(LinkErrorKind::Other, format!("{other} answers there")))
            }
            Heard::Refusal(refusal) => {
                Err(refusal.error(refusal.to_string()).context("it refuses"))
            }
            Heard::Nothing => Err(self.no_answer()),
            Heard::Failure(error) => Err(error),
        })
    }

    /// Dials the address of `node` like `answers`, but returns the full outcome.
    async fn dial_back(&self, node: &UniqueAddress) -> Option<Heard> {
        let _begun = self.peers.call_back(node.address())?;
        let heard = self.greet(node.address()).await;
        if matches!(&heard, Heard::Node(answered) if answered == node) {
            self.peers.view(node.address(), |peer| peer.view().answered = Some(node.clone()));
        }
        Some(heard)
    }

    pub(super) fn no_answer(&self) -> LinkError {
        let message = format!("no answer within {:?}", self.time_to_answer());
        LinkError::new(LinkErrorKind::Timeout, message)
    }

    /// Dials an address only to identify the node that listens there.
    async fn greet(&self, at: &Address) -> Heard {
        let limit = self.time_to_answer();
        let end = Instant::now() + limit;
        match timeout_at(end, dial(self, at, limit)).await {
            Ok(Ok(link)) => match timeout_at(end, self.ask_who(link, at)).await {
                Ok(heard) => heard.unwrap_or_else(Heard::Failure),
                Err(_) => Heard::Nothing,
            },
            Ok(Err(error)) => Heard::Failure(error.into()),
            Err(_) => Heard::Failure(self.no_answer()),
        }
    }

    pub(super) async fn say_hello(
        &self,
        at: &Address,
        writer: &mut LinkWriter,
    ) -> Result<(), LinkError> {
        let (hello, mut out) = (self.identity().hello(at.clone(), None), Vec::new());
        frame::encode_hello(&hello, frame::versions(self.secret.is_some()), &mut out)?;
        writer.write_all(&out).await.map_err(|error| classify(&error))?;
        writer.flush().await.map_err(|error| classify(&error))
    }

    async fn ask_who(&self, link: Link, at: &Address) -> Result<Heard, LinkError> {
        let names = link.peer_names().cloned();
        let (mut reader, mut writer) = link.split();
        self.say_hello(at, &mut writer).await?;
        let mut decoder = FrameDecoder::new(HANDSHAKE_LIMIT);
        let answer = read_frame(&mut reader, &mut decoder, |frame| match frame {
            ClusterFrame::Control(ControlPdu::Welcome(welcome)) => Ok(Heard::Node(welcome.from)),
            ClusterFrame::Control(ControlPdu::Refuse(why)) => Ok(Heard::Refusal(why)),
            ClusterFrame::Proof(ProofPdu::Challenge { from, .. }) => Ok(Heard::Node(from)),
            _ => Err(FrameFault::OutOfTurn.into()),
        });
        let answer = answer.await?;
        if let Heard::Node(node) = &answer {
            check_names(names.as_ref(), node.address())
                .map_err(|refusal| refusal.error(refusal.to_string()))?;
        }
        // The node has already answered, so an error while closing does not matter.
        drop(writer.shutdown().await);
        Ok(answer)
    }
}

/// The interval at which a waiting dial-back polls for a free slot.
const TURN: Duration = Duration::from_millis(5);
