//! Join diagnostics: the reasons why this node is separated from its cluster, including link errors
//! that the state machine does not see.

use std::time::Instant;

use super::Gossiper;
use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic, deduplicate};
use crate::logging::print_without_subscriber;
use crate::membership::explain::{Explanation, JoinProgress, SilentSeed};
use crate::membership::machine::Phase;
use crate::node::clock::now;
use crate::node::cluster::address_check::join_advice;
use crate::node::cluster::handshakes::{by_relevance, unresolved};
use crate::node::cluster::join_diagnostics::{
    all_seeds_incompatible, fails_authentication, is_ignored_by_all_seeds, link_error,
    silent_foreign_seeds, silent_seeds,
};
use crate::node::diagnostics::HandshakeFailure;
use crate::transport::LinkError;

impl Gossiper {
    pub(super) fn explain(&self) -> Explanation {
        let core = &*self.core;
        let refusals = unresolved(core, &self.machine.state());
        let mut explanation = self.machine.explain(now());
        explanation.failover = self.failover.status();
        // A node that has stopped is no longer asking to join.
        explanation.turned_away.retain(|(node, _)| core.live_incarnation(node).is_some());
        self.add_link_errors(&mut explanation);

        core.check_certificates();
        for problem in core.diagnostics().active() {
            explanation.report(problem);
        }
        let blocked = self.blocked_reason();
        if let Some(JoinProgress::Asking { forms_in, .. }) = &mut explanation.joining {
            forms_in.take_if(|_| blocked.is_some());
        }
        let unauthenticated = self.machine.waits_for_proof().then_some(UNAUTHENTICATED);
        for reason in blocked.as_deref().into_iter().chain(unauthenticated) {
            let message = format!("the node forms no cluster: {reason}");
            explanation.report(Diagnostic::new(
                Code::ClusterFormationBlocked,
                core.address(),
                message,
            ));
        }
        if let Some(advice) = join_advice(core, explanation.joining.as_ref()) {
            explanation.report(Diagnostic::new(Code::NodeNotJoined, core.address(), advice));
        }
        self.add_refusals(&mut explanation, refusals);
        explanation
    }

    /// Logs why this node has not found its cluster. A node that reaches no seed logs the cause
    /// after about a second, and the full explanation follows later.
    pub(super) fn log_stalled_search(&mut self, now: Instant) {
        if self.report_schedule.is_due(now, self.machine.phase() == Phase::Joining) {
            let explanation = self.explain();
            let cause = first_of_unreachable_seeds(&explanation).map(|seed| seed.why.as_str());
            let explanation = explanation.to_string().replace('\n', "; ");
            let code = Code::NodeNotJoined;
            tracing::warn!(%code, cause, %explanation, "this node has not found its cluster yet");
            print_waiting_to_join(cause.unwrap_or(&explanation));
        } else if self.report_schedule.is_seed_check_due(now) {
            let mut explanation = self.machine.explain(now);
            self.add_link_errors(&mut explanation);
            if self.database_leases.is_some() {
                self.log_wait_for_lease(&explanation);
            } else if let Some(seed) = first_of_unreachable_seeds(&explanation) {
                self.report_schedule.stop_seed_checks();
                let cause = seed.why.as_str();
                tracing::warn!(cause, seed = %seed.address, "no seed can be reached; retrying");
                print_waiting_to_join(cause);
            }
        }
    }

    /// Returns the reason why this node does not form a cluster, although it is otherwise ready.
    fn blocked_reason(&self) -> Option<String> {
        let in_database = || self.database_leases.as_ref()?.blocked_reason(&self.machine);
        self.formation_guard.blocked_reason(&self.machine).or_else(in_database)
    }

    /// Logs why a node with a directory does not form a cluster, if no listed node answers it.
    fn log_wait_for_lease(&mut self, explanation: &Explanation) {
        let Some(JoinProgress::Asking { seeds, .. }) = &explanation.joining else { return };
        let is_alone = !seeds.iter().any(|seed| self.machine.has_heard(now(), seed));
        let reason = self.blocked_reason();
        if let Some(cause) = reason.filter(|_| is_alone) {
            self.report_schedule.stop_seed_checks();
            tracing::warn!(cause, "waiting to join or form a cluster");
            print_waiting_to_join(&cause);
        }
    }

    /// Adds the link error, if any, for each node that the explanation mentions.
    fn add_link_errors(&self, explanation: &mut Explanation) {
        let accused = explanation.accusations.iter().map(|accusation| accusation.subject.address());
        let missing = explanation.missing.iter().map(|missing| &missing.node);
        let centres = explanation.unreachable_data_centres.iter().flat_map(|lost| &lost.addresses);
        let error = |node: &Address| Some((node.clone(), link_error(&self.core, node)?));
        explanation.link_errors = accused.chain(missing).chain(centres).filter_map(error).collect();

        let silent = silent_seeds(&self.core, &self.machine, explanation);
        let unheard = silent_foreign_seeds(&self.core, &self.machine);
        let seed = |(address, error): &(Address, LinkError)| SilentSeed {
            address: address.clone(),
            why: error.to_string(),
        };
        explanation.silent = silent.iter().map(seed).collect();
        explanation.unheard = unheard.iter().map(seed).collect();
        for (seed, error) in silent.into_iter().chain(unheard) {
            explanation.link_errors.entry(seed).or_insert(error);
        }
    }

    /// Adds the failed handshakes, except failures that repeat the reason why a seed does not
    /// answer.
    fn add_refusals(&self, explanation: &mut Explanation, refusals: Vec<HandshakeFailure>) {
        let state = self.machine.state();
        let members = state.members().iter().map(|member| member.node().address());
        let known = Vec::from_iter(members.chain(self.machine.known_elsewhere()));
        let refusals = by_relevance(refusals, &known);

        let silent = explanation.silent.iter().filter(|_| explanation.refused.is_none());
        let silent = silent.map(|seed| {
            let error = explanation.link_errors.get(&seed.address);
            Diagnostic::new(Code::SeedUnreachable, &seed.address, "").with_link_error(error)
        });
        let distinct = deduplicate(silent.chain(refusals.iter().map(HandshakeFailure::diagnostic)));
        for failure in refusals {
            let diagnostic = failure.diagnostic();
            if distinct.contains(&diagnostic) {
                explanation.unproven.push(failure.event());
                explanation.report(diagnostic);
            }
        }
    }

    /// Notifies waiting callers if no seed can ever admit this node.
    pub(super) fn handle_refused_handshake(&self) {
        // A directory also lists the addresses of dead processes, which others may now use.
        if self.machine.phase() != Phase::Joining || self.database_leases.is_some() {
            return;
        }
        let progress = self.machine.explain(now()).joining;
        let hopeless = all_seeds_incompatible(&self.core, progress.as_ref());
        self.channels.view.send_if_modified(|view| {
            let is_new = hopeless != view.incompatible_seed;
            view.incompatible_seed = hopeless;
            is_new
        });
    }

    /// Tells the state machine whether authentication failures or this node's configuration prevent
    /// contact with the seeds.
    pub(super) fn update_authentication(&mut self, now: Instant) {
        if self.database_leases.is_some() {
            return;
        }
        let has_auth_failure = fails_authentication(&self.core, &self.machine);
        let is_misconfigured =
            has_auth_failure.is_none() && is_ignored_by_all_seeds(&self.core, &self.machine);
        let was_misconfigured = self.is_misconfigured;
        self.is_misconfigured =
            is_misconfigured && (was_misconfigured || !self.machine.waits_for_proof());
        if has_auth_failure.is_some() || is_misconfigured || was_misconfigured {
            self.machine.handle_unproven(now, has_auth_failure.unwrap_or(is_misconfigured));
        }
    }

    /// Clears the handshake failures that are resolved. This must happen promptly, because the
    /// evidence disappears when the peers are gone.
    pub(super) fn clear_resolved_handshakes(&self) {
        unresolved(&self.core, &self.machine.state());
    }
}

/// Returns the first seed with its error, if the node depends on its seeds to join and none of them
/// answers.
fn first_of_unreachable_seeds(explanation: &Explanation) -> Option<&SilentSeed> {
    let Some(JoinProgress::Asking { seeds, forms_in: None, .. }) = &explanation.joining else {
        return None;
    };
    let is_silent =
        |seed: &Address| explanation.silent.iter().any(|silent| silent.address == *seed);
    explanation.silent.first().filter(|_| seeds.iter().all(is_silent))
}

fn print_waiting_to_join(cause: &str) {
    print_without_subscriber(format_args!("waiting to join a cluster: {cause}"));
}

/// The message for a first seed that forms no cluster because authentication with the other seeds
/// fails.
const UNAUTHENTICATED: &str = "its seeds may already be in a cluster; fix the certificates, \
     secrets, schemes or versions, stop another user's process at a seed's loopback port, or tell \
     the node to `join` with its own address";
