//! Tests of connections that a proxy forwards to a node whose secret the dialler knows.
//!
//! Any user can run such a proxy, which can then read and write on the connection. The node must
//! therefore admit it only at an address that the node advertises.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context, NodeBuilder, Peers, StartError};
use tellwire::settings::Preset;
use tellwire::testkit::proxy::Detours;
use tellwire::testkit::{FaultProxy, reserve_port};
use tellwire::transport::TransportError;
use tellwire::{Address, Node};
use tempfile::NamedTempFile;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::common::{LONG, within};

#[tokio::test]
async fn node_and_client_are_not_admitted_through_a_forwarded_port() {
    dial_through_forwarded_port(|| Node::builder("Shop")).await;
    dial_through_forwarded_port(|| with_secret().allow_plaintext()).await;
}

async fn dial_through_forwarded_port(builder: fn() -> NodeBuilder) {
    let endpoint = format!("tcp://127.0.0.1:{}", reserve_port());
    let server = serve(builder().listen(&endpoint).seeds([&endpoint])).await;
    let proxy = proxy_to(server.address().port()).await;
    let forwarded = address(proxy.address());
    let client = builder().client().start().await.unwrap();
    assert_eq!(ask_echo(&client, &forwarded).await, REFUSED);

    // The node learns the advertised address from the refusal, and dials that address.
    let node = builder().listen("tcp://127.0.0.1:0").seeds([&forwarded]);
    let node = node.preset(Preset::Local).start().await.unwrap();
    within("the node to join", node.cluster().when_up()).await.unwrap();
    let links = [client.associations(), node.associations()].concat();
    assert!(links.iter().all(|link| link.address != forwarded || link.activations == 0));
    proxy.handle().refuse();
    assert_eq!(ask_echo(&node, &server.address()).await, Ok(7));
}

#[tokio::test]
async fn command_is_not_admitted_through_a_forwarded_port() {
    let extra = reserve_port();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let server = serve(builder.also_listen(format!("tcp://127.0.0.1:{extra}"))).await;
    let file = user_secret_file();
    let by_option = ["--secret-file", file.as_str()];
    for port in [server.address().port(), extra] {
        let proxy = proxy_to(port).await;
        let forwarded = proxy.address().to_string();
        for (options, variable) in [(&[][..], ""), (&[], file.as_str()), (&by_option, "")] {
            let refusal = ping(&forwarded, options, variable).await.unwrap_err();
            assert!(refusal.contains("--allow-plaintext"), "{refusal}");
            assert_eq!(ping(&format!("localhost:{port}"), options, variable).await, Ok(()));
        }
        assert_eq!(ping(&forwarded, &["--allow-plaintext"], "").await, Ok(()));
    }
}

#[tokio::test]
async fn command_with_shared_secret_is_not_admitted_through_a_forwarded_port() {
    let file = shared_secret_file();
    let file = file.path().to_str().unwrap();
    for advertised in ["tcp://127.0.0.1:0", "tcp://localhost:0"] {
        let extra = reserve_port();
        let builder = with_secret().listen("tcp://127.0.0.1:0").advertise(advertised);
        let server = serve(builder.also_listen(format!("tcp://127.0.0.1:{extra}"))).await;
        for port in [server.listens_on().port(), extra] {
            let proxy = proxy_to(port).await;
            let forwarded = proxy.address().to_string();
            for (options, variable) in [(&["--secret-file", file][..], ""), (&[], file)] {
                let refusal = ping(&forwarded, options, variable).await.unwrap_err();
                assert!(refusal.contains("--allow-plaintext"), "{refusal}");
                assert_eq!(ping(&format!("localhost:{port}"), options, variable).await, Ok(()));
            }
            assert_eq!(ping(&forwarded, &["--allow-plaintext"], file).await, Ok(()));
        }
    }
}

#[tokio::test]
async fn command_with_shared_secret_reaches_a_wildcard_listener_but_not_its_forwarded_port() {
    let file = shared_secret_file();
    let options = ["--secret-file", file.path().to_str().unwrap()];
    // The advertised address stands for a NAT gateway. Nothing dials it, because the node is
    // standalone and the command keeps to the address at which it has found the node.
    let builder = with_secret().listen("tcp://0.0.0.0:0").advertise("tcp://gateway.test:1");
    let server = serve(builder.allow_plaintext().standalone()).await;
    let port = server.listens_on().port();
    assert_eq!(ping(&format!("127.0.0.1:{port}"), &options, "").await, Ok(()));
    let proxy = proxy_to(port).await;
    let refusal = ping(&proxy.address().to_string(), &options, "").await.unwrap_err();
    assert!(refusal.contains("--allow-plaintext"), "{refusal}");
}

#[tokio::test]
async fn command_with_shared_secret_is_admitted_at_any_name_of_an_advertised_proxy() {
    let file = shared_secret_file();
    let options = ["--secret-file", file.path().to_str().unwrap()];
    for (advertised, dialled) in [("127.0.0.1", "localhost"), ("localhost", "127.0.0.1")] {
        // Like a container, the node listens on another address than its published port has.
        let socket = SocketAddr::new(SECOND_LOOPBACK, reserve_port());
        let proxy = FaultProxy::to(socket).await.unwrap();
        let port = proxy.address().port();
        let builder = with_secret().listen(format!("tcp://{socket}")).admin(Peers::Trusted);
        let builder = builder.advertise(format!("tcp://{advertised}:{port}"));
        let Ok(_server) = builder.start().await else { return };
        assert_eq!(ping(&format!("{dialled}:{port}"), &options, "").await, Ok(()));
    }
}

#[tokio::test]
async fn node_on_localhost_holds_both_loopback_addresses() {
    // Not every system has IPv6.
    let Ok(other) = TcpListener::bind((Ipv6Addr::LOCALHOST, reserve_port())).await else { return };
    let taken = format!("tcp://localhost:{}", other.local_addr().unwrap().port());
    let error = with_secret().listen(taken).start().await.unwrap_err();
    assert!(matches!(error, StartError::Transport(TransportError::AddressInUse { .. })), "{error}");

    let server = serve(Node::builder("Shop").listen("tcp://localhost:0")).await;
    for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        let socket = SocketAddr::new(ip, server.address().port());
        TcpListener::bind(socket).await.unwrap_err();
        assert_eq!(ping(&socket.to_string(), &[], "").await, Ok(()));
    }
}

#[tokio::test]
async fn additional_endpoint_does_not_admit_the_advertised_port_of_its_host() {
    let port = reserve_port();
    let Ok(listener) = TcpListener::bind((SECOND_LOOPBACK, port)).await else { return };
    let extra = SocketAddr::new(SECOND_LOOPBACK, reserve_port());
    let builder = Node::builder("Shop").listen(format!("tcp://localhost:{port}"));
    let _server = serve(builder.also_listen(format!("tcp://{extra}"))).await;
    let forwarded = listener.local_addr().unwrap().to_string();
    let forward = tokio::spawn(forward(listener, extra));
    let refusal = ping(&forwarded, &[], "").await.unwrap_err();
    assert!(refusal.contains("--allow-plaintext"), "{refusal}");
    forward.abort();
}

#[tokio::test]
async fn other_address_of_localhost_is_not_admitted() {
    // The node binds another loopback address than the name leads to, like `::1` and `127.0.0.1`.
    let port = reserve_port();
    let builder = Node::builder("Shop").listen(format!("tcp://127.0.0.2:{port}"));
    let builder = builder.advertise(format!("tcp://localhost:{port}"));
    // Not every system has a second loopback address.
    let Ok(server) = builder.start().await else { return };
    server.spawn("/user/echo", echo).unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let forward = tokio::spawn(forward(listener, SocketAddr::new(SECOND_LOOPBACK, port)));
    let client = Node::builder("Shop").client().start().await.unwrap();
    assert_eq!(ask_echo(&client, &server.address()).await, REFUSED);
    forward.abort();
}

#[tokio::test]
async fn advertised_proxy_and_detour_are_admitted() {
    for host in ["127.0.0.1", "localhost"] {
        let port = reserve_port();
        let proxy = proxy_to(port).await;
        let advertised = format!("tcp://{host}:{}", proxy.address().port());
        let builder = Node::builder("Shop").listen(format!("tcp://127.0.0.1:{port}"));
        let server = serve(builder.advertise(&advertised)).await;
        let client = Node::builder("Shop").client().start().await.unwrap();
        assert_eq!(ask_echo(&client, &server.address()).await, Ok(7));
        assert_eq!(ping(&advertised, &[], "").await, Ok(()));
        assert_eq!(ping(&format!("127.0.0.1:{port}"), &[], "").await, Ok(()));
    }

    let server = serve(Node::builder("Shop").listen("tcp://127.0.0.1:0")).await;
    let port = server.address().port();
    let proxy = proxy_to(port).await;
    let mut detours = Detours::default();
    detours.lead((Ipv4Addr::LOCALHOST, port).into(), proxy.address());
    let client = Node::builder("Shop").client().transport(detours).start().await.unwrap();
    assert_eq!(ask_echo(&client, &server.address()).await, Ok(7));
}

async fn serve(builder: NodeBuilder) -> Node {
    let node = builder.preset(Preset::Local).admin(Peers::Trusted).start().await.unwrap();
    node.spawn("/user/echo", echo).unwrap();
    node
}

fn with_secret() -> NodeBuilder {
    Node::builder("Shop").shared_secret(SECRET)
}

fn shared_secret_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, SECRET).unwrap();
    file
}

/// Forwards every connection of `listener` to `target`.
async fn forward(listener: TcpListener, target: SocketAddr) {
    let mut connections = JoinSet::new();
    while let Ok((mut from, _)) = listener.accept().await {
        let mut to = TcpStream::connect(target).await.unwrap();
        connections.spawn(async move { copy_bidirectional(&mut from, &mut to).await });
    }
}

async fn proxy_to(port: u16) -> FaultProxy {
    FaultProxy::to((Ipv4Addr::LOCALHOST, port).into()).await.unwrap()
}

fn address(socket: SocketAddr) -> Address {
    format!("tcp://Shop@{socket}").parse().unwrap()
}

async fn echo(number: u32, cx: &mut Context) {
    cx.reply(&number).unwrap();
}

async fn ask_echo(dialler: &Node, server: &Address) -> Result<u32, AskError> {
    dialler.resolve(format!("{server}/user/echo")).unwrap().ask_if_up(&7_u32, LONG).await
}

/// Runs a query with `secret_file` as `TELLWIRE_SECRET_FILE` unless it is empty.
async fn ping(node: &str, options: &[&str], secret_file: &str) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
    if !secret_file.is_empty() {
        command.env(FILE, secret_file);
    }
    let output = command.args(["-n", node, "members"]).args(options).output().await.unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

/// Returns the file from which the nodes of this process take their user's secret.
fn user_secret_file() -> String {
    std::env::var(FILE).unwrap_or_else(|_| {
        let home = std::env::var("HOME").unwrap();
        Path::new(&home).join(".tellwire-secret").display().to_string()
    })
}

const SECRET: &str = "6f1ed002ab5595859014ebf0951522d9";
/// A loopback address that not every system has.
const SECOND_LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const FILE: &str = "TELLWIRE_SECRET_FILE";
const REFUSED: Result<u32, AskError> = Err(AskError::Failed(Reason::HandshakeRefused));
