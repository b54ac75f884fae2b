//! The formats that an outbox announces on each link, before the first message that uses them.
//!
//! The receiver converts a message if its own layout differs. The sender therefore needs no
//! knowledge of the peer, and a queued message stays valid if another build replaces the peer.

use std::borrow::Cow;

use crate::codec::format::fit_format;
use crate::format;
use crate::frame::Describe;
use crate::wire::{Definitions, TextId, TextRef};

#[derive(Debug, Default)]
pub(super) struct Descriptions {
    entries: Vec<Entry>,
    cost: usize,
}

#[derive(Debug)]
struct Entry {
    /// The number of definitions and descriptions that precede this description.
    position: usize,
    id: Option<TextId>,
    format: Box<str>,
}

/// How the messages of a format are named.
#[derive(Debug, Clone, Copy)]
pub(super) struct Name {
    /// The dictionary id, or `None` if the dictionary is full.
    pub(super) id: Option<TextId>,
}

impl Descriptions {
    /// Assigns a name to the messages of one of this build's formats. Returns `None` if there is no
    /// room even for the hashes of its layouts.
    pub(super) fn add_own(&mut self, definitions: &mut Definitions, format: &str) -> Option<Name> {
        let wire_name = format::wire_name(format);
        // The accepted lists already cover the schema hashes.
        if !format.contains(['~', '!']) {
            return Some(Name { id: definitions.intern(wire_name) });
        }
        let format = self.fit(format, Describe::MAX_TOTAL_COST - RESERVE).or_else(|| {
            let hashes = fit_format(format, 0);
            self.has_room(&hashes, Describe::MAX_TOTAL_COST).then_some(hashes)
        })?;
        let id = definitions.define_separately(wire_name);
        self.add(definitions, id, &format)
    }

    /// Assigns a name to forwarded messages of another build's format, if there is room. If this
    /// build `has_type`, it may send its own messages under the same wire name, so the forwarded
    /// messages need an id of their own.
    pub(super) fn add_foreign(
        &mut self,
        definitions: &mut Definitions,
        format: &str,
        has_type: bool,
    ) -> Option<Name> {
        // Half of the room stays free for this build's formats.
        let format = self.fit(format, Describe::MAX_TOTAL_COST / 2)?;
        let id = definitions.define_separately(format::wire_name(&format));
        if id.is_none() && has_type {
            return None;
        }
        self.add(definitions, id, &format)
    }

    /// Returns the format of the messages that have this name in their header.
    pub(super) fn format(&self, name: TextRef<'_>) -> Option<&str> {
        let has_name = |entry: &&Entry| match name {
            TextRef::Id(id) => entry.id == Some(id),
            TextRef::Literal(text) => {
                entry.id.is_none() && format::wire_name(&entry.format) == text
            }
        };
        self.entries.iter().find(has_name).map(|entry| &*entry.format)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns how many of the first `count` definitions and descriptions are descriptions.
    pub(super) fn count_within(&self, count: usize) -> usize {
        self.entries.partition_point(|entry| entry.position < count)
    }

    /// Appends the frames of the descriptions after the first `seen`.
    pub(super) fn encode_after(&self, seen: usize, out: &mut Vec<u8>) {
        for Entry { id, format, .. } in self.entries.iter().skip(seen) {
            let written = Describe { id: *id, format }.encode(out);
            debug_assert!(written.is_ok(), "a description fits by construction");
        }
    }

    /// Returns a format as it is announced, unless the total cost would then exceed `max_cost`.
    fn fit<'a>(&self, format: &'a str, max_cost: usize) -> Option<Cow<'a, str>> {
        // Only a composite of several huge types can be too long.
        let format = fit_format(format, Describe::MAX_FORMAT_BYTES);
        self.has_room(&format, max_cost).then_some(format)
    }

    fn has_room(&self, format: &str, max_cost: usize) -> bool {
        format.len() <= Describe::MAX_FORMAT_BYTES
            && self.cost + Describe { id: None, format }.cost() <= max_cost
    }

    /// Adds a description. Without an id, a wire name can have only one format.
    fn add(&mut self, definitions: &Definitions, id: Option<TextId>, format: &str) -> Option<Name> {
        if id.is_none() {
            if let Some(known) = self.format(TextRef::Literal(format::wire_name(format))) {
                return (known == format).then_some(Name { id });
            }
        }
        self.cost += Describe { id, format }.cost();
        let position = definitions.len() + self.entries.len();
        self.entries.push(Entry { position, id, format: format.into() });
        Some(Name { id })
    }
}

/// The last part of a link's budget, in bytes, which takes only formats without the texts of their
/// layouts. It suffices for about 800 types.
const RESERVE: usize = 256 << 10;
