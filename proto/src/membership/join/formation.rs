//! The rules that decide when a node that finds no cluster may form one.
//!
//! A node without seeds forms a cluster once another node asks to join it. A first seed does not
//! form a cluster in these cases:
//!
//! - **Authentication fails.** A certificate, secret or scheme mismatch separates the node from all
//!   other running seeds. The node keeps waiting even if the seeds fall silent, until a seed
//!   accepts a connection or is removed from the list. The same applies to a node with a members
//!   file. Several nodes with the same wrong secret or CA can still form a cluster among
//!   themselves.
//! - **The node is not allowed to dial any other seed.** If the node may dial at least one seed,
//!   the rest count as silent. A seed also counts as silent if it listens on `quic://` and is
//!   dialled by another scheme, or the reverse.
//! - **The settings differ.** Once members have refused the node because of its settings, their
//!   later silence does not let the node form a cluster: every seed must report that it is in no
//!   cluster. This also applies to a node with a members file. A seed with other settings blocks
//!   formation while it is a member or waits for the cluster in its members file. `explain` names
//!   the blocking seeds, which the operator removes from the list if they are permanently gone.
//! - **Another node answers at the first seed's advertised address.**
//! - **A source of seeds is empty.** The node is not ready, and does not form a cluster for other
//!   nodes either.

use std::time::Instant;

use super::{JoinStep, Joiner, Stage};
use crate::address::Address;
use crate::membership::discovery_responses::Answer;
use crate::membership::machine::FormationRule;

/// How long a member's reply prevents formation, as a multiple of `seed_timeout`. The result is 2
/// minutes by default.
const CLUSTER_SEEN_TIMEOUT_FACTOR: u32 = 24;

impl Joiner {
    /// Applies a join command that arrives during the search.
    ///
    /// A formation command overrides all waiting, because its issuer has decided that no other node
    /// needs to be awaited.
    pub(in crate::membership) fn handle_join_command(&mut self, now: Instant, seeds: Vec<Address>) {
        self.add_seeds(seeds);
        if self.seed_list.is_formation_requested(&self.self_address) {
            (self.has_formation_command, self.had_formation_command) = (true, true);
            (self.cluster_seen_at, self.invited_at) = (None, None);
            self.suspended_rejoin = self.rejoin.take().or(self.suspended_rejoin.take());
            (self.is_blocked_by_rejoiner, self.is_refused_for_settings) = (false, false);
        } else {
            self.consume_formation_command();
        }
        // Do not abandon a pending `Join`, because the member may already have added this node.
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.restart_search(now);
        }
    }

    /// Consumes the formation command, if any, and resumes waiting for the former members.
    pub(in crate::membership) fn consume_formation_command(&mut self) {
        if !std::mem::take(&mut self.has_formation_command) {
            return;
        }
        self.is_command_consumed = true;
        self.rejoin = self.suspended_rejoin.take();
        if let Some(rejoin) = &mut self.rejoin {
            rejoin.answers.replace_with(&mut self.answers);
        }
    }

    /// Returns `true` once after a formation command has been consumed.
    pub(in crate::membership) fn poll_command_consumed(&mut self) -> bool {
        std::mem::take(&mut self.is_command_consumed)
    }

    /// Records whether authentication fails with all running seeds. No seed can then answer,
    /// whether member or not, so silence proves nothing.
    ///
    /// The seed timeout restarts when the failure is resolved.
    pub(in crate::membership) fn handle_auth_failure(
        &mut self,
        now: Instant,
        has_auth_failure: bool,
    ) {
        let had_auth_failure = std::mem::replace(&mut self.has_auth_failure, has_auth_failure);
        if let (Stage::Asking { since, .. }, true) =
            (&mut self.stage, had_auth_failure && !has_auth_failure)
        {
            *since = now;
        }
    }

    /// Returns whether an authentication failure prevents this node from forming a cluster.
    pub(in crate::membership) fn is_blocked_by_auth_failure(&self) -> bool {
        self.has_auth_failure
            && (self.is_first_seed() || self.uses_members_file())
            && !self.has_formation_command
    }

    /// Returns whether this node is a seed or a former member, and its search has found no sign of
    /// a cluster that it could join. Other nodes would never look for a cluster at any other node.
    pub(in crate::membership) fn finds_no_cluster(&self, now: Instant) -> bool {
        let Stage::Asking { since, .. } = self.stage else { return false };
        let window = self.settings.ask_interval * 3;
        let is_of_member = |(at, _, answer): (Instant, _, &Answer)| {
            matches!(answer, Answer::Member(..) | Answer::Refusing) && now < at + window
        };
        let has_found_cluster = self.answers().has_heard_of_cluster(now, window)
            || self.answers().unexpired(now).any(is_of_member);
        // A cluster that this node reaches only in part works only while it holds its lease.
        let is_barred = !self.answers().blocking_contacts(now).is_empty();
        (self.rejoin.is_some() || self.seeds.contains(&self.self_address))
            && now >= since + self.settings.ask_interval
            && !self.has_auth_failure
            && !self.is_refused_for_settings
            && (is_barred || !has_found_cluster)
    }

    /// Returns whether this node is waiting for its own former members or for a seed's former
    /// members.
    pub(in crate::membership) fn waits_for_former_members(&self) -> bool {
        self.rejoin.is_some()
            || self.is_blocked_by_rejoiner && matches!(self.stage, Stage::Asking { .. })
    }

    /// Records at which seeds no node runs. Only the seeds of one machine can prove that.
    pub(in crate::membership) fn handle_dial_results(
        &mut self,
        is_absent: impl Fn(&Address) -> bool,
    ) {
        if matches!(self.rule, FormationRule::OneMachine { .. }) && self.is_first_seed() {
            self.absent = self.other_seeds().filter(|seed| is_absent(seed)).cloned().collect();
        }
    }

    /// Returns the seeds that may be in a cluster, and whose silence keeps this node from forming
    /// one.
    pub(super) fn unaccounted_seeds(&self) -> Vec<&Address> {
        let Stage::Asking { non_members, .. } = &self.stage else { return Vec::new() };
        let needs_proof =
            matches!(self.rule, FormationRule::MembersFile | FormationRule::OneMachine { .. });
        if !needs_proof || !self.is_first_seed() || self.has_formation_command {
            return Vec::new();
        }
        // While a cluster migrates to TLS, the seed list names this node under both schemes.
        let own = (self.self_address.host(), self.self_address.port());
        self.other_seeds()
            .filter(|seed| (seed.host(), seed.port()) != own)
            .filter(|seed| !non_members.contains(*seed) && !self.absent.contains(*seed))
            .collect()
    }

    pub(super) fn form_if_alone(&mut self, now: Instant) {
        let Stage::Asking { since, non_members, .. } = &self.stage else { return };
        let waited = now.saturating_duration_since(*since);
        let is_silent = self.forms_at(*since).is_some_and(|at| now >= at);
        let is_complete = self.is_listed || waited >= self.settings.seed_timeout;
        let is_non_member = |seed: &Address| {
            non_members.contains(seed)
                && !(self.is_refused_for_settings && self.incompatible.contains(seed))
        };
        // A seed that is not a member may still reach a member and forward the cluster's summary.
        let has_seen_cluster =
            self.answers.has_heard_of_cluster(now, self.settings.ask_interval * 3);
        let is_unanimous = self.is_first_seed()
            && is_complete
            && !has_seen_cluster
            && self.other_seeds().all(is_non_member);
        if is_silent || is_unanimous {
            self.handle_end();
            self.steps.push_back(JoinStep::Form);
        }
    }

    /// Returns the time at which silence is sufficient evidence that no cluster exists, or `None`
    /// if this node may not rely on silence.
    pub(super) fn forms_at(&self, since: Instant) -> Option<Instant> {
        // An offer of admission restarts the timeout, so that no second cluster forms next to a
        // partially reachable cluster.
        let since = self.invited_at.map_or(since, |at| at.max(since));
        let silence_deadline = since + self.settings.seed_timeout;
        let cluster_expiry = self
            .cluster_seen_at
            .map(|at| at + self.settings.seed_timeout * CLUSTER_SEEN_TIMEOUT_FACTOR);
        let may_form = self.is_first_seed()
            && !self.is_refused_for_settings
            && !self.is_blocked_by_auth_failure()
            && self.unaccounted_seeds().is_empty();
        may_form.then(|| cluster_expiry.map_or(silence_deadline, |at| at.max(silence_deadline)))
    }

    /// Returns whether a cluster at `seed` prevents this node from forming a cluster. Under a
    /// formation command, only the seeds listed in the command do.
    pub(super) fn may_block_formation(&self, seed: &Address) -> bool {
        !self.has_formation_command || self.seed_list.told.contains(seed)
    }

    pub(super) fn uses_members_file(&self) -> bool {
        matches!(&self.rejoin, Some(rejoin) if rejoin.is_remembered)
    }

    pub(super) fn is_first_seed(&self) -> bool {
        self.has_formation_command
            || self.rejoin.is_none() && self.seeds.first() == Some(&self.self_address)
    }
}
