//! Tests of connections that a proxy forwards to a node of the same user.
//!
//! Any user can run such a proxy, which can then read and write on the connection. The node must
//! therefore admit it only at an address that the node advertises.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context, NodeBuilder, Peers};
use tellwire::settings::Preset;
use tellwire::testkit::proxy::Detours;
use tellwire::testkit::{FaultProxy, reserve_port};
use tellwire::{Address, Node};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use crate::common::{LONG, within};

#[tokio::test]
async fn node_and_client_are_not_admitted_through_a_forwarded_port() {
    let endpoint = format!("tcp://127.0.0.1:{}", reserve_port());
    let server = serve(Node::builder("Shop").listen(&endpoint).seeds([&endpoint])).await;
    let proxy = proxy_to(server.address().port()).await;
    let forwarded = address(proxy.address());
    let client = Node::builder("Shop").client().start().await.unwrap();
    assert_eq!(ask_echo(&client, &forwarded).await, REFUSED);

    // The node learns the advertised address from the refusal, and dials that address.
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").seeds([&forwarded]);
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
async fn other_address_of_localhost_is_not_admitted() {
    // The node binds another loopback address than the name leads to, like `::1` and `127.0.0.1`.
    let port = reserve_port();
    let builder = Node::builder("Shop").listen(format!("tcp://127.0.0.2:{port}"));
    let builder = builder.advertise(format!("tcp://localhost:{port}"));
    // Not every system has a second loopback address.
    let Ok(server) = builder.start().await else { return };
    server.spawn("/user/echo", echo).unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.unwrap();
    let forward = async {
        let (mut from, _) = listener.accept().await.unwrap();
        let mut to = TcpStream::connect(("127.0.0.2", port)).await.unwrap();
        drop(copy_bidirectional(&mut from, &mut to).await);
        std::future::pending().await
    };
    let client = Node::builder("Shop").client().start().await.unwrap();
    let advertised = server.address();
    let answer = tokio::select! {
        answer = ask_echo(&client, &advertised) => answer,
        never = forward => never,
    };
    assert_eq!(answer, REFUSED);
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

const FILE: &str = "TELLWIRE_SECRET_FILE";
const REFUSED: Result<u32, AskError> = Err(AskError::Failed(Reason::HandshakeRefused));
