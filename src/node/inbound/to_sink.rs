//! Delivery through a custom sink, which may pass a tell on to the directory.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;

use parking_lot::Mutex;

use crate::codec::CodecEntry;
use crate::event::Reason;
use crate::format::Described;
use crate::node::inbound::by_name::{Delivered, NamedTell, TellByName};
use crate::node::inbound::credit::CreditTracker;
use crate::node::inbound::link_peer::unreadable;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::directory::Directory;
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::sink::{Arrival, DeliverError, InboundTell, RemoteMessageSink};
use crate::node::observers::Counters;
use crate::node::peer::reply_to::ReplyTo;
use crate::path::ActorPath;
use crate::trace::Trace;
use crate::transport::PeerNames;

/// A tell while a sink has it.
struct InSink<'a> {
    delivery: &'a TellByName<'a>,
    /// The payload in this node's layouts, as the sink has received it.
    payload: &'a [u8],
    /// Whether the tell is an own message of the actor to which it was sent.
    is_own: bool,
    progress: Mutex<Progress<'a>>,
}

struct Progress<'a> {
    charges: &'a mut CreditTracker,
    trace: Trace,
    /// The result of the directory, if the sink has passed the tell on.
    delivered: Option<Delivered>,
}

/// Passes a tell to `sink`.
pub(super) fn deliver_to_sink(
    sink: &dyn RemoteMessageSink,
    delivery: &TellByName<'_>,
    charges: &mut CreditTracker,
    mut envelope: Envelope,
) -> Delivered {
    let TellByName { core, from, tell, described, .. } = *delivery;
    let NamedTell { target, wire_name, payload } = tell;
    let Some(peer) = &from.node else { return Delivered::rejected(Reason::LinkLost, envelope) };
    let convert = |sent: Described<'_>| sent.to_local(core.codec(target, wire_name), payload);
    let payload = match described.map_or(Ok(payload.into()), convert) {
        Ok(payload) => payload,
        Err(error) => return Delivered::rejected(unreadable(error), envelope),
    };
    let late_reason = envelope.reply.as_mut().map(ReplyTo::await_late_reason);
    #[cfg(feature = "otel")]
    let trace_parent = envelope.trace.parent().copied();
    let progress = Mutex::new(Progress { charges, trace: envelope.trace, delivered: None });
    let arrival = InSink { delivery, payload: &payload, is_own: envelope.is_own, progress };
    let inbound = InboundTell {
        target,
        wire_name,
        payload: &payload,
        #[cfg(feature = "entities")]
        key: envelope.key,
        sender: envelope.sender,
        reply: envelope.reply,
        #[cfg(feature = "otel")]
        trace_parent,
        peer,
        peer_names: from.names.as_ref().map(PeerNames::list).unwrap_or_default(),
        arrival: &arrival,
    };
    let result = catch_unwind(AssertUnwindSafe(|| sink.deliver(inbound)));
    let result = result.unwrap_or_else(|_| Err(DeliverError::new(Reason::Panicked)));
    let is_ask = late_reason.is_some();
    if let Some(late_reason) = late_reason {
        late_reason.give(result.as_ref().map_or_else(|error| error.reason, |()| Reason::NoReply));
    }
    arrival.finish(result, is_ask)
}

impl InSink<'_> {
    /// Combines the results of the sink and of the directory, so that the tell counts once.
    fn finish(self, result: Result<(), DeliverError>, is_ask: bool) -> Delivered {
        let (registered, envelope) = match self.progress.into_inner().delivered {
            // A sink cannot take back a tell that is in its mailbox.
            Some(delivered @ Delivered { outcome: Ok(()), .. }) => return delivered,
            Some(Delivered { registered, outcome: Err(rejected) }) => {
                (registered, rejected.envelope)
            }
            None => (None, Envelope::default()),
        };
        let outcome = result.map_err(|error| Rejected { error, envelope, is_failed_ask: is_ask });
        Counters::add(&self.delivery.core.observers.counters.delivered, outcome.is_ok().into());
        Delivered { registered, outcome }
    }
}

impl Arrival for InSink<'_> {
    fn codec(&self, target: &str, wire_name: &str) -> Option<&'static CodecEntry> {
        self.delivery.core.codec(target, wire_name)
    }

    fn deliver(&self, directory: &Directory, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        let TellByName { core, tell: sent, described, .. } = *self.delivery;
        if !ptr::eq(directory, &*core.directory) {
            let detail = Some("the sink has passed the tell to another node's directory".into());
            return Err(DeliverError { reason: Reason::SinkRefused, detail });
        }
        let InboundTell { target, wire_name, payload, sender, mut reply, .. } = tell;
        ActorPath::check_local(target).map_err(|_| Reason::Malformed)?;
        // The sender's own bytes keep the fields that this node does not know, but may forward.
        let is_unchanged = ptr::eq(payload, self.payload) && wire_name == sent.wire_name;
        let (payload, described) =
            if is_unchanged { (sent.payload, described) } else { (payload, None) };
        if let Some(reply) = &mut reply {
            reply.forget_late_reason();
        }
        let mut progress = self.progress.lock();
        let envelope = Envelope {
            sender,
            reply,
            is_own: self.is_own && target == sent.target,
            trace: std::mem::take(&mut progress.trace),
            #[cfg(feature = "entities")]
            key: tell.key,
            ..Envelope::default()
        };
        let named = NamedTell { target, wire_name, payload };
        let delivered = self.delivery.deliver_once(named, described, progress.charges, envelope);
        let outcome = &progress.delivered.insert(delivered).outcome;
        outcome.as_ref().copied().map_err(|rejected| rejected.error.clone())
    }
}
