//! Association status reporting: events, counters, and the view that snapshots show.

use std::time::Duration;

use crate::address::{Address, Uid, UniqueAddress};
use crate::association::AssociationState;
use crate::association::control::Refusal;
use crate::association::handshake::quarantined_peer;
use crate::event::{NodeEvent, Reason};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::diagnostics::{Caller, HandshakeFailure};
use crate::node::link::LinkHandle;
use crate::node::peer::Peer;
use crate::node::peer::input::DialError;
use crate::transport::{LinkError, LinkErrorKind, Privacy};

/// A link that ends within this time counts as short-lived. Such a link was of no use, even on a
/// busy machine.
const SHORT_LIVED: Duration = Duration::from_secs(1);
/// The maximum number of consecutive short-lived links that are logged.
const MAX_LOGGED_SHORT_LINKS: u8 = 3;

/// Reports the status of the association with one peer.
pub(super) struct Reporter<'a> {
    pub(super) core: &'a Core,
    pub(super) peer: &'a Peer,
}

impl Reporter<'_> {
    /// Publishes the state of the association. `last_error` is the cause if the handshake has
    /// failed.
    ///
    /// Callers that wait for a dial are notified of a failed handshake, even if the peer has sent
    /// nothing.
    pub(super) fn state(&self, state: AssociationState, last_error: &LinkError) {
        let before = std::mem::replace(&mut self.peer.view().state, state);
        let has_no_link =
            matches!(state, AssociationState::Backoff | AssociationState::Quarantined);
        if before == AssociationState::Handshaking && has_no_link {
            self.failed(&self.core.explain_dial_error(&self.peer.address, last_error.clone()));
        }
    }

    /// Publishes the peer's identity. Must be called before the link delivers any message, because
    /// actors may query the identity of a sender.
    pub(super) fn activated(&self, node: &UniqueAddress, link: Option<&LinkHandle>) {
        let mut view = self.peer.view();
        view.identity.peer_names = link.and_then(|link| link.peer_names.clone());
        view.identity.is_authenticated = link.is_some_and(LinkHandle::is_authenticated);
        view.identity.has_secret_mismatch = link.is_some_and(|link| link.shared.has_other_secret());
        view.identity.is_local = link.is_some_and(|link| link.is_local);
        view.link.remote_host = link.and_then(|link| link.remote_host.clone());
        let is_plaintext = |scheme: &str| self.core.privacy(scheme) == Some(Privacy::Plaintext);
        let is_same_user = link.is_some_and(|link| link.shared.is_same_user());
        let could_dial_in = self.core.bound.iter().any(|endpoint| is_plaintext(endpoint.scheme()))
            && (is_same_user || !self.core.secrets.is_user_required());
        view.link.is_outbound_plaintext = link.is_some_and(|link| link.is_dialled)
            && is_plaintext(node.address().scheme())
            && !could_dial_in;
        if view.peer.replace(node.clone()).as_ref() != Some(node) {
            (view.link.short_lived_links, view.failure.denied_service) = (0, None);
        }
        if link.is_some_and(|link| link.is_dialled) {
            view.record_dial_answer(node);
        }
        view.link.up_since = Some(now());
        view.link.linked_at = view.link.up_since;
        view.link.activations += 1;
        (view.failure.incompatibility, view.failure.replaced_by, view.failure.auth_failed) =
            (None, None, false);
        (view.link.has_final_count, view.link.has_sent_goodbye) = (false, false);
        drop(view);
        self.peer.linked.notify_waiters();
    }

    pub(super) fn up(&self, peer: UniqueAddress) {
        let short_links = self.peer.view().link.short_lived_links;
        self.publish_link_event(
            NodeEvent::AssociationUp { peer },
            short_links >= MAX_LOGGED_SHORT_LINKS,
        );
    }

    pub(super) fn down(&self, error: LinkError) {
        let reason = error.to_string();
        let short_links = {
            let mut view = self.peer.view();
            let is_short_lived =
                view.link.up_since.take().is_some_and(|since| now() < since + SHORT_LIVED);
            view.link.short_lived_links =
                if is_short_lived { view.link.short_lived_links.saturating_add(1) } else { 0 };
            view.link.down_since = Some(now());
            view.failure.last_error = Some(error);
            view.link.short_lived_links
        };
        self.peer.unlinked.notify_waiters();
        let peer = &self.peer.address;
        let event = NodeEvent::AssociationDown { peer: peer.clone(), why: reason };
        self.publish_link_event(event, short_links > MAX_LOGGED_SHORT_LINKS);
        let is_last_logged = short_links == MAX_LOGGED_SHORT_LINKS;
        if let Some(held_back) = is_last_logged.then(|| self.core.log.admit()).flatten() {
            tracing::info!(
                %peer,
                held_back,
                "links to this peer keep closing immediately; further occurrences are not logged"
            );
        }
    }

    /// Publishes an association event, and logs the event only at debug level if `is_repeated`.
    ///
    /// Members keep dialling a removed seed to check for a new incarnation. The resulting links
    /// have a single cause, and should not produce a log line each.
    fn publish_link_event(&self, event: NodeEvent, is_repeated: bool) {
        if is_repeated {
            tracing::debug!("{event} (repeated)");
            self.core.observers.publish_event(event);
        } else {
            self.core.observers.event(event);
        }
    }

    pub(super) fn gave_up(&self, reason: Reason, message: String) {
        // A stopping or quarantined peer is already reported by a separate event.
        if !matches!(reason, Reason::PeerStopped | Reason::Quarantined) {
            self.event(|peer| NodeEvent::GaveUp { peer, why: message });
        }
    }

    pub(super) fn quarantined(&self, uid: Uid) {
        let peer = UniqueAddress::new(self.peer.address.clone(), uid);
        let event = NodeEvent::Quarantined { peer };
        // Log at debug level, because every removed member is quarantined and the removal is
        // already logged.
        if self.peer.view().identity.has_had_member {
            tracing::debug!("{event}");
            self.core.observers.publish_event(event);
        } else {
            self.core.observers.event(event);
        }
    }

    /// Counts messages that may not have arrived.
    pub(super) fn lost(&self, reason: Reason, count: u64) {
        self.core.losses.lost(self.peer, reason, count);
        if count > 0 {
            self.event(|peer| NodeEvent::PossiblyLost { peer, count });
        }
    }

    /// Reports a failed dial, and returns its error.
    pub(super) fn dial_failed(&self, error: DialError) -> LinkError {
        let is_forbidden = matches!(error, DialError::Plaintext(_));
        let error = LinkError::from(error);
        tracing::debug!(peer = %self.peer.address, error = error.message(), "dial failed");
        if is_forbidden {
            // Only the operator can allow plaintext, so retrying will not help.
            self.peer.view().failure.incompatibility = Some(error.to_string());
        }
        // If the peer has dialled this node, the problem is reported only when the peer asks to
        // join.
        if is_forbidden && self.peer.view().link.linked_at.is_none() {
            self.handshake_failed(&error);
        } else {
            self.failed(&error);
        }
        error
    }

    /// Reports that a dialler from `host` has refused this node.
    pub(super) fn refused_by_dialler(&self, host: &str, error: &LinkError) {
        self.raise_alarm(host, None, error);
    }

    /// Reports that this node has refused an incarnation whose version is too old. `host` is the
    /// source of an inbound link.
    pub(super) fn outdated(&self, host: &str, uid: Uid, error: &LinkError) {
        self.peer.view().failure.incompatibility = Some(error.to_string());
        self.raise_alarm(host, Some(uid), error);
    }

    /// Reports that this node has refused a listener that has not proved the user's secret.
    pub(super) fn unverified(&self, error: &LinkError) {
        {
            let failure = &mut self.peer.view().failure;
            (failure.incompatibility, failure.replaced_by) = (None, None);
            failure.auth_failed = true;
        }
        let error = self.core.explain_dial_error(&self.peer.address, error.clone());
        self.raise_alarm("", None, &error);
    }

    fn raise_alarm(&self, host: &str, uid: Option<Uid>, error: &LinkError) {
        self.failed(error);
        let mut failure = HandshakeFailure::of_peer(&self.peer.address, uid, error.clone());
        if self.peer.address.is_nowhere() {
            failure.caller = Caller::Client(host.to_owned());
        }
        self.core.observers.handshake_alarm(failure);
    }

    /// Reports a failed handshake: the two sides use different protocols, or one side has rejected
    /// the other side's certificate.
    fn handshake_failed(&self, error: &LinkError) {
        self.failed(error);
        self.core.observers.refused(&self.peer.address, None, error.clone());
    }

    /// Reports a link that has ended before its activation. The first interrupted TLS handshake
    /// raises no alarm, because the peer may merely be shutting down.
    pub(super) fn link_failed(&self, error: &LinkError) {
        let is_repeated = self.peer.view().last_error_kind() == Some(error.kind());
        if error.kind() == LinkErrorKind::TlsInterrupted && !is_repeated {
            self.failed(error);
        } else {
            self.handshake_failed(error);
        }
    }

    /// Records the error, and wakes the callers that do not wait for another dial.
    fn failed(&self, error: &LinkError) {
        self.peer.view().failure.last_error = Some(error.clone());
        self.peer.dial_failed.notify_waiters();
    }

    /// Reports that this node has refused an incarnation of the peer.
    pub(super) fn refused_peer(&self, uid: Uid, refusal: &Refusal) {
        if *refusal == Refusal::Quarantined {
            // The peer has reached this node, so the error of the last dial is outdated.
            self.peer.view().failure.last_error = Some(quarantined_peer());
        }
        self.report_refusal(Some(uid), refusal, refusal.error(refusal.to_string()));
    }

    /// Reports that the peer has refused this node.
    pub(super) fn refused_by_peer(&self, refusal: &Refusal) {
        if *refusal == Refusal::Quarantined {
            self.event(|peer| NodeEvent::QuarantinedBy { peer });
        }
        let answering = self.answering_node(refusal);
        let explain = |error| self.core.explain_dial_error(&self.peer.address, error);
        let reason =
            explain(refusal.error(refusal.of_peer(&self.peer.address, self.core.address())));
        let error = explain(refusal.to_error(&self.peer.address, self.core.address()));
        let is_incompatible = matches!(refusal, Refusal::System { .. } | Refusal::Version { .. });
        {
            let mut view = self.peer.view();
            if let Refusal::System { system } = refusal {
                view.failure.other_system = Some(system.clone());
            }
            view.identity.address_conflict_at = (*refusal == Refusal::StaleIncarnation).then(now);
            view.failure.replaced_by.clone_from(&answering);
            view.failure.incompatibility = is_incompatible.then(|| error.to_string());
            view.failure.auth_failed = refusal.is_about_proof();
            view.failure.last_error = Some(error);
        }
        self.report_refusal(None, refusal, reason);
        if let Some(answered) = answering {
            self.event(|asked| NodeEvent::Introduced { asked, answered });
        }
    }

    fn report_refusal(&self, uid: Option<Uid>, cause: &Refusal, error: LinkError) {
        let failure = HandshakeFailure::of_peer(&self.peer.address, uid, error);
        if cause.is_about_proof() {
            self.core.observers.handshake_alarm(failure);
        } else {
            self.core.observers.handshake_notice(failure);
        }
    }

    /// Returns the address of the node that answered in place of the peer, if the refusal
    /// identifies that node.
    fn answering_node(&self, refusal: &Refusal) -> Option<Address> {
        match refusal {
            Refusal::WrongTarget { address } => Some(address.clone()),
            Refusal::OwnAddress => std::mem::take(&mut self.peer.view().identity.is_this_node)
                .then(|| self.core.address().clone()),
            _ => None,
        }
    }

    fn event(&self, make_event: impl FnOnce(Address) -> NodeEvent) {
        self.core.observers.event(make_event(self.peer.address.clone()));
    }
}
