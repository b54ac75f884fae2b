//! Entity diagnostics: why shards of a kind are not served, or why a host runs no entities.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use super::kind::Kind;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::membership::explain::list;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::service::entity::routing::members::Members;
use crate::service::entity::routing::routing_table::FileStore;
use crate::service::group::service::INTERNAL_SINGLETON_PREFIX;
use crate::service::singleton::not_running_reason;
use crate::sharding::Duty;

/// Reports each kind on each connected host whose latest ask from this node has timed out. The
/// cause, such as a slow store or a long backlog, may be known only to that host.
pub(crate) fn unresponsive_hosts(core: &Core) -> Vec<Diagnostic> {
    let mut problems = Vec::new();
    for peer in core.peers.linked().iter().chain([core.peers.local()]) {
        for actor in peer.asks.unresponsive() {
            let Some(kind) = actor.path.strip_prefix("/entity/") else { continue };
            let message = format!("do not answer in time on {}", peer.address);
            let problem =
                Diagnostic::new(Code::EntityUnresponsive, Subject::entities(kind), message);
            let detail = format!("timed-out asks from this node: {}", actor.asks);
            problems.push(problem.on_node(&peer.address).with_detail(detail));
        }
    }
    problems.sort_by(|one, other| {
        (&one.subject.name, &one.message).cmp(&(&other.subject.name, &other.message))
    });
    problems
}

impl Kind {
    /// Reports the in-memory states that remain on this node when the node stops hosting the kind.
    pub(crate) fn report_remaining_states(&self, core: &Core, is_in_time: bool) {
        let Some(runtime) = self.runtime() else { return };
        let routes = self.router.routes.read();
        let has_other_hosts = routes.has_other_hosts(core.address());
        let has_successor = routes.successors(core.address()).next().is_some();
        drop(routes);
        let reason = if !has_other_hosts {
            "this node is their last host"
        } else if !is_in_time {
            "the handoff timed out; states already in transit may still arrive"
        } else if has_successor {
            "the next host started too late for a handoff; some states may still reach it"
        } else {
            "no other host can take them over, because its shard count or store differs"
        };
        // A kind ends with its last host, as a cluster ends with its last member. That loss does
        // not make the shutdown incomplete.
        self.report_lost_states(core, runtime.volatile_state_count(), reason, has_other_hosts);
    }

    /// Logs the number of lost states, if any. With `marks_incomplete`, a loss also marks the
    /// shutdown report as incomplete.
    pub(crate) fn report_lost_states(
        &self,
        core: &Core,
        states: usize,
        reason: &str,
        marks_incomplete: bool,
    ) {
        if states > 0 {
            tracing::warn!(
                kind = %self.name,
                states,
                reason,
                "discarding in-memory entity states on this node"
            );
            if marks_incomplete {
                hooks::mark_handover_incomplete(core);
            }
        }
    }

    fn problem(&self, code: Code, message: impl Display) -> Diagnostic {
        Diagnostic::new(code, Subject::entities(&self.name), message)
    }

    /// Reports the nodes that run no entities of this kind, or cannot use their states.
    pub(crate) fn host_problems(&self, core: &Core) -> Vec<Diagnostic> {
        if let Some(error) =
            self.eligibility().and_then(|eligibility| eligibility.refusal(&self.name))
        {
            let message = format!("{} hosts no entities", core.address());
            let problem = self.problem(Code::EntityHostMismatch, message).with_detail(error);
            let stores = self.eligibility().and_then(|host| host.describe_stores(self));
            return vec![stores.into_iter().fold(problem, Diagnostic::with_detail)];
        }
        let is_file_unused = self.is_file_unused();
        let standby_reason = self.standby_reason();
        let lacks_store = self.lacks_store();
        let routes = self.router.routes.read();
        let address = core.address();
        let mut problems = Vec::new();
        let mut add = |code, message: String| problems.push(self.problem(code, message));
        if is_file_unused && routes.file.as_ref().is_some_and(|file| file.node == *address) {
            return vec![
                self.problem(Code::EntityHostMismatch, format!("{address} {FILE_REPLACED}")),
            ];
        } else if is_file_unused {
            add(
                Code::EntityHostMismatch,
                format!("the states in the file store of {address} {FILE_UNUSED}"),
            );
        } else if routes.database.is_some() && lacks_store {
            let reason = "the states are in a database that the node does not use";
            add(Code::EntityHostMismatch, format!("{address} hosts no entities, because {reason}"));
        } else if !routes.has_hosts() && self.router.is_wanted.load(Ordering::Relaxed) {
            let placement = self.placement.lock();
            let placement =
                if placement.is_empty() { String::new() } else { format!(" with {placement}") };
            add(
                Code::EntityNoHost,
                format!("this node sends to this kind, but no member{placement} hosts it"),
            );
        }
        if let Some((code, reason)) = standby_reason {
            add(code, reason.to_owned());
        }
        if let Some(offer) = routes.offer() {
            for (node, other) in routes.incompatible_hosts(offer) {
                let reason = if offer.of == other.of {
                    "persists the states in a different store than the other hosts".to_owned()
                } else {
                    format!(
                        "was started with `shards({})`, and the others with `shards({})`",
                        other.of, offer.of
                    )
                };
                add(
                    Code::EntityHostMismatch,
                    format!("{node} hosts no entities, because it {reason}"),
                );
            }
        }
        if let Some(FileStore { node, .. }) = &routes.file {
            let location = format!("the states are in a file store on {node}");
            if routes.host(node).is_none() {
                let message = format!("{location}, which is down or has not opened that file");
                add(Code::EntityStoreUnreachable, message);
            } else if lacks_store {
                add(
                    Code::EntityHostMismatch,
                    format!("{address} hosts no entities, because {location}"),
                );
            }
        }
        problems
    }

    /// Reports the shards that receive no messages. `blocker` is the result of
    /// [`assignment_blocker`](Self::assignment_blocker).
    pub(crate) fn shard_problems(&self, blocker: Option<Diagnostic>) -> Vec<Diagnostic> {
        let is_host = self.runtime().is_some();
        let lacks_store = self.lacks_store();
        let routes = self.router.routes.read();
        let (unassigned, total) = routes.unassigned();
        let mut problems = Vec::new();
        let mut add = |problem: Diagnostic, shards: usize| {
            let count = (total > 0).then(|| format!("{shards} of {total} shards"));
            problems.push(count.into_iter().fold(problem, Diagnostic::with_detail));
        };
        let overtaken = routes.overtaken().len();
        if overtaken > 0 {
            add(
                self.problem(Code::EntityStoreConflict, "another cluster uses this store"),
                overtaken,
            );
        }
        let (unreachable, hosts) = routes.unreachable_shards();
        if unreachable > 0 {
            let hosts = list(&Vec::from_iter(hosts));
            let message = format!(
                "shards are on unreachable nodes, and their messages are buffered: {hosts}"
            );
            add(self.problem(Code::EntityShardsUnreachable, message), unreachable);
        }
        let is_store_missing = match &routes.file {
            Some(file) => routes.host(&file.node).is_none(),
            None => routes.database.is_some() && lacks_store,
        };
        if routes.has_unassigned() && (routes.has_hosts() || is_host) {
            // A missing store has its own diagnostic, and a new kind briefly has no shards, which
            // matters only if a sender has given up.
            let is_needed = total > 0 || self.router.is_wanted.load(Ordering::Relaxed);
            let fallback = (!is_store_missing && is_needed)
                .then(|| self.problem(Code::EntityShardsUnassigned, UNASSIGNED));
            if let Some(problem) = blocker.or(fallback) {
                add(problem, unassigned);
            }
        }
        problems
    }

    /// Returns the condition that unassigned shards are waiting for, if this node knows the
    /// condition.
    pub(crate) fn assignment_blocker(
        &self,
        core: &Core,
        cluster: &Cluster,
        members: &Members,
    ) -> Option<Diagnostic> {
        let waiting = |reason: String| {
            self.problem(Code::EntityShardsWaiting, UNASSIGNED).with_detail(reason)
        };
        let local = core.local();
        let state = cluster.state();
        let missing = self.missing.lock().clone();
        if !missing.is_empty() {
            return Some(waiting(format!(
                "until these members answer or are removed: {}",
                list(&missing)
            )));
        }
        let is_host = |member: &&Member| {
            if *member.node() == local {
                // A joining node may not know about the other hosts yet.
                self.runtime().is_some() && member.status() != MemberStatus::Joining
            } else {
                self.router.routes.read().duty(member.node()) == Duty::Host
                    && !state.unreachable().contains(member.node())
            }
        };
        let hosts: Vec<_> = state.members().iter().filter(is_host).collect();
        if !hosts.is_empty() && hosts.iter().all(|member| member.status().is_entering()) {
            let hosts = hosts
                .iter()
                .map(|member| format!("{} is {}", member.node().address(), member.status()));
            let reason =
                format!("until one of their hosts is Up: {}", list(&Vec::from_iter(hosts)));
            return Some(waiting(reason).caused_by(Code::MemberNotUp));
        }
        let view = cluster.view().borrow().clone();
        if let Some(reason) = view.describe_unguarded_founder() {
            return Some(
                self.problem(Code::EntitySuspended, format!("not started, because {reason}")),
            );
        }
        let awaits_roster = view.is_waiting_for_roster();
        if !awaits_roster && !view.may_run_exclusive_work() {
            // Other members, if any are reachable, may have more accurate information.
            let status =
                if state.self_member().is_some() { "may be downed" } else { "is not in a cluster" };
            return Some(self.problem(
                Code::EntitySuspended,
                format!("this node {status}, so it runs no entities"),
            ));
        }
        let margin_until = members.view.removed_at.map(|at| at + cluster.detection_time());
        let hold_until = self.takeover.lock().hold_until(&members.standing);
        if margin_until.max(hold_until).is_some_and(|until| now() < until) {
            return Some(waiting(
                "for a few seconds, because a former member may still be running them".to_owned(),
            ));
        }
        if awaits_roster {
            return Some(waiting(cluster.failover().opening_status().to_string()));
        }
        let coordinator =
            not_running_reason(core, &format!("{INTERNAL_SINGLETON_PREFIX}{}", self.name))?;
        let mut problem =
            waiting(format!("their coordinator is not running: {}", coordinator.message));
        if matches!(coordinator.code, Code::SingletonSuspended | Code::SingletonLeaseFailed) {
            problem.code = Code::EntitySuspended;
        }
        Some(coordinator.detail.into_iter().fold(problem, Diagnostic::with_detail))
    }
}

/// Describes the states in a local file when the cluster uses a different store.
pub(crate) const FILE_UNUSED: &str = "\
    are not used, because the entities were started with another store; to use the file again, \
    stop all nodes and configure it as the only store for this kind";
const UNASSIGNED: &str = "shards are unassigned";

/// Describes a node that has restarted with a store other than the file that the cluster uses.
pub(crate) const FILE_REPLACED: &str = "\
    has restarted without the file that holds the entity states; restart it with that file, or \
    stop all members to start with empty states";
