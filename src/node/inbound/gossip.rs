//! The dispatch of the membership protocols' PDUs, which only a possible member may send.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use super::Dispatcher;
use crate::address::UniqueAddress;
use crate::membership::pdu::says_no_member;
use crate::node::clock::now;
use crate::node::observers::Counters;
use crate::transport::{LinkError, LinkErrorKind};

impl Dispatcher {
    pub(super) fn handle_gossip(&mut self, pdu: &[u8]) {
        Counters::add(&self.core.observers.counters.gossip_in, 1);
        if self.from.peer.view().is_client_only() {
            return self.report_client_only(pdu);
        }
        if let Some(from) = self.possible_member() {
            let outcome = catch_unwind(AssertUnwindSafe(|| self.core.gossip.receive(from, pdu)));
            // Consult the throttle only after a panic, because other log lines share the budget.
            if let Some(held_back) = outcome.err().and_then(|_| self.core.log.admit()) {
                tracing::error!(peer = %from, held_back, "the gossip sink panicked");
            }
        }
    }

    /// Returns the peer, unless it cannot be a member.
    pub(super) fn possible_member(&self) -> Option<&UniqueAddress> {
        let view = self.from.peer.view();
        let may_be_member = self.is_active && !view.is_client_only();
        self.from.node.as_ref().filter(|_| may_be_member)
    }

    pub(super) fn handle_roster(&self, pdu: &[u8]) {
        if !self.possible_member().is_some_and(|from| self.core.gossip.receive_roster(from, pdu)) {
            Counters::add(&self.core.observers.counters.roster_refused, 1);
        }
    }

    /// Reports why the peer cannot become a member, and repeats the report before it expires.
    fn report_client_only(&mut self, pdu: &[u8]) {
        let Some(from) = self.from.node.as_ref().filter(|from| !from.address().is_nowhere()) else {
            return;
        };
        let now = now();
        // Members probe the addresses of lost members, so an answer that merely denies membership
        // is not an attempt to join.
        let is_due = self
            .client_only_reported_at
            .is_none_or(|reported_at| now >= reported_at + CLIENT_ONLY_REPORT_INTERVAL);
        if is_due && !says_no_member(pdu) {
            self.client_only_reported_at = Some(now);
            let reason = "the peer asks to join, but presented a client-only certificate; a \
                 member's certificate must allow both serverAuth and clientAuth";
            let mut error = LinkError::new(LinkErrorKind::PeerCertificate, reason);
            if let Some(caller) = self.from.peer.view().mismatched_source_ip(from.address()) {
                let detail = format!("connection from {caller}");
                error = error
                    .with_message(format!("{reason}; {detail}"))
                    .with_summary(reason, Some(detail));
            }
            self.core.observers.refused(from.address(), Some(from.uid()), error);
        }
    }
}

/// The interval at which the report that a peer cannot be a member is repeated. A handshake failure
/// expires after a minute.
const CLIENT_ONLY_REPORT_INTERVAL: Duration = Duration::from_secs(30);
