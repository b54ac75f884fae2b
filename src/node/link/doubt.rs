//! Who a node is that claims the uid or the address of another live one, or wants to be a member.
//!
//! Anybody who is let in may claim all that. Right is who answers at its address when it is
//! dialled; over TLS that takes a certificate for the address. A client can be dialled nowhere, so
//! it keeps no uid from anybody, and its address as long as its link is there.
//!
//! Where nobody answers, the later one is taken for a restart; unless the earlier one only stands
//! still, the two were seen to run at the same time, or the later one has shown no certificate
//! where a member had to.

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

/// What is heard at an address that is dialled.
enum Heard {
    Node(UniqueAddress),
    Refusal(Refusal),
    /// The connection was taken, as a system does for a process that stands still.
    Nothing,
    Failure(LinkError),
}

/// How a dialler stands that wants the address of another incarnation.
#[derive(Clone, Copy)]
enum Claim {
    /// That one is a member, or has a link.
    Restart,
    /// The dialler has shown no certificate, and that one is a member.
    UnprovenRestart,
    /// The same of a member that has gone: what is told to it waits for the next one there.
    UnprovenHeir,
    /// The two were seen to run at the same time.
    Rival,
}

/// Why a dialler is not taken for who it says.
#[derive(Clone, Copy)]
pub(super) enum Doubt {
    /// Another node has its uid.
    Uid,
    /// Another incarnation has its address, as far as can be told.
    Taken,
    /// That one answers there, or has done so and stands still.
    AnotherAnswers,
    /// It has to answer there to take the place of that one, and nobody does.
    NobodyAnswers,
}

impl Doubt {
    pub(super) fn refusal(self) -> Refusal {
        if matches!(self, Self::Uid) { Refusal::UidTaken } else { Refusal::StaleIncarnation }
    }
}

impl Core {
    /// Returns why a node that has dialled this one, with a certificate or without, is not who it
    /// says, if that is so.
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

    /// Returns why a dialler does not take the place of the incarnation that is known, if so.
    async fn weigh(
        &self,
        dialler: &UniqueAddress,
        known: &UniqueAddress,
        is_unproven: bool,
    ) -> Option<Doubt> {
        let at = dialler.address();
        let claim = self.claim(dialler, known, is_unproven)?;
        if at.is_nowhere() {
            // A client that is started again has another address.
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
            // Had its process ended, its system would have ended the link too.
            (Some(Heard::Nothing), Claim::Restart | Claim::UnprovenHeir) => {
                is_linked.then_some(Doubt::Taken)
            }
            (Some(_), Claim::Restart) => None,
            (Some(_), _) => Some(Doubt::NobodyAnswers),
            // Two that have begun anew at the same time would wait for each other for ever.
            (None, Claim::Restart) if !is_linked || self.peers.is_called_back(at) => None,
            (None, _) => Some(Doubt::Taken),
        }
    }

    /// Returns what speaks against a dialler in the place of the known incarnation, if anything.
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

    /// Returns the incarnation at an address with which there is a link, be it in its handshake.
    pub(super) fn linked_at(&self, at: &Address) -> Option<Uid> {
        self.peers.view(at, |peer| peer.view().linked).flatten()
    }

    /// Dials a node back. If others want to do that, or too much else is dialled, it waits for its
    /// turn; none if that does not come.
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
    pub(super) fn log_uid_taken(&self, holder: &UniqueAddress, refused: &UniqueAddress) {
        if let Some(held_back) = self.log.admit_once(format!("uid {holder} {refused}")) {
            tracing::error!(%refused, %holder, held_back, "two live nodes have the same uid");
        }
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

    /// Says which other node answers at the address of this one, if any does, be it only to peers.
    /// That nobody answers proves nothing: many networks have no way from a node to what it
    /// advertises.
    pub(crate) async fn other_at_own_address(&self) -> Option<String> {
        let own = self.address();
        let is_this_node = || self.peers.view(own, |it| take(&mut it.view().is_this_node));
        // Of a dial that was given up.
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

    /// Returns whether it is this node that answers at its address; none if that is being found
    /// out, or too much else.
    async fn answers(&self, node: &UniqueAddress) -> Option<bool> {
        self.call_back(node).await.map(|answered| answered.is_ok())
    }

    /// The same, with what went wrong.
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

    /// The same, with all that was heard.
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

    /// Dials an address only to hear who is there.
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
        // It has answered, however the link ends.
        drop(writer.shutdown().await);
        Ok(answer)
    }
}

/// The time after which a node looks whether it is its turn to dial back.
const TURN: Duration = Duration::from_millis(5);
