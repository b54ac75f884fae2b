//! What keeps this node from its cluster, of which the machine knows only a part.

use std::time::Instant;

use crate::membership::explain::{Explanation, JoinProgress};
use crate::membership::machine::Phase;
use crate::node::clock::now;
use crate::node::cluster::newcomers::advice;
use crate::node::cluster::search::{
    UNPROVEN, by_weight, concerns, explain_silence, has_no_voice, hopeless, is_unproven, unheard,
    unproven, unsaid,
};

use super::Gossiper;

impl Gossiper {
    pub(super) fn explain(&self) -> Explanation {
        let mut explanation = self.machine.explain(now());
        explain_silence(&self.core, &self.machine, &mut explanation);
        // Who has ended asks no more.
        explanation.turned_away.retain(|(who, _)| self.core.live_incarnation(who).is_some());
        explanation.unheard = unheard(&self.core, &self.machine);
        explanation
            .remarks
            .extend(self.halves.remark().or(self.one_cluster.trouble(&self.machine)));
        let obstacle = self.one_cluster.remark(&self.machine);
        if let Some(JoinProgress::Asking { forms_in, .. }) = &mut explanation.joining {
            forms_in.take_if(|_| obstacle.is_some());
        }
        explanation.remarks.extend(obstacle);
        if let Some(why) = &*self.core.accept_fault.lock() {
            explanation.remarks.push(format!("{} accepts no links: {why}", self.core.address()));
        }
        explanation.remarks.extend(self.one_way.remark(&self.core));
        explanation.remarks.extend(advice(&self.core, explanation.joining.as_ref()));
        explanation.remarks.extend(concerns(&self.core, &explanation));
        explanation.remarks.extend(self.machine.waits_for_proof().then(|| UNPROVEN.to_owned()));
        let state = self.machine.state();
        let members = state.members().iter().map(|member| member.node().address());
        let known: Vec<_> = members.chain(self.machine.known_elsewhere()).collect();
        explanation.unproven =
            by_weight(unsaid(&explanation, unproven(&self.core, &state)), &known);
        explanation
    }

    /// Tells whoever waits if no seed will ever let this node in.
    pub(super) fn refused(&self) {
        if self.machine.phase() != Phase::Joining {
            return;
        }
        let progress = self.machine.explain(now()).joining;
        let hopeless = hopeless(&self.core, progress.as_ref());
        self.ends.view.send_if_modified(|view| {
            let is_new = hopeless != view.hopeless;
            view.hopeless = hopeless;
            is_new
        });
    }

    /// Tells the membership whether its seeds would let this node talk.
    pub(super) fn note_proof(&mut self, now: Instant) {
        let found = is_unproven(&self.core, &self.machine);
        let is_voiceless = found.is_none() && has_no_voice(&self.core, &self.machine);
        let was_voiceless = self.waits_for_voice;
        self.waits_for_voice = is_voiceless && (was_voiceless || !self.machine.waits_for_proof());
        if found.is_some() || is_voiceless || was_voiceless {
            self.machine.handle_unproven(now, found.unwrap_or(is_voiceless));
        }
    }

    /// Forgets the refusals that are over, while that shows: it does not once their nodes are gone.
    pub(super) fn forget_mended(&self) {
        unproven(&self.core, &self.machine.state());
    }
}
