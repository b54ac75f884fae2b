//! The ids of a sender's strings, which are looked up for each message that names its sender.
//!
//! A table of hints answers most lookups with a fast hash and at most one comparison. Only strings
//! that share a hint need the keyed hash, so collisions cannot make a lookup slow.

use std::collections::HashMap;
use std::sync::Arc;

use super::TextId;
use crate::hash::cache_hash;

/// A map from strings to their ids.
#[derive(Debug, Default)]
pub(super) struct TextIds {
    ids: HashMap<Arc<str>, TextId>,
    /// Covers all strings in `ids`. The length is zero or a power of two.
    hints: Vec<Hint>,
}

/// The strings whose hash selects one slot.
#[derive(Debug, Clone, Copy)]
enum Hint {
    Unused,
    One(TextId),
    Several,
}

impl TextIds {
    /// Returns the id of `text`. `texts` has the strings in the order of their ids.
    #[inline]
    pub(super) fn get(&self, text: &str, texts: &[Arc<str>]) -> Option<TextId> {
        match *self.hints.get(slot(&self.hints, text))? {
            Hint::Unused => None,
            Hint::One(id) => (**texts.get(id.index())? == *text).then_some(id),
            Hint::Several => self.ids.get(text).copied(),
        }
    }

    /// Adds a string that has no id yet.
    pub(super) fn insert(&mut self, text: Arc<str>, id: TextId) {
        let needed = (self.ids.len() + 1) * HINTS_PER_TEXT;
        if self.hints.len() < needed {
            self.hints = vec![Hint::Unused; needed.next_power_of_two().max(MIN_HINTS)];
            for (text, id) in &self.ids {
                add_hint(&mut self.hints, text, *id);
            }
        }
        add_hint(&mut self.hints, &text, id);
        self.ids.insert(text, id);
    }

    pub(super) fn clear(&mut self) {
        self.ids.clear();
        self.hints.clear();
    }
}

fn add_hint(hints: &mut [Hint], text: &str, id: TextId) {
    let slot = slot(hints, text);
    if let Some(hint) = hints.get_mut(slot) {
        *hint = if matches!(hint, Hint::Unused) { Hint::One(id) } else { Hint::Several };
    }
}

#[inline]
fn slot(hints: &[Hint], text: &str) -> usize {
    usize::from(cache_hash(text)) & hints.len().wrapping_sub(1)
}

/// The minimum number of slots for each string, at which about a fifth of the strings share a slot.
const HINTS_PER_TEXT: usize = 4;
/// The size of the first table, which suffices for the strings of an idle link.
const MIN_HINTS: usize = 64;
