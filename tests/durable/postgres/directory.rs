//! Nodes that have only the URL of their database.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::membership::{MemberStatus, Phase};
use tellwire::node::Context;
use tellwire::{Node, NodeBuilder};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::pooler;
use crate::common::log::Log;
use crate::common::{until, within};
use crate::directory::host_counters;
use crate::store_fixtures::{database, server};

const LONG: Duration = Duration::from_secs(60);

fn builder(url: &str) -> NodeBuilder {
    Node::builder("Shop").database(url)
}

fn sql(url: &str, statement: &str) -> String {
    server().unwrap().run(url, statement).unwrap()
}

/// Starts three hosts at the same time, and waits until they are one cluster.
async fn cluster(url: &str) -> [Node; 3] {
    let nodes = tokio::join!(builder(url).start(), builder(url).start(), builder(url).start());
    let nodes = <[_; 3]>::from(nodes).map(Result::unwrap);
    for node in &nodes {
        host_counters(node);
    }
    let is_complete = |node: &Node| {
        let members = node.cluster().members();
        members.iter().filter(|member| member.status() == MemberStatus::Up).count() == 3
    };
    until("one cluster", || nodes.iter().all(is_complete)).await;
    nodes
}

async fn add(node: &Node, amount: u64) -> u64 {
    node.entity("counter", "a").ask(&amount, LONG).await.unwrap()
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        let report = node.shutdown(LONG).await;
        assert!(report.is_clean(), "{report}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_a_client_form_one_cluster_and_leave_nothing_behind() {
    let Some(url) = database() else { return };
    let nodes = cluster(&url).await;
    let client = builder(&url).client().start().await.unwrap();
    assert_eq!((add(&client, 1).await, add(&nodes[0], 1).await), (1, 2));
    assert_eq!(nodes[0].address().scheme(), "tls");
    let rows = "SELECT count(*), count(cluster), sum(is_client::int) FROM tellwire.nodes";
    until("the rows", || sql(&url, rows) == "4|3|1").await;
    stop([client].into_iter().chain(nodes)).await;
    assert_eq!(sql(&url, "SELECT count(*) FROM tellwire.nodes"), "0");
    let held = "SELECT name FROM tellwire.leases WHERE until > now() ORDER BY name";
    assert_eq!(sql(&url, held), "tellwire/systems/counter");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_rows_return_and_nobody_is_evicted() {
    let Some(url) = database() else { return };
    let nodes = cluster(&url).await;
    let incarnations = nodes.each_ref().map(Node::unique_address);
    sql(&url, "DELETE FROM tellwire.nodes");
    assert_eq!(add(&nodes[1], 1).await, 1);
    until("the rows", || sql(&url, "SELECT count(cluster) FROM tellwire.nodes") == "3").await;
    assert_eq!(nodes.each_ref().map(Node::unique_address), incarnations);
    assert_eq!(nodes[0].cluster().members().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_forms_for_an_ordinary_role_and_among_restored_rows() {
    let Some(admin) = database() else { return };
    let name = admin.rsplit('/').next().unwrap();
    sql(&admin, &format!("CREATE ROLE {name} LOGIN; ALTER DATABASE {name} OWNER TO {name}"));
    let url = server().unwrap().url(name, name);
    let nodes = cluster(&url).await;
    assert_eq!(add(&nodes[0], 1).await, 1);
    sql(&url, "CREATE TABLE public.dump AS TABLE tellwire.nodes");
    stop(nodes).await;
    sql(
        &url,
        "INSERT INTO tellwire.nodes TABLE public.dump; INSERT INTO tellwire.nodes VALUES \
         ('old', 'Shop', 'tls://Shop@127.0.0.1:1', 'c', false, now() - interval '1 hour'), \
         ('future', 'Shop', 'tls://Shop@127.0.0.1:1', 'c', false, now() + interval '1 hour'), \
         ('broken', 'Shop', 'no address', 'c', false, now())",
    );
    assert_eq!(add(&cluster(&url).await[2], 1).await, 2);
    assert_eq!(
        sql(&url, "SELECT count(*) FROM tellwire.nodes WHERE key IN ('old', 'future')"),
        "0"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_forms_through_a_transaction_pooler() {
    let Some(url) = database() else { return };
    let folder = tempfile::tempdir().unwrap();
    let Some((_pooler, url)) = pooler::start(&url, folder.path()).await else { return };
    let nodes = cluster(&url).await;
    assert_eq!(add(&nodes[0], 1).await, 1);
    stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn captured_traffic_contains_no_payload() {
    let Some(url) = database() else { return };
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let advertised = proxy.local_addr().unwrap();
    let node = builder(&url).listen("127.0.0.1:0").advertise(advertised).start().await.unwrap();
    let captured = Arc::<Mutex<Vec<u8>>>::default();
    let (port, capture) = (node.listens_on().port(), Arc::clone(&captured));
    tokio::spawn(async move {
        while let Ok((outer, _)) = proxy.accept().await {
            let inner = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            let (from_client, to_client) = outer.into_split();
            let (from_node, to_node) = inner.into_split();
            tokio::spawn(copy(from_client, to_node, Arc::clone(&capture)));
            tokio::spawn(copy(from_node, to_client, Arc::clone(&capture)));
        }
    });
    let echo = node.spawn("/user/echo", async |text: String, cx: &mut Context| cx.reply(&text));
    let client = builder(&url).client().start().await.unwrap();
    let text = "confidential ".repeat(1_000);
    let echo = client.resolve(echo.unwrap().path().clone()).unwrap();
    assert_eq!(echo.ask::<_, String>(&text, LONG).await.unwrap(), text);
    let captured = String::from_utf8_lossy(&captured.lock().unwrap()).into_owned();
    assert!(captured.len() > 2 * text.len());
    assert!(!captured.contains("confidential") && !captured.contains("/user/echo"));
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    captured: Arc<Mutex<Vec<u8>>>,
) {
    let mut buffer = [0; 4_096];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        captured.lock().unwrap().extend(&buffer[..length]);
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// Starts a member with an actor, and then makes a trigger change the rows of all later processes.
async fn member_and_changed_rows(url: &str, change: &str) -> Node {
    let member = builder(url).start().await.unwrap();
    member.spawn("/user/echo", async |number: u64, cx: &mut Context| cx.reply(&number)).unwrap();
    within("the member", member.cluster().when_up()).await.unwrap();
    sql(
        url,
        &format!(
            "CREATE FUNCTION public.change() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {change}; \
             RETURN NEW; END $$; CREATE TRIGGER change BEFORE INSERT OR UPDATE ON tellwire.nodes \
             FOR EACH ROW WHEN (NEW.address <> '{}') EXECUTE FUNCTION public.change()",
            member.address()
        ),
    );
    member
}

#[tokio::test]
async fn unlisted_key_and_key_of_another_system_are_refused() {
    for change in ["RETURN NULL", "NEW.system := 'Bank'"] {
        let Some(url) = database() else { return };
        let log = Log::start();
        let member = member_and_changed_rows(&url, change).await;
        let stranger = builder(&url).client().start().await.unwrap();
        let echo = stranger.resolve(member.path("/user/echo").unwrap()).unwrap();
        assert!(echo.ask::<u64, u64>(&1, Duration::from_secs(2)).await.is_err());
        until("the refusal", || log.text().contains("is not listed for the system `Shop`")).await;
    }
}

/// The row of a revoked process is at least 30 s old when a restore brings it back.
#[tokio::test]
async fn row_from_a_backup_admits_nobody() {
    let Some(url) = database() else { return };
    let log = Log::start();
    let member = member_and_changed_rows(&url, "NEW.renewed := now() - interval '30 s'").await;
    let revoked = builder(&url).client().start().await.unwrap();
    let echo = revoked.resolve(member.path("/user/echo").unwrap()).unwrap();
    assert!(echo.ask::<u64, u64>(&1, Duration::from_secs(6)).await.is_err());
    until("the refusal", || log.text().contains("row in the database is outdated")).await;
}

/// A member has taken over the address of a revoked process, and has no row with that address.
#[tokio::test]
async fn row_from_a_backup_admits_nobody_at_the_address_of_a_member() {
    let Some(url) = database() else { return };
    let log = Log::start();
    let revoked = builder(&url).client().start().await.unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    sql(
        &url,
        &format!(
            "CREATE FUNCTION public.change() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             IF NEW.is_client THEN NEW.address := 'tls://Shop@{socket}'; \
             NEW.renewed := now() - interval '30 s'; \
             ELSE NEW.address := 'tls://Shop@127.0.0.1:1'; END IF; RETURN NEW; END $$; \
             CREATE TRIGGER change BEFORE INSERT OR UPDATE ON tellwire.nodes FOR EACH ROW \
             EXECUTE FUNCTION public.change(); UPDATE tellwire.nodes SET renewed = now()"
        ),
    );
    let member = builder(&url).listen(socket.to_string()).start().await.unwrap();
    member.spawn("/user/echo", async |number: u64, cx: &mut Context| cx.reply(&number)).unwrap();
    within("the member", member.cluster().when_up()).await.unwrap();
    let echo = revoked.resolve(member.path("/user/echo").unwrap()).unwrap();
    assert!(echo.ask::<u64, u64>(&1, Duration::from_secs(6)).await.is_err());
    until("the refusal", || log.text().contains("row in the database is outdated")).await;
}

#[tokio::test]
async fn plain_tcp_does_not_bypass_the_keys() {
    let Some(url) = database() else { return };
    let refused = builder(&url).listen("tcp://127.0.0.1:0").start().await;
    assert!(matches!(refused, Err(tellwire::node::StartError::Unencrypted { .. })));
}

#[tokio::test]
async fn node_does_not_send_to_an_unlisted_listener() {
    let (Some(url), Some(other)) = (database(), database()) else { return };
    let log = Log::start();
    let impostor = builder(&other).start().await.unwrap();
    let client = builder(&url).client().start().await.unwrap();
    let echo = client.resolve(impostor.path("/user/echo").unwrap()).unwrap();
    assert!(echo.ask::<u64, u64>(&1, LONG).await.is_err());
    let is_refusal = |line: &str| {
        line.contains("is not listed") && line.contains(&impostor.address().to_string())
    };
    until("the client's refusal", || log.text().lines().any(is_refusal)).await;
}

#[tokio::test]
async fn process_that_is_listed_as_a_client_cannot_join() {
    let Some(url) = database() else { return };
    let member = member_and_changed_rows(&url, "NEW.is_client := true").await;
    let joiner = builder(&url).start().await.unwrap();
    let echo = joiner.resolve(member.path("/user/echo").unwrap()).unwrap();
    assert!(echo.ask::<u64, u64>(&1, LONG).await.is_err());
    sleep(Duration::from_secs(4)).await;
    assert_eq!(joiner.cluster().phase(), Phase::Joining);
    assert_eq!(member.cluster().members().len(), 1);
}
