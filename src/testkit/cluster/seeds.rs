//! Random seed selection for simulation tests: [`Seeds`].

use std::env;
use std::ops::Range;

use super::Failure;

/// The range of random seeds with which to run a test, configurable through environment variables.
///
/// | Variable | Seeds |
/// |---|---|
/// | None | The number of seeds requested by the test, starting at 0 |
/// | `TELLWIRE_SEEDS=5000` | 0 to 4999 |
/// | `TELLWIRE_SEEDS=5000..9000` | 5000 to 8999 |
/// | `TELLWIRE_SEED=17` | Only 17, to reproduce a failure |
///
/// With `TELLWIRE_TRACE=100000`, a failure report shows the last 100,000 lines of the trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seeds(Range<u64>);

impl Seeds {
    /// Returns the seeds selected by the environment variables, or `count` seeds by default.
    ///
    /// # Panics
    /// Panics if a variable is not a valid number or range.
    #[must_use]
    pub fn from_environment(count: u64) -> Self {
        Self::from_environment_or(0..count)
    }

    pub(in crate::testkit) fn from_environment_or(default: Range<u64>) -> Self {
        let seeds = env_value("TELLWIRE_SEEDS").map(|text| parse_range("TELLWIRE_SEEDS", &text));
        Self::select(default, seeds, env_number("TELLWIRE_SEED"))
    }

    /// Returns the seeds as a range.
    #[must_use]
    pub fn range(self) -> Range<u64> {
        self.0
    }

    /// Returns the number of trace lines to show in a failure report.
    pub(super) fn trace_lines() -> usize {
        let lines = env_number("TELLWIRE_TRACE").and_then(|lines| usize::try_from(lines).ok());
        lines.unwrap_or(DEFAULT_TRACE_LINES)
    }

    fn select(default: Range<u64>, seeds: Option<Range<u64>>, single_seed: Option<u64>) -> Self {
        match single_seed {
            Some(seed) => Self(seed..seed.saturating_add(1)),
            None => Self(seeds.unwrap_or(default)),
        }
    }

    /// Runs a test once for each seed, stopping at the first failure.
    ///
    /// # Panics
    /// Panics if a run fails. The message contains the end of the trace, the seed, and the command
    /// to reproduce the run.
    pub fn run(self, name: &str, scenario: impl Fn(u64) -> Result<(), Failure>) {
        for seed in self.0 {
            if let Err(failure) = scenario(seed) {
                panic!(
                    "{failure}: TELLWIRE_SEED={seed} cargo test --workspace --all-features {name}\n"
                );
            }
        }
    }
}

fn env_number(variable: &str) -> Option<u64> {
    env_value(variable).map(|text| parse_number(variable, &text))
}

/// Returns the value of an environment variable. An empty variable counts as unset.
fn env_value(variable: &str) -> Option<String> {
    env::var(variable).ok().filter(|text| !text.is_empty())
}

fn parse_range(variable: &str, text: &str) -> Range<u64> {
    match text.split_once("..") {
        Some((first, end)) => parse_number(variable, first)..parse_number(variable, end),
        None => 0..parse_number(variable, text),
    }
}

fn parse_number(variable: &str, text: &str) -> u64 {
    text.trim()
        .parse()
        .unwrap_or_else(|_| panic!("invalid {variable} value {text:?}; expected a number"))
}

/// The default number of trace lines in a failure report.
const DEFAULT_TRACE_LINES: usize = 60;

#[cfg(test)]
mod tests {
    use super::{Seeds, parse_range};

    #[test]
    fn single_seed_overrides_range_and_range_overrides_default() {
        assert_eq!(Seeds::select(0..3, None, None), Seeds(0..3));
        assert_eq!(Seeds::select(0..3, Some(0..9), None), Seeds(0..9));
        assert_eq!(Seeds::select(0..3, Some(0..9), Some(7)), Seeds(7..8));
    }

    #[test]
    fn seeds_variable_accepts_count_or_range() {
        assert_eq!(["9", "5..9"].map(|text| parse_range("", text)), [0..9, 5..9]);
    }
}
