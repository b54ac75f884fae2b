//! Mock certificates for tests: an in-process transport whose peers present test-defined
//! certificates.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;

use super::{
    InProcessNetwork, Link, Listener, MayBe, PeerCertificate, PeerNames, Privacy, Transport,
    TransportError,
};
use crate::address::{Address, Endpoint};

/// A node's view of an in-process network, in which incoming peers present the certificate supplied
/// by the test, if any.
#[derive(Clone)]
pub(crate) struct MockCertificates {
    net: InProcessNetwork,
    next_certificate: NextCertificate,
    /// Whether dialled peers present a certificate too.
    certifies_dialled: bool,
}

/// A callback that returns the certificate of the next peer, if any.
type NextCertificate = Arc<dyn Fn() -> Option<PeerCertificate> + Send + Sync>;

/// Returns a client-only certificate that never expires.
pub(crate) fn client_certificate() -> PeerCertificate {
    let names = Vec::new();
    let may_be = MayBe::Anybody;
    let subject = String::new();
    PeerCertificate {
        names,
        may_be,
        is_client_only: true,
        is_revocable: false,
        subject,
        revalidate: Box::new(|| None),
        is_own_renewed: Box::new(|| false),
    }
}

impl MockCertificates {
    pub(crate) fn new(
        net: &InProcessNetwork,
        next_certificate: impl Fn() -> Option<PeerCertificate> + Send + Sync + 'static,
    ) -> Self {
        Self {
            net: net.clone(),
            next_certificate: Arc::new(next_certificate),
            certifies_dialled: false,
        }
    }

    /// Lets dialled peers present a certificate too.
    pub(crate) fn in_both_directions(self) -> Self {
        Self { certifies_dialled: true, ..self }
    }
}

#[async_trait]
impl Transport for MockCertificates {
    fn scheme(&self) -> &'static str {
        self.net.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.net.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        let listener = self.net.listen(endpoint).await?;
        Ok(Box::new(MockListener {
            listener,
            next_certificate: Arc::clone(&self.next_certificate),
        }))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let certificate = (self.next_certificate)();
        if certificate.as_ref().is_some_and(|certificate| certificate.is_client_only) {
            let source = io::Error::other("the certificate of the peer is client-only");
            return Err(TransportError::Unreachable { endpoint: to.endpoint(), source });
        }
        Ok(certify(self.net.dial(to).await?, certificate.filter(|_| self.certifies_dialled)))
    }
}

debug_by!(MockCertificates, |transport| transport.net);

struct MockListener {
    listener: Box<dyn Listener>,
    next_certificate: NextCertificate,
}

#[async_trait]
impl Listener for MockListener {
    fn endpoint(&self) -> &Endpoint {
        self.listener.endpoint()
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        let link = self.listener.accept().await?;
        Ok(certify(link, (self.next_certificate)()))
    }
}

debug_by!(MockListener, |mock| mock.listener);

fn certify(link: Link, certificate: Option<PeerCertificate>) -> Link {
    let Some(certificate) = certificate else { return link };
    let names = PeerNames::default();
    names.record(certificate);
    link.with_peer_names(names)
}
