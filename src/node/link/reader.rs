//! Link reader: the loop that reads frames from a link and dispatches them.

use std::pin::pin;
use std::sync::atomic::Ordering;

use tokio::sync::oneshot;
use tokio::task::yield_now;

use super::delayed_ack::DelayedAckTimer;
use super::pongs::Pongs;
use super::proof::DiallerExchange;
use super::read_half::ReadHalf;
use super::{LinkContext, outdated, report};
use crate::association::control::ControlPdu;
use crate::frame::FrameFault;
use crate::node::clock::now;
use crate::node::inbound::{Dispatcher, Pause};
use crate::node::peer::input::Input;
use crate::node::schedule::cancellation::cancelled;
use crate::node::schedule::coop_budget::track_pending;
use crate::transport::{LinkError, LinkErrorKind};

/// The state of a link's read loop.
struct Reader<'a> {
    context: &'a LinkContext,
    read_half: &'a mut ReadHalf,
    dispatcher: Dispatcher,
    pongs: Pongs<'a>,
    secret_exchange: DiallerExchange,
    ack_timer: DelayedAckTimer,
    bytes_since_yield: usize,
}

/// The next step of the read loop.
enum Next {
    /// Dispatch the buffered frames.
    Dispatch,
    /// Read more data from the link.
    Read,
}

/// Reads until the link ends or is closed.
pub(super) async fn read(context: LinkContext, mut read_half: ReadHalf) {
    let closing = context.closing.clone();
    let error = {
        // `run` only borrows the reader, because the task would reserve space for each move of it.
        let mut reader = Reader::new(&context, &mut read_half);
        // Biased: a closed link must not deliver anything more.
        tokio::select! { biased;
            () = cancelled(&closing) => None,
            error = reader.run() => Some(error),
        }
    };
    match error {
        Some(error) => {
            // A proxy whose node is down resets the connection without sending data, which is not a
            // refusal. With certificates, the two cases cannot be distinguished.
            let is_proxy_reset = read_half.was_reset_before_data && context.peer_names.is_none();
            let is_fault = !read_half.has_ended && !is_proxy_reset;
            let own_reason = context.shared.close_reason.get().filter(|_| read_half.has_ended);
            let error = own_reason.cloned().unwrap_or(error);
            report(&context, Input::Lost { link: context.link, error, is_fault }).await;
        }
        None => read_half.linger().await,
    }
}

impl<'a> Reader<'a> {
    fn new(context: &'a LinkContext, read_half: &'a mut ReadHalf) -> Self {
        let LinkContext { core, peer, link, peer_names, .. } = context.clone();
        let dispatcher = Dispatcher::new(core, peer, Some(link), peer_names);
        Self {
            context,
            read_half,
            dispatcher,
            pongs: Pongs::new(context),
            secret_exchange: DiallerExchange::default(),
            ack_timer: DelayedAckTimer::new(),
            bytes_since_yield: 0,
        }
    }

    /// Runs until the link ends, and returns the reason.
    async fn run(&mut self) -> LinkError {
        loop {
            let Self { context, read_half, .. } = self;
            read_half.check_activation(&context.core, &context.peer, context.link);
            let next = match self.dispatch() {
                Ok(pause) => self.handle_pause(pause).await,
                Err(fault) => Err(violation(self.context, fault)),
            };
            let outcome = match next {
                Ok(Next::Dispatch) => Ok(()),
                Ok(Next::Read) => self.read().await,
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                return error;
            }
        }
    }

    /// Dispatches the buffered frames.
    fn dispatch(&mut self) -> Result<Pause, FrameFault> {
        let LinkContext { peer, shared, .. } = self.context;
        let pause = self.dispatcher.dispatch(self.read_half.frames());
        if self.dispatcher.take_completed_count() > 1 {
            shared.cork.expect_asks();
        }
        if peer.has_due_control() {
            shared.cork.follow_reader();
        }
        pause
    }

    /// Handles the reason why dispatching has paused, and returns the next step.
    async fn handle_pause(&mut self, pause: Pause) -> Result<Next, LinkError> {
        let Self { context, read_half, .. } = self;
        let context = *context;
        let result = match pause {
            Pause::NeedMoreData if read_half.has_more() => {
                let advanced = read_half.advance();
                // Yield, because one read can contain many `PACKED` frames, and each can expand to
                // a hundred times its size.
                yield_now().await;
                advanced
            }
            Pause::NeedMoreData => {
                self.pongs.write();
                read_half.shrink();
                return Ok(Next::Read);
            }
            Pause::Yield => {
                yield_now().await;
                Ok(())
            }
            Pause::Control(pdu) => {
                self.handle_control(pdu).await;
                Ok(())
            }
            Pause::Proof(pdu) => self.secret_exchange.handle_pdu(context, pdu),
            Pause::Bulk(0) => {
                context.shared.peer_reads_bulk.store(true, Ordering::Release);
                Ok(())
            }
            Pause::Bulk(bytes) => read_half.await_bulk(bytes),
            #[cfg(feature = "lz4")]
            Pause::CompressionAccepted => {
                context.shared.compression.store(true, Ordering::Release);
                Ok(())
            }
            #[cfg(feature = "lz4")]
            Pause::Decompressed(frames) => read_half.begin_decompressed(frames),
            Pause::Outdated => return Err(outdated::error()),
            Pause::Replaced => {
                return Err(LinkError::new(LinkErrorKind::Closed, "the link was replaced"));
            }
        };
        result.map(|()| Next::Dispatch).map_err(|fault| violation(context, fault))
    }

    /// Handles pings and pongs on the link itself, and passes other PDUs to the association.
    async fn handle_control(&mut self, pdu: ControlPdu) {
        match pdu {
            ControlPdu::Ping { nonce, .. } => self.pongs.add(nonce, self.read_half.is_active),
            ControlPdu::Pong { nonce, .. } if self.read_half.is_active => {
                if let Some(round_trip) = self.context.peer.record_pong(nonce, now()) {
                    self.context.core.observers.counters.round_trips.add(round_trip);
                }
            }
            pdu => {
                self.pongs.write();
                send_to_driver(self.context, pdu).await;
            }
        }
    }

    /// Reads once, and yields to other tasks after `YIELD_AFTER_BYTES` bytes without waiting.
    async fn read(&mut self) -> Result<(), LinkError> {
        let Self { context, read_half, dispatcher, ack_timer, .. } = self;
        let timeout = context.core.settings.association.liveness_timeout;
        if read_half.is_frame_overdue(now, timeout) {
            return Err(LinkError::new(LinkErrorKind::Timeout, "timed out reading a frame"));
        }
        if read_half.is_message_overdue(now, timeout, dispatcher.partial()) {
            return Err(LinkError::new(
                LinkErrorKind::Timeout,
                "timed out reading a chunked message",
            ));
        }
        let (has_waited, bytes) =
            track_pending(read_or_acknowledge(context, read_half, ack_timer)).await;
        let bytes = bytes?;
        if read_half.is_active {
            // Only the active link counts as a sign of life, because another link may work while
            // the active link is broken.
            context.peer.record_read(now());
        }
        // A fast peer must not monopolize this task's thread. The writer needs the task in order to
        // send acknowledgements and pings, and actors may be waiting for the thread. Actors also
        // run faster while the dispatched messages are still in the CPU cache. tokio's cooperative
        // budget does not help, because the budget counts reads rather than bytes.
        if has_waited {
            self.bytes_since_yield = 0;
        } else if self.bytes_since_yield >= YIELD_AFTER_BYTES {
            yield_now().await;
            self.bytes_since_yield = 0;
        }
        self.bytes_since_yield += bytes.max(MIN_READ_COST_BYTES);
        Ok(())
    }
}

/// Logs a protocol violation by the peer, and converts the fault to a `LinkError`.
///
/// A violation on a link that is not active is logged only at debug level, because the driver
/// reports it as a failed handshake.
fn violation(context: &LinkContext, fault: FrameFault) -> LinkError {
    let peer = &context.peer.address;
    if context.peer.gate().active != Some(context.link) {
        tracing::debug!(%peer, %fault, "protocol violation during the handshake");
    } else if let Some(held_back) = context.core.log.admit_once(format!("violation {peer}")) {
        tracing::warn!(%peer, %fault, held_back, "protocol violation");
    }
    LinkError::from(fault).context("protocol violation")
}

/// Reads once. If the link stays silent, wakes the writer to acknowledge the frames that have
/// arrived.
async fn read_or_acknowledge(
    context: &LinkContext,
    read_half: &mut ReadHalf,
    ack_timer: &mut DelayedAckTimer,
) -> Result<usize, LinkError> {
    let mut reading = pin!(read_half.read(&context.peer));
    loop {
        tokio::select! { biased;
            read = reading.as_mut() => return read,
            () = ack_timer.ack_due(&context.peer) => context.shared.cork.wake(),
        }
    }
}

/// Passes a PDU to the association, and waits until the resulting actions have been executed. The
/// next frames on the link may depend on the actions.
async fn send_to_driver(context: &LinkContext, pdu: ControlPdu) {
    let (done, handled) = oneshot::channel();
    report(context, Input::Control { link: context.link, pdu, done }).await;
    // An error means that the driver has ended, in which case this task is about to end too.
    drop(handled.await);
}

/// The number of bytes that a link reads without waiting before yielding to other tasks, including
/// the actors that must keep up with the link.
///
/// The value corresponds to about 300 small tells, and one more read may add another 600. With 100
/// senders, reading more than 64 KiB between yields lowers the throughput.
const YIELD_AFTER_BYTES: usize = 32 * 1024;
/// The minimum number of bytes that a read counts as.
///
/// The writer therefore gets a turn after at most 64 consecutive reads, when the task still has
/// half of its cooperative budget in tokio.
const MIN_READ_COST_BYTES: usize = YIELD_AFTER_BYTES / 64;
