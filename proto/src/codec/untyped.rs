//! Registry entries for untyped messages, which have a wire name but no Rust type. Language
//! bindings and gateways learn their types at run time and decode the messages themselves.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use super::accepted::MAX_NAMES;
use super::{CodecEntry, Origin, RegistryError, is_wire_name, shorten};

/// Returns the interned entry for a wire name and schema hash.
///
/// Peers, routes and dead letters can refer to an entry for the lifetime of the process. Entries
/// are therefore never freed, and their number is limited.
pub(super) fn entry(
    wire_name: &str,
    schema: Option<u64>,
) -> Result<&'static CodecEntry, RegistryError> {
    if !is_wire_name(wire_name) {
        return Err(RegistryError::WireName { wire_name: shorten(wire_name) });
    }
    let mut entries = ENTRIES.lock().unwrap_or_else(PoisonError::into_inner);
    let entries = entries.get_or_insert_default();
    if let Some(known) = entries.get(&(wire_name, schema)) {
        return Ok(*known);
    }
    if entries.len() >= MAX_NAMES {
        return Err(RegistryError::TooManyNames { limit: MAX_NAMES });
    }
    let wire_name: &'static str = Box::leak(wire_name.into());
    let (codec, manifest) = wire_name.split_once(':').unwrap_or((wire_name, ""));
    let origin = Origin::new(file!(), line!(), module_path!());
    let entry: &'static CodecEntry =
        Box::leak(Box::new(CodecEntry::untyped(codec, manifest, origin).with_schema(schema)));
    entries.insert((wire_name, schema), entry);
    Ok(entry)
}

type EntryMap = HashMap<(&'static str, Option<u64>), &'static CodecEntry>;

static ENTRIES: Mutex<Option<EntryMap>> = Mutex::new(None);
