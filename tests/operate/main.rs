//! Tests of the operator interfaces of a running cluster: the command line, the dashboard and the
//! metrics.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

#[path = "../common/mod.rs"]
mod common;

mod admin_queries;
mod browser;
mod by_name;
mod command_line;
mod commands;
mod dashboard;
mod deduplication;
mod diagnostics;
mod directory;
mod entities;
#[cfg(unix)]
mod forwarding;
mod json_output;
#[cfg(target_os = "linux")]
mod kubernetes;
mod locations;
mod log;
mod metrics;
mod partitions;
mod passwords;
mod protocols;
mod recording;
mod root_causes;
mod saved_files;
mod signals;
mod state_page;
mod states;
mod store_copy;
mod stored_messages;
mod tell;
mod traces;
mod troubleshooting;
mod typed_input;
#[cfg(unix)]
mod user_secret;

use std::process::Output;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::codec::Bincode;
use tellwire::node::{NodeBuilder, Peers};
use tellwire::settings::Preset;
use tellwire::testkit::proxy::Mesh;
use tellwire::testkit::reserve_endpoint;
use tellwire_json::Json;
use tokio::process::Command;

use common::until;

#[derive(Debug, Serialize, Deserialize)]
struct AddItem {
    sku: String,
    count: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Added {
    lines: usize,
}

/// A message that has no JSON codec.
#[derive(Debug, Serialize, Deserialize)]
struct Secret(String);

tellwire::remote_messages! {
    table SHOP, codecs = [Bincode, Json];
    "operate.v1.AddItem" => AddItem,
    "operate.v1.Added" => Added,
    "operate.v1.Secret" => Secret { codec = Bincode },
}

/// A test cluster behind a mesh of fault proxies, so that each pair of nodes can be partitioned.
struct Shop {
    mesh: Mesh,
    seeds: Vec<String>,
    nodes: Vec<Node>,
    /// Maps a node number to the peers that may send admin queries to the node.
    admin_peers: fn(usize) -> Peers,
}

impl Shop {
    /// Starts a cluster of `size` nodes. `change` customizes the builder of each node, given the
    /// node number.
    async fn start(size: usize, change: impl Fn(usize, NodeBuilder) -> NodeBuilder) -> Self {
        Self::start_with_admin_peers(|_| Peers::Trusted, size, change).await
    }

    /// Starts a cluster like `start`, but `admin_peers` selects the peers that may query each node.
    async fn start_with_admin_peers(
        admin_peers: fn(usize) -> Peers,
        size: usize,
        change: impl Fn(usize, NodeBuilder) -> NodeBuilder,
    ) -> Self {
        let mesh = Mesh::start(size).await.unwrap();
        let seeds = (0..size.min(3)).map(|node| mesh.endpoint(node)).collect();
        let mut shop = Self { mesh, seeds, nodes: Vec::new(), admin_peers };
        for number in 0..size {
            shop.add(|builder| change(number, builder)).await;
        }
        shop
    }

    /// Starts the next node.
    async fn add(&mut self, change: impl FnOnce(NodeBuilder) -> NodeBuilder) {
        let mesh = &self.mesh;
        let number = self.nodes.len();
        let builder = Node::builder("Shop")
            .listen(reserve_endpoint("tcp"))
            .advertise(mesh.endpoint(number))
            .transport(mesh.detours(number))
            .preset(Preset::Local)
            .roles([format!("till-{number}")])
            .seeds(&self.seeds)
            .admin((self.admin_peers)(number))
            .dashboard("127.0.0.1:0");
        let node = change(builder).start().await.unwrap();
        mesh.set_target(number, ([127, 0, 0, 1], node.listens_on().port()).into());
        self.nodes.push(node);
    }

    /// Waits until the first node sees `count` members that are `Up` and no unreachable member, and
    /// every member sees the same.
    async fn when_up(&self, count: usize) {
        let sees_all = |node: &Node| {
            let state = node.cluster().state();
            let up = |status| status == tellwire::membership::MemberStatus::Up;
            state.members().iter().filter(|member| up(member.status())).count() == count
                && state.unreachable().is_empty()
        };
        until("all members to be up and reachable", || {
            let members = self.nodes[0].cluster().members();
            let is_member =
                |node: &Node| members.iter().any(|member| *member.node() == node.unique_address());
            sees_all(&self.nodes[0])
                && self.nodes.iter().filter(|node| is_member(node)).all(sees_all)
        })
        .await;
    }

    fn address(&self, number: usize) -> String {
        self.nodes[number].address().to_string()
    }
}

/// Runs the `tellwire` command to completion.
async fn tellwire(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tellwire")).args(arguments).output().await.unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
