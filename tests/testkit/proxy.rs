//! Tests of the fault proxy over real sockets, both standalone and in front of a node.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::future::Future;
use std::io::ErrorKind;
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use tellwire::event::NodeEvent;
use tellwire::node::Observed;
use tellwire::testkit::proxy::{Cut, Detours, Direction, Drip, Flow, Mesh};
use tellwire::testkit::{FaultProxy, eventually, reserve_port};
#[cfg(feature = "quic")]
use tellwire::transport::{Identity, Quic};
use tellwire::{Node, Settings};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::time::Instant;

#[derive(serde::Serialize, serde::Deserialize, Debug, PartialEq)]
struct Count(u32);

tellwire::remote_messages! {
    table COUNTS, codec = tellwire::codec::Bincode;
    "proxy.v1.Count" => Count,
}

#[tokio::test]
async fn bytes_and_eof_pass_both_ways_without_faults() {
    let (proxy, _target, mut near, mut far) = linked().await;
    near.write_all(b"question").await.unwrap();
    near.shutdown().await.unwrap();
    assert_eq!(with_timeout(read_remaining(&mut far)).await, b"question");
    far.write_all(b"answer").await.unwrap();
    far.shutdown().await.unwrap();
    assert_eq!(with_timeout(read_remaining(&mut near)).await, b"answer");
    eventually("no link is left", TIMEOUT, || proxy.handle().links() == 0).await;
}

#[tokio::test]
async fn stall_delays_one_direction_without_loss() {
    let (proxy, _target, mut near, mut far) = linked().await;
    proxy.handle().stall(Direction::ToTarget);
    near.write_all(b"held").await.unwrap();
    far.write_all(b"free").await.unwrap();
    assert_eq!(read(&mut near, 4).await, b"free");
    let early = tokio::time::timeout(Duration::from_millis(50), far.read_u8()).await;
    assert!(early.is_err(), "{early:?} passed a stall");
    proxy.handle().pass();
    assert_eq!(read(&mut far, 4).await, b"held");
}

#[tokio::test]
async fn stalled_writer_eventually_gets_backpressure() {
    let (proxy, _target, mut near, mut far) = linked().await;
    proxy.handle().blackhole();
    let chunk = vec![7; 64 * 1024];
    let mut taken = 0;
    let write_timeout = Duration::from_millis(200);
    while let Ok(written) = tokio::time::timeout(write_timeout, near.write(&chunk)).await {
        taken += written.unwrap();
        assert!(taken < 64 << 20, "the proxy's buffer is unbounded");
    }
    proxy.handle().pass();
    assert!(read(&mut far, taken).await.iter().all(|byte| *byte == 7));
}

#[tokio::test]
async fn latency_bandwidth_and_drip_delay_delivery() {
    let (proxy, _target, mut near, mut far) = linked().await;
    let mut flow = Flow::default();
    flow.latency = Duration::from_millis(60);
    flow.jitter = Duration::from_millis(5);
    proxy.handle().set_flow(Direction::ToTarget, flow);
    assert!(transfer_time(&mut near, &mut far, 10).await >= Duration::from_millis(60));

    let mut flow = Flow::default();
    flow.bandwidth = NonZeroU64::new(100_000);
    proxy.handle().set_flow(Direction::ToTarget, flow);
    assert!(transfer_time(&mut near, &mut far, 10_000).await >= Duration::from_millis(99));

    let mut flow = Flow::default();
    let bytes = NonZeroUsize::new(2).unwrap();
    flow.drip = Some(Drip { bytes, every: Duration::from_millis(10) });
    proxy.handle().set_flow(Direction::ToTarget, flow);
    assert!(transfer_time(&mut near, &mut far, 20).await >= Duration::from_millis(90));
}

#[tokio::test]
async fn half_close_closes_only_one_direction() {
    let (proxy, _target, mut near, mut far) = linked().await;
    near.write_all(b"before").await.unwrap();
    assert_eq!(read(&mut far, 6).await, b"before");
    proxy.handle().half_close(Direction::ToTarget);
    assert_eq!(with_timeout(read_remaining(&mut far)).await, b"");
    near.write_all(b"into nowhere").await.unwrap();
    far.write_all(b"still here").await.unwrap();
    assert_eq!(read(&mut near, 10).await, b"still here");
    // The half-close does not affect later connections.
    let mut later = TcpStream::connect(proxy.address()).await.unwrap();
    let (mut accepted, _) = with_timeout(_target.accept()).await.unwrap();
    later.write_all(b"whole").await.unwrap();
    assert_eq!(read(&mut accepted, 5).await, b"whole");
}

#[tokio::test]
async fn reset_affects_both_ends_but_not_new_links() {
    let (proxy, target, mut near, mut far) = linked().await;
    proxy.handle().reset();
    for stream in [&mut near, &mut far] {
        let read = with_timeout(stream.read(&mut [0])).await;
        assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
    let mut near = TcpStream::connect(proxy.address()).await.unwrap();
    let (mut far, _) = with_timeout(target.accept()).await.unwrap();
    near.write_all(b"new").await.unwrap();
    assert_eq!(read(&mut far, 3).await, b"new");
}

#[tokio::test]
async fn corruption_changes_bytes_and_neither_adds_nor_drops_any() {
    let (proxy, _target, mut near, mut far) = linked().await;
    let mut flow = Flow::default();
    flow.corruption = 1.0;
    proxy.handle().set_flow(Direction::ToTarget, flow);
    near.write_all(&[0; 1000]).await.unwrap();
    near.shutdown().await.unwrap();
    let received = with_timeout(read_remaining(&mut far)).await;
    assert_eq!(received.len(), 1000);
    assert!(received.iter().any(|byte| *byte != 0));
}

#[tokio::test]
async fn new_links_are_refused_while_there_is_no_target_or_on_demand() {
    let proxy = FaultProxy::bind().await.unwrap();
    assert_refused(&proxy).await;
    let target = TcpListener::bind(("127.0.0.1", reserve_port())).await.unwrap();
    proxy.handle().set_target(target.local_addr().unwrap());
    let mut near = TcpStream::connect(proxy.address()).await.unwrap();
    let (mut far, _) = with_timeout(target.accept()).await.unwrap();
    proxy.handle().refuse();
    assert_refused(&proxy).await;
    near.write_all(b"open links stay").await.unwrap();
    assert_eq!(read(&mut far, 15).await, b"open links stay");
    drop(target);
    proxy.handle().pass();
    assert_refused(&proxy).await;
}

#[test]
fn dropped_proxy_closes_links_and_stops_tasks() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (proxy, _target, mut near, _far) = linked().await;
        let handle = proxy.handle().clone();
        let address = proxy.address();
        proxy.handle().blackhole();
        drop(proxy);
        assert!(with_timeout(near.read(&mut [0])).await.is_err());
        let is_idle = || Handle::current().metrics().num_alive_tasks() == 0;
        eventually("every task has ended", TIMEOUT, is_idle).await;
        assert!(TcpStream::connect(address).await.is_err());
        handle.pass();
        assert_eq!(handle.links(), 0);
    });
}

#[tokio::test]
async fn node_behind_proxy_recovers_from_reset() {
    let proxy = FaultProxy::bind().await.unwrap();
    let front = format!("tcp://{}", proxy.address());
    let builder = || Node::builder("Test").listen("tcp://127.0.0.1:0").settings(Settings::local());
    let (counts, mut inbox) = tokio::sync::mpsc::channel(64);
    let ada = builder().advertise(&front).start().await.unwrap();
    proxy.handle().set_target(([127, 0, 0, 1], ada.listens_on().port()).into());
    assert_eq!(ada.address().endpoint().to_string(), front);
    let path = ada.register::<Count, _>("/user/counter", counts).unwrap();
    let bob = builder().start().await.unwrap();
    let to_ada = bob.resolve(path).unwrap();
    to_ada.tell(&Count(1)).unwrap();
    assert_eq!(with_timeout(inbox.recv()).await, Some(Count(1)));
    proxy.handle().reset();
    // Retry, because a tell sent before the reset is noticed may be lost with the link.
    let arrived = async {
        loop {
            to_ada.tell(&Count(2)).unwrap();
            match tokio::time::timeout(Duration::from_millis(50), inbox.recv()).await {
                Ok(count) => return count,
                Err(_) => continue,
            }
        }
    };
    assert_eq!(with_timeout(arrived).await, Some(Count(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_without_target_causes_no_handshake_refusal() {
    let node = Node::builder("Test").listen("tcp://127.0.0.1:0").settings(Settings::local());
    let node = node.start().await.unwrap();
    let mut events = node.events();
    let mut proxies = Vec::new();
    for _ in 0..PROXIES {
        let proxy = FaultProxy::bind().await.unwrap();
        let path = format!("tcp://Test@{}/user/counter", proxy.address());
        node.resolve(path).unwrap().tell(&Count(1)).unwrap();
        proxies.push(proxy);
    }
    let mut given_up = 0;
    while given_up < PROXIES {
        match events.next().await.unwrap() {
            Observed::Item(NodeEvent::GaveUp { .. }) => given_up += 1,
            Observed::Item(event @ NodeEvent::HandshakeRefused { .. }) => panic!("{event}"),
            _ => {}
        }
    }
}

#[tokio::test]
async fn tcp_mesh_partitions_each_pair_and_direction_separately() {
    assert_partitions_each_pair(Mesh::start(3).await.unwrap(), "tcp", |detours| detours).await;
}

#[cfg(feature = "quic")]
#[tokio::test]
async fn udp_mesh_partitions_each_pair_and_direction_separately() {
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = generated.cert.pem();
    let key = generated.signing_key.serialize_pem();
    let identity = Identity::from_pem(&certificate, key, &certificate).unwrap();
    let over = |detours: Detours| detours.over(Quic::new(identity.clone()));
    assert_partitions_each_pair(Mesh::start_udp(3).await.unwrap(), "quic", over).await;
}

async fn assert_partitions_each_pair(mesh: Mesh, scheme: &str, over: impl Fn(Detours) -> Detours) {
    let mut nodes = Vec::new();
    let mut inboxes = Vec::new();
    for number in 0..3 {
        // Convert the detours to text and back, as a child process would read them from its
        // environment.
        let detours: Detours = mesh.detours(number).to_string().parse().unwrap();
        let node = Node::builder("Test").listen(format!("{scheme}://127.0.0.1:0"));
        let node = node.transport(over(detours)).settings(fast_liveness_settings());
        let node = node.advertise(mesh.endpoint(number).replace("tcp", scheme));
        let node = node.start().await.unwrap();
        mesh.set_target(number, ([127, 0, 0, 1], node.listens_on().port()).into());
        let (counts, inbox) = tokio::sync::mpsc::channel(64);
        node.register::<Count, _>("/user/counter", counts).unwrap();
        nodes.push(node);
        inboxes.push(inbox);
    }
    let tell = |from: usize, to: usize, count: u32| {
        let path = nodes[to].path("/user/counter").unwrap();
        nodes[from].resolve(path).unwrap().tell(&Count(count)).unwrap();
    };
    let routes = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
    for (from, to) in routes {
        tell(from, to, 1);
        assert_eq!(with_timeout(inboxes[to].recv()).await, Some(Count(1)), "from {from} to {to}");
    }

    mesh.deafen(0, 1);
    tell(0, 1, 2);
    tell(1, 0, 3);
    tell(2, 1, 4);
    assert_eq!(with_timeout(inboxes[0].recv()).await, Some(Count(3)));
    assert_eq!(with_timeout(inboxes[1].recv()).await, Some(Count(4)));
    mesh.heal();
    assert_eq!(with_timeout(inboxes[1].recv()).await, Some(Count(2)));

    mesh.split(&[2], Cut::Silent);
    tell(0, 2, 5);
    tell(0, 1, 6);
    assert_eq!(with_timeout(inboxes[1].recv()).await, Some(Count(6)));
    assert!(inboxes[2].try_recv().is_err());
    mesh.heal();
    assert_eq!(with_timeout(inboxes[2].recv()).await, Some(Count(5)));

    mesh.cut(1, 2, Cut::Reset);
    eventually("the reset is noticed", TIMEOUT, || {
        mesh.way(1, 2).links() + mesh.way(2, 1).links() == 0
    })
    .await;
    mesh.heal();
    // Retry, because a tell sent before the reset is noticed may be lost with the link.
    let arrived = async {
        loop {
            tell(1, 2, 7);
            if let Ok(count) = tokio::time::timeout(SHORT, inboxes[2].recv()).await {
                return count;
            }
        }
    };
    assert_eq!(with_timeout(arrived).await, Some(Count(7)));
}

/// Returns settings that quickly detect links that fail silently.
fn fast_liveness_settings() -> Settings {
    let mut settings = Settings::local();
    settings.association.ping_interval = Duration::from_millis(300);
    settings.association.liveness_timeout = Duration::from_secs(2);
    settings
}

/// Returns a proxy, its target, and both ends of a connection through the proxy.
async fn linked() -> (FaultProxy, TcpListener, TcpStream, TcpStream) {
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = FaultProxy::bind_port(reserve_port()).await.unwrap();
    proxy.handle().set_target(target.local_addr().unwrap());
    let near = TcpStream::connect(proxy.address()).await.unwrap();
    let (far, _) = with_timeout(target.accept()).await.unwrap();
    (proxy, target, near, far)
}

async fn transfer_time(near: &mut TcpStream, far: &mut TcpStream, bytes: usize) -> Duration {
    let start = Instant::now();
    near.write_all(&vec![1; bytes]).await.unwrap();
    read(far, bytes).await;
    start.elapsed()
}

async fn read(stream: &mut TcpStream, bytes: usize) -> Vec<u8> {
    let mut buffer = vec![0; bytes];
    with_timeout(stream.read_exact(&mut buffer)).await.unwrap();
    buffer
}

async fn read_remaining(stream: &mut TcpStream) -> Vec<u8> {
    let mut buffer = Vec::new();
    stream.read_to_end(&mut buffer).await.unwrap();
    buffer
}

async fn assert_refused(proxy: &FaultProxy) {
    let refused = async {
        match TcpStream::connect(proxy.address()).await {
            Ok(mut stream) => stream.read(&mut [0]).await.is_err(),
            Err(_) => true,
        }
    };
    assert!(with_timeout(refused).await, "the link was not refused");
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("the operation timed out")
}

/// A short timeout for receiving a message that may have been lost.
const SHORT: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of proxies without a target. The node dials each proxy several times.
const PROXIES: usize = 50;
