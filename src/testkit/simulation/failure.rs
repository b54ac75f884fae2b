//! The failure of a run, and its report.

use std::error::Error;
use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use super::Scenario;

/// A failed run of a [`Simulation`](super::Simulation).
///
/// `Display` gives the report: the cause, the events that led to it, and how to replay the run.
#[derive(Clone)]
pub struct Failure(Box<Report>);

/// The reason why a run failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The test returned an error.
    Error,
    /// The test, a handler or a task panicked.
    Panic,
    /// A node failed to start, or the hosts did not form a cluster.
    Start,
    /// The cluster did not recover after [`settle`](super::World::settle).
    NotHealed,
    /// A stored message or a record was parked.
    Parked,
    /// A stored message or a record was not handled in time.
    Overdue,
    /// The test exceeded its [time limit](super::Simulation::time_limit).
    TimeLimit,
}

#[derive(Clone)]
struct Report {
    scenario: Scenario,
    timeline: Vec<Entry>,
    time: Duration,
    cause: Cause,
    /// The number of planned events that the failure does not need.
    removed_events: usize,
    is_reproducible: bool,
}

/// A line of the timeline.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) time: Duration,
    pub(super) text: String,
}

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Cause {
    #[error("the test returned an error: {0}")]
    Error(String),
    #[error("panic at {location}:\n{message}")]
    Panic { location: String, message: String },
    #[error("host {host} failed to start: {error}")]
    Start { host: usize, error: String },
    #[error("the client failed to start: {0}")]
    Client(String),
    #[error("the hosts did not form a cluster that can run their entities{}", Lines(problems))]
    NotFormed { problems: Vec<String> },
    #[error("the cluster did not recover within {} of `settle`{}", Seconds(*timeout), Lines(problems))]
    NotHealed { timeout: Duration, problems: Vec<String> },
    #[error("`settle` found parked messages, which wait for an operator{}", Lines(messages))]
    Parked { messages: Vec<String> },
    #[error(
        "stored work was still outstanding {} after `settle`; if it needs longer, raise \
         `settle_timeout`{}",
        Seconds(*timeout),
        Lines(messages)
    )]
    Outstanding { timeout: Duration, messages: Vec<String> },
    #[error("`advance` stopped at due messages that no host handles{}", Lines(messages))]
    Overdue { messages: Vec<String> },
    #[error(
        "the test did not finish within {} of virtual time; if it is not stuck, raise \
         `time_limit`{}",
        Seconds(*limit),
        Lines(problems)
    )]
    TimeLimit { limit: Duration, problems: Vec<String> },
}

/// Displays a duration in seconds, or in days if it is long.
pub(super) struct Seconds(pub(super) Duration);

/// Displays host numbers, as in "host 1" or "hosts 1, 2 and 3".
pub(super) struct Hosts<'a>(pub(super) &'a [usize]);

/// Displays each item on an indented line of its own.
struct Lines<'a>(&'a [String]);

impl Failure {
    /// Returns the seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.0.scenario.seed
    }

    /// Returns the reason why the run failed.
    #[must_use]
    pub fn kind(&self) -> FailureKind {
        match self.0.cause {
            Cause::Error(_) => FailureKind::Error,
            Cause::Panic { .. } => FailureKind::Panic,
            Cause::Start { .. } | Cause::Client(_) | Cause::NotFormed { .. } => FailureKind::Start,
            Cause::NotHealed { .. } => FailureKind::NotHealed,
            Cause::Parked { .. } => FailureKind::Parked,
            Cause::Outstanding { .. } | Cause::Overdue { .. } => FailureKind::Overdue,
            Cause::TimeLimit { .. } => FailureKind::TimeLimit,
        }
    }

    /// Returns the hosts and the remaining events of the run.
    #[must_use]
    pub fn scenario(&self) -> &Scenario {
        &self.0.scenario
    }

    /// Returns `false` if a second run of the seed differed from the first.
    #[must_use]
    pub fn is_reproducible(&self) -> bool {
        self.0.is_reproducible
    }

    pub(super) fn new(
        scenario: Scenario,
        timeline: Vec<Entry>,
        time: Duration,
        cause: Cause,
    ) -> Self {
        let report =
            Report { scenario, timeline, time, cause, removed_events: 0, is_reproducible: true };
        Self(Box::new(report))
    }

    pub(super) fn shrunk_by(mut self, removed_events: usize) -> Self {
        self.0.removed_events = removed_events;
        self
    }

    pub(super) fn not_reproducible(mut self) -> Self {
        self.0.is_reproducible = false;
        self
    }
}

impl Cause {
    pub(super) fn from_error(error: &(dyn Error + 'static)) -> Self {
        let chain = std::iter::successors(Some(error), |error| Error::source(*error));
        Self::Error(chain.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }

    /// Returns whether two causes are likely to come from the same bug.
    pub(super) fn resembles(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Panic { location, .. }, Self::Panic { location: other, .. }) => {
                location == other
            }
            _ => discriminant(self) == discriminant(other),
        }
    }
}

impl Error for Failure {}

debug_in_words!(Failure);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { scenario, timeline, time, cause, removed_events, is_reproducible } = &*self.0;
        let seed = scenario.seed;
        writeln!(f, "the simulation failed with seed {seed}: {cause}\n")?;
        let hosts: Vec<_> = (1..=scenario.hosts).collect();
        write!(f, "The run began with {}", Hosts(&hosts))?;
        match (scenario.events.len(), removed_events) {
            (0, _) => writeln!(f, ", and fails without any random event:")?,
            (_, 0) => writeln!(f, ":")?,
            (_, removed) => writeln!(f, ". Unrelated events ({removed}) were removed:")?,
        }
        for Entry { time, text } in timeline {
            writeln!(f, "{:>9.3} s  {text}", time.as_secs_f64())?;
        }
        writeln!(f, "{:>9.3} s  the run fails\n", time.as_secs_f64())?;
        if !is_reproducible {
            writeln!(f, "{NOT_REPRODUCIBLE}\n")?;
        }
        write!(f, "To replay the run, set TELLWIRE_SEED={seed} and run this test again.")
    }
}

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs_f64() {
            seconds @ ..1.0 => write!(f, "{:.0} ms", seconds * 1e3),
            seconds @ ..3_600.0 => write!(f, "{seconds:.1} s"),
            seconds @ ..86_400.0 => write!(f, "{:.1} hours", seconds / 3_600.0),
            seconds => write!(f, "{:.1} days", seconds / 86_400.0),
        }
    }
}

impl fmt::Display for Hosts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("no hosts"),
            [only] => write!(f, "host {only}"),
            [earlier @ .., last] => {
                let earlier: Vec<_> = earlier.iter().map(ToString::to_string).collect();
                write!(f, "hosts {} and {last}", earlier.join(", "))
            }
        }
    }
}

impl fmt::Display for Lines<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|line| write!(f, "\n  - {line}"))
    }
}

const NOT_REPRODUCIBLE: &str = "\
A second run of this seed was different, so the seed may not reproduce the failure, and no events
were removed. Look for these causes in the application and the test:
  - iteration over a `HashMap` or `HashSet`; use a `BTreeMap`
  - `SystemTime` or `std::time::Instant` as a clock; use `cx.now()` or `tokio::time::Instant`
  - random numbers or UUIDs that do not derive from `world.seed()`
  - `tokio::select!` without `biased;`, or a `tokio::sync::watch` channel with several receivers
  - threads, `spawn_blocking`, files or sockets
  - a `static` or a captured variable that outlives a run; use `world.shared()`";
