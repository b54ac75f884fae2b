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
//! A former member knows more than its seeds, and follows separate rules ([`RejoinState`]). With a
//! lease backend, these rules only save time: any seed or former member that finds no cluster asks
//! for the lease.
//!
//! A manual join command only adds addresses to contact ([`SeedList`]), and does not bypass the
//! requirement to reach the cluster's members. A command that lists this node first is a *formation
//! command*, which ends the wait: the node forms a cluster within `seed_timeout`, unless a member
//! offers admission or a seed listed in the command refuses the node. The command is consumed in
//! either case, so that a later partition cannot cause a second cluster to form.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use super::cluster_id::ClusterId;
use super::discovery_responses::{Answer, DiscoveryResponses};
use super::event::JoinRefusal;
use super::explain::{JoinProgress, describe_uncounted, list, seconds};
use super::rejoin_state::{FormationGroup, RejoinState};
use super::seed_list::SeedList;
use super::sets::set_of;
use super::settings::JoinSettings;
use super::summary::{ClusterSummary, MAX_CONTACTS};
use crate::address::{Address, UniqueAddress};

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

    /// Applies a join command that arrives during the search.
    ///
    /// A formation command overrides all waiting, because its issuer has decided that no other node
    /// needs to be awaited.
    pub(super) fn handle_join_command(&mut self, now: Instant, seeds: Vec<Address>) {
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
    pub(super) fn consume_formation_command(&mut self) {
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
    pub(super) fn poll_command_consumed(&mut self) -> bool {
        std::mem::take(&mut self.is_command_consumed)
    }

    /// Restarts the search, if one is running, because no reply could be received until now.
    pub(super) fn handle_open(&mut self, now: Instant) {
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.restart_search(now);
        }
    }

    /// Sets the initial seeds.
    pub(super) fn set_seeds(&mut self, seeds: Vec<Address>) {
        self.seed_list = SeedList { begun: seeds, told: Vec::new() };
        self.reload_seeds();
    }

    /// Adds the seeds of a join command, replacing the seeds of any earlier command.
    pub(super) fn add_seeds(&mut self, seeds: Vec<Address>) {
        self.command_only_seeds =
            seeds.iter().filter(|seed| !self.seed_list.begun.contains(seed)).cloned().collect();
        self.seed_list.told = seeds;
        self.reload_seeds();
    }

    fn reload_seeds(&mut self) {
        self.seeds = self.seed_list.all(&self.self_address);
        self.seed_names.clear();
        self.is_listed = self.seeds.contains(&self.self_address)
            || self.seed_list.is_formation_requested(&self.self_address);
    }

    /// Takes over the seeds of an earlier search. A formation command does not carry over.
    pub(super) fn inherit_seeds(&mut self, previous: Self) {
        (self.seeds, self.seed_names, self.is_listed) =
            (previous.seeds, previous.seed_names, previous.is_listed);
        (self.seed_list.begun, self.command_only_seeds) =
            (previous.seed_list.begun, previous.command_only_seeds);
        self.is_started_by_command = previous.is_started_by_command;
    }

    /// Starts looking for a member as a former member, using the existing seeds. If `rejoin` is
    /// `None`, the node behaves like a new node.
    pub(super) fn handle_rejoin(&mut self, now: Instant, rejoin: Option<RejoinState>) {
        self.rejoin = rejoin;
        self.restart_search(now);
    }

    /// Records a cluster summary received from a member or from a node that reaches a member, and
    /// contacts the newly listed members.
    pub(super) fn handle_summary(&mut self, now: Instant, from: &Address, summary: ClusterSummary) {
        let previous = self.targets();
        self.answers_mut().handle_summary_from(now, from, summary);
        if let Stage::Asking { .. } = self.stage {
            let new = self.targets().into_iter().filter(|address| !previous.contains(address));
            self.steps.extend(new.map(JoinStep::SendInitJoin));
        }
    }

    /// Returns the replies received during the search.
    fn answers(&self) -> &DiscoveryResponses {
        self.rejoin.as_ref().map_or(&self.answers, |rejoin| &rejoin.answers)
    }

    fn answers_mut(&mut self) -> &mut DiscoveryResponses {
        match &mut self.rejoin {
            Some(rejoin) => &mut rejoin.answers,
            None => &mut self.answers,
        }
    }

    /// Handles a reply stating that the sender was in `cluster`, is now in no cluster, and is
    /// trying to rejoin.
    pub(super) fn handle_rejoining_reply(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
    ) {
        if self.has_formation_command {
            return self.handle_nack(now, from);
        }
        // A cluster existed, and may still be running.
        self.cluster_seen_at = Some(now);
        self.is_blocked_by_rejoiner = true;
        self.record_reply(now, from, Answer::Rejoining(cluster));
    }

    /// Asks a member that has contacted this node for admission.
    pub(super) fn handle_contact(&mut self, address: &Address) {
        if let Stage::Asking { .. } = self.stage {
            self.steps.push_back(JoinStep::SendInitJoin(address.clone()));
            self.contacts.retain(|known| known != address);
            self.contacts.push_back(address.clone());
            if self.contacts.len() > MAX_CONTACTS {
                self.contacts.pop_front();
            }
        }
    }

    /// Replaces the seeds with their resolved addresses, and immediately contacts the new seeds.
    ///
    /// The seed timeout restarts, so that newly found seeds have time to answer before this node
    /// forms a cluster.
    pub(super) fn handle_resolved_seeds(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        seed_names: Vec<Address>,
    ) {
        self.seed_names = seed_names;
        if seeds == self.seeds {
            return;
        }
        if self.seeds.is_empty() && self.seed_list.begun.is_empty() {
            // These are the first seeds that the node learns of, so treat them as the configured
            // list.
            (self.is_listed, self.seed_list.begun) =
                (seeds.contains(&self.self_address), seeds.clone());
        }
        // The seed that failed authentication may have been removed from the list. If not, the
        // failure is reported again.
        self.has_auth_failure &= self.seeds.iter().all(|seed| seeds.contains(seed));
        let previous = std::mem::replace(&mut self.seeds, seeds);
        if let Stage::Asking { since, non_members, .. } = &mut self.stage {
            *since = now;
            non_members.retain(|seed| self.seeds.contains(seed));
            let new = self
                .seeds
                .iter()
                .filter(|seed| **seed != self.self_address && !previous.contains(seed));
            self.steps.extend(new.cloned().map(JoinStep::SendInitJoin));
            self.form_if_alone(now);
        }
    }

    /// Handles a member's offer of admission.
    pub(super) fn handle_ack(&mut self, now: Instant, from: &UniqueAddress, cluster: ClusterId) {
        if let Stage::Asking { .. } = self.stage {
            self.consume_formation_command();
            (self.cluster_seen_at, self.invited_at, self.is_refused_for_settings) =
                (Some(now), Some(now), false);
            if self.answers_mut().should_request_summary(cluster) {
                self.steps.push_back(JoinStep::SendInitJoin(from.address().clone()));
            } else {
                self.record_reply(now, from, Answer::Member(from.clone(), cluster));
            }
        }
    }

    /// Handles a member's refusal. A refusal shows that a cluster exists, and the cluster is asked
    /// again in each round.
    ///
    /// A member that knows this node only through the member's own seeds may belong to a
    /// permanently separate cluster, so its refusal does not block formation.
    pub(super) fn handle_refused(
        &mut self,
        now: Instant,
        by: &UniqueAddress,
        reason: &JoinRefusal,
    ) {
        if !self.is_contacting(by.address()) || !self.may_block_formation(by.address()) {
            return;
        }
        self.consume_formation_command();
        self.cluster_seen_at = Some(now);
        self.is_refused_for_settings |= matches!(reason, JoinRefusal::Settings { .. });
        self.record_reply(now, by, Answer::Refusing);
        if let Stage::Asking { non_members, .. } = &mut self.stage {
            non_members.remove(by.address());
        }
    }

    /// Records whether the settings of another joining node match this node's settings.
    pub(super) fn handle_settings(
        &mut self,
        node: &Address,
        is_compatible: bool,
        settings_diff: Option<String>,
    ) {
        if is_compatible {
            self.incompatible.remove(node);
        } else if self.is_contacting(node) && self.incompatible.len() < MAX_INCOMPATIBLE_NODES {
            self.incompatible.insert(node.clone());
        }
        if self.incompatible.first() == Some(node) {
            self.settings_diff = settings_diff.map(|diff| (node.clone(), diff));
        }
    }

    /// Returns whether another joining node has different settings from this node.
    pub(super) fn has_incompatible_peer(&self) -> bool {
        !self.incompatible.is_empty()
    }

    /// Records whether authentication fails with all running seeds. No seed can then answer,
    /// whether member or not, so silence proves nothing.
    ///
    /// The seed timeout restarts when the failure is resolved.
    pub(super) fn handle_auth_failure(&mut self, now: Instant, has_auth_failure: bool) {
        let had_auth_failure = std::mem::replace(&mut self.has_auth_failure, has_auth_failure);
        if let (Stage::Asking { since, .. }, true) =
            (&mut self.stage, had_auth_failure && !has_auth_failure)
        {
            *since = now;
        }
    }

    /// Returns whether an authentication failure prevents this node from forming a cluster.
    pub(super) fn is_blocked_by_auth_failure(&self) -> bool {
        self.has_auth_failure
            && (self.is_first_seed() || self.uses_members_file())
            && !self.has_formation_command
    }

    /// Handles a seed's reply that the seed is not a member.
    pub(super) fn handle_nack(&mut self, now: Instant, from: &UniqueAddress) {
        self.record_reply(now, from, Answer::Unjoined);
        match &mut self.stage {
            Stage::Idle => {}
            Stage::Asking { non_members, .. } => {
                if self.seeds.contains(from.address()) {
                    non_members.insert(from.address().clone());
                }
                self.form_if_alone(now);
            }
            Stage::Requested { member, .. } => {
                if member.address() == from.address() {
                    // A rejected `Join` does not reveal whether the sender counts toward forming a
                    // cluster.
                    self.answers_mut().clear_answers();
                    self.restart_search(now);
                }
            }
        }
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

    /// Returns the summary of a cluster that this node can reach but has not joined yet.
    pub(super) fn reachable_summary(&self, now: Instant) -> Option<&ClusterSummary> {
        self.answers().reachable_summary(now)
    }

    /// Returns whether the node `by`, which refused this node, is no longer in a cluster, and no
    /// other member still refuses this node.
    pub(super) fn is_refusal_resolved(&self, now: Instant, by: &Address) -> bool {
        let mut is_resolved = false;
        for (_, node, answer) in self.answers().unexpired(now) {
            match answer {
                Answer::Refusing => return false,
                Answer::Unjoined | Answer::Rejoining(_) => is_resolved |= node == by,
                Answer::Member(..) => {}
            }
        }
        is_resolved
    }

    /// Returns whether this node is a seed or a former member, and its search has found no sign of
    /// a running cluster. Other nodes would never look for a cluster at any other node.
    pub(super) fn finds_no_cluster(&self, now: Instant) -> bool {
        let Stage::Asking { since, .. } = self.stage else { return false };
        let window = self.settings.ask_interval * 3;
        let is_of_member = |(at, _, answer): (Instant, _, &Answer)| {
            matches!(answer, Answer::Member(..) | Answer::Refusing) && now < at + window
        };
        (self.rejoin.is_some() || self.seeds.contains(&self.self_address))
            && now >= since + self.settings.ask_interval
            && !self.has_auth_failure
            && !self.is_refused_for_settings
            && !self.answers().has_heard_of_cluster(now, window)
            && !self.answers().unexpired(now).any(is_of_member)
    }

    /// Returns whether `node` has recently sent a reply of any kind.
    pub(super) fn has_recent_reply(&self, now: Instant, node: &Address) -> bool {
        self.answers().has_answered(now, node)
    }

    /// Returns whether this node is rejoining and is contacting `node` without a recent reply.
    pub(super) fn is_awaiting_reply(&self, now: Instant, node: &Address) -> bool {
        let is_asking = self.rejoin.is_some() && matches!(self.stage, Stage::Asking { .. });
        is_asking && self.is_contacting(node) && !self.has_recent_reply(now, node)
    }

    /// Appends diagnostic messages about the non-members that do not count toward forming a cluster
    /// with this node.
    pub(super) fn describe_uncounted(&self, now: Instant, messages: &mut Vec<String>) {
        let (Some(rejoin), Stage::Asking { .. }) = (&self.rejoin, &self.stage) else {
            return;
        };
        let mut incompatible = Vec::new();
        let mut from_later_cluster = Vec::new();
        for (_, node, answer) in rejoin.answers.unexpired(now) {
            let is_excluded = rejoin.excludes(answer);
            let is_non_member = *answer == Answer::Unjoined && self.uses_members_file();
            if self.incompatible.contains(node) && (is_excluded || is_non_member) {
                incompatible.push(node);
            } else if is_excluded {
                from_later_cluster.push(node);
            }
        }
        if let (Some(node), true) = (self.incompatible.first(), incompatible.is_empty()) {
            messages
                .push(format!("{node} had different settings, so a strict majority is required"));
        }
        let settings_reason = match &self.settings_diff {
            Some((node, diff)) if incompatible.contains(&node) => {
                format!("different settings ({node} has {diff})")
            }
            _ => "different settings".to_owned(),
        };
        for (nodes, reason) in &[
            (incompatible, settings_reason.as_str()),
            (from_later_cluster, "previously in a cluster without this node"),
        ] {
            if !nodes.is_empty() {
                messages.push(describe_uncounted(nodes, reason));
            }
        }
    }

    /// Returns the nodes that count toward forming a cluster but have not reported being
    /// non-members. A seed that had left the former cluster counts only if all seeds must answer.
    pub(super) fn awaited_nodes(&self, now: Instant) -> Vec<Address> {
        let mut awaited = Vec::new();
        let Some(rejoin) = &self.rejoin else { return awaited };
        let non_members = set_of(rejoin.answers.unjoined(now));
        for node in self.targets() {
            let counts = rejoin.is_former(&node) || self.needs_all_seeds() && self.has_seed(&node);
            if counts && !non_members.contains(&node) && !self.seed_names.contains(&node) {
                awaited.push(node);
            }
        }
        awaited
    }

    fn needs_all_seeds(&self) -> bool {
        self.is_refused_for_settings && (self.uses_members_file() || self.is_first_seed())
    }

    /// Describes the seeds that this node must wait for before forming a cluster, after members
    /// refused the node because of its settings.
    pub(super) fn describe_awaited_seeds(&self, now: Instant) -> Option<String> {
        let mut silent = Vec::new();
        for seed in self.other_seeds() {
            if !self.has_recent_reply(now, seed)
                || self.is_first_seed() && self.incompatible.contains(seed)
            {
                silent.push(seed);
            }
        }
        let settings_clause =
            if self.is_first_seed() { " and have the same settings as this node" } else { "" };
        (self.needs_all_seeds() && !silent.is_empty()).then(|| {
            format!(
                "members with different settings refused this node, so regardless of how many \
                 nodes are present, all seeds must report that they are in no \
                 cluster{settings_clause} (waiting for: {})",
                list(&silent)
            )
        })
    }

    /// Describes a deadlock in which this first seed waits for another seed, which waits for its
    /// former cluster and does not count this node because their settings differ.
    pub(super) fn describe_incompatible_seed(&self, now: Instant) -> Option<String> {
        let Stage::Asking { non_members, .. } = &self.stage else { return None };
        for seed in self.other_seeds() {
            let is_waiting = self.has_recent_reply(now, seed) && !non_members.contains(seed);
            if self.is_first_seed() && is_waiting && self.incompatible.contains(seed) {
                let diff = match &self.settings_diff {
                    Some((node, diff)) if node == seed => format!(" (it has {diff})"),
                    _ => String::new(),
                };
                return Some(format!(
                    "{seed} is waiting for its former cluster and has different settings{diff}: \
                     no cluster is formed until the settings match"
                ));
            }
        }
        None
    }

    /// Describes why no cluster is formed although no member answers: a cluster was heard of
    /// recently, or seeds are waiting for their former cluster.
    pub(super) fn describe_formation_delay(&self, now: Instant) -> Option<String> {
        let mut rejoining = Vec::new();
        for (_, node, answer) in self.answers().unexpired(now) {
            match answer {
                Answer::Member(..) | Answer::Refusing => return None,
                Answer::Rejoining(_) => rejoining.push(node),
                Answer::Unjoined => {}
            }
        }
        if self.rejoin.is_some() {
            let remaining = seconds(self.answers().cluster_assumed_for(now)?);
            return Some(format!(
                "a recently seen cluster may still be running, so formation is delayed for \
                 {remaining}, or longer if that cluster is seen again"
            ));
        }
        (!rejoining.is_empty() && !self.has_formation_command).then(|| {
            format!(
                "cluster formation is left to former members that are also in no cluster ({}): \
                 run `explain` on those nodes to see what they are waiting for",
                list(&rejoining)
            )
        })
    }

    /// Returns the seeds other than this node.
    pub(super) fn other_seeds(&self) -> impl Iterator<Item = &Address> {
        self.seeds.iter().filter(|seed| **seed != self.self_address)
    }

    /// Returns whether `address` is a seed.
    pub(super) fn has_seed(&self, address: &Address) -> bool {
        self.seeds.contains(address)
    }

    /// Returns whether a seed was listed only by a join command, and may therefore be mistyped.
    pub(super) fn is_command_only_seed(&self, seed: &Address) -> bool {
        self.is_started_by_command || self.command_only_seeds.contains(seed)
    }

    /// Returns the progress of the search, or `None` if no search is running.
    pub(super) fn progress(&self, now: Instant) -> Option<JoinProgress> {
        let time_until = |deadline: Instant| deadline.saturating_duration_since(now);
        match &self.stage {
            Stage::Idle => None,
            Stage::Asking { .. } if self.rejoin.is_some() => {
                let rejoin = self.rejoin.as_ref()?;
                // Omit the seed names, because the nodes that they resolved to are listed already.
                let mut targets = self.targets();
                targets.retain(|address| !self.seed_names.contains(address));
                Some(JoinProgress::Returning {
                    asked: targets,
                    free: rejoin.answers.unjoined(now).cloned().collect(),
                    out_of_reach: rejoin.answers.blocking_contacts(now),
                })
            }
            Stage::Asking { .. } if !self.answers.blocking_contacts(now).is_empty() => {
                Some(JoinProgress::Barred { out_of_reach: self.answers.blocking_contacts(now) })
            }
            Stage::Asking { since, non_members, .. } => Some(JoinProgress::Asking {
                seeds: self.other_seeds().cloned().collect(),
                refused: self
                    .answers
                    .unjoined(now)
                    .filter(|seed| non_members.contains(seed))
                    .count(),
                attempt: self.attempts,
                // Show no countdown while members answer, because each reply restarts the timeout.
                forms_in: self
                    .forms_at(*since)
                    .filter(|_| !self.has_recent_member_reply(now))
                    .map(time_until),
            }),
            Stage::Requested { member, since, .. } => Some(JoinProgress::Requested {
                of: member.clone(),
                gives_up_in: time_until(*since + self.settings.retry_after),
            }),
        }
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

    /// Returns whether this node has sent a request to `address`, so that a reply is expected.
    pub(super) fn has_contacted(&self, address: &Address) -> bool {
        self.is_contacting(address) || self.contacts.contains(address)
    }

    /// Returns whether this node is waiting for its own former members or for a seed's former
    /// members.
    pub(super) fn waits_for_former_members(&self) -> bool {
        self.rejoin.is_some()
            || self.is_blocked_by_rejoiner && matches!(self.stage, Stage::Asking { .. })
    }

    /// Returns whether `seeds` equals the most recently given seed list, and the list is not a
    /// consumed formation command.
    pub(super) fn is_latest(&self, seeds: &[Address]) -> bool {
        let is_consumed = self.seed_list.is_formation_requested(&self.self_address)
            && !self.has_formation_command;
        self.seed_list.latest() == seeds && !is_consumed
    }

    /// Returns whether a cluster at `seed` prevents this node from forming a cluster. Under a
    /// formation command, only the seeds listed in the command do.
    fn may_block_formation(&self, seed: &Address) -> bool {
        !self.has_formation_command || self.seed_list.told.contains(seed)
    }

    /// Returns whether this node is currently asking `address` for admission.
    pub(super) fn is_contacting(&self, address: &Address) -> bool {
        !matches!(self.stage, Stage::Idle) && self.targets().contains(address)
    }

    /// Returns the addresses to contact: the seeds in order, followed by the other known nodes.
    fn targets(&self) -> Vec<Address> {
        let mut targets: Vec<_> = self.other_seeds().chain(&self.seed_names).cloned().collect();
        let seeds = set_of(targets.iter().cloned());
        let former = self.rejoin.iter().flat_map(RejoinState::former);
        let others =
            set_of(former.chain(self.answers().contacts()).chain(&self.members_before_move));
        targets.extend(others.into_iter().filter(|address| !seeds.contains(*address)).cloned());
        targets
    }

    fn record_reply(&mut self, now: Instant, from: &UniqueAddress, answer: Answer) {
        self.answers_mut().handle_answer(now, from.address(), answer);
        self.join_if_possible(now);
    }

    /// Joins a cluster, or proposes a replacement cluster as a former member, if the replies so far
    /// allow.
    fn join_if_possible(&mut self, now: Instant) {
        let Stage::Asking { .. } = self.stage else { return };
        let rejoin = self.rejoin.as_ref();
        if let Some((member, cluster)) = self.answers().join_target(now) {
            self.request_join(now, member, cluster);
        } else if let Some(rejoin) = rejoin {
            let mut group = rejoin.formation_group(now, &self.seeds).unwrap_or_default();
            group.excluded.retain(|node| !self.incompatible.contains(node));
            if self.uses_members_file() {
                self.incompatible.iter().for_each(|node| _ = group.nodes.remove(node));
            }
            // A members file may be outdated, so the file cannot override a refusal. A seed with
            // different settings does not count toward formation, but its reply still shows that
            // the seed is in no cluster.
            let is_incompatible =
                |seed| self.incompatible.contains(seed) && self.has_recent_reply(now, seed);
            let misses_seed =
                self.seeds.iter().any(|seed| !group.nodes.contains(seed) && !is_incompatible(seed));
            if self.uses_members_file()
                && (self.has_auth_failure || self.is_refused_for_settings && misses_seed)
            {
                group = FormationGroup::default();
            }
            self.steps.push_back(JoinStep::FormReplacement(group));
        }
    }

    fn request_join(&mut self, now: Instant, member: UniqueAddress, cluster: ClusterId) {
        self.steps.push_back(JoinStep::SendJoin(member.clone(), cluster));
        self.stage =
            Stage::Requested { member, cluster, since: now, next: self.next_round_at(now) };
    }

    fn form_if_alone(&mut self, now: Instant) {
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

    fn uses_members_file(&self) -> bool {
        matches!(&self.rejoin, Some(rejoin) if rejoin.is_remembered)
    }

    fn is_first_seed(&self) -> bool {
        self.has_formation_command
            || self.rejoin.is_none() && self.seeds.first() == Some(&self.self_address)
    }

    /// Returns the time at which silence is sufficient evidence that no cluster exists, or `None`
    /// if this node may not rely on silence.
    fn forms_at(&self, since: Instant) -> Option<Instant> {
        // An offer of admission restarts the timeout, so that no second cluster forms next to a
        // partially reachable cluster.
        let since = self.invited_at.map_or(since, |at| at.max(since));
        let silence_deadline = since + self.settings.seed_timeout;
        let cluster_expiry = self
            .cluster_seen_at
            .map(|at| at + self.settings.seed_timeout * CLUSTER_SEEN_TIMEOUT_FACTOR);
        let may_form = self.is_first_seed()
            && !self.is_refused_for_settings
            && !self.is_blocked_by_auth_failure();
        may_form.then(|| cluster_expiry.map_or(silence_deadline, |at| at.max(silence_deadline)))
    }

    /// Returns whether a member has answered within the last three rounds.
    fn has_recent_member_reply(&self, now: Instant) -> bool {
        let window = self.settings.ask_interval * 3;
        self.cluster_seen_at.is_some_and(|at| now.saturating_duration_since(at) < window)
    }

    fn next_round_at(&self, now: Instant) -> Instant {
        now + self.settings.ask_interval
    }
}

/// How long a member's reply prevents formation, as a multiple of `seed_timeout`. The result is 2
/// minutes by default.
const CLUSTER_SEEN_TIMEOUT_FACTOR: u32 = 24;
/// The maximum number of nodes contacted per round.
const MAX_REQUESTS_PER_ROUND: usize = 64;
/// The maximum number of nodes tracked as having different settings.
const MAX_INCOMPATIBLE_NODES: usize = 1_024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        Address, ClusterId, Instant, JoinRefusal, JoinSettings, JoinStep, Joiner, UniqueAddress,
    };
    use crate::membership::tests::unique;

    const SECOND: Duration = Duration::from_secs(1);
    const CLUSTER: ClusterId = ClusterId::new(7);

    fn address(n: u16) -> Address {
        unique(n).address().clone()
    }

    /// Starts a joiner for node `self_port` with these seeds.
    fn start(self_port: u16, seeds: &[u16]) -> (Joiner, Instant) {
        let now = Instant::now();
        let mut joiner = Joiner::new(address(self_port), JoinSettings::default());
        joiner.handle_start(now, seeds.iter().map(|n| address(*n)).collect());
        (joiner, now)
    }

    fn steps(joiner: &mut Joiner) -> Vec<JoinStep> {
        std::iter::from_fn(|| joiner.poll_step()).collect()
    }

    /// Advances time and returns the steps produced in the meantime.
    fn advance(joiner: &mut Joiner, from: Instant, until: Instant) -> Vec<JoinStep> {
        let mut all = steps(joiner);
        let mut now = from;
        while let Some(due) = joiner.poll_timeout().filter(|due| *due <= until) {
            assert!(due >= now, "the timeout is in the past");
            now = due;
            joiner.handle_timeout(now);
            all.extend(steps(joiner));
        }
        all
    }

    fn request(member: &UniqueAddress) -> JoinStep {
        JoinStep::SendJoin(member.clone(), CLUSTER)
    }

    #[test]
    fn only_seed_forms_cluster_immediately() {
        let (mut joiner, _) = start(1, &[1, 1]);
        assert_eq!(steps(&mut joiner), [JoinStep::Form]);
        assert_eq!(joiner.poll_timeout(), None);
    }

    #[test]
    fn progress_counts_seed_as_non_member_until_reply_expires() {
        let (mut joiner, now) = start(2, &[1, 2]);
        joiner.handle_nack(now, &unique(1));
        let progress = |seconds| joiner.progress(now + SECOND * seconds).unwrap().to_string();
        assert_eq!(
            [1, 20].map(|seconds| progress(seconds).contains("1 of them is not in a cluster")),
            [true, false]
        );
    }

    #[test]
    fn first_seed_forms_when_others_are_non_members_or_silent() {
        let (mut joiner, now) = start(1, &[1, 2, 3]);
        let expected = [JoinStep::SendInitJoin(address(2)), JoinStep::SendInitJoin(address(3))];
        assert_eq!(steps(&mut joiner), expected);
        joiner.handle_nack(now, &unique(2));
        joiner.handle_nack(now, &unique(9));
        assert_eq!(steps(&mut joiner), []);
        joiner.handle_nack(now, &unique(3));
        assert_eq!(steps(&mut joiner), [JoinStep::Form]);

        let (mut joiner, now) = start(1, &[1, 2, 3]);
        assert!(
            !advance(&mut joiner, now, now + SECOND * 5 - SECOND / 1_000).contains(&JoinStep::Form)
        );
        assert_eq!(advance(&mut joiner, now, now + SECOND * 5).last(), Some(&JoinStep::Form));
    }

    #[test]
    fn member_that_rejects_join_does_not_count_toward_formation() {
        let (mut joiner, now) = start(1, &[2, 3]);
        let former = [1, 2, 3].map(address).into();
        let rejoin = super::RejoinState::new(address(1), CLUSTER, former, SECOND * 4);
        joiner.handle_rejoin(now, Some(rejoin));
        // The first `Ack` without a cluster summary only causes the member to be asked again.
        for _ in 0..2 {
            joiner.handle_ack(now, &unique(3), CLUSTER);
        }
        assert_eq!(steps(&mut joiner).last(), Some(&request(&unique(3))));
        let later = now + SECOND * 9;
        joiner.handle_nack(later, &unique(3));
        joiner.handle_rejoining_reply(later, &unique(2), CLUSTER);
        let group = super::FormationGroup {
            excluded: [].into(),
            nodes: [1, 2].map(address).into(),
            rank: 0,
            grace_period: SECOND * 4,
        };
        assert_eq!(steps(&mut joiner).last(), Some(&JoinStep::FormReplacement(group)));
    }

    #[test]
    fn node_without_formation_permit_retries_next_round() {
        let (mut joiner, now) = start(1, &[1, 2]);
        for round in 0..3 {
            let now = now + SECOND * round;
            assert_eq!(advance(&mut joiner, now, now), [JoinStep::SendInitJoin(address(2))]);
            joiner.handle_nack(now, &unique(2));
            assert_eq!(steps(&mut joiner), [JoinStep::Form]);
            joiner.handle_wait(now);
            assert_eq!(advance(&mut joiner, now, now + SECOND - SECOND / 1_000), []);
        }
    }

    #[test]
    fn refusal_blocks_first_seed_only_if_sent_by_seed() {
        let (mut joiner, now) = start(1, &[1, 2]);
        joiner.handle_contact(&address(9));
        joiner.handle_refused(now, &unique(9), &JoinRefusal::Full);
        let steps = advance(&mut joiner, now, now + SECOND * 5);
        assert_eq!(steps.last(), Some(&JoinStep::Form));

        let (mut joiner, now) = start(1, &[1, 2]);
        joiner.handle_refused(now, &unique(2), &JoinRefusal::Full);
        assert!(!advance(&mut joiner, now, now + SECOND * 100).contains(&JoinStep::Form));
        joiner.handle_nack(now + SECOND * 100, &unique(2));
        assert_eq!(advance(&mut joiner, now, now).last(), Some(&JoinStep::Form));
    }

    #[test]
    fn node_resolved_from_seed_name_forms_after_seed_timeout() {
        let (mut joiner, now) = start(1, &[9]);
        joiner.handle_resolved_seeds(now, vec![address(1)], vec![address(9)]);
        assert!(!advance(&mut joiner, now, now + SECOND * 4).contains(&JoinStep::Form));
        // The name later resolves to another address, which gets time to answer before formation.
        let late = now + SECOND * 4;
        joiner.handle_resolved_seeds(late, vec![address(1), address(2)], vec![address(9)]);
        assert_eq!(steps(&mut joiner), [JoinStep::SendInitJoin(address(2))]);
        joiner.handle_nack(late, &unique(2));
        let steps = advance(&mut joiner, late, late + SECOND * 5 - SECOND / 1_000);
        assert!(!steps.contains(&JoinStep::Form), "{steps:?}");
        assert_eq!(advance(&mut joiner, late, late + SECOND * 5).last(), Some(&JoinStep::Form));
    }

    #[test]
    fn seed_names_are_retried_but_do_not_block_formation() {
        let (mut joiner, now) = start(1, &[1, 9]);
        joiner.handle_resolved_seeds(now, vec![address(1), address(2)], vec![address(9)]);
        let sent = advance(&mut joiner, now, now + SECOND);
        assert_eq!(
            sent.iter().filter(|step| **step == JoinStep::SendInitJoin(address(9))).count(),
            2
        );
        joiner.handle_nack(now, &unique(2));
        assert_eq!(steps(&mut joiner), [JoinStep::Form], "the node is listed by its own address");
    }

    #[test]
    fn only_first_seed_forms_cluster() {
        let (mut joiner, now) = start(2, &[1, 2, 3]);
        joiner.handle_nack(now, &unique(1));
        joiner.handle_nack(now, &unique(3));
        let steps = advance(&mut joiner, now, now + SECOND * 100);
        assert!(steps.len() >= 200 && !steps.contains(&JoinStep::Form));
    }

    #[test]
    fn first_ack_wins_until_join_times_out() {
        let (mut joiner, now) = start(3, &[1, 2]);
        joiner.handle_ack(now, &unique(2), CLUSTER);
        assert_eq!(joiner.pending_join(), None, "the cluster summary may have been lost");
        joiner.handle_ack(now, &unique(2), CLUSTER);
        joiner.handle_ack(now, &unique(1), CLUSTER);
        assert_eq!(joiner.pending_join(), Some((&unique(2), CLUSTER)));
        let requests = advance(&mut joiner, now, now + SECOND * 10);
        assert_eq!(requests.iter().filter(|step| **step == request(&unique(2))).count(), 10);
        assert_eq!(joiner.pending_join(), None);
        joiner.handle_ack(now + SECOND * 10, &unique(1), CLUSTER);
        assert_eq!(joiner.pending_join(), Some((&unique(1), CLUSTER)));
        joiner.handle_nack(now + SECOND * 10, &unique(1));
        assert_eq!(joiner.pending_join(), None);
    }

    #[test]
    fn first_seed_does_not_form_on_silence_after_seeing_cluster() {
        let (mut joiner, now) = start(1, &[1, 2]);
        joiner.handle_ack(now, &unique(2), CLUSTER);
        joiner.handle_ack(now, &unique(2), CLUSTER);
        assert!(!advance(&mut joiner, now, now + SECOND * 100).contains(&JoinStep::Form));
        joiner.handle_nack(now + SECOND * 100, &unique(2));
        joiner.handle_nack(now + SECOND * 100, &unique(2));
        assert_eq!(steps(&mut joiner).last(), Some(&JoinStep::Form));
    }
}
