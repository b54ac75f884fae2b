//! Why a run of a simulated cluster failed, when, and how to repeat it.

use std::fmt;
use std::time::Duration;

/// The end of a run in which an invariant was broken, or something expected did not happen.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The virtual time since the run began.
    pub at: Duration,
    /// What went wrong.
    pub fault: Fault,
    /// The last lines of the trace.
    pub trace: Vec<String>,
}

/// What went wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// An invariant does not hold after a step of a node.
    Broken {
        /// The name of the invariant.
        invariant: &'static str,
        /// The node that took the step.
        node: u16,
        /// What the invariant found.
        why: String,
    },
    /// Something expected did not happen in time.
    Missed {
        /// What was expected.
        what: String,
        /// The time it had.
        within: Duration,
        /// The state of the nodes instead.
        standing: String,
    },
    /// A node takes step after step while no time passes, or its timer stays due.
    Spinning {
        /// The node.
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
            Self::Broken { invariant, node, why } => {
                write!(f, "{invariant} does not hold after a step of node {node}: {why}")
            }
            Self::Missed { what, within, standing } => {
                write!(f, "not within {within:?}: {what}; instead:\n{standing}")
            }
            Self::Spinning { node } => write!(f, "node {node} takes steps without end"),
        }
    }
}
