//! The formats that an outbox announces on each link, before the first message that uses them.
//!
//! The receiver converts a message if its own layout differs. The sender therefore needs no
//! knowledge of the peer, and a queued message stays valid if another build replaces the peer.

use crate::codec::format::fit_format;
use crate::format;
use crate::frame::Describe;
use crate::wire::{Definitions, TextId};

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
    /// Whether the receiver reads the messages in their format.
    pub(super) is_described: bool,
}

impl Descriptions {
    /// Assigns a name to the messages of one of this build's formats.
    pub(super) fn add_own(&mut self, definitions: &mut Definitions, format: &str) -> Name {
        let wire_name = format::wire_name(format);
        // The accepted lists already cover the schema hashes.
        if !format.contains(['~', '!']) || !self.has_room_for(format) {
            return Name { id: definitions.intern(wire_name), is_described: false };
        }
        let id = definitions.define_separately(wire_name);
        let is_taken =
            |entry: &Entry| entry.id.is_none() && format::wire_name(&entry.format) == wire_name;
        if id.is_some() || !self.entries.iter().any(is_taken) {
            self.push(definitions, id, format);
        }
        Name { id, is_described: true }
    }

    /// Assigns a name to forwarded messages of another build's format. They need an id of their
    /// own, because this build may send its own messages under the same wire name.
    pub(super) fn add_foreign(&mut self, definitions: &mut Definitions, format: &str) -> Name {
        // Half of the room stays free for this build's formats.
        let has_room = self.cost < Describe::MAX_TOTAL_COST / 2 && self.has_room_for(format);
        let id =
            has_room.then(|| definitions.define_separately(format::wire_name(format))).flatten();
        if id.is_some() {
            self.push(definitions, id, format);
        }
        Name { id, is_described: id.is_some() }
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

    fn has_room_for(&self, format: &str) -> bool {
        self.cost + Describe { id: None, format }.cost() <= Describe::MAX_TOTAL_COST
    }

    fn push(&mut self, definitions: &Definitions, id: Option<TextId>, format: &str) {
        // Only a composite of several huge types can be too long.
        let format = fit_format(format, Describe::MAX_FORMAT_BYTES);
        self.cost += Describe { id, format: &format }.cost();
        let position = definitions.len() + self.entries.len();
        self.entries.push(Entry { position, id, format: format.into() });
    }
}
