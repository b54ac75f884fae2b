//! Journal followers: the builder and the handle, and the rules for batches that single followers
//! and worker groups share.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::naming::{Naming, Predecessor};
use super::pdu::{BatchResult, Failure};
use super::retry::Crashes;
use super::single_follower::SingleFollower;
use super::source::Source;
use super::status::DeliveryStatus;
use super::worker_group::GroupScheduler;
use crate::address::Address;
use crate::deterministic::watch;
use crate::event::Reason;
#[cfg(feature = "store")]
use crate::node::builder::database_plan::ChosenAddress;
use crate::node::builder::listen_plan::FreePort;
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef, TellError};
use crate::service::group::Group;
use crate::service::oversized::is_too_large;
use crate::service::redelivery::BACKOFF;
use crate::store::{OpenJournal, Store, StoreError};
use crate::transport::{Privacy, is_loopback};

/// A builder for a follower, which is either a single actor or a group of workers. Created by
/// [`Journal::follow`](super::Journal::follow) or [`Journal::share`](super::Journal::share).
///
/// The store keeps the follower's offset under the follower's [name](Follower::name). Call
/// [`start`](Self::start) each time the program starts, and delivery resumes from that offset.
///
/// # Failures
///
/// A record that is not handled is delivered again after a backoff, which grows from 100 ms to 10
/// s. A failure counts as an attempt if the record may be the cause: the handler returned an error
/// or panicked, the record is undecodable or too large, or the actor's process repeatedly crashed
/// while processing the record. After [`max_attempts`](Self::max_attempts) attempts, the record is
/// [parked](super::Journal::parked) and delivery continues.
///
/// Other failures, such as an unreachable node or a missing actor, are retried without limit.
///
/// A record can kill the follower's process, for example by exhausting memory. After the process
/// has died twice with the same batch, the records of the batch are delivered singly, one per node
/// at a time, and each further death counts as an attempt. In a worker group, a broken connection
/// counts as a death too. The journal's node keeps these counts in memory, so run risky handlers in
/// a different process.
///
/// # Examples
///
/// ```no_run
/// # use tellwire::node::RemoteRef;
/// # use tellwire::journal::{FollowError, Journal};
/// # fn start(visits: Journal<String>, billing: RemoteRef) -> Result<(), FollowError> {
/// let follower = visits.follow(&billing).named("billing").max_attempts(10).start()?;
/// println!("{} resumes after record {}", follower.name(), follower.confirmed());
/// # Ok(()) }
/// ```
#[must_use = "a follower does nothing until `start` is called"]
pub struct FollowerBuilder {
    pub(super) core: Arc<Core>,
    pub(super) store: Store,
    pub(super) journal: Arc<OpenJournal>,
    pub(super) target: Target,
    pub(super) max_attempts: u32,
    pub(super) name: Option<String>,
    pub(super) predecessor: Predecessor,
}

/// The receiver of a follower's records.
pub(super) enum Target {
    /// A single actor, which receives every record.
    Actor(RemoteRef),
    /// A group, in which each record goes to one member.
    Group(Group),
}

/// A handle to a consumer of a journal: a single actor or a group of workers. Returned by
/// [`FollowerBuilder::start`].
///
/// Delivery runs in a background task, and dropping the handle does not stop the task. Delivery
/// ends when [`stop`](Self::stop) or [`remove_follower`](super::Journal::remove_follower) is
/// called, or when this node stops. Clones refer to the same follower.
///
/// # Failures
///
/// A failure of the actor, the link or the store does not end delivery. The follower
/// [retries](FollowerBuilder#failures), and [`last_error`](Self::last_error) describes the current
/// stall. The offset also advances past a parked record, so a confirmed record was either handled
/// or parked, unless the [retention policy](super::Retention) deleted the record first.
///
/// # Stalls
///
/// An actor may take any amount of time for a record, but slow progress is reported:
///
/// - If a follower keeps other records waiting for more than 10 s, `explain` reports the stall
///   within 15 s, on both nodes. The log of the journal's node reports the stall 20 s later.
/// - A worker that hangs with several records is reported after 10 s. A worker that hangs with a
///   single record while other records wait is reported after a minute.
/// - An actor that hangs while no records wait is reported after five minutes.
/// - Records may wait for a known follower for which no node has called `follow` or `share`, after
///   a restart, a call of `stop`, or the loss of the delivering node. Each node that has the
///   journal open reports the follower within 25 s, until a node follows or calls
///   `remove_follower`.
///
/// `explain` and the dashboard also report each follower that has parked records.
///
/// # Examples
///
/// ```no_run
/// # use tellwire::journal::{Follower, Journal, JournalError};
/// # async fn bill(visits: Journal<String>, follower: Follower) -> Result<(), JournalError> {
/// let number = visits.append(&"ada, 9:15".to_owned()).await?;
/// if follower.when_confirmed(number).await {
///     println!("{} has confirmed record {number}", follower.name());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[doc(alias = "consumer")]
pub struct Follower {
    confirmed: watch::Receiver<u64>,
    status: Arc<DeliveryStatus>,
    stop: CancellationToken,
}

/// An error from starting a follower. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FollowError {
    /// The actor or group already follows the journal. This is a programming error.
    #[error("{follower} is already following the journal")]
    Twice {
        /// The [name](Follower::name) of the follower.
        follower: String,
    },
    /// The follower's offset could not be read from the store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// The address of the actor's node may change at each start, because the node has a network
    /// address, listens on port 0 or is a client. A follower without a name would receive all
    /// records again. This is a programming error.
    #[error(
        "the follower {actor} needs a name, because its node's address may change at each start; \
         call `named`, and `adopt({actor:?})` to keep an existing offset"
    )]
    Unnamed {
        /// The local path of the actor.
        actor: String,
    },
    /// The name passed to [`FollowerBuilder::named`] is invalid. This is a programming error.
    #[error("invalid follower name {name:?}: expected 1 to 128 bytes without spaces or `/`")]
    Name {
        /// The name.
        name: String,
    },
}

debug_in_words!(FollowError);

impl FollowerBuilder {
    /// Sets the maximum number of attempts per record. A record that fails every attempt is
    /// [parked](super::Journal::parked), and delivery continues with the next record.
    ///
    /// The default is 370 attempts, which take about an hour, so that a database outage is noticed
    /// before records are parked. Ten attempts take about half a minute. The minimum is 1.
    pub fn max_attempts(mut self, max_attempts: u32) -> Self {
        self.max_attempts = max_attempts.max(1);
        self
    }

    /// Gives the follower a name that does not depend on the address of the actor's node.
    ///
    /// The name is [required](FollowError::Unnamed) unless that node has a fixed address: a fixed
    /// port on the loopback interface, or a local transport such as a Unix socket. Any other IP
    /// address or host name may change, as that of a pod does. If another node on the same machine
    /// listens on port 0, an unnamed follower there starts, but [stalls](Follower::last_error).
    ///
    /// The name identifies the offset, the parked records, and the position that detects duplicates
    /// in a database. If several nodes start a follower of that name, one of them delivers.
    ///
    /// A new name continues from the offset that the same group, or the same actor at a fixed
    /// address, has without a name. Any other unnamed follower with the actor's local path may or
    /// may not be an earlier run of this follower. Unless this process also runs that follower, the
    /// new follower stalls until the program calls [`adopt`](Self::adopt) or
    /// [`adopt_nothing`](Self::adopt_nothing).
    pub fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }

    /// Continues from the offset of an earlier follower, if this follower has no offset yet.
    ///
    /// `earlier` is the [name](Follower::name) of that follower. A local path such as
    /// `/user/billing` selects the most advanced unnamed follower with that path on any node. If
    /// there is no such follower, as in a new store, the call has no effect.
    ///
    /// The earlier follower remains for a rollback, with its parked records, until you
    /// [remove](super::Journal::remove_follower) it.
    pub fn adopt(mut self, earlier: &str) -> Self {
        self.predecessor = Predecessor::Follower(earlier.to_owned());
        self
    }

    /// Starts at the first record if this follower has no offset yet, whichever other followers
    /// exist. If the actor's node has a file as its offset store, the actor still skips the records
    /// that it has handled under any name.
    pub fn adopt_nothing(mut self) -> Self {
        self.predecessor = Predecessor::Nobody;
        self
    }

    /// Starts delivering all records that the follower has not handled, and every later record.
    ///
    /// # Errors
    ///
    /// Returns `FollowError` if the name is missing or invalid, the follower is already running or
    /// this node has stopped. Nothing was started.
    pub fn start(self) -> Result<Follower, FollowError> {
        let Self { core, store, journal, target, max_attempts, name, predecessor } = self;
        let actor = match target {
            Target::Actor(actor) => actor,
            Target::Group(group) => {
                let follower =
                    Naming::new("group ", group.name(), true, name.as_deref(), predecessor)?;
                let scheduler = GroupScheduler::new(group);
                return Source::spawn(core, store, journal, follower, max_attempts, scheduler);
            }
        };
        let node = actor.path().address().unwrap_or(core.address());
        let is_fixed = is_fixed_address(&core, node);
        if name.is_none() && !is_fixed {
            return Err(FollowError::Unnamed { actor: actor.path().local().to_owned() });
        }
        let service =
            RemoteRef::to_service(&core, SERVICE_PATH, node).ok_or(FollowError::Stopped)?;
        let path = actor.path().to_string();
        let follower = Naming::new("", &path, is_fixed, name.as_deref(), predecessor)?;
        let single = SingleFollower {
            actor,
            service,
            name,
            batch_size: INITIAL_BATCH_RECORDS,
            last_sent: 0,
            failed_record: 0,
            failed_attempts: 0,
            crashed_batch_end: 0,
            crashes: Crashes::default(),
            gap_reports: 0,
            pending_gap: None,
            initialized_generation: None,
            backoff: BACKOFF,
        };
        Source::spawn(core, store, journal, follower, max_attempts, single)
    }
}

impl Follower {
    pub(super) fn new(
        confirmed: watch::Receiver<u64>,
        status: Arc<DeliveryStatus>,
        stop: CancellationToken,
    ) -> Self {
        Self { confirmed, status, stop }
    }

    /// Returns the follower's name: the full path of the actor, or the word `group` followed by the
    /// name of the group. A [given name](FollowerBuilder::named) replaces the path or the group's
    /// name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.status.receiver
    }

    /// Returns the follower's offset: the highest record number up to which all records are
    /// handled, or 0 if no record is handled.
    ///
    /// The offset decreases if the follower's store is restored from a backup.
    #[must_use]
    pub fn confirmed(&self) -> u64 {
        *self.confirmed.borrow()
    }

    /// Waits until all records up to and including `number` are handled. Returns `false` if the
    /// follower stops first.
    ///
    /// This method is cancel safe.
    pub async fn when_confirmed(&self, number: u64) -> bool {
        self.confirmed.clone().wait_for(|confirmed| *confirmed >= number).await.is_ok()
    }

    /// Returns the reason why the follower is stalled, or `None` if the follower is not stalled.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        self.status.last_error()
    }

    /// Stops delivering records. If the follower is started again, delivery resumes from its
    /// offset.
    pub fn stop(&self) {
        self.stop.cancel();
    }
}

impl Failure {
    /// Converts the error of an unanswered batch into a failure reason.
    pub(super) fn from_ask_error(error: &AskError) -> Self {
        let detail = match (error, missing_service_reason(error)) {
            (_, Some(detail)) => detail.to_owned(),
            (AskError::Unreached { why: detail }, _) => detail.clone(),
            (AskError::Failed(Reason::LinkLost | Reason::NewIncarnation), _) => {
                LINK_LOST.to_owned()
            }
            (AskError::Failed(reason), _) => reason.to_string(),
            (AskError::Timeout(_), _) => {
                "the follower's node did not report a result in time".to_owned()
            }
            _ => error.to_string(),
        };
        let reason = match error {
            AskError::Failed(Reason::LinkLost | Reason::NewIncarnation) => Reason::LinkLost,
            _ if is_too_large(error) => Reason::TooLarge,
            _ => Reason::Unreachable,
        };
        Self { reason, why: Some(detail) }
    }
}

/// Returns whether `node` has the same address at each start, as far as this node can tell.
fn is_fixed_address(core: &Core, node: &Address) -> bool {
    let is_on_this_machine =
        is_loopback(node.host()) || core.privacy(node.scheme()) == Some(Privacy::Local);
    // The other nodes of a database have chosen addresses too. Any other node checks its own port.
    is_on_this_machine
        && if node == core.address() { has_configured_address(core) } else { !is_chosen(core) }
}

/// Returns whether the node's configuration determines its address.
pub(super) fn has_configured_address(core: &Core) -> bool {
    core.slots.get::<FreePort>().is_none() && !is_chosen(core)
}

/// Returns whether the node has chosen its address because it was given only a database.
#[cfg_attr(not(feature = "store"), allow(unused_variables, reason = "no database exists"))]
fn is_chosen(core: &Core) -> bool {
    #[cfg(feature = "store")]
    return core.slots.get::<ChosenAddress>().is_some();
    #[cfg(not(feature = "store"))]
    false
}

/// Returns the result of a batch. A failed ask becomes a result in which no record is handled.
pub(super) fn batch_result(answer: Result<BatchResult, AskError>) -> BatchResult {
    answer.unwrap_or_else(|error| BatchResult {
        through: 0,
        failure: Some(Failure::from_ask_error(&error)),
        elapsed_ms: 0,
    })
}

/// Returns an explanation if `error` means that the peer does not have the journal service.
pub(super) fn missing_service_reason(error: &AskError) -> Option<&'static str> {
    let is_unknown = matches!(
        error,
        AskError::Tell(TellError::UnknownToPeer { .. })
            | AskError::Failed(Reason::UnknownPath | Reason::UnknownManifest)
    );
    is_unknown.then_some("the peer was built without the `store` feature")
}

/// Returns the size of the next batch, given that a batch of `size` records took `elapsed_ms`
/// milliseconds.
pub(super) fn next_batch_size(size: usize, elapsed_ms: u32) -> usize {
    match elapsed_ms {
        0..50 => (2 * size).min(MAX_BATCH_RECORDS),
        50..200 => size,
        200.. => (size / 2).max(1),
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower")
            .field("name", &self.name())
            .field("confirmed", &self.confirmed())
            .field("waiting", &self.status.waiting())
            .finish()
    }
}

debug_by!(FollowerBuilder, |follow| journal: follow.journal.name);

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/journal";
/// The number of records in the first batch.
pub(super) const INITIAL_BATCH_RECORDS: usize = 16;
/// The number of records in the largest batch.
const MAX_BATCH_RECORDS: usize = 16_384;
/// The timeout for a batch, after which the batch is sent again.
pub(super) const BATCH_TIMEOUT: Duration = Duration::from_secs(600);
/// The time that an actor may spend on one record before a stall is reported, if other records are
/// waiting.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_secs(10);
pub(super) const LINK_LOST: &str = "the link to the follower's node was lost";
