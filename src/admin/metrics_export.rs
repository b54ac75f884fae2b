//! Metrics export to the application's recorder, through the `metrics` facade.
//!
//! A recorder holds a single value per metric, regardless of how many nodes the process has or had.
//! The recorder therefore receives the sums over all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::{
    Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use super::metrics::{Metric, Value, collect_metrics};
use crate::node::{NodeBuilder, RoundTrips};

/// A single node's contribution to the sums.
#[derive(Default)]
struct NodeContribution {
    counters: BTreeMap<Key, u64>,
    gauges: BTreeMap<Key, u64>,
    round_trips: RoundTrips,
}

/// The name of a metric, and its label, if any.
type Key = (&'static str, Vec<(&'static str, String)>);

/// The sums over all nodes of the process, with an entry for each metric and label.
static SUMS: Mutex<BTreeMap<Key, u64>> = Mutex::new(BTreeMap::new());

impl NodeBuilder {
    /// Publishes the node's metrics to the recorder of the [`metrics`] facade, at startup and then
    /// at the interval `every`.
    ///
    /// The application installs the recorder, which receives the sums over all nodes of the process
    /// that use this option. Publishing adds no cost to tells. An interval below 100 ms is raised
    /// to 100 ms.
    pub fn metrics(self, every: Duration) -> Self {
        self.before_opening(move |node| {
            let weak = node.downgrade();
            node.core().tasks.spawn(async move {
                let mut ticks = interval(every.max(MIN_INTERVAL));
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                let mut contribution = NodeContribution::default();
                let mut is_first = true;
                loop {
                    ticks.tick().await;
                    let Some(snapshot) = collect_metrics(&weak).await else { return };
                    if std::mem::take(&mut is_first) {
                        for metric in &snapshot {
                            describe(metric);
                        }
                    }
                    for metric in snapshot {
                        contribution.record(metric);
                    }
                }
            });
            Ok(())
        })
    }
}

fn describe(metric: &Metric) {
    let name = metric.name;
    let help = metric.help;
    let unit = match name {
        _ if name.contains("bytes") => Unit::Bytes,
        _ if name.contains("milliseconds") => Unit::Milliseconds,
        _ if name.contains("seconds") => Unit::Seconds,
        _ => Unit::Count,
    };
    match metric.value {
        Value::Counter(_) | Value::Counters(..) => describe_counter!(name, unit, help),
        Value::Gauge(_) | Value::Gauges(..) | Value::Names(..) => {
            describe_gauge!(name, unit, help);
        }
        Value::Histogram(_) => describe_histogram!(name, unit, help),
    }
}

impl NodeContribution {
    fn record(&mut self, Metric { name, value, .. }: Metric) {
        match value {
            Value::Counter(value) => self.count((name, Vec::new()), value),
            Value::Counters(label, rows) => {
                for (label_value, value) in rows {
                    self.count((name, vec![(label, label_value)]), value);
                }
            }
            Value::Gauge(value) => self.gauge((name, Vec::new()), value),
            Value::Gauges(label, rows) => {
                for (label_value, value) in rows {
                    self.gauge((name, vec![(label, label_value)]), value);
                }
            }
            // Only the count is exported, because a recorder would retain each name forever.
            Value::Names(_, names) => self.gauge((name, Vec::new()), names.len() as u64),
            Value::Histogram(round_trips) => {
                for (bound, count) in new_counts_per_bucket(&self.round_trips, &round_trips) {
                    histogram!(name).record_many(bound.as_secs_f64(), count);
                }
                self.round_trips = round_trips;
            }
        }
    }

    fn count(&mut self, key: Key, value: u64) {
        let previous = self.counters.insert(key.clone(), value).unwrap_or_default();
        add(&key, previous, value, |sum| counter!(key.0, &key.1).absolute(sum));
    }

    fn gauge(&mut self, key: Key, value: u64) {
        let previous = self.gauges.insert(key.clone(), value).unwrap_or_default();
        set(&key, previous, value);
    }
}

impl Drop for NodeContribution {
    fn drop(&mut self) {
        // The counters of a stopped node stay in the sums. Its gauges drop to zero, because the
        // node has nothing queued any more.
        for (key, value) in &self.gauges {
            set(key, *value, 0);
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn set(key: &Key, previous: u64, current: u64) {
    add(key, previous, current, |sum| gauge!(key.0, &key.1).set(sum as f64));
}

/// Updates a node's contribution to a sum, and passes the new sum to `publish`.
fn add(key: &Key, previous: u64, current: u64, publish: impl FnOnce(u64)) {
    let mut sums = SUMS.lock();
    let sum = sums.entry(key.clone()).or_default();
    *sum = (*sum + current).saturating_sub(previous);
    // The sum is published under the lock, so that it cannot overwrite a newer sum from another
    // node.
    publish(*sum);
}

/// Returns the number of new round trips in each histogram bucket, excluding the round trips of
/// lower buckets. A round trip above the last bound is recorded as twice the last bound.
fn new_counts_per_bucket(previous: &RoundTrips, current: &RoundTrips) -> Vec<(Duration, usize)> {
    let last = current.within.last().map_or(Duration::ZERO, |(bound, _)| *bound);
    let overflow = (last * 2, current.count);
    let mut new_below = 0;
    let mut new = Vec::new();
    for (index, (bound, count)) in current.within.iter().chain([&overflow]).enumerate() {
        let previous_count = previous.within.get(index).map_or(previous.count, |(_, count)| *count);
        let new_cumulative = count.saturating_sub(previous_count);
        let new_in_bucket =
            usize::try_from(new_cumulative.saturating_sub(new_below)).unwrap_or(usize::MAX);
        if new_in_bucket > 0 {
            new.push((*bound, new_in_bucket));
        }
        new_below = new_cumulative;
    }
    new
}

/// The minimum interval between two exports.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_trip_is_recorded_once_in_its_bucket() {
        let ms = Duration::from_millis;
        let round_trips = |one, two, count| RoundTrips {
            within: vec![(ms(1), one), (ms(10), two)],
            count,
            total: Duration::ZERO,
        };
        let first = round_trips(2, 5, 6);
        let all = [(ms(1), 2), (ms(10), 3), (ms(20), 1)];
        assert_eq!(new_counts_per_bucket(&RoundTrips::default(), &first), all);
        assert_eq!(new_counts_per_bucket(&first, &first), []);
        assert_eq!(
            new_counts_per_bucket(&first, &round_trips(2, 6, 8)),
            [(ms(10), 1), (ms(20), 1)]
        );
    }
}
