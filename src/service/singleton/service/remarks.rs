//! What a node says of a singleton that runs nowhere, as far as it knows.

use super::Task;
use super::runs::ENDS_EARLY;
use crate::address::Address;
use crate::membership::explain::{list, out_of_reach};
use crate::membership::{Member, Phase};
use crate::node::clock::now;
use crate::service::singleton::{NOWHERE, UNHEARD};

impl Task {
    /// Notes why it runs nowhere, if that is so.
    pub(super) fn remark(&mut self, takes_part: bool) {
        let name = &self.plan.name;
        let state = self.singletons.cluster.state();
        let fits = |member: &Member| self.plan.selector.includes(member.profile());
        // It would not start it anyway.
        let is_new = state.self_member().is_some_and(|own| own.status().is_entering());
        let remark = if self.actor.is_some() && self.starting.is_none() {
            None
        } else if self.groups.has_member(name) {
            // What kept it from running here is not why it may run nowhere later.
            self.failure = None;
            None
        } else if let Some(host) = self.groups.handing_over(&self.core, name) {
            Some(finishes_on(host.address()))
        } else if let Some(failure) = &self.failure {
            let start = if failure == ENDS_EARLY { "" } else { "it does not start here: " };
            Some(format!("{start}{failure}"))
        } else if self.starting.is_some() {
            Some(
                "it is starting here, and tells wait for up to `association.give_up_after`"
                    .to_owned(),
            )
        } else if !takes_part && !is_new {
            // It may be about to be declared dead by the other side of a partition.
            let why = match self.singletons.cluster.phase() {
                Phase::Member => "may have to go",
                Phase::Exiting => "leaves, and others may go on without it",
                _ => "is in no cluster",
            };
            Some(format!("this node {why}, so it does not start it"))
        } else if !state.members().iter().any(fits) {
            Some(format!("no member has {}", self.plan.selector))
        } else if let Some(missing) = self.candidate.waits_for().filter(|it| !it.is_empty()) {
            Some(format!(
                "it starts here when these have answered, or are removed: {}",
                list(&Vec::from_iter(missing))
            ))
        } else {
            Some(self.whereabouts())
        };
        self.say(remark);
    }

    pub(super) fn say(&self, remark: Option<String>) {
        if let Some(standing) = self.singletons.by_name.lock().get_mut(&self.plan.name) {
            standing.remark = remark;
        }
    }

    /// Says where it is, as far as this node knows, if nobody here can tell it anything.
    fn whereabouts(&self) -> String {
        let state = self.singletons.cluster.state();
        let is_lost = |at: &Address| state.unreachable().iter().any(|it| it.address() == at);
        let host = self.groups.closed_member(&self.plan.name).filter(is_lost);
        let lost = self.singletons.cluster.view().borrow().lost.clone();
        match (host, self.candidate.waits_for_the_dead(now()).zip(lost)) {
            (Some(host), _) => out_of_reach(&host),
            // In brackets, so that members who say it at other times say the same. One that has got
            // the order to declare it dead waits longer, and says so only when it is asked.
            (None, Some((left, (_, lost)))) => format!(
                "it waits for a former member, which may still run it ({} s more for {}, unless its end is heard of)",
                left.as_secs() + 1,
                lost.address()
            ),
            (None, None) if state.self_member().is_some_and(|own| own.status().is_entering()) => {
                UNHEARD.to_owned()
            }
            (None, None) => {
                for node in &self.groups.standing_by(&self.plan.name) {
                    if state.unreachable().contains(node) {
                        let node = node.address();
                        return format!("{NOWHERE} ({node} has to answer first, or be removed)");
                    }
                }
                NOWHERE.to_owned()
            }
        }
    }
}

/// Says that it is about to move.
pub(super) fn finishes_on(host: &Address) -> String {
    format!("it finishes on {host} what it was told, and later tells wait")
}
