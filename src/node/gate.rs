//! The gate: suspends singletons and entities while this node has no lease.
//!
//! The membership task extends the gate's deadline with each lease. Gated work compares the
//! deadline with the clock before every poll, so the gate closes on time even if that task does not
//! run.
//!
//! The monotonic clock does not advance while a machine is suspended, so a lease could seem valid
//! after the machine resumes. The gate therefore also watches the difference between the wall clock
//! and the monotonic clock. This check is portable, unlike `CLOCK_BOOTTIME`.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Instant;

use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::node::clock::{now, wall_clock_lead_ms};

/// Decides whether the singletons and entities of a node may be polled.
#[derive(Debug)]
pub(crate) struct Gate {
    origin: Instant,
    /// The end of the lease in nanoseconds since `origin`, or `NO_LEASE_NEEDED`.
    until: AtomicU64,
    /// The only valid pass.
    pass: AtomicU64,
    /// The lead of the wall clock over the monotonic clock, as of the current lease. The monotonic
    /// clock stands still while the machine is suspended, so a different lead voids the lease.
    clock_lead_ms: AtomicI64,
    read_lead_ms: fn() -> i64,
    extended: Notify,
    /// The passes for actors that are about to be spawned, by local path.
    reserved: RwLock<BTreeMap<Box<str>, Pass>>,
}

/// The permission to pass the gate during one membership of this node. Work from an earlier
/// membership may have been taken over, and never runs again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pass(u64);

/// A pass that can be assigned to an actor that is already running.
#[derive(Debug, Default)]
pub(crate) struct PassSlot(AtomicU64);

impl Gate {
    /// Creates a gate that is open until a lease is [required](Self::set_lease).
    pub(crate) fn new() -> Self {
        let read_lead_ms = lead_source();
        Self {
            origin: now(),
            until: AtomicU64::new(NO_LEASE_NEEDED),
            pass: AtomicU64::new(1),
            clock_lead_ms: AtomicI64::new(read_lead_ms()),
            read_lead_ms,
            extended: Notify::new(),
            reserved: RwLock::default(),
        }
    }

    /// Returns the pass of the current membership.
    pub(crate) fn pass(&self) -> Pass {
        Pass(self.pass.load(Ordering::Acquire))
    }

    /// Returns whether work needs a lease.
    #[cfg(feature = "entities")]
    pub(crate) fn requires_lease(&self) -> bool {
        self.until.load(Ordering::Acquire) != NO_LEASE_NEEDED
    }

    /// Returns whether work with this pass may be polled now.
    pub(crate) fn is_open(&self, pass: Pass) -> bool {
        // The values are read in the reverse order of their updates, so that a new lead or lease is
        // never combined with an outdated lease or pass.
        let lead = self.clock_lead_ms.load(Ordering::Acquire);
        let until = self.until.load(Ordering::Acquire);
        pass == self.pass()
            && (until == NO_LEASE_NEEDED || self.nanos(now()) < until && !self.has_changed(lead))
    }

    /// Waits until the gate is open for this pass. Cancel safe.
    pub(crate) async fn opened(&self, pass: Pass) {
        loop {
            let extended = self.extended.notified();
            if self.is_open(pass) {
                return;
            }
            extended.await;
        }
    }

    /// Runs `future`, but polls it only while the gate is open for `pass`. The function `pass` is
    /// called before each poll, and returns `None` if the future needs no lease.
    pub(crate) async fn guard<F: Future>(
        &self,
        pass: impl Fn() -> Option<Pass>,
        mut future: Pin<&mut F>,
    ) -> F::Output {
        loop {
            let polling = poll_fn(|cx| match pass().filter(|pass| !self.is_open(*pass)) {
                Some(refused) => Poll::Ready(Err(refused)),
                None => future.as_mut().poll(cx).map(Ok),
            });
            match polling.await {
                Ok(output) => return output,
                // Boxed, so that the rare wait does not enlarge every gated future.
                Err(refused) => Box::pin(self.opened(refused)).await,
            }
        }
    }

    /// Like [`guard`](Self::guard), for a future that always needs the same pass.
    pub(crate) async fn guard_with<F: Future>(&self, pass: Pass, future: F) -> F::Output {
        self.guard(|| Some(pass), pin!(future)).await
    }

    /// Sets the end of the lease. With `None`, work needs no lease.
    pub(crate) fn set_lease(&self, until: Option<Instant>) {
        let until = until.map_or(NO_LEASE_NEEDED, |until| self.nanos(until));
        if self.until.swap(until, Ordering::AcqRel) < until {
            self.extended.notify_waiters();
        }
    }

    /// Invalidates all passes issued so far.
    pub(crate) fn revoke_passes(&self) {
        self.pass.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns whether the machine may have been suspended since the last call. If so, the current
    /// lease ends.
    pub(crate) fn detect_suspend(&self) -> bool {
        if !self.has_changed(self.clock_lead_ms.load(Ordering::Acquire)) {
            return false;
        }
        if self.until.load(Ordering::Acquire) != NO_LEASE_NEEDED {
            self.until.store(0, Ordering::Release);
        }
        self.clock_lead_ms.store((self.read_lead_ms)(), Ordering::Release);
        true
    }

    /// Calls `spawn`, and gives `pass` to a built-in actor that it spawns at the path `local`.
    pub(crate) fn with_reserved<T>(&self, local: &str, pass: Pass, spawn: impl FnOnce() -> T) -> T {
        self.reserved.write().insert(local.into(), pass);
        let spawned = spawn();
        self.reserved.write().remove(local);
        spawned
    }

    /// Returns the pass slot for a new actor at the path `local`.
    pub(crate) fn slot_for(&self, local: &str) -> PassSlot {
        PassSlot(AtomicU64::new(self.reserved.read().get(local).map_or(0, |pass| pass.0)))
    }

    /// Returns whether the wall clock has moved relative to the monotonic clock. A step of the
    /// wall clock looks like a suspend, and merely closes the gate until the next lease.
    fn has_changed(&self, lead_ms: i64) -> bool {
        (self.read_lead_ms)().abs_diff(lead_ms) > CLOCK_RESOLUTION_MS
    }

    fn nanos(&self, time: Instant) -> u64 {
        let nanos = time.saturating_duration_since(self.origin).as_nanos();
        u64::try_from(nanos).unwrap_or(NO_LEASE_NEEDED - 1)
    }
}

impl PassSlot {
    #[inline]
    pub(crate) fn get(&self) -> Option<Pass> {
        Some(self.0.load(Ordering::Relaxed)).filter(|pass| *pass != 0).map(Pass)
    }

    pub(crate) fn set(&self, pass: Pass) {
        self.0.store(pass.0, Ordering::Relaxed);
    }
}

/// Returns the function that reads the wall clock's lead. A simulated run must not depend on the
/// clocks of the real machine.
fn lead_source() -> fn() -> i64 {
    #[cfg(feature = "testkit")]
    if crate::deterministic::run::current().is_some() {
        return || 0;
    }
    wall_clock_lead_ms
}

const NO_LEASE_NEEDED: u64 = u64::MAX;
/// The largest error of a difference between the coarse clocks, which tick at least every 10 ms.
const CLOCK_RESOLUTION_MS: u64 = 22;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn future_is_suspended_from_expiry_until_renewal() {
        let gate = Gate::new();
        gate.set_lease(Some(now() + SECOND));
        let mut work = pin!(gate.guard_with(gate.pass(), sleep(2 * SECOND)));
        assert!(timeout(10 * SECOND, &mut work).await.is_err());
        gate.set_lease(Some(now() + SECOND));
        assert!(timeout(SECOND / 2, work).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn revoked_pass_never_opens_the_gate_again() {
        let gate = Gate::new();
        let pass = gate.pass();
        gate.revoke_passes();
        assert!(!gate.is_open(pass) && gate.is_open(gate.pass()));
    }

    #[cfg(feature = "testkit")]
    #[tokio::test(start_paused = true)]
    async fn only_a_simulated_gate_ignores_the_real_clocks() {
        let real = Gate::new();
        let _run = crate::deterministic::run::begin();
        assert!(real.has_changed(0) && !real.detect_suspend());
        assert!(!Gate::new().has_changed(0));
    }

    #[tokio::test(start_paused = true)]
    async fn suspend_of_the_machine_ends_the_lease() {
        let gate = Gate::new();
        gate.set_lease(Some(now() + SECOND));
        assert!(gate.is_open(gate.pass()) && !gate.detect_suspend());
        // A suspend advances only the wall clock.
        gate.clock_lead_ms.fetch_sub(1_000, Ordering::Relaxed);
        assert!(!gate.is_open(gate.pass()), "closed before the membership task notices");
        assert!(gate.detect_suspend() && !gate.is_open(gate.pass()));
        gate.set_lease(Some(now() + SECOND));
        assert!(gate.is_open(gate.pass()));
    }
}
