//! Leak detection: samples the memory and file descriptors of the running processes, and checks
//! that neither grows.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// The measurements of every process.
#[derive(Debug, Default)]
pub(crate) struct ResourceMonitor {
    samples: BTreeMap<String, Vec<Sample>>,
}

/// A monitored process.
#[derive(Debug)]
pub(crate) struct MonitoredProcess {
    name: String,
    pid: u64,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    age: Duration,
    kib: u64,
    descriptors: u64,
}

/// The median resource usage of a process during a time window.
struct Usage {
    kib: i64,
    descriptors: i64,
}

/// Resource usage statistics. Growth covers only the processes that ran for at least `MIN_AGE`.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Growth {
    pub(crate) checked: usize,
    pub(crate) max_age: Duration,
    /// The largest growth of any process, from its median after warm-up to its median at the end,
    /// in memory (`kib`) and in file descriptors.
    pub(crate) kib: i64,
    pub(crate) descriptors: i64,
    /// The peak values of any process.
    pub(crate) peak_kib: u64,
    pub(crate) peak_descriptors: u64,
}

impl ResourceMonitor {
    pub(crate) fn register(&mut self, name: String, pid: u64) -> MonitoredProcess {
        self.samples.insert(name.clone(), Vec::new());
        MonitoredProcess { name, pid }
    }

    /// Records a sample, unless `/proc` has no data for the process.
    pub(crate) fn sample(&mut self, process: &MonitoredProcess, age: Duration) {
        let Some(kib) = resident_kib(process.pid) else { return };
        let Ok(open) = fs::read_dir(format!("/proc/{}/fd", process.pid)) else { return };
        if let Some(samples) = self.samples.get_mut(&process.name) {
            samples.push(Sample { age, kib, descriptors: open.count() as u64 });
        }
    }

    /// Checks every process that ran for at least `MIN_AGE`. Returns the statistics, and a
    /// message for each process that grew beyond the tolerance.
    pub(crate) fn check(&self) -> (Growth, Vec<String>) {
        let mut growth = Growth::default();
        let mut leaks = Vec::new();
        for (name, samples) in &self.samples {
            for sample in samples {
                growth.peak_kib = growth.peak_kib.max(sample.kib);
                growth.peak_descriptors = growth.peak_descriptors.max(sample.descriptors);
            }
            let Some(last) = samples.last().filter(|last| last.age >= MIN_AGE) else {
                continue;
            };
            let early = |sample: &Sample| (BASELINE_START..BASELINE_END).contains(&sample.age);
            let late = |sample: &Sample| sample.age + (BASELINE_END - BASELINE_START) >= last.age;
            let before = median(samples, early);
            let after = median(samples, late);
            let kib = after.kib - before.kib;
            let descriptors = after.descriptors - before.descriptors;
            growth.checked += 1;
            growth.max_age = growth.max_age.max(last.age);
            growth.kib = growth.kib.max(kib);
            growth.descriptors = growth.descriptors.max(descriptors);
            if kib > before.kib / 3 + TOLERANCE_KIB || descriptors > TOLERANCE_DESCRIPTORS {
                leaks.push(format!(
                    "process {name} may be leaking: in {:?} it went from {} to {} KiB and from {} \
                     to {} descriptors",
                    last.age, before.kib, after.kib, before.descriptors, after.descriptors
                ));
            }
        }
        (growth, leaks)
    }
}

fn median(samples: &[Sample], filter: impl Fn(&Sample) -> bool) -> Usage {
    let selected: Vec<&Sample> = samples.iter().filter(|sample| filter(sample)).collect();
    let middle = |mut values: Vec<u64>| {
        values.sort_unstable();
        values.get(values.len() / 2).map_or(0, |value| i64::try_from(*value).unwrap_or(i64::MAX))
    };
    let kib = middle(selected.iter().map(|sample| sample.kib).collect());
    let descriptors = middle(selected.iter().map(|sample| sample.descriptors).collect());
    Usage { kib, descriptors }
}

fn resident_kib(pid: u64) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The minimum process age for a meaningful leak check.
const MIN_AGE: Duration = Duration::from_secs(150);
/// The start of the baseline window. By this age, buffers have reached their working size.
const BASELINE_START: Duration = Duration::from_secs(30);
const BASELINE_END: Duration = Duration::from_secs(90);
const TOLERANCE_KIB: i64 = 6 * 1024;
/// The tolerated growth in file descriptors, which allows for links being replaced.
const TOLERANCE_DESCRIPTORS: i64 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    fn monitor(kib: impl Fn(u64) -> u64, descriptors: impl Fn(u64) -> u64) -> ResourceMonitor {
        let samples = (0..60).map(|number| Sample {
            age: Duration::from_secs(5 * number),
            kib: kib(number),
            descriptors: descriptors(number),
        });
        ResourceMonitor { samples: BTreeMap::from([("0.0".to_owned(), samples.collect())]) }
    }

    #[test]
    fn steady_growth_is_leak_but_peaks_are_not() {
        assert_eq!(monitor(|_| 10_000, |_| 20).check().1, [""; 0]);
        let peak = |number| if number % 7 == 0 { 90_000 } else { 10_000 };
        assert_eq!(monitor(peak, |_| 20).check().1, [""; 0]);
        assert_eq!(monitor(|number| 10_000 + 400 * number, |_| 20).check().1.len(), 1);
        assert_eq!(monitor(|_| 10_000, |number| 20 + number).check().1.len(), 1);
    }
}
