//! Termination observer: determines how the last run of a kameo actor ended.
//!
//! kameo exposes the stop reason of an actor's first run. The reason for a later run is reported
//! only to linked actors.
//!
//! ```text
//! run ── panics ──▶ supervisor ── restarts the actor, drops its links ──▶ run ── ends ──▶ links
//!                                        observer, linked again ──────────────────────────┘
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::kameo::Actor;
use ::kameo::actor::{ActorRef, PreparedActor};
use ::kameo::error::ActorStopReason;
use ::kameo::mailbox::{self, MailboxReceiver, Signal};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::{MAX_POLLS, POLL_INTERVAL, Proxy};

/// An actor reference and mailbox that are linked to the observed actor. The observer never runs,
/// so the observed actor receives no link notification from the observer.
pub(super) struct TerminationObserver {
    actor_ref: ActorRef<Proxy>,
    signals: Mutex<MailboxReceiver<Proxy>>,
    /// The number of times that the observer has been linked.
    links: AtomicU64,
    /// The value of `links` for the latest link to a restarted run that survived a full poll
    /// interval, or 0 if there is none.
    stable_link: AtomicU64,
}

impl TerminationObserver {
    pub(super) fn new() -> Self {
        let (sender, signals) = mailbox::bounded(1);
        let (_, unused) = mailbox::bounded(1);
        let actor_ref = PreparedActor::new((sender, unused)).actor_ref().clone();
        Self {
            actor_ref,
            signals: Mutex::new(signals),
            links: AtomicU64::new(0),
            stable_link: AtomicU64::new(0),
        }
    }

    /// Keeps the observer linked to `actor` until the actor's mailbox closes. The mailbox persists
    /// across restarts.
    pub(super) async fn keep_linked<A: Actor>(&self, actor: &ActorRef<A>) {
        loop {
            self.link(actor).await;
            let links = self.links.load(Ordering::Acquire);
            let is_restarted = actor.with_shutdown_result(|_| ()).is_some();
            tokio::select! { biased;
                () = actor.wait_for_shutdown() => return,
                () = sleep(LINK_POLL_INTERVAL) => {}
            }
            if is_restarted && self.is_linked() {
                self.stable_link.store(links, Ordering::Release);
            }
        }
    }

    /// Returns whether the most recently linked run was a restart that survived a full poll
    /// interval. The outcome of the first run is then irrelevant.
    pub(super) fn has_recovered(&self) -> bool {
        let stable_link = self.stable_link.load(Ordering::Acquire);
        stable_link > 0 && stable_link == self.links.load(Ordering::Acquire)
    }

    /// Returns the stop reason of the last run, or `None` if the run ended before the observer was
    /// linked.
    pub(super) async fn stop_reason(&self) -> Option<ActorStopReason> {
        for _ in 0..MAX_POLLS {
            let is_linked = self.is_linked();
            if let Ok(Signal::LinkDied { reason, .. }) = self.signals.lock().try_recv() {
                return Some(reason);
            }
            if !is_linked {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Links the observer to the actor's current run, unless already linked. Every message waits
    /// for the link, because any message may end the run.
    pub(super) async fn link<A: Actor>(&self, actor: &ActorRef<A>) {
        if !self.is_linked() {
            actor.link(&self.actor_ref).await;
            self.links.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Returns whether the actor holds the link or is currently reporting its termination. This
    /// check is very cheap.
    pub(super) fn is_linked(&self) -> bool {
        self.actor_ref.mailbox_sender().weak_count() > 0
    }
}

/// The interval for checking the link to an actor that receives no messages.
const LINK_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use ::kameo::actor::Spawn;
    use ::kameo::error::Infallible;
    use ::kameo::message::{Context, Message};
    use ::kameo::supervision::RestartPolicy;

    use super::*;

    #[derive(Clone)]
    struct TestActor;

    impl Actor for TestActor {
        type Args = Self;
        type Error = Infallible;

        async fn on_start(actor: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
            Ok(actor)
        }
    }

    /// Stops the actor, with a panic if the flag is set.
    struct Close(bool);

    impl Message<Close> for TestActor {
        type Reply = ();

        async fn handle(&mut self, Close(should_panic): Close, cx: &mut Context<Self, ()>) {
            assert!(!should_panic, "intentional panic");
            cx.stop();
        }
    }

    #[tokio::test]
    async fn stop_reason_comes_from_last_run() {
        // The supervisor restarts the actor exactly once, regardless of the stop reason.
        for panics in [[true, false], [false, true], [true, true], [false, false]] {
            let supervisor = TestActor::spawn(TestActor);
            let actor = TestActor::supervise(&supervisor, TestActor)
                .restart_policy(RestartPolicy::Permanent);
            let actor = actor.restart_limit(1, Duration::from_secs(3_600)).spawn().await;
            let observer = TerminationObserver::new();
            for should_panic in panics {
                observer.link(&actor).await;
                actor.tell(Close(should_panic)).await.unwrap();
                while observer.is_linked() {
                    tokio::task::yield_now().await;
                }
            }
            actor.wait_for_shutdown().await;
            let reason = observer.stop_reason().await.unwrap();
            assert_eq!(
                matches!(reason, ActorStopReason::Panicked(_)),
                panics[1],
                "{panics:?}: {reason:?}"
            );
        }
    }
}
