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
    pub(super) fn diagnose(&mut self, takes_part: bool) {
        let name = &self.plan.name;
        let state = self.singletons.cluster.state();
        let fits = |member: &Member| self.plan.selector.includes(member.profile());
        let is_new = state.self_member().is_some_and(|own| own.status().is_entering());
        let problem = if self.actor.is_some() && self.starting.is_none() {
            None
        } else if self.groups.has_member(name) {
            // An earlier failure on this node would not explain a later outage.
            self.failure = None;
            None
        } else if let Some(host) = self.groups.handing_over(&self.core, name) {
            Some(self.finishes_on(host.address()))
        } else if self.failure.is_some() {
            self.failure.clone()
        } else if self.starting.is_some() {
            let message =
                "it is starting here, and tells wait for up to `association.give_up_after`";
            Some(self.problem(Code::SingletonWaiting, message))
        } else if !takes_part && !is_new {
            // The other side of a partition may be about to down this node.
            let why = match self.singletons.cluster.phase() {
                Phase::Member => "may have to go",
                Phase::Exiting => "leaves, and others may go on without it",
                _ => "is in no cluster",
            };
            let message = format!("this node {why}, so it does not start it");
            Some(self.problem(Code::SingletonSuspended, message))
        } else if !state.members().iter().any(fits) {
            Some(
                self.problem(
                    Code::SingletonNoHost,
                    format!("no member has {}", self.plan.selector),
                ),
            )
        } else if let Some(missing) = self.candidate.waits_for().filter(|nodes| !nodes.is_empty()) {
            let missing = list(&Vec::from_iter(missing.iter().map(|node| node.address())));
            let message =
                format!("it starts here when these have answered, or are removed: {missing}");
            Some(self.problem(Code::SingletonWaiting, message))
        } else {
            Some(self.whereabouts(is_new))
        };
        self.publish(problem);
    }

    pub(super) fn publish(&self, problem: Option<Diagnostic>) {
        if let Some(standing) = self.singletons.by_name.lock().get_mut(&self.plan.name) {
            standing.problem = problem;
        }
    }

    /// Records why the singleton does not start on this node.
    pub(super) fn fail(&mut self, code: Code, reason: &str) {
        self.failure = Some(self.problem(code, format!("it does not start here: {reason}")));
    }

    pub(super) fn problem(&self, code: Code, message: impl Display) -> Diagnostic {
        Diagnostic::new(code, Subject::singleton(&self.plan.name), message)
    }

    /// Reports that the singleton is being handed over by `host`.
    pub(super) fn finishes_on(&self, host: &Address) -> Diagnostic {
        let message = format!("it finishes on {host} what it was told, and later tells wait");
        self.problem(Code::SingletonWaiting, message)
    }

    /// Reports where the singleton may be running, when no local condition prevents the singleton
    /// from starting.
    fn whereabouts(&self, is_new: bool) -> Diagnostic {
        let state = self.singletons.cluster.state();
        let is_lost =
            |host: &Address| state.unreachable().iter().any(|node| node.address() == host);
        if let Some(host) = self.groups.closed_member(&self.plan.name).filter(is_lost) {
            let message = format!("this node does not reach {host}, where it runs");
            let problem = self.problem(Code::SingletonHostUnreachable, message);
            return problem.caused_by(Code::MemberUnreachable).on_node(&host);
        }
        let lost = self.singletons.cluster.view().borrow().lost.clone();
        if let Some((left, (_, lost))) = self.candidate.waits_for_the_dead(now()).zip(lost) {
            let seconds = left.as_secs() + 1;
            let detail =
                format!("{seconds} s more for {}, unless its end is heard of", lost.address());
            let message = "it waits for a former member, which may still run it";
            return self.problem(Code::SingletonWaiting, message).with_detail(detail);
        }
        let nowhere = self.problem(Code::SingletonNotRunning, "it runs nowhere at the moment");
        if is_new {
            let detail = "this node is not up yet, and has not heard where it runs";
            return nowhere.caused_by(Code::MemberNotUp).with_detail(detail);
        }
        let standing_by = self.groups.standing_by(&self.plan.name);
        match standing_by.iter().find(|node| state.unreachable().contains(node)) {
            Some(node) => {
                let message = "it waits for a member to answer, or to be removed";
                self.problem(Code::SingletonWaiting, message).with_detail(node.address())
            }
            None => nowhere,
        }
    }
}
