//! The part of the suite that uses idempotent asks, refusals, requests and tasks.
//!
//! Each run of an operation's handler gets a unique [`Turn`], which appears in the state, the reply
//! and the effects. The checks can thus tell the committed run from a run that was rolled back.
//!
//! Each attempt of a task must receive the token in its `TaskId`. After the faults have ended, a
//! repeat must resolve each `Unknown`.

pub(super) mod application;
pub(super) mod properties;
pub(super) mod workload;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tellwire::entity::AskOnceError;
use tellwire::membership::ClusterId;
use tokio::sync::mpsc;

use self::application::{Operation, Reply};

/// What the callers and the handlers have seen. It is part of the ledger.
#[derive(Default, Clone)]
pub(super) struct History {
    /// The ID of the operation of each turn.
    turns: Vec<u64>,
    calls: Vec<Call>,
    /// The number of calls that were refused because of their fingerprints.
    mismatches: usize,
    /// The tokens that the attempts of each task have received.
    tokens: BTreeMap<Turn, BTreeSet<u128>>,
    /// The tasks whose outcome has reached a handler, and the cluster of that handler.
    ended: BTreeMap<Turn, Option<ClusterId>>,
    /// The channel that makes each host call `ask_once`.
    callers: BTreeMap<usize, mpsc::Sender<Operation>>,
}

/// Identifies one run of an operation's handler, and the request or task that the run has staged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Turn(usize);

/// One call of `ask_once`.
#[derive(Debug, Clone)]
struct Call {
    operation: Operation,
    /// `None` for the client.
    host: Option<usize>,
    /// `None` while the call runs, or if its host has stopped.
    result: Option<Result<Reply, AskOnceError>>,
}

impl Call {
    fn reply(&self) -> Option<&Reply> {
        self.result.as_ref()?.as_ref().ok()
    }

    fn may_have_committed(&self) -> bool {
        !matches!(self.result, Some(Err(AskOnceError::Failed(_) | AskOnceError::NotHandled(_))))
    }
}

const WALLETS: usize = 3;
