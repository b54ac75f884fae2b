//! The controls for a simulation, which starts and stops the nodes of its network by itself.

use std::time::Duration;

use super::conditions::Direction;
use super::{Conditions, Network};

impl Network {
    /// Refuses new links to a node, and breaks its existing links.
    pub(in crate::testkit) fn take_down(&self, node: usize) {
        self.fabric().take_down(node);
    }

    /// Replaces all cuts and delays among the first `nodes` nodes. For each direction,
    /// `added_delay` returns the delay on top of the default latency, or `None` for a cut.
    pub(in crate::testkit) fn shape(
        &self,
        nodes: usize,
        added_delay: impl Fn(usize, usize) -> Option<Duration>,
    ) {
        let all = (0..nodes).flat_map(|from| (0..nodes).map(move |to| Direction { from, to }));
        self.update_rules(|rules| {
            rules.cuts.clear();
            rules.overrides.clear();
            for direction in all {
                match added_delay(direction.from, direction.to) {
                    None => _ = rules.cuts.insert(direction),
                    Some(Duration::ZERO) => {}
                    Some(delay) => {
                        let default = rules.default_conditions.clone();
                        let slow = Conditions { latency: default.latency + delay, ..default };
                        rules.overrides.insert(direction, slow);
                    }
                }
            }
        });
    }

    /// Returns a checksum of the whole trace, including the lines beyond its limit.
    pub(in crate::testkit) fn trace_checksum(&self) -> u64 {
        self.fabric().trace.checksum()
    }
}
