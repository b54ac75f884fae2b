//! Rejoining: starting a new membership as a new incarnation after the previous membership has
//! ended, without restarting the process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::downing::{as_up, has_vote};
use super::{JoinError, Membership, Phase, Setup};
use crate::address::{Address, Uid, UniqueAddress};
use crate::membership::card::{Card, MOST_CONTACTS, Stance};
use crate::membership::centres;
use crate::membership::cluster_id::ClusterId;
use crate::membership::downing::{Decision, View, ViewMember, ViewStatus};
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::explain::{list, not_counted};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::rejoin_state::{Company, Returning};
use crate::membership::sets::set_of;

impl Membership {
    /// Returns when this node should rejoin, if its membership has ended. A node that left
    /// gracefully never rejoins.
    ///
    /// The backoff doubles after each consecutive short-lived membership.
    #[must_use]
    pub fn poll_renewal(&self) -> Option<Instant> {
        self.renewal_at
    }

    /// Returns this node's former cluster, if the node is rejoining or about to rejoin.
    pub(super) fn former_cluster(&self, now: Instant) -> Option<ClusterId> {
        // The node may be configured not to rejoin, in which case the rejoin becomes overdue.
        let is_due = || self.renewal_at.is_some_and(|at| now < at + OVERDUE);
        match self.phase {
            Phase::Stopped(_) => self.cluster.filter(|_| is_due()),
            _ => self.joiner.former_cluster(),
        }
    }

    /// Returns the cluster id to send to `node` in a `Returning` PDU: the real id if `node` was a
    /// fellow member, and otherwise a sentinel.
    pub(super) fn as_named_to(
        &self,
        now: Instant,
        node: &UniqueAddress,
        cluster: ClusterId,
    ) -> ClusterId {
        match (self.was_with(now, node), self.is_former_remembered) {
            (true, _) => cluster,
            (false, true) => ClusterId::REMEMBERED_WITHOUT_YOU,
            (false, false) => ClusterId::WITHOUT_YOU,
        }
    }

    /// Returns whether a node at this address may have been in this node's former cluster when the
    /// membership ended.
    ///
    /// Any other node knows only an older member list, and must not count this node. The node might
    /// otherwise reach a majority of the older list while the winners of the later decision keep
    /// running.
    fn was_with(&self, now: Instant, node: &UniqueAddress) -> bool {
        if self.outvoted.iter().any(|it| it.address() == node.address()) {
            // The node lost a downing decision, and this node may only have missed the removal.
            return false;
        }
        if matches!(self.phase, Phase::Stopped(_)) {
            // Give the same answer as after the rejoin has started.
            let (former, leavers) = (self.last_view(now), self.unfinished_leavers());
            return addresses_of(Some(&former), &self.other_centres(), &leavers)
                .contains(node.address());
        }
        // If the list of former members was truncated, any node may have been a member.
        self.lost.len() >= MOST_LOST || self.lost.iter().any(|it| it == node.address())
    }

    /// Returns the summary of a cluster that is running without this node, if this node reaches one
    /// of its members.
    ///
    /// Other non-members may not reach any member, and must not form a second cluster together with
    /// this node.
    pub(super) fn known_card(&self, now: Instant) -> Option<Card> {
        match self.phase {
            Phase::Stopped(_) => self.destination.clone().or_else(|| self.last_card()),
            _ => self.joiner.card_within_reach(now).cloned(),
        }
    }

    /// Builds a summary of the surviving members from the state in which this node's membership
    /// ended.
    fn last_card(&self) -> Option<Card> {
        let reachability = self.gossip.reachability();
        let goes_on = |member: &&Member| {
            let node = member.node();
            *node != self.own
                && member.status().takes_part()
                && reachability.is_reachable_from(&self.own, node)
        };
        let staying: Vec<_> = self.gossip.members().filter(goes_on).map(Member::node).collect();
        let contacts = staying.iter().map(|node| node.address().clone()).take(MOST_CONTACTS);
        Some(Card {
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
        let late_losses = self.late_losses();
        let (centres, leavers) = (self.other_centres(), self.unfinished_leavers());
        self.note_met_seeds();
        let setup = Setup {
            own: own.clone(),
            profile: self.profile.as_ref().clone(),
            settings: self.settings.clone(),
            strategy: self.downing.take_strategy(),
            seed: self.rng.u64(..),
            started: self.started,
        };
        let Ok(renewed) = Self::new(setup) else { return };
        let mut ended = std::mem::replace(self, renewed);
        let previous = ended.own.clone();
        self.events = std::mem::take(&mut ended.events);
        self.refusals = std::mem::take(&mut ended.refusals);
        self.futile_returns = ended.futile_returns;
        self.departed = std::mem::take(&mut ended.departed);
        self.outvoted = std::mem::take(&mut ended.outvoted);
        // Otherwise, a seed that has left would be reported as possibly belonging to another
        // cluster.
        self.met_seeds = std::mem::take(&mut ended.met_seeds);
        self.events.push_back(ClusterEvent::Renewed { previous, own });
        self.joiner.keep_seeds(ended.joiner);
        (self.former_centres, self.former_leavers) = (centres, leavers);
        self.return_from(now, cluster, former, ended.destination);
        self.former_losses = late_losses;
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
            let mut its = BTreeSet::new();
            for (role, holder) in roles {
                if holder == member {
                    its.insert(role.clone());
                }
            }
            its
        };
        let member = |(up_number, address)| ViewMember {
            roles: roles_of(&address),
            // The incarnation is irrelevant, so use a placeholder UID.
            address: UniqueAddress::new(address, Uid::new(0)),
            status: ViewStatus::Up,
            up_number,
        };
        let former = self.whole((1..).zip(members).map(member).collect());
        for centre in centres {
            let mut there = former.members().to_vec();
            there.retain(|member| centre.contains(member.address.address()));
            self.former_centres.push(self.whole(there));
        }
        self.is_former_remembered = true;
        self.return_from(now, Some(cluster), Some(former), None);
        Ok(())
    }

    /// Returns this node's former cluster, and the view that its possible survivors have.
    fn former_membership(&mut self, now: Instant) -> (Option<ClusterId>, Option<View>) {
        if self.cluster.is_none() {
            return (self.joiner.former_cluster(), self.former.take());
        }
        (self.cluster, Some(self.last_view(now)))
    }

    /// Returns the view of the former cluster, built from the state in which the membership ended.
    fn last_view(&self, now: Instant) -> View {
        let reachability = self.gossip.reachability();
        let goes_on = |member: &Member| {
            let node = member.node();
            *node != self.own && member.status().takes_part() && reachability.is_reachable(node)
        };
        if self.view().neighbours().any(goes_on) {
            // Reachable full members remain, which have decided about this node or are able to.
            self.downing_view(now)
        } else if let Some(view) = self.downing.undecided() {
            view.clone()
        } else {
            let is_founding = self.is_founding();
            self.whole(
                self.view()
                    .neighbours()
                    .filter(|it| has_counted(it, is_founding))
                    .map(as_up)
                    .collect(),
            )
        }
    }

    /// Returns a view of each other data centre of the former cluster. No local downing decision
    /// applies to these data centres, however small they are.
    fn other_centres(&self) -> Vec<View> {
        if self.cluster.is_none() {
            return self.former_centres.clone();
        }
        let (mut all, is_founding) = (Vec::new(), self.is_founding());
        for centre in centres::others(&self.gossip, self.profile.data_centre()) {
            let mut there = Vec::new();
            for member in self.gossip.members() {
                if member.profile().data_centre() == centre && has_counted(member, is_founding) {
                    there.push(as_up(member));
                }
            }
            all.push(self.whole(there));
        }
        all
    }

    /// Takes the members that had a vote in the last agreed state and have since been downed or
    /// restarted, each with the members that were unreachable at the time.
    fn late_losses(&mut self) -> Vec<LateLoss> {
        let lost = std::mem::take(&mut self.late_losses).into_iter();
        let lost = lost.filter_map(|(node, unaware)| {
            let member = self.agreed.get(&node).filter(|member| has_vote(member))?;
            Some(LateLoss { member: as_up(member), unaware })
        });
        lost.collect()
    }

    /// Returns the `Exiting` members that may not have finished leaving, for example after a
    /// shutdown timed out. After a restart, such a node counts itself, and other nodes may count it
    /// too.
    fn unfinished_leavers(&self) -> Vec<ViewMember> {
        if self.cluster.is_none() {
            return self.former_leavers.clone();
        }
        let is_done = |node| self.ended.contains(node) || self.exiting_confirmed.contains(node);
        let exiting = self.view().neighbours().filter(|it| it.status() == MemberStatus::Exiting);
        exiting.filter(|it| it.up_number().is_some() && !is_done(it.node())).map(as_up).collect()
    }

    /// Builds a view in which all members are reachable. The view applies both tie-breaking rules,
    /// so that two equal sides cannot both survive, whichever rule the members used.
    fn whole(&self, members: Vec<ViewMember>) -> View {
        let own = self.own.clone();
        View::new(own.clone(), Some(own), members, [], BTreeSet::new()).between_rules()
    }

    /// Starts looking for a cluster, using the available knowledge of the former cluster.
    fn return_from(
        &mut self,
        now: Instant,
        cluster: Option<ClusterId>,
        former: Option<View>,
        destination: Option<Card>,
    ) {
        self.phase = Phase::Joining;
        let addresses = addresses_of(former.as_ref(), &self.former_centres, &self.former_leavers);
        self.lost = addresses.iter().take(MOST_LOST).cloned().collect();
        (self.former, self.can_form_since) = (former, None);
        let returning = cluster.map(|cluster| {
            // Contacting a large cluster takes several rounds, so replies must stay valid for
            // longer.
            let rounds = u32::try_from(addresses.len() / ASKED_IN_A_ROUND).unwrap_or(u32::MAX);
            let rounds = rounds.saturating_mul(2).saturating_add(ANSWERS_HOLD);
            let patience = self.settings.join.ask_interval.saturating_mul(rounds);
            let own = self.own.address().clone();
            let mut returning = Returning::new(own, cluster, addresses, patience);
            returning.is_remembered = self.is_former_remembered;
            destination.into_iter().for_each(|card| returning.answers.handle_card(now, card));
            returning
        });
        self.joiner.handle_return(now, returning);
        self.settle(now);
    }

    /// Forms a replacement cluster with the nodes that report being non-members, if they would have
    /// won the downing decision in their former cluster. Each node that precedes this node first
    /// gets time to form the cluster.
    pub(super) fn form_again(&mut self, now: Instant, company: Company) {
        if company.nodes.is_empty() || !self.would_stay(&company.nodes) {
            self.can_form_since = None;
            return;
        }
        let since = *self.can_form_since.get_or_insert(now);
        // Track the absent members even if another node forms the cluster, because the other node
        // may be gone before the wait ends.
        self.note_left_out(since, &company.nodes);
        // A turn covers the time needed to be sure about silent nodes, and allows for the other
        // nodes starting later.
        let turn = self.settings.join.ask_interval.saturating_mul(2 * ANSWERS_HOLD);
        self.turn = turn.saturating_mul(company.before).saturating_add(company.patience);
        if now.saturating_duration_since(since) >= self.turn {
            let claim = |former| Claim { former, company: company.nodes };
            self.claim = self.joiner.former_cluster().map(claim);
            self.form(now);
        }
    }

    /// Probes the nodes that this node counted toward the cluster that it has just formed. A node
    /// that does not join may have formed another cluster at the same time.
    pub(super) fn call_company(&mut self, now: Instant) {
        let Some(claim) = self.claim.take() else { return };
        claim.company.iter().for_each(|node| self.call(now, node));
        self.decided = self.account_for(&claim.company);
        self.claim = Some(claim);
    }

    /// Probes all known non-members if every full member is `Down`, so that this node leads only
    /// newcomers. Just before failing, the full members may have admitted other nodes, which are
    /// now in the same position.
    pub(super) fn call_other_heirs(&mut self, now: Instant) {
        let full = || self.gossip.members().filter(|it| it.up_number().is_some());
        if full().next().is_some() && full().all(|it| it.status() == MemberStatus::Down) {
            for node in self.known_elsewhere().cloned().collect::<Vec<_>>() {
                self.call(now, &node);
            }
        }
    }

    /// Asks `node` whether it belongs to another cluster, and makes singletons wait briefly for the
    /// node.
    fn call(&mut self, now: Instant, node: &Address) {
        if self.gossip.members_at(node).all(|it| it.status() == MemberStatus::Down) {
            self.unwarned.insert(UniqueAddress::new(node.clone(), Uid::new(0)), now);
            self.ask_stranger(node.clone());
        }
    }

    /// Returns a log message that names the former members absent from the replacement cluster, if
    /// there are any.
    fn account_for(&self, company: &BTreeSet<Address>) -> Option<String> {
        let mut missing = Vec::new();
        for node in self.joiner.before()?.former() {
            if !company.contains(node) {
                missing.push(node);
            }
        }
        if missing.is_empty() {
            return None;
        }
        Some(format!(
            "this node forms a cluster anew, as enough are in none ({}), without {}",
            company.len(),
            list(&missing)
        ))
    }

    /// Returns whether this node formed a replacement cluster by mistake, and must yield to the
    /// larger cluster `other`. Either the former cluster is still running, or too many of the
    /// counted nodes are in the other cluster.
    ///
    /// Two nodes that cannot reach each other can form clusters at the same time, counting the same
    /// nodes in between.
    pub(super) fn is_superseded_by(&mut self, from: &UniqueAddress, other: &Card) -> bool {
        let Some(mut claim) = self.claim.take() else { return false };
        let is_here = |node: &Address| self.gossip.members_at(node).next().is_some();
        let is_there = |node: &Address| other.contacts.contains(node) || node == from.address();
        claim.company.retain(|node| is_here(node) || !is_there(node));
        let is_deserted = !self.would_stay(&claim.company);
        // A process resuming from a pause still claims membership in the former cluster. Its
        // summary then lists nodes that are now here, or is unsettled because the process reaches
        // no member.
        let goes_on = other.stance != Stance::Unsettled && !other.contacts.iter().any(is_here);
        let is_superseded = is_deserted || other.cluster == claim.former && goes_on;
        self.claim = Some(claim);
        is_superseded && self.card().is_some_and(|own| own.is_lesser_than(other))
    }

    /// Schedules the rejoin after this node's membership has ended, with jitter and backoff.
    pub(super) fn plan_renewal(&mut self, now: Instant, cause: StopCause) {
        let lived = self.joined_at.map(|at| now.saturating_duration_since(at));
        let is_futile = lived.is_none_or(|lived| lived < SHORT_LIFE);
        let spread = self.settings.gossip_interval.mul_f64(0.2 + 0.6 * self.rng.f64());
        let pause = match cause {
            StopCause::Left => return,
            // Spread the rejoins, so that the members of a dissolving cluster do not all join at
            // once.
            StopCause::Merged => {
                let members = u32::try_from(self.gossip.member_count()).unwrap_or(u32::MAX);
                spread.max(EACH_MEMBER.saturating_mul(members).mul_f64(self.rng.f64()))
            }
            StopCause::Downed | StopCause::Removed if is_futile => {
                self.futile_returns = (self.futile_returns + 1).min(MOST_DOUBLINGS);
                spread * (1 << self.futile_returns)
            }
            StopCause::Downed | StopCause::Removed => {
                self.futile_returns = 0;
                spread
            }
        };
        self.renewal_at = Some(now + pause);
    }

    /// Returns whether the former members at these addresses would survive a partition from the
    /// other members, in every data centre.
    fn would_stay(&self, company: &BTreeSet<Address>) -> bool {
        let Some(former) = &self.former else { return true };
        if !self.former_centres.iter().all(|centre| self.would_stay_in(centre, company)) {
            return false;
        }
        let former = self.with_unheard_losses(former, company);
        // The absent members may or may not count the leaving members and the most recently downed
        // members, so the group must win in each case.
        let stays_with = |more: &[ViewMember]| {
            self.would_stay_in(&former.clone().with_votes_of(more.to_vec()), company)
        };
        let mut lost = former.unconfirmed().to_vec();
        for LateLoss { member, .. } in &self.former_losses {
            if !lost.contains(member) {
                lost.push(member.clone());
            }
        }
        stays_with(&[]) && stays_with(&self.former_leavers) && stays_with(&lost)
    }

    /// Describes the non-members that do not count toward forming a cluster, if the group is too
    /// small.
    pub(super) fn outside_count(&self, now: Instant) -> Option<String> {
        if self.phase != Phase::Joining {
            return None;
        }
        let company = self.joiner.before()?.company(now, &[])?.nodes;
        let former = self.with_unheard_losses(self.former.as_ref()?, &company);
        let mut counted = addresses_of(None, &self.former_centres, &self.former_leavers);
        for member in former.members() {
            if member.status.is_counted() {
                counted.insert(member.address.address().clone());
            }
        }
        let mut uncounted = Vec::new();
        for node in &company {
            if !counted.contains(node) && node != self.own.address() {
                uncounted.push(node);
            }
        }
        let lacks_own = company.len() > 1 && !counted.contains(self.own.address());
        if uncounted.is_empty() && !lacks_own || self.would_stay(&company) {
            return None;
        }
        let others = not_counted(&uncounted, "no member when its cluster ended");
        Some(match (lacks_own, uncounted.is_empty()) {
            (false, _) => others,
            (true, true) => WITHOUT_ITSELF.to_owned(),
            (true, false) => format!("{WITHOUT_ITSELF}; {others}"),
        })
    }

    fn would_stay_in(&self, former: &View, company: &BTreeSet<Address>) -> bool {
        let is_here = |member: &&ViewMember| company.contains(member.address.address());
        let counted = || former.members().iter().filter(|member| member.status.is_counted());
        let (here, all) = (counted().filter(is_here).count(), counted().count());
        if here == 0 || here == all {
            return here == all;
        }
        let missing = former.members().iter().filter(|member| !is_here(member));
        let missing = set_of(missing.map(|member| member.address.clone()));
        // The former cluster's strategy is unknown, and different strategies may keep different
        // sides.
        if here * 2 <= all && self.joiner.has_met_unlike() {
            return false;
        }
        match self.downing.decide(&former.parted_from(&missing)) {
            Decision::DownUnreachable => true,
            // If the strategy downs all members, the former cluster has ended, and a majority is
            // sufficient.
            Decision::DownAll => here * 2 > all,
            _ => self.downing.is_quorum_back(former, company),
        }
    }

    /// Returns `former` with votes restored for downed or restarted members, if none of the absent
    /// members can have learned of the change. The absent members still count these votes.
    fn with_unheard_losses(&self, former: &View, company: &BTreeSet<Address>) -> View {
        let counted = former.members().iter().filter(|member| member.status.is_counted());
        let missing = counted.map(|it| &it.address).filter(|it| !company.contains(it.address()));
        let missing: Vec<_> = missing.collect();
        let is_unheard = |lost: &&LateLoss| missing.iter().all(|node| lost.unaware.contains(node));
        let unheard = self.former_losses.iter().filter(is_unheard);
        former.clone().with_votes_of(unheard.map(|lost| lost.member.clone()).collect())
    }
}

/// A member that was downed while other members were unreachable.
#[derive(Debug, Clone)]
pub(super) struct LateLoss {
    member: ViewMember,
    /// The members that cannot have learned of the downing.
    unaware: Arc<BTreeSet<UniqueAddress>>,
}

/// The basis on which a node forms a cluster to replace its former cluster.
#[derive(Debug)]
pub(super) struct Claim {
    former: ClusterId,
    /// The non-members that the node counted toward the formation.
    company: BTreeSet<Address>,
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
fn has_counted(member: &Member, is_founding: bool) -> bool {
    (is_founding || member.up_number().is_some()) && member.status() != MemberStatus::Exiting
}

/// Explains why a node keeps waiting although more than half of the former members are present.
const WITHOUT_ITSELF: &str =
    "it does not count itself: it was declared dead, or not up yet, while others could go on";
/// The number of nodes that a single round of join requests is assumed to cover.
const ASKED_IN_A_ROUND: usize = 64;
/// The number of request rounds for which a reply stays valid.
const ANSWERS_HOLD: u32 = 4;
/// The delay after the scheduled rejoin beyond which the node is assumed not to rejoin.
const OVERDUE: Duration = Duration::from_secs(5);
/// A membership shorter than this duration counts as a failed rejoin, and increases the backoff.
const SHORT_LIFE: Duration = Duration::from_secs(60);
/// The maximum number of times that the rejoin backoff doubles.
const MOST_DOUBLINGS: u32 = 4;
/// The time per member over which the rejoins of a dissolving cluster are spread.
const EACH_MEMBER: Duration = Duration::from_millis(5);
/// The maximum number of lost members' addresses that are kept for discovering clusters formed
/// there.
pub(super) const MOST_LOST: usize = 64;
