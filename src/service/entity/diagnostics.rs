//! Entity diagnostics: why shards of a kind are not served, or why a host runs no entities.

use std::fmt::Display;
use std::sync::atomic::Ordering;

use super::kind::Kind;
use super::routing_table::OwnFile;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::entity::{Duty, View};
use crate::membership::explain::list;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::hooks;
use crate::service::group::service::OF_SERVICES;
use crate::service::singleton::why_nowhere;

/// Reports a failure of an entity of this kind. The detail distinguishes the occurrences.
pub(super) fn report(core: &Core, kind: &str, code: Code, message: &str, detail: impl Display) {
    let problem = Diagnostic::new(code, Subject::entities(kind), message);
    core.diagnostics().report(problem.on_node(core.address()).with_detail(detail));
}

impl Kind {
    /// Reports the in-memory states that remain on this node when the node stops hosting the kind.
    pub(super) fn note_left(&self, core: &Core, is_in_time: bool) {
        let Some(running) = self.running() else { return };
        let goes_on = self.homes.read().goes_on_without(core.address());
        let why = match (goes_on, is_in_time) {
            (false, _) => "it is their last host",
            (true, true) => "no other host can take them, as its shards or store differ",
            (true, false) => {
                "they were not given away in time; what is on its way may still arrive"
            }
        };
        // A kind ends with its last host, as a cluster ends with its last member. That loss does
        // not make the shutdown incomplete.
        self.note_lost(core, (running.states(), why), goes_on);
    }

    /// Logs the number of lost states, if any. With `is_undone`, a loss also marks the shutdown
    /// report as incomplete.
    pub(super) fn note_lost(&self, core: &Core, (states, why): (usize, &str), is_undone: bool) {
        if states > 0 {
            tracing::warn!(kind = %self.name, states, why, "states of entities end on this node");
            if is_undone {
                hooks::leave_undone(core);
            }
        }
    }

    fn problem(&self, code: Code, message: impl Display) -> Diagnostic {
        Diagnostic::new(code, Subject::entities(&self.name), message)
    }

    /// Reports the nodes that run no entities of this kind, or cannot use their states.
    pub(super) fn host_problems(&self, core: &Core) -> Vec<Diagnostic> {
        let is_passed_over = self.is_file_passed_over();
        let standby_reason = self.standby_reason();
        let lacks_store = self.lacks_store();
        let homes = self.homes.read();
        let own = core.address();
        let mut all = Vec::new();
        let mut add = |code, message: String| all.push(self.problem(code, message));
        if is_passed_over && homes.file.as_ref().is_some_and(|file| file.node == *own) {
            return vec![self.problem(Code::EntityHostMismatch, format!("{own} {REPLACED}"))];
        } else if is_passed_over {
            add(Code::EntityHostMismatch, format!("the states in the file of {own} {UNUSED}"));
        } else if homes.database.is_some() && lacks_store {
            let why = "their states are in a database that it does not keep them in";
            add(Code::EntityHostMismatch, format!("{own} runs none, since {why}"));
        } else if !homes.has_hosts() && self.is_wanted.load(Ordering::Relaxed) {
            let among = self.among.lock();
            let among = if among.is_empty() { String::new() } else { format!(" with {among}") };
            add(Code::EntityNoHost, format!("this node wants one, and no member{among} runs any"));
        }
        if let Some((code, reason)) = standby_reason {
            add(code, reason.to_owned());
        }
        if let Some(offer) = homes.offer() {
            for (node, other) in homes.misfits(offer) {
                let why = if offer.of == other.of {
                    "keeps their states in another store than the others".to_owned()
                } else {
                    format!(
                        "was started with `shards({})`, and the others with `shards({})`",
                        other.of, offer.of
                    )
                };
                add(Code::EntityHostMismatch, format!("{node} runs none, since it {why}"));
            }
        }
        if let Some(OwnFile { node, .. }) = &homes.file {
            let place = format!("their states are in a file of {node}");
            if homes.host(node).is_none() {
                let message = format!("{place}, which is down or has not opened that file");
                add(Code::EntityStoreUnreachable, message);
            } else if lacks_store {
                add(Code::EntityHostMismatch, format!("{own} runs none, since {place}"));
            }
        }
        all
    }

    /// Reports the shards that receive no messages. `obstacle` is the result of
    /// [`assignment_obstacle`](Self::assignment_obstacle).
    pub(super) fn shard_problems(&self, obstacle: Option<Diagnostic>) -> Vec<Diagnostic> {
        let is_host = self.running().is_some();
        let lacks_store = self.lacks_store();
        let homes = self.homes.read();
        let (unassigned, total) = homes.homeless();
        let mut all = Vec::new();
        let mut add = |problem: Diagnostic, shards: usize| {
            let count = (total > 0).then(|| format!("{shards} of {total} shards"));
            all.push(count.into_iter().fold(problem, Diagnostic::with_detail));
        };
        let overtaken = homes.overtaken().len();
        if overtaken > 0 {
            add(
                self.problem(Code::EntityStoreConflict, "another cluster uses this store"),
                overtaken,
            );
        }
        let (unreachable, hosts) = homes.out_of_reach();
        if unreachable > 0 {
            let hosts = list(&Vec::from_iter(hosts));
            let message =
                format!("shards are on unreachable nodes, and their messages wait: {hosts}");
            add(self.problem(Code::EntityShardsUnreachable, message), unreachable);
        }
        let misses_store = match &homes.file {
            Some(file) => homes.host(&file.node).is_none(),
            None => homes.database.is_some() && lacks_store,
        };
        if homes.has_homeless() && (homes.has_hosts() || is_host) {
            // A missing store has its own diagnostic, and a new kind briefly has no shards.
            let vague = (!misses_store && total > 0)
                .then(|| self.problem(Code::EntityShardsUnassigned, UNASSIGNED));
            obstacle.or(vague).into_iter().for_each(|problem| add(problem, unassigned));
        }
        all
    }

    /// Returns the condition that unassigned shards are waiting for, if this node knows the
    /// condition.
    pub(super) fn assignment_obstacle(
        &self,
        core: &Core,
        cluster: &Cluster,
        view: &View,
    ) -> Option<Diagnostic> {
        let waiting = |reason: String| {
            self.problem(Code::EntityShardsWaiting, UNASSIGNED).with_detail(reason)
        };
        let (own, state) = (core.local(), cluster.state());
        let missing = self.missing.lock().clone();
        if !missing.is_empty() {
            return Some(waiting(format!(
                "until these have answered, or are removed: {}",
                list(&missing)
            )));
        }
        let is_host = |it: &&Member| match *it.node() == own {
            // A joining node may not know about the other hosts yet.
            true => self.running().is_some() && it.status() != MemberStatus::Joining,
            false => {
                self.homes.read().duty(it.node()) == Duty::Host
                    && !state.unreachable().contains(it.node())
            }
        };
        let hosts: Vec<_> = state.members().iter().filter(is_host).collect();
        if !hosts.is_empty() && hosts.iter().all(|it| it.status().is_entering()) {
            let hosts =
                hosts.iter().map(|it| format!("{} is {}", it.node().address(), it.status()));
            let reason =
                format!("until one of their hosts is Up: {}", list(&Vec::from_iter(hosts)));
            return Some(waiting(reason).caused_by(Code::MemberNotUp));
        }
        if !cluster.view().borrow().takes_part() {
            // Other members, if any are reachable, may have more accurate information.
            let why =
                if state.self_member().is_some() { "may have to go" } else { "is in no cluster" };
            return Some(
                self.problem(Code::EntitySuspended, format!("this node {why}, so it runs none")),
            );
        }
        if view.removed_at.is_some_and(|at| now() < at + cluster.detection_time()) {
            return Some(waiting(
                "for some seconds, as a former member may still run them".to_owned(),
            ));
        }
        let coordinator = why_nowhere(core, &format!("{OF_SERVICES}{}", self.name))?;
        let mut problem = waiting(format!("without their coordinator: {}", coordinator.message));
        if matches!(coordinator.code, Code::SingletonSuspended | Code::SingletonLeaseFailed) {
            problem.code = Code::EntitySuspended;
        }
        Some(coordinator.detail.into_iter().fold(problem, Diagnostic::with_detail))
    }
}

/// Describes the states in a local file when the cluster uses a different store.
pub(super) const UNUSED: &str = "are not used: the entities have begun with another store. To go \
    back to them, stop all nodes, and have only that one keep them";
const UNASSIGNED: &str = "shards run nowhere";

/// Describes a node that has restarted with a store other than the file that the cluster uses.
pub(super) const REPLACED: &str = "has restarted without the file that holds their states; restart \
    it with that file, or stop all members to start with empty states";
