//! The settings of a simulated cluster and of its nodes.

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
    /// The seed of all random numbers: with the same one everything happens again.
    pub seed: u64,
    /// The delays and losses of the network.
    pub network: NetworkSettings,
    /// How PDUs travel. Default [`Wire::Spelt`].
    pub wire: Wire,
    /// How nodes treat removed members. Default [`Farewell::Silent`].
    pub farewell: Farewell,
    /// What a node does whose membership has ended, other than by leaving. Default
    /// [`AfterEnd::Stop`].
    pub after_end: AfterEnd,
    /// Whether a node that stays out of the cluster still answers, as after `cluster().leave()`,
    /// until it is crashed or started again. It does not count as running. Default false.
    pub answers_after_end: bool,
    /// The most time that a timer is late, drawn anew for each. Default 2 ms.
    pub timer_lag: Duration,
    /// The time that the exit tasks of a leaving node take. Default 50 ms.
    pub exit_tasks: Duration,
    /// The most lines of the trace that are kept. Default the number in `TELLWIRE_TRACE`, or 60;
    /// with 0 there is no trace.
    pub trace_lines: usize,
}

impl SimSettings {
    /// Returns the defaults with this seed.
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

    /// Returns the settings with this network.
    #[must_use]
    pub fn with_network(self, network: NetworkSettings) -> Self {
        Self { network, ..self }
    }

    /// Returns the settings with PDUs travelling this way.
    #[must_use]
    pub fn with_wire(self, wire: Wire) -> Self {
        Self { wire, ..self }
    }

    /// Returns the settings with this treatment of removed members.
    #[must_use]
    pub fn with_farewell(self, farewell: Farewell) -> Self {
        Self { farewell, ..self }
    }

    /// Returns the settings with nodes that do this when their membership has ended.
    #[must_use]
    pub fn with_after_end(self, after_end: AfterEnd) -> Self {
        Self { after_end, ..self }
    }

    /// Returns the settings with nodes that still answer when they are out of the cluster, or not.
    #[must_use]
    pub fn with_answers_after_end(self, answers_after_end: bool) -> Self {
        Self { answers_after_end, ..self }
    }

    /// Returns the settings with up to so many lines of trace.
    #[must_use]
    pub fn with_trace_lines(self, trace_lines: usize) -> Self {
        Self { trace_lines, ..self }
    }
}

/// How a PDU travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    /// It is passed on as a value; no bytes are counted.
    Passed,
    /// It is encoded to count its bytes, and passed on as a value.
    Counted,
    /// It is encoded and decoded again, as between real nodes.
    Spelt,
}

/// What a node does when a member that it has removed sends to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Farewell {
    /// Its membership refuses the PDU, and the sender is not told.
    Silent,
    /// It quarantines the incarnation: it takes nothing from it, and tells it so.
    Quarantine,
}

/// What a node does when its membership has ended, other than by leaving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterEnd {
    /// It stops.
    Stop,
    /// It begins anew, as real nodes do by default.
    BeginAnew,
}

/// The settings of one node.
#[derive(Debug)]
#[non_exhaustive]
pub struct Start {
    /// The roles and other properties that the node publishes.
    pub profile: Profile,
    /// The settings of its membership.
    pub settings: ClusterSettings,
    /// The strategy that decides which unreachable members are gone.
    pub strategy: Box<dyn DowningStrategy>,
    /// The time since 1970 on its wall clock when the run begins; it dates the records of removed
    /// members.
    pub wall_clock: Duration,
}

impl Default for Start {
    /// Returns default settings, [`KeepMajority`], and the same wall clock for every node.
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
    /// Returns the same with this profile.
    #[must_use]
    pub fn with_profile(self, profile: Profile) -> Self {
        Self { profile, ..self }
    }

    /// Returns the same with these settings.
    #[must_use]
    pub fn with_settings(self, settings: ClusterSettings) -> Self {
        Self { settings, ..self }
    }

    /// Returns the same with this strategy.
    #[must_use]
    pub fn with_strategy(self, strategy: impl DowningStrategy + 'static) -> Self {
        Self { strategy: Box::new(strategy), ..self }
    }

    /// Returns the same with this wall clock.
    #[must_use]
    pub fn with_wall_clock(self, wall_clock: Duration) -> Self {
        Self { wall_clock, ..self }
    }
}

/// Some day of 2023.
const WALL_CLOCK: Duration = Duration::from_secs(1_700_000_000);
