//! Reply formats: the formats in which an untyped caller accepts replies.
//!
//! The formats travel with a forwarded ask, because the replying node knows only the forwarding
//! node, and the forwarding node cannot convert the reply.

use std::ops::Deref;
use std::sync::Arc;

use crate::codec::{ANY_REPLY, ANYTHING, Accepted, MADE_IN_JSON, RemoteMessage, is_wire_name};
use crate::frame::MAX_REPLY_FORMATS_BYTES;
use crate::node::peer::negotiation::ChosenEncoding;

/// A space-separated list of format names. Includes [`MADE_IN_JSON`] if the caller lists that
/// manifest.
#[derive(Debug, Clone)]
pub(crate) struct ReplyFormats(Arc<str>);

impl ReplyFormats {
    /// Extracts the reply formats from a peer's accepted list, keeping as many as fit in a header.
    pub(crate) fn from_accepted(accepted: &Accepted) -> Option<Self> {
        let mut formats = String::new();
        for (codec, manifest, _) in accepted.iter() {
            let name = match manifest {
                ANY_REPLY | ANYTHING => codec,
                MADE_IN_JSON => manifest,
                _ => continue,
            };
            if formats.len() + name.len() <= MAX_REPLY_FORMATS_BYTES {
                formats.extend([name, " "]);
            }
        }
        (!formats.is_empty()).then(|| formats.trim_end().into())
    }

    /// Picks an encoding of `R` in any of these formats.
    #[cold]
    pub(crate) fn choose<R: RemoteMessage>(&self) -> Option<ChosenEncoding<R>> {
        let composite = ChosenEncoding::in_json().filter(|_| self.has(MADE_IN_JSON));
        composite.or_else(|| ChosenEncoding::first_in(&|codec| self.has(codec)))
    }

    /// Returns whether `wire_name` is a valid wire name in any of these formats.
    pub(crate) fn accepts(&self, wire_name: &str) -> bool {
        is_wire_name(wire_name) && wire_name.split(':').next().is_some_and(|codec| self.has(codec))
    }

    fn has(&self, name: &str) -> bool {
        self.split(' ').any(|format| format == name)
    }
}

impl From<&str> for ReplyFormats {
    fn from(formats: &str) -> Self {
        Self(formats.into())
    }
}

impl Deref for ReplyFormats {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}
