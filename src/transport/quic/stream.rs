//! QUIC streams of a link. The main stream completes the handshake on first use.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use quinn::{Connecting, Connection, RecvStream, SendStream, StoppedError, VarInt, WriteError};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::error_text::{explain, is_closed_by_peer};
use crate::transport::tls::Identity;
use crate::transport::{Link, PeerNames};

/// A connection whose handshake has started and received a response, but is not yet complete.
pub(super) enum Handshake {
    Dialling(Connecting),
    Accepting(Connecting),
}

/// Wraps a connection in a `Link` with a main stream and a bulk stream.
pub(super) fn link(handshake: Handshake, identity: &Identity) -> Link {
    let (Handshake::Dialling(connecting) | Handshake::Accepting(connecting)) = &handshake;
    let local_ip = connecting.local_ip();
    let mut remote = connecting.remote_address();
    let host = remote.ip().to_canonical();
    if host.is_ipv4() {
        remote.set_ip(host);
    }
    let remote = remote.to_string();
    let names = PeerNames::default();
    let (reader_sender, bulk_reader) = oneshot::channel();
    let (writer_sender, bulk_writer) = oneshot::channel();
    let opening = handshake.open(BulkSenders { reader: reader_sender, writer: writer_sender });
    let stream = Stream {
        state: State::Opening(Box::pin(opening)),
        identity: identity.clone(),
        names: names.clone(),
        wakers: Vec::new(),
        runtime: Handle::current(),
        started_at: Instant::now(),
    };
    let (reader, writer) = tokio::io::split(stream);
    let link = Link::new(reader, writer, remote).with_ips(local_ip, host).with_peer_names(names);
    link.with_bulk_stream(Half::Opening(bulk_reader), Half::Opening(bulk_writer))
}

/// The channels that hand the halves of the bulk stream to the link once the stream is open.
struct BulkSenders {
    reader: oneshot::Sender<RecvStream>,
    writer: oneshot::Sender<Writer>,
}

impl Handshake {
    /// Completes the handshake and opens both streams.
    ///
    /// The dialer sends a byte on each stream to announce the stream, so that the acceptor can be
    /// the first to write data.
    async fn open(self, bulk: BulkSenders) -> io::Result<Open> {
        let (connection, main, bulk_stream) = match self {
            Self::Dialling(connecting) => {
                let connection = connecting.await?;
                let mut streams = [connection.open_bi().await?, connection.open_bi().await?];
                for (writer, _) in &mut streams {
                    writer.write_all(&[STREAM_PREAMBLE]).await?;
                }
                let [main, bulk_stream] = streams;
                (connection, main, bulk_stream)
            }
            Self::Accepting(connecting) => {
                let connection = connecting.await?;
                let mut streams = [connection.accept_bi().await?, connection.accept_bi().await?];
                for (_, reader) in &mut streams {
                    reader.read_exact(&mut [0]).await.map_err(io::Error::other)?;
                }
                let [main, bulk_stream] = streams;
                (connection, main, bulk_stream)
            }
        };
        let (main_writer, main_reader) = main;
        let (bulk_writer, bulk_reader) = bulk_stream;
        // Sending fails if the link's bulk stream has been dropped unused.
        drop((bulk.reader.send(bulk_reader), bulk.writer.send(Writer::new(bulk_writer))));
        Ok(Open { connection, reader: main_reader, writer: Writer::new(main_writer) })
    }
}

struct Stream {
    state: State,
    identity: Identity,
    names: PeerNames,
    /// The tasks waiting for the handshake. The reader and the writer may be different tasks.
    wakers: Vec<Waker>,
    /// The runtime that delivers the remaining bytes after the link is dropped.
    runtime: Handle,
    /// The start time of the handshake.
    started_at: Instant,
}

enum State {
    Opening(Pin<Box<dyn Future<Output = io::Result<Open>> + Send>>),
    Open(Box<Open>),
    Failed,
}

struct Open {
    connection: Connection,
    reader: RecvStream,
    writer: Writer,
}

struct Writer {
    stream: SendStream,
    /// During shutdown, the future that waits for the peer to acknowledge all data.
    shutdown: Option<AckFuture>,
}

/// The read or write half of the bulk stream, available once the handshake completes.
enum Half<T> {
    Opening(oneshot::Receiver<T>),
    Open(T),
}

/// A future that completes when the peer has acknowledged all data or has stopped the stream.
type AckFuture = Pin<Box<dyn Future<Output = Result<Option<VarInt>, StoppedError>> + Send>>;

impl Stream {
    /// Drives the handshake, and returns the open stream on completion.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<&mut Open>> {
        if let State::Opening(opening) = &mut self.state {
            let Poll::Ready(opened) = opening.as_mut().poll(cx) else {
                if !self.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
                    self.wakers.push(cx.waker().clone());
                }
                return Poll::Pending;
            };
            self.state = State::Failed;
            for waker in self.wakers.drain(..) {
                waker.wake();
            }
            let open = opened.map_err(|error| explain(error, &self.identity))?;
            self.identity.record_peer(&open.peer_chain(), self.started_at, &self.names);
            self.state = State::Open(Box::new(open));
        }
        Poll::Ready(match &mut self.state {
            State::Open(open) => Ok(open),
            State::Opening(_) | State::Failed => Err(io::ErrorKind::NotConnected.into()),
        })
    }
}

impl Open {
    /// Returns the peer's certificate chain, starting with the leaf certificate.
    fn peer_chain(&self) -> Vec<CertificateDer<'static>> {
        let identity = self.connection.peer_identity();
        let chain = identity.and_then(|identity| identity.downcast().ok());
        chain.map(|chain| *chain).unwrap_or_default()
    }

    /// Tells the peer immediately that no more data will be read, then waits up to `LINGER` for the
    /// delivery of written data.
    async fn linger(self) {
        let Self { connection, reader, writer } = self;
        drop(reader);
        let acknowledged = writer.stream.stopped();
        drop(writer);
        if tokio::time::timeout(LINGER, acknowledged).await.is_err() {
            tracing::debug!(
                peer = %connection.remote_address(),
                "timed out delivering the remaining data of a closed link; data may be lost"
            );
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = match ready!(self.poll_open(cx)) {
            Ok(open) => ready!(AsyncRead::poll_read(Pin::new(&mut open.reader), cx, buffer)),
            Err(error) => Err(error),
        };
        // Treat a dropped link as an end of file. The association detects whether data is missing.
        Poll::Ready(read.or_else(|error| {
            if is_closed_by_peer(&error) { Ok(()) } else { Err(explain(error, &self.identity)) }
        }))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let writer = Pin::new(&mut ready!(self.poll_open(cx))?.writer);
        let written = ready!(writer.poll_write(cx, bytes));
        Poll::Ready(written.map_err(|error| explain(error, &self.identity)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_open(cx).map_ok(drop)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let writer = Pin::new(&mut ready!(self.poll_open(cx))?.writer);
        let result = ready!(writer.poll_shutdown(cx));
        Poll::Ready(result.map_err(|error| explain(error, &self.identity)))
    }
}

impl Writer {
    fn new(stream: SendStream) -> Self {
        Self { stream, shutdown: None }
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.stream), cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Waits until the peer has acknowledged all data. QUIC runs in user space, so retransmission
    /// stops if the process exits after the shutdown.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, shutdown } = &mut *self;
        let acknowledged = shutdown.get_or_insert_with(|| {
            if stream.finish().is_err() {
                tracing::trace!("QUIC stream is already shut down");
            }
            Box::pin(stream.stopped())
        });
        let result = ready!(acknowledged.as_mut().poll(cx));
        *shutdown = None;
        Poll::Ready(match result {
            Ok(None) => Ok(()),
            Ok(Some(code)) => Err(WriteError::Stopped(code).into()),
            Err(error) => Err(error.into()),
        })
    }
}

impl<T> Half<T> {
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut T>>>
    where
        T: Unpin,
    {
        loop {
            match self {
                Self::Open(half) => return Poll::Ready(Ok(Pin::new(half))),
                Self::Opening(opening) => {
                    let opened = ready!(Pin::new(opening).poll(cx));
                    *self = Self::Open(opened.map_err(|_| io::ErrorKind::NotConnected)?);
                }
            }
        }
    }
}

impl AsyncRead for Half<RecvStream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(ready!(self.poll_open(cx))?, cx, buffer)
    }
}

impl AsyncWrite for Half<Writer> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let State::Open(open) = std::mem::replace(&mut self.state, State::Failed) {
            self.runtime.spawn(open.linger());
        }
    }
}

/// The byte with which the dialer announces each stream.
const STREAM_PREAMBLE: u8 = 1;
/// The maximum time for which a dropped link keeps delivering written data. Equal to the idle
/// timeout.
const LINGER: Duration = Duration::from_secs(30);
