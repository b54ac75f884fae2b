//! Tests of link error classification: a node reacts to the kind of a transport error, regardless
//! of the error's wording.

use std::io;
use std::time::Duration;

use tellwire::Node;
use tellwire::address::{Address, Endpoint};
use tellwire::transport::{
    InProcessNetwork, Link, LinkError, LinkErrorKind, Listener, Privacy, Transport, TransportError,
};

/// A transport whose dials always fail with the given error.
#[derive(Debug)]
struct FailingDial {
    network: InProcessNetwork,
    error: fn() -> io::Error,
}

#[async_trait::async_trait]
impl Transport for FailingDial {
    fn scheme(&self) -> &'static str {
        self.network.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.network.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.network.listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        Err(TransportError::Unreachable { endpoint: to.endpoint(), source: (self.error)() })
    }
}

async fn first_seed_forms_cluster(error: fn() -> io::Error) -> bool {
    let transport = FailingDial { network: InProcessNetwork::new(), error };
    let builder = Node::builder("Test").listen("mem://first:1").transport(transport);
    let seeds = ["mem://Test@first:1", "mem://Test@second:1"];
    let node = builder.seeds(seeds).start().await.unwrap();
    tokio::time::sleep(Duration::from_secs(120)).await;
    !node.cluster().members().is_empty()
}

#[tokio::test(start_paused = true)]
async fn first_seed_forms_no_cluster_while_another_seed_rejects_its_credentials() {
    let rejected = || LinkError::new(LinkErrorKind::Authentication, "token expired").into();
    assert!(!first_seed_forms_cluster(rejected).await);
    assert!(first_seed_forms_cluster(|| io::Error::other("token expired")).await);
}

#[tokio::test(start_paused = true)]
async fn wording_decides_only_for_an_unclassified_error() {
    let unreachable = || LinkError::new(LinkErrorKind::Connect, "no certificate server").into();
    assert!(first_seed_forms_cluster(unreachable).await);
    assert!(!first_seed_forms_cluster(|| io::Error::other("bad certificate")).await);
}
