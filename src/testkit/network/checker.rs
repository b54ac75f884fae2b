//! Invariant checker: evaluates a network's invariants after every step.

use std::sync::{OnceLock, Weak};

use parking_lot::Mutex;

use super::NetworkState;
use super::conditions::Direction;
use super::invariants::{Broken, Invariant, Look, Step};
use crate::node::Stats;

/// A network's invariants and the first recorded violation.
pub(super) struct Checker {
    seed: u64,
    invariants: Mutex<Vec<Box<dyn Invariant>>>,
    is_disabled: bool,
    network: OnceLock<Weak<NetworkState>>,
    violation: Mutex<ViolationState>,
}

#[derive(Debug, Default)]
struct ViolationState {
    first: Option<Broken>,
    /// Whether `verify` has returned the violation to the test.
    is_reported: bool,
}

/// The count and statistics of crashed nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Crashed {
    pub(crate) count: usize,
    pub(crate) stats: Vec<Stats>,
}

impl Checker {
    pub(super) fn new(seed: u64, invariants: Vec<Box<dyn Invariant>>) -> Self {
        let is_disabled = invariants.is_empty();
        let network = OnceLock::new();
        let violation = Mutex::default();
        Self { seed, invariants: Mutex::new(invariants), is_disabled, network, violation }
    }

    /// Sets the network to check.
    pub(super) fn attach(&self, network: Weak<NetworkState>) {
        // The network is set only once.
        self.network.set(network).ok();
    }

    /// Checks the invariants after bytes have reached a node.
    pub(super) fn after_transfer(&self, direction: Direction) {
        self.step(Step::Carried { from: direction.from, to: direction.to });
    }

    /// Checks the invariants after a step. Does nothing if a check is already running on any
    /// thread.
    pub(super) fn step(&self, step: Step) {
        let should_skip = self.is_disabled || self.violation.lock().first.is_some();
        if let (false, Some(mut invariants)) = (should_skip, self.invariants.try_lock()) {
            self.check(&mut invariants, step);
        }
    }

    /// Waits for any running check, checks the invariants again, and returns the first recorded
    /// violation.
    pub(super) fn verify(&self) -> Result<(), Broken> {
        self.check(&mut self.invariants.lock(), Step::Fault);
        let mut violation = self.violation.lock();
        violation.is_reported = violation.first.is_some();
        violation.first.clone().map_or(Ok(()), Err)
    }

    /// Checks the invariants that apply to a quiescent network. A violation is not recorded,
    /// because the network may still settle.
    pub(super) fn check_end(&self) -> Result<(), Broken> {
        let end = |invariant: &mut dyn Invariant, view: &Look<'_>| invariant.check_end(view);
        self.evaluate(&mut self.invariants.lock(), Step::Fault, end).map_or(Ok(()), Err)
    }

    /// Returns the first violation, unless `verify` has already returned the violation to the test.
    pub(super) fn unreported(&self) -> Option<Broken> {
        let violation = self.violation.lock();
        violation.first.clone().filter(|_| !violation.is_reported)
    }

    /// Checks the invariants and records the first violation.
    fn check(&self, invariants: &mut [Box<dyn Invariant>], step: Step) {
        let check = |invariant: &mut dyn Invariant, view: &Look<'_>| invariant.check(view);
        if let Some(broken) = self.evaluate(invariants, step, check) {
            self.violation.lock().first.get_or_insert(broken);
        }
    }

    fn evaluate(
        &self,
        invariants: &mut [Box<dyn Invariant>],
        step: Step,
        check: impl Fn(&mut dyn Invariant, &Look<'_>) -> Result<(), String>,
    ) -> Option<Broken> {
        let network = self.network.get().and_then(Weak::upgrade)?;
        let nodes = network.nodes.lock().clone();
        let crashed = network.crashed.lock().clone();
        let trace = &network.fabric.trace;
        let elapsed = trace.elapsed();
        let links = network.fabric.held_links();
        let view = Look { step, elapsed, nodes: &nodes, crashed: &crashed, links };
        invariants.iter_mut().find_map(|invariant| {
            let reason = check(invariant.as_mut(), &view).err()?;
            let invariant = invariant.name().to_owned();
            let trace = trace.tail(TRACE_TAIL_LINES);
            Some(Broken { seed: self.seed, at: elapsed, invariant, why: reason, trace })
        })
    }
}

impl std::fmt::Debug for Checker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checker").field("violation", &self.violation).finish_non_exhaustive()
    }
}

/// The number of trace lines included in a violation report.
const TRACE_TAIL_LINES: usize = 40;
