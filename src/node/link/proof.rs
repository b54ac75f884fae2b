//! Challenge-response authentication with a [shared secret](crate::SharedSecret).
//!
//! The exchange follows the `Hello`. This module implements both the acceptor's side and the
//! dialler's side.

use std::sync::atomic::Ordering;

use tokio::io::AsyncWriteExt;

use super::hello::{HelloError, read_frame};
use super::{LinkContext, LinkControl};
use crate::address::{Address, UniqueAddress};
use crate::association::control::{Hello, Refusal};
use crate::deterministic::fill_random;
use crate::frame::{self, ClusterFrame, FrameFault};
use crate::node::core::Core;
use crate::node::peer::input::{LinkReader, LinkWriter, SecretProof};
use crate::secret::{Greeting, Number, ProofPdu, Side, VERSION_WITH_PROOFS};
use crate::wire::{FrameDecoder, HelloPrefix};

/// Runs the acceptor's side of the exchange: challenges the dialler, verifies the dialler's proof,
/// and sends this node's own proof.
pub(super) async fn exchange(
    core: &Core,
    versions: HelloPrefix,
    hello: &Hello,
    reader: &mut LinkReader,
    writer: &mut LinkWriter,
    decoder: &mut FrameDecoder,
) -> Result<Result<SecretProof, Refusal>, HelloError> {
    let Some(secret) = &core.secret else { return Ok(Ok(SecretProof::Absent)) };
    let refuse =
        |refusal, secret_check| if secret.is_optional { Ok(secret_check) } else { Err(refusal) };
    if versions.max_version < VERSION_WITH_PROOFS {
        return Ok(refuse(Refusal::NoSecret, SecretProof::Absent));
    }
    let acceptor = core.local();
    let own_nonce = random_nonce()?;
    write_proof(&ProofPdu::Challenge { from: acceptor.clone(), number: own_nonce }, writer).await?;
    let answer = read_frame(reader, decoder, |frame| match frame {
        ClusterFrame::Proof(ProofPdu::Answer { number: nonce, codes }) => Ok((nonce, codes)),
        _ => Err(FrameFault::OutOfTurn.into()),
    });
    let (nonce, codes) = answer.await?;
    let versions = (versions.min_version, versions.max_version);
    let dialler = hello.from.clone();
    let nonces = (own_nonce, nonce);
    let greeting = Greeting { dialler, acceptor, versions, numbers: nonces };
    let Some(known) = secret.proved(Side::Dialler, &greeting, &codes) else {
        return Ok(refuse(Refusal::OtherSecret, SecretProof::Mismatch));
    };
    for code in known.codes(Side::Acceptor, &greeting) {
        write_proof(&ProofPdu::Proof { code }, writer).await?;
    }
    Ok(Ok(SecretProof::Verified(greeting.dialler)))
}

pub(super) async fn write_proof(pdu: &ProofPdu, writer: &mut LinkWriter) -> Result<(), HelloError> {
    let mut out = Vec::new();
    frame::encode_proof(pdu, &mut out)?;
    writer.write_all(&out).await?;
    Ok(writer.flush().await?)
}

/// The dialler's side of the exchange.
#[derive(Default)]
pub(super) struct DiallerExchange(Option<Greeting>);

impl DiallerExchange {
    /// Handles a PDU from the acceptor: answers a challenge, or verifies a proof and records the
    /// authenticated peer on the link.
    pub(super) fn handle_pdu(
        &mut self,
        context: &LinkContext,
        pdu: ProofPdu,
    ) -> Result<(), FrameFault> {
        let LinkContext { core, peer, shared, .. } = context;
        let secret = core.secret.as_ref().filter(|_| context.is_dialled);
        let secret = secret.ok_or(FrameFault::OutOfTurn)?;
        match (pdu, &self.0) {
            (ProofPdu::Challenge { from, number: nonce }, None) => {
                let (greeting, pdu) = answer_challenge(core, &peer.address, from, nonce)?;
                frame::encode_proof(&pdu, &mut shared.control.lock())?;
                shared.cork.wake();
                shared.has_secret.store(true, Ordering::Release);
                self.0 = Some(greeting);
                Ok(())
            }
            (ProofPdu::Proof { code }, Some(greeting)) => {
                if secret.proved(Side::Acceptor, greeting, &[code]).is_some() {
                    shared.authenticated_peer.get_or_init(|| greeting.acceptor.clone());
                }
                Ok(())
            }
            _ => Err(FrameFault::OutOfTurn),
        }
    }
}

/// Computes the answer to the challenge of the node that accepted a dial to `dialled`.
pub(super) fn answer_challenge(
    core: &Core,
    dialled: &Address,
    acceptor: UniqueAddress,
    peer_nonce: Number,
) -> Result<(Greeting, ProofPdu), FrameFault> {
    // Answer only if the acceptor names the dialled address, so that the proof is useless to any
    // other node.
    let (Some(secret), true, Ok(own_nonce)) =
        (&core.secret, acceptor.address() == dialled, random_nonce())
    else {
        return Err(FrameFault::OutOfTurn);
    };
    let versions = frame::versions(true);
    let versions = (versions.min_version, versions.max_version);
    let greeting =
        Greeting { dialler: core.local(), acceptor, versions, numbers: (peer_nonce, own_nonce) };
    let codes = secret.codes(Side::Dialler, &greeting);
    Ok((greeting, ProofPdu::Answer { number: own_nonce, codes }))
}

impl LinkControl {
    /// Records the result of the exchange with an inbound dialler.
    pub(super) fn record_secret_check(&self, secret_check: SecretProof) {
        self.has_secret.store(secret_check != SecretProof::Absent, Ordering::Release);
        if let SecretProof::Verified(peer) = secret_check {
            self.authenticated_peer.get_or_init(|| peer);
        }
    }

    /// Returns whether both nodes have a secret, but the secrets differ.
    pub(super) fn has_other_secret(&self) -> bool {
        self.has_secret.load(Ordering::Acquire) && self.authenticated_peer.get().is_none()
    }

    /// Refuses the accepting node if a secret is required and the node has not proved that it knows
    /// the secret.
    pub(super) fn check_proof(&self, core: &Core, from: &UniqueAddress) -> Result<(), Refusal> {
        let is_required = core.secret.as_ref().is_some_and(|secret| !secret.is_optional);
        if is_required && self.authenticated_peer.get() != Some(from) {
            let has_other = self.has_secret.load(Ordering::Acquire);
            return Err(if has_other { Refusal::OtherSecret } else { Refusal::NoSecret });
        }
        Ok(())
    }
}

fn random_nonce() -> std::io::Result<Number> {
    let mut nonce = Number::default();
    fill_random(&mut nonce)?;
    Ok(nonce)
}
