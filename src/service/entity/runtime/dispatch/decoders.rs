//! Decoders for the message types that a kind accepts. They serve the messages that do not arrive
//! through a mailbox: transferred tells, timers and stored messages.

use std::any::TypeId;

use super::message::{AnyMessage, BoxedMessage, WrapBoxed};
use crate::codec::{DecodeError, RemoteMessage};
use crate::format;
use crate::node::Received;
use crate::node::actor::timers::TimerMessage;
use crate::node::core::Core;
use crate::service::entity::pdu::Payload;
use crate::service::entity::runtime::EntityRuntime;

/// One decoder for each accepted message type.
#[derive(Default)]
pub(crate) struct Decoders(Vec<Decoder>);

struct Decoder {
    message_type: TypeId,
    /// The format of the type, without the codec.
    manifest: &'static str,
    decode: Box<Decode>,
    /// Converts any readable format into the current version.
    transcode: fn(&Core, &str, &[u8]) -> Option<TimerMessage>,
}

/// Returns `None` if the format is known to belong to another type.
type Decode = dyn Fn(&Core, &str, &[u8]) -> Option<Result<BoxedMessage, DecodeError>> + Send + Sync;

impl Decoders {
    pub(crate) fn add<M: RemoteMessage>(&mut self, wrap: WrapBoxed<M>) {
        self.0.push(Decoder {
            message_type: TypeId::of::<M>(),
            manifest: format::without_codec::<M>(),
            decode: Box::new(move |core, format, bytes| {
                Some(decode::<M>(core, format, bytes)?.map(&*wrap))
            }),
            transcode: |core, format, bytes| {
                TimerMessage::new(core, &decode::<M>(core, format, bytes)?.ok()?).ok()
            },
        });
    }

    /// Adds the types with these wire names, whose messages stay encoded.
    pub(crate) fn add_encoded(&mut self, wire_names: Vec<String>, wrap: WrapBoxed<Received>) {
        self.0.push(Decoder {
            message_type: TypeId::of::<Received>(),
            manifest: "",
            decode: Box::new(move |core, format, bytes| {
                let (wire_name, _) = format::split(format);
                wire_names.iter().find(|accepted| *accepted == wire_name)?;
                let entry = core.registry.find(wire_name)?;
                let (codec, manifest) = (entry.codec(), entry.manifest());
                let payload =
                    format::to_local(format::Usage::Stored, &core.registry, format, bytes);
                Some(payload.map(|it| wrap(Received { codec, manifest, payload: it.into_owned() })))
            }),
            transcode: |_, _, _| None,
        });
    }

    pub(crate) fn accepts(&self, message_type: TypeId) -> bool {
        self.0.iter().any(|decoder| decoder.message_type == message_type)
    }

    /// Returns the [format](crate::format) of a timer's message, if the kind accepts its type.
    pub(crate) fn format(&self, tick: &TimerMessage) -> Option<String> {
        let decoder = self.0.iter().find(|decoder| decoder.message_type == tick.message_type);
        decoder.map(|decoder| [tick.codec, ":", decoder.manifest].concat())
    }

    pub(crate) fn decode(
        &self,
        core: &Core,
        format: &str,
        bytes: &[u8],
    ) -> Result<BoxedMessage, String> {
        let mut first_error = None;
        for result in self.0.iter().filter_map(|decoder| (decoder.decode)(core, format, bytes)) {
            match result {
                Ok(message) => return Ok(message),
                Err(error) => first_error = first_error.or(Some(error.to_string())),
            }
        }
        let (wire_name, _) = format::split(format);
        Err(first_error.unwrap_or_else(|| format!("the entity does not accept `{wire_name}`")))
    }

    /// Converts the message of a timer from another node's format.
    pub(crate) fn transcode(
        &self,
        core: &Core,
        format: &str,
        bytes: &[u8],
    ) -> Option<TimerMessage> {
        self.0.iter().find_map(|decoder| (decoder.transcode)(core, format, bytes))
    }
}

impl EntityRuntime {
    /// Decodes a message in a stored format, and converts it into the type that the entities
    /// handle.
    pub(crate) fn decode(
        &self,
        core: &Core,
        format: &str,
        bytes: &[u8],
    ) -> Result<AnyMessage, String> {
        let mut message = self.decoders.read().decode(core, format, bytes)?;
        message.convert().ok_or_else(|| "the conversion of the message panicked".to_owned())
    }

    /// Decodes the first form of a message that the kind accepts. Returns the first error if there
    /// is no such form.
    pub(crate) fn decode_any(
        &self,
        core: &Core,
        forms: &[Payload],
    ) -> Result<BoxedMessage, String> {
        let decoders = self.decoders.read();
        let mut results =
            forms.iter().map(|form| decoders.decode(core, &form.format, &form.bytes.0));
        let first = results.next().ok_or("the message is missing")?;
        first.or_else(|error| results.find_map(Result::ok).ok_or(error))
    }

    pub(crate) fn decode_tick(
        &self,
        core: &Core,
        tick: &TimerMessage,
    ) -> Result<AnyMessage, String> {
        let format = self.decoders.read().format(tick).unwrap_or_default();
        self.decode(core, &format, &tick.payload)
    }
}

fn decode<M: RemoteMessage>(
    core: &Core,
    format: &str,
    bytes: &[u8],
) -> Option<Result<M, DecodeError>> {
    let entry = core.registry.find(format::split(format).0);
    let may_match = entry.is_none_or(|entry| entry.for_type::<M>().decodes::<M>());
    may_match.then(|| format::decode(&core.registry, format, bytes))
}
