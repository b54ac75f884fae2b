//! Feeds: the latest committed state of an entity, shared by all its observers on this node.
//!
//! ```text
//! read at any host ─▶ long poll at the owner ─▶ long poll ─▶ …
//!        ▲                      │ a new observer, a move or a failure
//!        └──────────────────────┘
//! ```
//!
//! A feed has one request at a time, and each is answered from the store, so its states are in
//! commit order.
//!
//! Nothing has to be handed over when the entity moves. A feed does not use a reply stream, because
//! a stream would queue stale states, and would need a link from a client to each owner.
//!
//! A new observer restarts the poll, so that its first state includes the commits of its own
//! caller. A new long poll first compares versions, so an unchanged state is not transferred. A
//! host that is leaving keeps no long polls waiting, so the feeds of its entities read four times a
//! second instead.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::reference::EntityRef;
use crate::deterministic::{HashMap, watch};
use crate::event::Reason;
use crate::node::AskError;
use crate::node::clock::{now, sleep_until};
use crate::path::ActorPath;
use crate::service::entity::error::ReadError;
use crate::service::entity::pdu::states::{
    LONG_POLL, Read, ReadAnswer, Refusal, Subject, Versioned,
};
use crate::service::routing::RouteAskError;
use crate::service::routing::retry::is_receiver_gone;

/// The feeds of one kind.
#[derive(Default)]
pub(crate) struct Feeds(Mutex<HashMap<FeedId, Weak<Feed>>>);

#[derive(Clone, PartialEq, Eq, Hash)]
struct FeedId {
    key: String,
    accepted: Vec<String>,
    via: Option<ActorPath>,
}

/// The observers' side of a feed. Dropping it ends the feed's task.
struct Feed {
    id: FeedId,
    feeds: Arc<Feeds>,
    /// The number of observers so far.
    joined: watch::Sender<u64>,
    status: watch::Receiver<Status>,
}

#[derive(Default)]
struct Status {
    /// The number of observers that had joined when the latest finished read began.
    served: u64,
    /// The result of the latest request, if any.
    latest: Option<Result<Arc<Versioned>, ReadError>>,
    /// The time since which the feed has been trying to read.
    reading_since: Option<Instant>,
}

/// One observer of a feed.
pub(crate) struct Observer {
    _feed: Arc<Feed>,
    status: watch::Receiver<Status>,
    /// The observer ignores the reads that began before it joined with this number.
    number: u64,
    joined_at: Instant,
    wait: Duration,
    seen: Option<u64>,
}

#[cfg(feature = "admin")]
impl Feeds {
    /// Returns the number of observed keys. A key has several feeds if its observers' types differ.
    pub(crate) fn key_count(&self) -> usize {
        self.0.lock().keys().map(|id| &id.key).collect::<crate::deterministic::HashSet<_>>().len()
    }
}

impl EntityRef {
    /// Joins the feed of this entity, and starts the feed if necessary.
    pub(crate) fn observer(
        &self,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Observer, ReadError> {
        let via = self.via.as_ref().map(|via| via.path().clone());
        let feed = self.feed(FeedId { key: self.key().to_owned(), accepted, via })?;
        let mut number = 0;
        feed.joined.send_modify(|joined| {
            *joined += 1;
            number = *joined;
        });
        Ok(Observer {
            status: feed.status.clone(),
            _feed: feed,
            number,
            joined_at: now(),
            wait,
            seen: None,
        })
    }

    fn feed(&self, id: FeedId) -> Result<Arc<Feed>, ReadError> {
        let feeds = &self.known_router().map_err(RouteAskError::from)?.feeds;
        let mut by_id = feeds.0.lock();
        if let Some(feed) = by_id.get(&id).and_then(Weak::upgrade) {
            return Ok(feed);
        }
        // Each feed has a pending ask, and must leave room for the asks of the application.
        if by_id.len() >= self.core().settings.outbox.max_asks.div_ceil(4) {
            return Err(ReadError::TooMany);
        }
        let (joined, joins) = watch::channel(0);
        let (sender, status) = watch::channel(Status::default());
        let source = Source {
            entity: self.reporting_lost_asks().into_owned(),
            accepted: id.accepted.clone(),
            status: sender,
        };
        let feed = Arc::new(Feed { id: id.clone(), feeds: Arc::clone(feeds), joined, status });
        by_id.insert(id, Arc::downgrade(&feed));
        drop(by_id);
        let closing = self.core().tasks.closing.clone();
        self.core()
            .tasks
            .spawn(async move { _ = closing.run_until_cancelled(source.run(joins)).await });
        Ok(feed)
    }
}

impl Observer {
    /// Waits for a state that this observer has not seen. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Arc<Versioned>, ReadError> {
        loop {
            let (latest, reading_since) = {
                let status = self.status.borrow_and_update();
                (
                    status.latest.clone().filter(|_| status.served >= self.number),
                    status.reading_since,
                )
            };
            let error = match latest {
                Some(Ok(state)) if self.seen.replace(state.version) != Some(state.version) => {
                    return Ok(state);
                }
                Some(Err(error)) if self.seen.is_none() && !is_transient(&error) => {
                    return Err(error);
                }
                Some(Ok(_) | Err(ReadError::Route(RouteAskError::Ask(AskError::Timeout(_)))))
                | None => ReadError::Route(AskError::Timeout(self.wait).into()),
                Some(Err(error)) => error,
            };
            let since = if self.seen.is_some() { reading_since } else { Some(self.joined_at) };
            let stopped = |_| RouteAskError::from(AskError::Failed(Reason::NodeStopped));
            tokio::select! {
                biased;
                changed = self.status.changed() => changed.map_err(stopped)?,
                () = sleep_until(since.and_then(|since| since.checked_add(self.wait))) => {
                    return Err(error);
                }
            }
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let mut by_id = self.feeds.0.lock();
        // Another feed may already have replaced this one.
        if by_id.get(&self.id).is_some_and(|feed| feed.strong_count() == 0) {
            by_id.remove(&self.id);
        }
    }
}

/// The task of a feed.
struct Source {
    entity: EntityRef,
    accepted: Vec<String>,
    status: watch::Sender<Status>,
}

impl Source {
    async fn run(self, mut joins: watch::Receiver<u64>) {
        while joins.has_changed().is_ok() {
            let joined = *joins.borrow_and_update();
            let version = self.read(joined).await;
            tokio::select! {
                biased;
                _ = joins.changed() => {}
                () = self.follow(version) => {}
            }
        }
    }

    /// Publishes the current state, and returns its version.
    async fn read(&self, joined: u64) -> Option<u64> {
        self.status.send_modify(|status| _ = status.reading_since.get_or_insert_with(now));
        let result = self.entity.read_state(self.accepted.clone(), READ_TIMEOUT).await;
        let version = result.as_ref().ok().map(|state| state.version);
        self.status.send_modify(|status| {
            status.served = joined;
            status.reading_since.take_if(|_| result.is_ok());
            status.latest = Some(result.map(Arc::new));
        });
        version
    }

    /// Publishes the changes after a version. Returns when it is time for another read.
    async fn follow(&self, mut known: Option<u64>) {
        while let Some(version) = known {
            let poll =
                Read { accepted: self.accepted.clone(), subject: Subject::Change { version } };
            match self.entity.ask(&poll, LONG_POLL + READ_TIMEOUT).await {
                Ok(ReadAnswer::State(state)) => {
                    known = Some(state.version);
                    self.status.send_modify(|status| status.latest = Some(Ok(Arc::new(state))));
                }
                Ok(ReadAnswer::Unchanged) => {}
                Ok(ReadAnswer::Refused(Refusal::TooMany)) => return sleep(LONG_POLL).await,
                _ => break,
            }
            sleep(MIN_INTERVAL).await;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns whether a read has failed only because its own timeout has ended its retries.
fn is_transient(error: &ReadError) -> bool {
    match error {
        ReadError::Route(RouteAskError::Ask(error)) => {
            matches!(error, AskError::Timeout(_)) || is_receiver_gone(error)
        }
        error => matches!(error, ReadError::Store(_) | ReadError::Route(_)),
    }
}

const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest time between two long polls, which bounds the cost of observing a busy entity.
const MIN_INTERVAL: Duration = Duration::from_millis(25);

/// The delay before a feed starts over.
const RETRY_DELAY: Duration = Duration::from_millis(250);
