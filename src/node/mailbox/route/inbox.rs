//! The acceptor for the mailbox of a built-in actor.

use std::any::{Any, TypeId};
use std::marker::PhantomData;
use std::sync::Arc;

use tokio::task;

use super::encoded::EncodedRoute;
use super::{AcceptedType, Acceptor, LocalRoute, Route};
use crate::codec::{CodecEntry, RemoteMessage};
use crate::node::mailbox::bounded::MailboxSender;
use crate::node::mailbox::decode::Convert;
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{TellOrigin, TellSource};
use crate::node::observers::Observers;
use crate::node::peer::Peer;

/// Creates an acceptor that converts messages of type `M` to `T` for a built-in mailbox.
pub(crate) fn inbox_acceptor<M: RemoteMessage, T: Send + 'static>(
    inbox: Arc<MailboxSender<T>>,
    convert: impl Convert<M, T>,
) -> Box<dyn Acceptor> {
    let form = PhantomData::<fn(M, Encodable)>;
    Box::new(InboxAcceptor { inbox, convert, form })
}

/// Creates an acceptor for values of type `M` that only this node can deliver.
pub(crate) fn local_acceptor<M: Send + 'static, T: Send + 'static>(
    inbox: Arc<MailboxSender<T>>,
    convert: impl Convert<M, T>,
) -> Box<dyn Acceptor> {
    let form = PhantomData::<fn(M, LocalOnly)>;
    Box::new(InboxAcceptor { inbox, convert, form })
}

/// The acceptor for messages of type `M` to a built-in actor that handles `T`.
struct InboxAcceptor<M, T, F, W> {
    inbox: Arc<MailboxSender<T>>,
    convert: F,
    form: PhantomData<fn(M, W)>,
}

/// The encoded form of the messages of type `M`. The defaults describe a type without such a form.
trait WireForm<M> {
    fn route<T: Send + 'static>(
        _: &Arc<MailboxSender<T>>,
        _: TellSource,
        _: impl Convert<M, T>,
    ) -> Option<Box<dyn Route>> {
        None
    }

    fn message_type() -> Option<AcceptedType> {
        None
    }

    fn codec_entry(_wire_name: &str) -> Option<&'static CodecEntry> {
        None
    }
}

struct Encodable;
struct LocalOnly;

impl<M> WireForm<M> for LocalOnly {}

impl<M: RemoteMessage> WireForm<M> for Encodable {
    fn route<T: Send + 'static>(
        inbox: &Arc<MailboxSender<T>>,
        source: TellSource,
        convert: impl Convert<M, T>,
    ) -> Option<Box<dyn Route>> {
        Some(Box::new(EncodedRoute::<M, T, _>::new(inbox, source, convert)?))
    }

    fn message_type() -> Option<AcceptedType> {
        Some(AcceptedType::of::<M>())
    }

    fn codec_entry(wire_name: &str) -> Option<&'static CodecEntry> {
        M::ENTRY(wire_name)
    }
}

impl<M: 'static, T: Send + 'static, F: Convert<M, T>, W: WireForm<M>> Acceptor
    for InboxAcceptor<M, T, F, W>
{
    fn route(
        &self,
        codec: &'static CodecEntry,
        registered: &Arc<RegistrationState>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        let registered = Arc::clone(registered);
        let origin = TellOrigin::new(observers, peer);
        let source = TellSource { codec, registered, origin, original: None, ended: None };
        W::route(&self.inbox, source, self.convert.clone())
    }

    fn message_type(&self) -> Option<AcceptedType> {
        W::message_type()
    }

    fn codec_entry(&self, wire_name: &str) -> Option<&'static CodecEntry> {
        W::codec_entry(wire_name)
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
