//! The cache of a link's parsed sender paths.
//!
//! The cache is direct-mapped: a dictionary id or the hash of a literal selects a single slot. A
//! peer can therefore neither make the cache grow nor make a lookup slow.

use std::sync::Arc;

use crate::hash::cache_hash;
use crate::path::ActorPath;
use crate::wire::TextRef;

/// The full paths of the senders that a peer has named.
#[derive(Default)]
pub(super) struct Senders {
    by_id: Vec<Option<Arc<ActorPath>>>,
    literals: Vec<Option<Arc<ActorPath>>>,
}

impl Senders {
    #[inline]
    pub(super) fn get(&self, name: TextRef<'_>) -> Option<&Arc<ActorPath>> {
        match name {
            TextRef::Id(id) => self.by_id.get(id.index())?.as_ref(),
            TextRef::Literal(text) => {
                self.literals.get(slot(text))?.as_ref().filter(|path| path.local() == text)
            }
        }
    }

    /// Stores the path that `name` stands for, in place of any other path in its slot.
    pub(super) fn insert(&mut self, name: TextRef<'_>, path: &Arc<ActorPath>) {
        let (slots, index) = match name {
            TextRef::Id(id) => (&mut self.by_id, id.index()),
            // A full address would later be mistaken for the local path that it contains.
            TextRef::Literal(text) if path.local().len() != text.len() => return,
            TextRef::Literal(text) => (&mut self.literals, slot(text)),
        };
        if slots.len() <= index {
            slots.resize(index + 1, None);
        }
        if let Some(slot) = slots.get_mut(index) {
            *slot = Some(Arc::clone(path));
        }
    }
}

#[inline]
fn slot(literal: &str) -> usize {
    usize::from(cache_hash(literal)) % LITERAL_SLOTS
}

/// The number of slots for literals. A full cache of typical paths takes about 300 kB.
const LITERAL_SLOTS: usize = 2048;
