//! Access control: the rules for which peers may send to an actor.

use std::fmt;

use crate::event::{OneLine, Reason};
use crate::node::mailbox::sink::{DeliverError, GossipSink};
use crate::node::peer::Peer;

/// An access rule that selects the peers that may send messages to an actor.
///
/// An actor without a rule accepts messages from every admitted peer. Actors on the same node are
/// always allowed.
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
    /// Every admitted peer.
    Any,
    /// Members of this node's cluster.
    Members,
    /// Nodes that have presented a certificate or proved knowledge of the [shared
    /// secret](crate::SharedSecret).
    Authenticated,
    /// Nodes on this machine, whether connected through any of the machine's own addresses, through
    /// a Unix socket, or within this process.
    ///
    /// Behind a proxy on this machine, every node appears to be local. Use
    /// [`Authenticated`](Self::Authenticated) in that case.
    Local,
    /// Nodes that are members, authenticated, or on this machine.
    ///
    /// If this node has dialed a peer over `tcp://`, being on this machine is sufficient only if
    /// the node's own `tcp://` listener would admit the peer, because any user of the machine could
    /// have bound the peer's port.
    Trusted,
    /// Nodes whose certificate has any of these subject alternative names. A trailing `*` matches
    /// any suffix.
    Named(Vec<String>),
    /// No peers. Only actors on the same node may send.
    Nobody,
}

impl Peers {
    /// Returns a rule that allows nodes whose certificate has any of `names`.
    pub fn named<N: Into<String>>(names: impl IntoIterator<Item = N>) -> Self {
        Self::Named(names.into_iter().map(Into::into).collect())
    }

    /// Returns an error if the rule does not allow `peer`.
    pub(crate) fn check(&self, peer: &Peer, cluster: &dyn GossipSink) -> Result<(), DeliverError> {
        let is_allowed = || {
            let view = peer.view();
            let is_member = || {
                let is_member = |node| cluster.is_member(node);
                !view.is_client_only() && view.peer.as_ref().is_some_and(is_member)
            };
            match self {
                Self::Any => true,
                Self::Members => is_member(),
                Self::Authenticated => view.identity.is_authenticated,
                Self::Local => view.identity.is_local,
                Self::Trusted => {
                    view.identity.is_authenticated
                        || view.identity.is_local && !view.link.is_outbound_plaintext
                        || is_member()
                }
                Self::Named(allowed) => view
                    .identity
                    .peer_names
                    .as_ref()
                    .is_some_and(|names| names.matches_any(allowed)),
                Self::Nobody => false,
            }
        };
        if peer.inputs.is_none() || is_allowed() {
            return Ok(());
        }
        // A client's address does not identify the client, so the detail includes the certificate's
        // owner where relevant.
        let view = peer.view();
        let detail = match (self, &view.identity.peer_names) {
            (Self::Trusted, _) if view.identity.is_local => format!(
                "{self}, but not from a node that was dialed without encryption, because any user \
                 of the machine could have bound that port"
            ),
            (Self::Named(_), Some(names)) => {
                format!("{self}, not from {}", OneLine(names.describe_owner()))
            }
            (Self::Named(_), None) => {
                format!("{self}, and the peer's certificate was not requested or not presented")
            }
            _ => self.to_string(),
        };
        Err(DeliverError { reason: Reason::NotAccepted, detail: Some(detail) })
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("the actor accepts messages from all peers"),
            Self::Members => f.write_str("the actor accepts messages only from members"),
            Self::Authenticated => {
                f.write_str("the actor accepts messages only from authenticated peers")
            }
            Self::Local => {
                f.write_str("the actor accepts messages only from nodes on the same machine")
            }
            Self::Trusted => f.write_str(
                "the actor accepts messages only from members, authenticated peers and nodes on \
                 the same machine",
            ),
            Self::Named(names) => {
                write!(f, "the actor accepts messages only from {}", names.join(", "))
            }
            Self::Nobody => {
                f.write_str("the actor accepts this message type only from its own node")
            }
        }
    }
}
