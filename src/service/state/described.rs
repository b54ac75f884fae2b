//! Version 2 of the replication messages, in which a value travels with its writer's
//! [format](crate::format).
//!
//! The format is no part of an entry's hash or ordering, so members agree on the table whether or
//! not they know the format of a value.

use std::sync::Arc;

use super::pdu::{Content, SharedEntry, StatePdu};
use crate::codec::{Bincode, Codec, CodecEntry, CodecFault, Origin, RemoteMessage};
use crate::format::{self, Interned, Supplier};

/// A message with at least one entry that has a format.
pub(super) struct DescribedPdu(pub(super) StatePdu);

/// The distinct formats, for each entry the index of its format, and the message of version 1.
type Wire = (Vec<String>, Vec<Option<u32>>, StatePdu);

pub(super) struct V2;

pub(super) const ENTRY: CodecEntry = CodecEntry::reading::<DescribedPdu, V2, (StatePdu, ())>(
    DescribedPdu::MANIFEST,
    Origin::new(file!(), line!(), module_path!()),
);

impl RemoteMessage for DescribedPdu {
    const MANIFEST: &'static str = "tellwire.v2.State";
    type Codec = V2;
}

impl From<DescribedPdu> for StatePdu {
    fn from(described: DescribedPdu) -> Self {
        described.0
    }
}

impl StatePdu {
    pub(super) fn has_formats(&self) -> bool {
        let entries = match self {
            Self::Push(entries) | Self::Missing { entries, .. } => &entries[..],
            Self::Store(entry) => std::slice::from_ref(entry),
            _ => &[],
        };
        entries.iter().any(|entry| entry.0.format.is_some())
    }

    fn entries_mut(&mut self) -> &mut [SharedEntry] {
        match self {
            Self::Push(entries) | Self::Missing { entries, .. } => entries,
            Self::Store(entry) => std::slice::from_mut(entry),
            _ => &mut [],
        }
    }
}

impl Codec<DescribedPdu> for V2 {
    const NAME: &'static str = <Bincode as Codec<StatePdu>>::NAME;

    fn encode(message: &DescribedPdu, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        let mut pdu = message.0.clone();
        let mut formats = Vec::<String>::new();
        let mut index_of = |format: &str| {
            let index = formats.iter().position(|known| known == format).unwrap_or_else(|| {
                formats.push(format.to_owned());
                formats.len() - 1
            });
            u32::try_from(index).ok()
        };
        let indexes = pdu.entries_mut().iter().map(|entry| index_of(entry.0.format?)).collect();
        <Bincode as Codec<Wire>>::encode(&(formats, indexes, pdu), out)
    }

    fn decode(bytes: &[u8]) -> Result<DescribedPdu, CodecFault> {
        let (formats, indexes, mut pdu): Wire = Bincode::decode(bytes)?;
        let intern = |format: &String| Some(Interned::new(format, Supplier::Member)?.format);
        let formats: Option<Vec<&str>> = formats.iter().map(intern).collect();
        let formats = formats.ok_or_else(|| CodecFault::decode("invalid or too many formats"))?;
        for (entry, index) in pdu.entries_mut().iter_mut().zip(indexes) {
            let entry = Arc::make_mut(&mut entry.0);
            let Content::Value { wire_name, .. } = &entry.content else { continue };
            let format = index.and_then(|index| formats.get(index as usize).copied());
            entry.format = format.filter(|format| format::wire_name(format) == wire_name);
        }
        Ok(DescribedPdu(pdu))
    }
}
