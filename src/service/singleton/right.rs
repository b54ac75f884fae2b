//! The right to run a singleton that is [leased](super::SingletonBuilder::leased): the lease of one
//! node, beside the answers of the members.

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::lease::{Held, Holder, Lease, LeaseError};
use crate::node::core::Core;

/// What a node has of the lease of a singleton.
pub(super) struct Right {
    core: Arc<Core>,
    lease: Arc<dyn Lease>,
    name: String,
    /// A new one for each run, whose number is higher then.
    holder: Holder,
    phase: Phase,
}

enum Phase {
    Idle,
    /// Others are to try, as this node could not ask: until it reaches the engine again.
    Resting(Pin<Box<dyn Future<Output = Result<(), LeaseError>> + Send>>),
    Asking(Pin<Box<dyn Future<Output = Result<Option<Held>, LeaseError>> + Send>>),
    /// It is renewed until the guard is dropped.
    Held {
        lost: CancellationToken,
        _renewed: DropGuard,
    },
}

/// What has become of the lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum News {
    /// This node has it, with a number for the run.
    Taken { number: u64 },
    /// Another one has it, or nobody knows who.
    Refused { why: String },
    /// It still cannot be asked for, maybe for another reason.
    Away { why: String },
    /// It can be asked for again.
    Back,
    /// It was not renewed in time, or another one has it.
    Lost,
}

impl Right {
    pub(super) fn new(core: &Arc<Core>, lease: Arc<dyn Lease>, singleton: &str) -> Self {
        let name = format!("run/{}/{singleton}", core.address().system());
        let holder = Holder::new(Arc::clone(&lease), &*name, &core.address().to_string());
        let (core, phase) = (Arc::clone(core), Phase::Idle);
        Self { core, lease, name, holder, phase }
    }

    /// Asks for it once.
    pub(super) fn ask(&mut self) {
        let holder = self.holder.clone();
        self.phase = Phase::Asking(Box::pin(async move { holder.ask().await }));
    }

    /// Waits for the next news of a lease, if there is one. Cancel safe.
    pub(super) async fn news(right: &mut Option<Self>) -> News {
        match right {
            Some(right) => right.next().await,
            None => pending().await,
        }
    }

    /// Waits for the next news; for ever while it is neither asked for nor had. Cancel safe.
    async fn next(&mut self) -> News {
        let asked = match &mut self.phase {
            Phase::Idle => pending().await,
            Phase::Resting(over) => {
                if let Err(error) = over.await {
                    self.rest(RETRY_DELAY);
                    return News::Away { why: unasked(&error) };
                }
                self.phase = Phase::Idle;
                return News::Back;
            }
            Phase::Asking(answer) => answer.await,
            Phase::Held { lost, .. } => {
                lost.cancelled().await;
                self.rest(REST);
                return News::Lost;
            }
        };
        match asked {
            Ok(Some(held)) => {
                self.phase = self.hold(held);
                News::Taken { number: held.number }
            }
            Ok(None) => {
                self.phase = Phase::Idle;
                News::Refused { why: REFUSED.to_owned() }
            }
            Err(error) => {
                self.rest(REST);
                News::Refused { why: unasked(&error) }
            }
        }
    }

    /// Has it renewed, whatever the singleton does meanwhile.
    fn hold(&self, held: Held) -> Phase {
        let (lost, end) = (CancellationToken::new(), CancellationToken::new());
        let (ending, ended, over) = (end.clone(), lost.clone(), self.holder.lost(held));
        self.core.tasks.spawn(async move {
            tokio::select! {
                () = ending.cancelled() => {}
                () = over => ended.cancel(),
            }
        });
        Phase::Held { lost, _renewed: end.drop_guard() }
    }

    /// Returns whether others may have it, though the run has not ended yet.
    pub(super) fn is_lost(&self) -> bool {
        matches!(&self.phase, Phase::Held { lost, .. } if lost.is_cancelled())
    }

    fn rest(&mut self, time: Duration) {
        let holder = self.holder.clone();
        self.phase = Phase::Resting(Box::pin(async move {
            sleep(time).await;
            // Else it would take the singleton from who runs it, only to find that it cannot.
            holder.give_back().await
        }));
    }

    /// Returns whether others are to try.
    pub(super) fn rests(&self) -> bool {
        matches!(self.phase, Phase::Resting(_))
    }

    /// Gives it back after a run; the next one needs it anew.
    pub(super) fn end_run(&mut self) {
        let next =
            Holder::new(Arc::clone(&self.lease), &*self.name, &self.core.address().to_string());
        let holder = std::mem::replace(&mut self.holder, next);
        if !matches!(self.phase, Phase::Idle | Phase::Resting(_)) {
            self.phase = Phase::Idle;
            let last_write = self.core.tasks.last_writes.token();
            self.core.tasks.spawn(async move {
                drop(holder.give_back().await);
                drop(last_write);
            });
        }
    }
}

fn unasked(error: &LeaseError) -> String {
    format!("its lease cannot be asked for: {error}")
}

const REFUSED: &str = "the lease of its last run is not over yet, or another cluster has it, or \
    the database was started within the last 15 s";
/// The minimum time for which a node leaves the singleton to others after a lease failure.
const REST: Duration = Duration::from_secs(10);
/// The delay between attempts to reach the lease provider again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
