//! Wire names of untyped messages: validation and interning.

use std::any::TypeId;
use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::codec::{is_wire_name, spelled};
use crate::format::{self, Descriptor, Interned, Supplier};
use crate::node::error::TellError;
use crate::node::outbox::{Untyped, WireName};
use crate::node::peer::Peer;

/// Validates and interns the wire name of an untyped message. Fails if the peer is known not to
/// accept the message.
pub(crate) fn resolve_name(peer: &Peer, wire_name: &str) -> Result<WireName, TellError> {
    if !is_wire_name(wire_name) {
        if let Some(expanded) = spelled(wire_name) {
            return resolve_name(peer, &expanded);
        }
        let wire_name = wire_name.chars().take(MAX_ERROR_NAME_CHARS).collect();
        return Err(TellError::WireName { wire_name });
    }
    let name = intern_name(wire_name)?;
    peer.negotiation.check(name.descriptor.codec, name.descriptor.manifest)?;
    Ok(name)
}

/// Like `resolve_name`, for the whole format in which another build has encoded a message.
pub(crate) fn resolve_format(peer: &Peer, format: &str) -> Result<WireName, TellError> {
    let (wire_name, words) = format::split(format);
    let plain = resolve_name(peer, wire_name)?;
    if words.is_none() {
        return Ok(plain);
    }
    Ok(peer.name_of(Interned::new(format, Supplier::Member))?.unwrap_or(plain))
}

/// Like `resolve_name`, but also allows any name in a format in which the peer accepts replies of
/// all types.
pub(crate) fn resolve_reply_name(peer: &Peer, wire_name: &str) -> Result<WireName, TellError> {
    let codec = wire_name.split(':').next().unwrap_or_default();
    match resolve_name(peer, wire_name) {
        Err(TellError::UnknownToPeer { .. } | TellError::OtherFormats { .. })
            if peer.negotiation.accepts_replies_in(codec) =>
        {
            intern_name(wire_name)
        }
        name => name,
    }
}

/// Interns a wire name. The names of typed messages are `'static`, so interned names are leaked,
/// and their number is limited.
pub(crate) fn intern_name(wire_name: &str) -> Result<WireName, TellError> {
    static NAMES: Mutex<BTreeMap<&'static str, WireName>> = Mutex::new(BTreeMap::new());
    let mut names = NAMES.lock();
    if let Some(known) = names.get(wire_name) {
        return Ok(*known);
    }
    let form = u16::try_from(names.len()).ok().filter(|form| *form < MAX_NAMES);
    let form = form.ok_or(TellError::TooManyNames { limit: MAX_NAMES })?;
    let text: &'static str = Box::leak(wire_name.into());
    let (codec, manifest) = text.split_once(':').unwrap_or((text, ""));
    let descriptor = Box::leak(Box::new(Descriptor::untyped(codec, manifest)));
    let name = WireName { type_id: TypeId::of::<Untyped>(), form, descriptor };
    names.insert(text, name);
    Ok(name)
}

/// The maximum number of interned names, which take about 2 MiB if all have the maximum length.
const MAX_NAMES: u16 = 4_096;
/// The maximum number of characters of an invalid name that an error includes.
const MAX_ERROR_NAME_CHARS: usize = 80;
