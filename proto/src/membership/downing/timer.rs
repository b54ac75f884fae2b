//! The wait until what a node sees is stable, after which the strategy decides: [`Downing`].
//!
//! A machine without clock. Both sides of a partition wait as long, because the wait follows from
//! the number of all members, and by then every node of a side has learnt what the others of its
//! side cannot reach.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::tie_break::Halves;
use super::view::{View, ViewStatus};
use super::{Decision, DownAll, DowningStrategy};
use crate::address::{Address, UniqueAddress};
use crate::membership::explain::list;

/// When the downing strategy runs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DowningSettings {
    /// How long membership and reachability must stay unchanged before the strategy runs. Failover
    /// takes this much longer.
    ///
    /// Default: [`StableAfter::Scaled`].
    pub stable_after: StableAfter,
    /// The reaction when reachability keeps changing.
    ///
    /// Default: [`Unstable::DownAll`].
    pub unstable: Unstable,
}

impl Default for DowningSettings {
    fn default() -> Self {
        Self { stable_after: StableAfter::Scaled, unstable: Unstable::DownAll }
    }
}

/// How long membership and reachability must stay unchanged before the downing strategy runs.
///
/// The wait must be long enough for all nodes on one side of a partition to reach the same view.
/// That time consists of failure detection and a number of gossip rounds that grows with the
/// logarithm of the cluster size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StableAfter {
    /// Scale with the cluster size: 9 s for 5 members, 11 s for 10, 17 s for 50, 20 s for 100 and
    /// 29 s for 1,000.
    Scaled,
    /// A fixed duration, clamped to between 1 s and 24 h. Use the same value on all nodes.
    Fixed(#[serde(with = "crate::config::time_within")] Duration),
}

impl StableAfter {
    /// Returns the wait in a cluster of so many members.
    #[must_use]
    pub fn for_members(self, members: usize) -> Duration {
        match self {
            Self::Scaled => {
                let rounds = (2 * members.clamp(2, MAX_SCALED_MEMBERS)) as f64;
                SCALED_AT_100.mul_f64(rounds.log2() / ROUNDS_AT_100.log2())
            }
            Self::Fixed(wait) => wait.clamp(MIN_WAIT, MAX_WAIT),
        }
    }
}

/// The reaction when reachability keeps changing, so that the downing strategy never runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Unstable {
    /// Force a decision after 1.75 times `stable_after`, or `stable_after` plus 4 s if that is
    /// longer. The members that stayed reachable throughout survive and down the rest, provided the
    /// strategy would keep them (by default, if they are the majority). Every other node downs
    /// itself.
    ///
    /// The timer starts at the latest loss of a member after which some member returned while
    /// others were still missing. Members that fail in succession only postpone the normal
    /// decision. Every node applies this rule, not only the leader. If any member runs a version
    /// without this rule, all members are downed.
    DownAll,
    /// Keep waiting for stability.
    Wait,
}

/// The members to be marked as Down, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Verdict {
    /// What was decided.
    pub decision: Decision,
    /// What led to it.
    pub cause: Cause,
    /// The members it means, never none: others in address order, the own node last.
    pub nodes: Vec<UniqueAddress>,
}

/// The reason of a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// What was unreachable stayed so for the whole wait.
    Stable,
    /// Reachability kept changing for too long.
    Unstable,
    /// A member will never talk to this node again.
    Quarantined,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stable => "membership and reachability have been stable for long enough",
            Self::Unstable => "reachability has been unstable for too long",
            Self::Quarantined => "a member has quarantined this node",
        })
    }
}

/// The machine that watches a node's view and says when to down whom.
///
/// Give it each new [`View`], poll it afterwards and when [`Downing::poll_timeout`] has come.
#[derive(Debug)]
pub struct Downing {
    strategy: Box<dyn DowningStrategy>,
    settings: DowningSettings,
    view: Option<View>,
    changes: ChangeTimes,
    is_quarantined: bool,
    /// Since when this node is on a side that goes, whatever has changed meanwhile.
    losing_since: Option<Instant>,
    /// The halves in the present view, if a lease is to say which goes on.
    halves: Option<Halves>,
    /// What it has said last, and when.
    lease_result: Option<LeaseResult>,
}

/// The answer to a lease request.
#[derive(Debug)]
struct LeaseResult {
    request: Halves,
    /// Whether this side has acquired the lease.
    is_won: bool,
    answered_at: Instant,
}

/// Says that nobody knows yet which of two halves has the lease.
struct LeasePending;

/// The times of the changes that a decision waits for.
#[derive(Debug, Clone, Default)]
struct ChangeTimes {
    /// The latest change that a decision has to wait for.
    last_change: Option<Instant>,
    /// The time from which it counts how long reachability has been changing.
    unstable_since: Option<Instant>,
    /// A member came back while others were missing, so that `unstable_since` stays where it is.
    is_flapping: bool,
    /// The members that somebody could not reach at some time since all was well.
    affected: BTreeSet<UniqueAddress>,
}

impl Downing {
    /// Makes a machine that has seen nothing yet.
    #[must_use]
    pub fn new(strategy: Box<dyn DowningStrategy>, settings: DowningSettings) -> Self {
        Self {
            strategy,
            settings,
            view: None,
            changes: ChangeTimes::default(),
            is_quarantined: false,
            losing_since: None,
            halves: None,
            lease_result: None,
        }
    }

    /// Gives the strategy away, for the next membership of this node; this one is over.
    pub(crate) fn take_strategy(&mut self) -> Box<dyn DowningStrategy> {
        std::mem::replace(&mut self.strategy, Box::new(DownAll))
    }

    /// Returns the latest view, if there is anything to decide in it.
    pub(crate) fn pending_view(&self) -> Option<&View> {
        self.view.as_ref().filter(|view| view.awaits_decision())
    }

    /// Returns what the strategy says of a view.
    pub(crate) fn decide(&self, view: &View) -> Decision {
        self.strategy.decide(&self.without_tie_win(view))
    }

    /// Where a lease decides between equal sides, no side wins without it.
    fn without_tie_win(&self, view: &View) -> View {
        if self.strategy.has_lease() { view.with_tie(false) } else { view.clone() }
    }

    /// Returns whether the node has a lease, which decides what members cannot know.
    pub(crate) fn has_lease(&self) -> bool {
        self.strategy.has_lease()
    }

    /// Returns the halves about which a lease is to be asked, and from when on.
    pub(crate) fn poll_lease_request(&self) -> Option<(Instant, &Halves)> {
        let halves = self.halves.as_ref()?;
        let view = self.view.as_ref()?;
        let is_answered =
            self.lease_result.as_ref().is_some_and(|result| result.request == *halves);
        let request_at = halves.request_at(self.changes.last_change?, self.wait(view));
        (!is_answered).then_some((request_at, halves))
    }

    /// Takes what the lease says: whether this side goes on.
    pub(crate) fn handle_lease_result(&mut self, now: Instant, halves: Halves, is_won: bool) {
        self.lease_result = Some(LeaseResult { request: halves, is_won, answered_at: now });
        if let Some(view) = self.view.clone() {
            self.update_losing_since(now, &view);
        }
    }

    /// Returns a lease that this side has got, and needs no more since all are there again.
    pub(crate) fn poll_lease_release(&mut self) -> Option<Halves> {
        let view = self.view.as_ref()?;
        let is_healed = self.lease_result.as_ref()?.request.is_healed_in(view);
        self.lease_result
            .take_if(|_| is_healed)
            .filter(|result| result.is_won)
            .map(|result| result.request)
    }

    /// Returns whether a lease has yet to say which of two halves goes on, or when it has.
    fn lease_answered_at(&self) -> Result<Option<Instant>, LeasePending> {
        match (&self.halves, &self.lease_result) {
            (None, _) => Ok(None),
            (Some(halves), Some(result)) if result.request == *halves => {
                Ok(Some(result.answered_at))
            }
            _ => Err(LeasePending),
        }
    }

    /// Takes what the node sees; the wait begins anew if reachability changed, or a member came Up,
    /// Exiting or Down.
    pub fn handle_view(&mut self, now: Instant, view: View) {
        self.changes = std::mem::take(&mut self.changes).updated(now, self.view.as_ref(), &view);
        let has_lease = self.strategy.has_lease();
        self.halves = has_lease.then(|| Halves::from_view(&*self.strategy, &view)).flatten();
        self.update_losing_since(now, &view);
        self.view = Some(view);
    }

    fn update_losing_since(&mut self, now: Instant, view: &View) {
        let verdict = self.forecast_of(&self.changes, view).map(|(_, verdict)| verdict);
        let is_losing = verdict.is_some_and(|verdict| verdict.nodes.contains(view.own()));
        self.losing_since = self.losing_since.or(Some(now)).filter(|_| is_losing);
    }

    /// Returns from when on the other side may have declared this node dead, if it is to go. That
    /// side may see fewer changes, and then decides before this one; nor need it know of those that
    /// have joined here, and make the wait longer.
    #[must_use]
    pub fn gives_way_at(&self) -> Option<Instant> {
        let members = self.view.as_ref()?.members().iter();
        let known = members.filter(|member| member.status.is_counted()).count();
        self.losing_since?.checked_add(self.settings.stable_after.for_members(known))
    }

    /// Notes that `by` has quarantined this node: if it is a member, this node goes at once.
    ///
    /// Nodes that are no members, such as one that was restarted or never belonged here, are
    /// ignored.
    pub fn handle_quarantined(&mut self, by: &UniqueAddress) {
        let is_member = self.view.as_ref().is_some_and(|view| view.status(by).is_some());
        self.is_quarantined |= is_member;
    }

    /// Notes that this process was held up: what it saw before is stale, so the wait begins anew.
    pub fn handle_stall(&mut self, now: Instant) {
        self.changes = ChangeTimes { last_change: Some(now), ..ChangeTimes::default() };
    }

    /// Takes the verdict that is due at `now`; afterwards the wait begins anew.
    ///
    /// One that is overdue by a whole wait is not given: nobody has looked for so long that the
    /// process was held up.
    pub fn poll_decision(&mut self, now: Instant) -> Option<Verdict> {
        let cause = self.due_cause(now)?;
        let verdict = self.verdict(cause, &self.changes, self.view.as_ref()?);
        self.handle_stall(now);
        self.is_quarantined = false;
        Some(verdict).filter(|verdict| !verdict.nodes.is_empty())
    }

    /// Returns whether nodes that are in no cluster are a quorum of these members, with those that
    /// were declared dead, and more than half without them. Then the others are no quorum.
    pub(crate) fn has_quorum_returned(&self, former: &View, unjoined: &BTreeSet<Address>) -> bool {
        let role = self.strategy.counted_role();
        let (min_members, _) = self.strategy.counted_between();
        let mut returned = 0;
        let mut margin = 0;
        for member in former.members() {
            if matches!(role, Some(role) if !member.roles.contains(role)) {
                continue;
            }
            let has_returned = unjoined.contains(member.address.address());
            if member.status.is_counted() {
                margin += if has_returned { 1 } else { -1 };
            } else if member.status != ViewStatus::Down {
                continue;
            }
            returned += usize::from(has_returned);
        }
        min_members > 0 && returned >= min_members && margin > 0
    }

    /// Says why the strategy, as it is set, can keep no side of these members, if so.
    pub(crate) fn describe_misconfiguration(&self, view: &View) -> Option<String> {
        let role = self.strategy.counted_role();
        let (min_members, max_members) = self.strategy.counted_between();
        // Who comes or goes changes the count, and who is lost already is weighed by the decision.
        let are_all_counted = view.counted(None).count() == view.members().len();
        let spare = usize::from(are_all_counted && !view.awaits_decision());
        match (view.counted(role).count(), role) {
            (0, Some(role)) if view.counted(None).count() > 0 => Some(format!(
                "the downing strategy counts only members with the role `{role}`, and no \
                     member has that role"
            )),
            (count, _) if count > max_members => Some(format!(
                "the cluster exceeds the maximum size of {max_members} for its downing quorum \
                     (counted: {count})"
            )),
            (count @ 1.., Some(role)) if count < min_members + spare && count == min_members => {
                Some(format!(
                    "the downing quorum needs {min_members} or more members (counted: {count}); \
                     only a member without the role `{role}` can fail safely"
                ))
            }
            (count @ 1.., _) if count < min_members + spare => Some(format!(
                "the downing quorum needs {min_members} or more members (counted: {count})"
            )),
            _ => None,
        }
    }

    /// Says what was just decided, and from what.
    pub(crate) fn describe_verdict(&self, verdict: &Verdict) -> Option<String> {
        let view = self.view.as_ref()?;
        let role = self.strategy.counted_role();
        let mut reachable = 0;
        let mut total = 0;
        for member in view.unconfirmed() {
            total += usize::from(member.has_role(role));
        }
        for member in view.counted(role) {
            reachable += usize::from(view.is_reachable(&member.address));
            total += 1;
        }
        let Verdict { decision, cause, nodes } = verdict;
        let oldest = if view.has_oldest(role) { "with" } else { "without" };
        let strategy = self.strategy.identity();
        // These end all only where this side would stay, were it sure of that.
        let keeps_one_side = self.strategy.keeps_one_side();
        let caveat =
            if keeps_one_side && *decision == Decision::DownAll { UNCONFIRMED_CAVEAT } else { "" };
        let details = if *cause == Cause::Unstable {
            let caveat = if *decision == Decision::DownSelf { UNSTABLE_CAVEAT } else { "" };
            format!("only members that stayed reachable throughout count{caveat}")
        } else if view.indirectly_connected().is_empty() {
            format!(
                "{reachable} of {total} counted members are on this side, {oldest} the \
                 oldest{caveat}"
            )
        } else {
            list(&view.describe_reports())
        };
        let details = self.describe_misconfiguration(view).unwrap_or(details);
        let nodes = list(nodes);
        Some(format!(
            "this node decided to {decision} ({nodes}) because {cause}: {details}; strategy: \
             {strategy}"
        ))
    }

    /// Returns when to poll again if nothing changes; none while there is nothing to wait for.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let view = self.view.as_ref().filter(|view| view.awaits_decision())?;
        let decides = view.is_responsible() || view.leads_joining_side();
        let stable = self.stable_at(&self.changes, view).filter(|_| decides);
        match self.lease_answered_at() {
            Ok(None) => [stable, self.unstable_at(&self.changes, view)].into_iter().flatten().min(),
            Ok(answered) => stable.max(answered).filter(|_| stable.is_some()),
            Err(LeasePending) => None,
        }
    }

    /// Returns what will be decided if nothing changes: when, what, and why; none while there is
    /// nothing to wait for.
    ///
    /// For the decision after the wait it does not matter here whether this node or another is to
    /// take it.
    #[must_use]
    pub fn forecast(&self) -> Option<(Instant, Verdict)> {
        self.forecast_of(&self.changes, self.view.as_ref()?)
    }

    /// Returns the same as [`forecast`](Self::forecast) would after taking this view.
    #[must_use]
    pub fn forecast_with(&self, now: Instant, view: &View) -> Option<(Instant, Verdict)> {
        self.forecast_of(&self.changes.clone().updated(now, self.view.as_ref(), view), view)
    }

    fn forecast_of(&self, changes: &ChangeTimes, view: &View) -> Option<(Instant, Verdict)> {
        let view = Some(view).filter(|view| view.awaits_decision())?;
        let stable = self.stable_at(changes, view).map(|at| (at, Cause::Stable));
        let unstable = self.unstable_at(changes, view).map(|at| (at, Cause::Unstable));
        let (at, cause) = [stable, unstable].into_iter().flatten().min_by_key(|(at, _)| *at)?;
        Some((at, self.verdict(cause, changes, view)))
    }

    /// A decision may have counted on a member that was just changing sides, and never heard of it.
    /// So until all have, this side stays only if it is enough against those who have lost it, too.
    fn verdict(&self, cause: Cause, changes: &ChangeTimes, view: &View) -> Verdict {
        let verdict = self.verdict_of_live_members(cause, changes, view);
        if verdict.decision != Decision::DownUnreachable || view.unconfirmed().is_empty() {
            return verdict;
        }
        let mut lost = BTreeSet::new();
        for node in &verdict.nodes {
            lost.insert(node.clone());
        }
        for member in view.unconfirmed() {
            lost.insert(member.address.clone());
        }
        let before = view.clone().with_counted(view.unconfirmed().to_vec());
        if self.decide(&before.partitioned_from(&lost)) == Decision::DownUnreachable {
            return verdict;
        }
        let decision = Decision::DownReachable;
        Verdict { decision, cause, nodes: decision.nodes(&*self.strategy, view) }
    }

    fn verdict_of_live_members(&self, cause: Cause, changes: &ChangeTimes, view: &View) -> Verdict {
        let decision = match cause {
            Cause::Unstable if view.supports_minimal_downing() => {
                return self.unstable_verdict(changes, view);
            }
            Cause::Unstable => Decision::DownAll,
            Cause::Stable if self.strategy.has_lease() => {
                let halves = Halves::from_view(&*self.strategy, view);
                let result = self
                    .lease_result
                    .as_ref()
                    .filter(|result| Some(&result.request) == halves.as_ref());
                let view = view.with_tie(result.is_some_and(|result| result.is_won));
                let decision = self.strategy.decide(&view);
                return Verdict { decision, cause, nodes: decision.nodes(&*self.strategy, &view) };
            }
            Cause::Stable => self.strategy.decide(view),
            Cause::Quarantined => Decision::DownSelf,
        };
        Verdict { decision, cause, nodes: decision.nodes(&*self.strategy, view) }
    }

    /// Lets those stay that were never in trouble, if the strategy would keep them without the
    /// others. Otherwise this node goes, and says nothing of others.
    fn unstable_verdict(&self, changes: &ChangeTimes, view: &View) -> Verdict {
        let partitioned = self.without_tie_win(&view.partitioned_from(&changes.affected));
        let survives = !changes.affected.contains(view.own())
            && self.strategy.decide(&partitioned) == Decision::DownUnreachable;
        let decision = if survives { Decision::DownUnreachable } else { Decision::DownSelf };
        let mut nodes = decision.nodes(&*self.strategy, &partitioned);
        if survives && !view.may_act() {
            // One that has not come Up leaves it to the others.
            nodes.clear();
        }
        Verdict { decision, cause: Cause::Unstable, nodes }
    }

    fn due_cause(&mut self, now: Instant) -> Option<Cause> {
        if self.is_quarantined {
            return Some(Cause::Quarantined);
        }
        let due = self.poll_timeout().filter(|due| *due <= now)?;
        let view = self.view.as_ref()?;
        if now.saturating_duration_since(due) >= self.wait(view) {
            self.handle_stall(now);
            return None;
        }
        // The other nodes of this side have not waited for the leader to come back to it.
        let is_unstable = self.unstable_at(&self.changes, view).is_some_and(|at| at <= now);
        // Halves have waited for the lease alone.
        if is_unstable && self.halves.is_none() {
            return Some(Cause::Unstable);
        }
        Some(Cause::Stable)
    }

    fn stable_at(&self, changes: &ChangeTimes, view: &View) -> Option<Instant> {
        let wait = self.wait(view);
        // A change of members makes a new version, which takes a moment to be marked by all.
        let grace = if view.awaits_marks() { wait / 2 } else { Duration::ZERO };
        changes.last_change?.checked_add(wait + grace)
    }

    fn unstable_at(&self, changes: &ChangeTimes, view: &View) -> Option<Instant> {
        let wait = self.wait(view);
        match self.settings.unstable {
            Unstable::DownAll => {
                changes.unstable_since?.checked_add(wait + (wait * 3 / 4).max(MIN_UNSTABLE_MARGIN))
            }
            Unstable::Wait => None,
        }
    }

    fn wait(&self, view: &View) -> Duration {
        self.settings.stable_after.for_members(view.members().len())
    }
}

impl ChangeTimes {
    /// Notes what changes at `now` from one view to the next.
    fn updated(mut self, now: Instant, old: Option<&View>, new: &View) -> Self {
        let change = ViewChange::between(old, new);
        if change != ViewChange::None {
            self.last_change = Some(now);
        }
        match change {
            // Each loss has its own wait, and probation keeps ever new members from being lost.
            ViewChange::Loss if !self.is_flapping => self.unstable_since = Some(now),
            ViewChange::Return => {
                self.unstable_since.get_or_insert(now);
                self.is_flapping = true;
            }
            ViewChange::Loss | ViewChange::LoneReport => {
                self.unstable_since.get_or_insert(now);
            }
            ViewChange::Membership | ViewChange::None => {}
        }
        // What one says alone is settled by the leader, and no reason for all to go.
        if !new.awaits_decision() || new.contested().is_empty() {
            (self.unstable_since, self.is_flapping) = (None, false);
            self.affected.clear();
        }
        self.affected.extend(new.contested_subjects().cloned());
        self
    }
}

/// What has changed from one view to the next, as far as a decision waits for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ViewChange {
    None,
    Membership,
    /// One observer more or less stands alone with what it says.
    LoneReport,
    /// More members are missing.
    Loss,
    /// A member is back, whatever else has changed.
    Return,
}

impl ViewChange {
    fn between(old: Option<&View>, new: &View) -> Self {
        let before = old.map_or_else(BTreeSet::new, View::contested);
        let after = new.contested();
        // One that is removed or downed has not come back.
        let is_alive = |node: &&UniqueAddress| {
            new.status(node).is_some_and(|status| status != ViewStatus::Down)
        };
        if before.difference(&after).any(is_alive) {
            return Self::Return;
        }
        if !after.is_subset(&before) || old.is_some_and(|old| has_undetected_loss(old, new)) {
            return Self::Loss;
        }
        let before = old.map_or_else(BTreeSet::new, View::troubled);
        let after = new.troubled();
        if !after.is_subset(&before) || before.difference(&after).any(is_alive) {
            return Self::LoneReport;
        }
        // It may go for that, though one alone says so: a cut may have moved, and put it behind.
        if old.is_some_and(|old| new.has_lost_observer_since(old)) {
            return Self::LoneReport;
        }
        let is_changed = |(node, status)| {
            let matters = matches!(status, ViewStatus::Up | ViewStatus::Exiting | ViewStatus::Down);
            matters && old.and_then(|old| old.status(node)) != Some(status)
        };
        let mut statuses = new.members().iter().map(|member| (&member.address, member.status));
        if statuses.any(is_changed) { Self::Membership } else { Self::None }
    }
}

/// Returns whether a member that counted is Down before anybody has missed it, as when it is
/// started again at once. It is lost like one that crashes, and no sign of unrest.
fn has_undetected_loss(old: &View, new: &View) -> bool {
    for member in old.members() {
        let is_down = new.status(&member.address) == Some(ViewStatus::Down);
        if is_down
            && member.status.is_counted()
            && !old.contested_subjects().any(|node| *node == member.address)
        {
            return true;
        }
    }
    false
}

/// The scaled wait of a cluster of 100.
const SCALED_AT_100: Duration = Duration::from_secs(20);
/// Twice the members, so that the smallest clusters wait for more than one detection.
const ROUNDS_AT_100: f64 = 200.0;
/// Beyond this many members the scaled wait grows no more.
const MAX_SCALED_MEMBERS: usize = 100_000;
/// Shorter waits would be decided before gossip has gone round once.
const MIN_WAIT: Duration = Duration::from_secs(1);
/// A wait beyond a day is a mistake, and times stay far from overflow.
const MAX_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// What the time for instability goes beyond the wait, at least.
const MIN_UNSTABLE_MARGIN: Duration = Duration::from_secs(4);
/// Why a node goes at the end of an unrest.
const UNSTABLE_CAVEAT: &str = ", and they are too few or do not include this node";
/// Why a side goes that has what its strategy asks for.
const UNCONFIRMED_CAVEAT: &str = ", but members became Up or left just before the partition, and \
     the other side may survive if it missed that change";

#[cfg(test)]
mod tests;
