//! The inputs of an association's driver: from links, the cluster, and the node when it stops.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, oneshot};

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::LinkId;
use crate::association::control::{ControlPdu, Hello, Identity, Refusal};
use crate::association::quarantine::FenceCause;
use crate::diagnostic::Code;
use crate::node::peer::Peer;
use crate::node::seats::Seat;
use crate::transport::{Link, LinkError, LinkErrorKind, PeerNames, TransportError, how_to_add};
use crate::wire::FrameDecoder;

/// An input of an association's driver.
#[derive(Debug)]
pub(crate) enum Input {
    /// The peer dialled this node and said Hello. It counts as in use until its link does that.
    Accepted(AcceptedLink, Arc<Peer>),
    /// A dial has ended.
    Dialled { link: LinkId, result: Result<Link, DialError> },
    /// A link brought a control PDU; `done` is dropped once it has been handled.
    Control { link: LinkId, pdu: ControlPdu, done: oneshot::Sender<()> },
    /// A link has ended: by a fault, or because the peer has closed it.
    Lost { link: LinkId, error: LinkError, is_fault: bool },
    /// The incarnation must never be talked to again; `done` is dropped once that is ensured.
    Quarantine { uid: Uid, cause: FenceCause, done: oneshot::Sender<()> },
    /// This node is about to begin anew: settle with the peer what has arrived.
    Settle,
    /// This node has another identity; `done` is dropped once no link of the old one is left.
    Renew { identity: Identity, done: oneshot::Sender<()> },
    /// The peer may be back: dial it, whatever is left of the back-off.
    RedialNow,
    /// The link has written everything that waited.
    Flushed { link: LinkId },
    /// This node stops.
    Stop,
}

/// The reading half of a link.
pub(crate) type LinkReader = Box<dyn AsyncRead + Send + Unpin>;

/// The writing half of a link.
pub(crate) type LinkWriter = Box<dyn AsyncWrite + Send + Unpin>;

/// A link that is not activated yet.
pub(crate) struct NewLink {
    pub(crate) reader: LinkReader,
    pub(crate) writer: LinkWriter,
    /// The second stream, if the link has one.
    pub(crate) bulk: Option<(LinkReader, LinkWriter)>,
    /// The decoder with what was read so far; it takes only short frames until the link is
    /// activated.
    pub(crate) decoder: FrameDecoder,
    /// The seat among the open handshakes; `None` for a link that this node dialled.
    pub(crate) handshake: Option<Seat>,
    /// Who the peer has proved to be; none if the network cannot tell.
    pub(crate) peer_names: Option<PeerNames>,
    /// What the peer has shown of a shared secret so far.
    pub(crate) shown: Shown,
    /// The host from which the peer has dialled; none for a link that this node dialled.
    pub(crate) caller: Option<String>,
    /// Whether the peer is known to be on this machine.
    pub(crate) is_local: bool,
}

/// What a dialler that is let in has shown of a shared secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Shown {
    Nothing,
    /// Another one, while that of this node is optional.
    Other,
    /// This node has proved to know it.
    Same(UniqueAddress),
}

/// A link that the peer dialled, with what was read of it behind the Hello.
pub(crate) struct AcceptedLink {
    pub(crate) hello: Hello,
    /// The incarnation that had a link when this one was let in.
    pub(crate) beside: Option<Uid>,
    pub(crate) new: NewLink,
}

/// Why a dial gave no link.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    /// The transport reported an error.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// It cannot be dialled.
    #[error("it is a client, which nobody can dial")]
    Client,
    /// No transport of this node speaks its scheme.
    #[error("no transport for scheme `{0}`: {how}", how = how_to_add(.0))]
    UnknownScheme(String),
    /// Others could read and forge what is said there, and this node may not risk that.
    #[error("{0}")]
    Plaintext(String),
    /// It took too long.
    #[error("dialling took longer than {limit:?}{way}")]
    Late {
        /// How long it may take.
        limit: Duration,
        /// Where its name leads, if it has one.
        way: String,
    },
}

impl From<DialError> for LinkError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Transport(error) => error.into(),
            DialError::Late { .. } => Self::new(LinkErrorKind::Timeout, error.to_string()),
            DialError::UnknownScheme(_) => {
                Self::new(LinkErrorKind::Other, error.to_string()).with_code(Code::LinkNoTransport)
            }
            _ => Self::new(LinkErrorKind::Other, error.to_string()),
        }
    }
}

/// Refuses a peer whose certificate does not name the address that it claims.
pub(crate) fn check_names(names: Option<&PeerNames>, claimed: &Address) -> Result<(), Refusal> {
    match names {
        Some(names) if !names.cover(claimed) => {
            Err(Refusal::Certificate { claimed: claimed.clone(), names: listed(names) })
        }
        _ => Ok(()),
    }
}

/// Returns as much of the names in a certificate as a refusal has room for.
pub(crate) fn listed(names: &PeerNames) -> String {
    names.to_string().chars().take(LONGEST_NAMES).collect()
}

impl std::fmt::Debug for AcceptedLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AcceptedLink").field("hello", &self.hello).finish_non_exhaustive()
    }
}

impl Peer {
    /// Asks the driver to flush and end; one that has ended already needs no asking.
    pub(crate) fn stop(&self) {
        self.hand(Input::Stop);
    }

    /// Asks the driver not to talk to an incarnation that the cluster has removed, and does not
    /// wait until that is so.
    pub(crate) fn quarantine_removed(&self, uid: Uid) {
        let (done, _) = oneshot::channel();
        self.hand(Input::Quarantine { uid, cause: FenceCause::Removed, done });
    }

    /// Asks the driver to settle with the peer what has arrived, before this node begins anew.
    pub(crate) fn settle_soon(&self) {
        self.hand(Input::Settle);
    }

    /// Gives the driver another identity of this node, and waits until no link of the old one is
    /// left.
    pub(crate) async fn renew(&self, identity: Identity) {
        let Some(inputs) = &self.inputs else { return };
        let (done, carried_out) = oneshot::channel();
        if inputs.send(Input::Renew { identity, done }).await.is_ok() {
            // An error is the sender's end, which is the answer.
            drop(carried_out.await);
        }
    }

    /// Asks the driver not to wait for the end of its back-off. A driver whose queue is full gets
    /// no request: it is busy, and will see to its peer in time.
    pub(crate) fn redial_now(&self) {
        let Some(inputs) = &self.inputs else { return };
        if inputs.try_send(Input::RedialNow).is_err() {
            tracing::trace!(peer = %self.address, "not asked to redial");
        }
    }

    /// Sends the driver an input, from a task of its own if the queue is full.
    fn hand(&self, input: Input) {
        let Some(inputs) = self.inputs.clone() else { return };
        match inputs.try_send(input) {
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
            Err(mpsc::error::TrySendError::Full(input)) => {
                tokio::spawn(async move { drop(inputs.send(input).await) });
            }
        }
    }
}

/// The capacity of a driver's queue of inputs; links wait for room, so nothing is lost.
pub(crate) const INPUTS: usize = 256;
/// The most characters of a certificate's names that a refusal quotes.
const LONGEST_NAMES: usize = 500;
