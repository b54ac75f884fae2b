//! Tests of seed discovery: alternative spellings of addresses, lists in a single string, names
//! that resolve to several nodes, seeds files and members files.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::common::{Net, SYSTEM, event, until, within};
use async_trait::async_trait;
use tellwire::event::NodeEvent;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::machine::Phase;
use tellwire::membership::settings::ClusterSettings;
use tellwire::node::{NodeBuilder, SeedError, StartError};
use tellwire::transport::{InProcessNetwork, Link, Listener, Privacy, Transport, TransportError};
use tellwire::{Address, Endpoint, Node, Settings};
use tokio::net::TcpStream;

#[tokio::test]
async fn seed_is_found_by_alternative_address() {
    let ada = tcp().start().await.unwrap();
    let port = ada.address().port();
    let alias = format!("tcp://LocalHost.:{port}/");
    let bob = tcp().seeds([&alias]).start().await.unwrap();
    let mut events = bob.events();
    let answered = event(&mut events, |event| match event {
        NodeEvent::Introduced { answered, .. } => Some(answered),
        _ => None,
    });
    assert_eq!(within("the answer", answered).await, ada.address());
    wait_for_cluster(&[&ada, &bob]).await;
}

#[tokio::test]
async fn first_seed_listed_by_alias_forms_cluster() {
    let ada = tcp().standalone().start().await.unwrap();
    let seeds = [format!("tcp://localhost:{}", ada.address().port())];
    ada.cluster().join(&seeds).await.unwrap();
    let bob = tcp().seeds(&seeds).start().await.unwrap();
    wait_for_cluster(&[&ada, &bob]).await;
}

#[tokio::test]
async fn single_node_forms_cluster_that_other_nodes_can_join() {
    let ada = tcp().seeds(["tcp://127.0.0.1:1"]).single_node().start().await.unwrap();
    wait_for_cluster(&[&ada]).await;
    // Later seeds take precedence.
    let bob = tcp().single_node().seeds([ada.address()]).start().await.unwrap();
    wait_for_cluster(&[&ada, &bob]).await;
}

#[tokio::test]
async fn seed_list_is_parsed_from_single_string() {
    let ada = tcp().start().await.unwrap();
    let absent = Net::Tcp.unused_address();
    let variable = format!("\"{}/, TCP://{}\"\n", absent.address.endpoint(), host_port(&ada));
    let bob = tcp().seeds([variable]).start().await.unwrap();
    wait_for_cluster(&[&ada, &bob]).await;
}

#[tokio::test]
async fn first_seed_with_members_file_forms_no_cluster_alone() {
    let path = |n: usize| {
        std::env::temp_dir().join(format!("tellwire-members-{}-{n}", std::process::id()))
    };
    let endpoints: Vec<_> = (0..3).map(|_| Net::Tcp.reserve_endpoint()).collect();
    let start = async |n: usize| {
        start_at(&endpoints[n], |node| node.seeds(&endpoints).members_file(path(n))).await
    };
    let nodes = [start(0).await, start(1).await, start(2).await];
    wait_for_cluster(&nodes.iter().collect::<Vec<_>>()).await;
    let is_written = |n| listed_members(&path(n)) == 3;
    until("all members files to be written", || (0..3).all(is_written)).await;
    drop(nodes);
    for endpoint in &endpoints {
        wait_until_closed(endpoint).await;
    }

    let ada = start(0).await;
    // Wait much longer than a first seed normally waits before forming a cluster.
    tokio::time::sleep(5 * ClusterSettings::local().join.seed_timeout).await;
    assert_eq!(ada.cluster().phase(), Phase::Joining);
    let bob = start(1).await;
    wait_for_cluster(&[&ada, &bob]).await;
    for n in 0..3 {
        std::fs::remove_file(path(n)).unwrap();
    }
}

/// This happens if the network fails just after the node's cluster has dissolved to merge into the
/// other cluster.
#[tokio::test]
async fn node_admitted_to_other_cluster_does_not_reform_former_cluster() {
    let mut settings = ClusterSettings::local();
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));
    let slow_downing = |node: NodeBuilder| node.cluster_settings(settings.clone());
    let ada = slow_downing(tcp()).start().await.unwrap();
    let bob = slow_downing(tcp()).seeds([ada.address()]).start().await.unwrap();
    wait_for_cluster(&[&ada, &bob]).await;
    // An unreachable member prevents convergence, so no joining node becomes `Up`.
    crash(bob).await;
    until("bob to become unreachable", || !ada.cluster().state().unreachable().is_empty()).await;

    let file = tempfile::NamedTempFile::new().unwrap();
    let cy = tcp().start().await.unwrap();
    let endpoint = format!("tcp://{}", host_port(&cy));
    let seeds = [cy.address(), ada.address()];
    std::fs::write(&file, format!("# tellwire members 1 of 7\n{}\n", cy.address())).unwrap();
    drop(cy);
    let start = async || {
        start_at(&endpoint, |node| slow_downing(node).seeds(&seeds).members_file(file.path())).await
    };
    let cy = start().await;
    let names_ada = || std::fs::read_to_string(&file).unwrap().contains(seeds[1].as_str());
    until("the members file to list ada", names_ada).await;
    drop(cy);
    crash(ada).await;
    let cy = start().await;
    tokio::time::sleep(5 * settings.join.seed_timeout).await;
    assert_eq!(cy.cluster().phase(), Phase::Joining);
}

/// Returns the number of members in a members file, which may not exist yet.
fn listed_members(file: &std::path::Path) -> usize {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().filter(|line| !line.starts_with('#')).count()
}

/// Simulates a crash of `node`, and waits until its port refuses connections.
async fn crash(node: Node) {
    let endpoint = format!("tcp://{}", host_port(&node));
    drop(node);
    wait_until_closed(&endpoint).await;
}

#[tokio::test]
async fn failed_members_file_write_is_retried() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("members");
    let blocker = folder.path().join("members.new");
    std::fs::create_dir(&blocker).unwrap();
    let ada = tcp().members_file(&file).start().await.unwrap();
    let bob = tcp().seeds([ada.address()]).start().await.unwrap();
    wait_for_cluster(&[&ada, &bob]).await;
    assert!(!file.exists());
    std::fs::remove_dir(blocker).unwrap();
    let is_written = || listed_members(&file) == 2;
    until("the members file to list both nodes", is_written).await;
}

#[tokio::test]
async fn moved_node_does_not_wait_for_former_members() {
    let gone = Net::Tcp.unused_address();
    let file = TempFile::new("moved", &format!("# tellwire members 1 of 1\n{}\n", gone.address));
    let endpoint = format!("tcp://{}", host_port(&tcp().start().await.unwrap()));
    let ada = start_at(&endpoint, |node| node.seeds([&endpoint]).members_file(&file.0)).await;
    within("the node to form a cluster", ada.cluster().when_up()).await.unwrap();
}

#[tokio::test]
async fn rolling_port_change_keeps_single_cluster() {
    let ada = tcp().start().await.unwrap();
    let bob = tcp().seeds([ada.address()]).start().await.unwrap();
    wait_for_cluster(&[&ada, &bob]).await;
    let known = format!("# tellwire members 1 of 1\n{}\n{}\n", ada.address(), bob.address());
    let file = TempFile::new("new-ports", &known);
    bob.shutdown(Duration::from_secs(1)).await;
    // The node is the first of the new seeds, which the other members do not know yet.
    let endpoint = format!("tcp://{}", host_port(&tcp().start().await.unwrap()));
    let bob = start_at(&endpoint, |node| node.seeds([&endpoint]).members_file(&file.0)).await;
    wait_for_cluster(&[&ada, &bob]).await;
}

#[tokio::test]
async fn empty_seed_list_means_no_seeds() {
    for none in [&[][..], &[""], &[" , "]] {
        let ada = tcp().seeds(none).start().await.unwrap();
        assert_eq!(ada.cluster().phase(), Phase::Idle);
        let bob = tcp().seeds(none).start().await.unwrap();
        bob.cluster().join([ada.address()]).await.unwrap();
        wait_for_cluster(&[&ada, &bob]).await;
    }
    let alone = tcp().standalone().seeds([""]).start().await.unwrap();
    let bob = tcp().seeds([alone.address()]).start().await.unwrap();
    let timeout = 3 * short_seed_timeout().join.seed_timeout;
    assert!(tokio::time::timeout(timeout, bob.cluster().when_up()).await.is_err());
}

#[tokio::test]
async fn seeds_file_is_reread_during_discovery() {
    let absent = Net::Tcp.unused_address();
    let ada = tcp().start().await.unwrap();
    let file = TempFile::new("changing", &format!("{} # gone\n", absent.address.endpoint()));
    let bob = tcp().seeds_file(&file.0).start().await.unwrap();
    assert_eq!(bob.cluster().phase(), Phase::Joining);
    // A partially written file is harmless.
    file.write("tcp://");
    tokio::time::sleep(2 * short_seed_timeout().join.ask_interval).await;
    file.write(&format!("# moved\r\n{}\r\n", ada.address()));
    wait_for_cluster(&[&ada, &bob]).await;
}

#[tokio::test]
async fn seeds_file_may_be_empty_but_not_missing_or_invalid() {
    let file = TempFile::new("filled", "# none yet");
    let ada = tcp().start().await.unwrap();
    let bob = tcp().seeds_file(&file.0).start().await.unwrap();
    assert_eq!(bob.cluster().phase(), Phase::Joining);
    file.write(ada.address().as_str());
    wait_for_cluster(&[&ada, &bob]).await;

    let missing = tcp().seeds_file(file.0.with_extension("none")).start().await;
    let Err(StartError::Seed(error @ SeedError::File { .. })) = missing else {
        panic!("{missing:?}")
    };
    assert!(error.to_string().contains(".none"), "{error}");
    let secret = "6f1ed002ab5595859014ebf0951522d9";
    let message = tcp().seeds_file(secret).start().await.unwrap_err().to_string();
    assert!(message.contains("in place of a path") && !message.contains(secret), "{message}");
    file.write("tcp://a:1\ntcp://b:x");
    let message = tcp().seeds_file(&file.0).start().await.unwrap_err().to_string();
    assert!(message.contains("line 2") && message.contains("\"x\""), "{message}");
}

#[tokio::test(start_paused = true)]
async fn nodes_behind_one_service_name_form_one_cluster() {
    let service = ServiceTransport::new(Lookup::All);
    let mut nodes = Vec::new();
    for number in 1..=3 {
        nodes.push(service.node(number, &["mem://shop:1"]).await);
    }
    wait_for_cluster(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_join_through_load_balanced_service_name() {
    let service = ServiceTransport::new(Lookup::One);
    let ada = service.node(1, &["mem://web-1:1"]).await;
    ada.cluster().when_up().await.unwrap();
    let bob = service.node(2, &["mem://shop:1"]).await;
    let cleo = service.node(3, &["mem://shop:1"]).await;
    wait_for_cluster(&[&ada, &bob, &cleo]).await;
}

/// A transport that simulates a service name: `shop` resolves to all nodes, and `10.0.0.N` is an
/// address of the node `web-N`.
#[derive(Debug, Clone)]
struct ServiceTransport {
    network: InProcessNetwork,
    lookup: Lookup,
    running: Arc<Mutex<Running>>,
}

#[derive(Debug, Default)]
struct Running {
    nodes: Vec<u8>,
    dials: usize,
}

/// The addresses returned by a lookup of the service name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lookup {
    All,
    One,
}

impl ServiceTransport {
    fn new(lookup: Lookup) -> Self {
        Self { network: InProcessNetwork::new(), lookup, running: Arc::default() }
    }

    async fn node(&self, number: u8, seeds: &[&str]) -> Node {
        let node = Node::builder(SYSTEM)
            .transport(self.clone())
            .listen(format!("mem://web-{number}:1"))
            .settings(Settings::local())
            .cluster_settings(short_seed_timeout())
            .seeds(seeds)
            .start()
            .await
            .unwrap();
        self.running.lock().unwrap().nodes.push(number);
        node
    }

    /// Returns the node that a dial of `host` reaches. The service name selects the nodes in
    /// round-robin order.
    fn node_at(&self, host: &str) -> String {
        if let Some(number) = host.strip_prefix("10.0.0.") {
            return format!("web-{number}");
        }
        let mut running = self.running.lock().unwrap();
        if host != "shop" || running.nodes.is_empty() {
            return host.to_owned();
        }
        running.dials += 1;
        format!("web-{}", running.nodes[running.dials % running.nodes.len()])
    }
}

#[async_trait]
impl Transport for ServiceTransport {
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
        let node = Address::new("mem", SYSTEM, &self.node_at(to.host()), to.port()).unwrap();
        self.network.dial(&node).await
    }

    async fn places(&self, address: &Address) -> Vec<Address> {
        if address.host() != "shop" || self.lookup == Lookup::One {
            return vec![address.clone()];
        }
        let nodes = self.running.lock().unwrap().nodes.clone();
        let node_address =
            |number| Address::new("mem", SYSTEM, &format!("10.0.0.{number}"), 1).unwrap();
        nodes.into_iter().rev().map(node_address).collect()
    }
}

/// A temporary file that is deleted on drop.
struct TempFile(PathBuf);

impl TempFile {
    fn new(name: &str, text: &str) -> Self {
        let name = format!("tellwire-seeds-{}-{name}", std::process::id());
        let file = Self(std::env::temp_dir().join(name));
        file.write(text);
        file
    }

    fn write(&self, text: &str) {
        std::fs::write(&self.0, text).unwrap();
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).unwrap();
    }
}

/// Starts a node at a reserved endpoint, where another node may just have stopped.
async fn start_at(endpoint: &str, configure: impl Fn(NodeBuilder) -> NodeBuilder) -> Node {
    let address = endpoint.parse::<Endpoint>().unwrap().with_system(SYSTEM).unwrap();
    let configure = |node: NodeBuilder| configure(node.cluster_settings(short_seed_timeout()));
    Net::Tcp.restart_with(&address, configure).await
}

/// Waits until a dropped node has closed its listener.
async fn wait_until_closed(endpoint: &str) {
    let address = endpoint.trim_start_matches("tcp://");
    let closing = async {
        while TcpStream::connect(address).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within("the listener to close", closing).await;
}

fn tcp() -> NodeBuilder {
    Net::Tcp.builder().cluster_settings(short_seed_timeout())
}

/// Returns the `host:port` of a node.
fn host_port(node: &Node) -> String {
    format!("{}:{}", node.address().host(), node.address().port())
}

fn short_seed_timeout() -> ClusterSettings {
    let mut settings = ClusterSettings::local();
    settings.join.seed_timeout = Duration::from_millis(500);
    settings
}

/// Waits until `nodes` are the only members of the same cluster, and all are `Up`.
async fn wait_for_cluster(nodes: &[&Node]) {
    for node in nodes {
        within("the node to be Up", node.cluster().when_up()).await.unwrap();
    }
    until("one cluster", || nodes.iter().all(|node| node.cluster().members().len() == nodes.len()))
        .await;
    let id = nodes[0].cluster().state().cluster();
    assert!(nodes.iter().all(|node| node.cluster().state().cluster() == id));
}
