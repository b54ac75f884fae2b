//! The formats that the peer has announced on one link, by the wire names that its messages use.

use std::sync::Arc;

use crate::deterministic::HashMap;
use crate::format::{self, Description};
use crate::frame::{Describe, FrameFault};
use crate::wire::{FrameError, TextRef};

#[derive(Default)]
pub(super) struct Descriptions {
    /// The descriptions by the index of their dictionary ids.
    by_id: Vec<Option<Arc<Description>>>,
    /// The descriptions for the wire names that have found no room in the dictionary.
    by_name: HashMap<Box<str>, Arc<Description>>,
    cost: usize,
}

impl Descriptions {
    /// Adds a description. Fails if the peer exceeds the limit, which every sender observes.
    pub(super) fn add(&mut self, describe: Describe<'_>) -> Result<(), FrameFault> {
        self.cost += describe.cost();
        let limit = Describe::MAX_TOTAL_COST;
        if self.cost > limit {
            return Err(FrameError::TooLarge { length: self.cost, limit }.into());
        }
        let description = Arc::new(Description::new(describe.format));
        let Some(id) = describe.id else {
            self.by_name.insert(format::wire_name(describe.format).into(), description);
            return Ok(());
        };
        self.by_id.resize(self.by_id.len().max(id.index() + 1), None);
        if let Some(slot) = self.by_id.get_mut(id.index()) {
            *slot = Some(description);
        }
        Ok(())
    }

    #[inline]
    pub(super) fn get(&self, wire_name: TextRef<'_>) -> Option<&Arc<Description>> {
        match wire_name {
            TextRef::Id(id) => self.by_id.get(id.index())?.as_ref(),
            TextRef::Literal(name) => self.by_name.get(name),
        }
    }
}
