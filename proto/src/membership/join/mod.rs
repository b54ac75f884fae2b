//! Seed join process: [`Joiner`] finds a member that admits this node, or determines that this node
//! must form the cluster.
//!
//! The joiner is a separate state machine without I/O or a clock, and knows only seeds and their
//! replies. The membership machine checks settings, sends the requested PDUs and processes the
//! `Welcome`.
//!
//! ```text
//!  Idle ─▶ Asking ──── the first Ack ────────▶ Requested ──── Welcome ─▶ Idle
//!            │    ▲                                │ │
//!            │    └── Nack, or retry_after expires ┘ └─ sends Join every ask_interval
//!            │
//!            └─ first seed only: all other seeds reply with Nack,
//!               or seed_timeout expires without any Ack ─▶ Form
//! ```
//!
//! Only the first seed in the list may form a cluster, so all nodes must list the same seed first.
//! Once the first seed has heard of a cluster, a short silence does not prove that the cluster is
//! gone. The seed then forms a cluster only if every other seed reports that it is not a member, or
//! after 24 times `seed_timeout`. If a cluster refused the seed because of its settings, the two
//! clusters could never merge. No silence is long enough in this case, and the other seeds must
//! also have matching settings.
//!
//! The node's [`FormationRule`] may demand more than silence. A node with a members file needs a
//! reply from every other seed. On one machine, a seed may also prove absent by a failed dial.
//!
//! A former member knows more than its seeds, and follows separate rules ([`RejoinState`]). With a
//! lease backend, these rules only save time: any seed or former member that finds no cluster asks
//! for the lease.
//!
//! A manual join command only adds addresses to contact ([`SeedList`]), and does not bypass the
//! requirement to reach the cluster's members. A command that lists this node first is a *formation
//! command*, which ends the wait: the node forms a cluster within `seed_timeout`, unless a member
//! offers admission or a seed listed in the command refuses the node. The command is consumed in
//! either case, so that a later partition cannot cause a second cluster to form.

mod diagnostics;
mod formation;
mod replies;
mod seeds;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use super::cluster_id::ClusterId;
use super::discovery_responses::DiscoveryResponses;
use super::machine::FormationRule;
use super::rejoin_state::{FormationGroup, RejoinState};
use super::seed_list::SeedList;
use super::settings::JoinSettings;
use crate::address::{Address, UniqueAddress};

/// The maximum number of nodes contacted per round.
const MAX_REQUESTS_PER_ROUND: usize = 64;

/// An action for the membership machine to perform on behalf of the joiner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum JoinStep {
    /// Send an `InitJoin` to this seed.
    SendInitJoin(Address),
    /// Send a `Join` for this cluster to this member.
    SendJoin(UniqueAddress, ClusterId),
    /// Form a cluster.
    Form,
    /// Form a replacement cluster if these nodes are sufficient. Otherwise, reset the time since
    /// which the group has been sufficient.
    FormReplacement(FormationGroup),
}

/// The state machine that finds a cluster member through the seeds.
#[derive(Debug)]
pub(super) struct Joiner {
    self_address: Address,
    settings: JoinSettings,
    pub(super) rule: FormationRule,
    /// The seeds on this machine at which no node runs.
    absent: BTreeSet<Address>,
    /// The seeds as configured or given by a command.
    seed_list: SeedList,
    /// The seeds listed only by the latest join command, which may predate the current search.
    command_only_seeds: Vec<Address>,
    /// Whether this node had no seeds before its first join command.
    pub(super) is_started_by_command: bool,
    /// The seeds in order and without duplicates, including this node's address if this node is a
    /// seed.
    seeds: Vec<Address>,
    /// Seed names that may resolve to a different node each time. The names are contacted, but do
    /// not affect cluster formation.
    seed_names: Vec<Address>,
    /// The members of this node's cluster from before this node's port changed. They are contacted
    /// but never awaited, because they may have moved as well.
    members_before_move: Vec<Address>,
    /// Whether the seed list contains this node's exact address, so that no seed resolution is
    /// needed.
    is_listed: bool,
    stage: Stage,
    /// The rejoin state, if this node is a former member.
    rejoin: Option<RejoinState>,
    /// The rejoin state, while suspended by a formation command.
    suspended_rejoin: Option<RejoinState>,
    /// The replies received while there is no rejoin state.
    answers: DiscoveryResponses,
    /// The members that contacted this node. Each is asked once for admission.
    contacts: VecDeque<Address>,
    /// Whether a formation command is in effect. Nodes that are waiting for their former members
    /// then count as plain non-members.
    pub(super) has_formation_command: bool,
    /// Whether this node has ever received a formation command.
    pub(super) had_formation_command: bool,
    /// Whether a formation command has been consumed, and the membership machine has yet to be
    /// told.
    is_command_consumed: bool,
    /// Whether a node that is waiting for its former members keeps this node waiting.
    is_blocked_by_rejoiner: bool,
    /// When a member last answered.
    cluster_seen_at: Option<Instant>,
    /// When a member last offered admission.
    invited_at: Option<Instant>,
    /// Whether a cluster refused this node because of its settings, and is not known to have ended.
    is_refused_for_settings: bool,
    /// Whether authentication fails between this node and the running seeds.
    has_auth_failure: bool,
    /// The contacted non-members whose settings differ from this node's.
    incompatible: BTreeSet<Address>,
    /// One of the nodes in `incompatible`, with a description of its differing values.
    settings_diff: Option<(Address, String)>,
    attempts: u32,
    steps: VecDeque<JoinStep>,
}

#[derive(Debug)]
enum Stage {
    Idle,
    Asking { since: Instant, next: Instant, non_members: BTreeSet<Address> },
    Requested { member: UniqueAddress, cluster: ClusterId, since: Instant, next: Instant },
}

impl Joiner {
    /// Creates an idle joiner.
    pub(super) fn new(self_address: Address, settings: JoinSettings) -> Self {
        // Replies must outlast the wait for a `Welcome`, during which no seed is asked.
        let reply_ttl = settings.retry_after + settings.ask_interval;
        let answers = DiscoveryResponses::new(self_address.clone(), reply_ttl);
        Self {
            self_address,
            settings,
            rule: FormationRule::default(),
            absent: BTreeSet::new(),
            seed_list: SeedList::default(),
            command_only_seeds: Vec::new(),
            is_started_by_command: false,
            seeds: Vec::new(),
            seed_names: Vec::new(),
            members_before_move: Vec::new(),
            is_listed: false,
            stage: Stage::Idle,
            rejoin: None,
            suspended_rejoin: None,
            answers,
            contacts: VecDeque::new(),
            has_formation_command: false,
            had_formation_command: false,
            is_command_consumed: false,
            is_blocked_by_rejoiner: false,
            cluster_seen_at: None,
            invited_at: None,
            is_refused_for_settings: false,
            has_auth_failure: false,
            incompatible: BTreeSet::new(),
            settings_diff: None,
            attempts: 0,
            steps: VecDeque::new(),
        }
    }

    /// Starts looking for a member through these seeds.
    pub(super) fn handle_start(&mut self, now: Instant, seeds: Vec<Address>) {
        self.set_seeds(seeds);
        self.restart_search(now);
    }

    /// Starts looking for a member through these seeds, and through the members from before this
    /// node's port changed.
    pub(super) fn handle_moved(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        members_before_move: Vec<Address>,
    ) {
        self.members_before_move = members_before_move;
        self.handle_start(now, seeds);
    }

    /// Restarts the search, if one is running, because no reply could be received until now.
    pub(super) fn handle_open(&mut self, now: Instant) {
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.restart_search(now);
        }
    }

    /// Starts looking for a member as a former member, using the existing seeds. If `rejoin` is
    /// `None`, the node behaves like a new node.
    pub(super) fn handle_rejoin(&mut self, now: Instant, rejoin: Option<RejoinState>) {
        self.rejoin = rejoin;
        self.restart_search(now);
    }

    /// Resumes a finished search, because this node is not yet permitted to form a cluster.
    ///
    /// The seeds are asked again only in the next round. Asking immediately would produce the same
    /// replies and loop back here.
    pub(super) fn handle_wait(&mut self, now: Instant) {
        if let Stage::Idle = self.stage {
            self.stage = Stage::Asking {
                since: now,
                next: self.next_round_at(now),
                non_members: BTreeSet::new(),
            };
        }
    }

    /// Ends the search, because this node has become a member or has stopped joining.
    pub(super) fn handle_end(&mut self) {
        self.stage = Stage::Idle;
        self.steps.clear();
    }

    /// Runs the timers that are due at `now`.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        let next_round = self.next_round_at(now);
        match &mut self.stage {
            Stage::Idle => {}
            Stage::Asking { next, .. } => {
                if *next <= now {
                    *next = next_round;
                    self.start_round();
                }
                self.join_if_possible(now);
                self.form_if_alone(now);
            }
            Stage::Requested { member, cluster, since, next } => {
                if now.saturating_duration_since(*since) >= self.settings.retry_after {
                    // Discard old replies, so that only nodes that still answer count.
                    self.answers_mut().clear_answers();
                    self.restart_search(now);
                } else if *next <= now {
                    *next = next_round;
                    self.steps.push_back(JoinStep::SendJoin(member.clone(), *cluster));
                }
            }
        }
    }

    /// Returns the next action to perform, if any.
    pub(super) fn poll_step(&mut self) -> Option<JoinStep> {
        self.steps.pop_front()
    }

    /// Returns when to call `handle_timeout` next, or `None` if no search is running.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Idle => None,
            Stage::Asking { since, next, .. } => {
                self.forms_at(*since).into_iter().chain([*next]).min()
            }
            Stage::Requested { since, next, .. } => {
                Some((*next).min(*since + self.settings.retry_after))
            }
        }
    }

    /// Returns the member from which a `Welcome` is expected, and the member's cluster.
    pub(super) fn pending_join(&self) -> Option<(&UniqueAddress, ClusterId)> {
        match &self.stage {
            Stage::Requested { member, cluster, .. } => Some((member, *cluster)),
            Stage::Idle | Stage::Asking { .. } => None,
        }
    }

    /// Returns this node's former cluster, if the node is rejoining.
    pub(super) fn former_cluster(&self) -> Option<ClusterId> {
        self.rejoin.as_ref().map(RejoinState::cluster)
    }

    /// Returns the rejoin state, which remains available after the node has become a member again.
    pub(super) fn rejoin_state(&self) -> Option<&RejoinState> {
        self.rejoin.as_ref().or(self.suspended_rejoin.as_ref())
    }

    fn restart_search(&mut self, now: Instant) {
        self.stage = Stage::Asking {
            since: now,
            next: self.next_round_at(now),
            non_members: BTreeSet::new(),
        };
        self.start_round();
        self.form_if_alone(now);
    }

    fn start_round(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
        // Drop the steps left from the previous round, which would be duplicates.
        self.steps.clear();
        let targets = self.targets();
        // If there are too many addresses for one round, rotate through them in batches.
        let batches = targets.chunks(MAX_REQUESTS_PER_ROUND);
        let index = (self.attempts as usize - 1) % batches.len().max(1);
        let batch = batches.into_iter().nth(index).unwrap_or_default();
        self.steps.extend(batch.iter().cloned().map(JoinStep::SendInitJoin));
    }

    fn next_round_at(&self, now: Instant) -> Instant {
        now + self.settings.ask_interval
    }
}
