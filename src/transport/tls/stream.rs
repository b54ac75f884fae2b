//! TLS stream with a lazy handshake, performed on first use.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{Accept, Connect, TlsStream};

use super::Trust;
use super::error_text::{closed_by_client, closed_by_server};
use crate::transport::{LinkError, PeerCertificate, PeerNames};

/// A TLS connection that performs its handshake on the first read or write.
pub(super) struct Stream {
    state: State,
    trust: Trust,
    names: PeerNames,
    /// The tasks waiting for the handshake. The reader and the writer may be different tasks.
    wakers: Vec<Waker>,
    /// The start time of the handshake.
    started_at: Instant,
}

/// A handshake in progress, driven by polling.
pub(super) enum Handshake {
    Dialling(Connect<TcpStream>),
    Accepting {
        accept: Accept<TcpStream>,
        /// Whether the first byte has arrived.
        has_begun: bool,
    },
}

enum State {
    Opening(Box<Handshake>),
    /// The peer has proved that it has a raw key, whose owner is being looked up.
    Identifying(Box<TlsStream<TcpStream>>, Lookup),
    Open(Box<TlsStream<TcpStream>>),
    Failed,
}

type Lookup = Pin<Box<dyn Future<Output = Result<PeerCertificate, LinkError>> + Send>>;

impl Stream {
    pub(super) fn new(handshake: Handshake, trust: Trust, names: PeerNames) -> Self {
        let state = State::Opening(Box::new(handshake));
        Self { state, trust, names, wakers: Vec::new(), started_at: Instant::now() }
    }

    /// Drives the handshake, and returns the open stream on completion.
    fn poll_open(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Pin<&mut TlsStream<TcpStream>>>> {
        if matches!(self.state, State::Opening(_) | State::Identifying(..)) {
            let Poll::Ready(result) = self.poll_authenticate(cx) else {
                if !self.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
                    self.wakers.push(cx.waker().clone());
                }
                return Poll::Pending;
            };
            for waker in self.wakers.drain(..) {
                waker.wake();
            }
            result.inspect_err(|_| self.state = State::Failed)?;
        }
        Poll::Ready(match &mut self.state {
            State::Open(stream) => Ok(Pin::new(&mut **stream)),
            _ => Err(io::ErrorKind::NotConnected.into()),
        })
    }

    /// Completes the handshake, records the peer's names, and opens the stream.
    fn poll_authenticate(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let State::Opening(handshake) = &mut self.state {
            let is_client = matches!(**handshake, Handshake::Dialling(_));
            let stream = ready!(handshake.poll(cx)).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof if is_client => {
                    closed_by_server(self.started_at.elapsed())
                }
                io::ErrorKind::UnexpectedEof => closed_by_client(self.started_at.elapsed()),
                _ => self.trust.explain(error),
            })?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            self.state = match &self.trust {
                Trust::Certificates(identity) => {
                    identity.record_peer(chain, self.started_at, &self.names);
                    State::Open(Box::new(stream))
                }
                Trust::RawKeys(_, owners) => {
                    let key = chain.first().map(|key| key.to_vec()).unwrap_or_default();
                    State::Identifying(Box::new(stream), Arc::clone(owners).identify(key))
                }
            };
        }
        if let State::Identifying(_, lookup) = &mut self.state {
            self.names.record(ready!(lookup.as_mut().poll(cx))?);
            self.state = match std::mem::replace(&mut self.state, State::Failed) {
                State::Identifying(stream, _) => State::Open(stream),
                state => state,
            };
        }
        Poll::Ready(Ok(()))
    }
}

impl Handshake {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<TlsStream<TcpStream>>> {
        match self {
            Self::Dialling(connect) => Pin::new(connect).poll(cx).map_ok(TlsStream::Client),
            Self::Accepting { accept, has_begun } => {
                if let Some(stream) = accept.get_ref().filter(|_| !*has_begun) {
                    // A link that closes before its first byte is reported as a reset, not as a
                    // failed handshake.
                    if ready!(stream.poll_peek(cx, &mut ReadBuf::new(&mut [0])))? == 0 {
                        return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                    }
                    *has_begun = true;
                }
                Pin::new(accept).poll(cx).map_ok(TlsStream::Server)
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(ready!(self.poll_open(cx))?.poll_read(cx, buffer)) {
            // The peer closed the connection without a TLS `close_notify`. The association detects
            // truncation by counting messages and by using its own goodbye message.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            Err(error) => Poll::Ready(Err(self.trust.explain(error))),
            Ok(()) => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Stream {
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
