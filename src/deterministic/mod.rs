//! Reproducible replacements for hash tables, watch channels and random numbers.
//!
//! All hosts of a simulated run share one current-thread runtime with a paused clock. tokio then
//! polls tasks in the order in which they were woken, so a run depends on its seed alone if nothing
//! else is random. Nodes, services and stores therefore use these replacements:
//!
//! | Source of randomness | Replacement |
//! |---|---|
//! | The iteration order of hash tables | This module's tables, whose keys come from the seed |
//! | The wake order of `tokio::sync::watch` | `watch`, which wakes receivers in order |
//! | `select!` | `biased;`, because tokio's generator can be seeded only with `tokio_unstable` |
//! | Store IDs, terms, nonces and lease holders | `fill_random` and `random_u64` |
//! | The store's writer thread and blocking reads | `store/redb/writer/inline.rs` |
//! | The system clock in journals | The virtual time of the run |
//!
//! Outside a [simulated run](run), hash keys and random numbers come from the operating system.
//! `tests/layers` rejects the random originals, and the simulation suite runs seeds twice and
//! compares their traces.

mod hash_tables;
#[cfg(feature = "testkit")]
pub(crate) mod run;
pub(crate) mod watch;

use std::io;

pub(crate) use self::hash_tables::{DashMap, HashKeys, HashMap, HashSet, dash_map};

/// Fills `bytes` with random data from the operating system, or from the seed of a simulated run.
pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    #[cfg(feature = "testkit")]
    if let Some(run) = run::current() {
        run.fill(bytes);
        return Ok(());
    }
    fill_from_system(bytes)
}

/// Fills `bytes` with random data from the operating system, for a secret that outlives a run.
pub(crate) fn fill_from_system(bytes: &mut [u8]) -> io::Result<()> {
    getrandom::fill(bytes).map_err(io::Error::other)
}

/// Returns a random number that need not be secret.
pub(crate) fn random_u64() -> u64 {
    #[cfg(feature = "testkit")]
    if let Some(run) = run::current() {
        return run.next_u64();
    }
    fastrand::u64(..)
}

/// Returns whether tokio's clock is paused.
#[cfg(any(feature = "entities", feature = "store", feature = "testkit"))]
pub(crate) fn is_clock_paused() -> bool {
    use std::time::Instant;

    use tokio::runtime::{Handle, RuntimeFlavor};

    let runtime = Handle::try_current().map(|runtime| runtime.runtime_flavor());
    // Only a current-thread runtime can pause its clock.
    if !matches!(runtime, Ok(RuntimeFlavor::CurrentThread)) {
        return false;
    }
    let before = tokio::time::Instant::now();
    let real = Instant::now();
    while Instant::now() == real {
        std::hint::spin_loop();
    }
    tokio::time::Instant::now() == before
}
