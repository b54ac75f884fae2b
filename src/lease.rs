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
//! An outage also lets the leases of live holders expire. A node therefore takes over an expired
//! lease only after the backend has answered that node for 7 s without interruption.
//!
//! An unused or released lease is free at once. All leases of a node in one backend share the 7 s,
//! which run concurrently with the expiry. A custom backend gets this rule by implementing
//! [`Lease::take_unless_expired`]. After a crash of all nodes, the cluster's lease thus delays the
//! formation of the next cluster, the roster's lease delays all singletons and entities, and the
//! shorter lease of a kind delays that kind's entities.
//!
//! # Names
//!
//! | Name | Duration | Purpose |
//! |---|---|---|
//! | `cluster/SYSTEM` | 15 s | Lets only one cluster form |
//! | `roster/SYSTEM` | 15 s | Selects the roster that runs work |
//! | `half/HASH`, `tie/ID/EPOCH` | 30 days | Decides an even split, for downing and the roster |
//! | `centre/SYSTEM` | 100 years | Records whether a named data centre is the only one |
//! | `run/SYSTEM/SINGLETON` | 15 s | Selects the node that runs a leased singleton |
//! | `follow/JOURNAL/FOLLOWER` | 15 s | Selects the node that delivers to a follower |
//! | `tellwire/entities/KIND` | 6 s | Keeps a second cluster from running the kind |
//! | `tellwire/systems/KIND` | 100 years | Reserves the kind for the first system that hosted it |
//!
//! The last three leases are in the PostgreSQL store of the journal or the entities, and the others
//! in the node's backend. A singleton that is restricted to a data centre appends `@CENTRE`.
//! Restarted nodes read `centre/SYSTEM` to learn whether they may heal the cluster. A starting node
//! tests its backend with the name `start/SYSTEM`.
//!
//! Layer 3.

#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "no database may exist"))]
pub(crate) mod claims;
mod client;
mod holder;
pub(crate) mod watch;

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::client::{LeaseClient, LeaseClients};
pub(crate) use self::holder::{Held, Holder};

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
/// `testkit::Leases` is an in-memory implementation for tests.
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

    /// Acquires or extends a lease like [`take`](Self::take), but leaves the lease unchanged if
    /// another holder has let it expire without releasing it.
    ///
    /// A node uses this method to give that holder time to renew the lease after an outage. The
    /// default calls `take`, so an expired lease goes to the first node that asks for it.
    ///
    /// # Errors
    /// Returns the errors of `take`.
    async fn take_unless_expired(
        &self,
        name: &str,
        holder: &str,
        time: Duration,
    ) -> Result<Attempt, LeaseError> {
        self.take(name, holder, time).await.map(Attempt::Decided)
    }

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

/// The result of [`Lease::take_unless_expired`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    /// The lease was free, or has a current holder.
    Decided(Taken),
    /// Another holder has let the lease expire.
    Expired {
        /// The name of that holder.
        holder: String,
    },
}

impl From<Attempt> for Taken {
    /// Treats an expired lease as if its holder still had it.
    fn from(attempt: Attempt) -> Self {
        match attempt {
            Attempt::Decided(taken) => taken,
            Attempt::Expired { holder } => Self::Others { holder },
        }
    }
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
pub(crate) struct NodeLease(pub(crate) LeaseClient);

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

/// The duration for which a lease is acquired.
pub(crate) const TTL: Duration = Duration::from_secs(15);
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// The time without a renewal after which dependent work stops. This leaves the work 5 s to stop
/// before the lease expires.
pub(crate) const STOP_AFTER: Duration = Duration::from_secs(10);
/// The interval between attempts to acquire a lease that another holder has.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a request, which on Kubernetes consists of a read and a write.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const TRIAL_HOLDER: &str = "start";
/// The timeout of a first request, which may have to connect to the backend.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a starting node retries after transient errors of the backend.
const START_RETRY_TIME: Duration = Duration::from_secs(30);
