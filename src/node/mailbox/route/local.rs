//! Routes for values that this node delivers to a built-in actor without encoding them.

use std::any::{Any, TypeId};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use tokio::task;

use super::{Acceptor, Route, TypedPending};
use crate::codec::CodecEntry;
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::bounded::MailboxSender;
use crate::node::mailbox::decode::Convert;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::{Delivery, Mailbox};
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// A route to a built-in mailbox for one value of type `M`.
pub(crate) struct LocalRoute<M>(Box<dyn FnOnce(Delivery<M>, &'static CodecEntry) -> Prepared>);

type Prepared = Result<Box<dyn PendingMessage>, Rejected>;

/// The acceptor for values of type `M`, which accepts no encoded message.
struct LocalAcceptor<M, T, F> {
    inbox: Arc<MailboxSender<T>>,
    convert: F,
    message: PhantomData<fn(M)>,
}

/// Creates an acceptor for values of type `M` that only this node can deliver.
pub(crate) fn local_acceptor<M: Send + 'static, T: Send + 'static>(
    mailbox: MailboxSender<T>,
    convert: impl Convert<M, T>,
) -> Box<dyn Acceptor> {
    Box::new(LocalAcceptor { inbox: Arc::new(mailbox), convert, message: PhantomData })
}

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

impl<M: 'static, T: Send + 'static, F: Convert<M, T>> Acceptor for LocalAcceptor<M, T, F> {
    fn route(
        &self,
        _: &'static CodecEntry,
        _: &Arc<RegistrationState>,
        _: &Arc<Observers>,
        _: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        None
    }

    fn is_idle(&self, caller: Option<task::Id>) -> bool {
        self.inbox.is_idle(caller)
    }

    fn fetch_count(&self) -> u64 {
        self.inbox.swap_count()
    }

    fn fetch_count_if_pending(&self) -> Option<u64> {
        self.inbox.swap_count_if_pending()
    }

    fn local_route(&self, message_type: TypeId) -> Option<Box<dyn Any>> {
        LocalRoute::<M>::erased(message_type, &self.inbox, &self.convert)
    }
}
