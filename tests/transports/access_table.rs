//! Checks every cell of the access table in `docs/reference/security.md`.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tellwire::admin::{Admin, AdminError};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::transport::{
    Identity, Link, Listener, Privacy, TcpTransport, Tls, Transport, TransportError,
};
use tellwire::watch::Cause;
use tellwire::{Address, Endpoint, Node, Store};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::pki::Authority;
use crate::common::{
    Double, Doubled, LONG, SYSTEM, ask_service, long_link_timeouts, until, within,
};

const SECURITY_DOC: &str = include_str!("../../docs/reference/security.md");

/// The operations to attempt, in the order of the table's columns.
const COLUMNS: [&str; 10] = [
    "join",
    "tell",
    "watch",
    "shared state",
    "groups",
    "singletons",
    "journals",
    "queries",
    "commands",
    "dashboard",
];

/// A peer that attempts every operation on a node.
struct Guest {
    node: Node,
    /// The host name that the peer sends in requests to the dashboard.
    host: &'static str,
    /// The timeout for service requests. A peer that is not admitted gets no response.
    timeout: Duration,
}

/// A TCP transport on which a node does not offer the secret of its user.
#[derive(Debug)]
struct WithoutSecret(TcpTransport);

#[async_trait::async_trait]
impl Transport for WithoutSecret {
    fn scheme(&self) -> &'static str {
        self.0.scheme()
    }

    fn privacy(&self) -> Privacy {
        Privacy::Local
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.0.listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.0.dial(to).await
    }
}

#[tokio::test]
async fn permissions_match_documented_access_table() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let ca_file = folder.path().join("ca.pem");
    std::fs::write(&ca_file, authority.pem()).unwrap();

    let tcp = || Node::builder(SYSTEM).listen("tcp://127.0.0.1:0");
    let stranger = || tcp().transport(WithoutSecret(TcpTransport::new()));
    let open = tcp().allow_plaintext();
    let tls = |names: &[&str]| {
        let tls = Tls::new(authority.identity(names));
        Node::builder(SYSTEM).listen("tls://127.0.0.1:0").transport(tls)
    };
    let client = |identity| Node::builder(SYSTEM).client().transport(Tls::new(identity));
    let host: &[&str] = &["127.0.0.1"];
    let laptop = authority.identity(&["laptop"]);
    let anonymous = Identity::anonymous(ca_file).unwrap();
    let local_host = "127.0.0.1";
    let remote_host = "web-1.shop";
    let rows = [
        ("The same user, at a `tcp://` node", tcp(), tcp(), local_host, LONG),
        ("Another local user, at a `tcp://` node", tcp(), stranger(), local_host, SHORT_TIMEOUT),
        (
            "Anyone, at a `tcp://` node with `allow_plaintext()`",
            open,
            stranger(),
            remote_host,
            LONG,
        ),
        ("Holder of a node certificate", tls(host), tls(host), remote_host, LONG),
        ("Holder of a client certificate", tls(host), client(laptop), remote_host, LONG),
        (
            "No certificate, at a `tls://` node",
            tls(host),
            client(anonymous),
            remote_host,
            SHORT_TIMEOUT,
        ),
    ];
    assert!(SECURITY_DOC.contains(&format!("| Peer | {} |", COLUMNS.join(" | "))));
    let rows = rows.map(|(peer, server, guest, host, timeout)| {
        tokio::spawn(async move {
            let server = start(server.dashboard("127.0.0.1:0")).await;
            let guest = start(guest).await;
            let guest = Guest { node: guest, host, timeout };
            let mut row = format!("| {peer} |");
            for column in COLUMNS {
                let is_allowed = within(column, guest.is_allowed(column, &server)).await;
                row += if is_allowed { " yes |" } else { " no |" };
            }
            row
        })
    });
    for row in rows {
        let row = row.await.unwrap();
        assert!(SECURITY_DOC.contains(&row), "{row}");
    }
}

async fn start(builder: NodeBuilder) -> Node {
    let builder = builder.settings(long_link_timeouts()).replies_in_any_format();
    let node = builder.admin(Peers::Trusted).start().await.unwrap();
    let double = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    node.spawn("/user/double", double).unwrap();
    node
}

impl Guest {
    async fn is_allowed(&self, column: &str, server: &Node) -> bool {
        let actor = self.node.resolve(server.path("/user/double").unwrap()).unwrap();
        let admin = Admin::new(&self.node, &server.address()).unwrap();
        match column {
            "join" => {
                let cluster = self.node.cluster();
                // A node whose handshake is refused keeps trying to join.
                let refused = until("a refusal", || self.node.stats().handshakes_refused > 0);
                cluster.join([server.address()]).await.is_ok()
                    && tokio::select! {
                        up = cluster.when_up() => up.is_ok(),
                        () = refused => false,
                    }
            }
            "tell" => actor.ask_if_up(&Double(4), LONG).await == Ok(Doubled(8)),
            "watch" => {
                let unknown = self.node.resolve(server.path("/user/nobody").unwrap()).unwrap();
                let terminated = unknown.watch().unreachable_after(SHORT_TIMEOUT).await.unwrap();
                terminated.cause == Cause::Unknown
            }
            "shared state" => self.can_write("prices", server).await,
            "groups" => self.can_write("\0group/workers", server).await,
            "singletons" => {
                let age = (1_u32, self.node.address().to_string());
                self.is_accepted(("singleton", "Claim"), &("till", 1_u64, age), server).await
            }
            "journals" => {
                let journal = self.node.journal("doubles", &Store::in_memory()).unwrap();
                journal.append(&Double(4)).await.unwrap();
                let follower = journal.follow(&actor).named("double").start().unwrap();
                let is_done = || follower.confirmed() == 1 || follower.last_error().is_some();
                until("the record to be confirmed or refused", is_done).await;
                follower.confirmed() == 1
            }
            "queries" => admin.ping().await.is_ok(),
            "commands" => {
                let unknown = "tcp://Nobody@127.0.0.1:1".parse().unwrap();
                // `Refused` means that the command was authorized, and failed only because there is
                // no such member.
                matches!(admin.down(&unknown).await, Err(AdminError::Refused { .. }))
            }
            "dashboard" => {
                let page = server.page_address().unwrap();
                let url = admin.dashboard_url().await.ok().flatten();
                let path = url.map_or("/".into(), |url| url.replace(&format!("http://{page}"), ""));
                serves_dashboard(page, &path, self.host).await
            }
            other => panic!("unknown column {other}"),
        }
    }

    /// Attempts a write to a shared state, using the message that a member's service sends. Returns
    /// whether the write was accepted.
    async fn can_write(&self, state: &str, server: &Node) -> bool {
        let content = (0_u8, "bincode:a.v1.A", [1_u8].as_slice());
        let store = (6_u8, state, "key", 1_u64, content);
        self.is_accepted(("state", "State"), &store, server).await
    }

    async fn is_accepted(
        &self,
        service: (&str, &str),
        content: &impl Serialize,
        server: &Node,
    ) -> bool {
        ask_service((&self.node, server), service, content, self.timeout).await.is_ok()
    }
}

/// Returns whether the dashboard serves a request with `host` in the `Host` header.
async fn serves_dashboard(page: SocketAddr, path: &str, host: &str) -> bool {
    let mut stream = TcpStream::connect(page).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response.starts_with("HTTP/1.1 200")
}

/// The timeout for a peer that is not admitted.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
