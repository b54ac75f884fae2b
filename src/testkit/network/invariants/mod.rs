//! Invariants of a simulated network: conditions that must hold after every step.
//!
//! A step is either a fault or the arrival of a frame, or part of a frame, at a node. Invariants
//! are checked before the node has processed the frame, so the frame's effects become visible at
//! the next step. [`verify`](super::Network::verify) performs a final check. The frames of the
//! failover protocol do not count as steps, because idle members exchange many of them.
//!
//! | Invariant | Condition |
//! |---|---|
//! | [`OneLink`] | After the handshake, a node has a single link to each peer |
//! | [`BoundedQueues`] | Queues stay within the configured limits |
//! | [`Fenced`] | No message is received from a quarantined incarnation |
//! | [`Accounted`] | Every tell has exactly one outcome; not enabled by default, because the check works only without asks |
//! | [`InOrder`] | An actor receives each sender's messages in order and without duplicates; not enabled by default, because the check wraps a mailbox |
//!
//! Write a custom invariant as a closure, or as a type that implements [`Invariant`]:
//!
//! ```
//! use std::time::Duration;
//! use tellwire::testkit::Network;
//! use tellwire::testkit::network::invariants::{Invariant, Look};
//!
//! /// A limit on the number of steps.
//! struct StepLimit(u32);
//!
//! impl Invariant for StepLimit {
//!     fn name(&self) -> &str {
//!         "the test takes at most 100,000 steps"
//!     }
//!
//!     fn check(&mut self, _context: &Look<'_>) -> Result<(), String> {
//!         self.0 += 1;
//!         if self.0 > 100_000 { Err(format!("{} steps", self.0)) } else { Ok(()) }
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = Network::builder(3)
//!     .seed(7)
//!     .seeds([0, 1])
//!     .invariant(StepLimit(0))
//!     .invariant_that("no node sees more than three members", |context| {
//!         let count = context.nodes().map(|(_, node)| node.cluster().members().len()).max();
//!         if count > Some(3) { Err(format!("a node sees {count:?} members")) } else { Ok(()) }
//!     })
//!     .start()
//!     .await?;
//! network.members().all_up(3).await;
//! network.verify()?;
//! # Ok(())
//! # }
//! ```

mod accounted;
mod bounded_queues;
mod fenced;
mod in_order;
mod one_link;

use std::fmt;
use std::time::Duration;

pub use self::accounted::Accounted;
pub use self::bounded_queues::BoundedQueues;
pub use self::fenced::Fenced;
pub use self::in_order::InOrder;
pub use self::one_link::OneLink;
use super::checker::Crashed;
use crate::node::Node;

/// A condition that must hold after every step.
pub trait Invariant: Send {
    /// Returns a short description of the condition, for use in violation reports.
    fn name(&self) -> &str;

    /// Checks the network after a step. Implementations must not block or modify the network.
    ///
    /// # Errors
    /// Returns a description of the violation if the invariant does not hold.
    fn check(&mut self, view: &Look<'_>) -> Result<(), String>;

    /// Checks a quiescent network, in which no messages are in flight. Called by
    /// [`settle`](super::Network::settle).
    ///
    /// # Errors
    /// Returns a description of the violation if the invariant does not hold.
    fn check_end(&mut self, view: &Look<'_>) -> Result<(), String> {
        self.check(view)
    }
}

/// Creates an invariant from a closure.
pub fn that<F>(name: &'static str, check: F) -> impl Invariant + use<F>
where
    F: FnMut(&Look<'_>) -> Result<(), String> + Send,
{
    ClosureInvariant { name, check }
}

struct ClosureInvariant<F> {
    name: &'static str,
    check: F,
}

impl<F: FnMut(&Look<'_>) -> Result<(), String> + Send> Invariant for ClosureInvariant<F> {
    fn name(&self) -> &str {
        self.name
    }

    fn check(&mut self, view: &Look<'_>) -> Result<(), String> {
        (self.check)(view)
    }
}

/// Returns the default invariants, which hold in every network regardless of the workload.
#[must_use]
pub fn standard() -> Vec<Box<dyn Invariant>> {
    vec![Box::new(OneLink::default()), Box::new(BoundedQueues), Box::new(Fenced::default())]
}

/// A view of the network after a step.
#[derive(Debug)]
#[non_exhaustive]
pub struct Look<'a> {
    pub(super) step: Step,
    pub(super) elapsed: Duration,
    pub(super) nodes: &'a [Option<Node>],
    pub(super) crashed: &'a Crashed,
    pub(super) links: Vec<HeldLink>,
}

/// The event that triggered an invariant check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Bytes have reached a node.
    Carried {
        /// The index of the sending node.
        from: usize,
        /// The index of the receiving node.
        to: usize,
    },
    /// A fault has started or ended, a node has started, or the check is the final check.
    Fault,
}

/// A link, from the perspective of a node that holds an end of the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct HeldLink {
    /// The index of the node that holds the link.
    pub node: usize,
    /// The index of the node at the other end.
    pub peer: usize,
    /// The link's ID, as shown in the trace.
    pub link: u64,
    /// The time since the link was created.
    pub age: Duration,
}

impl Look<'_> {
    /// Returns the event that triggered the check.
    #[must_use]
    pub fn step(&self) -> Step {
        self.step
    }

    /// Returns the time since the network started.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Returns the running nodes with their indices.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.nodes.iter().enumerate().filter_map(|(number, node)| Some((number, node.as_ref()?)))
    }

    /// Returns the nodes that the step may have affected: both ends of the link after a transfer,
    /// or all nodes after a fault.
    pub fn touched(&self) -> impl Iterator<Item = (usize, &Node)> {
        let is_touched = |node: usize| match self.step {
            Step::Carried { from, to } => node == from || node == to,
            Step::Fault => true,
        };
        self.nodes().filter(move |(number, _)| is_touched(*number))
    }

    /// Returns the links that nodes hold, oldest first.
    #[must_use]
    pub fn links(&self) -> &[HeldLink] {
        &self.links
    }
}

/// An invariant violation, with its time and the end of the trace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broken {
    /// The network's random seed.
    pub seed: u64,
    /// The time since the network started.
    pub at: Duration,
    /// The name of the invariant.
    pub invariant: String,
    /// The invariant's description of the violation.
    pub why: String,
    /// The last retained lines of the trace.
    pub trace: Vec<String>,
}

impl std::error::Error for Broken {}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "{line}")?;
        }
        let Self { seed, at, invariant, why: reason, .. } = self;
        write!(
            f,
            "seed {seed}, after {:.3} s: invariant \"{invariant}\" does not hold: {reason}",
            at.as_secs_f64()
        )
    }
}
