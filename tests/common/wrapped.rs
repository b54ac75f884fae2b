//! Transport wrapper for intercepting dialled links.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use tellwire::address::{Address, Endpoint};
use tellwire::transport::{
    InProcessNetwork, Link, Listener, Privacy, TcpTransport, Transport, TransportError,
};
use tokio::io::{AsyncWriteExt, DuplexStream, join};
use tokio::task::AbortHandle;

use crate::common::Net;

/// A transport that dials through an inner transport and applies a function to each dialled link.
#[derive(Clone)]
pub(crate) struct WrappedTransport {
    inner: Arc<dyn Transport>,
    map_link: Arc<dyn Fn(Link) -> Link + Send + Sync>,
}

impl WrappedTransport {
    pub(crate) fn over(net: &Net, map_link: impl Fn(Link) -> Link + Send + Sync + 'static) -> Self {
        let inner: Arc<dyn Transport> = match net {
            Net::Tcp => Arc::new(TcpTransport::new()),
            #[cfg(feature = "tls")]
            Net::Tls(tls) => Arc::new(tls.clone()),
            #[cfg(feature = "quic")]
            Net::Quic(quic) => Arc::new(quic.clone()),
            Net::Mem(network) => Arc::new(InProcessNetwork::clone(network)),
        };
        Self { inner, map_link: Arc::new(map_link) }
    }

    /// Returns a transport and a counter of the links that the transport has dialled.
    pub(crate) fn counting(net: &Net) -> (Self, Arc<AtomicUsize>) {
        let dials = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&dials);
        let count = move |link| {
            counted.fetch_add(1, Ordering::SeqCst);
            link
        };
        (Self::over(net, count), dials)
    }

    /// Returns a transport whose dialled links can be broken with [`BreakableLinks::break_links`].
    pub(crate) fn breaking(net: &Net) -> (Self, BreakableLinks) {
        let links = BreakableLinks::default();
        let shared_links = links.clone();
        (Self::over(net, move |link| shared_links.wrap(link)), links)
    }
}

#[async_trait]
impl Transport for WrappedTransport {
    fn scheme(&self) -> &'static str {
        self.inner.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.inner.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.inner.listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.inner.dial(to).await.map(|link| (self.map_link)(link))
    }
}

impl fmt::Debug for WrappedTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Wrapped").field(&self.inner).finish()
    }
}

/// A set of links that a test can break at any point in the byte stream.
#[derive(Debug, Clone, Default)]
pub(crate) struct BreakableLinks(Arc<Mutex<Vec<AbortHandle>>>);

impl BreakableLinks {
    /// Breaks every link dialled so far. Data in flight is lost.
    pub(crate) fn break_links(&self) {
        for task in self.0.lock().unwrap().drain(..) {
            task.abort();
        }
    }

    fn wrap(&self, link: Link) -> Link {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let task = tokio::spawn(relay(far, link)).abort_handle();
        self.0.lock().unwrap().push(task);
        let (reader, writer) = tokio::io::split(near);
        Link::new(reader, writer, "a wire that can be cut")
    }
}

async fn relay(mut far: DuplexStream, link: Link) {
    let (reader, writer) = link.split();
    let mut link = join(reader, writer);
    // When either direction ends, both directions are closed.
    drop(tokio::io::copy_bidirectional(&mut far, &mut link).await);
    drop(link.shutdown().await);
}
