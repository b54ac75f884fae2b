//! Undelivered message handling: each lost message becomes one dead letter with a reason, or fails
//! its ask.
//!
//! When a link breaks, the sender counts every written but unacknowledged message as lost. A dead
//! letter with `Reason::LinkLost` or `Reason::NewIncarnation` may therefore describe a message that
//! did arrive. Messages between the nodes' built-in services are not counted, because the services
//! repeat them.
//!
//! A receiver reports refused messages to the sender (`peer/refusals.rs`). A downed node cannot do
//! so, because its peers have stopped talking to the node. Messages that a downed node has accepted
//! but not handled appear only in its own log and dead letters.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::event::{DeadLetter, Reason};
use crate::node::ask::Answer;
use crate::node::mailbox::services::Services;
use crate::node::observers::{Counters, Observers};
use crate::node::outbox::Undelivered;
use crate::node::peer::Peer;
use crate::path::ActorPath;

/// Reports outbound messages that were lost or could not be sent.
pub(crate) struct Losses {
    observers: Arc<Observers>,
    services: Arc<Services>,
}

/// The path at which nodes accept admin queries.
///
/// A lost query is not a dead letter, because the query is not an application message and its
/// caller is notified.
pub(crate) const ADMIN_PATH: &str = "/system/admin";
/// The path at which nodes accept published messages for their actors. Nothing repeats such a
/// message, so its loss is a dead letter although its type belongs to a service.
pub(crate) const PUBLISHED_PATH: &str = "/published";

impl Losses {
    pub(crate) fn new(observers: &Arc<Observers>, services: &Arc<Services>) -> Self {
        Self { observers: Arc::clone(observers), services: Arc::clone(services) }
    }

    /// Turns all messages queued for a peer into dead letters, and fails the asks among them with
    /// `reason`. Returns the number of dead letters.
    pub(crate) fn discard(&self, peer: &Peer, reason: Reason, detail: &str) -> u64 {
        let mut count = 0;
        let passed = peer.outbox.discard(|undelivered| {
            if !self.is_service_message(&undelivered) {
                count += 1;
                let unnoticed = u64::from(!undelivered.is_ask());
                self.record_unsent(peer, reason, 1, unnoticed, || {
                    dead_letter_for(reason, peer, undelivered, detail)
                });
            }
            if let Undelivered::Tell { ask: Some(ask), .. } = undelivered {
                // An ask that was waiting for credit has no frame position, so `fail_passed` below
                // does not cover the ask.
                peer.asks.complete(ask, Answer::Failed(reason));
            }
        });
        peer.asks.fail_passed(passed, reason);
        count
    }

    /// Turns queued messages that exceed the peer's size limit into dead letters, and fails the
    /// corresponding asks with `Reason::TooLarge`.
    pub(crate) fn discard_large(&self, peer: &Peer) {
        let limit = peer.max_message();
        let reason = Reason::TooLarge;
        let detail = format!("the peer accepts at most {limit} bytes (`inbound.max_message`)");
        peer.outbox.set_max_message_size(limit, |undelivered| {
            self.discard_one(peer, undelivered, reason, &detail)
        });
    }

    /// Rewinds a large message whose link broke, so that the next link sends the message from the
    /// start. After too many broken links, the message becomes a dead letter.
    pub(crate) fn restart_large_message(&self, peer: &Peer) {
        let detail = "too many links broke while the message was being sent";
        let reason = Reason::LinkLost;
        peer.outbox.rewind(|undelivered| self.discard_one(peer, undelivered, reason, detail));
    }

    /// Turns a message queued for a peer into a dead letter, and reports the reason to the caller
    /// of the corresponding ask.
    fn discard_one(&self, peer: &Peer, undelivered: Undelivered<'_>, reason: Reason, detail: &str) {
        if !self.is_service_message(&undelivered) {
            let unnoticed = u64::from(!undelivered.is_ask());
            self.record_unsent(peer, reason, 1, unnoticed, || {
                dead_letter_for(reason, peer, undelivered, detail)
            });
        }
        match undelivered {
            Undelivered::Tell { ask: Some(ask), .. } => {
                peer.asks.complete(ask, Answer::Failed(reason));
            }
            Undelivered::Tell { ask: None, .. } => {}
            Undelivered::Reply { ask, .. } => {
                if peer.outbox.offer_failure(ask, reason).is_err() {
                    tracing::trace!(
                        peer = %peer.address,
                        "cannot notify the peer of a discarded reply: the outbox is full"
                    );
                }
            }
        }
    }

    /// Records the tells that a peer reports as refused.
    pub(crate) fn refused_by(
        &self,
        peer: &Peer,
        reason: Reason,
        count: u64,
        target: &str,
        manifest: String,
    ) {
        if self.services.is_service_traffic(target, &manifest) {
            return tracing::debug!(
                peer = %peer.address,
                %reason,
                target,
                manifest,
                "the peer refused service messages"
            );
        }
        Counters::add(&peer.refused, count);
        self.observers.refused_by_peer(reason, count, || {
            let mut letter = DeadLetter::new(reason);
            letter.target = target.parse().and_then(|path: ActorPath| path.at(&peer.address)).ok();
            if target.is_empty() && manifest.is_empty() {
                letter.detail = Some(
                    "sent to other paths or with other types; see the peer's dead letters for \
                     details"
                        .into(),
                );
            } else {
                letter.manifest = Some(manifest);
            }
            letter.peer = Some(peer.address.clone());
            letter.count = count;
            letter.refused_by = Some(peer.address.clone());
            letter
        });
    }

    /// Records frames that may be lost because a link broke.
    pub(crate) fn lost(&self, peer: &Peer, reason: Reason, count: u64) {
        let unnoticed = count.saturating_sub(peer.outbox.take_handled_losses());
        self.record_unsent(peer, reason, count, unnoticed, || {
            let mut letter = DeadLetter::new(reason);
            letter.peer = Some(peer.address.clone());
            letter.count = count;
            letter
        });
    }

    /// Returns whether a message belongs to a built-in service. Such a message is not a dead
    /// letter, because services repeat lost messages.
    fn is_service_message(&self, undelivered: &Undelivered<'_>) -> bool {
        let (Undelivered::Tell { manifest, .. } | Undelivered::Reply { manifest, .. }) =
            undelivered;
        self.services.owns_wire_name(manifest)
            && !matches!(undelivered, Undelivered::Tell { target: PUBLISHED_PATH, .. })
            || matches!(undelivered, Undelivered::Tell { target: ADMIN_PATH, ask: Some(_), .. })
    }

    /// Records `count` dead letters for outbound messages.
    ///
    /// `unnoticed` is the number of these messages whose loss could go unnoticed. The number
    /// excludes asks, because their callers are notified.
    fn record_unsent(
        &self,
        peer: &Peer,
        reason: Reason,
        count: u64,
        unnoticed: u64,
        letter: impl FnOnce() -> DeadLetter,
    ) {
        if !peer.has_vanished.load(Ordering::Relaxed) {
            Counters::add(&self.observers.counters.unsent, unnoticed);
        }
        self.observers.dead_letter(reason, count, letter);
    }
}

fn dead_letter_for(
    reason: Reason,
    peer: &Peer,
    undelivered: Undelivered<'_>,
    detail: &str,
) -> DeadLetter {
    let (target, manifest) = match undelivered {
        Undelivered::Tell { target, manifest, .. } => (Some(target), manifest),
        Undelivered::Reply { manifest, .. } => (None, manifest),
    };
    let target = target.and_then(|target| target.parse::<ActorPath>().ok());
    let mut letter = DeadLetter::new(reason);
    letter.target = target.and_then(|target| target.at(&peer.address).ok());
    letter.manifest = Some(manifest.to_owned());
    letter.peer = Some(peer.address.clone());
    letter.detail = Some(detail.to_owned()).filter(|detail| !detail.is_empty());
    letter
}
