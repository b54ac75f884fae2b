//! Entity hosting in a member process.

use std::env;

use tellwire::Node;
use tellwire::node::Context;
use tellwire::service::entity::Entities;

/// The member's entity host, if enabled by the environment, and the last shard list printed.
pub(super) struct Hosted(Option<Entities>, String);

impl Hosted {
    pub(super) fn start(node: &Node) -> Self {
        let add = async |total: &mut u64, number: u64, _: &mut Context| *total += number;
        let is_told = env::var(super::ENTITIES).is_ok();
        let hosted =
            is_told.then(|| node.entities_with("k", 0_u64, add).shards(16).start().unwrap());
        Self(hosted, String::new())
    }

    /// Prints the number and IDs of the member's shards, if the shards have changed.
    #[expect(clippy::print_stdout, reason = "whoever has started it reads its output")]
    pub(super) fn show(&mut self) {
        let Some(shards) = self.0.as_ref().map(Entities::shards) else { return };
        let has = format!("{} shards {shards:?}", shards.len());
        if has != self.1 {
            println!("has {has}");
            self.1 = has;
        }
    }
}
