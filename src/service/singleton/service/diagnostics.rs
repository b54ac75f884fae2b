//! Singleton diagnostics: explains why a singleton is not running, as far as this node knows.

use std::fmt::Display;

use super::Task;
use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::membership::explain::list;
use crate::membership::{Member, Phase};
use crate::node::clock::now;

impl Task {
    /// Publishes the reason why the singleton is not running, or clears the diagnostic if the
    /// singleton is running.
    pub(super) fn diagnose(&mut self, is_active: bool) {
        let name = &self.config.name;
        let state = self.singletons.cluster.state();
        let is_eligible = |member: &Member| self.config.selector.includes(member.profile());
        let is_joining = state.self_member().is_some_and(|member| member.status().is_entering());
        let unguarded = self.singletons.cluster.view().borrow().describe_unguarded_founder();
        let awaits_roster = self.singletons.cluster.view().borrow().is_waiting_for_roster();
        let problem = if self.actor.is_some() && self.starting.is_none() {
            None
        } else if self.groups.has_member(name) {
            // An earlier failure on this node would not explain a later outage.
            self.failure = None;
            None
        } else if let Some(reason) = unguarded {
            Some(self.unguarded_diagnostic(&reason))
        } else if let Some(host) = self.groups.handover_source(&self.core, name) {
            Some(self.handoff_diagnostic(host.address()))
        } else if self.failure.is_some() {
            self.failure.clone()
        } else if self.starting.is_some() {
            let message =
                "starting on this node; tells are buffered for up to `association.give_up_after`";
            Some(self.problem(Code::SingletonWaiting, message))
        } else if !is_active && !is_joining && !awaits_roster {
            // The other side of a partition may be about to down this node.
            let reason = match self.singletons.cluster.phase() {
                Phase::Member => "may be downed",
                Phase::Exiting => "is leaving, and other members may take over",
                _ => "is not in a cluster",
            };
            let message = format!("not started here because this node {reason}");
            Some(self.problem(Code::SingletonSuspended, message))
        } else if !state.members().iter().any(is_eligible) {
            Some(
                self.problem(
                    Code::SingletonNoHost,
                    format!("no member has {}", self.config.selector),
                ),
            )
        } else if let Some(missing) =
            self.candidate.pending_members().filter(|nodes| !nodes.is_empty())
        {
            let missing = list(&Vec::from_iter(missing.iter().map(|node| node.address())));
            let message = format!(
                "will start on this node once these members respond or are removed: {missing}"
            );
            Some(self.problem(Code::SingletonWaiting, message))
        } else {
            Some(self.location_diagnostic(is_joining))
        };
        self.publish(problem);
    }

    pub(super) fn publish(&self, problem: Option<Diagnostic>) {
        if let Some(status) = self.singletons.by_name.lock().get_mut(&self.config.name) {
            status.diagnostic = problem;
        }
    }

    /// Records why the singleton does not start on this node.
    pub(super) fn fail(&mut self, code: Code, reason: &str) {
        self.failure = Some(self.problem(code, format!("cannot start on this node: {reason}")));
    }

    pub(super) fn problem(&self, code: Code, message: impl Display) -> Diagnostic {
        Diagnostic::new(code, Subject::singleton(&self.config.name), message)
    }

    /// Reports that the singleton is being handed over by `host`.
    pub(super) fn handoff_diagnostic(&self, host: &Address) -> Diagnostic {
        let message =
            format!("draining pending messages on {host} for a handoff; new tells are buffered");
        self.problem(Code::SingletonWaiting, message)
    }

    /// Reports that the cluster runs no work because of its founder, which needs an operator.
    fn unguarded_diagnostic(&self, reason: &str) -> Diagnostic {
        let code = Code::SingletonSuspended;
        if self.core.log.admit_once(reason.to_owned()).is_some() {
            tracing::error!(%code, reason, "singletons and entities do not start");
        }
        self.problem(code, format!("not started, because {reason}"))
    }

    /// Reports where the singleton may be running, when no local condition prevents the singleton
    /// from starting.
    fn location_diagnostic(&self, is_joining: bool) -> Diagnostic {
        let state = self.singletons.cluster.state();
        let is_unreachable =
            |host: &Address| state.unreachable().iter().any(|node| node.address() == host);
        if let Some(host) = self.groups.unavailable_member(&self.config.name).filter(is_unreachable)
        {
            let message = format!("running on {host}, which is unreachable from this node");
            let problem = self.problem(Code::SingletonHostUnreachable, message);
            return problem.caused_by(Code::MemberUnreachable).on_node(&host);
        }
        let lost = self.singletons.cluster.view().borrow().lost.clone();
        if let Some((remaining, (_, lost))) = self.candidate.remaining_margin(now()).zip(lost) {
            if lost == *state.own() {
                let message = "waiting briefly for the members of an earlier cluster, if any";
                return self.problem(Code::SingletonWaiting, message);
            }
            let seconds = remaining.as_secs() + 1;
            let detail = format!(
                "{seconds} s remaining for {}, unless its termination is confirmed first",
                lost.address()
            );
            let message = "waiting for a former member that may still be running the singleton";
            return self.problem(Code::SingletonWaiting, message).with_detail(detail);
        }
        let not_running =
            self.problem(Code::SingletonNotRunning, "not currently running on any node");
        if is_joining {
            let detail = "this node is not up yet and has not learned the singleton's location";
            return not_running.caused_by(Code::MemberNotUp).with_detail(detail);
        }
        let cluster = &self.singletons.cluster;
        let awaits_roster = cluster.view().borrow().is_waiting_for_roster();
        if awaits_roster {
            let problem = self.problem(Code::SingletonWaiting, "waiting for the first roster");
            return problem.with_detail(cluster.failover().opening_status());
        }
        let standbys = self.groups.standby_nodes(&self.config.name);
        match standbys.iter().find(|node| state.unreachable().contains(node)) {
            Some(node) => {
                let message = "waiting for a member to respond or be removed";
                self.problem(Code::SingletonWaiting, message).with_detail(node.address())
            }
            None => not_running,
        }
    }
}
