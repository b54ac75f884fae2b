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
use crate::diagnostic::{Code, Diagnostic};
use crate::membership::Member;
use crate::membership::machine::Membership;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::transport::{LinkError, Privacy};

/// The members that have yet to answer at their addresses.
#[derive(Debug, Default)]
pub(crate) struct OneWay {
    /// Each member with the number of its failed dials.
    doubted: LiteMap<UniqueAddress, u32>,
    dial: JoinSet<(UniqueAddress, Option<Result<(), LinkError>>)>,
    /// Not dialled again before.
    next: Option<Instant>,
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
        self.doubted.retain(|node, _| {
            let is_doubted = stays(node) && !core.was_dialled(node);
            if !is_doubted || !runs(core, node) {
                core.diagnostics().clear(Code::MemberNotDialable, node.address());
            }
            is_doubted
        });
        self.next = (!self.doubted.is_empty()).then(|| now() + DIAL_EVERY);
        // Who has failed least often goes first, so that all get their turn.
        let mut nodes: Vec<_> = self.doubted.iter().collect();
        nodes.sort_by_key(|(_, failures)| **failures);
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
            self.note_failure(core, &node, &error);
        }
    }

    fn note_failure(&mut self, core: &Core, node: &UniqueAddress, error: &LinkError) {
        // That it has crashed, stands still or is cut off is for the failure detector to say.
        let is_heard = core.peers.view(node.address(), |peer| now() < peer.heard_at() + DIAL_EVERY);
        if is_heard != Some(true) || !runs(core, node) {
            return;
        }
        let Some(failures) = self.doubted.get_mut(node) else { return };
        *failures = failures.saturating_add(1);
        if *failures >= FAILURES {
            let message = format!(
                "runs, but does not answer at this address when {} dials it, so nodes that join \
                 later may stay out; check the advertised address and the firewalls in between",
                core.address()
            );
            let problem = Diagnostic::new(Code::MemberNotDialable, node.address(), message);
            core.diagnostics().raise(problem.with_link_error(Some(error)));
        }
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
