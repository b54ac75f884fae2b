//! Failure reports of simulation runs: the cause, the time and the seed for reproduction.

use std::fmt;
use std::time::Duration;

/// A failed simulation run, caused for example by a violated invariant or an unmet expectation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The virtual time since the start of the run.
    pub at: Duration,
    /// The cause of the failure.
    pub fault: Fault,
    /// The last lines of the trace.
    pub trace: Vec<String>,
}

/// The cause of a failed simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// An invariant was violated after a node's step.
    Broken {
        /// The name of the invariant.
        invariant: &'static str,
        /// The node that took the step.
        node: u16,
        /// The invariant's description of the violation.
        why: String,
    },
    /// An expected condition was not met in time.
    Missed {
        /// The description of the expected condition.
        what: String,
        /// The timeout.
        within: Duration,
        /// The actual state of the nodes.
        standing: String,
    },
    /// A node is in a busy loop: the node keeps taking steps while no time passes, or its timer
    /// stays expired.
    Spinning {
        /// The number of the node.
        node: u16,
    },
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {}, after {:.3} s: {}", self.seed, self.at.as_secs_f64(), self.fault)?;
        write!(f, "replay")
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken { invariant, node, why: reason } => {
                write!(
                    f,
                    "invariant \"{invariant}\" was violated after a step of node {node}: {reason}"
                )
            }
            Self::Missed { what: condition, within, standing: state } => {
                write!(
                    f,
                    "condition not met within {within:?}: {condition}; actual state:\n{state}"
                )
            }
            Self::Spinning { node } => write!(f, "node {node} is in a busy loop"),
        }
    }
}
