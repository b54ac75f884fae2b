//! Join diagnostics: the reasons why a node cannot find its cluster.
//!
//! The reasons appear in `explain()` and in the log, and are returned to callers that wait for the
//! node to join.

use std::time::{Duration, Instant};

use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::backoff::Backoff;
use crate::diagnostic::Code;
use crate::membership::explain::{Explanation, JoinProgress};
use crate::membership::machine::Membership;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::input::DialError;
use crate::node::peer::{AssociationView, Peer};
use crate::transport::{LinkError, LinkErrorKind};

/// Schedules the reports of a stalled search for the cluster, with exponential backoff.
#[derive(Debug, Default)]
pub(crate) struct ReportSchedule {
    /// When the next report is due, and the intervals of the following reports.
    next: Option<(Instant, Backoff)>,
    /// When to check whether any seed can be reached, until the first report about the search.
    seed_check_at: Option<Instant>,
}

impl ReportSchedule {
    /// Records whether the node is currently searching for its cluster, and returns whether a
    /// report is due.
    pub(crate) fn is_due(&mut self, now: Instant, is_searching: bool) -> bool {
        if !is_searching {
            *self = Self::default();
            return false;
        }
        if self.next.is_none() {
            self.seed_check_at = Some(now + SEED_CHECK_INTERVAL);
        }
        let intervals = Backoff::new(2 * FIRST_REPORT_DELAY, MAX_REPORT_INTERVAL);
        let (due, intervals) = self.next.get_or_insert((now + FIRST_REPORT_DELAY, intervals));
        let is_due = now >= *due;
        if is_due {
            *due = now + intervals.next_delay();
            self.stop_seed_checks();
        }
        is_due
    }

    /// Returns whether it is time to check that a seed can be reached.
    pub(crate) fn is_seed_check_due(&mut self, now: Instant) -> bool {
        let is_due = self.seed_check_at.is_some_and(|due| now >= due);
        if is_due {
            self.seed_check_at = Some(now + SEED_CHECK_INTERVAL);
        }
        is_due
    }

    /// Ends the checks of the seeds for the current search.
    pub(crate) fn stop_seed_checks(&mut self) {
        self.seed_check_at = None;
    }
}

/// Returns the nodes that have not answered this node's join requests, each with the reason.
pub(crate) fn silent_seeds(
    core: &Core,
    machine: &Membership,
    explanation: &Explanation,
) -> Vec<(Address, LinkError)> {
    let contacted = match &explanation.joining {
        Some(JoinProgress::Asking { seeds, .. }) => seeds,
        Some(JoinProgress::Returning { asked, .. }) => asked,
        Some(JoinProgress::Barred { out_of_reach }) => out_of_reach,
        _ => return Vec::new(),
    };
    // Seeds ignore a node with a client certificate, so their silence is then expected.
    let may_be_member = core.client_only_reason(core.address()).is_none();
    let silent = contacted.iter().filter_map(|address| {
        let last_error = core.peers.view(address, |peer| {
            let view = peer.view();
            let Some(since) = view.link.up_since else { return view.failure.last_error.clone() };
            let is_silent = may_be_member
                && !view.identity.dialled_as_client
                && !machine.has_heard(now(), address);
            if is_silent && is_refused_one_way(&view) {
                return view.failure.last_error.clone();
            }
            // A link stays up for a while after a partition starts. A working idle link has traffic
            // after each ping, so allow one and a half ping intervals.
            let has_traffic =
                (now() - peer.last_read_at()) / 3 * 2 < core.settings.association.ping_interval;
            (is_silent && has_traffic && now() >= since + ANSWER_TIMEOUT)
                .then(|| no_answer(NO_ANSWER_MESSAGE))
        });
        Some((address.clone(), missing_transport(core, address).or(last_error.flatten())?))
    });
    silent.collect()
}

/// Returns the seeds that may be in another cluster and do not answer, each with its error.
///
/// A link to another seed says nothing about these seeds, because the other seed may not be in any
/// cluster.
pub(crate) fn silent_foreign_seeds(core: &Core, machine: &Membership) -> Vec<(Address, LinkError)> {
    let is_alone = machine.gossip().member_count() <= 1;
    // Such a seed has answered. It has no link only because it was removed from this cluster before
    // this node joined.
    let was_removed = |node: &UniqueAddress| !is_alone && machine.gossip().has_tombstone(node);
    let silent = |address: Address| {
        let view = core.peers.view(&address, |peer| {
            let view = peer.view();
            let has_answered =
                view.link.up_since.is_some() || view.peer.as_ref().is_some_and(was_removed);
            (has_answered, view.failure.last_error.clone())
        });
        let (is_up, error) = view.unwrap_or_default();
        let error = missing_transport(core, &address).or(error).filter(|_| !is_up);
        // A seed that has not been dialled yet may be a member under another name, so only a lone
        // member reports such a seed.
        let error = error.or_else(|| (is_alone && !is_up).then(|| no_answer("no answer")))?;
        Some((address, error))
    };
    machine.seeds_elsewhere().into_iter().filter_map(silent).collect()
}

/// Returns an error if this node has neither a link to the address nor a transport for its scheme.
///
/// This can happen because a seed may advertise an address other than the address at which it was
/// dialled.
fn missing_transport(core: &Core, address: &Address) -> Option<LinkError> {
    let scheme = address.scheme();
    let is_up = || core.peers.view(address, |peer| peer.view().link.up_since.is_some());
    (!core.transports.contains_key(scheme) && is_up() != Some(true))
        .then(|| DialError::UnknownScheme(scheme.to_owned()).into())
}

fn no_answer(message: &str) -> LinkError {
    LinkError::new(LinkErrorKind::Timeout, message)
}

/// Returns why this node has no link to a node that should be a member. An active handshake refusal
/// takes precedence, because it is more informative than the error of the last dial.
pub(crate) fn link_error(core: &Core, node: &Address) -> Option<LinkError> {
    let (state, is_client_only, last_error) = core.peers.view(node, |peer| {
        let view = peer.view();
        (view.state, view.is_client_only(), view.failure.last_error.clone())
    })?;
    if state == AssociationState::Up {
        let message = "a peer with a client-only certificate claims this address";
        return is_client_only.then(|| LinkError::new(LinkErrorKind::Authentication, message));
    }
    let mut refusals = core.diagnostics().handshakes().into_iter().map(|(_, failure)| failure);
    let refusal = refusals.find(|failure| failure.named_peer() == Some(node));
    refusal.map(|failure| failure.error).or(last_error)
}

/// Returns whether a certificate, secret or scheme mismatch separates this node from all of its
/// running seeds, or whether any seed is outdated and may thus be in a cluster that cannot answer.
///
/// Returns `None` if no seed is known to be running. Silence does not prove that the seeds which
/// refused this node earlier are gone.
pub(crate) fn fails_authentication(core: &Core, machine: &Membership) -> Option<bool> {
    let is_outdated = |peer: &Peer| {
        let view = peer.view();
        let last_error = view.failure.last_error.as_ref().filter(|_| view.link.up_since.is_none());
        last_error.is_some_and(|error| error.code() == Code::LinkOutdatedPeer)
    };
    if machine.known_elsewhere().any(|seed| core.peers.view(seed, is_outdated) == Some(true)) {
        return Some(true);
    }
    // Seeds ignore a node with a client certificate, even if there is a link.
    let is_client = core.client_only_reason(core.address()).is_some();
    let is_refused = |peer: &Peer| {
        let view = peer.view();
        match view.link.up_since {
            Some(_) => Some(
                is_client || !machine.has_heard(now(), &peer.address) && is_refused_one_way(&view),
            ),
            None => {
                let kind = view.last_error_kind()?;
                // While a cluster migrates to TLS, the seed list names this node under both
                // schemes.
                let is_other_scheme = kind == LinkErrorKind::TlsMismatch
                    && !differs_only_in_scheme(core.address(), &peer.address);
                (kind.is_authentication() || is_other_scheme).then_some(true)
            }
        }
    };
    let running: Vec<_> =
        machine.known_elsewhere().filter_map(|seed| core.peers.view(seed, is_refused)?).collect();
    if running.is_empty() {
        return are_seed_ports_released(core, machine).then_some(false);
    }
    Some(!running.contains(&false))
}

/// Returns whether no process of another user can still hold the port of a seed, on a node that
/// trusts only its user. Otherwise a short-lived process could block formation for good.
fn are_seed_ports_released(core: &Core, machine: &Membership) -> bool {
    let is_released = |seed: &Address| {
        let kind = core.peers.view(seed, |peer| peer.view().last_error_kind()).flatten();
        core.may_need_user_secret(seed)
            && matches!(kind, Some(LinkErrorKind::Connect | LinkErrorKind::Refused))
    };
    core.secrets.verifies_listeners() && machine.known_elsewhere().all(is_released)
}

/// Returns whether this node's configuration prevents every seed from ever listening to it, whether
/// or not the seeds are running.
///
/// This is the case if the node has a client certificate, or may not dial any of the seeds.
pub(crate) fn is_ignored_by_all_seeds(core: &Core, machine: &Membership) -> bool {
    let mut has_seeds = false;
    let mut may_dial = false;
    for seed in machine.known_elsewhere() {
        // While a cluster migrates to TLS, the seed list names this node under both schemes.
        if !differs_only_in_scheme(core.address(), seed) {
            let transport = core.transports.get(seed.scheme());
            has_seeds = true;
            may_dial |=
                transport.is_some_and(|transport| core.plaintext.allows(&**transport, seed.host()));
        }
    }
    has_seeds && (!may_dial || core.client_only_reason(core.address()).is_some())
}

/// Returns whether a peer has dialled this node while this node's own dials to the peer fail
/// authentication. The peer's statements about its cluster are then ignored.
fn is_refused_one_way(view: &AssociationView) -> bool {
    view.identity.dial_answered_by != view.peer
        && view.last_error_kind().is_some_and(LinkErrorKind::is_authentication)
}

/// Returns whether two addresses differ but have the same host and port, as after a change of
/// scheme.
pub(super) fn differs_only_in_scheme(node: &Address, other: &Address) -> bool {
    node != other && (node.host(), node.port()) == (other.host(), other.port())
}

/// Returns the first seed and the reason why it will never admit this node, if all seeds are
/// incompatible.
pub(crate) fn all_seeds_incompatible(
    core: &Core,
    progress: Option<&JoinProgress>,
) -> Option<(Address, String)> {
    let Some(JoinProgress::Asking { seeds, .. }) = progress else { return None };
    let reasons: Option<Vec<_>> = seeds.iter().map(|seed| incompatibility(core, seed)).collect();
    seeds.first().cloned().zip(reasons?.into_iter().next())
}

/// Returns the reason why `seed` will never admit this node, if there is one.
fn incompatibility(core: &Core, seed: &Address) -> Option<String> {
    if let Some(error) = missing_transport(core, seed) {
        return Some(error.to_string());
    }
    core.peers.view(seed, |peer| peer.view().failure.incompatibility.clone()).flatten()
}

/// The error message for a node that has a link but does not answer queries about its cluster.
const NO_ANSWER_MESSAGE: &str = "connected, but no answer; the peer may have been told to leave, \
     or may treat this node as a client";
/// How long a link must have been up before a missing answer is reported.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between checks that a seed can be reached. The value is just below the default
/// interval between queries to the seeds, which wake the membership task.
const SEED_CHECK_INTERVAL: Duration = Duration::from_millis(900);
/// The delay before the first report of a stalled search.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(10);
/// The maximum interval between two reports.
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(60 * 60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_back_off_and_reset_after_success() {
        let start = Instant::now();
        let mut schedule = ReportSchedule::default();
        let mut is_due_at = |second, is_searching| {
            schedule.is_due(start + Duration::from_secs(second), is_searching)
        };
        let due: Vec<_> = (0..100).filter(|second| is_due_at(*second, true)).collect();
        assert_eq!(due, [10, 30, 70]);
        assert!(
            !is_due_at(100, false)
                && !is_due_at(101, true)
                && !is_due_at(110, true)
                && is_due_at(111, true)
        );
    }
}
