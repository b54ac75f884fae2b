//! Leases: distributed locks with an expiry time, held in a backend that all nodes can reach.
//!
//! ```text
//! take ─▶ Yours ─▶ renewed every 5 s ── no renewal for 10 s, or another holder ─▶ lost
//!   └───▶ Others ─▶ retried every second
//! ```
//!
//! A lease decides what membership alone cannot: which half of an evenly split cluster
//! survives, and whether another cluster is running the same work. During a long outage of the
//! backend, all work that depends on a lease stops.
//!
//! Layer 3.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::deterministic::random_u64;

/// A backend for leases: named locks with an expiry time, held in a store that all nodes can reach.
///
/// A lease has at most one holder at a time, and expires unless the holder renews it by calling
/// [`take`](Self::take) again. Pass a backend to [`NodeBuilder::lease`](crate::NodeBuilder::lease)
/// to resolve even cluster splits and to run
/// [leased](crate::service::singleton::SingletonBuilder::leased) singletons. `Store::leases`
/// provides a backend for PostgreSQL, and `kubernetes::Api::leases` for Kubernetes.
///
/// An implementation must check and grant a lease atomically, and must keep the fencing token
/// unchanged when a holder renews its lease.
///
/// An implementation needs the attribute [`#[tellwire::async_trait]`](macro@crate::async_trait).
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tellwire::lease::{Lease, LeaseError, Taken};
///
/// async fn try_acquire(lease: &dyn Lease) -> Result<bool, LeaseError> {
///     let taken = lease.take("backups", "web-1", Duration::from_secs(15)).await?;
///     Ok(matches!(taken, Taken::Yours { .. }))
/// }
/// ```
///
/// # Failure behavior
///
/// After an error, the holder of the lease is unknown. A node acquires the lease of a singleton for
/// 15 s and renews it every 5 s. The node treats that lease as lost after 10 s without a successful
/// renewal, or as soon as a renewal reports another holder or another fencing token.
///
/// # Cancel safety
///
/// The node may drop the future of a call, for example after a timeout. An implementation must
/// remain usable afterwards. As after an error, a cancelled request may or may not have taken
/// effect.
#[async_trait]
pub trait Lease: fmt::Debug + Send + Sync + 'static {
    /// Acquires the lease `name` for `holder`, for the duration `time`.
    ///
    /// A free or expired lease is granted, and a lease that `holder` already holds is extended.
    ///
    /// # Errors
    /// Returns `LeaseError` if the backend fails or does not answer. The lease may have been
    /// acquired nevertheless.
    #[doc(alias = "acquire")]
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError>;

    /// Releases the lease `name`, if `holder` holds the lease.
    ///
    /// # Errors
    /// Returns `LeaseError` if the backend fails or does not answer. The lease may have been
    /// released nevertheless, and otherwise ends at its expiry.
    #[doc(alias = "release")]
    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError>;

    /// Returns an identifier of the backend, which must not depend on how the backend is reached.
    ///
    /// Nodes with different identifiers cannot be members of the same cluster. The default is
    /// `None`, which skips this check.
    fn id(&self) -> Option<String> {
        None
    }

    /// Returns an identifier that is stored in the backend, for a backend whose [`id`](Self::id)
    /// can be the same for separate instances. A node calls this method when it starts.
    ///
    /// The identifier has up to 64 bytes of `[A-Za-z0-9._+-]`. Nodes with different identifiers
    /// cannot be members of the same cluster. The default is `None`, which skips this check.
    ///
    /// # Errors
    /// Returns `LeaseError` if the backend fails or does not answer.
    async fn instance_id(&self) -> Result<Option<String>, LeaseError> {
        Ok(None)
    }
}

/// The result of an attempt to acquire a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Taken {
    /// The caller holds the lease.
    Yours {
        /// A fencing token, higher than the tokens of all previous holders.
        number: u64,
    },
    /// Another holder has the lease.
    Others {
        /// The name of the current holder.
        holder: String,
    },
}

/// The error returned when a lease backend does not answer or refuses a request. The holder of the
/// lease is then unknown.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct LeaseError {
    reason: String,
    kind: ErrorKind,
}

/// What a [`LeaseError`] means for a starting node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "kubernetes"), allow(dead_code))]
pub(crate) enum ErrorKind {
    /// The backend may recover soon, so the node retries.
    Transient,
    /// The backend rejects the request until an operator changes its configuration.
    Rejected,
    /// The backend has not classified the error.
    Unknown,
}

impl LeaseError {
    /// Creates an error from the backend's message, or from the reason why the backend is
    /// unreachable. The message must never contain a password.
    pub fn new(reason: impl Into<String>) -> Self {
        Self::with_kind(ErrorKind::Unknown, reason)
    }

    pub(crate) fn with_kind(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), kind }
    }

    pub(crate) fn timed_out(timeout: Duration) -> Self {
        Self::new(format!("no answer within {timeout:.0?}"))
    }
}

impl fmt::Debug for LeaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeaseError({self})")
    }
}

/// The lease backend that a node's services use.
pub(crate) struct NodeLease(pub(crate) Arc<dyn Lease>);

/// Checks that a backend is reachable and permits this node's requests, and returns the identifier
/// of its instance. Retries transient errors.
pub(crate) async fn check_backend(
    lease: &dyn Lease,
    system: &str,
) -> Result<Option<String>, LeaseError> {
    let name = trial_name(system);
    let retry_until = Instant::now() + START_RETRY_TIME;
    loop {
        let check = async {
            acquire_and_release(lease, &name).await?;
            let id = timeout(CONNECT_TIMEOUT, lease.instance_id()).await;
            id.unwrap_or(Err(LeaseError::timed_out(CONNECT_TIMEOUT)))
        };
        match check.await {
            Err(error) if error.kind == ErrorKind::Transient && Instant::now() < retry_until => {
                tracing::info!(%error, "lease backend is unavailable; retrying before the start");
                sleep(RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Returns the name of the lease that nodes take only to test the backend.
fn trial_name(system: &str) -> String {
    format!("start/{system}")
}

async fn acquire_and_release(lease: &dyn Lease, name: &str) -> Result<(), LeaseError> {
    // All nodes use the same holder. With another holder's lease in place, the backend would only
    // be read, and a missing permission to write would go unnoticed.
    let acquired = timeout(CONNECT_TIMEOUT, lease.take(name, TRIAL_HOLDER, TTL)).await;
    acquired.unwrap_or(Err(LeaseError::timed_out(CONNECT_TIMEOUT)))?;
    match timeout(CONNECT_TIMEOUT, lease.give_back(name, TRIAL_HOLDER)).await {
        Ok(Err(error)) if error.kind == ErrorKind::Rejected => Err(error),
        // A release may fail, because the lease then expires.
        _ => Ok(()),
    }
}

/// A holder of a lease, or a candidate. Each holder gets a unique name, so that a former holder
/// cannot extend its successor's lease.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    lease: Arc<dyn Lease>,
    name: Arc<str>,
    holder: Arc<str>,
}

/// An acquired lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) token: u64,
    /// The time at which the latest successful request was sent.
    requested_at: Instant,
}

impl Holder {
    /// Creates a holder with a unique name. `label` is the human-readable part of the name.
    pub(crate) fn new(lease: Arc<dyn Lease>, name: impl Into<Arc<str>>, label: &str) -> Self {
        let holder = format!("{label}#{:016x}", random_u64()).into();
        Self { lease, name: name.into(), holder }
    }

    /// Creates a holder that several nodes share by using the same name.
    pub(crate) fn shared(lease: &Arc<dyn Lease>, name: &str, holder: &str) -> Self {
        Self { lease: Arc::clone(lease), name: name.into(), holder: holder.into() }
    }

    /// Creates a holder whose requests only test the backend.
    pub(crate) fn trial(lease: &Arc<dyn Lease>, system: &str) -> Self {
        Self::shared(lease, &trial_name(system), TRIAL_HOLDER)
    }

    /// Acquires or renews the lease for `ttl`, with a timeout of `REQUEST_TIMEOUT`.
    pub(crate) async fn acquire_for(&self, ttl: Duration) -> Result<Taken, LeaseError> {
        self.acquire_for_until(ttl, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Like [`acquire_for`](Self::acquire_for), with a deadline.
    pub(crate) async fn acquire_for_until(
        &self,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Taken, LeaseError> {
        let timed_out = Err(LeaseError::timed_out(deadline - Instant::now()));
        timeout_at(deadline, self.lease.take(&self.name, &self.holder, ttl))
            .await
            .unwrap_or(timed_out)
    }

    /// Makes a single attempt to acquire the lease. Returns `None` if another holder has the lease.
    pub(crate) async fn try_acquire(&self) -> Result<Option<Held>, LeaseError> {
        self.try_acquire_until(Instant::now() + REQUEST_TIMEOUT).await
    }

    async fn try_acquire_until(&self, deadline: Instant) -> Result<Option<Held>, LeaseError> {
        // The time is taken before the request is sent, so that the lease expires locally before it
        // expires in the backend.
        let requested_at = Instant::now();
        Ok(match self.acquire_for_until(TTL, deadline).await? {
            Taken::Yours { number: token } => Some(Held { token, requested_at }),
            Taken::Others { .. } => None,
        })
    }

    /// Waits until the lease is acquired. Calls `on_failure` after each failed attempt, with the
    /// error, or with `None` if another holder has the lease.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) async fn acquire(&self, mut on_failure: impl FnMut(Option<LeaseError>)) -> Held {
        loop {
            let next = Instant::now() + RETRY_INTERVAL;
            match self.try_acquire().await {
                Ok(Some(held)) => return held,
                Ok(None) => on_failure(None),
                Err(error) => on_failure(Some(error)),
            }
            sleep_until(next).await;
        }
    }

    /// Keeps renewing a lease. Completes when the lease is lost, because another holder has
    /// acquired the lease or a renewal did not succeed in time.
    pub(crate) fn renew_until_lost(
        &self,
        mut held: Held,
    ) -> impl Future<Output = ()> + Send + 'static {
        let holder = self.clone();
        async move {
            loop {
                let first_at = held.requested_at + RENEW_INTERVAL;
                let stop_at = held.requested_at + STOP_AFTER;
                // A request may be slow, or may hang on a dead connection, so attempts overlap.
                let answer = tokio::select! { biased;
                    () = sleep_until(stop_at) => return,
                    answer = holder.retry_renewal(first_at, stop_at) => answer,
                    answer = holder.retry_renewal(first_at + RENEW_RETRY_INTERVAL, stop_at) => answer,
                };
                match answer {
                    Some(renewed) if renewed.token == held.token => held = renewed,
                    _ => return,
                }
            }
        }
    }

    /// Requests the lease from the time `next` on, until the backend answers.
    async fn retry_renewal(&self, mut next: Instant, deadline: Instant) -> Option<Held> {
        loop {
            sleep_until(next).await;
            next = Instant::now() + 2 * RENEW_RETRY_INTERVAL;
            if let Ok(answer) = self.try_acquire_until(deadline).await {
                return answer;
            }
        }
    }

    /// Releases the lease, so that the next holder can acquire it immediately. If the backend does
    /// not answer, the lease ends when it expires.
    pub(crate) async fn release(&self) -> Result<(), LeaseError> {
        let request = self.lease.give_back(&self.name, &self.holder);
        timeout(RELEASE_TIMEOUT, request)
            .await
            .unwrap_or_else(|_| Err(LeaseError::timed_out(RELEASE_TIMEOUT)))
    }
}

/// The duration for which a lease is acquired.
pub(crate) const TTL: Duration = Duration::from_secs(15);
/// The duration of a tie-break lease. It is long so that the losing side is still refused when it
/// reaches the backend much later.
pub(crate) const TIE_TTL: Duration = Duration::from_secs(30 * 24 * 60 * 60);
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// The time without a renewal after which dependent work stops. This leaves the work 5 s to stop
/// before the lease expires.
pub(crate) const STOP_AFTER: Duration = Duration::from_secs(10);
/// The interval between attempts to acquire a lease that another holder has.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between the attempts of a renewal.
const RENEW_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a request, which on Kubernetes consists of a read and a write.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a release. A lease that is not released expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
const TRIAL_HOLDER: &str = "start";
/// The timeout of a first request, which may have to connect to the backend.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a starting node retries after transient errors of the backend.
const START_RETRY_TIME: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use parking_lot::Mutex;

    use super::*;

    /// A backend that returns scripted responses, and then never responds.
    #[derive(Debug)]
    struct ScriptedLease(Mutex<VecDeque<Result<Taken, LeaseError>>>);

    #[async_trait]
    impl Lease for ScriptedLease {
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

    /// Returns how long a lease is held when the backend gives these responses.
    async fn held_for(answers: impl IntoIterator<Item = Result<Taken, LeaseError>>) -> Duration {
        let lease = Arc::new(ScriptedLease(Mutex::new(answers.into_iter().collect())));
        let holder = Holder::new(lease, "name", "somebody");
        let held = holder.acquire(|_| {}).await;
        let requested_at = held.requested_at;
        holder.renew_until_lost(held).await;
        requested_at.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_ten_seconds_after_last_renewal_or_to_other_holder() {
        let yours = || Ok(Taken::Yours { number: 7 });
        let others = || Ok(Taken::Others { holder: "other".to_owned() });
        let error = || Err(LeaseError::new("away"));
        let seconds = Duration::from_secs;
        assert_eq!(held_for([yours()]).await, seconds(10), "the backend stops answering");
        assert_eq!(held_for([others(), error(), yours(), yours(), yours()]).await, seconds(20));
        assert_eq!(
            held_for([yours(), error(), yours()]).await,
            seconds(17),
            "a single failed renewal is retried"
        );
        assert_eq!(held_for([yours(), others()]).await, seconds(5));
        assert_eq!(held_for([yours(), Ok(Taken::Yours { number: 8 })]).await, seconds(5));
    }
}
