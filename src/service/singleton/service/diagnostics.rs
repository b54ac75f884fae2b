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
        let problem =
            if self.actor.is_some() && self.starting.is_none() {
                None
            } else if self.groups.has_member(name) {
                // An earlier failure on this node would not explain a later outage.
                self.failure = None;
                None
            } else if let Some(host) = self.groups.handover_source(&self.core, name) {
                Some(self.handoff_diagnostic(host.address()))
            } else if self.failure.is_some() {
                self.failure.clone()
            } else if self.starting.is_some() {
                let message =
                    "it is starting here, and tells wait for up to `association.give_up_after`";
                Some(self.problem(Code::SingletonWaiting, message))
            } else if !is_active && !is_joining {
                // The other side of a partition may be about to down this node.
                let reason = match self.singletons.cluster.phase() {
                    Phase::Member => "may have to go",
                    Phase::Exiting => "leaves, and others may go on without it",
                    _ => "is in no cluster",
                };
                let message = format!("this node {reason}, so it does not start it");
                Some(self.problem(Code::SingletonSuspended, message))
            } else if !state.members().iter().any(is_eligible) {
                Some(self.problem(
                    Code::SingletonNoHost,
                    format!("no member has {}", self.config.selector),
                ))
            } else if let Some(missing) =
                self.candidate.pending_members().filter(|nodes| !nodes.is_empty())
            {
                let missing = list(&Vec::from_iter(missing.iter().map(|node| node.address())));
                let message =
                    format!("it starts here when these have answered, or are removed: {missing}");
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
        self.failure = Some(self.problem(code, format!("it does not start here: {reason}")));
    }

    pub(super) fn problem(&self, code: Code, message: impl Display) -> Diagnostic {
        Diagnostic::new(code, Subject::singleton(&self.config.name), message)
    }

    /// Reports that the singleton is being handed over by `host`.
    pub(super) fn handoff_diagnostic(&self, host: &Address) -> Diagnostic {
        let message = format!("it finishes on {host} what it was told, and later tells wait");
        self.problem(Code::SingletonWaiting, message)
    }

    /// Reports where the singleton may be running, when no local condition prevents the singleton
    /// from starting.
    fn location_diagnostic(&self, is_joining: bool) -> Diagnostic {
        let state = self.singletons.cluster.state();
        let is_unreachable =
            |host: &Address| state.unreachable().iter().any(|node| node.address() == host);
        if let Some(host) = self.groups.unavailable_member(&self.config.name).filter(is_unreachable)
        {
            let message = format!("this node does not reach {host}, where it runs");
            let problem = self.problem(Code::SingletonHostUnreachable, message);
            return problem.caused_by(Code::MemberUnreachable).on_node(&host);
        }
        let lost = self.singletons.cluster.view().borrow().lost.clone();
        if let Some((remaining, (_, lost))) = self.candidate.remaining_margin(now()).zip(lost) {
            let seconds = remaining.as_secs() + 1;
            let detail =
                format!("{seconds} s more for {}, unless its end is heard of", lost.address());
            let message = "it waits for a former member, which may still run it";
            return self.problem(Code::SingletonWaiting, message).with_detail(detail);
        }
        let not_running = self.problem(Code::SingletonNotRunning, "it runs nowhere at the moment");
        if is_joining {
            let detail = "this node is not up yet, and has not heard where it runs";
            return not_running.caused_by(Code::MemberNotUp).with_detail(detail);
        }
        let standbys = self.groups.standby_nodes(&self.config.name);
        match standbys.iter().find(|node| state.unreachable().contains(node)) {
            Some(node) => {
                let message = "it waits for a member to answer, or to be removed";
                self.problem(Code::SingletonWaiting, message).with_detail(node.address())
            }
            None => not_running,
        }
    }
}
