//! Restarted first seeds: the rules that keep a node that does not remember its cluster from
//! running singletons and entities in a second cluster.
//!
//! The joiner decides when such a node may form a cluster. This module covers what the node and
//! the members of its earlier cluster do afterwards. [`FormationRule`] selects the rules.
//!
//! Across machines, a first seed without a members file or a lease backend forms a second cluster
//! if it restarts while partitioned from all other seeds. Such a founder announces the reserved
//! role `tellwire.7` for as long as its membership lasts, and no member runs singletons or entities
//! beside that role. A node that replaces its former cluster after a downing does not announce the
//! role, unless the node had the role before.
//!
//! On one machine, all seeds may restart while other members keep running. The founder therefore
//! delays its first work for a second, as it would after a downing. Each contact with another
//! cluster during the delay extends the delay to the detection time.
//!
//! Members that have lost the first seed ask for it four times per second, so that an earlier
//! cluster makes contact within the delay. Across machines, three members keep asking for a sole
//! seed in the same way.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Membership;
use crate::address::{Address, UniqueAddress};
use crate::membership::event::SINGLE_NODE;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::Admission;
use crate::membership::send_queue::PendingSend;

/// What keeps a node from running work in a second cluster after a restart.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FormationRule {
    /// The first seed forms a cluster after `seed_timeout`, and a lease backend guards the work.
    #[default]
    Timeout,
    /// All nodes run on one machine, where a failed dial proves that a seed is absent. Members
    /// that have lost the first seed keep asking for it.
    OneMachine {
        /// Whether the members of an earlier cluster may know this node's address. The work of a
        /// new cluster then waits for their requests.
        has_fixed_address: bool,
    },
    /// The node has a members file. Without a usable record, every other seed must answer. A sole
    /// seed has nobody to ask, so the work of its new cluster waits as on one machine.
    MembersFile,
    /// The node admits no other member, so that no part of its cluster can outlive it.
    SingleNode,
    /// Nothing does. A cluster that this node forms runs no work while the node is a member.
    Unguarded,
}

/// The state of the rules about restarted first seeds.
#[derive(Debug, Default)]
pub(super) struct FirstSeed {
    /// When this member last asked the first seed, after losing it.
    asked_at: Option<Instant>,
    /// The node that delays the work of this new cluster, as if it had been downed at this time.
    pub(super) hold: Option<(Instant, UniqueAddress)>,
    /// Whether an earlier incarnation formed the former cluster without a guard.
    was_unguarded: bool,
}

#[doc(hidden)]
impl Membership {
    /// Selects the rule for forming a cluster. Must be called before the node starts to join.
    pub fn set_formation_rule(&mut self, rule: FormationRule) {
        self.joiner.rule = rule;
        if rule == FormationRule::SingleNode {
            // A merge would bring other members too.
            Arc::make_mut(&mut self.profile).add_keep_apart_role();
        }
    }

    /// Returns the rule for forming a cluster.
    #[must_use]
    pub fn formation_rule(&self) -> FormationRule {
        self.joiner.rule
    }

    /// Records at which seeds no node runs, according to the latest dials.
    pub fn handle_dial_results(&mut self, is_absent: impl Fn(&Address) -> bool) {
        self.joiner.handle_dial_results(is_absent);
    }

    /// Returns the first seed, if this member has lost that seed and keeps asking for it. The seed
    /// could restart and form a cluster, because its own list need not name any member.
    #[must_use]
    pub fn watched_seed(&self) -> Option<&Address> {
        let seed = self.joiner.first_seed().filter(|seed| *seed != self.own.address())?;
        let reachability = self.gossip.reachability();
        let is_present = |member: &Member| {
            !matches!(member.status(), MemberStatus::Down | MemberStatus::Exiting)
                && reachability.is_reachable(member.node())
        };
        if !self.is_member() || self.gossip.members_at(seed).any(is_present) {
            return None;
        }
        let is_watcher = match self.joiner.rule {
            FormationRule::Timeout | FormationRule::SingleNode => false,
            FormationRule::OneMachine { .. } => true,
            // A first seed that has other seeds waits for their answers instead.
            FormationRule::MembersFile | FormationRule::Unguarded => {
                let present = self.gossip.members().filter(|member| is_present(member));
                self.joiner.other_seeds().nth(1).is_none()
                    && present.take(MAX_REMOTE_WATCHERS).any(|member| *member.node() == self.own)
            }
        };
        is_watcher.then_some(seed)
    }

    /// Returns when the watched seed is asked next.
    pub(super) fn next_seed_probe(&self) -> Option<Instant> {
        self.watched_seed()?;
        self.first_seed.asked_at.map(|at| at + SEED_PROBE_INTERVAL).or(self.joined_at)
    }

    pub(super) fn probe_seed_if_due(&mut self, now: Instant) {
        let is_due = self.next_seed_probe().is_some_and(|due| due <= now);
        let Some(seed) = self.watched_seed().filter(|_| is_due).cloned() else { return };
        self.first_seed.asked_at = Some(now);
        // A probe tells its receiver that it is no member. A seed that may still be a member gets
        // gossip instead, whose dial reveals a new incarnation.
        let may_be_running = |member: &&Member| {
            member.status() != MemberStatus::Down && !self.is_terminated(member.node())
        };
        let listed = self.gossip.members_at(&seed).find(may_be_running).map(Member::node).cloned();
        match listed {
            Some(node) => self.send_queue.push(PendingSend::Status(node)),
            None => self.probe(seed),
        }
    }

    /// Applies the rule to the cluster that this node is about to form.
    pub(super) fn guard_formation(&mut self, now: Instant) {
        // The replacement of a former cluster rests on the answers of that cluster's members.
        let is_from_seeds = self.joiner.former_cluster().is_none();
        let is_sole_seed = self.joiner.other_seeds().next().is_none();
        match self.joiner.rule {
            FormationRule::Unguarded if is_from_seeds || self.first_seed.was_unguarded => {
                Arc::make_mut(&mut self.profile).add_unguarded_founder_role();
            }
            FormationRule::OneMachine { has_fixed_address: true } if is_from_seeds => {
                self.delay_first_work(now);
            }
            FormationRule::MembersFile if is_from_seeds && is_sole_seed => {
                self.delay_first_work(now);
            }
            _ => {}
        }
    }

    /// Starts the delay again, if there is one, because no request could arrive until now.
    pub(super) fn restart_first_work_delay(&mut self, now: Instant) {
        if self.first_seed.hold.is_some() {
            self.delay_first_work(now);
        }
    }

    /// Keeps the work of a new cluster waiting, because `member` is in another cluster, with which
    /// this cluster is going to merge.
    pub(super) fn extend_first_work_delay(&mut self, now: Instant, member: &UniqueAddress) {
        let margin = self.detection_time();
        let is_waiting = matches!(self.first_seed.hold, Some((since, _)) if now < since + margin);
        if is_waiting && !self.keeps_apart() {
            self.first_seed.hold = Some((now, member.clone()));
        }
    }

    /// Returns the refusal of `node`, if this node admits no other member.
    pub(super) fn single_node_refusal(&self, node: &UniqueAddress) -> Option<Admission> {
        if self.joiner.rule != FormationRule::SingleNode || *node == self.own {
            return None;
        }
        // Nodes of version 06f4296f understand no other permanent refusal.
        Some(Admission::Incompatible { names: Vec::from_iter(SINGLE_NODE.parse().ok()) })
    }

    /// Takes over from the previous incarnation, whose role as a founder ends with its membership.
    pub(super) fn inherit_first_seed(&mut self, ended: &Self) {
        self.first_seed.was_unguarded = ended.profile.is_unguarded_founder()
            || ended.cluster.is_none() && ended.first_seed.was_unguarded;
        Arc::make_mut(&mut self.profile).remove_unguarded_founder_role();
    }

    fn delay_first_work(&mut self, now: Instant) {
        // Work waits for the detection time after a downing.
        let since = (now + FIRST_WORK_DELAY).checked_sub(self.detection_time());
        self.first_seed.hold = Some((since.unwrap_or(now), self.own.clone()));
    }
}

/// How long the work of a new cluster waits for the members of an earlier cluster to ask.
const FIRST_WORK_DELAY: Duration = Duration::from_secs(1);
/// The interval between requests to a watched seed. Several must fit into `FIRST_WORK_DELAY`.
const SEED_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of members that ask for a seed on another machine, in a cluster of any size.
const MAX_REMOTE_WATCHERS: usize = 3;
