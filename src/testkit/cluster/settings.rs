//! Settings of a simulated cluster and its nodes.

use std::time::Duration;

use super::Seeds;
use super::network::NetworkSettings;
use crate::membership::downing::{DowningStrategy, KeepMajority};
use crate::membership::profile::Profile;
use crate::membership::settings::ClusterSettings;

/// The settings of a simulated cluster.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SimSettings {
    /// The seed for all random numbers. The same seed reproduces the same run.
    pub seed: u64,
    /// The delay, loss and duplication settings of the network.
    pub network: NetworkSettings,
    /// The representation of PDUs in transit. Defaults to [`Wire::Spelt`].
    pub wire: Wire,
    /// The treatment of PDUs from removed members. Defaults to [`Farewell::Silent`].
    pub farewell: Farewell,
    /// The behavior of a node whose membership has ended other than by leaving. Defaults to
    /// [`AfterEnd::Stop`].
    pub after_end: AfterEnd,
    /// Whether a node that stays out of the cluster still answers PDUs, as after
    /// `cluster().leave()`. Defaults to false.
    ///
    /// Such a node does not count as running, and answers until the test crashes or restarts the
    /// node.
    pub answers_after_end: bool,
    /// The maximum lateness of a timer, chosen randomly for each timer. Defaults to 2 ms.
    pub timer_lag: Duration,
    /// The duration of a leaving node's exit tasks. Defaults to 50 ms.
    pub exit_tasks: Duration,
    /// The maximum number of trace lines retained, or 0 to disable the trace. Defaults to the value
    /// of `TELLWIRE_TRACE`, or 60 if unset.
    pub trace_lines: usize,
}

impl SimSettings {
    /// Returns the default settings with the given seed.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        let [timer_lag, exit_tasks] = [2, 50].map(Duration::from_millis);
        Self {
            seed,
            network: NetworkSettings::default(),
            wire: Wire::Spelt,
            farewell: Farewell::Silent,
            after_end: AfterEnd::Stop,
            answers_after_end: false,
            timer_lag,
            exit_tasks,
            trace_lines: Seeds::trace_lines(),
        }
    }

    /// Sets the network settings.
    #[must_use]
    pub fn with_network(self, network: NetworkSettings) -> Self {
        Self { network, ..self }
    }

    /// Sets the representation of PDUs in transit.
    #[must_use]
    pub fn with_wire(self, wire: Wire) -> Self {
        Self { wire, ..self }
    }

    /// Sets the treatment of PDUs from removed members.
    #[must_use]
    pub fn with_farewell(self, farewell: Farewell) -> Self {
        Self { farewell, ..self }
    }

    /// Sets the behavior of a node whose membership has ended.
    #[must_use]
    pub fn with_after_end(self, after_end: AfterEnd) -> Self {
        Self { after_end, ..self }
    }

    /// Sets whether a node that stays out of the cluster still answers PDUs.
    #[must_use]
    pub fn with_answers_after_end(self, answers_after_end: bool) -> Self {
        Self { answers_after_end, ..self }
    }

    /// Sets the maximum number of trace lines retained.
    #[must_use]
    pub fn with_trace_lines(self, trace_lines: usize) -> Self {
        Self { trace_lines, ..self }
    }
}

/// The representation of a PDU in transit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    /// The PDU is passed as a value, and no bytes are counted.
    Passed,
    /// The PDU is encoded to count the bytes, but passed as a value.
    Counted,
    /// The PDU is encoded and decoded, as between real nodes.
    Spelt,
}

/// A node's response to a PDU from a removed member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Farewell {
    /// The membership state machine rejects the PDU without notifying the sender.
    Silent,
    /// The node quarantines the removed incarnation: the node refuses all PDUs from the
    /// incarnation, and notifies the sender.
    Quarantine,
}

/// The behavior of a node whose membership has ended other than by leaving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterEnd {
    /// The node stops.
    Stop,
    /// The node rejoins as a new incarnation, as real nodes do by default.
    BeginAnew,
}

/// The startup settings of a simulated node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Start {
    /// The roles and other properties that the node publishes.
    pub profile: Profile,
    /// The node's membership settings.
    pub settings: ClusterSettings,
    /// The downing strategy for unreachable members.
    pub strategy: Box<dyn DowningStrategy>,
    /// The node's wall-clock time at the start of the run, measured since 1970. Used to timestamp
    /// the tombstones of removed members.
    pub wall_clock: Duration,
}

impl Default for Start {
    /// Returns the default settings, with [`KeepMajority`] and the same wall clock for every node.
    fn default() -> Self {
        Self {
            profile: Profile::default(),
            settings: ClusterSettings::default(),
            strategy: Box::new(KeepMajority::new()),
            wall_clock: WALL_CLOCK,
        }
    }
}

impl Start {
    /// Sets the node's profile.
    #[must_use]
    pub fn with_profile(self, profile: Profile) -> Self {
        Self { profile, ..self }
    }

    /// Sets the membership settings.
    #[must_use]
    pub fn with_settings(self, settings: ClusterSettings) -> Self {
        Self { settings, ..self }
    }

    /// Sets the downing strategy.
    #[must_use]
    pub fn with_strategy(self, strategy: impl DowningStrategy + 'static) -> Self {
        Self { strategy: Box::new(strategy), ..self }
    }

    /// Sets the wall-clock time at the start of the run.
    #[must_use]
    pub fn with_wall_clock(self, wall_clock: Duration) -> Self {
        Self { wall_clock, ..self }
    }
}

/// An arbitrary date in 2023.
const WALL_CLOCK: Duration = Duration::from_secs(1_700_000_000);
