//! Beginning anew: another membership after one that has ended, as another incarnation, without a
//! restart of the process.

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
use crate::membership::returning::{Company, Returning};
use crate::membership::sets::set_of;

impl Membership {
    /// Returns when this node, whose membership has ended, should begin anew; never after it has
    /// left.
    ///
    /// Who comes back in vain waits twice as long each time.
    #[must_use]
    pub fn poll_renewal(&self) -> Option<Instant> {
        self.renewal_at
    }

    /// Returns the cluster that this node was in, if it is on its way back or about to be.
    pub(super) fn former_cluster(&self, now: Instant) -> Option<ClusterId> {
        // A node may be set to stay out.
        let is_due = || self.renewal_at.is_some_and(|at| now < at + OVERDUE);
        match self.phase {
            Phase::Stopped(_) => self.cluster.filter(|_| is_due()),
            _ => self.joiner.former_cluster(),
        }
    }

    /// Returns what this node tells another one of its former cluster.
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

    /// Returns whether a node at that address may have been in this node's former cluster at its
    /// end. Who was not knows an older one, and must not count this node: of that it might have
    /// more than half, while those go on who have won the later decision.
    fn was_with(&self, now: Instant, node: &UniqueAddress) -> bool {
        if self.outvoted.iter().any(|it| it.address() == node.address()) {
            // Its removal may have been all that this node has missed.
            return false;
        }
        if matches!(self.phase, Phase::Stopped(_)) {
            // The same that it will say when it has begun anew.
            let (former, leavers) = (self.last_view(now), self.unfinished_leavers());
            return addresses_of(Some(&former), &self.other_centres(), &leavers)
                .contains(node.address());
        }
        // Of very many, not all are known.
        self.lost.len() >= MOST_LOST || self.lost.iter().any(|it| it == node.address())
    }

    /// Returns the card of a cluster that goes on without this node, and of which it reaches a
    /// member.
    ///
    /// Others that are in none may not reach any, and must not form a second one with this node.
    pub(super) fn known_card(&self, now: Instant) -> Option<Card> {
        match self.phase {
            Phase::Stopped(_) => self.destination.clone().or_else(|| self.last_card()),
            _ => self.joiner.card_within_reach(now).cloned(),
        }
    }

    /// Returns what this node knew at its end of those that go on.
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

    /// Begins anew as `own`, which is this node's address with another uid: the node looks for a
    /// cluster through its seeds, its former members and those that it was sent to.
    ///
    /// No link of the former incarnation may be left. Without any effect on a node whose membership
    /// has not ended.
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
        // Else a seed that has left would pass for one that may be in another cluster.
        self.met_seeds = std::mem::take(&mut ended.met_seeds);
        self.events.push_back(ClusterEvent::Renewed { previous, own });
        self.joiner.keep_seeds(ended.joiner);
        (self.former_centres, self.former_leavers) = (centres, leavers);
        self.return_from(now, cluster, former, ended.destination);
        self.former_losses = late_losses;
    }

    /// Begins to join as a node that was in `cluster` with these members before its process ended.
    ///
    /// # Errors
    /// [`JoinError`] says why not.
    pub fn handle_remembered(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        cluster: ClusterId,
        members: Vec<Address>,
    ) -> Result<(), JoinError> {
        self.handle_remembered_in(now, seeds, cluster, members, &[], &[])
    }

    /// The same, with the members of each data centre, if there were several, and with each role
    /// and who had it.
    ///
    /// # Errors
    /// [`JoinError`] says why not.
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
            // Which incarnation it was does not matter.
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

    /// Returns the cluster that this node was in, as those see it who may go on with it.
    fn former_membership(&mut self, now: Instant) -> (Option<ClusterId>, Option<View>) {
        if self.cluster.is_none() {
            return (self.joiner.former_cluster(), self.former.take());
        }
        (self.cluster, Some(self.last_view(now)))
    }

    /// The same, while this node still knows the state in which its membership has ended.
    fn last_view(&self, now: Instant) -> View {
        let reachability = self.gossip.reachability();
        let goes_on = |member: &Member| {
            let node = member.node();
            *node != self.own && member.status().takes_part() && reachability.is_reachable(node)
        };
        if self.view().neighbours().any(goes_on) {
            // They have decided about this node, or can.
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

    /// Returns the other data centres of the cluster that this node was in. No decision here has
    /// ended them, however small they are.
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

    /// Returns who counted when all members last knew the same, and was declared dead or started
    /// again since, each with those that were out of reach by then.
    fn late_losses(&mut self) -> Vec<LateLoss> {
        let lost = std::mem::take(&mut self.late_losses).into_iter();
        let lost = lost.filter_map(|(node, unaware)| {
            let member = self.agreed.get(&node).filter(|member| has_vote(member))?;
            Some(LateLoss { member: as_up(member), unaware })
        });
        lost.collect()
    }

    /// Returns who is Exiting and may not have got that far itself, as after a shutdown whose time
    /// was up. Started again, it counts itself, and so may others.
    fn unfinished_leavers(&self) -> Vec<ViewMember> {
        if self.cluster.is_none() {
            return self.former_leavers.clone();
        }
        let is_done = |node| self.ended.contains(node) || self.exiting_confirmed.contains(node);
        let exiting = self.view().neighbours().filter(|it| it.status() == MemberStatus::Exiting);
        exiting.filter(|it| it.up_number().is_some() && !is_done(it.node())).map(as_up).collect()
    }

    /// Returns the view of a cluster in which nobody is missing. Whichever rule its members had for
    /// equal sides, two of them must not go on.
    fn whole(&self, members: Vec<ViewMember>) -> View {
        let own = self.own.clone();
        View::new(own.clone(), Some(own), members, [], BTreeSet::new()).between_rules()
    }

    /// Begins to look for a cluster, with what is known of the former one.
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
            // Of very many not all are asked in one round.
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

    /// Forms a cluster with the nodes that say that they are in none, if they would have stayed by
    /// the decision about their former cluster. Each of those before this node has some time to do
    /// it.
    pub(super) fn form_again(&mut self, now: Instant, company: Company) {
        if company.nodes.is_empty() || !self.would_stay(&company.nodes) {
            self.can_form_since = None;
            return;
        }
        let since = *self.can_form_since.get_or_insert(now);
        // Also if another one forms it, which may be gone before the wait is over.
        self.note_left_out(since, &company.nodes);
        // It takes that long to be sure of those that do not answer, and the others may begin
        // later.
        let turn = self.settings.join.ask_interval.saturating_mul(2 * ANSWERS_HOLD);
        self.turn = turn.saturating_mul(company.before).saturating_add(company.patience);
        if now.saturating_duration_since(since) >= self.turn {
            let claim = |former| Claim { former, company: company.nodes };
            self.claim = self.joiner.former_cluster().map(claim);
            self.form(now);
        }
    }

    /// Calls those on whom this node has counted to the cluster that it has just formed: one that
    /// does not come may have formed another at the same moment.
    pub(super) fn call_company(&mut self, now: Instant) {
        let Some(claim) = self.claim.take() else { return };
        claim.company.iter().for_each(|node| self.call(now, node));
        self.decided = self.account_for(&claim.company);
        self.claim = Some(claim);
    }

    /// Calls all that this node knows of, if it leads only newcomers since the full members have
    /// died. These may have let in others at their last moment, who now do the same.
    pub(super) fn call_other_heirs(&mut self, now: Instant) {
        let full = || self.gossip.members().filter(|it| it.up_number().is_some());
        if full().next().is_some() && full().all(|it| it.status() == MemberStatus::Down) {
            for node in self.known_elsewhere().cloned().collect::<Vec<_>>() {
                self.call(now, &node);
            }
        }
    }

    /// Asks a node whether it is in another cluster, and has singletons wait a while for it.
    fn call(&mut self, now: Instant, node: &Address) {
        if self.gossip.members_at(node).all(|it| it.status() == MemberStatus::Down) {
            self.unwarned.insert(UniqueAddress::new(node.clone(), Uid::new(0)), now);
            self.ask_stranger(node.clone());
        }
    }

    /// Says without whom this node has formed a cluster in place of its former one, if so.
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

    /// Returns whether this node has formed a cluster in place of a former one, and should not
    /// have, since a greater one is there: the former one goes on, or too many on whom it has
    /// counted are in the other one.
    ///
    /// Two nodes that do not reach each other can form one at the same moment, and count on the
    /// same nodes in between.
    pub(super) fn is_superseded_by(&mut self, from: &UniqueAddress, other: &Card) -> bool {
        let Some(mut claim) = self.claim.take() else { return false };
        let is_here = |node: &Address| self.gossip.members_at(node).next().is_some();
        let is_there = |node: &Address| other.contacts.contains(node) || node == from.address();
        claim.company.retain(|node| is_here(node) || !is_there(node));
        let is_deserted = !self.would_stay(&claim.company);
        // A process that has slept takes itself for a member of the former one, with those that are
        // here now, or does not reach any.
        let goes_on = other.stance != Stance::Unsettled && !other.contacts.iter().any(is_here);
        let is_superseded = is_deserted || other.cluster == claim.former && goes_on;
        self.claim = Some(claim);
        is_superseded && self.card().is_some_and(|own| own.is_lesser_than(other))
    }

    /// Notes that this node's membership has ended, and how long it should wait before it begins
    /// anew.
    pub(super) fn plan_renewal(&mut self, now: Instant, cause: StopCause) {
        let lived = self.joined_at.map(|at| now.saturating_duration_since(at));
        let is_futile = lived.is_none_or(|lived| lived < SHORT_LIFE);
        let spread = self.settings.gossip_interval.mul_f64(0.2 + 0.6 * self.rng.f64());
        let pause = match cause {
            StopCause::Left => return,
            // Members that all go at once do not all knock at once.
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

    /// Returns whether the former members at these addresses may go on without the others, by the
    /// rule for partitions, in each data centre.
    fn would_stay(&self, company: &BTreeSet<Address>) -> bool {
        let Some(former) = &self.former else { return true };
        if !self.former_centres.iter().all(|centre| self.would_stay_in(centre, company)) {
            return false;
        }
        let former = self.with_unheard_losses(former, company);
        // Those that are missing may count the leavers, or not; and so those declared dead last.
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

    /// Says who is in no cluster either, and adds nothing to those that are too few.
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
        // Nobody knows whose strategy the former cluster had, and each may keep another side.
        if here * 2 <= all && self.joiner.has_met_unlike() {
            return false;
        }
        match self.downing.decide(&former.parted_from(&missing)) {
            Decision::DownUnreachable => true,
            // A strategy that keeps nobody has ended all: more than half are then proof enough.
            Decision::DownAll => here * 2 > all,
            _ => self.downing.is_quorum_back(former, company),
        }
    }

    /// Counts members that were declared dead, or started again, if none of those that are missing
    /// can have heard of it: they count them still.
    fn with_unheard_losses(&self, former: &View, company: &BTreeSet<Address>) -> View {
        let counted = former.members().iter().filter(|member| member.status.is_counted());
        let missing = counted.map(|it| &it.address).filter(|it| !company.contains(it.address()));
        let missing: Vec<_> = missing.collect();
        let is_unheard = |lost: &&LateLoss| missing.iter().all(|node| lost.unaware.contains(node));
        let unheard = self.former_losses.iter().filter(is_unheard);
        former.clone().with_votes_of(unheard.map(|lost| lost.member.clone()).collect())
    }
}

/// A member that was declared dead while others were out of reach.
#[derive(Debug, Clone)]
pub(super) struct LateLoss {
    member: ViewMember,
    /// Who cannot have heard of it.
    unaware: Arc<BTreeSet<UniqueAddress>>,
}

/// What a node goes by that forms a cluster in place of a former one.
#[derive(Debug)]
pub(super) struct Claim {
    former: ClusterId,
    /// Who was in no cluster then, on whom it counts.
    company: BTreeSet<Address>,
}

/// Returns where those were who may come back to a former cluster: not who has left it in order.
fn addresses_of(
    former: Option<&View>,
    centres: &[View],
    leavers: &[ViewMember],
) -> BTreeSet<Address> {
    let members = former.into_iter().chain(centres).flat_map(View::members);
    let staying = members.filter(|member| member.status != ViewStatus::Exiting);
    set_of(staying.chain(leavers).map(|member| member.address.address().clone()))
}

/// Returns whether a member counted when the membership ended; that it was downed itself may be why
/// it ended.
fn has_counted(member: &Member, is_founding: bool) -> bool {
    (is_founding || member.up_number().is_some()) && member.status() != MemberStatus::Exiting
}

/// Why more than half may be there, and wait all the same.
const WITHOUT_ITSELF: &str =
    "it does not count itself: it was declared dead, or not up yet, while others could go on";
/// Nodes that are asked in one round, at least.
const ASKED_IN_A_ROUND: usize = 64;
/// Rounds of questions for which an answer holds.
const ANSWERS_HOLD: u32 = 4;
/// Time after which a node that should have begun anew does not do so.
const OVERDUE: Duration = Duration::from_secs(5);
/// A membership that ends sooner was begun in vain.
const SHORT_LIFE: Duration = Duration::from_secs(60);
/// Times that the wait of who comes back in vain doubles.
const MOST_DOUBLINGS: u32 = 4;
/// Time for each member of a cluster that gives itself up, over which they spread.
const EACH_MEMBER: Duration = Duration::from_millis(5);
/// Addresses of lost members that are remembered, so that clusters formed there are found.
pub(super) const MOST_LOST: usize = 64;
