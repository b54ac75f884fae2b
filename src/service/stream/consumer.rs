//! The consumer's side of a stream: a task that pulls batches, and the handle that decodes them.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout_at};

use super::formats::Formats;
use super::pdu::{Batch, End, PullReply, Run, StreamOpened, StreamPdu};
use super::service::SERVICE_PATH;
use super::{HEARTBEAT_INTERVAL, IDLE_TIMEOUT, StreamError};
use crate::codec::{CodecEntry, DecodeError, RemoteMessage, decode_reply};
use crate::event::Reason;
use crate::format::{self, Described, Description};
use crate::node::ask::EncodedReply;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::{AskError, Encoded, RemoteRef};
use crate::transport::LinkErrorKind;

/// The receiving half of a streamed reply, returned by `ask_stream`.
///
/// Items arrive once and in order, even if a link breaks in between. After an error, the stream
/// yields `None`. Dropping the stream cancels it, so that the producer's next `send` fails.
pub struct ReplyStream<T> {
    /// `None` once the stream has ended.
    reader: Option<Reader>,
    decode: Decode<T>,
}

type Decode<T> = fn(EncodedReply<'_>) -> Result<T, DecodeError>;

/// The position in the items of an open stream.
struct Reader {
    producer: Remote,
    batches: mpsc::Receiver<Result<Batch, StreamError>>,
    /// The runs of the current batch that follow `run`.
    runs: std::vec::IntoIter<Run>,
    run: Run,
    /// The registry entry for the wire name of `run`.
    codec: Option<&'static CodecEntry>,
    /// The format that the producer has announced for the items.
    description: Option<Arc<Description>>,
    /// Whether other streams may use `description` too.
    shares_description: bool,
    offset: usize,
    end: Option<End>,
    /// A value that lives as long as the stream is open.
    guard: Option<Box<dyn Send + Sync>>,
}

/// A stream on its producer's node.
#[derive(Clone)]
struct Remote {
    service: RemoteRef,
    id: u128,
}

impl<T: RemoteMessage> ReplyStream<T> {
    pub(in crate::service) fn typed(
        core: &Arc<Core>,
        opened: &StreamOpened,
    ) -> Result<Self, AskError> {
        Ok(Self { reader: Some(Reader::start(core, opened)?), decode: |item| item.decode() })
    }
}

impl ReplyStream<Encoded> {
    pub(in crate::service) fn encoded(core: &Arc<Core>, reply: &Encoded) -> Result<Self, AskError> {
        let Encoded { wire_name, payload } = reply;
        let opened = decode_reply(core.registry.find(wire_name), wire_name, payload);
        let reader = Reader::start(core, &opened.map_err(AskError::Reply)?)?;
        let decode: Decode<Encoded> = |item| {
            let payload = item.local_payload()?.into_owned();
            Ok(Encoded { wire_name: item.wire_name.to_owned(), payload })
        };
        Ok(Self { reader: Some(reader), decode })
    }
}

impl<T> ReplyStream<T> {
    /// Keeps `guard` until the stream ends or is dropped.
    pub(in crate::service) fn holding(mut self, guard: impl Send + Sync + 'static) -> Self {
        if let Some(reader) = &mut self.reader {
            reader.guard = Some(Box::new(guard));
        }
        self
    }

    /// Waits for the next item. Returns `None` at the end of the stream.
    ///
    /// There is no timeout between two items, as long as the producer's node responds.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, StreamError>> {
        poll_fn(|cx| self.poll_item(cx)).await
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<T, StreamError>>> {
        let Some(reader) = &mut self.reader else { return Poll::Ready(None) };
        let item = match ready!(reader.poll_available(cx)) {
            Ok(true) => Some(reader.take(self.decode)),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        };
        if !matches!(item, Some(Ok(_))) {
            self.reader = None;
        }
        Poll::Ready(item)
    }
}

impl<T> Stream for ReplyStream<T> {
    type Item = Result<T, StreamError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_item(cx)
    }
}

debug_by!(ReplyStream<T>, |stream| is_open: stream.reader.is_some());

impl Reader {
    fn start(
        core: &Arc<Core>,
        StreamOpened { address, id }: &StreamOpened,
    ) -> Result<Self, AskError> {
        let why = || format!("this node cannot connect to {address}, which produces the stream");
        let service = RemoteRef::to_service(core, SERVICE_PATH, address);
        let service = service.ok_or_else(|| AskError::Unreached { why: why() })?;
        let producer = Remote { service, id: *id };
        let (sender, batches) = mpsc::channel(1);
        let remote = producer.clone();
        core.tasks.spawn(async move {
            tokio::select! { biased;
                () = sender.closed() => {}
                () = remote.pull_all(&sender) => {}
            }
        });
        Ok(Self {
            producer,
            batches,
            runs: Vec::new().into_iter(),
            run: Run::default(),
            codec: None,
            description: None,
            shares_description: false,
            offset: 0,
            end: None,
            guard: None,
        })
    }

    /// Moves to the next item. Returns `false` if the producer has finished the stream.
    fn poll_available(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, StreamError>> {
        while self.offset >= self.run.items.0.len() {
            if let Some(run) = self.runs.next() {
                self.begin_run(run);
                continue;
            }
            match self.end.take() {
                Some(End::Finished) => return Poll::Ready(Ok(false)),
                Some(End::Failed(text)) => return Poll::Ready(Err(StreamError::Failed(text))),
                Some(End::Aborted) => return Poll::Ready(Err(StreamError::Aborted)),
                None => {}
            }
            let stopped = || Err(StreamError::Lost(AskError::Failed(Reason::NodeStopped)));
            let batch = ready!(self.batches.poll_recv(cx)).unwrap_or_else(stopped)?;
            (self.runs, self.end) = (batch.runs.into_iter(), batch.end);
        }
        Poll::Ready(Ok(true))
    }

    fn begin_run(&mut self, run: Run) {
        let core = self.producer.service.core();
        if run.items.0.is_empty() {
            self.description = Some(Formats::of(core).received(&run.wire_name));
            self.shares_description = true;
        } else {
            self.codec = core.registry.find(&run.wire_name);
            if let Some(shared) = self.description.as_mut().filter(|_| self.shares_description) {
                // The first item determines how a description is read. Items of another type must
                // not make that decision for other streams.
                if format::wire_name(shared.format()) != run.wire_name {
                    *shared = Arc::new(Description::new(shared.format()));
                    self.shares_description = false;
                }
            }
        }
        self.run = run;
        self.offset = 0;
    }

    fn take<T>(&mut self, decode: Decode<T>) -> Result<T, StreamError> {
        let malformed = || StreamError::Lost(AskError::Failed(Reason::Malformed));
        let (payload, next) = self.run.item_at(self.offset).ok_or_else(malformed)?;
        self.offset = next;
        let registry = &self.producer.service.core().registry;
        let described =
            self.description.as_ref().map(|description| Described { description, registry });
        let item =
            EncodedReply { wire_name: &self.run.wire_name, codec: self.codec, described, payload };
        decode(item).map_err(StreamError::Item)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.producer.notify(&StreamPdu::Close { id: self.producer.id });
    }
}

impl Remote {
    /// Pulls one batch ahead of the reader, until the stream ends.
    async fn pull_all(&self, batches: &mpsc::Sender<Result<Batch, StreamError>>) {
        for number in 0.. {
            let slot = tokio::select! { biased;
                slot = batches.reserve() => slot,
                () = self.keep_alive() => batches.reserve().await,
            };
            let Ok(slot) = slot else { return };
            match self.pull(number).await {
                Ok(Batch { runs, end: None }) if runs.is_empty() => {}
                Ok(batch) if batch.end.is_none() => slot.send(Ok(batch)),
                last => return slot.send(last),
            }
        }
    }

    /// Keeps the link and the stream open while the reader is behind. Returns when the producer's
    /// node has been unreachable for so long that it has closed the stream.
    async fn keep_alive(&self) {
        let peer = self.service.peer();
        let mut last_sent = now();
        while !peer.has_been_disconnected_for(IDLE_TIMEOUT) {
            sleep(LINK_CHECK_INTERVAL).await;
            if !peer.is_linked() {
                peer.request_dial();
            } else if now() >= last_sent + HEARTBEAT_INTERVAL {
                last_sent = now();
                self.notify(&StreamPdu::KeepAlive { id: self.id });
            }
        }
    }

    /// Requests a batch, and repeats the request after a link failure.
    async fn pull(&self, batch: u64) -> Result<Batch, StreamError> {
        let peer = self.service.peer();
        let request = StreamPdu::Pull { id: self.id, batch };
        let mut deadline = now() + IDLE_TIMEOUT;
        loop {
            match timeout_at(deadline.into(), peer.connect()).await {
                Ok(true) => {}
                // A refused connection almost always means that the process has ended.
                Ok(false) if peer.view().last_error_kind() == Some(LinkErrorKind::Connect) => {
                    deadline = deadline.min(now() + REFUSAL_GRACE);
                    continue;
                }
                Ok(false) => continue,
                Err(_) => return Err(StreamError::Lost(self.service.unreached_error())),
            }
            let remaining = deadline.saturating_duration_since(now()).max(2 * HEARTBEAT_INTERVAL);
            match self.service.ask_if_up(&request, remaining).await {
                Ok(PullReply::Batch(batch)) => return Ok(batch),
                Ok(PullReply::Unknown) => return Err(StreamError::Expired),
                Err(
                    AskError::Failed(Reason::LinkLost | Reason::NewIncarnation)
                    | AskError::Unreached { .. }
                    | AskError::TooManyAsks { .. },
                ) if now() < deadline => sleep(RETRY_DELAY).await,
                Err(error) => return Err(StreamError::Lost(error)),
            }
        }
    }

    fn notify(&self, pdu: &StreamPdu) {
        // Without a link, the message would keep this node dialling a producer that may be gone.
        // The producer closes a stream whose consumer is silent.
        let peer = self.service.peer();
        if !self.service.is_unreachable() && self.service.tell(pdu).is_err() {
            tracing::debug!(peer = %peer.address, "failed to notify the producer of a stream");
        }
    }
}

/// How long a consumer keeps dialling after the producer's node has refused a connection.
const REFUSAL_GRACE: Duration = Duration::from_secs(1);
const LINK_CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(10);
