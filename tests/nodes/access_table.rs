//! Checks every cell of the access table in `docs/reference/security.md`.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tellwire::Node;
use tellwire::admin::{Admin, AdminError};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::service::journal::Store;
use tellwire::service::watch::Cause;
use tellwire::transport::{Identity, Tls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::pki::Authority;
use crate::common::{Double, Doubled, LONG, SYSTEM, ask_service, patient, until, within};

const PAGE: &str = include_str!("../../docs/reference/security.md");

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
    patience: Duration,
}

#[tokio::test]
async fn each_may_ask_what_the_manual_says() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let authorities = folder.path().join("ca.pem");
    std::fs::write(&authorities, authority.pem()).unwrap();

    let tcp = |_| Node::builder(SYSTEM).listen("tcp://127.0.0.1:0");
    let tls = |names: &[&str]| {
        let tls = Tls::new(authority.identity(names));
        Node::builder(SYSTEM).listen("tls://127.0.0.1:0").transport(tls)
    };
    let client = |identity| Node::builder(SYSTEM).client().transport(Tls::new(identity));
    let host: &[&str] = &["127.0.0.1"];
    let (laptop, nobody) =
        (authority.identity(&["laptop"]), Identity::anonymous(authorities).unwrap());
    let (here, elsewhere) = ("127.0.0.1", "web-1.shop");
    let rows = [
        ("Any local user, at a `tcp://` node", tcp(host), tcp(host), here, LONG),
        ("Anyone who reaches the port of a `tcp://` node", tcp(host), tcp(host), elsewhere, LONG),
        ("Holder of a node certificate", tls(host), tls(host), elsewhere, LONG),
        ("Holder of a client certificate", tls(host), client(laptop), elsewhere, LONG),
        ("No certificate, at a `tls://` node", tls(host), client(nobody), elsewhere, SHORT),
    ];
    assert!(PAGE.contains(&format!("| Peer | {} |", COLUMNS.join(" | "))));
    let rows = rows.map(|(who, shop, guest, host, patience)| {
        tokio::spawn(async move {
            let (shop, guest) = (start(shop.page("127.0.0.1:0")).await, start(guest).await);
            let guest = Guest { node: guest, host, patience };
            let mut row = format!("| {who} |");
            for column in COLUMNS {
                let may = within(column, guest.may(column, &shop)).await;
                row += if may { " yes |" } else { " no |" };
            }
            row
        })
    });
    for row in rows {
        let row = row.await.unwrap();
        assert!(PAGE.contains(&row), "{row}");
    }
}

async fn start(builder: NodeBuilder) -> Node {
    let builder = builder.settings(patient()).replies_in_any_format();
    let node = builder.admin(Peers::Trusted).start().await.unwrap();
    let double = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    node.spawn("/user/double", double).unwrap();
    node
}

impl Guest {
    async fn may(&self, column: &str, shop: &Node) -> bool {
        let actor = self.node.resolve(shop.path("/user/double").unwrap()).unwrap();
        let admin = Admin::new(&self.node, &shop.address()).unwrap();
        match column {
            "join" => {
                let cluster = self.node.cluster();
                cluster.join([shop.address()]).await.is_ok() && cluster.when_up().await.is_ok()
            }
            "tell" => actor.ask_if_up(&Double(4), LONG).await == Ok(Doubled(8)),
            "watch" => {
                let nobody = self.node.resolve(shop.path("/user/nobody").unwrap()).unwrap();
                let end = nobody.watch().unreachable_after(SHORT).await.unwrap();
                end.cause == Cause::Unknown
            }
            "shared state" => self.writes("prices", shop).await,
            "groups" => self.writes("\0group/workers", shop).await,
            "singletons" => {
                let age = (1_u32, self.node.address().to_string());
                self.is_heard(("singleton", "Claim"), &("till", 1_u64, age), shop).await
            }
            "journals" => {
                let journal = self.node.journal("doubles", &Store::in_memory()).unwrap();
                journal.append(&Double(4)).await.unwrap();
                let follower = journal.follow(&actor).start().unwrap();
                let is_over = || follower.confirmed() == 1 || follower.trouble().is_some();
                until("the record to be handled, or not", is_over).await;
                follower.confirmed() == 1
            }
            "queries" => admin.ping().await.is_ok(),
            "commands" => {
                let nobody = "tcp://Nobody@127.0.0.1:1".parse().unwrap();
                // `Refused` means that the command was authorized, and failed only because there is
                // no such member.
                matches!(admin.down(&nobody).await, Err(AdminError::Refused { .. }))
            }
            "dashboard" => shows(shop.page_address().unwrap(), self.host).await,
            other => panic!("nobody asks for {other}"),
        }
    }

    /// Attempts a write to a shared state, using the message that a member's service sends. Returns
    /// whether the write was accepted.
    async fn writes(&self, state: &str, shop: &Node) -> bool {
        let content = (0_u8, "bincode:a.v1.A", [1_u8].as_slice());
        let store = (6_u8, state, "key", 1_u64, content);
        self.is_heard(("state", "State"), &store, shop).await
    }

    async fn is_heard(&self, what: (&str, &str), content: &impl Serialize, shop: &Node) -> bool {
        ask_service((&self.node, shop), what, content, self.patience).await.is_ok()
    }
}

/// Returns whether the dashboard serves a request with `host` in the `Host` header.
async fn shows(page: SocketAddr, host: &str) -> bool {
    let mut stream = TcpStream::connect(page).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer.starts_with("HTTP/1.1 200")
}

/// The timeout for a peer that is not admitted.
const SHORT: Duration = Duration::from_secs(1);
