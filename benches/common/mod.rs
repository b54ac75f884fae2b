//! Shared benchmark utilities: a child process, resource usage, timing and statistics.

#![allow(dead_code, reason = "each benchmark uses only some of these helpers")]

use std::error::Error;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// A child process that runs the same benchmark executable, controlled by a line-based protocol.
/// The child exits when its standard input closes.
pub(crate) struct ChildProcess {
    child: Child,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
}

impl ChildProcess {
    /// Starts the child with `arguments`, which select its role. Pins the child to `core`, if
    /// given.
    pub(crate) fn start(arguments: &[&str], core: Option<u8>) -> Result<Self, BoxError> {
        let mut command = command(core)?;
        let command = command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let output =
            BufReader::new(child.stdout.take().ok_or("the child process has no stdout")?).lines();
        Ok(Self { input: child.stdin.take(), child, output })
    }

    /// Reads the next line of the child's output.
    pub(crate) fn read_line(&mut self) -> Result<String, BoxError> {
        Ok(self.output.next().ok_or("the child process has exited")??)
    }

    /// Writes a line to the child and reads the response.
    pub(crate) fn request(&mut self, line: &str) -> Result<String, BoxError> {
        writeln!(self.input.as_mut().ok_or("the child process has no stdin")?, "{line}")?;
        self.read_line()
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        drop(self.input.take());
        if let Err(error) = self.child.wait() {
            eprintln!("failed to wait for the child process: {error}");
        }
    }
}

/// Returns a command that runs the current executable, pinned to `core` if given.
pub(crate) fn command(core: Option<u8>) -> std::io::Result<Command> {
    let executable = std::env::current_exe()?;
    let Some(core) = core else { return Ok(Command::new(executable)) };
    let mut command = Command::new("taskset");
    command.args(["-c", &core.to_string()]).arg(executable);
    Ok(command)
}

/// The command-line arguments of a benchmark.
pub(crate) struct Arguments(Vec<String>);

impl Arguments {
    pub(crate) fn read() -> Self {
        Self(std::env::args().skip(1).collect())
    }

    /// Returns whether `name` is among the arguments.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|argument| argument == name)
    }

    /// Returns the factor by which to reduce the workload. Without `--bench`, the run is only a
    /// smoke test.
    pub(crate) fn divisor(&self) -> u64 {
        if self.contains("--bench") { 1 } else { 1_000 }
    }

    /// Returns the workload size: the first numeric argument if present, otherwise `default`, or
    /// `smoke_test` in a smoke test.
    pub(crate) fn workload_size(&self, default: u64, smoke_test: u64) -> u64 {
        self.number().unwrap_or(if self.contains("--bench") { default } else { smoke_test })
    }

    /// Returns the first numeric argument.
    pub(crate) fn number(&self) -> Option<u64> {
        self.0.iter().find_map(|argument| argument.parse().ok())
    }
}

/// Returns the CPU time used by this process, or zero if unavailable.
pub(crate) fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let times = after_name.split_whitespace().skip(11).take(2);
    // Linux reports hundredths of a second, regardless of the kernel's tick rate.
    Duration::from_millis(times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * 10)
}

/// Returns the resident memory of this process in bytes, or zero if unavailable.
pub(crate) fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split_whitespace().nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4096
}

/// Times an operation in batches, and records the result of each batch.
///
/// A batch is long enough for the clock's resolution, but short enough to be rarely preempted. With
/// batches as long as a scheduler time slice, background load could consistently affect the same
/// competitor.
pub(crate) struct TimedOperation<'a> {
    operation: Box<dyn FnMut() + 'a>,
    iterations: u32,
    /// The nanoseconds per operation, for each batch.
    pub(crate) nanos: Vec<f64>,
}

impl<'a> TimedOperation<'a> {
    pub(crate) fn new(operation: impl FnMut() + 'a) -> Self {
        let mut timed = Self { operation: Box::new(operation), iterations: 1, nanos: Vec::new() };
        while timed.time_batch() < MIN_BATCH_TIME {
            timed.iterations *= 2;
        }
        timed
    }

    pub(crate) fn run_batch(&mut self) {
        let nanos = self.time_batch().as_secs_f64() * 1e9 / f64::from(self.iterations);
        self.nanos.push(nanos);
    }

    /// Returns the minimum time, which is the sample least affected by noise.
    pub(crate) fn min(&self) -> f64 {
        self.nanos.iter().copied().fold(f64::MAX, f64::min)
    }

    pub(crate) fn median(&self) -> f64 {
        median(self.nanos.clone())
    }

    fn time_batch(&mut self) -> Duration {
        let started = Instant::now();
        for _ in 0..self.iterations {
            (self.operation)();
        }
        started.elapsed()
    }
}

const MIN_BATCH_TIME: Duration = Duration::from_micros(200);

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
pub(crate) fn per_second(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.as_secs_f64()
}

#[expect(clippy::cast_precision_loss, reason = "the result is only displayed")]
pub(crate) fn nanos_per_item(time: Duration, count: u64) -> f64 {
    time.as_nanos() as f64 / count as f64
}

pub(crate) fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().unwrap_or_default()
}

/// Returns the given percentile of the `sorted` durations.
pub(crate) fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let index = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(index).copied().unwrap_or_default()
}
