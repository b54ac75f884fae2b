//! Which peers may send to an actor.

use std::fmt;

use crate::event::{OneLine, Reason};
use crate::node::mailbox::sink::{DeliverError, GossipSink};
use crate::node::peer::Peer;

/// Which peers may send messages to an actor.
///
/// Without it every peer may that was let in. The actors of the node itself always may.
///
/// ```standalone_crate
/// use tellwire::Node;
/// use tellwire::node::Peers;
///
/// # #[derive(serde::Serialize, serde::Deserialize)] struct Stop;
/// # tellwire::remote_messages! { table T, codec = tellwire::codec::Bincode; "a.v1.Stop" => Stop }
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
/// let stop = async |_: Stop, _: &mut tellwire::node::Context| {};
/// node.actor::<Stop, _>("/user/stop", stop).accept::<Stop>().only_from(Peers::Members).spawn()?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Peers {
    /// Every node that was let in.
    Any,
    /// Members of this node's cluster.
    Members,
    /// Nodes that have shown a certificate, or proved to know the
    /// [shared secret](crate::SharedSecret).
    Authenticated,
    /// Nodes on this machine, by any of its own addresses, a Unix socket or in this process. Behind
    /// a proxy on this machine every node is one, so there take
    /// [`Authenticated`](Self::Authenticated).
    Local,
    /// Nodes that are one of the three: members, authenticated, or on this machine. To a node that
    /// does not listen on `tcp://`, the last is not enough for one that it has dialled so: any user
    /// of the machine may have taken that port.
    Trusted,
    /// Nodes whose certificate has one of these names, as subject alternative name. A `*` at the
    /// end stands for any rest.
    Named(Vec<String>),
    /// No other node: only the actors of this one.
    Nobody,
}

impl Peers {
    /// Returns the nodes whose certificate has one of these names.
    pub fn named<N: Into<String>>(names: impl IntoIterator<Item = N>) -> Self {
        Self::Named(names.into_iter().map(Into::into).collect())
    }

    /// Refuses a peer that is none of them.
    pub(crate) fn check(&self, peer: &Peer, cluster: &dyn GossipSink) -> Result<(), DeliverError> {
        let includes = || {
            let view = peer.view();
            let is_member = || {
                let is_member = |node| cluster.is_member(node);
                !view.is_outsider() && view.peer.as_ref().is_some_and(is_member)
            };
            match self {
                Self::Any => true,
                Self::Members => is_member(),
                Self::Authenticated => view.is_authenticated,
                Self::Local => view.is_local,
                Self::Trusted => {
                    view.is_authenticated || view.is_local && !view.is_only_dialled || is_member()
                }
                Self::Named(allowed) => view.peer_names.as_ref().is_some_and(|it| it.has(allowed)),
                Self::Nobody => false,
            }
        };
        if peer.inputs.is_none() || includes() {
            return Ok(());
        }
        // The address of a client says nothing of who has tried.
        let view = peer.view();
        let detail = match (self, &view.peer_names) {
            (Self::Trusted, _) if view.is_local => format!(
                "{self}, but not of one that it has dialled in the clear: any user of the machine \
                 may have taken that port"
            ),
            (Self::Named(_), Some(names)) => format!("{self}, not of {}", OneLine(names.owner())),
            (Self::Named(_), None) => {
                format!("{self}, and has asked for no certificate or got none")
            }
            _ => self.to_string(),
        };
        Err(DeliverError { reason: Reason::NotAccepted, detail: Some(detail) })
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("it takes messages of all peers"),
            Self::Members => f.write_str("it takes messages of members only"),
            Self::Authenticated => f.write_str("it takes messages of authenticated peers only"),
            Self::Local => f.write_str("it takes messages of nodes on its machine only"),
            Self::Trusted => f.write_str(
                "it takes messages of members, authenticated peers and nodes on its machine only",
            ),
            Self::Named(names) => write!(f, "it takes messages of {} only", names.join(", ")),
            Self::Nobody => f.write_str("it takes such messages of its own node only"),
        }
    }
}
