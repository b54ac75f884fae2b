//! Mock certificates for tests: an in-process transport whose peers present test-defined
//! certificates.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;

use super::{
    InProcessNetwork, Link, Listener, MayBe, PeerNames, Privacy, Proven, Transport, TransportError,
};
use crate::address::{Address, Endpoint};

/// A node's view of an in-process network, in which incoming peers present the certificate supplied
/// by the test, if any.
#[derive(Clone)]
pub(crate) struct Certified {
    net: InProcessNetwork,
    shown: Shown,
}

/// A callback that returns the certificate of the next peer, if any.
type Shown = Arc<dyn Fn() -> Option<Proven> + Send + Sync>;

/// Returns a client-only certificate that never expires.
pub(crate) fn of_client() -> Proven {
    let (names, may_be, subject) = (Vec::new(), MayBe::Anybody, String::new());
    Proven { names, may_be, is_of_client: true, subject, fault: Box::new(|| None) }
}

impl Certified {
    pub(crate) fn new(
        net: &InProcessNetwork,
        shown: impl Fn() -> Option<Proven> + Send + Sync + 'static,
    ) -> Self {
        Self { net: net.clone(), shown: Arc::new(shown) }
    }
}

#[async_trait]
impl Transport for Certified {
    fn scheme(&self) -> &'static str {
        self.net.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.net.privacy()
    }

    async fn listen(&self, at: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        let listener = self.net.listen(at).await?;
        Ok(Box::new(Door { listener, shown: Arc::clone(&self.shown) }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        if (self.shown)().is_some_and(|shown| shown.is_of_client) {
            let source = io::Error::other("the certificate of the peer is for clients alone");
            return Err(TransportError::Unreachable { endpoint: to.endpoint(), source });
        }
        self.net.dial(to).await
    }
}

debug_by!(Certified, |it| it.net);

struct Door {
    listener: Box<dyn Listener>,
    shown: Shown,
}

#[async_trait]
impl Listener for Door {
    fn endpoint(&self) -> &Endpoint {
        self.listener.endpoint()
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        let link = self.listener.accept().await?;
        let Some(shown) = (self.shown)() else { return Ok(link) };
        let names = PeerNames::default();
        names.note(shown);
        Ok(link.with_peer_names(names))
    }
}

debug_by!(Door, |it| it.listener);
