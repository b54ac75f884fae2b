//! Conformance tests for custom mailboxes.
//!
//! ```
//! use tellwire::node::{Delivery, Mailbox};
//! use tellwire::testkit::mailbox::{Subject, conforms};
//! use tokio::sync::mpsc;
//!
//! struct Channel(mpsc::Sender<Delivery<u32>>, mpsc::Receiver<Delivery<u32>>);
//!
//! impl Subject<u32> for Channel {
//!     fn mailbox(&self) -> &dyn Mailbox<u32> {
//!         &self.0
//!     }
//!     fn take(&mut self) -> Option<u32> {
//!         self.1.try_recv().ok().map(|delivery| delivery.message)
//!     }
//!     fn close(&mut self) {
//!         self.1.close();
//!     }
//! }
//!
//! conforms(
//!     |capacity| {
//!         let (sender, receiver) = mpsc::channel(capacity);
//!         Channel(sender, receiver)
//!     },
//!     |number| number,
//! );
//! ```

use std::collections::VecDeque;
use std::fmt::Debug;

use crate::node::{Delivery, Envelope, Mailbox, Refused};

/// Both ends of a mailbox under test.
pub trait Subject<M> {
    /// Returns the sending end, to which a node delivers messages.
    fn mailbox(&self) -> &dyn Mailbox<M>;

    /// Receives the next message as the actor would, or returns `None` if the mailbox is empty.
    fn take(&mut self) -> Option<M>;

    /// Closes the mailbox from the actor's side.
    fn close(&mut self);
}

/// Runs all conformance checks on a mailbox implementation.
///
/// `make` creates a mailbox with the given capacity, and `message` creates a message from a number.
/// A mailbox may exceed the requested capacity, but must not hold more than 65,536 messages.
///
/// # Panics
/// Panics if a check fails, with a message that names the violated guarantee.
pub fn conforms<M, S>(make: impl Fn(usize) -> S, message: impl Fn(u32) -> M)
where
    M: PartialEq + Debug + 'static,
    S: Subject<M>,
{
    delivers_once_and_in_order(make(8), &message);
    full_mailbox_returns_message_and_recovers(make(8), &message);
    batch_matches_individual_deliveries(make(8), &message);
    batch_overflow_is_returned(make(8), &message);
    closed_mailbox_always_reports_gone(make(8), &message);
}

fn delivers_once_and_in_order<M: PartialEq + Debug + 'static>(
    mut subject: impl Subject<M>,
    message: impl Fn(u32) -> M,
) {
    for number in 0..8 {
        accept(&subject, message(number));
    }
    for number in 0..8 {
        assert_eq!(
            subject.take(),
            Some(message(number)),
            "messages must be received in delivery order"
        );
    }
    assert_eq!(subject.take(), None, "each message must be received only once");
}

fn full_mailbox_returns_message_and_recovers<M: PartialEq + Debug + 'static>(
    mut subject: impl Subject<M>,
    message: impl Fn(u32) -> M,
) {
    let (capacity, refused) = fill(&subject, &message);
    assert_eq!(refused, message(capacity), "a full mailbox must return the refused message");
    assert_eq!(subject.take(), Some(message(0)));
    accept(&subject, message(capacity));
    for number in 1..=capacity {
        assert_eq!(subject.take(), Some(message(number)));
    }
    assert_eq!(subject.take(), None, "a refused message must not also be enqueued");
}

fn batch_matches_individual_deliveries<M: PartialEq + Debug + 'static>(
    mut subject: impl Subject<M>,
    message: impl Fn(u32) -> M,
) {
    let mut batch = batch(0..8, &message);
    let mut refused = Vec::new();
    subject.mailbox().try_deliver_batch(&mut batch, &mut refused);
    assert!(batch.is_empty() && refused.is_empty(), "{batch:?} {refused:?}");
    for number in 0..8 {
        assert_eq!(subject.take(), Some(message(number)));
    }
    assert_eq!(subject.take(), None);
}

fn batch_overflow_is_returned<M: PartialEq + Debug + 'static>(
    mut subject: impl Subject<M>,
    message: impl Fn(u32) -> M,
) {
    let (capacity, _) = fill(&subject, &message);
    assert_eq!(subject.take(), Some(message(0)));
    let mut batch = batch(capacity..capacity + 4, &message);
    let mut refused = Vec::new();
    subject.mailbox().try_deliver_batch(&mut batch, &mut refused);
    assert!(
        batch.is_empty(),
        "the batch must be drained, with refused messages moved to `refused`"
    );
    let refused: Vec<M> = refused.into_iter().map(expect_full).collect();
    let taken: Vec<M> = std::iter::from_fn(|| subject.take()).skip(capacity as usize - 1).collect();
    let expected: Vec<M> = (capacity..capacity + 4).map(&message).collect();
    let actual: Vec<M> = taken.into_iter().chain(refused).collect();
    assert_eq!(
        actual, expected,
        "the mailbox must accept messages from the front of the batch and return the rest"
    );
}

fn closed_mailbox_always_reports_gone<M: PartialEq + Debug + 'static>(
    mut subject: impl Subject<M>,
    message: impl Fn(u32) -> M,
) {
    accept(&subject, message(0));
    subject.close();
    for number in 1..4 {
        match subject.mailbox().try_deliver(delivery(message(number))) {
            Err(Refused::Gone(returned)) => assert_eq!(returned.message, message(number)),
            other => panic!("expected `Refused::Gone` from a closed mailbox, got {other:?}"),
        }
    }
}

/// Delivers messages until the mailbox is full. Returns the number of accepted messages, and the
/// first refused message.
fn fill<M: Debug + 'static>(subject: &impl Subject<M>, message: impl Fn(u32) -> M) -> (u32, M) {
    for number in 0..=MAX_CAPACITY {
        if let Err(refused) = subject.mailbox().try_deliver(delivery(message(number))) {
            assert!(number > 0, "an empty mailbox refused a message");
            return (number, expect_full(refused));
        }
    }
    panic!("the mailbox is unbounded");
}

fn accept<M: Debug + 'static>(subject: &impl Subject<M>, message: M) {
    if let Err(refused) = subject.mailbox().try_deliver(delivery(message)) {
        panic!("a mailbox with free capacity refused a message: {refused:?}");
    }
}

fn expect_full<M: Debug + 'static>(refused: Refused<M>) -> M {
    match refused {
        Refused::Full(returned) | Refused::Overflow(returned) => returned.message,
        Refused::Gone(returned) => panic!("a full mailbox returned `Refused::Gone`: {returned:?}"),
    }
}

fn batch<M>(numbers: std::ops::Range<u32>, message: impl Fn(u32) -> M) -> VecDeque<Delivery<M>> {
    numbers.map(|number| delivery(message(number))).collect()
}

fn delivery<M>(message: M) -> Delivery<M> {
    Delivery::new(message, Envelope::default())
}

/// The maximum number of messages that a mailbox with a requested capacity of 8 may hold.
const MAX_CAPACITY: u32 = 65_536;
