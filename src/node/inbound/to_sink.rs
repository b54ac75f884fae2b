//! Delivery through a custom sink, which may pass a tell on to the directory.

use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::codec::{CodecEntry, DecodeError};
use crate::event::Reason;
use crate::node::inbound::by_name::{Delivered, NamedTell, TellByName};
use crate::node::inbound::link_peer::unreadable;
use crate::node::inbound::sink_types::SinkType;
use crate::node::inbound::unbatched::LinkState;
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
struct InSink<'a, 'link> {
    delivery: &'a TellByName<'a>,
    /// The registry's entry for the wire name with which the tell was sent.
    codec: Option<&'static CodecEntry>,
    /// The payload in this node's layouts, as the sink has received it.
    payload: &'a [u8],
    /// Whether the tell is an own message of the actor to which it was sent.
    is_own: bool,
    progress: Mutex<Progress<'a, 'link>>,
}

struct Progress<'a, 'link> {
    link: &'a mut LinkState<'link>,
    trace: Trace,
    /// The result of the directory, if the sink has passed the tell on.
    delivered: Option<Delivered>,
}

/// Delivers a tell with a valid target to the node's custom sink, or past the sink if the tell is
/// the node's own traffic.
#[inline]
pub(super) fn deliver_with_sink(
    delivery: &TellByName<'_>,
    sink_type: SinkType,
    link: &mut LinkState<'_>,
    envelope: Envelope,
) -> Delivered {
    let TellByName { core, from, tell, .. } = *delivery;
    if core.replaces_directory() && core.directory.is_closed_to(&from.peer) {
        return Delivered::rejected(Reason::NodeStopped, envelope);
    }
    match core.sink.as_ref().filter(|sink| sink_type.is_seen_by(sink, tell.target)) {
        // The peer counts this tell as lost, so a wrapper must neither handle nor refuse it.
        Some(_) if from.peer.was_sent_final_count.load(Ordering::Acquire) => {
            Delivered::rejected(Reason::NodeStopped, envelope)
        }
        Some(sink) => deliver_to_sink(&*sink.sink, delivery, sink_type.codec, link, envelope),
        None => link.deliver_unchanged(delivery, envelope),
    }
}

/// Passes a tell to `sink`.
fn deliver_to_sink(
    sink: &dyn RemoteMessageSink,
    delivery: &TellByName<'_>,
    codec: Option<&'static CodecEntry>,
    link: &mut LinkState<'_>,
    mut envelope: Envelope,
) -> Delivered {
    let TellByName { from, tell: NamedTell { target, wire_name, .. }, .. } = *delivery;
    let Some(peer) = &from.node else { return Delivered::rejected(Reason::LinkLost, envelope) };
    let payload = match local_payload(delivery, codec) {
        Ok(payload) => payload,
        Err(error) => return Delivered::rejected(unreadable(error), envelope),
    };
    let late_reason = envelope.reply.as_mut().map(ReplyTo::await_late_reason);
    #[cfg(feature = "otel")]
    let trace_parent = envelope.trace.parent().copied();
    let progress = Mutex::new(Progress { link, trace: envelope.trace, delivered: None });
    let arrival = InSink { delivery, codec, payload: &payload, is_own: envelope.is_own, progress };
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

/// Returns the payload in this node's layouts.
#[inline]
fn local_payload<'a>(
    delivery: &TellByName<'a>,
    codec: Option<&'static CodecEntry>,
) -> Result<Cow<'a, [u8]>, DecodeError> {
    let TellByName { core, tell, described, .. } = *delivery;
    match described.filter(|described| described.may_need_conversion()) {
        Some(described) => {
            let codec = codec.or_else(|| core.codec(tell.target, tell.wire_name));
            described.to_local(codec, tell.payload)
        }
        None => Ok(tell.payload.into()),
    }
}

/// Compares two texts, which are usually the same slice.
#[inline]
fn is_same(one: &str, other: &str) -> bool {
    ptr::eq(one, other) || one == other
}

impl InSink<'_, '_> {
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

impl Arrival for InSink<'_, '_> {
    fn codec(&self, target: &str, wire_name: &str) -> Option<&'static CodecEntry> {
        let known = self.codec.filter(|_| is_same(wire_name, self.delivery.tell.wire_name));
        known.or_else(|| self.delivery.core.codec(target, wire_name))
    }

    fn deliver(&self, directory: &Directory, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        let TellByName { core, tell: sent, described, .. } = *self.delivery;
        if !ptr::eq(directory, &*core.directory) {
            let detail = Some("the sink has passed the tell to another node's directory".into());
            return Err(DeliverError { reason: Reason::SinkRefused, detail });
        }
        let InboundTell { target, wire_name, payload, sender, mut reply, .. } = tell;
        let has_same_target = is_same(target, sent.target);
        if !has_same_target {
            ActorPath::check_local(target).map_err(|_| Reason::Malformed)?;
        }
        // The sender's own bytes keep the fields that this node does not know, but may forward.
        let is_unchanged = ptr::eq(payload, self.payload) && is_same(wire_name, sent.wire_name);
        let (payload, described) =
            if is_unchanged { (sent.payload, described) } else { (payload, None) };
        if let Some(reply) = &mut reply {
            reply.forget_late_reason();
        }
        let mut progress = self.progress.lock();
        let envelope = Envelope {
            sender,
            reply,
            is_own: self.is_own && has_same_target,
            trace: std::mem::take(&mut progress.trace),
            #[cfg(feature = "entities")]
            key: tell.key,
            ..Envelope::default()
        };
        let delivered = if has_same_target && is_unchanged {
            progress.link.deliver_unchanged(self.delivery, envelope)
        } else {
            let named = NamedTell { target, wire_name, payload };
            self.delivery.deliver_once(named, described, progress.link.charges, envelope)
        };
        let outcome = &progress.delivered.insert(delivered).outcome;
        outcome.as_ref().copied().map_err(|rejected| rejected.error.clone())
    }
}
