//! Watches that involve an entity. The entity service holds these watches, and delivers their
//! notices.
//!
//! Like the watch of an actor (`outgoing`), such a watch lasts until the watcher takes the
//! notice from its queue, and a repeated `watch` call renews the watch.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::entity::WatchableEntity;
use super::notice::Notice;
use super::outgoing::{MAX_DROPPED_NOTICES, Watcher};
use super::service::{WatchGuard, WatchService};
use super::{Cause, Target, Terminated, Watch, WatchError};
use crate::node::clock::now;

/// The watcher's handle of a watch. Dropping the handle cancels the watch.
pub(in crate::service) struct HeldWatch {
    state: Weak<State>,
    ended: CancellationToken,
}

/// The notices of a watch. Another notice follows only if the previous one was dropped as outdated.
pub(in crate::service) struct Notices {
    state: Arc<State>,
    receiver: mpsc::Receiver<Terminated>,
    ended: CancellationToken,
}

enum State {
    Actor(WatchGuard),
    Entity(EntityWatch),
}

/// A watch on an entity, whose owner does not confirm requests.
struct EntityWatch {
    entity: Arc<dyn WatchableEntity>,
    sender: mpsc::Sender<Terminated>,
    renewals: Mutex<Renewals>,
    renewed: Notify,
    /// Signals that a notice was dropped as outdated.
    dropped: Notify,
}

#[derive(Default)]
struct Renewals {
    /// Whether the watcher has called `watch` since the latest request was sent.
    is_outdated: bool,
    /// The number of requests in a row that were replaced before they had found the entity.
    replaced: u8,
}

impl Watch {
    /// Starts the watch. If the target is an actor, its termination is reported after all messages
    /// that the actor sent to the local `path`.
    pub(in crate::service) fn hold(self, path: &str) -> Result<(HeldWatch, Notices), WatchError> {
        let (sender, receiver) = mpsc::channel(1);
        let state = Arc::new(match self.target {
            Target::Actor(actor, incarnation) => {
                let watcher = Watcher::Entity { path: path.to_owned(), sender };
                let watches = WatchService::of(actor.core())?;
                let timeout = self.unreachable_timeout;
                State::Actor(watches.open_guarded(&actor, incarnation, watcher, timeout)?)
            }
            Target::Entity(entity) => State::Entity(EntityWatch {
                entity,
                sender,
                renewals: Mutex::default(),
                renewed: Notify::new(),
                dropped: Notify::new(),
            }),
        });
        let ended = CancellationToken::new();
        let held = HeldWatch { state: Arc::downgrade(&state), ended: ended.clone() };
        Ok((held, Notices { state, receiver, ended }))
    }
}

impl HeldWatch {
    pub(in crate::service) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Applies a repeated `watch` call. No notice is delivered during the call.
    pub(in crate::service) fn renew(&self) {
        match self.state.upgrade().as_deref() {
            Some(State::Actor(guard)) => guard.renew(),
            Some(State::Entity(watch)) => {
                watch.renewals.lock().is_outdated = true;
                watch.renewed.notify_one();
            }
            None => {}
        }
    }
}

impl Notices {
    /// Passes each notice to `deliver`, until the watch has ended.
    pub(in crate::service) async fn forward<F: Future<Output = ()>>(
        self,
        deliver: impl Fn(Notice) -> F,
    ) {
        let Self { state, mut receiver, ended } = self;
        let _ended = ended.clone().drop_guard();
        let forwarding = async {
            while let Some(terminated) = receiver.recv().await {
                deliver(notice(terminated, &state, &ended)).await;
            }
        };
        let following = async {
            match &*state {
                State::Actor(_) => std::future::pending().await,
                State::Entity(watch) => watch.follow().await,
            }
        };
        tokio::select! { biased;
            () = ended.cancelled() => {}
            () = following => {}
            () = forwarding => {}
        }
    }
}

/// Creates a notice that ends its watch when it is handled or lost.
fn notice(terminated: Terminated, state: &Arc<State>, ended: &CancellationToken) -> Notice {
    let state = Arc::downgrade(state);
    let ended = ended.clone();
    let guard = Mutex::new(Some(ended.clone().drop_guard()));
    let accept = move || {
        let Some(guard) = guard.lock().take() else { return false };
        let is_current = match state.upgrade().filter(|_| !ended.is_cancelled()).as_deref() {
            Some(State::Actor(watch)) => watch.accept(),
            Some(State::Entity(watch)) => watch.accept(),
            None => false,
        };
        if !is_current {
            guard.disarm();
        }
        is_current
    };
    Notice { terminated, accept: Box::new(accept) }
}

impl EntityWatch {
    /// Watches the entity, and starts over after each renewal. Returns if the watch fails.
    async fn follow(&self) {
        let mut earlier = None;
        loop {
            self.renewals.lock().is_outdated = false;
            let settled_at = now() + SETTLING_TIME;
            let outcome = tokio::select! { biased;
                () = self.next_renewal() => None,
                outcome = self.entity.terminated() => Some(outcome),
            };
            let was_found = outcome.is_none() && now() >= settled_at;
            if let Some(outcome) = outcome {
                let Ok(latest) = outcome else { return };
                // A renewal that has found no entity reports the previous termination.
                let terminated = earlier.filter(|_| latest.cause == Cause::Unknown);
                let terminated: Terminated = terminated.unwrap_or(latest);
                earlier = Some(terminated.clone());
                drop(self.sender.try_send(terminated));
                self.dropped.notified().await;
            }
            let mut renewals = self.renewals.lock();
            renewals.replaced = if was_found { 0 } else { renewals.replaced.saturating_add(1) };
        }
    }

    /// Waits until the request must be replaced. After many renewals, a request first gets the time
    /// to be answered.
    async fn next_renewal(&self) {
        if self.renewals.lock().replaced >= MAX_DROPPED_NOTICES {
            sleep(SETTLING_TIME).await;
            self.renewals.lock().replaced = 0;
        }
        while !self.renewals.lock().is_outdated {
            self.renewed.notified().await;
        }
    }

    fn accept(&self) -> bool {
        let renewals = self.renewals.lock();
        let is_current = !renewals.is_outdated || renewals.replaced >= MAX_DROPPED_NOTICES;
        if !is_current {
            self.dropped.notify_one();
        }
        is_current
    }
}

impl Drop for HeldWatch {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

impl fmt::Debug for HeldWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldWatch").finish_non_exhaustive()
    }
}

/// The time after which a request without an answer has found its entity. An unknown entity is
/// reported after 1 s.
const SETTLING_TIME: Duration = Duration::from_secs(2);
