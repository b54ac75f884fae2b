//! Entity hosting in a member process.

use std::env;

use tellwire::Node;
use tellwire::entity::Entities;
use tellwire::node::Context;

/// The member's entity host.
pub(super) struct EntityHost {
    /// `None` unless the environment enables entities.
    entities: Option<Entities>,
    last_printed: String,
}

impl EntityHost {
    pub(super) fn start(node: &Node) -> Self {
        let add = async |total: &mut u64, number: u64, _: &mut Context| *total += number;
        let is_enabled = env::var(super::ENTITIES).is_ok();
        let entities = is_enabled
            .then(|| node.entities_with("k", 0_u64, add).in_memory().shards(16).start().unwrap());
        Self { entities, last_printed: String::new() }
    }

    /// Prints the number and IDs of the member's shards, if the shards have changed.
    #[expect(clippy::print_stdout, reason = "the parent process reads this output")]
    pub(super) fn print_shards(&mut self) {
        let Some(shards) = self.entities.as_ref().map(Entities::shards) else { return };
        let summary = format!("{} shards {shards:?}", shards.len());
        if summary != self.last_printed {
            println!("has {summary}");
            self.last_printed = summary;
        }
    }
}
