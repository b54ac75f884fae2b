//! Publish and subscribe for groups, with one copy of a message for each node.
//!
//! ```text
//! publish ─▶ channel ─▶ feed of each member ─▶ its channel ─▶ queue of each subscription
//!    │                                                    └─▶ feed of each client ─▶ its channel
//!    └─▶ one copy for each node with joined actors ─▶ their mailboxes
//! ```
//!
//! A subscribing member keeps a *session* with each other member, and a client keeps one with its
//! relay. The subscribing node sends its *interests* in *rounds*: asks that list the groups and
//! labels that were added or removed, or that are empty every 2 s. A relay counts the interests of
//! its clients as its own, and answers a client's round once the other members have confirmed them.
//! A member without interests has no sessions, whereas a client keeps its session from its first
//! use on.
//!
//! Interests stay out of the shared state for two reasons. `subscribe` must learn that each member
//! knows the interest, which takes a round trip anyway. Each ended subscription would leave a
//! tombstone for a day. Labels travel as single changes, so a group needs no limit of its own for
//! them.
//!
//! The publishing member copies each message into the *feed* of each interested session. A feed
//! holds 4 MiB, and sends numbered batches of up to 32 KiB. Gaps arise as follows:
//!
//! | Loss | Detection |
//! |---|---|
//! | The feed is full, or a commit is in doubt | The member writes a gap in place of the messages. |
//! | A batch is lost | The next batch has the wrong number. If a round reports fewer batches than were sent, the member sends another batch, so the loss of the last batch is noticed too. |
//! | A round fails, or a batch was lost | The subscribing node opens a new session, and marks all interests as *late*. A member that has ever published answers a late interest with a gap, and a relay always does. |
//! | No session can be opened | All subscriptions get a gap every 10 s, and the node logs a warning. |
//! | A member has not confirmed an interest after 2 s | `subscribe` returns, and the interest becomes late for that member. |
//! | A member is downed or removed, or this node has joined | The subscribing node gives a gap to all its subscriptions and clients. A downed member may still be publishing, so another gap follows after twice the time that an isolated member takes to down itself. |
//! | A client's new relay is behind its old relay | Members number their messages, and the client replaces those that it may have seen by a gap. |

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
