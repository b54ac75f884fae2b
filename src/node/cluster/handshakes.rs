//! Handshake failure diagnostics: determines which failures are resolved, and which to show first.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::join_diagnostics::differs_only_in_scheme;
use crate::address::{Address, Uid, UniqueAddress};
use crate::deterministic::HashMap;
use crate::membership::member::MemberStatus;
use crate::membership::state::ClusterState;
use crate::node::core::Core;
use crate::node::diagnostics::{Caller, HandshakeFailure};
use crate::node::peer::Peer;

/// The most recent link with a peer.
struct LastLink {
    peer: Address,
    uid: Option<Uid>,
    linked_at: Instant,
    is_up: bool,
}

/// Returns the unresolved handshake failures, and removes the resolved failures from the registry.
pub(super) fn unresolved(core: &Core, state: &ClusterState) -> Vec<HandshakeFailure> {
    let failures = core.diagnostics().handshakes();
    if failures.is_empty() {
        return Vec::new();
    }
    let links =
        Vec::from_iter(core.peers.remote().iter().filter_map(|peer| LastLink::for_peer(peer)));
    let mut unresolved = Vec::new();
    for (failed_at, failure) in &failures {
        let is_outdated = failures.iter().any(|(later, other)| {
            later > failed_at && supersedes(other, failure, *later - *failed_at)
        });
        if is_outdated || links.iter().any(|link| link.resolves(core, state, *failed_at, failure)) {
            core.diagnostics().clear_handshake(*failed_at, failure);
        } else {
            unresolved.push(failure.clone());
        }
    }
    unresolved
}

/// Sorts failures by relevance, because only the first few are shown. Known and dialled nodes come
/// first, then their hosts, then unknown origins. Within each class, the first failure of every
/// origin precedes any second failure.
pub(super) fn by_relevance(
    mut failures: Vec<HandshakeFailure>,
    known: &[&Address],
) -> Vec<HandshakeFailure> {
    failures.sort_by_cached_key(|failure| failure.diagnostic().to_string());
    let mut occurrences = HashMap::<String, usize>::default();
    failures.sort_by_cached_key(|failure| {
        let Some(origin) = failure.origin() else { return (0, 1) };
        let rank = if known.iter().any(|node| node.as_str() == origin) {
            0
        } else if known.iter().any(|node| node.host() == origin.trim_matches(['[', ']'])) {
            1
        } else {
            2
        };
        (rank, *occurrences.entry(origin.to_owned()).and_modify(|count| *count += 1).or_insert(1))
    });
    failures
}

impl LastLink {
    /// Returns the peer's latest link, or `None` for clients, including nodes that have presented a
    /// client certificate.
    fn for_peer(peer: &Peer) -> Option<Self> {
        let view = peer.view();
        if peer.address.is_nowhere() || view.is_client_only() {
            return None;
        }
        Some(Self {
            peer: peer.address.clone(),
            uid: view.peer.as_ref().map(UniqueAddress::uid),
            linked_at: view.link.linked_at?,
            is_up: view.link.up_since.is_some(),
        })
    }

    /// Returns whether this link shows that a failure at the time `failed_at` has been resolved.
    fn resolves(
        &self,
        core: &Core,
        state: &ClusterState,
        failed_at: Instant,
        failure: &HandshakeFailure,
    ) -> bool {
        let is_new = self.linked_at > failed_at;
        match (&failure.caller, &failure.peer) {
            // A successful link from a node proves nothing about a client on the same host.
            (Caller::Client(_), _) => false,
            (Caller::Anonymous(host), _) => {
                is_new
                    && (failure.disputed.as_ref() == Some(&self.peer)
                        || may_be_at(&self.peer, host))
            }
            (_, Some(peer)) if *peer == self.peer => {
                // A node that cannot be dialled cannot become a member, even if the link that the
                // node opened is up.
                let has_answered =
                    |uid| core.is_address_verified(&UniqueAddress::new(peer.clone(), uid));
                let is_admitted = failure.uid.is_none_or(has_answered);
                let mut members = state.members().iter();
                let is_member = members.any(|member| {
                    member.status() == MemberStatus::Up && member.node().address() == peer
                });
                (self.is_up || is_new) && is_admitted
                    || is_new && (is_member || self.uid != failure.uid)
            }
            (_, peer) => {
                self.is_up && peer.iter().any(|peer| differs_only_in_scheme(&self.peer, peer))
            }
        }
    }
}

/// Returns whether a later failure supersedes an earlier failure of the same node, because the node
/// has restarted or the earlier failure has not recurred for a while.
fn supersedes(later: &HandshakeFailure, earlier: &HandshakeFailure, interval: Duration) -> bool {
    let was_restarted = later.uid.zip(earlier.uid).is_some_and(|(new, old)| new != old);
    later.named_peer().is_some_and(|peer| earlier.named_peer() == Some(peer))
        && (was_restarted || interval > RECURRENCE_TIMEOUT)
}

/// Returns whether a node may run on `host`. A host name can stand for any IP address.
fn may_be_at(node: &Address, host: &str) -> bool {
    node.host().parse::<IpAddr>().is_err() || host.trim_matches(['[', ']']) == node.host()
}

/// The time within which a failure recurs if the cause persists.
const RECURRENCE_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{LinkError, LinkErrorKind};

    fn node(host: &str) -> Address {
        format!("tls://Shop@{host}:2551").parse().unwrap()
    }

    fn error(message: &str) -> LinkError {
        LinkError::new(LinkErrorKind::PeerCertificate, message)
    }

    #[test]
    fn anonymous_peer_is_matched_by_ip_address() {
        assert!(may_be_at(&node("10.0.0.7"), "10.0.0.7") && may_be_at(&node("till"), "10.0.0.7"));
        assert!(!may_be_at(&node("10.0.0.70"), "10.0.0.7") && may_be_at(&node("[::1]"), "[::1]"));
    }

    #[test]
    fn known_nodes_sort_first_and_unknown_origins_interleave() {
        let member = node("10.0.0.8");
        let sorted = vec![
            HandshakeFailure::of_peer(&member, Some(Uid::new(1)), error("secret")),
            HandshakeFailure::of_peer(&node("10.0.0.9"), None, error("expired")),
            HandshakeFailure::of_host("10.0.0.8", error("expired")),
            HandshakeFailure::of_host("10.0.0.1", error("expired in April")),
            HandshakeFailure::of_host("10.0.0.2", error("none")),
            HandshakeFailure::of_host("10.0.0.1", error("expired in May")),
        ];
        assert_eq!(by_relevance(sorted.iter().rev().cloned().collect(), &[&member]), sorted);
    }

    #[test]
    fn stale_failure_is_superseded_by_later_failure_of_same_node() {
        let failure = |host| HandshakeFailure::of_peer(&node(host), None, error(""));
        let is_old = |(host, seconds)| {
            supersedes(&failure(host), &failure("a"), Duration::from_secs(seconds))
        };
        assert_eq!([("a", 1), ("a", 9), ("b", 9)].map(is_old), [false, true, false]);
    }
}
