//! The search for a member that lets this node in, or the finding that this node has to form the
//! cluster: [`Joiner`].
//!
//! A machine of its own, without IO and clock. It knows seeds and answers only; the membership
//! machine checks settings, sends what it asks for, and takes the Welcome.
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
//! Only the first seed of the list may form a cluster, so all nodes must have the same first. Once
//! it has heard of a cluster, a short silence is no proof that it is gone: then it forms one only
//! if every other seed says that it is no member, or after 24 times as long. A cluster whose
//! settings keep it out would never become one with its own: then no silence is long enough, and
//! the seeds must have its settings too.
//!
//! A node whose former membership has ended knows more than its seeds, and has rules of its own
//! ([`Returning`]).
//!
//! An order to join others only adds to whom it asks ([`SeedList`]): it opens no way in past
//! members that this node does not reach. One that begins with the node itself ends the wait: then
//! it forms a cluster within seed_timeout, unless a member would let it in or one that the order
//! names refuses it. Either way the order is spent: it was given for that moment, and must not make
//! a second cluster when the network is cut later.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use super::answers::{Answer, Answers};
use super::card::{Card, MOST_CONTACTS};
use super::cluster_id::ClusterId;
use super::event::JoinRefusal;
use super::explain::{JoinProgress, list, not_counted, seconds};
use super::returning::{Company, Returning};
use super::seed_list::SeedList;
use super::sets::set_of;
use super::settings::JoinSettings;
use crate::address::{Address, UniqueAddress};

/// A step on the way in, for the membership machine to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum JoinStep {
    /// Send an InitJoin to this seed.
    Ask(Address),
    /// Send a Join for this cluster to this member.
    Request(UniqueAddress, ClusterId),
    /// Form a cluster.
    Form,
    /// Form a cluster again if these are enough; if not, the time that they were so begins anew.
    FormAgain(Company),
}

/// The search for a member, through seeds.
#[derive(Debug)]
pub(super) struct Joiner {
    own: Address,
    settings: JoinSettings,
    /// The seeds as they were named.
    list: SeedList,
    /// Those that only the latest order has named, also in an earlier search.
    only_told: Vec<Address>,
    /// Whether this node had no seeds before its first order.
    pub(super) is_begun_by_order: bool,
    /// In their order, each once, this node's own address among them if it is a seed.
    seeds: Vec<Address>,
    /// Spellings that may lead to another node each time: asked too, but they have no say.
    names: Vec<Address>,
    /// Who was a member with this node before it had another port: asked too, and waited for by
    /// nobody, since they may have moved as well.
    left_there: Vec<Address>,
    /// Whether the list named this node by its own address, so that nothing has to be found out.
    is_listed: bool,
    stage: Stage,
    /// What a node knows that was a member before.
    returning: Option<Returning>,
    /// What it knew when it was told to wait for nobody any more.
    left_behind: Option<Returning>,
    /// What a node has heard that was in no cluster before.
    answers: Answers,
    /// Members that have made themselves known, and are asked once.
    contacts: VecDeque<Address>,
    /// Whether this node was told to form a cluster: those that wait for their former members count
    /// as in none.
    pub(super) goes_ahead: bool,
    /// Whether it ever was.
    pub(super) was_told_to_form: bool,
    /// Whether such an order is spent, and the membership machine has yet to hear of that.
    has_spent_order: bool,
    /// Whether one of them keeps this node waiting.
    is_held_up: bool,
    /// When a member last answered.
    heard: Option<Instant>,
    /// When one last said that it would let this node in.
    invited: Option<Instant>,
    /// Whether a cluster has other settings, and was not seen to end.
    is_unlike: bool,
    /// Whether the seeds that run, and this node, cannot prove to each other who they are.
    is_unproven: bool,
    /// Nodes that are asked, are in no cluster, and have other settings.
    unlike: BTreeSet<Address>,
    /// One of them, and which values it has in place of those of this node.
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
    /// Makes a machine that does nothing yet.
    pub(super) fn new(own: Address, settings: JoinSettings) -> Self {
        // Nobody is asked while a Welcome is awaited.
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

    /// Begins to look for a member through these seeds.
    pub(super) fn handle_begin(&mut self, now: Instant, seeds: Vec<Address>) {
        self.set_seeds(seeds);
        self.ask(now);
    }

    /// Begins to look for a member through these seeds, and through those who were with this node
    /// before it had another port.
    pub(super) fn handle_moved(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        left_there: Vec<Address>,
    ) {
        self.left_there = left_there;
        self.handle_begin(now, seeds);
    }

    /// Takes an order to join through these seeds while it looks for a member.
    ///
    /// Whoever tells a node to form a cluster has decided that there is nobody to wait for.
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
        // Who is about to let this node in may have done so already.
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.ask(now);
        }
    }

    /// Ends an order to form a cluster, if there is one: this node waits for whom it did before.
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

    /// Returns, once, that an order to form a cluster is spent.
    pub(super) fn poll_spent_order(&mut self) -> bool {
        std::mem::take(&mut self.has_spent_order)
    }

    /// Begins the search anew, if there is one: until now nobody could answer.
    pub(super) fn handle_open(&mut self, now: Instant) {
        if let Stage::Asking { .. } = self.stage {
            self.attempts = 0;
            self.ask(now);
        }
    }

    /// Takes the seeds that this node begins with.
    pub(super) fn set_seeds(&mut self, seeds: Vec<Address>) {
        self.list = SeedList { begun: seeds, told: Vec::new() };
        self.read_list();
    }

    /// Takes seeds that this node is told of later, in place of those that it was told of before.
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

    /// Takes over the seeds of an earlier search. What it was told to do is done.
    pub(super) fn keep_seeds(&mut self, before: Self) {
        (self.seeds, self.names, self.is_listed) = (before.seeds, before.names, before.is_listed);
        (self.list.begun, self.only_told) = (before.list.begun, before.only_told);
        self.is_begun_by_order = before.is_begun_by_order;
    }

    /// Begins to look for a member as a node that was one before, with the seeds that it has.
    /// Without anybody to return to it is like any other.
    pub(super) fn handle_return(&mut self, now: Instant, returning: Option<Returning>) {
        self.returning = returning;
        self.ask(now);
    }

    /// Takes what a cluster says of itself, through a member or a node that reaches one, and asks
    /// whom it names.
    pub(super) fn handle_card(&mut self, now: Instant, from: &Address, card: Card) {
        let before = self.asked();
        self.answers_mut().handle_card_from(now, from, card);
        if let Stage::Asking { .. } = self.stage {
            let new = self.asked().into_iter().filter(|it| !before.contains(it));
            self.steps.extend(new.map(JoinStep::Ask));
        }
    }

    /// Returns what this node has heard since it looks for a cluster.
    fn answers(&self) -> &Answers {
        self.returning.as_ref().map_or(&self.answers, |returning| &returning.answers)
    }

    fn answers_mut(&mut self) -> &mut Answers {
        match &mut self.returning {
            Some(returning) => &mut returning.answers,
            None => &mut self.answers,
        }
    }

    /// Takes the word of a node that it was in this cluster, is in none now, and looks for one.
    pub(super) fn handle_returning(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        cluster: ClusterId,
    ) {
        if self.goes_ahead {
            return self.handle_nack(now, from);
        }
        // There was a cluster, so it may still be there.
        self.heard = Some(now);
        self.is_held_up = true;
        self.take_answer(now, from, Answer::Returning(cluster));
    }

    /// Asks a member that has made itself known.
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

    /// Takes what the seeds have turned out to be, and asks the new ones at once.
    ///
    /// The time until this node may form a cluster begins anew: who was just found has to be heard.
    pub(super) fn handle_found(&mut self, now: Instant, seeds: Vec<Address>, names: Vec<Address>) {
        self.names = names;
        if seeds == self.seeds {
            return;
        }
        if self.seeds.is_empty() && self.list.begun.is_empty() {
            // The first that it hears of, as they are written.
            (self.is_listed, self.list.begun) = (seeds.contains(&self.own), seeds.clone());
        }
        // Who has refused it may be off the list, and says so again if not.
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

    /// Takes the word of a member that it would let this node in.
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

    /// Takes the word of a member that it does not let this node in: there is a cluster, which is
    /// asked again in each round. One that only knows this node by its own seeds may be another one
    /// for good, and holds nothing up.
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

    /// Takes note of whether a node that looks for a cluster as well has the settings of this one.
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

    /// Returns whether a node that looks for a cluster as well has other settings than this one.
    pub(super) fn has_met_unlike(&self) -> bool {
        !self.unlike.is_empty()
    }

    /// Takes note of whether no seed that runs would answer, member or not, so that silence proves
    /// nothing. Once that is mended, they have their time anew.
    pub(super) fn handle_unproven(&mut self, now: Instant, is_unproven: bool) {
        let was_unproven = std::mem::replace(&mut self.is_unproven, is_unproven);
        if let (Stage::Asking { since, .. }, true) = (&mut self.stage, was_unproven && !is_unproven)
        {
            *since = now;
        }
    }

    /// Returns whether that keeps this node from forming a cluster.
    pub(super) fn waits_for_proof(&self) -> bool {
        self.is_unproven && (self.is_first() || self.goes_by_file()) && !self.goes_ahead
    }

    /// Takes the word of a seed that it is no member.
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
                    // That it lets nobody in does not say whether it counts for forming a cluster.
                    self.answers_mut().forget_answers();
                    self.ask(now);
                }
            }
        }
    }

    /// Goes on with a search that has ended, since this node may not form a cluster yet. It asks
    /// again in the next round: at once, it would end here once more with the answers.
    pub(super) fn handle_wait(&mut self, now: Instant) {
        if let Stage::Idle = self.stage {
            self.stage = Stage::Asking { since: now, next: self.next(now), free: BTreeSet::new() };
        }
    }

    /// Ends the search: this node is a member, or has given up.
    pub(super) fn handle_end(&mut self) {
        self.stage = Stage::Idle;
        self.steps.clear();
    }

    /// Does what is due.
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
                    // Whoever answers now is there.
                    self.answers_mut().forget_answers();
                    self.ask(now);
                } else if *next <= now {
                    *next = next_round;
                    self.steps.push_back(JoinStep::Request(of.clone(), *cluster));
                }
            }
        }
    }

    /// Takes the next step.
    pub(super) fn poll_step(&mut self) -> Option<JoinStep> {
        self.steps.pop_front()
    }

    /// Returns when the next step is due.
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

    /// Returns the member whose Welcome is awaited, and its cluster.
    pub(super) fn awaited(&self) -> Option<(&UniqueAddress, ClusterId)> {
        match &self.stage {
            Stage::Requested { of, cluster, .. } => Some((of, *cluster)),
            Stage::Idle | Stage::Asking { .. } => None,
        }
    }

    /// Returns the cluster that this node was in before, if it is on its way back.
    pub(super) fn former_cluster(&self) -> Option<ClusterId> {
        self.returning.as_ref().map(Returning::cluster)
    }

    /// Returns what this node knows of the cluster that it was in before, also once it is a member
    /// again.
    pub(super) fn before(&self) -> Option<&Returning> {
        self.returning.as_ref().or(self.left_behind.as_ref())
    }

    /// Returns the card of a cluster that this node reaches, and is not in yet.
    pub(super) fn card_within_reach(&self, now: Instant) -> Option<&Card> {
        self.answers().card_within_reach(now)
    }

    /// Returns whether a node that has refused this one is in no cluster any more, and no other one
    /// refuses it.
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

    /// Returns whether a node has answered lately, whatever it has said.
    pub(super) fn has_heard(&self, now: Instant, node: &Address) -> bool {
        self.answers().has_answered(now, node)
    }

    /// Returns whether this node is on its way back, and asks one that has not answered lately.
    pub(super) fn misses_answer(&self, now: Instant, node: &Address) -> bool {
        let is_asking = self.returning.is_some() && matches!(self.stage, Stage::Asking { .. });
        is_asking && self.asks(node) && !self.has_heard(now, node)
    }

    /// Says who is in no cluster either, and no company for this node all the same.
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

    /// Returns who has not said that it is in no cluster, of those that count for forming one. A
    /// seed that had left before counts only if all seeds have to answer.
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

    /// Says which seeds keep this node from forming a cluster, since members have refused it.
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

    /// Says which seeds wait for their former cluster and do not count this first seed, which in
    /// turn waits for them.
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

    /// Says what keeps nodes from forming a cluster although no member answers: the word of one, or
    /// seeds that go by their former one.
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

    /// Returns whether an address is that of a seed.
    pub(super) fn has_seed(&self, address: &Address) -> bool {
        self.seeds.contains(address)
    }

    /// Returns whether nothing but an order has named a seed: it may be mistyped.
    pub(super) fn is_only_told(&self, seed: &Address) -> bool {
        self.is_begun_by_order || self.only_told.contains(seed)
    }

    /// Returns how far the search is.
    pub(super) fn progress(&self, now: Instant) -> Option<JoinProgress> {
        let left = |at: Instant| at.saturating_duration_since(now);
        match &self.stage {
            Stage::Idle => None,
            Stage::Asking { .. } if self.returning.is_some() => {
                let returning = self.returning.as_ref()?;
                // Those whom a name has led to are among the others.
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
                // While members answer, that time begins anew again and again.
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
        // What waits from the round before is the same.
        self.steps.clear();
        let asked = self.asked();
        // Of very many each has its turn.
        let groups = asked.chunks(MOST_ASKED);
        let turn = (self.attempts as usize - 1) % groups.len().max(1);
        let group = groups.into_iter().nth(turn).unwrap_or_default();
        self.steps.extend(group.iter().cloned().map(JoinStep::Ask));
    }

    /// Returns whether an answer from an address is one to a question.
    pub(super) fn has_asked(&self, address: &Address) -> bool {
        self.asks(address) || self.contacts.contains(address)
    }

    /// Returns whether this node waits for former members, its own or those of a seed.
    pub(super) fn waits_for_former_members(&self) -> bool {
        self.returning.is_some() || self.is_held_up && matches!(self.stage, Stage::Asking { .. })
    }

    /// Returns whether these seeds are those that this node was named last, by an order that holds.
    pub(super) fn is_latest(&self, seeds: &[Address]) -> bool {
        let is_spent = self.list.is_told_to_form(&self.own) && !self.goes_ahead;
        self.list.latest() == seeds && !is_spent
    }

    /// Returns whether this node forms no cluster as long as somebody there may be in one.
    fn may_hold_up(&self, seed: &Address) -> bool {
        !self.goes_ahead || self.list.told.contains(seed)
    }

    /// Returns whether this node asks whoever is at an address to let it in.
    pub(super) fn asks(&self, address: &Address) -> bool {
        !matches!(self.stage, Stage::Idle) && self.asked().contains(address)
    }

    /// Returns whom to ask: the seeds, in their order, then the others that this node knows.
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

    /// Joins a cluster, or forms one as a node that was a member before, if enough has been heard.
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
            // A file may be old, so it counts for nothing against those who have refused this node.
            // A seed with other settings is no company, and says all the same that it is in none.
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
        // One that is in none may reach a member.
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

    /// Returns when silence is proof enough that there is no cluster.
    fn forms_at(&self, since: Instant) -> Option<Instant> {
        // Beside a cluster that it reaches in part, a second one would do harm.
        let since = self.invited.map_or(since, |at| at.max(since));
        let silent = since + self.settings.seed_timeout;
        let forgotten = self.heard.map(|at| at + self.settings.seed_timeout * HEARD_HOLDS);
        let may_form = self.is_first() && !self.is_unlike && !self.waits_for_proof();
        may_form.then(|| forgotten.map_or(silent, |at| at.max(silent)))
    }

    /// Returns whether members have answered in the last rounds.
    fn hears_members(&self, now: Instant) -> bool {
        let lately = self.settings.ask_interval * 3;
        self.heard.is_some_and(|at| now.saturating_duration_since(at) < lately)
    }

    fn next(&self, now: Instant) -> Instant {
        now + self.settings.ask_interval
    }
}

/// How many times `seed_timeout` the word of a member holds: 2 minutes by default.
const HEARD_HOLDS: u32 = 24;
/// Nodes that are asked in one round.
const MOST_ASKED: usize = 64;
/// Nodes with other settings that are remembered.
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

    /// Begins as node `own` with these seeds.
    fn begin(own: u16, seeds: &[u16]) -> (Joiner, Instant) {
        let now = Instant::now();
        let mut joiner = Joiner::new(address(own), JoinSettings::default());
        joiner.handle_begin(now, seeds.iter().map(|n| address(*n)).collect());
        (joiner, now)
    }

    fn steps(joiner: &mut Joiner) -> Vec<JoinStep> {
        std::iter::from_fn(|| joiner.poll_step()).collect()
    }

    /// Lets time pass and gives the steps taken meanwhile.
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
        // Without a card, it is asked once more.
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
        // Another place of the name is found late, and is heard first.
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
