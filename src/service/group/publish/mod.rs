//! Publish and subscribe for groups, with one copy of a message for each node.
//!
//! ```text
//! publish ─▶ channel ─▶ feed of each member ─▶ its channel ─▶ queue of each subscription
//!    │                                                    └─▶ feed of each client ─▶ its channel
//!    └─▶ one copy for each node with joined actors ─▶ their mailboxes
//! ```
//!
//! A subscribing node keeps a session with each member, through which it sends its interests and
//! receives numbered batches. `docs/internals/messaging.md` describes the protocol.

mod actors;
mod budget;
mod channel;
mod decode;
mod error;
mod feed;
mod held;
mod hub;
pub(super) mod item;
mod labels;
mod members;
mod outage;
mod pdu;
mod presence;
mod progress;
mod queue;
mod relay;
mod rounds;
mod sessions;
mod subscription;
mod table;
mod uplink;
mod upstream;
mod verbs;

use std::sync::Arc;

pub(super) use self::decode::Decoder;
pub use self::error::{PublishError, SubscribeError};
pub(super) use self::hub::Hub;
use self::pdu::{ForActors, PublishPdu, RoundReply, SERVICE_PATH};
pub use self::presence::PresenceChanges;
pub use self::subscription::{Published, Subscribe, Subscription};
use super::service::Groups;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks::{self, ServicePlan};
use crate::node::mailbox::route::Acceptor;
use crate::node::{NodeBuilder, Peers};

/// The startup definition of the sessions. The hub checks the sender of each message.
pub(in crate::service) const SESSIONS: ServicePlan = ServicePlan {
    path: Some(SERVICE_PATH),
    codecs: codecs![PublishPdu, RoundReply],
    allowed_senders: Peers::Any,
    start: |core, _| hooks::service_acceptor(&core.slots.get::<Groups>()?.hub, Hub::receive),
};

/// The startup definition of the copies for joined actors, which decide themselves whom they
/// accept.
pub(in crate::service) const COPIES: ServicePlan = ServicePlan {
    path: None,
    codecs: codecs![ForActors],
    allowed_senders: Peers::Any,
    start: start_copies,
};

impl NodeBuilder {
    /// Allows these clients to subscribe to all groups through this member, to read their labels,
    /// and to publish to their subscribers. By default, only members can.
    ///
    /// Give all members the same value, because a client uses any member.
    pub fn allow_subscribers(self, clients: Peers) -> Self {
        self.before_opening(|node| {
            if let Some(groups) = node.core().slots.get::<Groups>() {
                *groups.hub.allowed_clients.write() = clients;
            }
            Ok(())
        })
    }
}

fn start_copies(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    hooks::service_acceptor(&core.slots.get::<Groups>()?.hub, |hub, copy, from, _| {
        if let Some(core) = hub.core.upgrade() {
            actors::deliver(&core, copy, from);
        }
    })
}
