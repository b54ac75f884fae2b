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

use super::MAX_HANDSHAKE_FRAME_BYTES;
use super::dial::dial;
use super::hello::read_frame;
use crate::address::{Address, Uid, UniqueAddress};
use crate::association::control::{ControlPdu, Refusal};
use crate::frame::{self, ClusterFrame, FrameFault};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::peer::input::{LinkWriter, check_names};
use crate::node::secrets::LinkSecrets;
use crate::secret::ProofPdu;
use crate::transport::{Link, LinkError, LinkErrorKind, Privacy, classify};
use crate::wire::FrameDecoder;

/// The outcome of dialling an address for an identity check.
enum ProbeResult {
    Node(UniqueAddress),
    Refusal(Refusal),
    /// The connection was accepted but not answered, as happens when the operating system accepts
    /// connections for a paused process.
    NoAnswer,
    Failure(LinkError),
}

/// The kind of claim that a dialler makes to the address of a known incarnation.
#[derive(Clone, Copy)]
enum Claim {
    /// The known incarnation is a member or has a link.
    Restart,
    /// The dialler has presented no certificate, and the known incarnation is a member.
    UnauthenticatedRestart,
    /// The dialler has presented no certificate, and the address belonged to a former member.
    /// Messages to the former member are queued for the next incarnation at the address.
    UnauthenticatedSuccessor,
    /// The dialler and the known incarnation were seen running at the same time.
    Concurrent,
}

/// The reason why a dialler's claimed identity is rejected.
#[derive(Clone, Copy)]
pub(super) enum IdentityConflict {
    /// Another node has the dialler's UID.
    UidTaken,
    /// Another incarnation has the dialler's address, as far as this node can tell.
    AddressTaken,
    /// Another incarnation answers at the address, or has answered there before and is paused.
    OtherNodeAnswers,
    /// The dialler must answer at the address in order to replace the known incarnation, but no
    /// node answers.
    NoAnswer,
}

impl IdentityConflict {
    pub(super) fn refusal(self) -> Refusal {
        if matches!(self, Self::UidTaken) { Refusal::UidTaken } else { Refusal::StaleIncarnation }
    }
}

impl Core {
    /// Checks the identity that a dialler claims, and returns the reason if the claim is rejected.
    ///
    /// `has_certificate` is whether the dialler has presented a certificate.
    pub(super) async fn check_identity(
        &self,
        dialler: &UniqueAddress,
        has_certificate: bool,
    ) -> Option<IdentityConflict> {
        if let Some(holder) = self.uid_holder(dialler) {
            if self.answers(dialler).await == Some(true) && self.release_uid(&holder).await {
                return None;
            }
            self.log_uid_taken(&holder, dialler);
            return Some(IdentityConflict::UidTaken);
        }
        let address = dialler.address();
        let last_uid =
            || self.peers.view(address, |peer| peer.view().peer.as_ref().map(|node| node.uid()));
        let known = self.linked_uid(address).or_else(|| last_uid().flatten())?;
        let known =
            Some(UniqueAddress::new(address.clone(), known)).filter(|known| known != dialler)?;
        let is_unauthenticated =
            !has_certificate && self.privacy(address.scheme()) == Some(Privacy::Encrypted);
        self.check_replacement(dialler, &known, is_unauthenticated).await
    }

    /// Decides whether a dialler may replace the known incarnation at its address, and returns the
    /// reason if not.
    async fn check_replacement(
        &self,
        dialler: &UniqueAddress,
        known: &UniqueAddress,
        is_unauthenticated: bool,
    ) -> Option<IdentityConflict> {
        let address = dialler.address();
        let claim = self.classify_claim(dialler, known, is_unauthenticated)?;
        if address.is_nowhere() {
            // A restarted client has a new address, so this dialler cannot be a restart.
            return Some(IdentityConflict::AddressTaken);
        }
        let result = self.dial_back_when_free(known).await;
        let is_linked = self.linked_uid(address) == Some(known.uid());
        match (result, claim) {
            (Some(ProbeResult::Node(node)), _) if node == *dialler => None,
            (Some(ProbeResult::Node(node)), _) => {
                if node == *known {
                    self.peers.view(address, |peer| {
                        peer.view().identity.conflicting_uid = Some(dialler.uid())
                    });
                }
                Some(IdentityConflict::OtherNodeAnswers)
            }
            (Some(ProbeResult::NoAnswer), Claim::Concurrent) => {
                Some(IdentityConflict::OtherNodeAnswers)
            }
            // If the known process had exited, its operating system would also have closed the
            // link.
            (Some(ProbeResult::NoAnswer), Claim::Restart | Claim::UnauthenticatedSuccessor) => {
                is_linked.then_some(IdentityConflict::AddressTaken)
            }
            (Some(_), Claim::Restart) => None,
            (Some(_), _) => Some(IdentityConflict::NoAnswer),
            // Without this exception, two nodes that rejoin at the same time would wait for each
            // other forever.
            (None, Claim::Restart) if !is_linked || self.peers.is_checking_identity(address) => {
                None
            }
            (None, _) => Some(IdentityConflict::AddressTaken),
        }
    }

    /// Classifies a dialler's claim to the address of the known incarnation. Returns `None` if the
    /// claim needs no verification.
    fn classify_claim(
        &self,
        dialler: &UniqueAddress,
        known: &UniqueAddress,
        is_unauthenticated: bool,
    ) -> Option<Claim> {
        let is_member = self.gossip.is_member(known);
        let peer = self.peers.get(dialler.address())?;
        let view = peer.view();
        if view.identity.conflicting_uid == Some(dialler.uid()) {
            Some(Claim::Concurrent)
        } else if is_unauthenticated && is_member {
            Some(Claim::UnauthenticatedRestart)
        } else if is_unauthenticated && view.identity.has_had_member {
            Some(Claim::UnauthenticatedSuccessor)
        } else {
            (is_member || view.link.linked == Some(known.uid())).then_some(Claim::Restart)
        }
    }

    /// Returns the UID of the incarnation at an address that has a link to this node, even if the
    /// link is still in its handshake.
    pub(super) fn linked_uid(&self, address: &Address) -> Option<Uid> {
        self.peers.view(address, |peer| peer.view().link.linked).flatten()
    }

    /// Dials a node back, first waiting if the same address or too many other addresses are being
    /// checked. Returns `None` if the wait times out.
    async fn dial_back_when_free(&self, node: &UniqueAddress) -> Option<ProbeResult> {
        let deadline = Instant::now() + self.probe_timeout();
        loop {
            let result = self.dial_back(node).await;
            if result.is_some() || Instant::now() >= deadline {
                return result;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn probe_timeout(&self) -> Duration {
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
            tracing::warn!(
                %holder,
                held_back,
                "releasing the UID of a node that cannot be dialled, because another node has the \
                 same UID"
            );
        }
        self.peers.release_uid(holder);
        true
    }

    /// Logs that a node was refused because `holder` has the same UID.
    pub(super) fn log_uid_taken(&self, holder: &UniqueAddress, refused: &UniqueAddress) {
        if let Some(held_back) = self.log.admit_once(format!("uid {holder} {refused}")) {
            tracing::error!(%refused, %holder, held_back, "two live nodes have the same UID");
        }
    }

    /// Returns the incarnation at an address with which this node has an active link, if any.
    pub(crate) fn live_incarnation(&self, address: &Address) -> Option<UniqueAddress> {
        let peer = self.peers.get(address)?;
        let view = peer.view();
        view.peer.clone().filter(|_| view.link.up_since.is_some())
    }

    /// Returns whether a node has answered at its own address, or needs no such verification.
    ///
    /// No verification is needed if this node dials the address without encryption, because an
    /// answer would prove nothing. A node that may not be dialled at all counts as unverified.
    pub(crate) fn is_address_verified(&self, node: &UniqueAddress) -> bool {
        let address = node.address();
        let needs_check = self.transports.get(address.scheme()).is_some_and(|transport| {
            match transport.privacy() {
                Privacy::Encrypted => true,
                Privacy::Plaintext => !self.plaintext.allows(&**transport, address.host()),
                Privacy::Local => false,
            }
        });
        !needs_check || self.was_dialled(node)
    }

    /// Returns whether `node` has answered a dial from this node to its address.
    pub(crate) fn was_dialled(&self, node: &UniqueAddress) -> bool {
        let has_answered =
            |peer: &Peer| peer.view().identity.dial_answered_by.as_ref() == Some(node);
        self.peers.view(node.address(), has_answered) == Some(true)
    }

    /// Returns a description of another node that answers at this node's address, even if only
    /// peers can reach the other node.
    ///
    /// The absence of an answer proves nothing, because in many networks a node cannot reach its
    /// own advertised address.
    pub(crate) async fn other_at_own_address(&self) -> Option<String> {
        let own_address = self.address();
        let take_self_dial =
            || self.peers.view(own_address, |peer| take(&mut peer.view().identity.is_this_node));
        // Clear a flag that an abandoned dial may have left.
        take_self_dial();
        let is_other = match self.probe(own_address).await {
            ProbeResult::Refusal(Refusal::OwnAddress) => take_self_dial() == Some(false),
            ProbeResult::Refusal(Refusal::WrongTarget { address }) => {
                return Some(address.to_string());
            }
            ProbeResult::Refusal(Refusal::System { system }) => {
                return Some(format!("a node of the system `{system}`"));
            }
            _ => self.peers.remote().iter().any(|peer| {
                let view = peer.view();
                let is_recent =
                    |seen_at| now() < seen_at + self.settings.association.handshake_timeout;
                view.link.up_since.is_none()
                    && view.identity.address_conflict_at.is_some_and(is_recent)
            }),
        };
        is_other.then(|| "another node with the same address".to_owned())
    }

    /// Returns whether `node` itself answers at its address. Returns `None` if the same address or
    /// too many other addresses are already being checked.
    async fn answers(&self, node: &UniqueAddress) -> Option<bool> {
        self.verify_address(node).await.map(|answered| answered.is_ok())
    }

    /// Checks whether `node` answers at its address like `answers`, but returns the error on
    /// failure.
    pub(crate) async fn verify_address(
        &self,
        node: &UniqueAddress,
    ) -> Option<Result<(), LinkError>> {
        Some(match self.dial_back(node).await? {
            ProbeResult::Node(answered) if answered == *node => Ok(()),
            ProbeResult::Node(other) => Err(LinkError::new(
                LinkErrorKind::Other,
                format!("{other} answers at that address"),
            )),
            ProbeResult::Refusal(refusal) => {
                Err(refusal.error(refusal.to_string()).context("the peer refused the handshake"))
            }
            ProbeResult::NoAnswer => Err(self.no_answer()),
            ProbeResult::Failure(error) => Err(error),
        })
    }

    /// Dials the address of `node` like `answers`, but returns the full outcome.
    async fn dial_back(&self, node: &UniqueAddress) -> Option<ProbeResult> {
        let _guard = self.peers.begin_identity_check(node.address())?;
        let result = self.probe(node.address()).await;
        if matches!(&result, ProbeResult::Node(answered) if answered == node) {
            self.peers.view(node.address(), |peer| {
                peer.view().identity.dial_answered_by = Some(node.clone())
            });
        }
        Some(result)
    }

    pub(super) fn no_answer(&self) -> LinkError {
        let message = format!("no answer within {:?}", self.probe_timeout());
        LinkError::new(LinkErrorKind::Timeout, message)
    }

    /// Dials an address only to identify the node that listens there.
    async fn probe(&self, address: &Address) -> ProbeResult {
        let limit = self.probe_timeout();
        let deadline = Instant::now() + limit;
        match timeout_at(deadline, dial(self, address, limit)).await {
            Ok(Ok(link)) => match timeout_at(deadline, self.identify_peer(link, address)).await {
                Ok(result) => result.unwrap_or_else(ProbeResult::Failure),
                Err(_) => ProbeResult::NoAnswer,
            },
            Ok(Err(error)) => ProbeResult::Failure(error.into()),
            Err(_) => ProbeResult::Failure(self.no_answer()),
        }
    }

    pub(super) async fn send_hello(
        &self,
        address: &Address,
        secrets: LinkSecrets<'_>,
        writer: &mut LinkWriter,
    ) -> Result<(), LinkError> {
        let hello = self.identity().hello(address.clone(), None);
        let mut out = Vec::new();
        frame::encode_hello(&hello, frame::versions(!secrets.is_empty()), &mut out)?;
        writer.write_all(&out).await.map_err(|error| classify(&error))?;
        writer.flush().await.map_err(|error| classify(&error))
    }

    async fn identify_peer(&self, link: Link, address: &Address) -> Result<ProbeResult, LinkError> {
        let names = link.peer_names().cloned();
        let secrets = self.offered_secrets(address, names.as_ref(), link.is_local());
        let (mut reader, mut writer) = link.split();
        self.send_hello(address, secrets, &mut writer).await?;
        let mut decoder = FrameDecoder::new(MAX_HANDSHAKE_FRAME_BYTES);
        let answer = read_frame(&mut reader, &mut decoder, |frame| match frame {
            ClusterFrame::Control(ControlPdu::Welcome(welcome)) => {
                Ok(ProbeResult::Node(welcome.from))
            }
            ClusterFrame::Control(ControlPdu::Refuse(refusal)) => Ok(ProbeResult::Refusal(refusal)),
            ClusterFrame::Proof(ProofPdu::Challenge { from, .. }) => Ok(ProbeResult::Node(from)),
            _ => Err(FrameFault::OutOfTurn.into()),
        });
        let answer = answer.await?;
        if let ProbeResult::Node(node) = &answer {
            check_names(names.as_ref(), node.address())
                .map_err(|refusal| refusal.error(refusal.to_string()))?;
        }
        // The node has already answered, so an error while closing does not matter.
        drop(writer.shutdown().await);
        Ok(answer)
    }
}

/// The interval at which a waiting dial-back polls for a free slot.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
