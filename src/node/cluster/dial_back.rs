//! One-way connectivity detection: finds members that can dial this node, but that this node cannot
//! dial. See [`OneWay`].
//!
//! Without encryption, a node is admitted over the link that it has dialled. If the node's
//! advertised address is unreachable, the problem stays hidden until another node tries to join,
//! cannot reach the member, and stays out. The two members with the lowest addresses therefore dial
//! each member until the member answers or leaves. Two members dial because the first member may
//! itself be the unreachable node.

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
pub(crate) struct OneWay {
    doubted: LiteMap<UniqueAddress, Failures>,
    dial: JoinSet<(UniqueAddress, Option<Result<(), LinkError>>)>,
    /// The time of the next round of dials.
    next: Option<Instant>,
    /// The subject of the problem that is raised, if any.
    reported: Option<Subject>,
}

/// The failed dials of one member.
#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last: Option<LinkError>,
}

impl OneWay {
    /// Updates the set of members to check after a membership change, if this node is one of the
    /// members that dial.
    pub(crate) fn note_members(&mut self, core: &Core, machine: &Membership) {
        let staying = || machine.gossip().members().filter(|it| !it.status().is_ending());
        if !staying().take(DIALLERS).any(|member| member.node() == machine.own()) {
            return;
        }
        for node in staying().map(Member::node).filter(|node| *node != machine.own()) {
            let is_open = core.privacy(node.address().scheme()) == Some(Privacy::Plaintext);
            if is_open && !core.was_dialled(node) && self.doubted.len() < MOST_DOUBTED {
                self.doubted.entry(node.clone()).or_default();
                self.next.get_or_insert_with(|| now() + DIAL_EVERY);
            }
        }
    }

    /// Returns the time of the next round of dials, if any member remains to be checked.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.next
    }

    /// Starts a round of dials if the round is due. Skips members that have answered or left in the
    /// meantime.
    pub(crate) fn look(&mut self, core: &Arc<Core>, machine: &Membership) {
        if self.next.is_none_or(|at| at > now()) {
            return;
        }
        let stays = |node: &UniqueAddress| {
            machine.gossip().member(node).is_some_and(|it| !it.status().is_ending())
        };
        self.doubted.retain(|node, _| stays(node) && !core.was_dialled(node));
        self.report(core);
        self.next = (!self.doubted.is_empty()).then(|| now() + DIAL_EVERY);
        // Dial the members with the fewest failures first, so that every member gets a turn.
        let mut nodes: Vec<_> = self.doubted.iter().collect();
        nodes.sort_by_key(|(_, failures)| failures.count);
        nodes.truncate(MOST_DIALS.saturating_sub(self.dial.len()));
        for (node, _) in nodes {
            let (of, node) = (Arc::clone(core), node.clone());
            let dialling = async move {
                let answer = of.call_back(&node).await;
                (node, answer)
            };
            self.dial.spawn_on(dialling, &core.tasks.runtime);
        }
    }

    /// Waits for the next dial to finish, and records the result. Cancel safe.
    pub(crate) async fn dialled(&mut self, core: &Core) {
        let Some(dialled) = self.dial.join_next().await else {
            return std::future::pending().await;
        };
        if let Ok((node, Some(Err(error)))) = dialled {
            self.note_failure(core, &node, error);
        }
        // Members whose dials fail together are reported together.
        if self.dial.is_empty() {
            self.report(core);
        }
    }

    fn note_failure(&mut self, core: &Core, node: &UniqueAddress, error: LinkError) {
        // Count a failure only for a member that is known to be running. Crashes, process pauses
        // and partitions are left to the failure detector.
        let is_heard = core.peers.view(node.address(), |peer| now() < peer.heard_at() + DIAL_EVERY);
        if is_heard != Some(true) || !runs(core, node) {
            return;
        }
        if let Some(failures) = self.doubted.get_mut(node) {
            *failures = Failures { count: failures.count.saturating_add(1), last: Some(error) };
        }
    }

    fn report(&mut self, core: &Core) {
        let problem = self.problem(core);
        let subject = problem.as_ref().map(|problem| problem.subject.clone());
        let previous = std::mem::replace(&mut self.reported, subject);
        if let Some(previous) = previous.filter(|old| Some(old) != self.reported.as_ref()) {
            core.diagnostics().clear(Code::MemberNotDialable, previous);
        }
        problem.into_iter().for_each(|problem| core.diagnostics().raise(problem));
    }

    /// Returns a diagnostic about the member that cannot be dialled, or about this node if it
    /// cannot dial several members.
    fn problem(&self, core: &Core) -> Option<Diagnostic> {
        let failing = self.doubted.iter().filter(|(node, failures)| {
            failures.count >= FAILURES && runs(core, node) && !core.was_dialled(node)
        });
        let failing = Vec::from_iter(
            failing.filter_map(|(node, failures)| Some((node.address(), failures.last.as_ref()?))),
        );
        let (member, error) = *failing.first()?;
        if failing.len() == 1 {
            let message = "runs, but does not answer at this address, so nodes that join later may \
                           stay out; check the advertised address and the firewalls in between";
            let problem = Diagnostic::new(Code::MemberNotDialable, member, message);
            return Some(problem.with_link_error(Some(error)));
        }
        let message = "cannot dial several running members; check its outbound firewall, and the \
                       addresses that they advertise";
        let each = failing.iter().map(|(member, error)| format!("{member}: {}", error.reason()));
        let problem = Diagnostic::new(Code::MemberNotDialable, core.address(), message);
        Some(problem.caused_by(error.code()).with_detail(list(&Vec::from_iter(each))))
    }
}

fn runs(core: &Core, node: &UniqueAddress) -> bool {
    core.live_incarnation(node.address()).as_ref() == Some(node)
}

/// The number of members that dial the other members.
const DIALLERS: usize = 2;
/// The interval between rounds of dials, and the delay before the first round. By then, most
/// members have been dialled for other reasons.
const DIAL_EVERY: Duration = Duration::from_secs(3);
/// The number of failed dials after which the problem is reported. A single dial can fail on a busy
/// machine.
const FAILURES: u32 = 2;
/// The maximum number of concurrent dials. The limit leaves capacity for other [identity
/// checks](crate::node::link).
const MOST_DIALS: usize = 4;
const MOST_DOUBTED: usize = 256;
