//! Interned formats: the formats of other builds that this process passes on.
//!
//! Forwarded messages and shared entries refer to their formats for an unknown time. The formats
//! are therefore never freed, and their total size is limited.
//!
//! A gateway preserves unknown fields in this way. If a gateway's conversion drops a field, or if
//! its type skips or buffers a part in a codec with names, the gateway forwards the sender's bytes
//! and format. A relayed reply also keeps its format. A gateway must still decode the message, so
//! it refuses a variant that it does not know. The gateway also refuses the message if this table,
//! or the link, has no room for the format.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::{Descriptor, wire_name};
use crate::codec::is_wire_name;

/// A format that lives as long as the process.
#[derive(Debug)]
pub(crate) struct Interned {
    pub(crate) number: u16,
    pub(crate) format: &'static str,
    /// The wire name.
    pub(crate) descriptor: Descriptor,
}

/// Who has supplied a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Supplier {
    Member,
    /// Any peer. Such formats may fill only half of the table, so that members always have room.
    #[cfg_attr(not(feature = "entities"), allow(dead_code, reason = "only gateways forward tells"))]
    Anyone,
}

impl Interned {
    /// Interns a format. Returns `None` if the format is invalid or the table is full.
    pub(crate) fn new(format: &str, supplier: Supplier) -> Option<&'static Self> {
        let mut table = TABLE.lock();
        if let Some(known) = table.by_format.get(format) {
            return Some(known);
        }
        let limit = if supplier == Supplier::Member { MAX_BYTES } else { MAX_BYTES / 2 };
        let bytes = table.bytes + format.len().max(MIN_COST);
        if bytes > limit || !is_wire_name(wire_name(format)) {
            return None;
        }
        let number = u16::try_from(table.by_number.len()).ok()?;
        let format: &'static str = Box::leak(format.into());
        let (codec, manifest) = wire_name(format).split_once(':')?;
        let descriptor = Descriptor::untyped(codec, manifest);
        let interned = &*Box::leak(Box::new(Self { number, format, descriptor }));
        table.bytes = bytes;
        table.by_format.insert(format, interned);
        table.by_number.push(interned);
        Some(interned)
    }

    pub(crate) fn get(number: u16) -> Option<&'static Self> {
        TABLE.lock().by_number.get(usize::from(number)).copied()
    }
}

struct Table {
    by_format: BTreeMap<&'static str, &'static Interned>,
    by_number: Vec<&'static Interned>,
    bytes: usize,
}

static TABLE: Mutex<Table> =
    Mutex::new(Table { by_format: BTreeMap::new(), by_number: Vec::new(), bytes: 0 });

/// The total size of the formats in bytes, which allows for 16,384 typical formats.
const MAX_BYTES: usize = 8 << 20;
/// The size that a shorter format counts as.
const MIN_COST: usize = 512;
