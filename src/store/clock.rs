//! Clocks of the writer thread: the wall clock, which may be temporarily wrong, and monotonic
//! clocks.

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

/// Returns the wall clock time in microseconds since the Unix epoch.
pub(super) fn present() -> u64 {
    let present = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, micros);
    #[cfg(test)]
    let present = present.saturating_add_signed(testing::lead());
    present
}

/// Returns the monotonic time, for scheduling delays.
pub(super) fn now() -> Instant {
    let now = Instant::now();
    #[cfg(test)]
    let now = now + testing::passed();
    now
}

/// Returns the time since an arbitrary origin: the system uptime, which includes time spent
/// suspended, or a process-local clock on systems that do not report their uptime.
///
/// Returns `None` if the system normally reports its uptime but this read fails.
pub(super) fn uptime() -> Option<Duration> {
    static OWN: LazyLock<Option<Instant>> =
        LazyLock::new(|| of_machine().is_none().then(Instant::now));
    let uptime = OWN.map_or_else(of_machine, |begin| Some(begin.elapsed()));
    #[cfg(test)]
    let uptime = uptime.map(|uptime| uptime + testing::passed());
    uptime
}

/// Returns the ID of the boot to which [`uptime`] refers, or `None` if the uptime is local to this
/// process.
pub(super) fn boot() -> Option<u128> {
    static BOOT: LazyLock<Option<u128>> = LazyLock::new(|| {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        of_machine()?;
        u128::from_str_radix(&boot.trim().replace('-', ""), 16).ok()
    });
    #[cfg(test)]
    return BOOT.map(|boot| boot ^ testing::boots());
    #[cfg(not(test))]
    *BOOT
}

/// Returns the Linux system uptime, including time spent suspended.
fn of_machine() -> Option<Duration> {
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
        static PASSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
        static WRONG: Cell<i64> = const { Cell::new(0) };
        static BOOTS: Cell<u128> = const { Cell::new(0) };
    }

    /// Advances all clocks.
    pub(crate) fn pass(time: Duration) {
        PASSED.set(PASSED.get() + time);
    }

    /// Sets the wall clock `seconds` ahead of the true time.
    pub(crate) fn set_ahead(seconds: i64) {
        WRONG.set(seconds * 1_000_000);
    }

    /// Simulates a reboot by changing the boot ID.
    pub(crate) fn reboot() {
        BOOTS.set(BOOTS.get() + 1);
    }

    pub(super) fn boots() -> u128 {
        BOOTS.get()
    }

    pub(super) fn passed() -> Duration {
        PASSED.get()
    }

    pub(super) fn lead() -> i64 {
        WRONG.get() + i64::try_from(PASSED.get().as_micros()).unwrap_or(i64::MAX)
    }
}
