//! Seed discovery through DNS SRV records, tested against a minimal name server.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::membership::ClusterSettings;
use tellwire::seeds::{Seeds, Srv};
use tellwire::testkit::reserve_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use crate::common::diagnostics::{explained, wait_for};
use crate::common::{Net, until, within};

const NAME: &str = "_cluster._tcp.shop.test.";

/// The SRV records for `localhost`, as pairs of priority and port. An empty list means that the
/// name does not exist.
type Records = Arc<Mutex<Vec<(u16, u16)>>>;

/// Binds the same port for UDP and TCP.
async fn bind() -> (UdpSocket, TcpListener) {
    let address = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    (UdpSocket::bind(address).await.unwrap(), TcpListener::bind(address).await.unwrap())
}

/// Starts a name server for a single name. The server answers over UDP, and over TCP for long
/// responses.
async fn server() -> (SocketAddr, Records) {
    let records = Records::default();
    let (udp, tcp) = bind().await;
    let address = udp.local_addr().unwrap();
    let udp_records = Arc::clone(&records);
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((count, from)) = udp.recv_from(&mut query).await {
            let mut answer = answer(&query[..count], &udp_records.lock().unwrap());
            if answer.len() > 512 {
                // Set the truncation flag, so that the client retries over TCP.
                answer.truncate(12);
                answer[2] |= 2;
                answer[4..12].fill(0);
            }
            udp.send_to(&answer, from).await.unwrap();
        }
    });
    let tcp_records = Arc::clone(&records);
    tokio::spawn(async move {
        while let Ok((mut link, _)) = tcp.accept().await {
            let mut query = vec![0; link.read_u16().await.unwrap().into()];
            link.read_exact(&mut query).await.unwrap();
            let answer = answer(&query, &tcp_records.lock().unwrap());
            link.write_u16(answer.len().try_into().unwrap()).await.unwrap();
            link.write_all(&answer).await.unwrap();
        }
    });
    (address, records)
}

/// Builds the response to a query, according to RFC 1035 and RFC 2782.
fn answer(query: &[u8], records: &[(u16, u16)]) -> Vec<u8> {
    let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
    let count = u16::try_from(records.len()).unwrap().to_be_bytes();
    let code = if records.is_empty() { 3 } else { 0 };
    let mut answer =
        [&query[..2], &[0x81, 0x80 | code, 0, 1], &count, &[0; 4], &query[12..end]].concat();
    for (priority, port) in records {
        answer.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 0, 0, 17]);
        answer.extend([priority.to_be_bytes(), [0, 0], port.to_be_bytes()].concat());
        answer.extend(b"\x09localhost\0");
    }
    answer
}

async fn node(server: SocketAddr) -> Node {
    let builder = Net::Tcp.builder().cluster_settings(ClusterSettings::local());
    builder.seeds_from(Srv::new(NAME).at(server)).start().await.unwrap()
}

#[tokio::test]
async fn nodes_discover_each_other_through_current_srv_records() {
    let (server, records) = server().await;
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(node(server).await);
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(
        nodes.iter().all(|node| node.cluster().members().is_empty()),
        "no node joins before the records exist"
    );
    let ports: Vec<_> = nodes.iter().map(|node| node.listens_on().port()).collect();
    *records.lock().unwrap() = ports.iter().map(|port| (1, *port)).collect();
    for node in &nodes {
        within("a member", node.cluster().when_up()).await.unwrap();
    }
    *records.lock().unwrap() = vec![(1, ports[2])];
    nodes.push(node(server).await);
    for node in &nodes {
        until("one cluster", || node.cluster().members().len() == 4).await;
    }
}

#[tokio::test]
async fn srv_records_are_limited_by_priority_and_a_failed_lookup_is_reported() {
    let (server, records) = server().await;
    let srv = Srv::new(NAME).at(server);
    assert_eq!(srv.find().await, Ok(vec![]), "an empty record set is not an error");
    *records.lock().unwrap() = (1_000..1_500).map(|port| (port / 1_499, port)).collect();
    records.lock().unwrap()[7].0 = 0;
    let found = srv.find().await.unwrap();
    assert_eq!((found.len(), found[0].as_str()), (64, "localhost:1000"));

    // No name server listens at this address.
    let unused = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    let node = node(unused).await;
    wait_for_lookup_failure(&node).await;
}

/// Waits until the node reports being unable to join because the lookup of [`NAME`] failed.
async fn wait_for_lookup_failure(node: &Node) {
    wait_for(node, Code::NodeNotJoined, |diagnostic| {
        diagnostic.cause == Some(Code::SeedLookupFailed) && diagnostic.message.contains(NAME)
    })
    .await;
}

/// How a query has reached [`scripted`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Via {
    Udp,
    Edns,
    Tcp,
}

/// A response code, and the SRV targets in wire format. The n-th target has port n.
type Reply = (u8, Vec<&'static [u8]>);

const LOCALHOST: &[u8] = b"\x09localhost\0";

/// Starts a name server that never sets the truncation flag. If `reply` returns `None`, the server
/// does not respond.
async fn scripted(reply: impl Fn(Via) -> Option<Reply> + Send + Sync + 'static) -> SocketAddr {
    let respond = Arc::new(move |query: &[u8], via| {
        let (code, targets) = reply(via)?;
        let end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 5;
        let header = [0x85, 0x80 | code, 0, 1, 0, targets.len().try_into().unwrap(), 0, 0, 0, 0];
        let mut response = [&query[..2], &header, &query[12..end]].concat();
        for (port, target) in (1..).zip(targets) {
            let length = (6 + target.len()).try_into().unwrap();
            response.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 0, 0, length, 0, 1, 0, 1, 0, port]);
            response.extend(target);
        }
        Some(response)
    });
    let (udp, tcp) = bind().await;
    let address = udp.local_addr().unwrap();
    let respond_by_udp = Arc::clone(&respond);
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut query).await {
            let via = if query[11] == 0 { Via::Udp } else { Via::Edns };
            if let Some(response) = respond_by_udp(&query[..length], via) {
                udp.send_to(&response, from).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        let mut unanswered = Vec::new();
        while let Ok((mut stream, _)) = tcp.accept().await {
            let Ok(length) = stream.read_u16().await else { continue };
            let mut query = vec![0; length.into()];
            stream.read_exact(&mut query).await.unwrap();
            let Some(response) = respond(&query, Via::Tcp) else {
                unanswered.push(stream);
                continue;
            };
            let length = u16::try_from(response.len()).unwrap().to_be_bytes();
            drop(stream.write_all(&[&length[..], &response].concat()).await);
        }
    });
    address
}

#[tokio::test]
async fn srv_returns_all_records_although_udp_answers_are_silently_shortened() {
    let consul = scripted(|via| match via {
        Via::Udp => Some((0, vec![LOCALHOST; 3])),
        Via::Edns => Some((0, vec![LOCALHOST; 15])),
        Via::Tcp => Some((0, vec![LOCALHOST; 40])),
    });
    assert_eq!(Srv::new(NAME).at(consul.await).find().await.unwrap().len(), 40);
}

#[tokio::test]
async fn srv_uses_edns_when_tcp_is_not_answered() {
    let firewalled = scripted(|via| match via {
        Via::Udp => Some((0, vec![LOCALHOST; 3])),
        Via::Edns => Some((0, vec![LOCALHOST; 7])),
        Via::Tcp => None,
    });
    assert_eq!(Srv::new(NAME).at(firewalled.await).find().await.unwrap().len(), 7);
}

#[tokio::test]
async fn srv_reports_server_errors() {
    // SERVFAIL, NOTIMP and REFUSED.
    for code in [2, 4, 5] {
        let server = scripted(move |_| Some((code, Vec::new()))).await;
        let error = Srv::new(NAME).at(server).find().await.unwrap_err();
        assert!(error.to_string().contains(NAME), "{error}");
    }
}

#[tokio::test]
async fn srv_accepts_underscores_and_skips_the_root_target() {
    let targets: [&[u8]; 3] = [b"\0", b"\x05web_1\x04test\0", b"\x0dxn--bcher-kva\x04test\0"];
    let server = scripted(move |_| Some((0, targets.to_vec()))).await;
    for name in ["shop_web.service.test", "_shop_web._tcp.service.test"] {
        let found = Srv::new(name).at(server).find().await.unwrap();
        assert_eq!(found, ["web_1.test:2", "xn--bcher-kva.test:3"]);
    }
}

#[tokio::test]
async fn failed_seed_lookup_diagnostic_names_dns_name() {
    let (server, records) = server().await;
    let node = node(server).await;
    wait_for_lookup_failure(&node).await;
    *records.lock().unwrap() = vec![(1, node.listens_on().port())];
    within("a member", node.cluster().when_up()).await.unwrap();
    assert_eq!(explained(&node).await, []);
}
