//! Tracking of recent failures: downed members and panicked actors, which are reported until they
//! are resolved.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::address::Address;
use crate::association::AssociationState;
use crate::deterministic::{HashMap, HashSet};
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
pub(in crate::admin) struct RecentFailures {
    /// The unresolved failures, each with the time at which it was recorded.
    entries: Mutex<VecDeque<(Instant, Failure)>>,
    /// The time at which this node saw each member join.
    joined_at: Mutex<HashMap<Address, Instant>>,
    /// The members that are leaving. Such a member is never reported as missing, even if it is
    /// downed.
    leaving: Mutex<HashSet<Address>>,
    /// The time of this node's latest rejoin. The node missed the membership changes that happened
    /// while the node was outside the cluster.
    rejoined_at: Mutex<Option<Instant>>,
}

#[derive(Clone, PartialEq)]
enum Failure {
    /// A member was downed. `last_contact` is the time of the last contact with the member.
    /// `others` holds the other nodes on the member's host, which do not count as its replacement.
    Downed {
        member: Member,
        last_contact: Option<Instant>,
        others: HashSet<Address>,
        /// The member's cluster, until the cluster has removed the member. Before the removal, the
        /// downing may be the decision of only one side of a partition.
        unconfirmed_in: Option<ClusterId>,
    },
    /// An actor panicked.
    Panicked(ActorPath),
}

impl RecentFailures {
    pub(super) fn handle_cluster_event(&self, event: &ClusterEvent, node: &WeakNode) {
        match event {
            ClusterEvent::Joined(member)
            | ClusterEvent::WeaklyUp(member)
            | ClusterEvent::Up(member) => {
                self.joined_at.lock().entry(member.node().address().clone()).or_insert_with(now);
                self.leaving.lock().remove(member.node().address());
            }
            ClusterEvent::Leaving(member) | ClusterEvent::Exited(member) => {
                self.leaving.lock().insert(member.node().address().clone());
            }
            ClusterEvent::Renewed { .. } => *self.rejoined_at.lock() = Some(now()),
            ClusterEvent::Removed { member, .. } => {
                self.joined_at.lock().remove(member.node().address());
                self.leaving.lock().remove(member.node().address());
                self.confirm_downing(member);
            }
            _ => {}
        }
        match event {
            ClusterEvent::Downed(member)
                if !self.leaving.lock().contains(member.node().address()) =>
            {
                let node = node.upgrade();
                let last_contact = node.as_ref().and_then(|node| last_contact_with(node, member));
                let unconfirmed_in =
                    node.as_ref().and_then(|node| node.cluster().state().cluster());
                let others = node
                    .map(|node| self.coexisting_members(&node, last_contact))
                    .unwrap_or_default();
                self.record_downing(member, unconfirmed_in, last_contact, others);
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
                self.resolve(std::slice::from_ref(member));
            }
            _ => {}
        }
    }

    /// Returns the members that already ran alongside a downed member, and so cannot be its
    /// replacement.
    ///
    /// A member that joined after the last contact (`last_contact`) may be the replacement. If this
    /// node never had contact with the downed member, any member may be.
    fn coexisting_members(&self, node: &Node, last_contact: Option<Instant>) -> HashSet<Address> {
        let members = node.cluster().members();
        let addresses = members.iter().map(|member| member.node().address());
        addresses.filter(|address| self.had_joined_by(address, last_contact)).cloned().collect()
    }

    /// Returns whether a member had already joined at `last_contact`, the time of the last contact
    /// with a downed member.
    fn had_joined_by(&self, member: &Address, last_contact: Option<Instant>) -> bool {
        let joined_at = self.joined_at.lock();
        last_contact.is_some_and(|last_contact| {
            joined_at.get(member).is_none_or(|joined_at| *joined_at <= last_contact)
        })
    }

    /// Returns whether a member with another address has answered at the address of a downed node.
    /// A member that already ran alongside the downed node does not count, because a host name may
    /// simply resolve to the wrong host.
    fn is_back_at_new_address(
        &self,
        node: &Node,
        downed: &Address,
        last_contact: Option<Instant>,
    ) -> bool {
        let responder =
            node.core().peers.view(downed, |peer| peer.view().failure.replaced_by.clone());
        let members = node.cluster().members();
        responder.flatten().is_some_and(|address| {
            members.iter().any(|member| is_live_at(member, &address))
                && !self.had_joined_by(&address, last_contact)
        })
    }

    fn record_downing(
        &self,
        member: &Member,
        unconfirmed_in: Option<ClusterId>,
        last_contact: Option<Instant>,
        mut others: HashSet<Address>,
    ) {
        others.extend(
            self.entries.lock().iter().filter_map(|(_, failure)| failure.downed_address()).cloned(),
        );
        others.retain(|other| other.host() == member.node().address().host());
        self.record(Failure::Downed {
            member: member.clone(),
            last_contact,
            others,
            unconfirmed_in,
        });
    }

    /// Records the removal of a downed member, which shows that all members agree on the downing.
    fn confirm_downing(&self, removed: &Member) {
        for (_, failure) in self.entries.lock().iter_mut() {
            match failure {
                Failure::Downed { member, unconfirmed_in, .. }
                    if member.node() == removed.node() =>
                {
                    *unconfirmed_in = None;
                }
                _ => {}
            }
        }
    }

    pub(super) fn record_panic(&self, path: &ActorPath) {
        self.record(Failure::Panicked(path.clone()));
    }

    /// Clears the panic recorded for a path, after a replacement actor at the path has stopped
    /// normally.
    pub(super) fn clear_panic(&self, local_path: &str) {
        let is_resolved = |failure: &Failure| matches!(failure, Failure::Panicked(path) if path.local() == local_path);
        self.entries.lock().retain(|(_, failure)| !is_resolved(failure));
    }

    fn record(&self, failure: Failure) {
        let mut entries = self.entries.lock();
        entries.retain(|(_, existing)| !existing.is_superseded_by(&failure));
        entries.push_back((now(), failure));
        if entries.len() > MAX_FAILURES {
            entries.pop_front();
        }
    }

    /// Clears the failures of nodes that are members again, or that other members have replaced.
    pub(super) fn resolve(&self, members: &[Member]) {
        let mut entries = self.entries.lock();
        entries.retain(|(_, failure)| {
            failure
                .downed_address()
                .is_none_or(|node| !members.iter().any(|member| is_live_at(member, node)))
        });
        for member in members {
            // The node may have been restarted several times before it became `Up`.
            entries
                .retain(|(_, failure)| !(failure.was_never_up() && failure.is_replaced_by(member)));
            let replaced = entries.iter().position(|(_, failure)| failure.is_replaced_by(member));
            if replaced.and_then(|index| entries.remove(index)).is_none() {
                continue;
            }
            // A member replaces only a single downed member.
            for (_, failure) in entries.iter_mut() {
                if let Failure::Downed { others, .. } = failure {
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
        self.resolve(&node.cluster().members());
        // `is_replaced` must run without the lock, because the code that stops an actor takes the
        // same lock.
        let snapshot = self.entries.lock().clone();
        let replaced = |(_, failure): &(Instant, Failure)| match failure {
            Failure::Panicked(path) => is_replaced(node, path),
            Failure::Downed { .. } => false,
        };
        let replaced: Vec<_> = snapshot.into_iter().filter(replaced).collect();
        let now = now();
        let rejoined_at = *self.rejoined_at.lock();
        let state = node.cluster().state();
        let returned_unobserved = |downed: &Member, recorded_at: Instant| {
            Some(recorded_at) <= rejoined_at
                && state.member(downed.node()).is_none()
                && explanation.is_some_and(|explanation| explanation.was_back(downed.node()))
        };
        let mut entries = self.entries.lock();
        entries.retain(|entry| !replaced.contains(entry));
        entries.retain(|(recorded_at, failure)| {
            let is_recent = now.saturating_duration_since(*recorded_at) <= RETENTION;
            is_recent
                && match failure {
                    // This node does not report its own downing here, because a downed node handles
                    // that case itself.
                    Failure::Downed { member, last_contact, unconfirmed_in, .. } => {
                        let downed = member.node().address();
                        let is_self = downed == node.core().address();
                        // After this node has rejoined the same cluster, the surviving side's view
                        // of the member overrides an unconfirmed downing.
                        let is_overruled = Some(*recorded_at) <= rejoined_at
                            && unconfirmed_in.is_some()
                            && *unconfirmed_in == state.cluster();
                        !is_self
                            && !is_overruled
                            && !returned_unobserved(member, *recorded_at)
                            && !self.is_back_at_new_address(node, downed, *last_contact)
                    }
                    Failure::Panicked(_) => true,
                }
        });
        let is_reportable = |failure: &Failure| match (failure.downed_address(), explanation) {
            (Some(downed), Some(explanation)) => {
                !explanation.is_outside()
                    && !explanation.is_turned_away(downed)
                    && !explanation.is_elsewhere(downed)
            }
            (None, Some(explanation)) => !failure.is_failed_start(explanation),
            (_, None) => true,
        };
        let entries = entries.iter().filter(|(_, failure)| is_reportable(failure));
        entries.map(|(recorded_at, failure)| failure.diagnostic(*recorded_at, node)).collect()
    }
}

impl Failure {
    /// Returns the address of the downed node, or `None` for a panic.
    fn downed_address(&self) -> Option<&Address> {
        match self {
            Self::Downed { member, .. } => Some(member.node().address()),
            Self::Panicked(_) => None,
        }
    }

    fn was_never_up(&self) -> bool {
        matches!(self, Self::Downed { member, .. } if member.up_number().is_none())
    }

    /// Returns whether the failure is the panic of a singleton that fails to start. Such a
    /// singleton has its own diagnostic with the reason.
    fn is_failed_start(&self, explanation: &Explanation) -> bool {
        let Self::Panicked(path) = self else { return false };
        let Some(name) = path.local().strip_prefix("/singleton/") else { return false };
        let subject = Subject::singleton(name);
        let is_reported = |diagnostic: &Diagnostic| {
            diagnostic.code == Code::SingletonStartFailed && diagnostic.subject == subject
        };
        explanation.diagnostics().iter().any(is_reported)
    }

    /// Returns whether `later` reports the same failure.
    fn is_superseded_by(&self, later: &Self) -> bool {
        match (self, later) {
            (Self::Downed { member, .. }, Self::Downed { member: later_member, .. }) => {
                member == later_member
            }
            _ => self == later,
        }
    }

    /// Returns whether `newcomer` has replaced the downed member, as when the same program is
    /// restarted on the same host with another port.
    fn is_replaced_by(&self, newcomer: &Member) -> bool {
        let Self::Downed { member, others, .. } = self else { return false };
        let node = newcomer.node();
        let old = member.profile();
        let new = newcomer.profile();
        matches!(newcomer.status(), MemberStatus::WeaklyUp | MemberStatus::Up)
            && node.address().host() == member.node().address().host()
            && !others.contains(node.address())
            && old.data_centre() == new.data_centre()
            && old.roles().eq(new.roles())
    }

    fn diagnostic(&self, since: Instant, node: &Node) -> Diagnostic {
        let member = match self {
            Self::Downed { member, .. } => member,
            Self::Panicked(path) => {
                let subject = Subject::new(SubjectKind::Actor, path);
                let message = "panicked and has not been replaced";
                return Diagnostic::new(Code::ActorPanicked, subject, message);
            }
        };
        let address = member.node().address();
        let mut downed =
            Diagnostic::new(Code::MemberDowned, address, "was downed and has not rejoined");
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
                let is_new =
                    |up_since| up_since > since || view.peer.as_ref() != Some(member.node());
                let runs_again = view.link.up_since.is_some_and(is_new) && !view.is_client_only();
                (runs_again, view.state == AssociationState::Quarantined)
            })
            .unwrap_or_default();
        // The quarantine is a consequence of the downing, and not the reason why the node stays
        // away.
        match link_error(node.core(), address) {
            Some(error) if error.code() == Code::LinkQuarantined => {
                downed.caused_by(error.code()).with_detail(PROCESS_RUNNING)
            }
            Some(error) if is_quarantined && error.kind() == LinkErrorKind::Closed => {
                downed.with_detail(PROCESS_MAY_BE_RUNNING)
            }
            None if runs_again => downed.with_detail(PROCESS_RUNNING),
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
fn last_contact_with(node: &Node, member: &Member) -> Option<Instant> {
    let last_contact = node.core().peers.view(member.node().address(), |peer| {
        let view = peer.view();
        view.link.up_since.or(view.link.down_since).map(|_| peer.last_read_at())
    });
    last_contact.flatten()
}

/// Returns whether a member has the given address and is not `Down`. Downed members stay in the
/// member list for a while.
fn is_live_at(member: &Member, node: &Address) -> bool {
    member.status() != MemberStatus::Down && member.node().address() == node
}

/// The detail for a downed member whose process has been in contact since the downing.
const PROCESS_RUNNING: &str =
    "the process is running; run `explain` on it to see why it has not rejoined";
/// The detail for a downed member that has not been dialled since its link was closed.
const PROCESS_MAY_BE_RUNNING: &str = "\
    no contact since; if the process is running, run `explain` on it to see why it has not \
    rejoined";
/// The maximum number of retained failures.
const MAX_FAILURES: usize = 32;
/// How long an unresolved failure is reported. The period is long enough for an on-call operator to
/// respond.
pub(super) const RETENTION: Duration = Duration::from_secs(15 * 60);
