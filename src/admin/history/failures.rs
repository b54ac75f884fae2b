//! Tracking of recent failures: downed members and panicked actors, which are reported until they
//! are resolved.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::address::Address;
use crate::association::AssociationState;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::ClusterEvent;
use crate::membership::explain::Explanation;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::link_error;
use crate::node::{Node, WeakNode};
use crate::path::ActorPath;
use crate::transport::LinkErrorKind;

/// The failures that an operator needs to know about, until they are resolved or expire.
#[derive(Default)]
pub(in crate::admin) struct Troubles {
    /// The unresolved failures, each with the time at which it was recorded.
    lately: Mutex<VecDeque<(Instant, Trouble)>>,
    /// The time at which this node saw each member join.
    joined: Mutex<HashMap<Address, Instant>>,
    /// The members that are leaving. Such a member is never reported as missing, even if it is
    /// downed.
    leaving: Mutex<HashSet<Address>>,
    /// The time of this node's latest rejoin. The node missed the membership changes that happened
    /// while the node was outside the cluster.
    renewed: Mutex<Option<Instant>>,
}

#[derive(Clone, PartialEq)]
enum Trouble {
    /// A member was downed. `heard` is the time of the last contact with the member. `others` holds
    /// the other nodes on the member's host, which do not count as its replacement.
    Lost {
        member: Member,
        heard: Option<Instant>,
        others: HashSet<Address>,
        /// The member's cluster, until the cluster has removed the member. Before the removal, the
        /// downing may be the decision of only one side of a partition.
        open_in: Option<ClusterId>,
    },
    /// An actor panicked.
    Panicked(ActorPath),
}

impl Troubles {
    pub(super) fn changed(&self, event: &ClusterEvent, node: &WeakNode) {
        match event {
            ClusterEvent::Joined(member)
            | ClusterEvent::WeaklyUp(member)
            | ClusterEvent::Up(member) => {
                self.joined.lock().entry(member.node().address().clone()).or_insert_with(now);
                self.leaving.lock().remove(member.node().address());
            }
            ClusterEvent::Leaving(member) | ClusterEvent::Exited(member) => {
                self.leaving.lock().insert(member.node().address().clone());
            }
            ClusterEvent::Renewed { .. } => *self.renewed.lock() = Some(now()),
            ClusterEvent::Removed { member, .. } => {
                self.joined.lock().remove(member.node().address());
                self.leaving.lock().remove(member.node().address());
                self.confirm(member);
            }
            _ => {}
        }
        match event {
            ClusterEvent::Downed(member)
                if !self.leaving.lock().contains(member.node().address()) =>
            {
                let node = node.upgrade();
                let heard = node.as_ref().and_then(|node| last_heard(node, member));
                let open_in = node.as_ref().and_then(|node| node.cluster().state().cluster());
                let others = node.map(|node| self.neighbours(&node, heard)).unwrap_or_default();
                self.lose((member, open_in), heard, others);
            }
            // This includes a downed node that appears in another cluster than the cluster that
            // downed it. The failure is resolved immediately, because the node may have left
            // gracefully by the time of the next query.
            ClusterEvent::Joined(member)
            | ClusterEvent::WeaklyUp(member)
            | ClusterEvent::Up(member)
            | ClusterEvent::Leaving(member)
            | ClusterEvent::Exited(member)
            | ClusterEvent::Removed { member, previous: MemberStatus::Exiting } => {
                self.mend(std::slice::from_ref(member));
            }
            _ => {}
        }
    }

    /// Returns the members that already ran alongside a downed member, and so cannot be its
    /// replacement.
    ///
    /// A member that joined after the last contact (`heard`) may be the replacement. If this node
    /// never had contact with the downed member, any member may be.
    fn neighbours(&self, node: &Node, heard: Option<Instant>) -> HashSet<Address> {
        let members = node.cluster().members();
        let addresses = members.iter().map(|it| it.node().address());
        addresses.filter(|it| self.was_there(it, heard)).cloned().collect()
    }

    /// Returns whether a member had already joined at `heard`, the time of the last contact with a
    /// downed member.
    fn was_there(&self, member: &Address, heard: Option<Instant>) -> bool {
        let joined = self.joined.lock();
        heard.is_some_and(|heard| joined.get(member).is_none_or(|joined| *joined <= heard))
    }

    /// Returns whether a member with another address has answered at the address of a downed node.
    /// A member that already ran alongside the downed node does not count, because a host name may
    /// simply resolve to the wrong host.
    fn is_back_elsewhere(&self, node: &Node, lost: &Address, heard: Option<Instant>) -> bool {
        let answered = node.core().peers.view(lost, |peer| peer.view().replaced_by.clone());
        let members = node.cluster().members();
        answered.flatten().is_some_and(|it| {
            members.iter().any(|member| lives_at(member, &it)) && !self.was_there(&it, heard)
        })
    }

    fn lose(
        &self,
        (member, open_in): (&Member, Option<ClusterId>),
        heard: Option<Instant>,
        mut others: HashSet<Address>,
    ) {
        others.extend(self.lately.lock().iter().filter_map(|(_, it)| it.of_node()).cloned());
        others.retain(|other| other.host() == member.node().address().host());
        self.note(Trouble::Lost { member: member.clone(), heard, others, open_in });
    }

    /// Records the removal of a downed member, which shows that all members agree on the downing.
    fn confirm(&self, removed: &Member) {
        for (_, trouble) in self.lately.lock().iter_mut() {
            match trouble {
                Trouble::Lost { member, open_in, .. } if member.node() == removed.node() => {
                    *open_in = None;
                }
                _ => {}
            }
        }
    }

    pub(super) fn panicked(&self, path: &ActorPath) {
        self.note(Trouble::Panicked(path.clone()));
    }

    /// Clears the panic recorded for a path, after a replacement actor at the path has stopped
    /// normally.
    pub(super) fn stopped(&self, local: &str) {
        let is_mended =
            |it: &Trouble| matches!(it, Trouble::Panicked(path) if path.local() == local);
        self.lately.lock().retain(|(_, trouble)| !is_mended(trouble));
    }

    fn note(&self, trouble: Trouble) {
        let mut lately = self.lately.lock();
        lately.retain(|(_, known)| !known.is_covered_by(&trouble));
        lately.push_back((now(), trouble));
        if lately.len() > MOST_TROUBLES {
            lately.pop_front();
        }
    }

    /// Clears the failures of nodes that are members again, or that other members have replaced.
    pub(super) fn mend(&self, members: &[Member]) {
        let mut lately = self.lately.lock();
        lately.retain(|(_, trouble)| {
            trouble.of_node().is_none_or(|node| !members.iter().any(|it| lives_at(it, node)))
        });
        for member in members {
            // The node may have been restarted several times before it became `Up`.
            lately.retain(|(_, it)| !(it.is_of_newcomer() && it.is_mended_by(member)));
            let replaced = lately.iter().position(|(_, trouble)| trouble.is_mended_by(member));
            if replaced.and_then(|place| lately.remove(place)).is_none() {
                continue;
            }
            // A member replaces only a single downed member.
            for (_, trouble) in lately.iter_mut() {
                if let Trouble::Lost { others, .. } = trouble {
                    others.insert(member.node().address().clone());
                }
            }
        }
    }

    /// Returns a diagnostic for each unresolved failure.
    ///
    /// A node outside any cluster reports no missing members. A downed node whose join requests are
    /// being refused is not reported as missing.
    pub(in crate::admin) fn diagnostics(
        &self,
        node: &Node,
        explanation: Option<&Explanation>,
    ) -> Vec<Diagnostic> {
        // The latest cluster events may not have been processed yet.
        self.mend(&node.cluster().members());
        // `is_replaced` must run without the lock, because the code that stops an actor takes the
        // same lock.
        let known = self.lately.lock().clone();
        let replaced = |(_, trouble): &(Instant, Trouble)| match trouble {
            Trouble::Panicked(path) => is_replaced(node, path),
            Trouble::Lost { .. } => false,
        };
        let replaced: Vec<_> = known.into_iter().filter(replaced).collect();
        let (now, renewed, state) = (now(), *self.renewed.lock(), node.cluster().state());
        let was_back_unseen = |lost: &Member, at: Instant| {
            Some(at) <= renewed
                && state.member(lost.node()).is_none()
                && explanation.is_some_and(|known| known.was_back(lost.node()))
        };
        let mut lately = self.lately.lock();
        lately.retain(|it| !replaced.contains(it));
        lately.retain(|(at, trouble)| {
            let is_recent = now.saturating_duration_since(*at) <= LATELY;
            is_recent
                && match trouble {
                    // This node does not report its own downing here, because a downed node handles
                    // that case itself.
                    Trouble::Lost { member, heard, open_in, .. } => {
                        let lost = member.node().address();
                        let is_own = lost == node.core().address();
                        // After this node has rejoined the same cluster, the surviving side's view
                        // of the member overrides an unconfirmed downing.
                        let is_overruled = Some(*at) <= renewed
                            && open_in.is_some()
                            && *open_in == state.cluster();
                        !is_own
                            && !is_overruled
                            && !was_back_unseen(member, *at)
                            && !self.is_back_elsewhere(node, lost, *heard)
                    }
                    Trouble::Panicked(_) => true,
                }
        });
        let counts = |trouble: &Trouble| match (trouble.of_node(), explanation) {
            (Some(lost), Some(known)) => {
                !known.is_outside() && !known.is_turned_away(lost) && !known.is_elsewhere(lost)
            }
            (None, Some(known)) => !trouble.is_failed_start(known),
            (_, None) => true,
        };
        let lately = lately.iter().filter(|(_, trouble)| counts(trouble));
        lately.map(|(at, trouble)| trouble.diagnostic(*at, node)).collect()
    }
}

impl Trouble {
    /// Returns the address of the downed node, or `None` for a panic.
    fn of_node(&self) -> Option<&Address> {
        match self {
            Self::Lost { member, .. } => Some(member.node().address()),
            Self::Panicked(_) => None,
        }
    }

    fn is_of_newcomer(&self) -> bool {
        matches!(self, Self::Lost { member, .. } if member.up_number().is_none())
    }

    /// Returns whether the failure is the panic of a singleton that fails to start. Such a
    /// singleton has its own diagnostic with the reason.
    fn is_failed_start(&self, known: &Explanation) -> bool {
        let Self::Panicked(path) = self else { return false };
        let Some(name) = path.local().strip_prefix("/singleton/") else { return false };
        let subject = Subject::singleton(name);
        let is_reported =
            |next: &Diagnostic| next.code == Code::SingletonStartFailed && next.subject == subject;
        known.diagnostics().iter().any(is_reported)
    }

    /// Returns whether `later` reports the same failure.
    fn is_covered_by(&self, later: &Self) -> bool {
        match (self, later) {
            (Self::Lost { member, .. }, Self::Lost { member: again, .. }) => member == again,
            _ => self == later,
        }
    }

    /// Returns whether `newcomer` has replaced the downed member, as when the same program is
    /// restarted on the same host with another port.
    fn is_mended_by(&self, newcomer: &Member) -> bool {
        let Self::Lost { member, others, .. } = self else { return false };
        let (node, (old, new)) = (newcomer.node(), (member.profile(), newcomer.profile()));
        matches!(newcomer.status(), MemberStatus::WeaklyUp | MemberStatus::Up)
            && node.address().host() == member.node().address().host()
            && !others.contains(node.address())
            && old.data_centre() == new.data_centre()
            && old.roles().eq(new.roles())
    }

    fn diagnostic(&self, since: Instant, node: &Node) -> Diagnostic {
        let member = match self {
            Self::Lost { member, .. } => member,
            Self::Panicked(path) => {
                let subject = Subject::new(SubjectKind::Actor, path);
                let message = "panicked, and no other actor has taken its place";
                return Diagnostic::new(Code::ActorPanicked, subject, message);
            }
        };
        let address = member.node().address();
        let mut downed = Diagnostic::new(Code::MemberDowned, address, "downed, and not back");
        let roles = Vec::from_iter(member.profile().roles().map(ToString::to_string));
        if !roles.is_empty() {
            downed = downed.with_detail(format_args!("roles: {}", roles.join(", ")));
        }
        let (runs_again, is_quarantined) = node
            .core()
            .peers
            .view(address, |peer| {
                let view = peer.view();
                // The link to the downed incarnation may outlast the membership.
                let is_new = |began| began > since || view.peer.as_ref() != Some(member.node());
                let runs_again = view.up_since.is_some_and(is_new) && !view.is_outsider();
                (runs_again, view.state == AssociationState::Quarantined)
            })
            .unwrap_or_default();
        // The quarantine is a consequence of the downing, and not the reason why the node stays
        // away.
        match link_error(node.core(), address) {
            Some(error) if error.code() == Code::LinkQuarantined => {
                downed.caused_by(error.code()).with_detail(RUNS)
            }
            Some(error) if is_quarantined && error.kind() == LinkErrorKind::Closed => {
                downed.with_detail(MAY_RUN)
            }
            None if runs_again => downed.with_detail(RUNS),
            error => downed.with_link_error(error.as_ref()),
        }
    }
}

/// Returns whether another actor has replaced a panicked actor: at the same path or, for a
/// singleton, on any node.
fn is_replaced(node: &Node, path: &ActorPath) -> bool {
    let singleton = path.local().strip_prefix("/singleton/");
    node.core().directory.contains(path.local())
        || singleton.is_some_and(|name| !node.group(name).members().is_empty())
}

/// Returns the time of the last contact with a member, or `None` if this node never had contact.
fn last_heard(node: &Node, member: &Member) -> Option<Instant> {
    let heard = node.core().peers.view(member.node().address(), |peer| {
        let view = peer.view();
        view.up_since.or(view.down_since).map(|_| peer.heard_at())
    });
    heard.flatten()
}

/// Returns whether a member has the given address and is not `Down`. Downed members stay in the
/// member list for a while.
fn lives_at(member: &Member, node: &Address) -> bool {
    member.status() != MemberStatus::Down && member.node().address() == node
}

/// The detail for a downed member whose process has been in contact since the downing.
const RUNS: &str = "the process runs; `explain` there says why it stays away";
/// The detail for a downed member that has not been dialled since its link was closed.
const MAY_RUN: &str =
    "not heard since; if the process runs, `explain` there says why it stays away";
/// The maximum number of retained failures.
const MOST_TROUBLES: usize = 32;
/// How long an unresolved failure is reported. The period is long enough for an on-call operator to
/// respond.
pub(super) const LATELY: Duration = Duration::from_secs(15 * 60);
