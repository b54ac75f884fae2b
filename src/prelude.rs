//! The items that most programs need.
//!
//! The prelude includes the items for entities and journals if their features are enabled.
//!
//! ```standalone_crate
//! # #[cfg(all(feature = "derive", feature = "entities", feature = "store"))]
//! # mod shop {
//! use std::time::Duration;
//!
//! use serde::{Deserialize, Serialize};
//! use tellwire::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize, RemoteMessage)]
//! #[remote(manifest = "shop.v1.Total")]
//! struct Total(u64);
//!
//! struct Cart;
//!
//! impl PersistentEntity for Cart {
//!     const KIND: &'static str = "cart";
//!     type State = Total;
//!     type Message = u64;
//!     type Reply = u64;
//!     type Error = BoxError;
//!
//!     async fn handle(
//!         &mut self,
//!         total: &mut Total,
//!         cents: u64,
//!         _: &mut Context,
//!     ) -> Result<u64, BoxError> {
//!         total.0 += cents;
//!         Ok(total.0)
//!     }
//! }
//!
//! #[tokio::main]
//! # pub
//! async fn main() -> Result<(), BoxError> {
//!     let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
//!     node.entities_of(|_| Cart).persist_in(&Store::in_memory()).start()?;
//!
//!     let cart = node.entity_of::<Cart>("ada");
//!     assert_eq!(cart.ask(&250, Duration::from_secs(30)).await?, 250);
//!     assert_eq!(cart.location(), Some(node.address().clone()));
//!     Ok(())
//! }
//! # }
//! # fn main() {
//! #     #[cfg(all(feature = "derive", feature = "entities", feature = "store"))]
//! #     shop::main().unwrap();
//! # }
//! ```

#[cfg(feature = "derive")]
pub use tellwire_derive::RemoteMessage;

pub use crate::address::Address;
pub use crate::codec::{Bincode, RemoteMessage};
pub use crate::membership::{ClusterEvent, MemberStatus};
pub use crate::node::cluster::ClusterUpdate;
pub use crate::node::{
    Actor, AskError, Cluster, Context, Mailbox, Node, RemoteRef, Reply, ShutdownReport, TellError,
    TypedPath, TypedRef,
};
pub use crate::path::ActorPath;
#[cfg(feature = "entities")]
pub use crate::service::entity::PersistentEntity;
pub use crate::service::group::RouteAskError;
#[cfg(feature = "store")]
pub use crate::service::journal::Journal;
pub use crate::service::stream::StreamSender;
pub use crate::service::watch::Cause;
#[cfg(feature = "store")]
pub use crate::store::Store;
pub use crate::time::Schedule;
pub use crate::{BoxError, Terminated, protocol, remote_messages};
