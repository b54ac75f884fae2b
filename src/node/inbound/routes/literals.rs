//! The numbering of the texts that a peer sends as literals, which lets them share the route table
//! with dictionary ids.

use std::sync::Arc;

use crate::deterministic::HashMap;
use crate::node::outbox::send_window::AccountId;
use crate::wire::{DICTIONARY_ENTRIES, TextId, TextRef};

/// The number of a target or a manifest in a link's route table. The dictionary ids come first, and
/// the literals follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot(u32);

/// The slots of either the literal targets or the literal manifests of a link.
#[derive(Default)]
pub(super) struct Literals {
    /// The slot of each text. The slot of an id marks a text that must get no slot of its own.
    slots: HashMap<Arc<str>, Slot>,
    entries: Vec<Literal>,
    /// The most recently found slot, which saves hashing if consecutive messages have one text.
    last: Option<Slot>,
}

struct Literal {
    text: Arc<str>,
    /// The account that the text has as a target.
    account: AccountId,
}

impl Slot {
    /// The number of slots that belong to dictionary ids.
    pub(super) const IDS: usize = DICTIONARY_ENTRIES as usize;

    #[inline]
    pub(super) fn of_id(id: TextId) -> Self {
        Self(u32::from(id.get()) - 1)
    }

    fn of_literal(position: usize) -> Self {
        Self(u32::try_from(Self::IDS + position).unwrap_or(u32::MAX))
    }

    #[inline]
    pub(super) fn index(self) -> usize {
        self.0 as usize
    }

    #[inline]
    pub(super) fn is_literal(self) -> bool {
        self.index() >= Self::IDS
    }

    #[inline]
    pub(super) fn id(self) -> Option<TextId> {
        TextId::new(u16::try_from(self.0).ok()?.checked_add(1)?)
    }
}

impl Literals {
    /// Returns the slot of an id, or of a literal that has one.
    #[inline]
    pub(super) fn find(&mut self, text: TextRef<'_>) -> Option<Slot> {
        match text {
            TextRef::Id(id) => Some(Slot::of_id(id)),
            TextRef::Literal(text) => {
                let last = self.last.and_then(|slot| self.entry(slot));
                if last.is_none_or(|last| *last.text != *text) {
                    self.last = self.slots.get(text).copied().filter(|slot| slot.is_literal());
                }
                self.last
            }
        }
    }

    /// Returns the slot of a text, and assigns one if necessary. Returns `None` for a literal that
    /// [has an id](Self::exclude).
    pub(super) fn assign(&mut self, text: TextRef<'_>) -> Option<Slot> {
        let literal = match text {
            TextRef::Id(id) => return Some(Slot::of_id(id)),
            TextRef::Literal(literal) => literal,
        };
        if let Some(slot) = self.find(text) {
            return Some(slot);
        }
        let next = Slot::of_literal(self.entries.len());
        let shared = Arc::<str>::from(literal);
        if *self.slots.entry(Arc::clone(&shared)).or_insert(next) != next {
            return None;
        }
        self.entries.push(Literal { text: shared, account: AccountId::of(text) });
        Some(next)
    }

    /// Records that `text` has the slot of an id, so that it has no slot as a literal.
    pub(super) fn exclude(&mut self, text: &str, id: Slot) {
        self.last = None;
        self.slots.insert(text.into(), id);
    }

    /// Returns the id or the literal that a slot stands for.
    pub(super) fn text(&self, slot: Slot) -> TextRef<'_> {
        let literal = || TextRef::Literal(self.entry(slot).map_or("", |entry| &entry.text));
        slot.id().map_or_else(literal, TextRef::Id)
    }

    #[inline]
    pub(super) fn account(&self, slot: Slot) -> AccountId {
        self.entry(slot).map_or_else(|| AccountId::of(self.text(slot)), |entry| entry.account)
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Keeps the literals for which `is_kept` yields `true`, and renumbers them in the same order.
    pub(super) fn retain(&mut self, is_kept: impl Iterator<Item = bool>) {
        let mut kept = (0..).map(Slot::of_literal);
        let moves: Vec<_> = is_kept.map(|is_kept| is_kept.then(|| kept.next()).flatten()).collect();
        let mut each_move = moves.iter();
        self.entries.retain(|_| each_move.next().is_some_and(Option::is_some));
        self.slots.retain(|_, slot| {
            let Some(position) = slot.index().checked_sub(Slot::IDS) else { return true };
            let moved = moves.get(position).copied().flatten();
            *slot = moved.unwrap_or(*slot);
            moved.is_some()
        });
        self.entries.shrink_to(2 * self.entries.len());
        self.slots.shrink_to(2 * self.slots.len());
        self.last = None;
    }

    #[inline]
    fn entry(&self, slot: Slot) -> Option<&Literal> {
        self.entries.get(slot.index().checked_sub(Slot::IDS)?)
    }
}
