//! Driver inputs: the events and commands that links, the cluster and node shutdown send to an
//! association's driver.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::LinkId;
use crate::association::control::{ControlPdu, Hello, Identity, Refusal};
use crate::association::quarantine::FenceCause;
use crate::diagnostic::Code;
use crate::node::admission::ConnectionSlot;
use crate::node::peer::Peer;
use crate::node::secrets::ProvedSocket;
use crate::transport::{
    Link, LinkError, LinkErrorKind, PeerNames, TransportError, missing_transport_hint,
};
use crate::wire::FrameDecoder;

/// An event or command for an association's driver.
#[derive(Debug)]
pub(crate) enum Input {
    /// The peer dialed this node and sent a `Hello`. The `Peer` reference prevents eviction until
    /// the link keeps the peer in use. The link is boxed, because even an idle peer's channel has
    /// space for 32 inputs.
    Accepted(Box<AcceptedLink>, Arc<Peer>),
    /// A dial has succeeded or failed.
    Dialled { link: LinkId, result: Result<Link, DialError> },
    /// A link received a control PDU. `done` is dropped once the PDU has been handled.
    Control { link: LinkId, pdu: ControlPdu, done: oneshot::Sender<()> },
    /// A link has ended, either because of a fault or because the peer closed the link.
    Lost { link: LinkId, error: LinkError, is_fault: bool },
    /// Quarantines an incarnation. `done` is dropped once the quarantine is in effect.
    Quarantine { uid: Uid, cause: FenceCause, done: oneshot::Sender<()> },
    /// This node is about to rejoin as a new incarnation, and must first exchange acknowledgements
    /// with the peer.
    ExchangeAcks,
    /// This node has a new identity. `done` is dropped once all links of the old identity are
    /// closed.
    Rejoin { identity: Identity, done: oneshot::Sender<()> },
    /// The peer may be reachable again, so the driver should skip the remaining backoff and dial
    /// now.
    RedialNow,
    /// The link has written all queued frames.
    Flushed { link: LinkId },
    /// This node is stopping.
    Stop,
}

/// The reading half of a link.
pub(crate) type LinkReader = Box<dyn AsyncRead + Send + Unpin>;

/// The writing half of a link.
pub(crate) type LinkWriter = Box<dyn AsyncWrite + Send + Unpin>;

/// A link that has not been activated yet.
pub(crate) struct NewLink {
    pub(crate) reader: LinkReader,
    pub(crate) writer: LinkWriter,
    /// The second stream, if the link has one.
    pub(crate) bulk: Option<(LinkReader, LinkWriter)>,
    /// The decoder, containing the bytes read so far. Accepts only short frames until the link is
    /// activated.
    pub(crate) decoder: FrameDecoder,
    /// The link's slot in the limit on concurrent handshakes. `None` for a link that this node
    /// dialed.
    pub(crate) handshake: Option<ConnectionSlot>,
    /// The peer's authenticated names. `None` if the transport does not identify peers.
    pub(crate) peer_names: Option<PeerNames>,
    /// The result of the shared secret exchange so far.
    pub(crate) secret_proof: SecretProof,
    /// The host from which the peer dialed. `None` for a link that this node dialed.
    pub(crate) remote_host: Option<String>,
    /// Whether the peer is known to be on this machine.
    pub(crate) is_local: bool,
    /// The socket address that this node's proofs name, on a dialled link.
    pub(crate) proved_socket: Option<ProvedSocket>,
}

/// The result of the shared secret exchange with an admitted dialer.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum SecretProof {
    Absent,
    /// The dialer has a different secret, and was admitted because this node's secret is optional.
    Mismatch,
    /// The dialer proved knowledge of the secret of this node's user.
    SameUser,
    /// The dialer with this address proved knowledge of the shared secret.
    Verified(UniqueAddress),
}

/// An inbound link, with its `Hello` and any bytes read after the `Hello`.
pub(crate) struct AcceptedLink {
    pub(crate) hello: Hello,
    /// The incarnation that already had a link when this link was admitted.
    pub(crate) existing_uid: Option<Uid>,
    pub(crate) link: NewLink,
}

/// The reason why a dial failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The transport reported an error.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The peer is a client, and clients cannot be dialed.
    #[error("the peer is a client, and clients cannot be dialed")]
    Client,
    /// This node has no transport for the address's scheme.
    #[error("no transport for scheme `{0}`: {how}", how = missing_transport_hint(.0))]
    UnknownScheme(String),
    /// The link would be unencrypted and open to eavesdropping and forgery, and this node's
    /// configuration forbids such links.
    #[error("{0}")]
    Plaintext(String),
    /// The dial timed out.
    #[error("dial timed out after {limit:?}{resolution}")]
    Timeout {
        /// The dial timeout.
        limit: Duration,
        /// A suffix for the message that shows how the host name resolves. Empty if the address has
        /// no host name.
        resolution: String,
    },
}

impl From<DialError> for LinkError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Transport(error) => error.into(),
            DialError::Timeout { .. } => Self::new(LinkErrorKind::Timeout, error.to_string()),
            DialError::UnknownScheme(_) => {
                Self::new(LinkErrorKind::Other, error.to_string()).with_code(Code::LinkNoTransport)
            }
            _ => Self::new(LinkErrorKind::Other, error.to_string()),
        }
    }
}

/// Refuses a peer whose certificate does not cover the peer's claimed address.
pub(crate) fn check_names(names: Option<&PeerNames>, claimed: &Address) -> Result<(), Refusal> {
    match names {
        Some(names) if !names.cover(claimed) => {
            Err(Refusal::Certificate { claimed: claimed.clone(), names: truncated_names(names) })
        }
        _ => Ok(()),
    }
}

/// Returns the names in a certificate, truncated to fit in a refusal.
pub(crate) fn truncated_names(names: &PeerNames) -> String {
    names.to_string().chars().take(MAX_NAMES_CHARS).collect()
}

impl std::fmt::Debug for AcceptedLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AcceptedLink").field("hello", &self.hello).finish_non_exhaustive()
    }
}

impl Peer {
    /// Tells the driver to flush and stop. Has no effect if the driver has already stopped.
    pub(crate) fn stop(&self) {
        self.send_input(Input::Stop);
    }

    /// Tells the driver to quarantine an incarnation that the cluster has removed. Does not wait
    /// for the quarantine to take effect.
    pub(crate) fn quarantine_removed(&self, uid: Uid) {
        let (done, _) = oneshot::channel();
        self.send_input(Input::Quarantine { uid, cause: FenceCause::Removed, done });
    }

    /// Tells the driver to exchange acknowledgements with the peer, before this node rejoins as a
    /// new incarnation.
    pub(crate) fn request_ack_exchange(&self) {
        self.send_input(Input::ExchangeAcks);
    }

    /// Passes this node's new identity to the driver, and waits until all links of the old identity
    /// are closed.
    pub(crate) async fn rejoin(&self, identity: Identity) {
        let Some(inputs) = &self.inputs else { return };
        let (done, completion) = oneshot::channel();
        if inputs.send(Input::Rejoin { identity, done }).await.is_ok() {
            // Completion is signaled by dropping the sender, so an error is the expected result.
            drop(completion.await);
        }
    }

    /// Tells the driver to skip the remaining backoff and dial now.
    ///
    /// The request is dropped if the driver's queue is full. Such a driver is active, and will
    /// redial in due course.
    pub(crate) fn redial_now(&self) {
        let Some(inputs) = &self.inputs else { return };
        if inputs.try_send(Input::RedialNow).is_err() {
            tracing::trace!(
                peer = %self.address,
                "redial request dropped; the driver's queue is full or closed"
            );
        }
    }

    /// Sends an input to the driver. If the queue is full, spawns a task that waits for capacity.
    fn send_input(&self, input: Input) {
        let Some(inputs) = self.inputs.clone() else { return };
        match inputs.try_send(input) {
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
            Err(mpsc::error::TrySendError::Full(input)) => {
                tokio::spawn(async move { drop(inputs.send(input).await) });
            }
        }
    }
}

/// The capacity of a driver's input queue. Links wait for capacity, so their inputs are never lost.
pub(crate) const INPUT_CAPACITY: usize = 256;
/// The maximum number of characters of a certificate's names that a refusal includes.
const MAX_NAMES_CHARS: usize = 500;
