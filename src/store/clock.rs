//! Clocks of the writer thread: the wall clock, which may be temporarily wrong, and monotonic
//! clocks. The writer of a simulated run has no thread, and uses the virtual time of the run.

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

#[cfg(feature = "testkit")]
use crate::deterministic::run;

/// Returns the wall clock time in microseconds since the Unix epoch.
pub(super) fn wall_micros() -> u64 {
    #[cfg(feature = "testkit")]
    if let Some(run) = run::current() {
        return micros(run::START_TIME.saturating_add(run.elapsed()));
    }
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, micros);
    #[cfg(test)]
    let time = time.saturating_add_signed(testing::wall_offset_micros());
    time
}

/// Returns the age of a record with this time, or zero if the time is in the future.
pub(crate) fn age_of(time: SystemTime) -> Duration {
    let time = time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, micros);
    Duration::from_micros(wall_micros().saturating_sub(time))
}

/// Returns the monotonic time, for scheduling delays.
pub(super) fn now() -> Instant {
    #[cfg(feature = "testkit")]
    if let Some(run) = run::current() {
        return run.instant();
    }
    let now = Instant::now();
    #[cfg(test)]
    let now = now + testing::elapsed();
    now
}

/// Returns the time since an arbitrary origin: the system uptime, which includes time spent
/// suspended, or a process-local clock on systems that do not report their uptime.
///
/// Returns `None` if the system normally reports its uptime but this read fails.
pub(super) fn uptime() -> Option<Duration> {
    static PROCESS_ORIGIN: LazyLock<Option<Instant>> =
        LazyLock::new(|| system_uptime().is_none().then(Instant::now));
    #[cfg(feature = "testkit")]
    if let Some(run) = run::current() {
        return Some(run.elapsed());
    }
    let uptime = PROCESS_ORIGIN.map_or_else(system_uptime, |origin| Some(origin.elapsed()));
    #[cfg(test)]
    let uptime = uptime.map(|uptime| uptime + testing::elapsed());
    uptime
}

/// Returns the ID of the boot to which [`uptime`] refers, or `None` if the uptime is local to this
/// process.
pub(super) fn boot_id() -> Option<u128> {
    static BOOT_ID: LazyLock<Option<u128>> = LazyLock::new(|| {
        let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        system_uptime()?;
        u128::from_str_radix(&id.trim().replace('-', ""), 16).ok()
    });
    #[cfg(test)]
    return BOOT_ID.map(|id| id ^ testing::reboots());
    #[cfg(not(test))]
    *BOOT_ID
}

/// Returns the Linux system uptime, including time spent suspended.
fn system_uptime() -> Option<Duration> {
    let uptime = fs::read_to_string("/proc/uptime").ok()?;
    Duration::try_from_secs_f64(uptime.split(' ').next()?.parse().ok()?).ok()
}

pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Thread-local clock overrides for tests.
#[cfg(test)]
pub(super) mod testing {
    use std::cell::Cell;
    use std::time::Duration;

    thread_local! {
        static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
        static SKEW_MICROS: Cell<i64> = const { Cell::new(0) };
        static REBOOTS: Cell<u128> = const { Cell::new(0) };
    }

    /// Advances all clocks.
    pub(crate) fn advance(time: Duration) {
        ELAPSED.set(ELAPSED.get() + time);
    }

    /// Sets the wall clock `seconds` ahead of the true time.
    pub(crate) fn set_ahead(seconds: i64) {
        SKEW_MICROS.set(seconds * 1_000_000);
    }

    /// Simulates a reboot by changing the boot ID.
    pub(crate) fn reboot() {
        REBOOTS.set(REBOOTS.get() + 1);
    }

    pub(super) fn reboots() -> u128 {
        REBOOTS.get()
    }

    pub(super) fn elapsed() -> Duration {
        ELAPSED.get()
    }

    pub(super) fn wall_offset_micros() -> i64 {
        SKEW_MICROS.get() + i64::try_from(ELAPSED.get().as_micros()).unwrap_or(i64::MAX)
    }
}
