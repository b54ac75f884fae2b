//! The node process of a host, run as in production: with default settings, and with the same
//! command line on every start.
//!
//! The process prints its view of the cluster and every cluster event, and keeps running even if
//! its membership ends.
#![expect(clippy::print_stdout, reason = "the parent process reads the output")]

use std::env;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tellwire::admin::{Admin, AdminError};
use tellwire::membership::ClusterEvent;
use tellwire::node::Peers;
use tellwire::node::cluster::ClusterUpdate;
use tellwire::{Address, Node, UniqueAddress};

use crate::view::{self, Incarnation, View};
use crate::workload;

/// Runs a node configured by environment variables. Returns immediately if the process was not
/// started as a node.
pub(crate) async fn run() {
    let Ok(endpoint) = env::var(ENDPOINT) else { return };
    let builder = Node::builder("Ops").admin(Peers::Trusted);
    let builder = match env::var(DATABASE) {
        #[cfg(feature = "database")]
        Ok(url) => builder.database(url),
        _ => builder.listen(endpoint).allow_plaintext(),
    };
    let builder = match env::var(SEEDS) {
        Ok(seeds) => builder.seeds(seeds.split(' ')),
        Err(_) => builder,
    };
    let builder = match env::var(MEMBERS_FILE) {
        Ok(path) => builder.members_file(path),
        Err(_) => builder,
    };
    let builder = match env::var(DATA_CENTRE) {
        Ok(name) => builder.data_centre(name),
        Err(_) => builder,
    };
    let builder = builder.setting("failover.enabled", &workload::has_roster().to_string()).unwrap();
    let node = builder.start().await.unwrap();
    println!();
    if env::var_os(WORKLOAD).is_some() {
        workload::start(&node);
    }
    let print_view = |view: &View| println!("{} {}{view}", timestamp(), view::MARKER);
    tokio::join!(view::report_changes(&node, host_of, print_view), print_events(&node));
}

/// Pings a node through the admin API, and prints whether the node accepts queries from this host.
pub(crate) async fn run_operator() {
    let Ok(node) = env::var(ADMIN_TARGET) else { return };
    let client = Node::builder("Ops").client().allow_plaintext().start().await.unwrap();
    let admin = Admin::new(&client, &node.parse().unwrap()).unwrap();
    let is_allowed = loop {
        match admin.ping().await {
            Ok(_) => break true,
            Err(AdminError::NotAllowed { .. }) => break false,
            // The node may not be listening yet.
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    println!("{ALLOWED_PREFIX}{is_allowed}");
}

async fn print_events(node: &Node) {
    loop {
        let mut updates = node.cluster().subscribe();
        while let Some(update) = updates.next().await {
            if let ClusterUpdate::Event(event) = update {
                println!("{} event {}", timestamp(), format_event(&event));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn format_event(event: &ClusterEvent) -> String {
    let (event_name, member) = match event {
        ClusterEvent::Joined(member) => ("Joined", member),
        ClusterEvent::WeaklyUp(member) => ("WeaklyUp", member),
        ClusterEvent::Up(member) => ("Up", member),
        ClusterEvent::Downed(member) => ("Downed", member),
        ClusterEvent::Removed { member, .. } => ("Removed", member),
        ClusterEvent::Unreachable(member) => ("Unreachable", member),
        ClusterEvent::Reachable(member) => ("Reachable", member),
        ClusterEvent::LeaderChanged(leader) => {
            return format!(
                "LeaderChanged {}",
                leader.as_ref().map_or("-".to_owned(), format_node)
            );
        }
        ClusterEvent::Island { cluster, member } => {
            return format!("Island {cluster} of {}", format_node(member));
        }
        other => return format!("{other:?}"),
    };
    format!("{event_name} {}", format_node(member.node()))
}

fn format_node(node: &UniqueAddress) -> String {
    Incarnation::of(node, host_of).to_string()
}

/// Returns the number of a node's host, which is the last byte of its IP address.
fn host_of(address: &Address) -> usize {
    address.to_string().rsplit(['.', ':']).nth(1).unwrap().parse().unwrap()
}

/// Formats a timestamp in seconds from the wall clock, which all processes share.
pub(crate) fn timestamp() -> String {
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    format!("{:7.2}", time.as_secs_f64() % 10_000.0)
}

/// The environment variable with the endpoint on which the node listens.
pub(crate) const ENDPOINT: &str = "HOSTS_ENDPOINT";
/// The environment variable with the node's seeds. If the variable is unset, the node has no seeds.
pub(crate) const SEEDS: &str = "HOSTS_SEEDS";
/// The environment variable with the URL that replaces the endpoint and the seeds, if any.
pub(crate) const DATABASE: &str = "HOSTS_DATABASE";
/// The environment variable with the path of the node's members file, if any.
pub(crate) const MEMBERS_FILE: &str = "HOSTS_MEMBERS_FILE";
/// The environment variable with the node's data centre, if any.
pub(crate) const DATA_CENTRE: &str = "HOSTS_DATA_CENTRE";
/// The environment variable that makes the node run singletons and entities.
pub(crate) const WORKLOAD: &str = "HOSTS_WORKLOAD";
/// The environment variable with the address of the node that the operator process queries.
pub(crate) const ADMIN_TARGET: &str = "HOSTS_ADMIN_TARGET";
/// The prefix of the output line that reports whether the node accepts queries.
pub(crate) const ALLOWED_PREFIX: &str = "allowed: ";
/// The interval for polling and retries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
