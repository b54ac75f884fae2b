//! The state of a single outgoing watch.

use std::time::{Duration, Instant};

use super::{PeerView, Step, WatchKey, Watcher};
use crate::address::{Uid, UniqueAddress};
use crate::deterministic::HashMap;
use crate::service::watch::pdu::WatchPdu;
use crate::service::watch::{Cause, Terminated};

/// An outgoing watch.
#[derive(Debug)]
pub(super) struct OutgoingWatch {
    pub(super) target: WatchKey,
    pub(super) watcher: Watcher,
    /// The number of the latest request.
    pub(super) request: u64,
    /// Present from a renewal until its confirmation.
    pub(super) renewal: Option<Renewal>,
    /// Whether the watcher has called `watch` since the latest request was sent.
    pub(super) is_outdated: bool,
    /// The cause in the notice that is on its way to the watcher.
    pub(super) ended: Option<Cause>,
    /// How long the watched node may be unreachable, if the node is not in this node's cluster.
    pub(super) timeout: Duration,
    /// The registration number of the watched actor, if the watcher or its node has named it.
    pub(super) registration: Option<u64>,
    /// The incarnation to which the watch was sent.
    pub(super) node: Option<Uid>,
    /// The activation of the association on which the watch was sent.
    pub(super) sent_on: Option<u64>,
    /// The time since which the watched node has been unreachable. A new link resets this time only
    /// by confirming the watch, so a flapping link does not extend the timeout.
    pub(super) unreachable_since: Option<Instant>,
}

/// The state of a watch before its renewal, which explains why the renewal may find no actor.
#[derive(Debug, Clone, Copy)]
pub(super) struct Renewal {
    /// The replaced request, while its answer may still arrive.
    pub(super) request: Option<u64>,
    pub(super) cause: Option<Cause>,
    /// The number of notices that were dropped since an actor was last found.
    pub(super) dropped: u8,
}

/// The next action that a watch requires.
pub(super) enum Action {
    Nothing,
    Send,
    Dial,
    End(Cause),
}

impl OutgoingWatch {
    pub(super) fn terminated(&self, cause: Cause) -> Terminated {
        let is_about_actor = matches!(cause, Cause::Stopped | Cause::Panicked);
        // A renewal that has found no actor reports the end of the previous actor.
        let earlier = self.renewal.filter(|_| !is_about_actor).and_then(|renewal| renewal.cause);
        let cause = earlier.unwrap_or(cause);
        let incarnation = self.target.incarnation.or(self.registration);
        Terminated { path: self.target.path.clone(), key: None, cause, incarnation }
    }

    /// Returns the numbers of the requests whose answers matter.
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> + use<> {
        let replaced = self.renewal.and_then(|renewal| renewal.request);
        replaced.into_iter().chain([self.request])
    }

    /// Returns the message that cancels the latest request, if the watched node may still have it.
    pub(super) fn cancel_request(&self) -> Option<Step> {
        let is_active = self.sent_on.is_some() && self.ended.is_none();
        let node = self.target.path.address().filter(|_| is_active)?;
        Some(Step::tell(node, self.watcher.path(), WatchPdu::Unwatch { number: self.request }))
    }

    /// Starts over with a new request. The timeout for an unreachable node keeps running.
    pub(super) fn restart(&mut self, request: u64) {
        let earlier = self.renewal;
        let ended = self.ended.take();
        self.renewal = Some(Renewal {
            request: ended.is_none().then_some(self.request),
            cause: ended.or(earlier.and_then(|it| it.cause)),
            dropped: earlier.map_or(0, |it| it.dropped) + u8::from(ended.is_some()),
        });
        self.request = request;
        self.registration = None;
        self.is_outdated = false;
        self.sent_on = None;
        self.node = None;
    }

    pub(super) fn next_action(
        &mut self,
        now: Instant,
        peer: &PeerView,
        gone: &HashMap<UniqueAddress, Cause>,
    ) -> Action {
        let cause_for = |uid| gone.get(&UniqueAddress::new(peer.address.clone(), uid)).copied();
        if let Some((watched_uid, _)) =
            self.node.zip(peer.node).filter(|(watched_uid, current_uid)| watched_uid != current_uid)
        {
            return Action::End(cause_for(watched_uid).unwrap_or(Cause::NodeRestarted));
        }
        // The link to a frozen node stays up until its heartbeats time out.
        if peer.is_downed {
            return Action::End(Cause::NodeDowned);
        }
        if peer.link.is_some() {
            return if self.sent_on == peer.link { Action::Nothing } else { Action::Send };
        }
        if let Some(cause) = self.node.and_then(cause_for) {
            return Action::End(cause);
        }
        if peer.is_quarantined {
            return Action::End(Cause::NodeDowned);
        }
        let since = *self.unreachable_since.get_or_insert(now);
        let is_timed_out = now.saturating_duration_since(since) >= self.timeout;
        if is_timed_out && !peer.is_member { Action::End(Cause::Unreachable) } else { Action::Dial }
    }

    pub(super) fn mark_sent(&mut self, peer: &PeerView) -> Step {
        (self.sent_on, self.node) = (peer.link, peer.node);
        let path = self.target.path.local().to_owned();
        let registration = self.registration;
        let pdu = WatchPdu::Watch { number: self.request, path, registration };
        Step::tell(&peer.address, self.watcher.path(), pdu)
    }
}
