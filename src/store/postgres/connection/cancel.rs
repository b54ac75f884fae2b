//! Cancel requests, which reach the server on a connection of their own.
//!
//! Like libpq, the store leaves it to the server to close that connection. PgBouncer 1.18 exits if
//! the client closes it first, which tokio-postgres does by shutting the stream down.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::CancelToken;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::store::postgres::OUTAGE_TIMEOUT;

/// The way to the server of one connection.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) socket: SocketAddress,
    /// The server's name in the TLS handshake.
    pub(crate) host: String,
    pub(crate) tls: MakeRustlsConnect,
}

#[derive(Clone)]
pub(crate) enum SocketAddress {
    Tcp(SocketAddr),
    Unix(#[cfg_attr(not(unix), expect(dead_code, reason = "no host is a socket"))] PathBuf),
}

/// A stream whose shutdown sends nothing, and waits until the peer has closed the stream. As a
/// [`TlsConnect`], wraps the TLS stream too, whose shutdown would send a `close_notify` alert.
struct Lingering<T>(T);

impl Route {
    /// Cancels the running query of a connection. Waits for at most [`CANCEL_WAIT`], after which
    /// the request continues on the store's runtime, which shuts down with the store.
    pub(crate) async fn cancel(&self, token: CancelToken) {
        let route = self.clone();
        let request = tokio::spawn(timeout(OUTAGE_TIMEOUT, async move {
            if let Err(error) = route.connect_and_send(&token).await {
                tracing::debug!(%error, "failed to cancel a query");
            }
        }));
        drop(timeout(CANCEL_WAIT, request).await);
    }

    async fn connect_and_send(&self, token: &CancelToken) -> Result<(), Box<dyn Error>> {
        match &self.socket {
            SocketAddress::Tcp(address) => {
                let socket = TcpStream::connect(address).await?;
                self.send(socket, token).await
            }
            #[cfg(unix)]
            SocketAddress::Unix(path) => {
                let socket = tokio::net::UnixStream::connect(path).await?;
                self.send(socket, token).await
            }
            #[cfg(not(unix))]
            SocketAddress::Unix(_) => Err(io::Error::from(io::ErrorKind::Unsupported).into()),
        }
    }

    async fn send<S>(&self, socket: S, token: &CancelToken) -> Result<(), Box<dyn Error>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let Ok(tls) =
            MakeTlsConnect::<Lingering<S>>::make_tls_connect(&mut self.tls.clone(), &self.host);
        Ok(token.cancel_query_raw(Lingering(socket), Lingering(tls)).await?)
    }
}

impl<S, T: TlsConnect<S, Future: Send + 'static>> TlsConnect<S> for Lingering<T> {
    type Stream = Lingering<T::Stream>;
    type Error = T::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Stream, T::Error>> + Send>>;

    fn connect(self, stream: S) -> Self::Future {
        let handshake = self.0.connect(stream);
        Box::pin(async move { handshake.await.map(Lingering) })
    }
}

impl<S: TlsStream + Unpin> TlsStream for Lingering<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.0.channel_binding()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Lingering<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Lingering<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A cancel request has no response, and a server may close TLS without an alert. Any result
        // of a read therefore means that the server is done.
        drop(ready!(self.poll_read(cx, &mut ReadBuf::new(&mut [0]))));
        Poll::Ready(Ok(()))
    }
}

/// How long the caller of a query that has timed out waits for its cancellation.
const CANCEL_WAIT: Duration = Duration::from_secs(1);
