//! Decoders, which examine a format once for any number of values.

use std::marker::PhantomData;

use super::dropped::pending_check;
use super::{Conversion, Decoded, LocalTypes, Usage, descriptor, is_own, wire_name};
use crate::codec::{CodecEntry, CodecRegistry, DecodeError, RemoteMessage, decode_reply};

/// Decodes the values of one format as an `M`.
pub(super) struct Decoder<'a, M> {
    usage: Usage,
    registry: &'a CodecRegistry,
    format: &'a str,
    wire_name: &'a str,
    entry: Option<&'static CodecEntry>,
    conversion: Option<Conversion>,
    value_type: PhantomData<fn() -> M>,
}

/// Decodes a series of values, of which neighbors usually have the same format.
#[cfg(feature = "entities")]
pub(crate) struct SeriesDecoder<'a, M> {
    usage: Usage,
    registry: &'a CodecRegistry,
    latest: Option<Decoder<'a, M>>,
}

impl<'a, M: RemoteMessage> Decoder<'a, M> {
    /// Fails if the values of `format` would be misread.
    pub(super) fn new(
        usage: Usage,
        registry: &'a CodecRegistry,
        format: &'a str,
    ) -> Result<Self, DecodeError> {
        let conversion = if is_own::<M>(format) {
            None
        } else {
            LocalTypes { registry, own: &[descriptor::<M>()] }.plan_layouts(format, usage)?
        };
        let wire_name = wire_name(format);
        let entry = registry.find(wire_name);
        Ok(Self { usage, registry, format, wire_name, entry, conversion, value_type: PhantomData })
    }

    /// Decodes a value through its writer's layout. Fails if the value would be misread.
    pub(super) fn decode(&self, bytes: &[u8]) -> Result<Decoded<M>, DecodeError> {
        let decoded = self.decode_unchecked(bytes)?;
        if let Some(check) = pending_check::<M>(self.usage, self.registry, self.format) {
            check.apply(bytes)?;
        }
        Ok(decoded)
    }

    /// Like [`decode`](Self::decode), but does not check the fields of a codec with names.
    pub(super) fn decode_unchecked(&self, bytes: &[u8]) -> Result<Decoded<M>, DecodeError> {
        let converted = self.conversion.as_ref().map(|plan| plan.apply(bytes)).transpose()?;
        let bytes = converted.as_ref().map_or(bytes, |converted| &converted.bytes);
        let value = decode_reply(self.entry, self.wire_name, bytes)?;
        let has_dropped = converted.as_ref().is_some_and(|converted| converted.has_dropped);
        Ok(Decoded { value, kept: converted.and_then(|converted| converted.kept), has_dropped })
    }
}

#[cfg(feature = "entities")]
impl<'a, M: RemoteMessage> SeriesDecoder<'a, M> {
    pub(crate) fn new(usage: Usage, registry: &'a CodecRegistry) -> Self {
        Self { usage, registry, latest: None }
    }

    /// Decodes the next value, with the same result as [`decode_for`](super::decode_for).
    pub(crate) fn decode(
        &mut self,
        format: &'a str,
        bytes: &[u8],
    ) -> Result<Decoded<M>, DecodeError> {
        match &self.latest {
            Some(decoder) if decoder.format == format => decoder.decode(bytes),
            _ => self.latest.insert(Decoder::new(self.usage, self.registry, format)?).decode(bytes),
        }
    }
}
