//! The prelude: re-exports the items that most programs need.

pub use crate::address::Address;
pub use crate::codec::{Bincode, RemoteMessage};
pub use crate::membership::{ClusterEvent, MemberStatus};
pub use crate::node::cluster::ClusterUpdate;
pub use crate::node::{Actor, AskError, Cluster, Context, Mailbox, Node, RemoteRef, TellError};
pub use crate::path::ActorPath;
pub use crate::remote_messages;
