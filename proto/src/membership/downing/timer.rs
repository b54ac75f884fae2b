//! Downing timer: [`Downing`] waits until a node's view is stable, and then runs the downing
//! strategy.
//!
//! The state machine reads no clock. Both sides of a partition wait equally long, because the wait
//! depends on the total number of members. By the end of the wait, every node has received the
//! unreachability reports of the other nodes on its side.
//!
//! # Unstable conditions
//!
//! If members keep failing and returning, `downing.unstable` forces a decision, which every node
//! takes by its own timer. A paused process starts this timer when it resumes, so members that were
//! paused in turn may survive while the healthy member rejoins.
//!
//! The timer resets whenever a node knows of no unreachable member, ignoring a lone report against
//! the majority. If the network flaps and heals fully in between, the decision may therefore never
//! come. If the outages barely exceed the detection time, nodes decide at different times, and the
//! forecast in `explain` may be wrong. Meanwhile, members may be unable to leave. Singletons stop
//! on any node that might be downed, and start only when all members answer.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::decide;
use super::tie_break::Halves;
use super::view::{View, ViewStatus};
use super::{Decision, DownAll, DowningStrategy};
use crate::address::{Address, UniqueAddress};
use crate::membership::explain::list;

/// When the downing strategy runs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DowningSettings {
    /// How long membership and reachability must stay unchanged before the strategy runs.
    /// Without a roster, failover takes this much longer.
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
    /// Returns the wait for a cluster with the given number of members.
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

/// A downing decision, with its cause and the members to mark as `Down`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Verdict {
    /// The decision.
    pub decision: Decision,
    /// The condition that triggered the decision.
    pub cause: Cause,
    /// The members to down: other members in address order, followed by the local node if it is
    /// included. Never empty in a verdict from [`Downing::poll_decision`].
    pub nodes: Vec<UniqueAddress>,
}

/// The condition that triggers a downing decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The same members stayed unreachable for the whole wait.
    Stable,
    /// Reachability kept changing for too long.
    Unstable,
    /// A member has quarantined this node, and refuses all further contact.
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

/// The state machine that tracks a node's view and determines when to down which members.
///
/// Pass in each new [`View`]. Call [`poll_decision`](Self::poll_decision) after each view, and at
/// the time returned by [`poll_timeout`](Self::poll_timeout).
#[derive(Debug)]
pub struct Downing {
    strategy: Box<dyn DowningStrategy>,
    settings: DowningSettings,
    view: Option<View>,
    changes: ChangeTimes,
    is_quarantined: bool,
    /// The time since which this node has continuously been on a losing side, regardless of other
    /// changes.
    losing_since: Option<Instant>,
    /// The lease request for the current view, if a lease must break a tie.
    halves: Option<Halves>,
    /// The answer to the latest lease request.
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

/// Indicates that the lease request for the current tie has not been answered yet.
struct LeasePending;

/// The times of the view changes that delay a decision.
#[derive(Debug, Clone, Default)]
struct ChangeTimes {
    /// The time of the latest change that restarted the wait.
    last_change: Option<Instant>,
    /// The start of the instability timer.
    unstable_since: Option<Instant>,
    /// Whether a member has recovered while others were still unreachable. Further losses then no
    /// longer reset `unstable_since`.
    is_flapping: bool,
    /// The members that have been reported as unreachable since the cluster was last healthy.
    affected: BTreeSet<UniqueAddress>,
}

impl Downing {
    /// Creates a state machine that has no view yet.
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

    /// Takes the strategy for use in this node's next membership. The state machine must not make
    /// further decisions.
    pub(crate) fn take_strategy(&mut self) -> Box<dyn DowningStrategy> {
        std::mem::replace(&mut self.strategy, Box::new(DownAll))
    }

    /// Returns the latest view if it needs a decision.
    pub(crate) fn pending_view(&self) -> Option<&View> {
        self.view.as_ref().filter(|view| view.awaits_decision())
    }

    /// Returns the strategy's decision for `view`.
    pub(crate) fn decide(&self, view: &View) -> Decision {
        decide(&*self.strategy, &self.without_tie_win(view))
    }

    /// Returns the strategy's decision, assuming that this side wins the lease if one is needed.
    pub(crate) fn decide_with_lease(&self, view: &View) -> Decision {
        if self.has_lease() {
            decide(&*self.strategy, &view.with_tie(true))
        } else {
            self.decide(view)
        }
    }

    pub(crate) fn strategy(&self) -> &dyn DowningStrategy {
        &*self.strategy
    }

    /// Returns a copy of `view` in which this side loses a tie if a lease is configured, because
    /// only the lease can then win a tie.
    fn without_tie_win(&self, view: &View) -> View {
        if self.strategy.has_lease() { view.with_tie(false) } else { view.clone() }
    }

    /// Returns whether a lease is configured to settle the cases that members cannot decide from
    /// their own views.
    pub(crate) fn has_lease(&self) -> bool {
        self.strategy.has_lease()
    }

    /// Returns the unanswered lease request, if any, and the time at which to send the request.
    pub(crate) fn poll_lease_request(&self) -> Option<(Instant, &Halves)> {
        let halves = self.halves.as_ref()?;
        let view = self.view.as_ref()?;
        let is_answered =
            self.lease_result.as_ref().is_some_and(|result| result.request == *halves);
        let request_at = halves.request_at(self.changes.last_change?, self.wait(view));
        (!is_answered).then_some((request_at, halves))
    }

    /// Records the answer to a lease request. `is_won` is whether this side has acquired the lease.
    pub(crate) fn handle_lease_result(&mut self, now: Instant, halves: Halves, is_won: bool) {
        self.lease_result = Some(LeaseResult { request: halves, is_won, answered_at: now });
        if let Some(view) = self.view.clone() {
            self.update_losing_since(now, &view);
        }
    }

    /// Returns the request of a lease that this side holds and should release, because the
    /// partition has healed.
    pub(crate) fn poll_lease_release(&mut self) -> Option<Halves> {
        let view = self.view.as_ref()?;
        let is_healed = self.lease_result.as_ref()?.request.is_healed_in(view);
        self.lease_result
            .take_if(|_| is_healed)
            .filter(|result| result.is_won)
            .map(|result| result.request)
    }

    /// Returns when the lease request for the current tie was answered, or `None` if there is no
    /// tie. Fails with [`LeasePending`] if the request is still unanswered.
    fn lease_answered_at(&self) -> Result<Option<Instant>, LeasePending> {
        match (&self.halves, &self.lease_result) {
            (None, _) => Ok(None),
            (Some(halves), Some(result)) if result.request == *halves => {
                Ok(Some(result.answered_at))
            }
            _ => Err(LeasePending),
        }
    }

    /// Updates the node's view. The wait restarts if reachability has changed, or if a member has
    /// become `Up`, `Exiting` or `Down`.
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

    /// Returns the earliest time at which the other side may have downed this node, if this node is
    /// on a losing side.
    ///
    /// The other side may see fewer changes, and therefore decide earlier than this side. The other
    /// side may also be unaware of nodes that have joined this side, so such nodes do not extend
    /// the wait.
    #[must_use]
    pub fn gives_way_at(&self) -> Option<Instant> {
        let members = self.view.as_ref()?.members().iter();
        let known = members.filter(|member| member.status.is_counted()).count();
        self.losing_since?.checked_add(self.settings.stable_after.for_members(known))
    }

    /// Records that `by` has quarantined this node. If `by` is a member, this node downs itself
    /// immediately.
    ///
    /// A quarantine by a non-member, such as a restarted node or a node of another cluster, is
    /// ignored.
    pub fn handle_quarantined(&mut self, by: &UniqueAddress) {
        let is_member = self.view.as_ref().is_some_and(|view| view.status(by).is_some());
        self.is_quarantined |= is_member;
    }

    /// Records a process pause. Earlier observations are stale, so the wait restarts.
    pub fn handle_stall(&mut self, now: Instant) {
        self.changes = ChangeTimes { last_change: Some(now), ..ChangeTimes::default() };
    }

    /// Returns the verdict that is due at `now`, if any, and then restarts the wait.
    ///
    /// A verdict that is overdue by a whole wait is discarded, because such a delay indicates a
    /// process pause.
    pub fn poll_decision(&mut self, now: Instant) -> Option<Verdict> {
        let cause = self.due_cause(now)?;
        let verdict = self.verdict(cause, &self.changes, self.view.as_ref()?);
        self.handle_stall(now);
        self.is_quarantined = false;
        Some(verdict).filter(|verdict| !verdict.nodes.is_empty())
    }

    /// Returns whether the `unjoined` nodes, which are in no cluster, form a quorum of the `former`
    /// members, so that the other former members cannot have a quorum.
    ///
    /// The nodes must reach the strategy's minimum, for which downed members count too. The nodes
    /// must also be a strict majority of the counted members, which exclude downed members.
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

    /// Describes why the strategy, as configured, cannot safely keep a side of this cluster.
    /// Returns `None` if the configuration fits the cluster.
    pub(crate) fn describe_misconfiguration(&self, view: &View) -> Option<String> {
        let role = self.strategy.counted_role();
        let (min_members, max_members) = self.strategy.counted_between();
        // Require a spare member only in a steady state. Members in transition will change the
        // count, and the pending decision accounts for members that are already unreachable.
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

    /// Describes a verdict and the facts on which the verdict is based.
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
        // Such a strategy downs all members only if this side would survive but cannot be sure that
        // the other side agrees.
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

    /// Returns when to poll again if nothing changes, or `None` if no timer is running.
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

    /// Returns the time and verdict of the next decision if nothing changes, or `None` if no
    /// decision is needed.
    ///
    /// The forecast includes the decision after a stable wait even if another node is responsible
    /// for that decision.
    #[must_use]
    pub fn forecast(&self) -> Option<(Instant, Verdict)> {
        self.forecast_of(&self.changes, self.view.as_ref()?)
    }

    /// Returns what [`forecast`](Self::forecast) would return after receiving `view` at `now`.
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

    /// Computes the verdict, allowing for an earlier decision that some members may have missed.
    ///
    /// The earlier decision may have counted a member that was just changing sides and never
    /// learned of the result. Until all members have seen that decision, this side survives only if
    /// it also wins with the previously downed members counted as unreachable.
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
            Cause::Unstable if view.has_marks() => {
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
                let decision = decide(&*self.strategy, &view);
                return Verdict { decision, cause, nodes: decision.nodes(&*self.strategy, &view) };
            }
            Cause::Stable => decide(&*self.strategy, view),
            Cause::Quarantined => Decision::DownSelf,
        };
        Verdict { decision, cause, nodes: decision.nodes(&*self.strategy, view) }
    }

    /// Computes the verdict after prolonged instability.
    ///
    /// The members that stayed reachable throughout survive if the strategy would keep them without
    /// the others. If this node is not among such survivors, it downs only itself.
    fn unstable_verdict(&self, changes: &ChangeTimes, view: &View) -> Verdict {
        let partitioned = self.without_tie_win(&view.partitioned_from(&changes.affected));
        let survives = !changes.affected.contains(view.own())
            && decide(&*self.strategy, &partitioned) == Decision::DownUnreachable;
        let decision = if survives { Decision::DownUnreachable } else { Decision::DownSelf };
        let mut nodes = decision.nodes(&*self.strategy, &partitioned);
        if survives && !view.may_act() {
            // This node's status does not allow downing others, so leave the downing to other
            // members.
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
        // The other nodes on this side act at the instability deadline, so a leader that polls late
        // must apply the same rule.
        let is_unstable = self.unstable_at(&self.changes, view).is_some_and(|at| at <= now);
        // In a tie, the delay was caused by the lease request and not by instability.
        if is_unstable && self.halves.is_none() {
            return Some(Cause::Unstable);
        }
        Some(Cause::Stable)
    }

    fn stable_at(&self, changes: &ChangeTimes, view: &View) -> Option<Instant> {
        let wait = self.wait(view);
        // A membership change creates a new version, and all members need time to mark it as seen.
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
    /// Records the change from the view `old` to the view `new` at `now`.
    fn updated(mut self, now: Instant, old: Option<&View>, new: &View) -> Self {
        let change = ViewChange::between(old, new);
        if change != ViewChange::None {
            self.last_change = Some(now);
        }
        match change {
            // Each loss restarts the timer. Probation prevents an endless series of new members
            // from joining and failing.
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
        // The leader resolves a lone observer's reports, which do not count as instability.
        if !new.awaits_decision() || new.contested().is_empty() {
            (self.unstable_since, self.is_flapping) = (None, false);
            self.affected.clear();
        }
        self.affected.extend(new.contested_subjects().cloned());
        self
    }
}

/// The kind of change between two views, as far as the change affects the downing timers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ViewChange {
    None,
    Membership,
    /// The set of lone observers has changed, or an observer has become unreachable.
    LoneReport,
    /// More members are unreachable or lost.
    Loss,
    /// A member is reachable again. Takes precedence over any simultaneous change.
    Return,
}

impl ViewChange {
    fn between(old: Option<&View>, new: &View) -> Self {
        let before = old.map_or_else(BTreeSet::new, View::contested);
        let after = new.contested();
        // A member that was removed or downed has not recovered.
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
        // An observer that has become unreachable may be downed, even on a single report: the
        // partition may have shifted and left the observer on the other side.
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

/// Returns whether a counted member has become `Down` without being reported as unreachable, for
/// example after an immediate restart. Such a loss is treated like a crash, and not as instability.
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

/// The scaled wait for a cluster of 100 members.
const SCALED_AT_100: Duration = Duration::from_secs(20);
/// Twice the reference size of 100. Doubling the size makes the wait of the smallest clusters
/// longer than the failure detection time.
const ROUNDS_AT_100: f64 = 200.0;
/// The cluster size beyond which the scaled wait stops growing.
const MAX_SCALED_MEMBERS: usize = 100_000;
/// The minimum fixed wait. A shorter wait would end before a single gossip round.
const MIN_WAIT: Duration = Duration::from_secs(1);
/// The maximum fixed wait. A longer wait is a mistake, and the limit prevents overflow.
const MAX_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// The minimum time by which the instability timeout exceeds the wait.
const MIN_UNSTABLE_MARGIN: Duration = Duration::from_secs(4);
/// Explains why a node downs itself after prolonged instability.
const UNSTABLE_CAVEAT: &str = ", and they are too few or do not include this node";
/// Explains why a side is downed although it meets the strategy's condition.
const UNCONFIRMED_CAVEAT: &str = ", but members became Up or left just before the partition, and \
     the other side may survive if it missed that change";

#[cfg(test)]
mod tests;
