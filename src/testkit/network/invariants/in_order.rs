//! Message ordering invariant: [`InOrder`].

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Invariant, Look};
use crate::node::{Delivery, Mailbox, Refused, Room};

/// Checks that each actor receives each sender's messages in order and without duplicates. Gaps are
/// allowed.
///
/// Only the test knows a message's sender and sequence number, so the test must wrap the actor's
/// mailbox with [`around`](Self::around). The invariant is cheap to clone, and all clones share
/// their state.
///
/// ```
/// use tellwire::testkit::Network;
/// use tellwire::testkit::network::invariants::InOrder;
/// use tokio::sync::mpsc;
///
/// # tellwire::remote_messages! {
/// #     table COUNTS, codec = tellwire::codec::Bincode;
/// #     "doc.order.v1.Count" => Count,
/// # }
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Count { from: u32, number: u64 }
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let order = InOrder::new();
/// let jitter = std::time::Duration::from_millis(50);
/// let network =
///     Network::builder(2).seed(7).jitter(jitter).invariant(order.clone()).start().await?;
/// let (sender, mut receiver) = mpsc::channel::<Count>(16);
/// let mailbox = order.around("/user/counter", sender, |count: &Count| (count.from, count.number));
/// let path = network.node(0)?.register("/user/counter", mailbox)?;
/// let counter = network.node(1)?.resolve(path)?;
/// for number in 0..10 {
///     counter.tell(&Count { from: 1, number })?;
/// }
/// while receiver.recv().await.is_some_and(|count| count.number < 9) {}
/// network.verify()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct InOrder {
    shared: Arc<Mutex<Received>>,
}

#[derive(Debug, Default)]
struct Received {
    /// The last sequence number received, keyed by actor and sender.
    last: BTreeMap<(String, String), u64>,
    /// The first violation.
    violation: Option<String>,
}

impl InOrder {
    /// Creates the invariant. Pass a clone to
    /// [`NetworkBuilder::invariant`](crate::testkit::network::NetworkBuilder::invariant).
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Wraps an actor's mailbox to check the order of deliveries. `number` returns a message's
    /// sender and sequence number.
    pub fn around<M, S: fmt::Display>(
        &self,
        actor: impl Into<String>,
        mailbox: impl Mailbox<M>,
        number: impl Fn(&M) -> (S, u64) + Send + Sync + 'static,
    ) -> impl Mailbox<M> {
        NumberedMailbox { order: self.clone(), actor: actor.into(), mailbox, number }
    }

    fn record(&self, actor: &str, from: String, number: u64) {
        let mut received = self.shared.lock();
        let key = (actor.to_owned(), from);
        match received.last.get(&key).copied() {
            Some(last) if last >= number => {
                let (actor, from) = key;
                received.violation.get_or_insert(format!(
                    "{actor} received message {number} from {from} after message {last}"
                ));
            }
            Some(_) | None => drop(received.last.insert(key, number)),
        }
    }
}

impl Invariant for InOrder {
    fn name(&self) -> &str {
        "each sender's messages arrive in order and without duplicates"
    }

    fn check(&mut self, _view: &Look<'_>) -> Result<(), String> {
        self.shared.lock().violation.clone().map_or(Ok(()), Err)
    }
}

struct NumberedMailbox<B, F> {
    order: InOrder,
    actor: String,
    mailbox: B,
    number: F,
}

impl<M, B, S, F> Mailbox<M> for NumberedMailbox<B, F>
where
    B: Mailbox<M>,
    S: fmt::Display,
    F: Fn(&M) -> (S, u64) + Send + Sync + 'static,
{
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let (from, number) = (self.number)(&delivery.message);
        self.mailbox.try_deliver(delivery)?;
        // Record only accepted messages: a refused message is offered again or becomes a dead
        // letter.
        self.order.record(&self.actor, from.to_string(), number);
        Ok(())
    }

    fn room(&self) -> Option<Room> {
        self.mailbox.room()
    }
}
