//! Seed join process: [`Joiner`] finds a member that admits this node, or determines that this node
//! must form the cluster.
//!
//! The joiner is a separate state machine without I/O or a clock, and knows only seeds and their
//! replies. The membership machine checks settings, sends the requested PDUs and processes the
//! `Welcome`.
//!
//! ```text
//!            ┌────── of another, or too late ──────┐
//!            ▼                                     │
//!  Idle ─▶ Asking ──── the first Ack ────────▶ Requested ──── Welcome ─▶ Idle
//!            │    ▲                                │ │
//!            │    └── Nack, or retry_after is over ┘ └─ Join each ask_interval
//!            │
//!            └─ the first seed only, and all others say Nack,
//!               or seed_timeout is over and no Ack ever came ─▶ Form
//! ```
//!
//! Only the first seed in the list may form a cluster, so all nodes must list the same seed first.
//! Once the first seed has heard of a cluster, a short silence does not prove that the cluster is
//! gone. The seed then forms a cluster only if every other seed reports that it is not a member, or
//! after 24 times `seed_timeout`. If a cluster refused the seed because of its settings, the two
//! clusters could never merge. No silence is long enough in this case, and the other seeds must
//! also have matching settings.
//!
//! A former member knows more than its seeds, and follows separate rules ([`Returning`]).
//!
//! A manual join command only adds addresses to contact ([`SeedList`]), and does not bypass the
//! requirement to reach the cluster's members. A command that lists this node first is a *formation
//! command*, which ends the wait: the node forms a cluster within `seed_timeout`, unless a member
//! offers admission or a seed listed in the command refuses the node. The command is consumed in
//! either case, so that a later partition cannot cause a second cluster to form.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use super::card::{Card, MOST_CONTACTS};
use super::cluster_id::ClusterId;
use super::discovery_responses::{Answer, Answers};
use super::event::JoinRefusal;
use super::explain::{JoinProgress, list, not_counted, seconds};
use super::rejoin_state::{Company, Returning};
use super::seed_list::SeedList;
use super::sets::set_of;
use super::settings::JoinSettings;
use crate::address::{Address, UniqueAddress};

/// An action for the membership machine to perform on behalf of the joiner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum JoinStep {
    /// Send an `InitJoin` to this seed.
    Ask(Address),
    /// Send a `Join` for this cluster to this member.
    Request(UniqueAddress, ClusterId),
    /// Form a cluster.
    Form,
    /// Form a replacement cluster if these nodes are sufficient. Otherwise, reset the time since
    /// which the group has been sufficient.
    FormAgain(Company),
}

/// The state machine that finds a cluster member through the seeds.
#[derive(Debug)]
pub(super) struct Joiner {
    own: Address,
    settings: JoinSettings,
    /// The seeds as configured or given by a command.
    list: SeedList,
    /// The seeds listed only by the latest join command, which may predate the current search.
    only_told: Vec<Address>,
    /// Whether this node had no seeds before its first join command.
    pub(super) is_begun_by_order: bool,
    /// The seeds in order and without duplicates, including this node's address if this node is a
    /// seed.
    seeds: Vec<Address>,
    /// Seed names that may resolve to a different node each time. The names are contacted, but do
    /// not affect cluster formation.
    names: Vec<Address>,
    /// The members of this node's cluster from before this node's port changed. They are contacted
    /// but never awaited, because they may have moved as well.
    left_there: Vec<Address>,
    /// Whether the seed list contains this node's exact address, so that no seed resolution is
    /// needed.
    is_listed: bool,
    stage: Stage,
    /// The rejoin state, if this node is a former member.
    returning: Option<Returning>,
    /// The rejoin state, while suspended by a formation command.
    left_behind: Option<Returning>,
    /// The replies received while there is no rejoin state.
    answers: Answers,
    /// The members that contacted this node. Each is asked once for admission.
    contacts: VecDeque<Address>,
    /// Whether a formation command is in effect. Nodes that are waiting for their former members
    /// then count as plain non-members.
    pub(super) goes_ahead: bool,
    /// Whether this node has ever received a formation command.
    pub(super) was_told_to_form: bool,
    /// Whether a formation command has been consumed, and the membership machine has yet to be
    /// told.
    has_spent_order: bool,
    /// Whether a node that is waiting for its former members keeps this node waiting.
    is_held_up: bool,
    /// When a member last answered.
    heard: Option<Instant>,
    /// When a member last offered admission.
    invited: Option<Instant>,
    /// Whether a cluster refused this node because of its settings, and is not known to have ended.
    is_unlike: bool,
    /// Whether authentication fails between this node and the running seeds.
    is_unproven: bool,
    /// The contacted non-members whose settings differ from this node's.
    unlike: BTreeSet<Address>,
    /// One of the nodes in `unlike`, with a description of its differing values.
    contrast: Option<(Address, String)>,
    attempts: u32,
    steps: VecDeque<JoinStep>,
}

#[derive(Debug)]
enum Stage {
    Idle,
    Asking { since: Instant, next: Instant, free: BTreeSet<Address> },
    Requested { of: UniqueAddress, cluster: ClusterId, since: Instant, next: Instant },
}

impl Joiner {
    /// Creates an idle joiner.
    pub(super) fn new(own: Address, settings: JoinSettings) -> Self {
        // Replies must outlast the wait for a `Welcome`, during which no seed is asked.
        let patience = settings.retry_after + settings.ask_interval;
        let answers = Answers::new(own.clone(), patience);
        Self {
            own,
            settings,
            list: SeedList::default(),
            only_told: Vec::new(),
            is_begun_by_order: false,
            seeds: Vec::new(),
            names: Vec::new(),
            left_there: Vec::new(),
            is_listed: false,
            stage: Stage::Idle,
            returning: None,
            left_behind: None,
            answers,
            contacts: VecDeque::new(),
            goes_ahead: false,
            was_told_to_form: false,
            has_spent_order: false,
            is_held_up: false,
            heard: None,
            invited: None,
            is_unlike: false,
            is_unproven: false,
            unlike: BTreeSet::new(),
            contrast: None,
            attempts: 0,
            steps: VecDeque::new(),
        }
    }

    /// Starts looking for a member through these seeds.
    pub(super) fn handle_begin(&mut self, now: Instant, seeds: Vec<Address>) {
        self.set_seeds(seeds);
        self.ask(now);
    }

    /// Starts looking for a member through these seeds, and through the members from before this
    /// node's port changed.
    pub(super) fn handle_moved(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        left_there: Vec<Address>,
    ) {
        self.left_there = left_there;
        self.handle_begin(now, seeds);
    }

    /// Applies a join command that arrives during the search.
    ///
    /// A formation command overrides all waiting, because its issuer has decided that no other node
    /// needs to be awaited.
    pub(super) fn handle_order(&mut self, now: Instant, seeds: Vec<Address>) {
        self.add_seeds(seeds);
        if self.list.is_told_to_form(&self.own) {
            (self.goes_ahead, self.was_told_to_form) = (true, true);
            (self.heard, self.invited) = (None, None);
            self.left_behind = self.returning.take().or(self.left_behind.take());
            (self.is_held_up, self.is_unlike) = (false, false);
        } else {
            self.spend_order();
        }
        // Do not abandon a pending `Join`, because the member may already have added this node.
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.ask(now);
        }
    }

    /// Consumes the formation command, if any, and resumes waiting for the former members.
    pub(super) fn spend_order(&mut self) {
        if !std::mem::take(&mut self.goes_ahead) {
            return;
        }
        self.has_spent_order = true;
        self.returning = self.left_behind.take();
        if let Some(returning) = &mut self.returning {
            returning.answers.take_over(&mut self.answers);
        }
    }

    /// Returns `true` once after a formation command has been consumed.
    pub(super) fn poll_spent_order(&mut self) -> bool {
        std::mem::take(&mut self.has_spent_order)
    }

    /// Restarts the search, if one is running, because no reply could be received until now.
    pub(super) fn handle_open(&mut self, now: Instant) {
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.ask(now);
        }
    }

    /// Sets the initial seeds.
    pub(super) fn set_seeds(&mut self, seeds: Vec<Address>) {
        self.list = SeedList { begun: seeds, told: Vec::new() };
        self.read_list();
    }

    /// Adds the seeds of a join command, replacing the seeds of any earlier command.
    pub(super) fn add_seeds(&mut self, seeds: Vec<Address>) {
        self.only_told = seeds.iter().filter(|it| !self.list.begun.contains(it)).cloned().collect();
        self.list.told = seeds;
        self.read_list();
    }

    fn read_list(&mut self) {
        self.seeds = self.list.all(&self.own);
        self.names.clear();
        self.is_listed = self.seeds.contains(&self.own) || self.list.is_told_to_form(&self.own);
    }

    /// Takes over the seeds of an earlier search. A formation command does not carry over.
    pub(super) fn keep_seeds(&mut self, before: Self) {
        (self.seeds, self.names, self.is_listed) = (before.seeds, before.names, before.is_listed);
        (self.list.begun, self.only_told) = (before.list.begun, before.only_told);
        self.is_begun_by_order = before.is_begun_by_order;
    }

    /// Starts looking for a member as a former member, using the existing seeds. If `returning` is
    /// `None`, the node behaves like a new node.
    pub(super) fn handle_return(&mut self, now: Instant, returning: Option<Returning>) {
        self.returning = returning;
        self.ask(now);
    }

    /// Records a cluster summary received from a member or from a node that reaches a member, and
    /// contacts the newly listed members.
    pub(super) fn handle_card(&mut self, now: Instant, from: &Address, card: Card) {
        let before = self.asked();
        self.answers_mut().handle_card_from(now, from, card);
        if let Stage::Asking { .. } = self.stage {
            let new = self.asked().into_iter().filter(|it| !before.contains(it));
            self.steps.extend(new.map(JoinStep::Ask));
        }
    }

    /// Returns the replies received during the search.
    fn answers(&self) -> &Answers {
        self.returning.as_ref().map_or(&self.answers, |returning| &returning.answers)
    }

    fn answers_mut(&mut self) -> &mut Answers {
        match &mut self.returning {
            Some(returning) => &mut returning.answers,
            None => &mut self.answers,
        }
    }

    /// Handles a reply stating that the sender was in `cluster`, is now in no cluster, and is
    /// trying to rejoin.
    pub(super) fn handle_returning(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
    ) {
        if self.goes_ahead {
            return self.handle_nack(now, from);
        }
        // A cluster existed, and may still be running.
        self.heard = Some(now);
        self.is_held_up = true;
        self.take_answer(now, from, Answer::Returning(cluster));
    }

    /// Asks a member that has contacted this node for admission.
    pub(super) fn handle_contact(&mut self, address: &Address) {
        if let Stage::Asking { .. } = self.stage {
            self.steps.push_back(JoinStep::Ask(address.clone()));
            self.contacts.retain(|known| known != address);
            self.contacts.push_back(address.clone());
            if self.contacts.len() > MOST_CONTACTS {
                self.contacts.pop_front();
            }
        }
    }

    /// Replaces the seeds with their resolved addresses, and immediately contacts the new seeds.
    ///
    /// The seed timeout restarts, so that newly found seeds have time to answer before this node
    /// forms a cluster.
    pub(super) fn handle_found(&mut self, now: Instant, seeds: Vec<Address>, names: Vec<Address>) {
        self.names = names;
        if seeds == self.seeds {
            return;
        }
        if self.seeds.is_empty() && self.list.begun.is_empty() {
            // These are the first seeds that the node learns of, so treat them as the configured
            // list.
            (self.is_listed, self.list.begun) = (seeds.contains(&self.own), seeds.clone());
        }
        // The seed that failed authentication may have been removed from the list. If not, the
        // failure is reported again.
        self.is_unproven &= self.seeds.iter().all(|seed| seeds.contains(seed));
        let before = std::mem::replace(&mut self.seeds, seeds);
        if let Stage::Asking { since, free, .. } = &mut self.stage {
            *since = now;
            free.retain(|seed| self.seeds.contains(seed));
            let new = self.seeds.iter().filter(|seed| **seed != self.own && !before.contains(seed));
            self.steps.extend(new.cloned().map(JoinStep::Ask));
            self.form_if_alone(now);
        }
    }

    /// Handles a member's offer of admission.
    pub(super) fn handle_ack(&mut self, now: Instant, from: &UniqueAddress, cluster: ClusterId) {
        if let Stage::Asking { .. } = self.stage {
            self.spend_order();
            (self.heard, self.invited, self.is_unlike) = (Some(now), Some(now), false);
            if self.answers_mut().misses_card(cluster) {
                self.steps.push_back(JoinStep::Ask(from.address().clone()));
            } else {
                self.take_answer(now, from, Answer::Member(from.clone(), cluster));
            }
        }
    }

    /// Handles a member's refusal. A refusal shows that a cluster exists, and the cluster is asked
    /// again in each round.
    ///
    /// A member that knows this node only through the member's own seeds may belong to a
    /// permanently separate cluster, so its refusal does not block formation.
    pub(super) fn handle_refused(&mut self, now: Instant, by: &UniqueAddress, why: &JoinRefusal) {
        if !self.asks(by.address()) || !self.may_hold_up(by.address()) {
            return;
        }
        self.spend_order();
        self.heard = Some(now);
        self.is_unlike |= matches!(why, JoinRefusal::Settings { .. });
        self.take_answer(now, by, Answer::Refusing);
        if let Stage::Asking { free, .. } = &mut self.stage {
            free.remove(by.address());
        }
    }

    /// Records whether the settings of another joining node match this node's settings.
    pub(super) fn handle_settings(&mut self, of: &Address, fit: bool, contrast: Option<String>) {
        if fit {
            self.unlike.remove(of);
        } else if self.asks(of) && self.unlike.len() < MOST_UNLIKE {
            self.unlike.insert(of.clone());
        }
        if self.unlike.first() == Some(of) {
            self.contrast = contrast.map(|it| (of.clone(), it));
        }
    }

    /// Returns whether another joining node has different settings from this node.
    pub(super) fn has_met_unlike(&self) -> bool {
        !self.unlike.is_empty()
    }

    /// Records whether authentication fails with all running seeds. No seed can then answer,
    /// whether member or not, so silence proves nothing.
    ///
    /// The seed timeout restarts when the failure is resolved.
    pub(super) fn handle_unproven(&mut self, now: Instant, is_unproven: bool) {
        let was_unproven = std::mem::replace(&mut self.is_unproven, is_unproven);
        if let (Stage::Asking { since, .. }, true) = (&mut self.stage, was_unproven && !is_unproven)
        {
            *since = now;
        }
    }

    /// Returns whether an authentication failure prevents this node from forming a cluster.
    pub(super) fn waits_for_proof(&self) -> bool {
        self.is_unproven && (self.is_first() || self.goes_by_file()) && !self.goes_ahead
    }

    /// Handles a seed's reply that the seed is not a member.
    pub(super) fn handle_nack(&mut self, now: Instant, from: &UniqueAddress) {
        self.take_answer(now, from, Answer::Free);
        match &mut self.stage {
            Stage::Idle => {}
            Stage::Asking { free, .. } => {
                if self.seeds.contains(from.address()) {
                    free.insert(from.address().clone());
                }
                self.form_if_alone(now);
            }
            Stage::Requested { of, .. } => {
                if of.address() == from.address() {
                    // A rejected `Join` does not reveal whether the sender counts toward forming a
                    // cluster.
                    self.answers_mut().forget_answers();
                    self.ask(now);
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
            self.stage = Stage::Asking { since: now, next: self.next(now), free: BTreeSet::new() };
        }
    }

    /// Ends the search, because this node has become a member or has stopped joining.
    pub(super) fn handle_end(&mut self) {
        self.stage = Stage::Idle;
        self.steps.clear();
    }

    /// Runs the timers that are due at `now`.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        let next_round = self.next(now);
        match &mut self.stage {
            Stage::Idle => {}
            Stage::Asking { next, .. } => {
                if *next <= now {
                    *next = next_round;
                    self.ask_all();
                }
                self.join_if_possible(now);
                self.form_if_alone(now);
            }
            Stage::Requested { of, cluster, since, next } => {
                if now.saturating_duration_since(*since) >= self.settings.retry_after {
                    // Discard old replies, so that only nodes that still answer count.
                    self.answers_mut().forget_answers();
                    self.ask(now);
                } else if *next <= now {
                    *next = next_round;
                    self.steps.push_back(JoinStep::Request(of.clone(), *cluster));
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
    pub(super) fn awaited(&self) -> Option<(&UniqueAddress, ClusterId)> {
        match &self.stage {
            Stage::Requested { of, cluster, .. } => Some((of, *cluster)),
            Stage::Idle | Stage::Asking { .. } => None,
        }
    }

    /// Returns this node's former cluster, if the node is rejoining.
    pub(super) fn former_cluster(&self) -> Option<ClusterId> {
        self.returning.as_ref().map(Returning::cluster)
    }

    /// Returns the rejoin state, which remains available after the node has become a member again.
    pub(super) fn before(&self) -> Option<&Returning> {
        self.returning.as_ref().or(self.left_behind.as_ref())
    }

    /// Returns the summary of a cluster that this node can reach but has not joined yet.
    pub(super) fn card_within_reach(&self, now: Instant) -> Option<&Card> {
        self.answers().card_within_reach(now)
    }

    /// Returns whether the node `by`, which refused this node, is no longer in a cluster, and no
    /// other member still refuses this node.
    pub(super) fn is_refusal_over(&self, now: Instant, by: &Address) -> bool {
        let mut is_over = false;
        for (_, node, answer) in self.answers().fresh(now) {
            match answer {
                Answer::Refusing => return false,
                Answer::Free | Answer::Returning(_) => is_over |= node == by,
                Answer::Member(..) => {}
            }
        }
        is_over
    }

    /// Returns whether `node` has recently sent a reply of any kind.
    pub(super) fn has_heard(&self, now: Instant, node: &Address) -> bool {
        self.answers().has_answered(now, node)
    }

    /// Returns whether this node is rejoining and is contacting `node` without a recent reply.
    pub(super) fn misses_answer(&self, now: Instant, node: &Address) -> bool {
        let is_asking = self.returning.is_some() && matches!(self.stage, Stage::Asking { .. });
        is_asking && self.asks(node) && !self.has_heard(now, node)
    }

    /// Appends diagnostic messages about the non-members that do not count toward forming a cluster
    /// with this node.
    pub(super) fn add_uncounted(&self, now: Instant, remarks: &mut Vec<String>) {
        let (Some(returning), Stage::Asking { .. }) = (&self.returning, &self.stage) else {
            return;
        };
        let (mut unlike, mut later) = (Vec::new(), Vec::new());
        for (_, node, answer) in returning.answers.fresh(now) {
            let is_left_out = returning.is_left_out_by(answer);
            let is_free = *answer == Answer::Free && self.goes_by_file();
            if self.unlike.contains(node) && (is_left_out || is_free) {
                unlike.push(node);
            } else if is_left_out {
                later.push(node);
            }
        }
        if let (Some(node), true) = (self.unlike.first(), unlike.is_empty()) {
            remarks.push(format!("{node} had other settings, so more than half are needed"));
        }
        let other = match &self.contrast {
            Some((node, has)) if unlike.contains(&node) => {
                format!("other settings ({node} has {has})")
            }
            _ => "other settings".to_owned(),
        };
        for (nodes, why) in
            &[(unlike, other.as_str()), (later, "last in a cluster without this node")]
        {
            if !nodes.is_empty() {
                remarks.push(not_counted(nodes, why));
            }
        }
    }

    /// Returns the nodes that count toward forming a cluster but have not reported being
    /// non-members. A seed that had left the former cluster counts only if all seeds must answer.
    pub(super) fn wanted(&self, now: Instant) -> Vec<Address> {
        let mut wanted = Vec::new();
        let Some(returning) = &self.returning else { return wanted };
        let free = set_of(returning.answers.free(now));
        for node in self.asked() {
            let counts =
                returning.is_former(&node) || self.needs_all_seeds() && self.has_seed(&node);
            if counts && !free.contains(&node) && !self.names.contains(&node) {
                wanted.push(node);
            }
        }
        wanted
    }

    fn needs_all_seeds(&self) -> bool {
        self.is_unlike && (self.goes_by_file() || self.is_first())
    }

    /// Describes the seeds that this node must wait for before forming a cluster, after members
    /// refused the node because of its settings.
    pub(super) fn awaited_seeds(&self, now: Instant) -> Option<String> {
        let mut silent = Vec::new();
        for seed in self.other_seeds() {
            if !self.has_heard(now, seed) || self.is_first() && self.unlike.contains(seed) {
                silent.push(seed);
            }
        }
        let alike = if self.is_first() { ", and have its settings" } else { "" };
        (self.needs_all_seeds() && !silent.is_empty()).then(|| {
            format!(
                "members with other settings have refused it, so however many are there, all seeds \
                 have to say that they are in no cluster{alike} (not yet: {})",
                list(&silent)
            )
        })
    }

    /// Describes a deadlock in which this first seed waits for another seed, which waits for its
    /// former cluster and does not count this node because their settings differ.
    pub(super) fn unlike_seeds(&self, now: Instant) -> Option<String> {
        let Stage::Asking { free, .. } = &self.stage else { return None };
        for seed in self.other_seeds() {
            let waits = self.has_heard(now, seed) && !free.contains(seed);
            if self.is_first() && waits && self.unlike.contains(seed) {
                let has = match &self.contrast {
                    Some((node, has)) if node == seed => format!(" (it has {has})"),
                    _ => String::new(),
                };
                return Some(format!(
                    "{seed} waits for the cluster that it was in, and has other settings{has}: no \
                     cluster is formed until the two have the same"
                ));
            }
        }
        None
    }

    /// Describes why no cluster is formed although no member answers: a cluster was heard of
    /// recently, or seeds are waiting for their former cluster.
    pub(super) fn held_up_by(&self, now: Instant) -> Option<String> {
        let mut returning = Vec::new();
        for (_, node, answer) in self.answers().fresh(now) {
            match answer {
                Answer::Member(..) | Answer::Refusing => return None,
                Answer::Returning(_) => returning.push(node),
                Answer::Free => {}
            }
        }
        if self.returning.is_some() {
            let left = seconds(self.answers().cluster_holds_for(now)?);
            return Some(format!(
                "it has lately heard of a cluster that may still be there, so it forms none for {left}, \
                 or longer if it hears of that again"
            ));
        }
        (!returning.is_empty() && !self.goes_ahead).then(|| {
            format!(
                "it leaves the forming of a cluster to who is in none either, but was in one before \
                 ({}): `explain` there says what that waits for",
                list(&returning)
            )
        })
    }

    /// Returns the seeds other than this node.
    pub(super) fn other_seeds(&self) -> impl Iterator<Item = &Address> {
        self.seeds.iter().filter(|seed| **seed != self.own)
    }

    /// Returns whether `address` is a seed.
    pub(super) fn has_seed(&self, address: &Address) -> bool {
        self.seeds.contains(address)
    }

    /// Returns whether a seed was listed only by a join command, and may therefore be mistyped.
    pub(super) fn is_only_told(&self, seed: &Address) -> bool {
        self.is_begun_by_order || self.only_told.contains(seed)
    }

    /// Returns the progress of the search, or `None` if no search is running.
    pub(super) fn progress(&self, now: Instant) -> Option<JoinProgress> {
        let left = |at: Instant| at.saturating_duration_since(now);
        match &self.stage {
            Stage::Idle => None,
            Stage::Asking { .. } if self.returning.is_some() => {
                let returning = self.returning.as_ref()?;
                // Omit the seed names, because the nodes that they resolved to are listed already.
                let mut asked = self.asked();
                asked.retain(|it| !self.names.contains(it));
                Some(JoinProgress::Returning {
                    asked,
                    free: returning.answers.free(now).cloned().collect(),
                    out_of_reach: returning.answers.barred_by(now),
                })
            }
            Stage::Asking { .. } if !self.answers.barred_by(now).is_empty() => {
                Some(JoinProgress::Barred { out_of_reach: self.answers.barred_by(now) })
            }
            Stage::Asking { since, free, .. } => Some(JoinProgress::Asking {
                seeds: self.other_seeds().cloned().collect(),
                refused: self.answers.free(now).filter(|seed| free.contains(seed)).count(),
                attempt: self.attempts,
                // Show no countdown while members answer, because each reply restarts the timeout.
                forms_in: self.forms_at(*since).filter(|_| !self.hears_members(now)).map(left),
            }),
            Stage::Requested { of, since, .. } => Some(JoinProgress::Requested {
                of: of.clone(),
                gives_up_in: left(*since + self.settings.retry_after),
            }),
        }
    }

    fn ask(&mut self, now: Instant) {
        self.stage = Stage::Asking { since: now, next: self.next(now), free: BTreeSet::new() };
        self.ask_all();
        self.form_if_alone(now);
    }

    fn ask_all(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
        // Drop the steps left from the previous round, which would be duplicates.
        self.steps.clear();
        let asked = self.asked();
        // If there are too many addresses for one round, rotate through them in batches.
        let groups = asked.chunks(MOST_ASKED);
        let turn = (self.attempts as usize - 1) % groups.len().max(1);
        let group = groups.into_iter().nth(turn).unwrap_or_default();
        self.steps.extend(group.iter().cloned().map(JoinStep::Ask));
    }

    /// Returns whether this node has sent a request to `address`, so that a reply is expected.
    pub(super) fn has_asked(&self, address: &Address) -> bool {
        self.asks(address) || self.contacts.contains(address)
    }

    /// Returns whether this node is waiting for its own former members or for a seed's former
    /// members.
    pub(super) fn waits_for_former_members(&self) -> bool {
        self.returning.is_some() || self.is_held_up && matches!(self.stage, Stage::Asking { .. })
    }

    /// Returns whether `seeds` equals the most recently given seed list, and the list is not a
    /// consumed formation command.
    pub(super) fn is_latest(&self, seeds: &[Address]) -> bool {
        let is_spent = self.list.is_told_to_form(&self.own) && !self.goes_ahead;
        self.list.latest() == seeds && !is_spent
    }

    /// Returns whether a cluster at `seed` prevents this node from forming a cluster. Under a
    /// formation command, only the seeds listed in the command do.
    fn may_hold_up(&self, seed: &Address) -> bool {
        !self.goes_ahead || self.list.told.contains(seed)
    }

    /// Returns whether this node is currently asking `address` for admission.
    pub(super) fn asks(&self, address: &Address) -> bool {
        !matches!(self.stage, Stage::Idle) && self.asked().contains(address)
    }

    /// Returns the addresses to contact: the seeds in order, followed by the other known nodes.
    fn asked(&self) -> Vec<Address> {
        let mut asked: Vec<_> = self.other_seeds().chain(&self.names).cloned().collect();
        let seeds = set_of(asked.iter().cloned());
        let former = self.returning.iter().flat_map(Returning::former);
        let others = set_of(former.chain(self.answers().contacts()).chain(&self.left_there));
        asked.extend(others.into_iter().filter(|it| !seeds.contains(*it)).cloned());
        asked
    }

    fn take_answer(&mut self, now: Instant, from: &UniqueAddress, answer: Answer) {
        self.answers_mut().handle_answer(now, from.address(), answer);
        self.join_if_possible(now);
    }

    /// Joins a cluster, or proposes a replacement cluster as a former member, if the replies so far
    /// allow.
    fn join_if_possible(&mut self, now: Instant) {
        let Stage::Asking { .. } = self.stage else { return };
        let returning = self.returning.as_ref();
        if let Some((of, cluster)) = self.answers().door(now) {
            self.request(now, of, cluster);
        } else if let Some(returning) = returning {
            let mut company = returning.company(now, &self.seeds).unwrap_or_default();
            if self.goes_by_file() {
                self.unlike.iter().for_each(|node| _ = company.nodes.remove(node));
            }
            // A members file may be outdated, so the file cannot override a refusal. A seed with
            // different settings does not count toward formation, but its reply still shows that
            // the seed is in no cluster.
            let is_odd = |seed| self.unlike.contains(seed) && self.has_heard(now, seed);
            let misses_seed =
                self.seeds.iter().any(|seed| !company.nodes.contains(seed) && !is_odd(seed));
            if self.goes_by_file() && (self.is_unproven || self.is_unlike && misses_seed) {
                company.nodes.clear();
            }
            self.steps.push_back(JoinStep::FormAgain(company));
        }
    }

    fn request(&mut self, now: Instant, of: UniqueAddress, cluster: ClusterId) {
        self.steps.push_back(JoinStep::Request(of.clone(), cluster));
        self.stage = Stage::Requested { of, cluster, since: now, next: self.next(now) };
    }

    fn form_if_alone(&mut self, now: Instant) {
        let Stage::Asking { since, free, .. } = &self.stage else { return };
        let waited = now.saturating_duration_since(*since);
        let is_silent = self.forms_at(*since).is_some_and(|at| now >= at);
        let is_complete = self.is_listed || waited >= self.settings.seed_timeout;
        let agrees =
            |seed: &Address| free.contains(seed) && !(self.is_unlike && self.unlike.contains(seed));
        // A seed that is not a member may still reach a member and forward the cluster's summary.
        let hears_cluster = self.answers.has_heard_of_cluster(now, self.settings.ask_interval * 3);
        let is_unanimous =
            self.is_first() && is_complete && !hears_cluster && self.other_seeds().all(agrees);
        if is_silent || is_unanimous {
            self.handle_end();
            self.steps.push_back(JoinStep::Form);
        }
    }

    fn goes_by_file(&self) -> bool {
        matches!(&self.returning, Some(returning) if returning.is_remembered)
    }

    fn is_first(&self) -> bool {
        self.goes_ahead || self.returning.is_none() && self.seeds.first() == Some(&self.own)
    }

    /// Returns the time at which silence is sufficient evidence that no cluster exists, or `None`
    /// if this node may not rely on silence.
    fn forms_at(&self, since: Instant) -> Option<Instant> {
        // An offer of admission restarts the timeout, so that no second cluster forms next to a
        // partially reachable cluster.
        let since = self.invited.map_or(since, |at| at.max(since));
        let silent = since + self.settings.seed_timeout;
        let forgotten = self.heard.map(|at| at + self.settings.seed_timeout * HEARD_HOLDS);
        let may_form = self.is_first() && !self.is_unlike && !self.waits_for_proof();
        may_form.then(|| forgotten.map_or(silent, |at| at.max(silent)))
    }

    /// Returns whether a member has answered within the last three rounds.
    fn hears_members(&self, now: Instant) -> bool {
        let lately = self.settings.ask_interval * 3;
        self.heard.is_some_and(|at| now.saturating_duration_since(at) < lately)
    }

    fn next(&self, now: Instant) -> Instant {
        now + self.settings.ask_interval
    }
}

/// How long a member's reply prevents formation, as a multiple of `seed_timeout`. The result is 2
/// minutes by default.
const HEARD_HOLDS: u32 = 24;
/// The maximum number of nodes contacted per round.
const MOST_ASKED: usize = 64;
/// The maximum number of nodes tracked as having different settings.
const MOST_UNLIKE: usize = 1_024;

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

    /// Starts a joiner for node `own` with these seeds.
    fn begin(own: u16, seeds: &[u16]) -> (Joiner, Instant) {
        let now = Instant::now();
        let mut joiner = Joiner::new(address(own), JoinSettings::default());
        joiner.handle_begin(now, seeds.iter().map(|n| address(*n)).collect());
        (joiner, now)
    }

    fn steps(joiner: &mut Joiner) -> Vec<JoinStep> {
        std::iter::from_fn(|| joiner.poll_step()).collect()
    }

    /// Advances time and returns the steps produced in the meantime.
    fn pass(joiner: &mut Joiner, from: Instant, until: Instant) -> Vec<JoinStep> {
        let mut all = steps(joiner);
        let mut now = from;
        while let Some(due) = joiner.poll_timeout().filter(|due| *due <= until) {
            assert!(due >= now, "the past is due");
            now = due;
            joiner.handle_timeout(now);
            all.extend(steps(joiner));
        }
        all
    }

    fn request(of: &UniqueAddress) -> JoinStep {
        JoinStep::Request(of.clone(), CLUSTER)
    }

    #[test]
    fn the_only_seed_forms_at_once() {
        let (mut joiner, _) = begin(1, &[1, 1]);
        assert_eq!(steps(&mut joiner), [JoinStep::Form]);
        assert_eq!(joiner.poll_timeout(), None);
    }

    #[test]
    fn a_seed_is_said_to_be_in_no_cluster_only_while_it_says_so() {
        let (mut joiner, now) = begin(2, &[1, 2]);
        joiner.handle_nack(now, &unique(1));
        let said = |seconds| joiner.progress(now + SECOND * seconds).unwrap().to_string();
        assert_eq!([1, 20].map(|it| said(it).contains("1 of them is in no")), [true, false]);
    }

    #[test]
    fn the_first_seed_forms_when_all_others_are_none_or_silent() {
        let (mut joiner, now) = begin(1, &[1, 2, 3]);
        let asked = [JoinStep::Ask(address(2)), JoinStep::Ask(address(3))];
        assert_eq!(steps(&mut joiner), asked);
        joiner.handle_nack(now, &unique(2));
        joiner.handle_nack(now, &unique(9));
        assert_eq!(steps(&mut joiner), []);
        joiner.handle_nack(now, &unique(3));
        assert_eq!(steps(&mut joiner), [JoinStep::Form]);

        let (mut joiner, now) = begin(1, &[1, 2, 3]);
        assert!(
            !pass(&mut joiner, now, now + SECOND * 5 - SECOND / 1_000).contains(&JoinStep::Form)
        );
        assert_eq!(pass(&mut joiner, now, now + SECOND * 5).last(), Some(&JoinStep::Form));
    }

    #[test]
    fn who_lets_nobody_in_any_more_is_no_company_for_that() {
        let (mut joiner, now) = begin(1, &[2, 3]);
        let former = [1, 2, 3].map(address).into();
        let returning = super::Returning::new(address(1), CLUSTER, former, SECOND * 4);
        joiner.handle_return(now, Some(returning));
        // The first `Ack` without a cluster summary only causes the member to be asked again.
        for _ in 0..2 {
            joiner.handle_ack(now, &unique(3), CLUSTER);
        }
        assert_eq!(steps(&mut joiner).last(), Some(&request(&unique(3))));
        let later = now + SECOND * 9;
        joiner.handle_nack(later, &unique(3));
        joiner.handle_returning(later, &unique(2), CLUSTER);
        let company =
            super::Company { nodes: [1, 2].map(address).into(), before: 0, patience: SECOND * 4 };
        assert_eq!(steps(&mut joiner).last(), Some(&JoinStep::FormAgain(company)));
    }

    #[test]
    fn who_may_not_form_a_cluster_yet_asks_again_in_the_next_round() {
        let (mut joiner, now) = begin(1, &[1, 2]);
        for round in 0..3 {
            let now = now + SECOND * round;
            assert_eq!(pass(&mut joiner, now, now), [JoinStep::Ask(address(2))]);
            joiner.handle_nack(now, &unique(2));
            assert_eq!(steps(&mut joiner), [JoinStep::Form]);
            joiner.handle_wait(now);
            assert_eq!(pass(&mut joiner, now, now + SECOND - SECOND / 1_000), []);
        }
    }

    #[test]
    fn a_seed_that_refuses_holds_the_first_one_up_and_a_stranger_does_not() {
        let (mut joiner, now) = begin(1, &[1, 2]);
        joiner.handle_contact(&address(9));
        joiner.handle_refused(now, &unique(9), &JoinRefusal::Full);
        let steps = pass(&mut joiner, now, now + SECOND * 5);
        assert_eq!(steps.last(), Some(&JoinStep::Form));

        let (mut joiner, now) = begin(1, &[1, 2]);
        joiner.handle_refused(now, &unique(2), &JoinRefusal::Full);
        assert!(!pass(&mut joiner, now, now + SECOND * 100).contains(&JoinStep::Form));
        joiner.handle_nack(now + SECOND * 100, &unique(2));
        assert_eq!(pass(&mut joiner, now, now).last(), Some(&JoinStep::Form));
    }

    #[test]
    fn a_node_that_finds_itself_behind_a_seed_forms_once_nobody_else_turns_up() {
        let (mut joiner, now) = begin(1, &[9]);
        joiner.handle_found(now, vec![address(1)], vec![address(9)]);
        assert!(!pass(&mut joiner, now, now + SECOND * 4).contains(&JoinStep::Form));
        // The name later resolves to another address, which gets time to answer before formation.
        let late = now + SECOND * 4;
        joiner.handle_found(late, vec![address(1), address(2)], vec![address(9)]);
        assert_eq!(steps(&mut joiner), [JoinStep::Ask(address(2))]);
        joiner.handle_nack(late, &unique(2));
        let steps = pass(&mut joiner, late, late + SECOND * 5 - SECOND / 1_000);
        assert!(!steps.contains(&JoinStep::Form), "{steps:?}");
        assert_eq!(pass(&mut joiner, late, late + SECOND * 5).last(), Some(&JoinStep::Form));
    }

    #[test]
    fn names_are_asked_again_and_have_no_say() {
        let (mut joiner, now) = begin(1, &[1, 9]);
        joiner.handle_found(now, vec![address(1), address(2)], vec![address(9)]);
        let asked = pass(&mut joiner, now, now + SECOND);
        assert_eq!(asked.iter().filter(|step| **step == JoinStep::Ask(address(9))).count(), 2);
        joiner.handle_nack(now, &unique(2));
        assert_eq!(steps(&mut joiner), [JoinStep::Form], "it was listed by its own address");
    }

    #[test]
    fn another_seed_never_forms() {
        let (mut joiner, now) = begin(2, &[1, 2, 3]);
        joiner.handle_nack(now, &unique(1));
        joiner.handle_nack(now, &unique(3));
        let steps = pass(&mut joiner, now, now + SECOND * 100);
        assert!(steps.len() >= 200 && !steps.contains(&JoinStep::Form));
    }

    #[test]
    fn the_first_ack_wins_and_is_given_up_for_another() {
        let (mut joiner, now) = begin(3, &[1, 2]);
        joiner.handle_ack(now, &unique(2), CLUSTER);
        assert_eq!(joiner.awaited(), None, "what it says of itself may be lost");
        joiner.handle_ack(now, &unique(2), CLUSTER);
        joiner.handle_ack(now, &unique(1), CLUSTER);
        assert_eq!(joiner.awaited(), Some((&unique(2), CLUSTER)));
        let requests = pass(&mut joiner, now, now + SECOND * 10);
        assert_eq!(requests.iter().filter(|step| **step == request(&unique(2))).count(), 10);
        assert_eq!(joiner.awaited(), None);
        joiner.handle_ack(now + SECOND * 10, &unique(1), CLUSTER);
        assert_eq!(joiner.awaited(), Some((&unique(1), CLUSTER)));
        joiner.handle_nack(now + SECOND * 10, &unique(1));
        assert_eq!(joiner.awaited(), None);
    }

    #[test]
    fn a_first_seed_that_has_heard_of_a_cluster_takes_no_silence_for_its_end() {
        let (mut joiner, now) = begin(1, &[1, 2]);
        joiner.handle_ack(now, &unique(2), CLUSTER);
        joiner.handle_ack(now, &unique(2), CLUSTER);
        assert!(!pass(&mut joiner, now, now + SECOND * 100).contains(&JoinStep::Form));
        joiner.handle_nack(now + SECOND * 100, &unique(2));
        joiner.handle_nack(now + SECOND * 100, &unique(2));
        assert_eq!(steps(&mut joiner).last(), Some(&JoinStep::Form));
    }
}
