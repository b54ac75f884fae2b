//! Rejoining: starting a new membership as a new incarnation after the previous membership has
//! ended, without restarting the process.
//!
//! The node takes a new UID, and contacts its seeds and former members. Queued messages are sent
//! once a connection is available. Messages that were in flight when the membership ended are
//! reported as possibly lost.
//!
//! If no cluster exists, returning nodes form a cluster when they would have won the downing
//! decision about the former cluster, in every data centre; `rejoin_state.rs` selects the nodes
//! that count. With a lease backend, fewer nodes suffice (`succession.rs`). The times below assume
//! the default settings.
//!
//! - A node that was restarted or downed counts only if the missing members had become unreachable
//!   before that happened. Those members cannot have learned of the change, so they still count the
//!   node too. Toward a static quorum, the node also counts if more than half of the other members
//!   are present.
//! - Once the group is sufficient, silent seeds and former members get 4 s to answer. If the node
//!   with the lowest address does not form the cluster, the next node follows after 8 s.
//! - No cluster is formed while any node of the group reaches a member, so the losers of a partial
//!   partition do not form a second cluster. A node's report that it reaches a member stays valid
//!   for up to 20 s after the member stops (`join.retry_after` plus 10 times `join.ask_interval`).
//! - If two nodes form clusters at the same moment, the clusters merge. Singletons wait for the
//!   counted nodes to join, as the module `votes` describes.
//!
//! A node that restarts without a members file does not know that its cluster has survived, and
//! counts toward the returning group. Two downed members of five can thus form a second cluster
//! with a third node that restarts on their side. A lease backend prevents this, and so does a
//! members file, in which the third node remembers the voters of the surviving cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::downing::{as_up, has_vote};
use super::{JoinError, Membership, Phase, Setup};
use crate::address::{Address, Uid, UniqueAddress};
use crate::membership::centres;
use crate::membership::cluster_id::ClusterId;
use crate::membership::downing::{Decision, View, ViewMember, ViewStatus};
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::explain::{describe_uncounted, list};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::rejoin_state::{FormationGroup, RejoinState};
use crate::membership::sets::set_of;
use crate::membership::summary::{ClusterSummary, MAX_CONTACTS, Stance};

impl Membership {
    /// Returns when this node should rejoin, if its membership has ended. A node that left
    /// gracefully never rejoins.
    ///
    /// The backoff doubles after each consecutive short-lived membership.
    #[must_use]
    pub fn poll_renewal(&self) -> Option<Instant> {
        self.rejoin_at
    }

    /// Returns this node's former cluster, if the node is rejoining or about to rejoin.
    pub(super) fn former_cluster(&self, now: Instant) -> Option<ClusterId> {
        // The node may be configured not to rejoin, in which case the rejoin becomes overdue.
        let is_due = || self.rejoin_at.is_some_and(|at| now < at + REJOIN_GRACE);
        match self.phase {
            Phase::Stopped(_) => self.cluster.filter(|_| is_due()),
            _ => self.joiner.former_cluster(),
        }
    }

    /// Returns the cluster id to send to `node` in a `RejoinState` PDU: the real id if `node` was a
    /// fellow member, and otherwise a sentinel.
    pub(super) fn former_cluster_id_for(
        &self,
        now: Instant,
        node: &UniqueAddress,
        cluster: ClusterId,
    ) -> ClusterId {
        match (self.was_fellow_member(now, node), self.is_former_from_file) {
            (true, _) => cluster,
            (false, true) => ClusterId::REMEMBERED_EXCLUDES_ASKER,
            (false, false) => ClusterId::EXCLUDES_ASKER,
        }
    }

    /// Returns whether a node at this address may have been in this node's former cluster when the
    /// membership ended.
    ///
    /// Any other node knows only an older member list, and must not count this node. The node might
    /// otherwise reach a majority of the older list while the winners of the later decision keep
    /// running.
    fn was_fellow_member(&self, now: Instant, node: &UniqueAddress) -> bool {
        if self.decision_losers.iter().any(|loser| loser.address() == node.address()) {
            // The node lost a downing decision, and this node may only have missed the removal.
            return false;
        }
        if matches!(self.phase, Phase::Stopped(_)) {
            // Give the same answer as after the rejoin has started.
            let former = self.last_view(now);
            let leavers = self.unfinished_leavers();
            return addresses_of(Some(&former), &self.other_centre_views(), &leavers)
                .contains(node.address());
        }
        // If the list of former members was truncated, any node may have been a member.
        self.lost_addresses.len() >= MAX_LOST_ADDRESSES
            || self.lost_addresses.iter().any(|address| address == node.address())
    }

    /// Returns the summary of a cluster that is running without this node, if this node reaches one
    /// of its members.
    ///
    /// Other non-members may not reach any member, and must not form a second cluster together with
    /// this node.
    pub(super) fn known_summary(&self, now: Instant) -> Option<ClusterSummary> {
        match self.phase {
            Phase::Stopped(_) => self.merge_target.clone().or_else(|| self.last_summary()),
            _ => self.joiner.reachable_summary(now).cloned(),
        }
    }

    /// Builds a summary of the surviving members from the state in which this node's membership
    /// ended.
    fn last_summary(&self) -> Option<ClusterSummary> {
        let reachability = self.gossip.reachability();
        let survives = |member: &&Member| {
            let node = member.node();
            *node != self.own
                && member.status().takes_part()
                && reachability.is_reachable_from(&self.own, node)
        };
        let staying: Vec<_> = self.gossip.members().filter(survives).map(Member::node).collect();
        let contacts = staying.iter().map(|node| node.address().clone()).take(MAX_CONTACTS);
        Some(ClusterSummary {
            cluster: self.cluster?,
            speaker: (*staying.first()?).clone(),
            size: u32::try_from(staying.len()).unwrap_or(u32::MAX),
            contacts: contacts.collect(),
            stance: Stance::Unsettled,
        })
    }

    /// Starts rejoining as `own`, which is this node's address with a new UID. The node looks for a
    /// cluster through its seeds, its former members, and the contacts of a cluster that it was
    /// told to merge into.
    ///
    /// All links of the previous incarnation must be closed first. Has no effect unless the
    /// membership has ended.
    pub fn handle_renewal(&mut self, now: Instant, own: UniqueAddress) {
        if !matches!(self.phase, Phase::Stopped(_)) {
            return;
        }
        let (cluster, former) = self.former_membership(now);
        let downs = self.take_unannounced_downs();
        let centres = self.other_centre_views();
        let leavers = self.unfinished_leavers();
        self.record_member_seeds();
        let setup = Setup {
            own: own.clone(),
            profile: self.profile.as_ref().clone(),
            settings: self.settings.clone(),
            strategy: self.downing.take_strategy(),
            seed: self.rng.u64(..),
            started: self.started,
        };
        let Ok(fresh) = Self::new(setup) else { return };
        let mut ended = std::mem::replace(self, fresh);
        let previous = ended.own.clone();
        self.events = std::mem::take(&mut ended.events);
        self.refusals = std::mem::take(&mut ended.refusals);
        self.failed_rejoins = ended.failed_rejoins;
        self.inherit_first_seed(&ended);
        self.remember_voters(ended.voter_sets());
        self.succession = ended.next_succession();
        self.shared_settings = ended.shared_settings.clone();
        self.former_voters = match ended.cluster {
            Some(_) => ended.termination.lost_quorum.take(),
            None => ended.former_voters.take(),
        };
        self.departed = std::mem::take(&mut ended.departed);
        self.decision_losers = std::mem::take(&mut ended.decision_losers);
        // Otherwise, a seed that has left would be reported as possibly belonging to another
        // cluster.
        self.member_seeds = std::mem::take(&mut ended.member_seeds);
        self.events.push_back(ClusterEvent::Renewed { previous, own });
        self.joiner.inherit_seeds(ended.joiner);
        (self.former_centres, self.former_leavers) = (centres, leavers);
        self.start_rejoin(now, cluster, former, ended.merge_target);
        self.former_downs = downs;
    }

    /// Starts joining as a restarted node that was in `cluster` with these members before its
    /// process ended.
    ///
    /// # Errors
    /// Returns [`JoinError`] if there are too many seeds, or a seed belongs to another system.
    pub fn handle_remembered(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        cluster: ClusterId,
        members: Vec<Address>,
    ) -> Result<(), JoinError> {
        self.handle_remembered_in(now, seeds, cluster, members, &[], &[])
    }

    /// Starts joining like `handle_remembered`, with more detail about the former cluster.
    /// `centres` lists the members of each data centre, if there were several, and `roles` pairs
    /// each role with a member that had the role.
    ///
    /// # Errors
    /// Returns [`JoinError`] if there are too many seeds, or a seed belongs to another system.
    pub fn handle_remembered_in(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        cluster: ClusterId,
        members: Vec<Address>,
        centres: &[Vec<Address>],
        roles: &[(String, Address)],
    ) -> Result<(), JoinError> {
        if !seeds.is_empty() {
            self.check_seeds(&seeds)?;
        }
        self.joiner.set_seeds(seeds);
        let roles_of = |member: &Address| {
            let mut member_roles = BTreeSet::new();
            for (role, holder) in roles {
                if holder == member {
                    member_roles.insert(role.clone());
                }
            }
            member_roles
        };
        let member = |(up_number, address)| ViewMember {
            roles: roles_of(&address),
            // The incarnation is irrelevant, so use a placeholder UID.
            address: UniqueAddress::new(address, Uid::new(0)),
            status: ViewStatus::Up,
            up_number,
        };
        let former = self.all_reachable_view((1..).zip(members).map(member).collect());
        for centre in centres {
            let mut centre_members = former.members().to_vec();
            centre_members.retain(|member| centre.contains(member.address.address()));
            self.former_centres.push(self.all_reachable_view(centre_members));
        }
        self.is_former_from_file = true;
        self.start_rejoin(now, Some(cluster), Some(former), None);
        Ok(())
    }

    /// Returns this node's former cluster, and the view that its possible survivors have.
    fn former_membership(&mut self, now: Instant) -> (Option<ClusterId>, Option<View>) {
        if self.cluster.is_none() {
            return (self.joiner.former_cluster(), self.former_view.take());
        }
        (self.cluster, Some(self.last_view(now)))
    }

    /// Returns the view of the former cluster, built from the state in which the membership ended.
    fn last_view(&self, now: Instant) -> View {
        let reachability = self.gossip.reachability();
        let survives = |member: &Member| {
            let node = member.node();
            *node != self.own && member.status().takes_part() && reachability.is_reachable(node)
        };
        if self.perspective().neighbours().any(survives) {
            // Reachable full members remain, which have decided about this node or are able to.
            self.downing_view(now)
        } else if let Some(view) = self.downing.pending_view() {
            view.clone()
        } else {
            let is_bootstrapping = self.is_bootstrapping();
            self.all_reachable_view(
                self.perspective()
                    .neighbours()
                    .filter(|member| had_vote(member, is_bootstrapping))
                    .map(as_up)
                    .collect(),
            )
        }
    }

    /// Returns a view of each other data centre of the former cluster. No local downing decision
    /// applies to these data centres, however small they are.
    fn other_centre_views(&self) -> Vec<View> {
        if self.cluster.is_none() {
            return self.former_centres.clone();
        }
        let mut views = Vec::new();
        let is_bootstrapping = self.is_bootstrapping();
        for centre in centres::other_centres(&self.gossip, self.profile.data_centre()) {
            let mut members = Vec::new();
            for member in self.gossip.members() {
                if member.profile().data_centre() == centre && had_vote(member, is_bootstrapping) {
                    members.push(as_up(member));
                }
            }
            views.push(self.all_reachable_view(members));
        }
        views
    }

    /// Takes the members that had a vote in the last agreed state and have since been downed or
    /// restarted, each with the members that were unreachable at the time.
    fn take_unannounced_downs(&mut self) -> Vec<UnannouncedDown> {
        let downs = std::mem::take(&mut self.unannounced_downs).into_iter();
        let downs = downs.filter_map(|(node, unaware)| {
            let member = self.agreed_members.get(&node).filter(|member| has_vote(member))?;
            Some(UnannouncedDown { member: as_up(member), unaware })
        });
        downs.collect()
    }

    /// Returns the `Exiting` members that may not have finished leaving, for example after a
    /// shutdown timed out. After a restart, such a node counts itself, and other nodes may count it
    /// too.
    fn unfinished_leavers(&self) -> Vec<ViewMember> {
        if self.cluster.is_none() {
            return self.former_leavers.clone();
        }
        let is_done =
            |node| self.finished_members.contains(node) || self.exiting_confirmed.contains(node);
        let exiting = self
            .perspective()
            .neighbours()
            .filter(|member| member.status() == MemberStatus::Exiting);
        exiting
            .filter(|member| member.up_number().is_some() && !is_done(member.node()))
            .map(as_up)
            .collect()
    }

    /// Builds a view in which all members are reachable. The view applies both tie-breaking rules,
    /// so that two equal sides cannot both survive, whichever rule the members used.
    pub(super) fn all_reachable_view(&self, members: Vec<ViewMember>) -> View {
        let own = self.own.clone();
        View::new(own.clone(), Some(own), members, [], BTreeSet::new()).with_strict_ties()
    }

    /// Starts looking for a cluster, using the available knowledge of the former cluster.
    fn start_rejoin(
        &mut self,
        now: Instant,
        cluster: Option<ClusterId>,
        former: Option<View>,
        merge_target: Option<ClusterSummary>,
    ) {
        self.phase = Phase::Joining;
        let addresses = addresses_of(former.as_ref(), &self.former_centres, &self.former_leavers);
        self.lost_addresses = addresses.iter().take(MAX_LOST_ADDRESSES).cloned().collect();
        (self.former_view, self.can_form_since) = (former, None);
        let rejoin = cluster.map(|cluster| {
            // Contacting a large cluster takes several rounds, so replies must stay valid for
            // longer.
            let rounds = u32::try_from(addresses.len() / REQUESTS_PER_ROUND).unwrap_or(u32::MAX);
            let rounds = rounds.saturating_mul(2).saturating_add(REPLY_TTL_ROUNDS);
            let reply_ttl = self.settings.join.ask_interval.saturating_mul(rounds);
            let self_address = self.own.address().clone();
            let mut rejoin = RejoinState::new(self_address, cluster, addresses, reply_ttl);
            rejoin.is_remembered = self.is_former_from_file;
            if let Some(summary) = merge_target {
                rejoin.answers.handle_summary(now, summary);
            }
            rejoin
        });
        self.joiner.handle_rejoin(now, rejoin);
        self.process_voters(&self.own.clone(), self.voter_sets().to_vec());
        self.settle(now);
    }

    /// Forms a replacement cluster with the nodes that report being non-members, if they would have
    /// won the downing decision in their former cluster. Each node that precedes this node first
    /// gets time to form the cluster.
    pub(super) fn form_replacement(&mut self, now: Instant, mut group: FormationGroup) {
        if !group.excluded.is_empty() && !self.is_sufficient(&group.nodes) {
            group.admit_excluded(self.own.address());
        }
        if !self.is_sufficient(&group.nodes) {
            self.can_form_since = None;
            return;
        }
        let since = *self.can_form_since.get_or_insert(now);
        // Track the absent members even if another node forms the cluster, because the other node
        // may be gone before the wait ends.
        self.track_absent_members(since, &group.nodes);
        // Each node gets a time slot for forming the cluster, in order of rank. A slot covers the
        // time needed to be sure about silent nodes, and allows for the other nodes starting later.
        let slot = self.settings.join.ask_interval.saturating_mul(2 * REPLY_TTL_ROUNDS);
        self.formation_delay = slot.saturating_mul(group.rank).saturating_add(group.grace_period);
        if now.saturating_duration_since(since) >= self.formation_delay {
            let basis = |former_cluster| FormationBasis { former_cluster, group: group.nodes };
            self.formation_basis = self.joiner.former_cluster().map(basis);
            self.form(now);
        }
    }

    /// Probes the nodes that this node counted toward the cluster that it has just formed. A node
    /// that does not join may have formed another cluster at the same time.
    pub(super) fn probe_counted_nodes(&mut self, now: Instant) {
        let Some(basis) = self.formation_basis.take() else { return };
        for node in &basis.group {
            self.probe_and_await(now, node);
        }
        self.decision_log = self.describe_replacement(&basis.group);
        self.formation_basis = Some(basis);
    }

    /// Probes all known non-members if every full member is `Down`, so that this node leads only
    /// newcomers. Just before failing, the full members may have admitted other nodes, which are
    /// now in the same position.
    pub(super) fn probe_other_survivors(&mut self, now: Instant) {
        let full_members = || self.gossip.members().filter(|member| member.up_number().is_some());
        if full_members().next().is_some()
            && full_members().all(|member| member.status() == MemberStatus::Down)
        {
            for node in self.known_elsewhere().cloned().collect::<Vec<_>>() {
                self.probe_and_await(now, &node);
            }
        }
    }

    /// Asks `node` whether it belongs to another cluster, and makes singletons wait briefly for the
    /// node.
    fn probe_and_await(&mut self, now: Instant, node: &Address) {
        if self.gossip.members_at(node).all(|member| member.status() == MemberStatus::Down) {
            self.possibly_running.insert(UniqueAddress::new(node.clone(), Uid::new(0)), now);
            self.probe(node.clone());
        }
    }

    /// Returns a log message that names the former members absent from the replacement cluster, if
    /// there are any.
    fn describe_replacement(&self, group: &BTreeSet<Address>) -> Option<String> {
        let mut missing = Vec::new();
        for node in self.joiner.rejoin_state()?.former() {
            if !group.contains(node) {
                missing.push(node);
            }
        }
        if missing.is_empty() {
            return None;
        }
        Some(format!(
            "this node is forming a replacement cluster, because enough nodes ({}) are in no \
             cluster; continuing without {}",
            group.len(),
            list(&missing)
        ))
    }

    /// Returns whether this node formed a replacement cluster by mistake, and must yield to the
    /// larger cluster `other`. Either the former cluster is still running, or too many of the
    /// counted nodes are in the other cluster.
    ///
    /// Two nodes that cannot reach each other can form clusters at the same time, counting the same
    /// nodes in between.
    pub(super) fn is_superseded_by(
        &mut self,
        from: &UniqueAddress,
        other: &ClusterSummary,
    ) -> bool {
        let Some(mut basis) = self.formation_basis.take() else { return false };
        let is_local = |node: &Address| self.gossip.members_at(node).next().is_some();
        let is_in_other = |node: &Address| other.contacts.contains(node) || node == from.address();
        basis.group.retain(|node| is_local(node) || !is_in_other(node));
        let lacks_votes = !self.would_survive(&basis.group);
        // A process resuming from a pause still claims membership in the former cluster. Its
        // summary then lists nodes that are now here, or is unsettled because the process reaches
        // no member.
        let is_running = other.stance != Stance::Unsettled && !other.contacts.iter().any(is_local);
        let is_superseded = lacks_votes || other.cluster == basis.former_cluster && is_running;
        self.formation_basis = Some(basis);
        is_superseded && self.summary().is_some_and(|local| local.ranks_below(other))
    }

    /// Schedules the rejoin after this node's membership has ended, with jitter and backoff.
    pub(super) fn schedule_rejoin(&mut self, now: Instant, cause: StopCause) {
        let lifetime = self.joined_at.map(|at| now.saturating_duration_since(at));
        let is_short_lived = lifetime.is_none_or(|lifetime| lifetime < MIN_STABLE_MEMBERSHIP);
        let jitter = self.settings.gossip_interval.mul_f64(0.2 + 0.6 * self.rng.f64());
        let delay = match cause {
            StopCause::Left => return,
            // Spread the rejoins, so that the members of a dissolving cluster do not all join at
            // once.
            StopCause::Merged => {
                let members = u32::try_from(self.gossip.member_count()).unwrap_or(u32::MAX);
                jitter.max(REJOIN_SPREAD_PER_MEMBER.saturating_mul(members).mul_f64(self.rng.f64()))
            }
            StopCause::Downed | StopCause::Removed if is_short_lived => {
                self.failed_rejoins = (self.failed_rejoins + 1).min(MAX_BACKOFF_DOUBLINGS);
                jitter * (1 << self.failed_rejoins)
            }
            StopCause::Downed | StopCause::Removed => {
                self.failed_rejoins = 0;
                jitter
            }
        };
        self.rejoin_at = Some(now + delay);
    }

    /// Returns whether the nodes that count in `group` may replace the former cluster.
    fn is_sufficient(&self, group: &BTreeSet<Address>) -> bool {
        self.counted_in(group).is_some_and(|counted| self.would_survive(&counted))
    }

    /// Returns whether the former members at these addresses would survive a partition from the
    /// other members, in every data centre.
    pub(super) fn would_survive(&self, group: &BTreeSet<Address>) -> bool {
        let Some(former) = &self.former_view else { return true };
        let mut electorates = self.former_centres.iter().chain(&self.former_voters);
        if !electorates.all(|electorate| self.would_survive_in(electorate, group)) {
            return false;
        }
        let former = self.with_unannounced_votes(former, group);
        // The absent members may or may not count the leaving members and the most recently downed
        // members, so the group must win in each case.
        let survives_with = |extra_voters: &[ViewMember]| {
            self.would_survive_in(&former.clone().with_counted(extra_voters.to_vec()), group)
        };
        let mut downed = former.unconfirmed().to_vec();
        for UnannouncedDown { member, .. } in &self.former_downs {
            if !downed.contains(member) {
                downed.push(member.clone());
            }
        }
        survives_with(&[]) && survives_with(&self.former_leavers) && survives_with(&downed)
    }

    /// Describes the non-members that do not count toward forming a cluster, if the group is too
    /// small.
    pub(super) fn describe_uncounted(&self, now: Instant) -> Option<String> {
        if self.phase != Phase::Joining {
            return None;
        }
        let group = self.joiner.rejoin_state()?.formation_group(now, &[])?.nodes;
        let former = self.with_unannounced_votes(self.former_view.as_ref()?, &group);
        let mut counted = addresses_of(None, &self.former_centres, &self.former_leavers);
        for member in former.members() {
            if member.status.is_counted() {
                counted.insert(member.address.address().clone());
            }
        }
        let mut uncounted = Vec::new();
        for node in &group {
            if !counted.contains(node) && node != self.own.address() {
                uncounted.push(node);
            }
        }
        let excludes_self = group.len() > 1 && !counted.contains(self.own.address());
        if uncounted.is_empty() && !excludes_self || self.would_survive(&group) {
            return None;
        }
        let others = describe_uncounted(&uncounted, "not a member when the former cluster ended");
        Some(match (excludes_self, uncounted.is_empty()) {
            (false, _) => others,
            (true, true) => SELF_NOT_COUNTED.to_owned(),
            (true, false) => format!("{SELF_NOT_COUNTED}; {others}"),
        })
    }

    fn would_survive_in(&self, former: &View, group: &BTreeSet<Address>) -> bool {
        let is_present = |member: &&ViewMember| group.contains(member.address.address());
        let counted = || former.members().iter().filter(|member| member.status.is_counted());
        let present = counted().filter(is_present).count();
        let total = counted().count();
        if present == 0 || present == total {
            return present == total;
        }
        let missing = former.members().iter().filter(|member| !is_present(member));
        let missing = set_of(missing.map(|member| member.address.clone()));
        // The former cluster's strategy is unknown, and different strategies may keep different
        // sides.
        if present * 2 <= total && self.joiner.has_incompatible_peer() {
            return false;
        }
        match self.downing.decide(&former.partitioned_from(&missing)) {
            Decision::DownUnreachable => true,
            // If the strategy downs all members, the former cluster has ended, and a majority is
            // sufficient.
            Decision::DownAll => present * 2 > total,
            _ => self.downing.has_quorum_returned(former, group),
        }
    }

    /// Returns `former` with votes restored for downed or restarted members, if none of the absent
    /// members can have learned of the change. The absent members still count these votes.
    fn with_unannounced_votes(&self, former: &View, group: &BTreeSet<Address>) -> View {
        let counted = former.members().iter().filter(|member| member.status.is_counted());
        let missing =
            counted.map(|member| &member.address).filter(|node| !group.contains(node.address()));
        let missing: Vec<_> = missing.collect();
        let is_unannounced =
            |down: &&UnannouncedDown| missing.iter().all(|node| down.unaware.contains(node));
        let unannounced = self.former_downs.iter().filter(is_unannounced);
        former.clone().with_counted(unannounced.map(|down| down.member.clone()).collect())
    }
}

/// A member that was downed while other members were unreachable.
#[derive(Debug, Clone)]
pub(super) struct UnannouncedDown {
    member: ViewMember,
    /// The members that cannot have learned of the downing.
    unaware: Arc<BTreeSet<UniqueAddress>>,
}

/// The basis on which a node forms a cluster to replace its former cluster.
#[derive(Debug)]
pub(super) struct FormationBasis {
    former_cluster: ClusterId,
    /// The non-members that the node counted toward the formation.
    pub(super) group: BTreeSet<Address>,
}

/// Returns the addresses of the former members that may return, excluding members that left
/// gracefully.
fn addresses_of(
    former: Option<&View>,
    centres: &[View],
    leavers: &[ViewMember],
) -> BTreeSet<Address> {
    let members = former.into_iter().chain(centres).flat_map(View::members);
    let staying = members.filter(|member| member.status != ViewStatus::Exiting);
    set_of(staying.chain(leavers).map(|member| member.address.address().clone()))
}

/// Returns whether a member had a vote when this node's membership ended. `Down` members are
/// included, because their downing may be the reason that the membership ended.
fn had_vote(member: &Member, is_bootstrapping: bool) -> bool {
    (is_bootstrapping || member.up_number().is_some()) && member.status() != MemberStatus::Exiting
}

/// Explains why a node keeps waiting although more than half of the former members are present.
const SELF_NOT_COUNTED: &str = "this node does not count itself: it was downed, or was not yet \
     up, while other members were able to continue";
/// The number of nodes that a single round of join requests is assumed to cover.
const REQUESTS_PER_ROUND: usize = 64;
/// The number of request rounds for which a reply stays valid.
const REPLY_TTL_ROUNDS: u32 = 4;
/// The delay after the scheduled rejoin beyond which the node is assumed not to rejoin.
const REJOIN_GRACE: Duration = Duration::from_secs(5);
/// A membership shorter than this duration counts as a failed rejoin, and increases the backoff.
const MIN_STABLE_MEMBERSHIP: Duration = Duration::from_secs(60);
/// The maximum number of times that the rejoin backoff doubles.
const MAX_BACKOFF_DOUBLINGS: u32 = 4;
/// The time per member over which the rejoins of a dissolving cluster are spread.
const REJOIN_SPREAD_PER_MEMBER: Duration = Duration::from_millis(5);
/// The maximum number of lost members' addresses that are kept for discovering clusters formed
/// there.
pub(super) const MAX_LOST_ADDRESSES: usize = 64;
