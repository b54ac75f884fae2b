//! Members that can dial this node, and that it cannot dial: [`OneWay`].
//!
//! Where links are not encrypted, a node is let in over the link that it has dialled. If its
//! address leads nowhere, all is well until a node joins later, which cannot reach it and stays
//! out. So the first two members dial it, until it answers or is no member any more: two, since it
//! may be the first one itself.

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

/// The members that have yet to answer at their addresses.
#[derive(Debug, Default)]
pub(crate) struct OneWay {
    doubted: LiteMap<UniqueAddress, Failures>,
    dial: JoinSet<(UniqueAddress, Option<Result<(), LinkError>>)>,
    /// Not dialled again before.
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
    /// Notes who has yet to answer after members have come or gone, if this node is to dial them.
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

    /// Returns when there is somebody to dial.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.next
    }

    /// Dials them, if it is time, but for those that have answered meanwhile or are gone.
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
        // Who has failed least often goes first, so that all get their turn.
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

    /// Waits for the end of the next dial. Cancel safe.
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
        // That it has crashed, stands still or is cut off is for the failure detector to say.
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

    /// Reports the member that cannot be dialled, or this node if it cannot dial several members.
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

/// Members that dial the others.
const DIALLERS: usize = 2;
/// The time to the first dial, by which most have been dialled anyway, and between two.
const DIAL_EVERY: Duration = Duration::from_secs(3);
/// Dials that fail before it is said: one may, on a machine that is busy.
const FAILURES: u32 = 2;
/// Dials at the same time, which leave room for other [doubts](crate::node::link).
const MOST_DIALS: usize = 4;
const MOST_DOUBTED: usize = 256;
