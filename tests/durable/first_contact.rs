//! Messages that a client or a joining member sends before it has heard from its cluster.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tellwire::Node;
use tellwire::address::{Address, Endpoint};
use tellwire::event::Reason;
use tellwire::group::{RouteAskError, RouteError};
use tellwire::node::{Context, NodeBuilder};
use tellwire::seeds::{Seeds, SeedsError};
use tellwire::testkit::{Network, SimulatedDatabase};
use tellwire::transport::{InProcessNetwork, Link, Listener, Privacy, Transport, TransportError};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::fixtures::WAIT;

const SEED: &str = "mem://Test@node:1";
const SECOND: Duration = Duration::from_secs(1);

fn builder(network: &InProcessNetwork) -> NodeBuilder {
    Node::builder("Test").transport(network.clone())
}

async fn member(network: &InProcessNetwork, port: u16) -> Node {
    builder(network).listen(format!("mem://node:{port}")).seeds([SEED]).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn first_tells_wait_for_the_first_contact_and_keep_their_routing() {
    let network = InProcessNetwork::new();
    let host = member(&network, 1).await;
    host.cluster().when_up().await.unwrap();
    let (sender, mut received) = mpsc::unbounded_channel();
    let record = move |number: u64, cx: &mut Context| {
        sender.send((number, cx.path().local().to_owned())).unwrap();
        std::future::ready(())
    };
    for name in ["/user/a", "/user/b", "/user/c"] {
        host.spawn(name, record.clone()).unwrap();
        host.group("workers").join(name).unwrap();
    }
    host.entities("carts", move |_| record.clone()).start().unwrap();
    host.entity("carts", "ada").wait_for_location().await;

    for is_client in [true, false] {
        let node = if is_client {
            builder(&network).client().seeds([SEED]).start().await.unwrap()
        } else {
            member(&network, 2).await
        };
        node.entity("carts", "ada").tell(&100_u64).unwrap();
        node.group("workers").tell_any(&101_u64).unwrap();
        node.group("workers").role("absent").tell_any(&102_u64).unwrap();
        for key in 0..8_u64 {
            node.group("workers").tell_by(&key.to_string(), &key).unwrap();
        }
        // A command-line tool exits right away.
        if is_client {
            node.shutdown(WAIT).await;
        }
        sleep(5 * SECOND).await;
        let mut handled = Vec::from_iter(std::iter::from_fn(|| received.try_recv().ok()));
        handled.sort();
        assert!(handled.iter().map(|(number, _)| *number).eq((0..8).chain([100, 101])));
        for (key, path) in &handled[..8] {
            let expected = host.group("workers").member_for(&key.to_string()).unwrap();
            assert_eq!(path, expected.path().local());
        }
        assert_eq!(node.stats().dead_letters_for(Reason::Unreachable), 1);
        let later = node.group("none").tell_any(&1_u64);
        assert!(matches!(later, Err(RouteError::Empty { .. })), "{later:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn accepted_first_tell_is_delivered_whenever_it_is_sent() {
    let mut accepted = 0;
    for delay in (0..1_200).step_by(15).map(Duration::from_millis) {
        let network = Network::builder(2).seeds([0]).latency(SECOND / 20).start().await.unwrap();
        let (host, node) = (network.node(0).unwrap(), network.node(1).unwrap());
        node.cluster().when_up().await.unwrap();
        sleep(delay).await;
        let (sender, mut received) = mpsc::unbounded_channel();
        let record = move |number: u64, _: &mut Context| {
            sender.send(number).unwrap();
            std::future::ready(())
        };
        host.spawn("/user/a", record).unwrap();
        host.group("workers").join("/user/a").unwrap();
        if node.group("workers").tell_any(&1_u64).is_ok() {
            accepted += 1;
            assert_eq!(timeout(WAIT, received.recv()).await, Ok(Some(1)), "after {delay:?}");
        }
    }
    assert!(accepted > 0);
}

#[tokio::test(start_paused = true)]
async fn client_whose_seeds_are_down_says_so() {
    let client = builder(&InProcessNetwork::new()).client().seeds([SEED]).start().await.unwrap();
    client.group("workers").tell_any(&1_u64).unwrap();
    client.entity("carts", "ada").tell(&1_u64).unwrap();
    let errors = [
        client.group("workers").ask_any::<_, u64>(&1_u64, 5 * SECOND).await.unwrap_err(),
        client.entity("carts", "ada").ask::<_, u64>(&1_u64, 5 * SECOND).await.unwrap_err(),
    ];
    for error in errors {
        let names_seed = |why: &str| why.starts_with("no seed was reached") && why.contains(SEED);
        assert!(matches!(&error, RouteAskError::NoContact { why } if names_seed(why)), "{error}");
    }
    sleep(3_600 * SECOND).await;
    assert_eq!(client.stats().dead_letters_for(Reason::Unreachable), 2);
    assert!(matches!(client.group("workers").tell_any(&1_u64), Err(RouteError::NoContact { .. })));
}

#[tokio::test(start_paused = true)]
async fn local_member_receives_tells_while_the_seeds_are_down() {
    let node = member(&InProcessNetwork::new(), 2).await;
    node.group("workers").tell_any(&1_u64).unwrap();
    let (sender, mut received) = mpsc::unbounded_channel();
    let record = move |number: u64, _: &mut Context| {
        sender.send(number).unwrap();
        std::future::ready(())
    };
    node.spawn("/user/a", record).unwrap();
    node.group("workers").join("/user/a").unwrap();
    node.group("workers").tell_any(&2_u64).unwrap();
    for number in [1, 2] {
        assert_eq!(timeout(SECOND, received.recv()).await, Ok(Some(number)));
    }
}

#[tokio::test(start_paused = true)]
async fn post_of_a_client_is_announced_through_its_gateway() {
    let (network, database) = (InProcessNetwork::new(), SimulatedDatabase::new());
    let (sender, mut received) = mpsc::unbounded_channel();
    let mut hosts = Vec::new();
    for port in 1..=3 {
        let (host, sender) = (member(&network, port).await, sender.clone());
        let record = move |_: &mut u64, number: u64, _: &mut Context| {
            sender.send(number).unwrap();
            std::future::ready(())
        };
        host.entities_with("carts", 0, record)
            .persist_in(&database.connect().store())
            .start()
            .unwrap();
        hosts.push(host);
    }
    let client = builder(&network).client().seeds([SEED]).start().await.unwrap();
    client.entity("carts", "first").send(&0_u64).await.unwrap();
    received.recv().await;
    sleep(WAIT).await;
    let store = database.connect().store();
    for key in 0..10_u64 {
        let cart = client.entity("carts", &key.to_string());
        store.transaction().post(&cart, &key).unwrap().commit().await.unwrap();
        assert_eq!(timeout(SECOND / 10, received.recv()).await, Ok(Some(key)));
    }
}

#[derive(Debug, Default)]
struct PanicsOnce(AtomicBool);

#[async_trait]
impl Seeds for PanicsOnce {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        assert!(self.0.swap(true, Ordering::Relaxed), "intentional panic");
        Ok(vec![SEED.to_owned()])
    }
}

#[tokio::test(start_paused = true)]
async fn node_joins_after_a_panic_in_its_source_of_seeds() {
    let network = InProcessNetwork::new();
    let _seed = member(&network, 1).await;
    let node = builder(&network).listen("mem://node:2").seeds_from(PanicsOnce::default());
    timeout(WAIT, node.start().await.unwrap().cluster().when_up()).await.unwrap().unwrap();
}

/// A transport whose first dial and first accept panic.
#[derive(Debug)]
struct Panicking<T> {
    inner: T,
    has_panicked: AtomicBool,
}

impl<T> Panicking<T> {
    fn new(inner: T) -> Self {
        Self { inner, has_panicked: AtomicBool::new(false) }
    }

    fn panic_once(&self) {
        assert!(self.has_panicked.swap(true, Ordering::Relaxed), "intentional panic");
    }
}

#[async_trait]
impl Transport for Panicking<InProcessNetwork> {
    fn scheme(&self) -> &'static str {
        self.inner.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.inner.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        Ok(Box::new(Panicking::new(self.inner.listen(endpoint).await?)))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.panic_once();
        self.inner.dial(to).await
    }
}

#[async_trait]
impl Listener for Panicking<Box<dyn Listener>> {
    fn endpoint(&self) -> &Endpoint {
        self.inner.endpoint()
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        self.panic_once();
        self.inner.accept().await
    }
}

#[tokio::test(start_paused = true)]
async fn node_joins_after_panics_in_the_transports() {
    let network = InProcessNetwork::new();
    let mut nodes = Vec::new();
    for port in 1..=2 {
        let builder = Node::builder("Test").transport(Panicking::new(network.clone()));
        let node =
            builder.listen(format!("mem://node:{port}")).seeds([SEED]).start().await.unwrap();
        timeout(WAIT, node.cluster().when_up()).await.unwrap().unwrap();
        nodes.push(node);
    }
    assert_eq!(nodes[1].cluster().members().len(), 2);
}
