//! Clusters of nodes over TCP.

use tellwire::Node;

use super::{Net, until, within};

/// Starts a cluster of `size` nodes, and waits until every node sees all members.
pub(crate) async fn cluster(size: usize) -> Vec<Node> {
    let mut nodes = vec![Net::Tcp.node().await];
    nodes[0].cluster().join([nodes[0].address()]).await.unwrap();
    while nodes.len() < size {
        nodes.push(join(&nodes[0]).await);
    }
    for node in &nodes {
        until("all nodes to be members", || node.cluster().members().len() == size).await;
    }
    nodes
}

/// Starts a node that joins the cluster of `seed`, and waits until the node is `Up`.
pub(crate) async fn join(seed: &Node) -> Node {
    let node = Net::Tcp.builder().seeds([seed.address()]).start().await.unwrap();
    within("a member", node.cluster().when_up()).await.unwrap();
    node
}
