//! Entity inbox: delivers incoming messages to local entities, or forwards the messages to the
//! shard's owner.

use std::mem;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::sleep;

use super::kind::Kind;
use super::service::KindRegistry;
use crate::event::Reason;
use crate::membership::Phase;
use crate::node::core::Core;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Delivery, Envelope, Mailbox, Refused, TellError};
use crate::phrase::NO_ENTITY_KEY;
use crate::service::entity::ids::{check_key, shard_of};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime::{Admission, EntityRuntime, Slot, Wrap};
use crate::service::routing::RouteError;
use crate::service::routing::message::{Forwarded, Message};

/// The mailbox for messages `M` to entities that handle `T`.
pub(crate) struct Inbox<M, T> {
    pub(crate) target: InboxTarget,
    pub(crate) wrap: Wrap<M, T>,
}

/// The shared targets of all mailboxes of a kind.
#[derive(Clone)]
pub(crate) struct InboxTarget {
    pub(crate) core: Weak<Core>,
    pub(crate) kind: Arc<Kind>,
    pub(crate) runtime: Arc<EntityRuntime>,
}

/// Where an incoming message goes.
pub(super) enum Destination {
    Local {
        shard: u16,
        key: Arc<str>,
    },
    Owner {
        key: Arc<str>,
    },
    NodeFull,
    QueueFull,
    /// The message has been refused.
    Nowhere,
}

impl<M: Message + Send + Sync + 'static, T: Send + 'static> Mailbox<M> for Inbox<M, T> {
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let Delivery { message, mut envelope, .. } = delivery;
        match self.target.route(&mut envelope) {
            Destination::Local { shard, key } => {
                self.target.runtime.push(
                    shard,
                    &key,
                    &mut Slot::new((self.wrap)(message), envelope),
                );
                Ok(())
            }
            Destination::Owner { key } => self.target.forward(&key, message, envelope),
            Destination::NodeFull => Err(Refused::Full(Delivery::new(message, envelope))),
            Destination::QueueFull => Err(Refused::Overflow(Delivery::new(message, envelope))),
            Destination::Nowhere => Ok(()),
        }
    }

    fn is_idle(&self) -> bool {
        self.target.runtime.is_idle()
    }
}

impl InboxTarget {
    pub(super) fn route(&self, envelope: &mut Envelope) -> Destination {
        let Some(key) = envelope.key.clone() else {
            let detail = format!("the target is an entity kind, and the message {NO_ENTITY_KEY}");
            refuse(mem::take(envelope), Reason::NotAccepted, &detail);
            return Destination::Nowhere;
        };
        // An entity with an invalid key would start here, but be unreachable after a move.
        if let Err(error) = check_key(&key) {
            refuse(mem::take(envelope), Reason::NotAccepted, &error.to_string());
            return Destination::Nowhere;
        }
        let shard = shard_of(&key, self.runtime.shard_count());
        let is_from_client = envelope.source.as_ref().is_some_and(|source| source.is_from_client());
        if is_from_client && self.would_overtake(shard, &key) {
            return Destination::Owner { key };
        }
        match self.runtime.admission(shard, &key, envelope.bytes()) {
            Admission::Accepted => {
                envelope.key = None;
                // A forwarded message names the forwarding host instead of the original sender.
                envelope.sender.take_if(|from| self.is_forwarded(from));
                Destination::Local { shard, key }
            }
            Admission::NodeFull => Destination::NodeFull,
            Admission::QueueFull => {
                self.runtime.report_overload(&key, 1);
                Destination::QueueFull
            }
            Admission::NotOwner => {
                if is_from_client && envelope.reply.is_none() {
                    self.kind.forwarded_for_clients.lock().insert(shard);
                }
                Destination::Owner { key }
            }
        }
    }

    fn is_forwarded(&self, from: &crate::path::ActorPath) -> bool {
        from.local() == self.kind.router.path
    }

    /// Returns whether earlier tells from clients may still be in transit to a shard that has since
    /// moved to this node.
    fn would_overtake(&self, shard: u16, key: &Arc<str>) -> bool {
        let has_queued = |core: Arc<Core>| !core.peers.local().outbox.is_empty();
        self.kind.forwarded_for_clients.lock().contains(&shard)
            && (self.kind.router.pending.contains(key)
                || self.core.upgrade().is_some_and(has_queued))
    }

    /// Forwards a message to the owner of its key. The sender either had outdated routing
    /// information or is a client.
    pub(super) fn forward<M: Message + Send + Sync + 'static>(
        &self,
        key: &str,
        message: M,
        envelope: Envelope,
    ) -> Result<(), Refused<M>> {
        let is_forwarded = envelope.sender.as_ref().is_some_and(|from| self.is_forwarded(from));
        let Some(core) = self.core.upgrade() else {
            return Err(Refused::Gone(Delivery::new(message, envelope)));
        };
        if is_forwarded && envelope.reply.is_some() {
            // Do not forward an ask twice. The caller retries at the current owner.
            return Err(Refused::Gone(Delivery::new(message, envelope)));
        }
        if !self.kind.router.routes.read().has_hosts() && has_left_cluster(&core) {
            refuse(envelope, Reason::UnknownPath, "this node is no longer a cluster member");
            return Ok(());
        }
        let entity =
            EntityRef::new(&core, Some(Arc::clone(&self.kind.router)), &self.kind.name, key);
        let entity = entity.sent_by_local(self.kind.router.path.as_str().into());
        let original = envelope.source.as_ref().and_then(|source| source.original.clone());
        let forwarded = Forwarded { message, original };
        if envelope.reply.is_none() && !is_forwarded {
            return match envelope.trace.in_scope(|| entity.forward_tell(&forwarded)) {
                Ok(()) => Ok(()),
                Err(RouteError::Tell(TellError::Full)) => {
                    Err(Refused::Overflow(Delivery::new(forwarded.message, envelope)))
                }
                Err(_) => Err(Refused::Gone(Delivery::new(forwarded.message, envelope))),
            };
        }
        let cost = u32::try_from(envelope.bytes() + TASK_BYTES).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.kind.forward_budget).try_acquire_many_owned(cost) else {
            return Err(Refused::Overflow(Delivery::new(forwarded.message, envelope)));
        };
        let kind = Arc::clone(&self.kind);
        core.tasks.spawn(async move {
            let _permit = permit;
            if is_forwarded {
                // The delay prevents a busy loop between two hosts that each consider the other
                // host the owner.
                sleep(REFORWARD_DELAY).await;
            }
            let trace = envelope.trace.clone();
            trace.scope(pin!(entity.forward(&kind.router.path, &forwarded, envelope))).await;
        });
        Ok(())
    }
}

/// Returns whether the node has left its cluster or was downed. Such a node knows no shard owners.
fn has_left_cluster(core: &Core) -> bool {
    let kinds: Option<Arc<KindRegistry>> = core.slots.get();
    kinds.is_some_and(|kinds| matches!(kinds.cluster.phase(), Phase::Stopped(_)))
}

/// Refuses a message. An ask fails with the text `detail` if the reason is `NotAccepted`, and
/// otherwise with the reason, which the caller can act on.
#[cold]
pub(super) fn refuse(mut envelope: Envelope, reason: Reason, detail: &str) {
    match (envelope.reply.take(), envelope.source.take()) {
        (Some(asker), _) if reason == Reason::NotAccepted => asker.fail_with(detail),
        (Some(asker), _) => asker.fail(reason),
        (None, Some(source)) => {
            source.reject(DeliverError { reason, detail: Some(detail.to_owned()) }, envelope);
        }
        (None, None) => {}
    }
}

/// The delay before an already forwarded message is forwarded again.
const REFORWARD_DELAY: Duration = Duration::from_millis(50);
/// The approximate memory, in bytes, of a task that waits to forward a message.
const TASK_BYTES: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;
    use crate::node::Context;
    use crate::service::routing::RouteAskError;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn invalid_key_is_rejected_by_both_client_and_host() {
        let net = InProcessNetwork::new();
        let host = Node::builder("Test").listen("mem://host:1").seeds(["mem://host:1"]);
        let host = host.transport(net.clone()).start().await.unwrap();
        let echo = async |_: &mut u64, number: u64, cx: &mut Context| drop(cx.reply(&number));
        let _kind = host.entities_with("k", 0_u64, echo).in_memory().start().unwrap();
        let client = Node::builder("Test").client().transport(net).start().await.unwrap();
        let via = |key: &str| client.entity("k", key).via(&host.address());
        let wait = 1_000 * REFORWARD_DELAY;
        assert_eq!(via(&"k".repeat(512)).ask::<u64, u64>(&1, wait).await, Ok(1));
        for length in [0, 513] {
            let key = "k".repeat(length);
            assert_eq!(via(&key).tell(&1_u64), Err(RouteError::Key { length }));
            assert_eq!(
                via(&key).ask::<u64, u64>(&1, wait).await,
                Err(RouteAskError::Key { length })
            );
            let unchecked = client.resolve(host.path("/entity/k")).unwrap().with_key(key.into());
            let message = unchecked.ask::<u64, u64>(&1, wait).await.unwrap_err().to_string();
            assert!(message.contains("expected 1 to 512"), "{message}");
        }
    }
}
