//! Simulated network with delay, loss, duplication and partitions.
//!
//! The network behaves like the associations between real nodes: each PDU from a node to another
//! node either arrives in order or is lost. PDUs in flight are also lost when their link is cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use fastrand::Rng;

/// The delay, loss and duplication settings, which apply to every pair of nodes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct NetworkSettings {
    /// The minimum delay of every PDU. Defaults to 1 ms.
    pub latency: Duration,
    /// The maximum additional delay, chosen randomly for each PDU. Defaults to 4 ms.
    pub jitter: Duration,
    /// The probability that a PDU is lost, from 0 (the default) to 1.
    pub loss: f64,
    /// The probability that a PDU arrives twice in a row, from 0 (the default) to 1. Real
    /// duplicates can occur when a link is replaced while PDUs are in flight.
    pub duplication: f64,
}

impl Default for NetworkSettings {
    fn default() -> Self {
        let [latency, jitter] = [1, 4].map(Duration::from_millis);
        Self { latency, jitter, loss: 0.0, duplication: 0.0 }
    }
}

impl NetworkSettings {
    /// Sets the latency and jitter.
    #[must_use]
    pub const fn with_delay(self, latency: Duration, jitter: Duration) -> Self {
        Self { latency, jitter, ..self }
    }

    /// Sets the probability that a PDU is lost.
    #[must_use]
    pub const fn with_loss(self, loss: f64) -> Self {
        Self { loss, ..self }
    }

    /// Sets the probability that a PDU arrives twice.
    #[must_use]
    pub const fn with_duplication(self, duplication: f64) -> Self {
        Self { duplication, ..self }
    }
}

/// The partitions and cut links that determine which nodes can reach each other.
#[derive(Debug)]
pub(super) struct SimNetwork {
    pub(super) settings: NetworkSettings,
    /// The side of the partition for each node. A node without an entry can reach all sides.
    sides: BTreeMap<u16, usize>,
    isolated: BTreeSet<u16>,
    /// The cut links, as `(from, to)` pairs.
    cut: BTreeSet<(u16, u16)>,
    /// The arrival time of the latest PDU in each direction. Later PDUs must not arrive earlier.
    latest: BTreeMap<(u16, u16), Instant>,
}

impl SimNetwork {
    pub(super) fn new(settings: NetworkSettings) -> Self {
        let sides = BTreeMap::new();
        let isolated = BTreeSet::new();
        Self { settings, sides, isolated, cut: BTreeSet::new(), latest: BTreeMap::new() }
    }

    pub(super) fn split(&mut self, groups: &[&[u16]]) {
        let numbered = groups.iter().enumerate();
        let nodes = numbered.flat_map(|(side, nodes)| nodes.iter().map(move |node| (*node, side)));
        self.sides = nodes.collect();
    }

    pub(super) fn isolate(&mut self, node: u16) {
        self.isolated.insert(node);
    }

    pub(super) fn cut_one_way(&mut self, from: u16, to: u16) {
        self.cut.insert((from, to));
    }

    pub(super) fn restore_link(&mut self, left: u16, right: u16) {
        self.cut.remove(&(left, right));
        self.cut.remove(&(right, left));
    }

    pub(super) fn heal(&mut self) {
        self.sides.clear();
        self.isolated.clear();
        self.cut.clear();
    }

    /// Returns whether PDUs from `from` can reach `to`.
    pub(super) fn can_reach(&self, from: u16, to: u16) -> bool {
        let sides = (self.sides.get(&from), self.sides.get(&to));
        let is_partitioned =
            matches!(sides, (Some(from_side), Some(to_side)) if from_side != to_side);
        let is_isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        !is_partitioned && !is_isolated && !self.cut.contains(&(from, to))
    }

    /// Returns the arrival times of a PDU sent at `now`: none if the PDU is lost, and two if the
    /// PDU is duplicated.
    pub(super) fn send(
        &mut self,
        rng: &mut Rng,
        now: Instant,
        from: u16,
        to: u16,
    ) -> impl Iterator<Item = Instant> + use<> {
        let is_reachable = self.can_reach(from, to);
        let is_lost = happens(rng, self.settings.loss);
        let is_duplicated = happens(rng, self.settings.duplication);
        let count = usize::from(is_reachable && !is_lost) * (1 + usize::from(is_duplicated));
        let arrivals = [
            self.arrival(rng, now, from, to, count > 0),
            self.arrival(rng, now, from, to, count > 1),
        ];
        arrivals.into_iter().flatten()
    }

    fn arrival(
        &mut self,
        rng: &mut Rng,
        now: Instant,
        from: u16,
        to: u16,
        arrives: bool,
    ) -> Option<Instant> {
        if !arrives {
            return None;
        }
        let sampled = now + self.settings.latency + random_duration(rng, self.settings.jitter);
        let latest = self.latest.entry((from, to)).or_insert(sampled);
        *latest = sampled.max(*latest);
        Some(*latest)
    }
}

fn happens(rng: &mut Rng, probability: f64) -> bool {
    probability > 0.0 && rng.f64() < probability
}

/// Returns a random duration between zero and `max`.
pub(super) fn random_duration(rng: &mut Rng, max: Duration) -> Duration {
    max.mul_f64(rng.f64())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use fastrand::Rng;

    use super::{NetworkSettings, SimNetwork};

    fn network() -> SimNetwork {
        SimNetwork::new(NetworkSettings::default())
    }

    #[test]
    fn pdus_in_one_direction_arrive_in_order() {
        let millis = Duration::from_millis;
        let mut network =
            SimNetwork::new(NetworkSettings::default().with_delay(millis(1), millis(200)));
        let mut rng = Rng::with_seed(3);
        let start = Instant::now();
        let sent = (0..500).map(|step| start + millis(step));
        let arrivals: Vec<_> = sent.flat_map(|now| network.send(&mut rng, now, 1, 2)).collect();
        assert_eq!(arrivals.len(), 500);
        assert!(arrivals.is_sorted());
        assert!(
            arrivals.windows(2).any(|pair| pair[0] == pair[1]),
            "no PDU was delayed to preserve the order"
        );
    }

    #[test]
    fn loss_and_duplication_match_configured_probabilities() {
        let settings = NetworkSettings::default().with_loss(0.25).with_duplication(0.5);
        let mut network = SimNetwork::new(settings);
        let mut rng = Rng::with_seed(3);
        let now = Instant::now();
        let arrived = (0..10_000).map(|_| network.send(&mut rng, now, 1, 2).count());
        let mut counts = [0; 3];
        for count in arrived {
            counts[count] += 1;
        }
        assert!((2_300..2_700).contains(&counts[0]), "{counts:?}");
        assert!((3_500..4_000).contains(&counts[2]), "{counts:?}");
    }

    #[test]
    fn partitions_cuts_and_isolation_combine_and_heal_together() {
        let mut network = network();
        network.split(&[&[1, 2], &[3]]);
        network.isolate(4);
        network.cut_one_way(1, 2);
        let reachable = |network: &SimNetwork, from| {
            (1..6).filter(move |to| network.can_reach(from, *to)).collect::<Vec<u16>>()
        };
        assert_eq!(reachable(&network, 1), [1, 5]);
        assert_eq!(reachable(&network, 2), [1, 2, 5]);
        assert_eq!(reachable(&network, 4), [0; 0]);
        network.heal();
        assert_eq!(reachable(&network, 4), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn restored_link_works_in_both_directions() {
        let mut network = network();
        network.cut_one_way(1, 2);
        network.cut_one_way(2, 1);
        network.restore_link(2, 1);
        assert!(network.can_reach(1, 2) && network.can_reach(2, 1));
    }
}
