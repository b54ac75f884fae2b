//! Routes for values that this node delivers to a built-in actor without encoding them.

use std::any::{Any, TypeId};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use super::{Acceptor, TypedPending};
use crate::codec::CodecEntry;
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::bounded::MailboxSender;
use crate::node::mailbox::decode::Convert;
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::{Delivery, Mailbox};

/// A route to a built-in mailbox for one value of type `M`.
pub(crate) struct LocalRoute<M>(Box<dyn FnOnce(Delivery<M>, &'static CodecEntry) -> Prepared>);

type Prepared = Result<Box<dyn PendingMessage>, Rejected>;

impl<M: 'static> LocalRoute<M> {
    /// Returns the route of `acceptor`, if the acceptor takes values of type `M`.
    pub(crate) fn of(acceptor: &dyn Acceptor) -> Option<Self> {
        Some(*acceptor.local_route(TypeId::of::<M>())?.downcast::<Self>().ok()?)
    }

    /// Converts the value into a message that can be offered to the mailbox or wait in a backlog.
    /// The conversion is user code, so the caller must not hold a lock.
    pub(crate) fn prepare(self, delivery: Delivery<M>, codec: &'static CodecEntry) -> Prepared {
        (self.0)(delivery, codec)
    }

    /// Implements [`Acceptor::local_route`].
    pub(super) fn erased<T: Send + 'static>(
        message_type: TypeId,
        inbox: &Arc<MailboxSender<T>>,
        convert: &impl Convert<M, T>,
    ) -> Option<Box<dyn Any>> {
        if message_type != TypeId::of::<M>() {
            return None;
        }
        let inbox: Weak<MailboxSender<T>> = Arc::downgrade(inbox);
        let mailbox: Weak<dyn Mailbox<T>> = inbox;
        let convert = convert.clone();
        let prepare = move |delivery: Delivery<M>, codec: &'static CodecEntry| -> Prepared {
            let Delivery { message, envelope } = delivery;
            let Ok(message) = catch_unwind(AssertUnwindSafe(|| convert(message))) else {
                return Err(Rejected::panicked("the conversion of the message", envelope));
            };
            let delivery = Delivery::new(message, envelope);
            Ok(Box::new(TypedPending { codec, mailbox, delivery }))
        };
        Some(Box::new(Self(Box::new(prepare))))
    }
}
