//! Routes for messages whose sender has another layout of their type.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Leftover, Route};
use crate::codec::CodecEntry;
use crate::event::Reason;
use crate::format::{Conversion, Description};
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::deferred::{DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::{Envelope, Room};

/// A route that converts each message into this build's layout, and passes it to another route.
pub(crate) struct ConvertingRoute {
    inner: Box<dyn Route>,
    description: Arc<Description>,
    conversion: Arc<Conversion>,
    /// Whether the decoder may skip fields that the conversion has left in place.
    keeps_all: bool,
    batch: VecDeque<Converted>,
}

/// A message as its sender has encoded it, for a node that forwards the message, but does not know
/// all of its fields.
#[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only gateways forward tells"))]
pub(crate) struct Original {
    pub(crate) description: Arc<Description>,
    pub(crate) payload: Vec<u8>,
}

struct Converted {
    payload: Vec<u8>,
    envelope: Envelope,
    /// The size on the wire, for which the sender has been charged.
    charged: u64,
    original: Option<Arc<Original>>,
}

/// A converted message in a backlog, which holds as much credit as the sender has spent on it.
struct Charged {
    message: Box<dyn PendingMessage>,
    bytes: u64,
}

impl ConvertingRoute {
    pub(crate) fn new(
        inner: Box<dyn Route>,
        description: &Arc<Description>,
        conversion: &Arc<Conversion>,
    ) -> Self {
        let (description, conversion) = (Arc::clone(description), Arc::clone(conversion));
        Self { inner, description, conversion, keeps_all: false, batch: VecDeque::new() }
    }
}

impl Route for ConvertingRoute {
    fn push(&mut self, payload: &[u8], envelope: Envelope) -> Result<(), Rejected> {
        let converted = match self.conversion.apply(payload) {
            Ok(converted) => converted,
            Err(error) => return Err(Rejected::new(error, envelope)),
        };
        let original = (converted.has_dropped || self.keeps_all).then(|| {
            let description = Arc::clone(&self.description);
            Arc::new(Original { description, payload: payload.to_vec() })
        });
        let charged = payload.len() as u64;
        self.batch.push_back(Converted { payload: converted.bytes, envelope, charged, original });
        Ok(())
    }

    fn can_defer(&self) -> bool {
        false
    }

    fn defer(&self, _: EncodedFrame, _: Envelope) -> (Box<dyn PendingMessage>, DecodeJob) {
        unreachable!("the caller checks `can_defer`")
    }

    /// Delivers the messages one by one, so that each leftover can be matched with its charge.
    fn flush(&mut self, on_leftover: &mut dyn FnMut(Leftover)) -> u64 {
        let mut accepted = 0;
        for Converted { payload, envelope, charged, original } in std::mem::take(&mut self.batch) {
            self.inner.set_original(original);
            match self.inner.push(&payload, envelope) {
                Ok(()) => accepted += self.inner.flush(&mut |it| on_leftover(charge(it, charged))),
                Err(rejected) => on_leftover(Leftover::Rejected(rejected)),
            }
        }
        self.inner.set_original(None);
        accepted
    }

    fn registered(&self) -> &Arc<RegistrationState> {
        self.inner.registered()
    }

    fn keep_originals(&mut self, _: Arc<Description>) {
        self.keeps_all = true;
    }

    fn shrink(&mut self) {
        self.inner.shrink();
    }
}

impl PendingMessage for Charged {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn offer(self: Box<Self>) -> Result<(), Leftover> {
        self.message.offer().map_err(|leftover| charge(leftover, self.bytes))
    }

    fn reject(self: Box<Self>, reason: Reason) -> Rejected {
        self.message.reject(reason)
    }

    fn wait_for_capacity(&self) -> Option<Room> {
        self.message.wait_for_capacity()
    }

    fn codec(&self) -> &'static CodecEntry {
        self.message.codec()
    }
}

/// Makes a backlogged message hold `bytes` of its sender's credit.
pub(crate) fn charge(leftover: Leftover, bytes: u64) -> Leftover {
    match leftover {
        Leftover::Backlogged(message) => Leftover::Backlogged(Box::new(Charged { message, bytes })),
        rejected @ Leftover::Rejected(_) => rejected,
    }
}
