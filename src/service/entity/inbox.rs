//! Entity inbox: delivers incoming messages to local entities, or forwards the messages to the
//! shard's owner.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::kind::Kind;
use super::reference::{EntityRef, check_key};
use super::runtime::{Admission, EntityRuntime, Wrap};
use super::service::KindRegistry;
use super::shard_of;
use crate::compat::phrase::NO_ENTITY_KEY;
use crate::event::Reason;
use crate::membership::Phase;
use crate::node::core::Core;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Actor, Delivery, Envelope, Mailbox, Refused, TellError};
use crate::service::routing::RouteError;
use crate::service::routing::message::Message;

/// The mailbox for messages `M` to entities that handle `T`.
pub(super) struct Inbox<M, T, A> {
    pub(super) core: std::sync::Weak<Core>,
    pub(super) kind: Arc<Kind>,
    pub(super) runtime: Arc<EntityRuntime<T, A>>,
    pub(super) wrap: Wrap<M, T>,
}

impl<M: Message + Send + Sync + 'static, T: Send + 'static, A: Actor<T>> Mailbox<M>
    for Inbox<M, T, A>
{
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let Delivery { message, mut envelope, .. } = delivery;
        let Some(key) = envelope.key.clone() else {
            let detail = format!("the target is an entity kind, and the message {NO_ENTITY_KEY}");
            refuse(envelope, Reason::NotAccepted, &detail);
            return Ok(());
        };
        // An entity with an invalid key would start here, but be unreachable after a move.
        if let Err(error) = check_key(&key) {
            refuse(envelope, Reason::NotAccepted, &error.to_string());
            return Ok(());
        }
        let shard = shard_of(&key, self.runtime.shard_count());
        let is_from_client = envelope.source.as_ref().is_some_and(|source| source.is_from_client());
        if is_from_client && self.would_overtake(shard, &key) {
            return self.forward(key, message, envelope);
        }
        match self.runtime.admission(shard, &key, envelope.bytes) {
            Admission::Accepted => {
                envelope.key = None;
                // A forwarded message names the forwarding host instead of the original sender.
                let is_forwarded = |from: &Arc<_>| self.is_forwarded(from);
                envelope.sender.take_if(|from| is_forwarded(from));
                let message = Delivery::new((self.wrap)(message), envelope);
                self.runtime.push(shard, &key, message);
                Ok(())
            }
            Admission::NodeFull => Err(Refused::Full(Delivery::new(message, envelope))),
            Admission::QueueFull => Err(Refused::Overflow(Delivery::new(message, envelope))),
            Admission::NotOwner => {
                if is_from_client && envelope.reply.is_none() {
                    self.kind.forwarded_for_clients.lock().insert(shard);
                }
                self.forward(key, message, envelope)
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.runtime.is_idle()
    }
}

impl<M: Message + Send + Sync + 'static, T: Send + 'static, A: Actor<T>> Inbox<M, T, A> {
    fn is_forwarded(&self, from: &crate::path::ActorPath) -> bool {
        from.local() == self.kind.path
    }

    /// Returns whether earlier tells from clients may still be in transit to a shard that has since
    /// moved to this node.
    fn would_overtake(&self, shard: u16, key: &Arc<str>) -> bool {
        let has_queued = |core: Arc<Core>| !core.peers.local().outbox.is_empty();
        self.kind.forwarded_for_clients.lock().contains(&shard)
            && (self.kind.pending.contains(key) || self.core.upgrade().is_some_and(has_queued))
    }

    /// Forwards a message to the owner of its key. The sender either had outdated routing
    /// information or is a client.
    fn forward(&self, key: Arc<str>, message: M, envelope: Envelope) -> Result<(), Refused<M>> {
        let is_forwarded = envelope.sender.as_ref().is_some_and(|from| self.is_forwarded(from));
        let Some(core) = self.core.upgrade() else {
            return Err(Refused::Gone(Delivery::new(message, envelope)));
        };
        if is_forwarded && envelope.reply.is_some() {
            // Do not forward an ask twice. The caller retries at the current owner.
            return Err(Refused::Gone(Delivery::new(message, envelope)));
        }
        if !self.kind.routes.read().has_hosts() && has_left_cluster(&core) {
            refuse(envelope, Reason::UnknownPath, "this node is no longer a cluster member");
            return Ok(());
        }
        let entity = EntityRef::new(&core, Some(Arc::clone(&self.kind)), &self.kind.name, &key);
        let entity = entity.sent_by_local(self.kind.path.as_str().into());
        if envelope.reply.is_none() && !is_forwarded {
            return match entity.forward_tell(&message) {
                Ok(()) => Ok(()),
                Err(RouteError::Tell(TellError::Full)) => {
                    Err(Refused::Overflow(Delivery::new(message, envelope)))
                }
                Err(_) => Err(Refused::Gone(Delivery::new(message, envelope))),
            };
        }
        let cost = u32::try_from(envelope.bytes + TASK_BYTES).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.kind.forward_budget).try_acquire_many_owned(cost) else {
            return Err(Refused::Overflow(Delivery::new(message, envelope)));
        };
        let kind = Arc::clone(&self.kind);
        core.tasks.spawn(async move {
            let _permit = permit;
            if is_forwarded {
                // The delay prevents a busy loop between two hosts that each consider the other
                // host the owner.
                sleep(REFORWARD_DELAY).await;
            }
            entity.forward(&kind.path, &message, envelope).await;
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
fn refuse(mut envelope: Envelope, reason: Reason, detail: &str) {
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
        let _kind = host.entities_with("k", 0_u64, echo).start().unwrap();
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
