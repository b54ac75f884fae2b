//! Leases: who of several may do something, kept where all of them can ask.
//!
//! ```text
//! take ─▶ Yours ── renewed every 5 s ──▶ … ── no renewal for 10 s, or others have it ─▶ lost
//!   └──▶ Others ─▶ asked again each second
//! ```
//! A lease is for what membership alone cannot know: which half of a cluster goes on, or whether
//! another cluster runs the same. When its engine is away for long, all that depends on one stops.
//!
//! Floor 3.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep_until, timeout_at};

/// Who of several may do something, kept where all of them can ask.
///
/// ```
/// use std::time::Duration;
/// use tellwire::lease::{Lease, LeaseError, Taken};
///
/// async fn is_mine(lease: &dyn Lease) -> Result<bool, LeaseError> {
///     let taken = lease.take("backups", "web-1", Duration::from_secs(15)).await?;
///     Ok(matches!(taken, Taken::Yours { .. }))
/// }
/// ```
#[async_trait]
pub trait Lease: fmt::Debug + Send + Sync + 'static {
    /// Takes a lease that nobody has, or whose time is over, or extends one of this holder.
    ///
    /// # Errors
    /// [`LeaseError`]: it may be taken all the same.
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError>;

    /// Gives it back, if this holder has it.
    ///
    /// # Errors
    /// [`LeaseError`]: it may be given back all the same, and else is when its time is over.
    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError>;

    /// Returns what tells this engine from others, by whichever way it is reached. Nodes whose
    /// engines differ do not become members of one cluster; without an id nobody checks that.
    fn id(&self) -> Option<String> {
        None
    }
}

/// Who has a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Taken {
    /// Who has asked.
    Yours {
        /// Higher than that of all holders before: a fencing token.
        number: u64,
    },
    /// Somebody else.
    Others {
        /// Who.
        holder: String,
    },
}

/// Why nobody knows who has a lease: its engine does not answer, or refuses to.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct LeaseError {
    why: String,
}

impl LeaseError {
    /// Makes one from what the engine says, or what keeps it from that. Never put a password there.
    pub fn new(why: impl Into<String>) -> Self {
        Self { why: why.into() }
    }

    pub(crate) fn late(time: Duration) -> Self {
        Self::new(format!("no answer within {time:.0?}"))
    }
}

impl fmt::Debug for LeaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeaseError({self})")
    }
}

/// The lease that the services of a node ask.
pub(crate) struct OfNode(pub(crate) Arc<dyn Lease>);

/// One who has a lease, or wants to have it. Its name is a new one for each, so that who has lost a
/// lease cannot extend that of the next one.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    lease: Arc<dyn Lease>,
    name: Arc<str>,
    holder: Arc<str>,
}

/// A lease that somebody has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) number: u64,
    /// When it was asked for last.
    since: Instant,
}

impl Holder {
    /// `who` says for people who it is.
    pub(crate) fn new(lease: Arc<dyn Lease>, name: impl Into<Arc<str>>, who: &str) -> Self {
        let holder = format!("{who}#{:016x}", fastrand::u64(..)).into();
        Self { lease, name: name.into(), holder }
    }

    /// Creates a holder that several nodes share by using the same name.
    pub(crate) fn shared(lease: &Arc<dyn Lease>, name: &str, holder: &str) -> Self {
        Self { lease: Arc::clone(lease), name: name.into(), holder: holder.into() }
    }

    /// Acquires or renews the lease for `time`, with the usual timeout.
    pub(crate) async fn take(&self, time: Duration) -> Result<Taken, LeaseError> {
        self.take_until(time, Instant::now() + TO_ANSWER).await
    }

    async fn take_until(&self, time: Duration, deadline: Instant) -> Result<Taken, LeaseError> {
        let late = Err(LeaseError::late(deadline - Instant::now()));
        timeout_at(deadline, self.lease.take(&self.name, &self.holder, time)).await.unwrap_or(late)
    }

    /// Asks once; returns none if somebody else has it.
    pub(crate) async fn ask(&self) -> Result<Option<Held>, LeaseError> {
        self.ask_until(Instant::now() + TO_ANSWER).await
    }

    /// The same for a first time, which may include a connection to the engine.
    pub(crate) async fn ask_first(&self) -> Result<Option<Held>, LeaseError> {
        self.ask_until(Instant::now() + 5 * TO_ANSWER).await
    }

    async fn ask_until(&self, until: Instant) -> Result<Option<Held>, LeaseError> {
        // From before the request is sent, so it is over here before it is there.
        let since = Instant::now();
        Ok(match self.take_until(FOR, until).await? {
            Taken::Yours { number } => Some(Held { number, since }),
            Taken::Others { .. } => None,
        })
    }

    /// Waits until it has the lease. Others and errors are told to `note`, each time.
    #[cfg(feature = "store")]
    pub(crate) async fn wait(&self, mut note: impl FnMut(Option<LeaseError>)) -> Held {
        loop {
            let next = Instant::now() + ASK_EVERY;
            match self.ask().await {
                Ok(Some(held)) => return held,
                Ok(None) => note(None),
                Err(error) => note(Some(error)),
            }
            sleep_until(next).await;
        }
    }

    /// Renews a lease until it is lost: another one has it, or it could not be renewed in time.
    pub(crate) fn lost(&self, mut held: Held) -> impl Future<Output = ()> + Send + 'static {
        let holder = self.clone();
        async move {
            let mut next = held.since + RENEW_EVERY;
            loop {
                sleep_until(next).await;
                let end = held.since + STOP_AFTER;
                next = Instant::now() + TO_ANSWER;
                match holder.ask_until(next.min(end)).await {
                    Ok(Some(renewed)) if renewed.number == held.number => {
                        (held, next) = (renewed, renewed.since + RENEW_EVERY);
                    }
                    Ok(_) => return,
                    Err(_) if Instant::now() >= end => return,
                    Err(_) => next = next.min(end),
                }
            }
        }
    }

    /// Lets the next one have it at once. If the engine does not answer, its time ends it.
    pub(crate) async fn give_back(&self) -> Result<(), LeaseError> {
        let given = self.lease.give_back(&self.name, &self.holder);
        timeout_at(Instant::now() + TO_ANSWER, given)
            .await
            .unwrap_or_else(|_| Err(LeaseError::late(TO_ANSWER)))
    }
}

/// How long a lease is taken for.
pub(crate) const FOR: Duration = Duration::from_secs(15);
pub(crate) const RENEW_EVERY: Duration = Duration::from_secs(5);
/// What depends on a lease stops when it was not renewed for so long: that leaves it 5 s.
const STOP_AFTER: Duration = Duration::from_secs(10);
/// The time between two tries to have one that others have.
pub(crate) const ASK_EVERY: Duration = Duration::from_secs(1);
/// How long a try may take, and until when the next one begins.
const TO_ANSWER: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;

    use super::*;

    /// Answers what it was told, and then not at all.
    #[derive(Debug)]
    struct Script(Mutex<VecDeque<Result<Taken, LeaseError>>>);

    #[async_trait]
    impl Lease for Script {
        async fn take(&self, _: &str, _: &str, _: Duration) -> Result<Taken, LeaseError> {
            let next = self.0.lock().pop_front();
            match next {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        }

        async fn give_back(&self, _: &str, _: &str) -> Result<(), LeaseError> {
            Ok(())
        }
    }

    /// Returns how long a lease is held that is answered so.
    async fn held_for(answers: impl IntoIterator<Item = Result<Taken, LeaseError>>) -> Duration {
        let lease = Arc::new(Script(Mutex::new(answers.into_iter().collect())));
        let holder = Holder::new(lease, "name", "somebody");
        let held = holder.wait(|_| {}).await;
        let since = held.since;
        holder.lost(held).await;
        since.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_lost_ten_seconds_after_its_last_renewal_or_when_another_one_has_it() {
        let yours = || Ok(Taken::Yours { number: 7 });
        let others = || Ok(Taken::Others { holder: "other".to_owned() });
        let error = || Err(LeaseError::new("away"));
        let seconds = Duration::from_secs;
        assert_eq!(held_for([yours()]).await, seconds(10), "nobody answers any more");
        assert_eq!(held_for([others(), error(), yours(), yours(), yours()]).await, seconds(20));
        assert_eq!(held_for([yours(), error(), yours()]).await, seconds(17), "one failure is none");
        assert_eq!(held_for([yours(), others()]).await, seconds(5));
        assert_eq!(held_for([yours(), Ok(Taken::Yours { number: 8 })]).await, seconds(5));
    }
}
