//! Descriptions: the formats that a peer has announced for the messages on a link.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use super::{Conversion, Interned, LocalTypes, Supplier, Usage, convert, decode_for};
use crate::codec::{CodecEntry, CodecRegistry, DecodeError, RemoteMessage};

/// A peer's format, with the decisions that are made once for all of its messages.
#[derive(Debug)]
pub(crate) struct Description {
    format: Box<str>,
    plan: OnceLock<Result<Option<Arc<Conversion>>, DecodeError>>,
    interned: OnceLock<Option<&'static Interned>>,
}

/// A description, with the registry of the node that reads it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Described<'a> {
    pub(crate) description: &'a Arc<Description>,
    pub(crate) registry: &'a CodecRegistry,
}

impl Description {
    pub(crate) fn new(format: &str) -> Self {
        Self { format: format.into(), plan: OnceLock::new(), interned: OnceLock::new() }
    }

    pub(crate) fn format(&self) -> &str {
        &self.format
    }

    /// Returns the format in the form in which it can be announced to a third node.
    pub(crate) fn interned(&self, supplier: Supplier) -> Option<&'static Interned> {
        *self.interned.get_or_init(|| Interned::new(&self.format, supplier))
    }
}

impl<'a> Described<'a> {
    /// Returns the conversion into the layouts of the node's entry for the wire name, or `None` if
    /// the messages need none.
    #[inline]
    pub(crate) fn conversion(
        self,
        entry: &CodecEntry,
    ) -> Result<Option<&'a Arc<Conversion>>, DecodeError> {
        let Description { format, plan, .. } = &**self.description;
        let plan = plan.get_or_init(|| {
            let own = &entry.descriptor().part_descriptors();
            let local = LocalTypes { registry: self.registry, own };
            Ok(local.plan(format, Usage::Message)?.map(Arc::new))
        });
        plan.as_ref().map(Option::as_ref).map_err(Clone::clone)
    }

    /// Returns `false` once the messages are known to need no conversion.
    #[inline]
    pub(crate) fn may_need_conversion(self) -> bool {
        !matches!(self.description.plan.get(), Some(Ok(None)))
    }

    /// Returns a payload in this node's layouts, or unchanged if the node lacks its type.
    pub(crate) fn to_local<'b>(
        self,
        codec: Option<&CodecEntry>,
        payload: &'b [u8],
    ) -> Result<Cow<'b, [u8]>, DecodeError> {
        let conversion = codec.map(|codec| self.conversion(codec)).transpose()?.flatten();
        convert(conversion.map(Arc::as_ref), payload)
    }

    /// Returns whether the node's entry for the wire name decodes the messages as they are.
    #[inline]
    pub(crate) fn is_plain(self, codec: Option<&CodecEntry>) -> bool {
        codec.is_some_and(|codec| matches!(self.conversion(codec), Ok(None)))
    }

    /// Decodes a reply, whose type need not be registered.
    #[inline(never)]
    pub(crate) fn decode<R: RemoteMessage>(self, payload: &[u8]) -> Result<R, DecodeError> {
        let decoded = decode_for(Usage::Message, self.registry, &self.description.format, payload);
        decoded.map(|decoded| decoded.value)
    }
}
