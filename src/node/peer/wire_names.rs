//! Wire names of untyped messages: validation and interning.

use std::any::TypeId;
use std::collections::HashMap;

use parking_lot::Mutex;

use crate::codec::{is_wire_name, spelled};
use crate::node::error::TellError;
use crate::node::outbox::WireName;
use crate::node::peer::Peer;

/// Validates and interns the wire name of an untyped message. Fails if the peer is known not to
/// accept the message.
pub(crate) fn name_for(peer: &Peer, wire_name: &str) -> Result<WireName, TellError> {
    if !is_wire_name(wire_name) {
        if let Some(made) = spelled(wire_name) {
            return name_for(peer, &made);
        }
        let wire_name = wire_name.chars().take(LONGEST_SHOWN).collect();
        return Err(TellError::WireName { wire_name });
    }
    let name = name_of(wire_name)?;
    peer.negotiation.check(name.codec, name.manifest)?;
    Ok(name)
}

/// Like `name_for`, but also allows any name in a format in which the peer accepts replies of all
/// types.
pub(crate) fn name_for_reply(peer: &Peer, wire_name: &str) -> Result<WireName, TellError> {
    let codec = wire_name.split(':').next().unwrap_or_default();
    match name_for(peer, wire_name) {
        Err(TellError::UnknownToPeer { .. } | TellError::OtherFormats { .. })
            if peer.negotiation.takes_replies_in(codec) =>
        {
            name_of(wire_name)
        }
        name => name,
    }
}

/// Interns a wire name. The names of typed messages are `'static`, so interned names are leaked,
/// and their number is limited.
pub(crate) fn name_of(wire_name: &str) -> Result<WireName, TellError> {
    static NAMES: Mutex<Option<HashMap<&'static str, u16>>> = Mutex::new(None);
    let mut names = NAMES.lock();
    let names = names.get_or_insert_with(HashMap::new);
    let (text, form) = match names.get_key_value(wire_name) {
        Some((text, form)) => (*text, *form),
        None => {
            let form = u16::try_from(names.len()).ok().filter(|form| *form < MOST_NAMES);
            let form = form.ok_or(TellError::TooManyNames { limit: MOST_NAMES })?;
            let text: &'static str = Box::leak(wire_name.into());
            names.insert(text, form);
            (text, form)
        }
    };
    let (codec, manifest) = text.split_once(':').unwrap_or((text, ""));
    Ok(WireName { type_id: TypeId::of::<Untyped>(), form, codec, manifest })
}

/// The placeholder that supplies the `TypeId` of all untyped messages.
enum Untyped {}

/// The maximum number of interned names, which take 1 MiB if all have the maximum length.
const MOST_NAMES: u16 = 4_096;
/// The maximum number of characters of an invalid name that an error includes.
const LONGEST_SHOWN: usize = 80;
