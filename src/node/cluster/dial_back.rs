//! One-way connectivity detection: finds members that can dial this node, but that this node cannot
//! dial. See [`DialBackCheck`].
//!
//! Without encryption, a node is admitted over the link that it has dialled. If the node's
//! advertised address is unreachable, the problem stays hidden until another node tries to join,
//! cannot reach the member, and stays out. The two members with the lowest addresses therefore dial
//! each member until the member answers or leaves. Two members dial because the first member may
//! itself be the unreachable node.
//!
//! These members report an address at which no node answers within 10 s. Over TLS, such a node is
//! not admitted (`address_check.rs`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use litemap::LiteMap;
use tokio::task::JoinSet;

use crate::address::UniqueAddress;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::membership::Member;
use crate::membership::explain::list;
use crate::membership::machine::Membership;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::transport::{LinkError, Privacy};

/// The members that have not yet answered at their addresses.
#[derive(Debug, Default)]
pub(crate) struct DialBackCheck {
    unverified: LiteMap<UniqueAddress, Failures>,
    dials: JoinSet<(UniqueAddress, Option<Result<(), LinkError>>)>,
    /// The time of the next round of dials.
    next_round: Option<Instant>,
    /// The subject of the problem that is raised, if any.
    reported: Option<Subject>,
}

/// The failed dials of one member.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last_error: Option<LinkError>,
}

impl DialBackCheck {
    /// Updates the set of members to check after a membership change, if this node is one of the
    /// members that dial.
    pub(crate) fn update_members(&mut self, core: &Core, machine: &Membership) {
        let staying = || machine.gossip().members().filter(|member| !member.status().is_ending());
        if !staying().take(DIALLERS).any(|member| member.node() == machine.own()) {
            return;
        }
        for node in staying().map(Member::node).filter(|node| *node != machine.own()) {
            let is_plaintext = core.privacy(node.address().scheme()) == Some(Privacy::Plaintext);
            if is_plaintext && !core.was_dialled(node) && self.unverified.len() < MAX_UNVERIFIED {
                self.unverified.entry(node.clone()).or_default();
                self.next_round.get_or_insert_with(|| now() + DIAL_INTERVAL);
            }
        }
    }

    /// Returns the time of the next round of dials, if any member remains to be checked.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.next_round
    }

    /// Starts a round of dials if the round is due. Skips members that have answered or left in the
    /// meantime.
    pub(crate) fn poll(&mut self, core: &Arc<Core>, machine: &Membership) {
        if self.next_round.is_none_or(|due| due > now()) {
            return;
        }
        let stays = |node: &UniqueAddress| {
            machine.gossip().member(node).is_some_and(|member| !member.status().is_ending())
        };
        self.unverified.retain(|node, _| stays(node) && !core.was_dialled(node));
        self.report(core);
        self.next_round = (!self.unverified.is_empty()).then(|| now() + DIAL_INTERVAL);
        // Dial the members with the fewest failures first, so that every member gets a turn.
        let mut nodes: Vec<_> = self.unverified.iter().collect();
        nodes.sort_by_key(|(_, failures)| failures.count);
        nodes.truncate(MAX_DIALS.saturating_sub(self.dials.len()));
        for (node, _) in nodes {
            let task_core = Arc::clone(core);
            let node = node.clone();
            let dialling = async move {
                let result = task_core.verify_address(&node).await;
                (node, result)
            };
            core.tasks.spawn_in(&mut self.dials, dialling);
        }
    }

    /// Waits for the next dial to finish, and records the result. Cancel safe.
    pub(crate) async fn finish_dial(&mut self, core: &Core) {
        let Some(dialled) = self.dials.join_next().await else {
            return std::future::pending().await;
        };
        if let Ok((node, Some(Err(error)))) = dialled {
            self.record_failure(core, &node, error);
        }
        // Members whose dials fail together are reported together.
        if self.dials.is_empty() {
            self.report(core);
        }
    }

    fn record_failure(&mut self, core: &Core, node: &UniqueAddress, error: LinkError) {
        // Count a failure only for a member that is known to be running. Crashes, process pauses
        // and partitions are left to the failure detector.
        let is_active =
            core.peers.view(node.address(), |peer| now() < peer.last_read_at() + DIAL_INTERVAL);
        if is_active != Some(true) || !has_active_link(core, node) {
            return;
        }
        if let Some(failures) = self.unverified.get_mut(node) {
            *failures =
                Failures { count: failures.count.saturating_add(1), last_error: Some(error) };
        }
    }

    fn report(&mut self, core: &Core) {
        let problem = self.problem(core);
        let subject = problem.as_ref().map(|problem| problem.subject.clone());
        let previous = std::mem::replace(&mut self.reported, subject);
        if let Some(previous) = previous.filter(|old| Some(old) != self.reported.as_ref()) {
            core.diagnostics().clear(Code::MemberNotDialable, previous);
        }
        if let Some(problem) = problem {
            core.diagnostics().raise(problem);
        }
    }

    /// Returns a diagnostic about the member that cannot be dialled, or about this node if it
    /// cannot dial several members.
    fn problem(&self, core: &Core) -> Option<Diagnostic> {
        let failing = self.unverified.iter().filter(|(node, failures)| {
            failures.count >= FAILURE_THRESHOLD
                && has_active_link(core, node)
                && !core.was_dialled(node)
        });
        let failing =
            Vec::from_iter(failing.filter_map(|(node, failures)| {
                Some((node.address(), failures.last_error.as_ref()?))
            }));
        let (member, error) = *failing.first()?;
        if failing.len() == 1 {
            let message = "is running but does not answer at this address, so new nodes may be \
                 unable to join; check the advertised address and the firewalls in between";
            let problem = Diagnostic::new(Code::MemberNotDialable, member, message);
            return Some(problem.with_link_error(Some(error)));
        }
        let message = "cannot dial several running members; check its outbound firewall, and the \
                       addresses that they advertise";
        let details = failing.iter().map(|(member, error)| format!("{member}: {}", error.reason()));
        let problem = Diagnostic::new(Code::MemberNotDialable, core.address(), message);
        Some(problem.caused_by(error.code()).with_detail(list(&Vec::from_iter(details))))
    }
}

fn has_active_link(core: &Core, node: &UniqueAddress) -> bool {
    core.live_incarnation(node.address()).as_ref() == Some(node)
}

/// The number of members that dial the other members.
const DIALLERS: usize = 2;
/// The interval between rounds of dials, and the delay before the first round. By then, most
/// members have been dialled for other reasons.
const DIAL_INTERVAL: Duration = Duration::from_secs(3);
/// The number of failed dials after which the problem is reported. A single dial can fail on a busy
/// machine.
const FAILURE_THRESHOLD: u32 = 2;
/// The maximum number of concurrent dials. The limit leaves capacity for other [identity
/// checks](crate::node::link).
const MAX_DIALS: usize = 4;
const MAX_UNVERIFIED: usize = 256;
