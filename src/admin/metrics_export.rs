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

use super::metrics::{Figure, Value, figures};
use crate::node::{NodeBuilder, RoundTrips};

/// A single node's contribution to the sums.
#[derive(Default)]
struct Part {
    counted: BTreeMap<Key, u64>,
    gauged: BTreeMap<Key, u64>,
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
                let mut ticks = interval(every.max(SHORTEST));
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                let mut part = Part::default();
                let mut is_first = true;
                loop {
                    ticks.tick().await;
                    let Some(figures) = figures(&weak).await else { return };
                    if std::mem::take(&mut is_first) {
                        figures.iter().for_each(describe);
                    }
                    figures.into_iter().for_each(|figure| part.record(figure));
                }
            });
            Ok(())
        })
    }
}

fn describe(figure: &Figure) {
    let (name, help) = (figure.name, figure.help);
    let unit = match name {
        _ if name.contains("bytes") => Unit::Bytes,
        _ if name.contains("seconds") => Unit::Seconds,
        _ => Unit::Count,
    };
    match figure.value {
        Value::Counter(_) | Value::Counters(..) => describe_counter!(name, unit, help),
        Value::Gauge(_) | Value::Gauges(..) | Value::Names(..) => {
            describe_gauge!(name, unit, help);
        }
        Value::Times(_) => describe_histogram!(name, unit, help),
    }
}

impl Part {
    fn record(&mut self, Figure { name, value, .. }: Figure) {
        match value {
            Value::Counter(value) => self.count((name, Vec::new()), value),
            Value::Counters(label, rows) => {
                rows.into_iter()
                    .for_each(|(of, value)| self.count((name, vec![(label, of)]), value));
            }
            Value::Gauge(value) => self.gauge((name, Vec::new()), value),
            Value::Gauges(label, rows) => {
                rows.into_iter()
                    .for_each(|(of, value)| self.gauge((name, vec![(label, of)]), value));
            }
            // Only the count is exported, because a recorder would retain each name forever.
            Value::Names(_, names) => self.gauge((name, Vec::new()), names.len() as u64),
            Value::Times(times) => {
                for (bound, count) in new_within(&self.round_trips, &times) {
                    histogram!(name).record_many(bound.as_secs_f64(), count);
                }
                self.round_trips = times;
            }
        }
    }

    fn count(&mut self, key: Key, value: u64) {
        let before = self.counted.insert(key.clone(), value).unwrap_or_default();
        add(&key, before, value, |sum| counter!(key.0, &key.1).absolute(sum));
    }

    fn gauge(&mut self, key: Key, value: u64) {
        let before = self.gauged.insert(key.clone(), value).unwrap_or_default();
        set(&key, before, value);
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // The counters of a stopped node stay in the sums. Its gauges drop to zero, because the
        // node has nothing queued any more.
        self.gauged.iter().for_each(|(key, value)| set(key, *value, 0));
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn set(key: &Key, before: u64, now: u64) {
    add(key, before, now, |sum| gauge!(key.0, &key.1).set(sum as f64));
}

/// Updates a node's contribution to a sum, and passes the new sum to `give`.
fn add(key: &Key, before: u64, now: u64, give: impl FnOnce(u64)) {
    let mut sums = SUMS.lock();
    let sum = sums.entry(key.clone()).or_default();
    *sum = (*sum + now).saturating_sub(before);
    // The sum is published under the lock, so that it cannot overwrite a newer sum from another
    // node.
    give(*sum);
}

/// Returns the number of new round trips in each histogram bucket, excluding the round trips of
/// lower buckets. A round trip above the last bound is recorded as twice the last bound.
fn new_within(before: &RoundTrips, now: &RoundTrips) -> Vec<(Duration, usize)> {
    let last = now.within.last().map_or(Duration::ZERO, |(bound, _)| *bound);
    let beyond = (last * 2, now.count);
    let mut shorter = 0;
    let mut new = Vec::new();
    for (place, (bound, count)) in now.within.iter().chain([&beyond]).enumerate() {
        let known = before.within.get(place).map_or(before.count, |(_, count)| *count);
        let more = count.saturating_sub(known);
        let alone = usize::try_from(more.saturating_sub(shorter)).unwrap_or(usize::MAX);
        if alone > 0 {
            new.push((*bound, alone));
        }
        shorter = more;
    }
    new
}

/// The minimum interval between two exports.
const SHORTEST: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_trip_is_recorded_once_by_its_own_bound() {
        let ms = Duration::from_millis;
        let times = |one, two, count| RoundTrips {
            within: vec![(ms(1), one), (ms(10), two)],
            count,
            total: Duration::ZERO,
        };
        let first = times(2, 5, 6);
        let all = [(ms(1), 2), (ms(10), 3), (ms(20), 1)];
        assert_eq!(new_within(&RoundTrips::default(), &first), all);
        assert_eq!(new_within(&first, &first), []);
        assert_eq!(new_within(&first, &times(2, 6, 8)), [(ms(10), 1), (ms(20), 1)]);
    }
}
