//! Entity inbox: delivers incoming messages to local entities, or forwards the messages to the
//! shard's owner.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::kind::Kind;
use super::reference::{EntityRef, check_key};
use super::runtime::{Room, Running, Wrap};
use super::service::Kinds;
use super::shard_of;
use crate::codec::RemoteMessage;
use crate::compat::phrase::NO_ENTITY_KEY;
use crate::event::Reason;
use crate::membership::Phase;
use crate::node::core::Core;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Actor, Delivery, Envelope, Mailbox, Refused, TellError};
use crate::service::routing::AnyError;

/// The mailbox for messages `M` to entities that handle `T`.
pub(super) struct Inbox<M, T, A> {
    pub(super) core: std::sync::Weak<Core>,
    pub(super) kind: Arc<Kind>,
    pub(super) running: Arc<Running<T, A>>,
    pub(super) wrap: Wrap<M, T>,
}

impl<M: RemoteMessage + Sync, T: Send + 'static, A: Actor<T>> Mailbox<M> for Inbox<M, T, A> {
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let Delivery { message, mut envelope, .. } = delivery;
        let Some(key) = envelope.key.clone() else {
            let why = format!("this is a kind of entities, and the message {NO_ENTITY_KEY}");
            refuse(envelope, Reason::NotAccepted, &why);
            return Ok(());
        };
        // An entity with an invalid key would start here, but be unreachable after a move.
        if let Err(why) = check_key(&key) {
            refuse(envelope, Reason::NotAccepted, &why.to_string());
            return Ok(());
        }
        let shard = shard_of(&key, self.running.of());
        let is_of_client = envelope.source.as_ref().is_some_and(|source| source.is_of_client());
        if is_of_client && self.would_overtake(shard, &key) {
            return self.pass_on(key, message, envelope);
        }
        match self.running.room(shard, &key, envelope.bytes) {
            Room::Some => {
                envelope.key = None;
                // A forwarded message names the forwarding host instead of the original sender.
                let is_passed = |from: &Arc<_>| self.is_passed(from);
                envelope.sender.take_if(|from| is_passed(from));
                let message = Delivery::new((self.wrap)(message), envelope);
                self.running.push(shard, &key, message);
                Ok(())
            }
            Room::Full => Err(Refused::Full(Delivery::new(message, envelope))),
            Room::Overflow => Err(Refused::Overflow(Delivery::new(message, envelope))),
            Room::Elsewhere => {
                if is_of_client && envelope.reply.is_none() {
                    self.kind.passed_for_clients.lock().insert(shard);
                }
                self.pass_on(key, message, envelope)
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.running.is_idle()
    }
}

impl<M: RemoteMessage + Sync, T: Send + 'static, A: Actor<T>> Inbox<M, T, A> {
    fn is_passed(&self, from: &crate::path::ActorPath) -> bool {
        from.local() == self.kind.path
    }

    /// Returns whether earlier tells from clients may still be in transit to a shard that has since
    /// moved to this node.
    fn would_overtake(&self, shard: u16, key: &Arc<str>) -> bool {
        let is_sent = |core: Arc<Core>| !core.peers.own().outbox.is_empty();
        self.kind.passed_for_clients.lock().contains(&shard)
            && (self.kind.pending.contains(key) || self.core.upgrade().is_some_and(is_sent))
    }

    /// Forwards a message to the owner of its key. The sender either had outdated routing
    /// information or is a client.
    fn pass_on(&self, key: Arc<str>, message: M, envelope: Envelope) -> Result<(), Refused<M>> {
        let is_passed = envelope.sender.as_ref().is_some_and(|from| self.is_passed(from));
        let Some(core) = self.core.upgrade() else {
            return Err(Refused::Gone(Delivery::new(message, envelope)));
        };
        if is_passed && envelope.reply.is_some() {
            // Do not forward an ask twice. The caller retries at the current owner.
            return Err(Refused::Gone(Delivery::new(message, envelope)));
        }
        if !self.kind.homes.read().has_hosts() && is_out(&core) {
            refuse(envelope, Reason::UnknownPath, "this node is no member any more");
            return Ok(());
        }
        let entity = EntityRef::new(&core, Some(Arc::clone(&self.kind)), &self.kind.name, &key);
        let entity = entity.sent_by_local(self.kind.path.as_str().into());
        if envelope.reply.is_none() && !is_passed {
            return match entity.pass(&message) {
                Ok(()) => Ok(()),
                Err(AnyError::Tell(TellError::Full)) => {
                    Err(Refused::Overflow(Delivery::new(message, envelope)))
                }
                Err(_) => Err(Refused::Gone(Delivery::new(message, envelope))),
            };
        }
        let cost = u32::try_from(envelope.bytes + TASK_BYTES).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.kind.passing).try_acquire_many_owned(cost) else {
            return Err(Refused::Overflow(Delivery::new(message, envelope)));
        };
        let kind = Arc::clone(&self.kind);
        core.tasks.spawn(async move {
            let _room = room;
            if is_passed {
                // The delay prevents a busy loop between two hosts that each consider the other
                // host the owner.
                sleep(PAUSE).await;
            }
            entity.hand_on(&kind.path, &message, envelope).await;
        });
        Ok(())
    }
}

/// Returns whether the node has left its cluster or was downed. Such a node knows no shard owners.
fn is_out(core: &Core) -> bool {
    let kinds: Option<Arc<Kinds>> = core.slots.get();
    kinds.is_some_and(|kinds| matches!(kinds.cluster.phase(), Phase::Stopped(_)))
}

/// Refuses a message. An ask fails with the text `why` if the reason is `NotAccepted`, and
/// otherwise with the reason, which the caller can act on.
#[cold]
fn refuse(mut envelope: Envelope, reason: Reason, why: &str) {
    match (envelope.reply.take(), envelope.source.take()) {
        (Some(asker), _) if reason == Reason::NotAccepted => asker.fail_with(why),
        (Some(asker), _) => asker.fail(reason),
        (None, Some(source)) => {
            source.reject(DeliverError { reason, detail: Some(why.to_owned()) }, envelope);
        }
        (None, None) => {}
    }
}

/// The delay before an already forwarded message is forwarded again.
const PAUSE: Duration = Duration::from_millis(50);
/// The approximate memory, in bytes, of a task that waits to forward a message.
const TASK_BYTES: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;
    use crate::node::Context;
    use crate::service::routing::AskAnyError;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn a_wrong_key_of_a_client_is_refused_to_it_and_by_the_host_if_it_comes_all_the_same() {
        let net = InProcessNetwork::new();
        let host = Node::builder("Test").listen("mem://host:1").seeds(["mem://host:1"]);
        let host = host.transport(net.clone()).start().await.unwrap();
        let echo = async |_: &mut u64, number: u64, cx: &mut Context| drop(cx.reply(&number));
        let _kind = host.entities_with("k", 0_u64, echo).start().unwrap();
        let client = Node::builder("Test").client().transport(net).start().await.unwrap();
        let (via, wait) = (|key: &str| client.entity("k", key).via(&host.address()), 1_000 * PAUSE);
        assert_eq!(via(&"k".repeat(512)).ask::<u64, u64>(&1, wait).await, Ok(1));
        for length in [0, 513] {
            let key = "k".repeat(length);
            assert_eq!(via(&key).tell(&1_u64), Err(AnyError::Key { length }));
            assert_eq!(via(&key).ask::<u64, u64>(&1, wait).await, Err(AskAnyError::Key { length }));
            let unchecked = client.resolve(host.path("/entity/k")).unwrap().with_key(key.into());
            let why = unchecked.ask::<u64, u64>(&1, wait).await.unwrap_err().to_string();
            assert!(why.contains("may have 1 to 512"), "{why}");
        }
    }
}
