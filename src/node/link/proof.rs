//! Challenge-response authentication with the node's [secrets](crate::node::secrets).
//!
//! The exchange follows the `Hello`. This module implements both the acceptor's side and the
//! dialler's side.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;

use tokio::io::AsyncWriteExt;

use super::hello::{HelloError, read_frame};
use super::{LinkContext, LinkControl};
use crate::address::{Address, Endpoint, UniqueAddress};
use crate::association::control::{Hello, Refusal};
use crate::deterministic::fill_random;
use crate::diagnostic::Code;
use crate::frame::{self, ClusterFrame, FrameFault};
use crate::node::core::Core;
use crate::node::peer::input::{LinkReader, LinkWriter, SecretProof};
use crate::node::secrets::{END_OF_SHARED, LinkSecrets, Proved, ProvedSocket, Verdict};
use crate::secret::{Greeting, Number, ProofPdu, SharedSecret, Side, VERSION_WITH_PROOFS};
use crate::transport::{Link, LinkError, LinkErrorKind, PeerNames, Privacy, is_loopback};
use crate::wire::{FrameDecoder, HelloPrefix};

/// How a link has reached this node.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    /// Whether the listener is in plaintext.
    pub(super) is_plaintext: bool,
    /// Whether the dialler is known to be on this machine.
    pub(super) is_local: bool,
    /// The socket address at which this node has accepted the link.
    pub(super) socket: SocketAddr,
}

impl Arrival {
    /// Returns whether the dialler must prove the user's secret.
    pub(super) fn needs_user_secret(self, core: &Core) -> bool {
        self.is_plaintext && core.secrets.is_user_required()
    }

    /// Returns the socket addresses that the dialler's proofs may name: the one that has accepted
    /// the link, and the advertised one, which may belong to a proxy.
    fn own_sockets(self, core: &Core) -> impl Iterator<Item = SocketAddr> + Clone {
        let advertised = core.address();
        // At the IP address of an additional endpoint, any user can bind the advertised port.
        let is_first = core.bound.first().is_some_and(|first| first.port() == self.socket.port());
        let advertised_ip = match advertised.host() {
            "localhost" => is_first.then_some(self.socket.ip()),
            host => host.parse().ok(),
        };
        let advertised = advertised_ip.map(|ip| SocketAddr::new(ip, advertised.port()));
        std::iter::once(self.socket).chain(advertised)
    }
}

/// Returns the socket address at which a listener accepts local links, for a custom transport that
/// does not report the address.
pub(super) fn assumed_socket(bound: &Endpoint) -> SocketAddr {
    let ip = bound.host().parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
    SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), bound.port())
}

/// Runs the acceptor's side of the exchange: challenges the dialler, verifies the dialler's proof,
/// and sends this node's own proof.
pub(super) async fn exchange(
    core: &Core,
    arrival: Arrival,
    versions: HelloPrefix,
    hello: &Hello,
    reader: &mut LinkReader,
    writer: &mut LinkWriter,
    decoder: &mut FrameDecoder,
) -> Result<Result<SecretProof, Refusal>, HelloError> {
    let needs_user_secret = arrival.needs_user_secret(core);
    let is_required = needs_user_secret || core.secrets.is_shared_required();
    if versions.max_version < VERSION_WITH_PROOFS {
        return Ok(if is_required { Err(Refusal::NoSecret) } else { Ok(SecretProof::Absent) });
    }
    // An open listener proves the user's secret too, so that a dialler of the same user trusts it.
    let is_local = arrival.is_local || is_loopback(hello.from.address().host());
    let secrets = core.secrets.for_link(needs_user_secret || arrival.is_plaintext && is_local);
    if secrets.is_empty() {
        return Ok(Ok(SecretProof::Absent));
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
    let own_sockets = arrival.own_sockets(core);
    let Verdict { proved, has_shared, reply } = secrets.verify(&greeting, own_sockets, &codes);
    let proof = match proved {
        Proved::Shared => SecretProof::Verified(greeting.dialler),
        Proved::Nothing if is_required => return Ok(Err(secrets.refusal(has_shared))),
        _ if has_shared && secrets.shared.is_some() => SecretProof::Mismatch,
        Proved::User => SecretProof::SameUser,
        Proved::Nothing => SecretProof::Absent,
    };
    for code in reply {
        write_proof(&ProofPdu::Proof { code }, writer).await?;
    }
    Ok(Ok(proof))
}

pub(super) async fn write_proof(pdu: &ProofPdu, writer: &mut LinkWriter) -> Result<(), HelloError> {
    let mut out = Vec::new();
    frame::encode_proof(pdu, &mut out)?;
    writer.write_all(&out).await?;
    Ok(writer.flush().await?)
}

impl Core {
    /// Returns the secrets that this node offers on a link that it has dialled to `to`.
    ///
    /// The link decides whether it is in plaintext, because a transport may reach an encrypted
    /// address through the node's additional endpoint.
    pub(super) fn offered_secrets(
        &self,
        to: &Address,
        names: Option<&PeerNames>,
        is_local: bool,
    ) -> LinkSecrets<'_> {
        self.secrets.for_link(self.is_plaintext(to, names) && (is_local || is_loopback(to.host())))
    }

    /// Returns whether the listener that `link` has reached at `to` must prove the user's secret.
    pub(super) fn must_verify_listener(&self, to: &Address, link: &Link) -> bool {
        // A node that admits only its user does not admit others by dialling them either.
        let is_in_scope = || {
            link.is_loopback()
                || is_loopback(to.host())
                || link.is_local() && self.secrets.is_user_required()
                || self.secrets.may_be_redirect(to)
        };
        self.secrets.verifies_listeners()
            && self.is_plaintext(to, link.peer_names())
            && is_in_scope()
    }

    /// Returns the socket address that this node's proofs name on a link that it has dialled to
    /// `to`. The proofs are then useless to a process that forwards them elsewhere.
    pub(super) fn proved_socket(&self, to: &Address, link: &Link) -> Option<ProvedSocket> {
        // A program's own transport may choose a proxy. The command's transport dials another port
        // only because the listener there has claimed to be `to`.
        let address = link.listener_socket().filter(|socket| {
            self.secrets.always_verifies()
                || self.secrets.verifies_listeners() && socket.port() == to.port()
        })?;
        Some(ProvedSocket { address, is_rerouted: link.is_rerouted() })
    }

    fn is_plaintext(&self, to: &Address, names: Option<&PeerNames>) -> bool {
        names.is_none() && self.privacy(to.scheme()) != Some(Privacy::Local)
    }

    /// Returns whether a refusal of credentials by `to` may be due to the user's secret.
    pub(crate) fn may_need_user_secret(&self, to: &Address) -> bool {
        self.privacy(to.scheme()) == Some(Privacy::Plaintext) && is_loopback(to.host())
    }

    /// Returns the likely causes of a refusal of credentials by `to`, other than a wrong secret.
    pub(super) fn auth_hint(&self, to: &Address) -> Option<String> {
        if self.may_need_user_secret(to) { self.secrets.hint() } else { self.secrets.route_hint() }
    }

    /// Adds the likely causes to the error of a dial, if authentication has failed.
    pub(super) fn explain_dial_error(&self, to: &Address, error: LinkError) -> LinkError {
        if error.code() == Code::AuthFailed { with_hint(error, self.auth_hint(to)) } else { error }
    }
}

/// Appends a hint to the message and the summary of an error.
pub(super) fn with_hint(error: LinkError, hint: Option<String>) -> LinkError {
    let Some(hint) = hint else { return error };
    let message = format!("{}; {hint}", error.message());
    let summary = format!("{}; {hint}", error.summary());
    let detail = error.detail().map(str::to_owned);
    error.with_message(message).with_summary(summary, detail)
}

/// The dialler's side of the exchange.
#[derive(Default)]
pub(super) struct DiallerExchange(Option<Greeting>);

impl DiallerExchange {
    /// Handles a PDU from the acceptor: answers a challenge, or verifies a proof and records the
    /// result on the link.
    pub(super) fn handle_pdu(
        &mut self,
        context: &LinkContext,
        pdu: ProofPdu,
    ) -> Result<(), FrameFault> {
        let LinkContext { core, peer, shared, peer_names, is_local, .. } = context;
        if !context.is_dialled {
            return Err(FrameFault::OutOfTurn);
        }
        let secrets = core.offered_secrets(&peer.address, peer_names.as_ref(), *is_local);
        match (pdu, &self.0) {
            (ProofPdu::Challenge { from, number: nonce }, None) => {
                let socket = context.proved_socket;
                let (greeting, pdu) =
                    answer_challenge(core, secrets, &peer.address, socket, from, nonce)?;
                frame::encode_proof(&pdu, &mut shared.control.lock())?;
                shared.cork.wake();
                shared.has_secret.store(secrets.shared.is_some(), Ordering::Release);
                self.0 = Some(greeting);
                Ok(())
            }
            (ProofPdu::Proof { code }, Some(greeting)) => {
                let is_proved = |secret: &SharedSecret| {
                    secret.proved(Side::Acceptor, greeting, &[code]).is_some()
                };
                if code == END_OF_SHARED {
                    shared.has_secret.store(false, Ordering::Release);
                } else if secrets.shared.is_some_and(is_proved) {
                    shared.authenticated_peer.get_or_init(|| greeting.acceptor.clone());
                } else if secrets.user.is_some_and(is_proved) {
                    shared.is_same_user.store(true, Ordering::Release);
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
    secrets: LinkSecrets<'_>,
    dialled: &Address,
    socket: Option<ProvedSocket>,
    acceptor: UniqueAddress,
    peer_nonce: Number,
) -> Result<(Greeting, ProofPdu), FrameFault> {
    // Answer only if the acceptor names the dialled address, so that the proof is useless to any
    // other node.
    if secrets.is_empty() || acceptor.address() != dialled {
        return Err(FrameFault::OutOfTurn);
    }
    let own_nonce = random_nonce().map_err(|_| FrameFault::OutOfTurn)?;
    let versions = frame::versions(true);
    let versions = (versions.min_version, versions.max_version);
    let greeting =
        Greeting { dialler: core.local(), acceptor, versions, numbers: (peer_nonce, own_nonce) };
    let codes = secrets.answer(&greeting, socket);
    Ok((greeting, ProofPdu::Answer { number: own_nonce, codes }))
}

impl LinkControl {
    /// Records the result of the exchange with an inbound dialler.
    pub(super) fn record_secret_check(&self, secret_check: SecretProof) {
        self.has_secret.store(secret_check == SecretProof::Mismatch, Ordering::Release);
        self.is_same_user.store(secret_check == SecretProof::SameUser, Ordering::Release);
        if let SecretProof::Verified(peer) = secret_check {
            self.authenticated_peer.get_or_init(|| peer);
        }
    }

    /// Returns whether both nodes have a shared secret, but the secrets differ.
    pub(super) fn has_other_secret(&self) -> bool {
        self.has_secret.load(Ordering::Acquire) && self.authenticated_peer.get().is_none()
    }

    /// Returns whether the peer has proved that it knows the secret of this node's user.
    pub(super) fn is_same_user(&self) -> bool {
        self.is_same_user.load(Ordering::Acquire)
    }

    /// Refuses the accepting node if a shared secret is required and the node has not proved that
    /// it knows the secret.
    pub(super) fn check_proof(&self, core: &Core, from: &UniqueAddress) -> Result<(), Refusal> {
        if core.secrets.is_shared_required() && self.authenticated_peer.get() != Some(from) {
            let has_other = self.has_secret.load(Ordering::Acquire);
            return Err(if has_other { Refusal::OtherSecret } else { Refusal::NoSecret });
        }
        Ok(())
    }
}

/// Returns the error for a dialled listener that has not proved the user's secret.
pub(super) fn unverified_listener() -> LinkError {
    LinkError::new(
        LinkErrorKind::Authentication,
        "the listener has not proved that it belongs to this user; if it is meant to be another \
         user's node, a container, a port forward or an older version, use a shared secret or \
         `allow_plaintext` (`--allow-plaintext` for the command)",
    )
}

fn random_nonce() -> std::io::Result<Number> {
    let mut nonce = Number::default();
    fill_random(&mut nonce)?;
    Ok(nonce)
}
