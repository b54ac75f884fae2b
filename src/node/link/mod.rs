//! Links: transport connections to peers. Each link has one task that runs a reader and a writer
//! (`writer.rs`).
//!
//! The reader dispatches frames and never waits for a mailbox. The writer is polled after the
//! reader, so responses to incoming frames are written without waking another task. Such a wakeup
//! would displace an actor that the reader has just woken, and the actor would move to another
//! thread.
//!
//! When either half ends, it notifies the association's driver (`driver.rs`), which owns the link.
//! `expiry.rs` decides when a link expires.

pub(crate) mod accept;
mod bulk_stream;
mod delayed_ack;
mod dial;
mod driver;
mod expiry;
mod hello;
mod identity_check;
pub(crate) mod liveness;
mod outdated;
mod peers;
mod pongs;
#[cfg(feature = "admin")]
mod probe;
mod proof;
pub(crate) mod read_half;
mod reader;
mod refuse;
mod reporter;
mod writer;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::address::UniqueAddress;
use crate::association::LinkId;
use crate::association::control::Refusal;
use crate::node::core::Core;
use crate::node::link::read_half::ReadHalf;
use crate::node::peer::Peer;
use crate::node::peer::input::{Input, NewLink, check_names};
use crate::node::schedule::cork::Cork;
use crate::node::secrets::{LinkSecrets, ProvedSocket};
use crate::transport::{LinkError, PeerNames, classify};

/// The driver's handle to a link.
#[derive(Debug)]
pub(crate) struct LinkHandle {
    /// The state that the handle shares with the task.
    shared: Arc<LinkControl>,
    /// The signal that stops both halves. The writer first writes the queued control frames.
    closing: CancellationToken,
    written: Written,
    /// The peer's authenticated names. `None` if the transport does not authenticate peers.
    pub(crate) peer_names: Option<PeerNames>,
    pub(crate) is_dialled: bool,
    /// Whether the peer is known to be on this machine.
    pub(crate) is_local: bool,
    /// Whether this node has dialled a listener that must prove the user's secret.
    must_verify_listener: bool,
    /// The socket address to which the peer's host name resolved, if this node dialled a host name.
    pub(crate) resolved_address: Option<String>,
    /// The host from which the peer has dialled.
    pub(crate) remote_host: Option<String>,
    has_bulk_stream: bool,
}

/// A future that completes when the writer has written every frame that it took. The future fails
/// if the writer ends earlier.
pub(crate) type Written = oneshot::Receiver<()>;

/// The state shared by a link's handle and halves, including the link's own control frames and the
/// writer's wakeup signal.
#[derive(Debug, Default)]
struct LinkControl {
    /// The encoded control frames that are specific to this link: handshake, pings and goodbye.
    control: Mutex<Vec<u8>>,
    /// The signal that wakes the writer.
    cork: Arc<Cork>,
    /// Whether the driver waits for `Input::Flushed`.
    is_flushing: AtomicBool,
    /// Whether both nodes have enabled compression.
    #[cfg(feature = "lz4")]
    compression: AtomicBool,
    /// Whether the peer reads the link's bulk stream.
    peer_reads_bulk: AtomicBool,
    /// Whether both nodes have a shared secret. Matters only while the peer is not authenticated.
    has_secret: AtomicBool,
    /// Whether the peer has proved that it knows the secret of this node's user.
    is_same_user: AtomicBool,
    /// The peer's incarnation, once the peer has proved that it knows the shared secret.
    authenticated_peer: OnceLock<UniqueAddress>,
    /// The requests to close the link because a certificate has changed.
    close_requests: expiry::CloseRequests,
    /// The reason why this node is closing the link. The reason is reported instead of the peer's
    /// subsequent close.
    close_reason: OnceLock<LinkError>,
}

/// The context that the halves of a link share.
#[derive(Clone)]
struct LinkContext {
    core: Arc<Core>,
    peer: Arc<Peer>,
    link: LinkId,
    inputs: mpsc::Sender<Input>,
    shared: Arc<LinkControl>,
    closing: CancellationToken,
    peer_names: Option<PeerNames>,
    is_dialled: bool,
    is_local: bool,
    proved_socket: Option<ProvedSocket>,
}

impl LinkHandle {
    /// Starts the task of a link.
    pub(crate) fn start(
        core: &Arc<Core>,
        peer: &Arc<Peer>,
        inputs: &mpsc::Sender<Input>,
        link: LinkId,
        new_link: NewLink,
    ) -> Self {
        let NewLink {
            reader,
            writer,
            bulk,
            decoder,
            handshake,
            peer_names,
            secret_proof: secret_check,
            remote_host,
            is_local,
            proved_socket,
        } = new_link;
        let has_bulk_stream = bulk.is_some();
        let (bulk_reader, bulk_writer) = bulk.unzip();
        let (has_written, written) = oneshot::channel();
        let is_dialled = handshake.is_none();
        let shared = Arc::<LinkControl>::default();
        let closing = core.tasks.cancel.child_token();
        shared.record_secret_check(secret_check);
        let context = LinkContext {
            core: Arc::clone(core),
            peer: Arc::clone(peer),
            link,
            inputs: inputs.clone(),
            shared: Arc::clone(&shared),
            closing: closing.clone(),
            peer_names: peer_names.clone(),
            is_dialled,
            is_local,
            proved_socket,
        };
        let writing = writer::write(context.clone(), (writer, bulk_writer), has_written);
        let read_half = ReadHalf::new(reader, bulk_reader, decoder, handshake);
        let reading = reader::read(context.clone(), read_half);
        let watching = async move { expiry::watch(&context).await };
        // Boxed, because the task would otherwise reserve the space of each future twice.
        let (reading, writing, watching) =
            (Box::pin(reading), Box::pin(writing), Box::pin(watching));
        let task = async {
            tokio::join!(biased; reading, writing, watching);
        };
        core.tasks.spawn_uncancelled(task.in_current_span());
        let resolved_address = None;
        Self {
            shared,
            closing,
            written,
            peer_names,
            is_dialled,
            is_local,
            must_verify_listener: false,
            resolved_address,
            remote_host,
            has_bulk_stream,
        }
    }

    /// Queues the control frame that `encode` writes, and wakes the writer of this link.
    pub(crate) fn push(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.shared.control.lock());
        self.shared.cork.wake();
    }

    /// Verifies that the accepting node is entitled to the address that it claims, by certificate
    /// and by secret.
    pub(crate) fn authenticate(&self, core: &Core, claimed: &UniqueAddress) -> Result<(), Refusal> {
        check_names(self.peer_names.as_ref(), claimed.address())?;
        self.shared.check_proof(core, claimed)
    }

    /// Returns whether this node has dialled a listener that may belong to another user.
    fn is_unverified(&self) -> bool {
        self.must_verify_listener && !self.shared.is_same_user() && !self.is_authenticated()
    }

    /// Returns the secrets that this node offers on the link, which it has dialled.
    fn offered_secrets<'a>(&self, core: &'a Core, peer: &Peer) -> LinkSecrets<'a> {
        core.offered_secrets(&peer.address, self.peer_names.as_ref(), self.is_local)
    }

    /// Returns whether the peer has presented a certificate or has proved that it knows the shared
    /// secret.
    pub(crate) fn is_authenticated(&self) -> bool {
        let is_certified = self.peer_names.as_ref().is_some_and(PeerNames::is_authenticated);
        is_certified || self.shared.authenticated_peer.get().is_some()
    }

    /// Returns the signal that wakes the writer, for the outbox.
    pub(crate) fn writer(&self) -> Arc<Cork> {
        Arc::clone(&self.shared.cork)
    }

    /// Requests an `Input::Flushed` once all queued frames are written.
    pub(crate) fn flush(&self) {
        self.shared.is_flushing.store(true, Ordering::Release);
        self.shared.cork.wake();
    }

    /// Closes the link after writing its queued control frames. The returned future reports whether
    /// the frames were written.
    pub(crate) fn close(self) -> Written {
        self.closing.cancel();
        self.written
    }
}

/// Classifies a failed read or write. The message of a rejected certificate gets no prefix, because
/// it is the same in both directions.
fn io_error(operation: &str, error: &io::Error) -> LinkError {
    match error.kind() {
        io::ErrorKind::PermissionDenied => classify(error),
        _ => classify(error).context(format_args!("{operation} failed")),
    }
}

async fn report(context: &LinkContext, input: Input) {
    if context.inputs.send(input).await.is_err() {
        tracing::trace!(peer = %context.peer.address, "the association driver has stopped");
    }
}

/// The maximum frame length, in bytes, before a link is activated. With the length prefix, the
/// total is 16 KiB.
pub(crate) const MAX_HANDSHAKE_FRAME_BYTES: usize = 16 * 1024 - 4;
/// The maximum time that a closing link waits for the peer.
pub(super) const LINGER: Duration = Duration::from_secs(1);
