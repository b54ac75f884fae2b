//! Worker groups (competing consumers): the scheduler that assigns each record of a journal to one
//! member of a group.
//!
//! ```text
//!                  ┌─▶ member: has a batch, asks for no more ─┐
//! read ─▶ queue ───┼─▶ member: has none, gets the next ones   ├─ what is not handled waits again,
//!            ▲     └─▶ member: rests, as it is not there      │  and a record that fails rests first
//!            └────────────────────────────────────────────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::follow::{BACKOFF, PATIENCE, SERVICE_PATH, SHORTEST_PAUSE, SLOW, outcome, paced};
use super::link::reach;
use super::pdu::{Handled, Trouble};
use super::queue::{MOST_WAITING, Queue, Taker, Tries};
use super::retry::Verdict;
use super::source::{Feed, Source};
use super::status::Passing;
use crate::backoff::Backoff;
use crate::node::clock::sleep_until;
use crate::node::{AskError, RemoteRef};
use crate::path::ActorPath;
use crate::service::group::Group;
use crate::store::Record;

/// Delivers each record to one member of a group.
pub(super) struct Shared {
    group: Group,
    queue: Queue,
    /// The last record that was read.
    read: u64,
    /// The progress before this delivery started: all records up to a number were handled, except
    /// for the listed records.
    done: (u64, Vec<u64>),
    /// A parked record that is waiting to be retried by the next idle member.
    again: Option<Record>,
    /// Whether the most recent retry was of a parked record. Parked records alternate with recently
    /// failed records.
    was_again: bool,
    members: HashMap<ActorPath, Member>,
    /// The [bit](Taker::bit) assigned to the newest member.
    last_bit: u64,
    /// The latest failure of each unhandled record, keyed by record number.
    failures: BTreeMap<u64, String>,
    /// The round-robin position: the index of the member that is offered records first.
    turn: usize,
    /// The number and the failure of the most recently processed record, if that record may have
    /// terminated its member.
    fatal: Option<(u64, String)>,
    answers: JoinSet<(ActorPath, Result<Handled, AskError>)>,
}

/// The scheduling state of a member.
struct Member {
    /// The member's [bit](Taker::bit) in masks.
    bit: u64,
    /// The records assigned to the member, in order, with their failure histories.
    has: Vec<(Record, Tries)>,
    /// The time at which the records were assigned.
    since: Instant,
    /// Whether the assigned record is a parked record.
    is_again: bool,
    /// The maximum number of records in the member's next batch.
    size: usize,
    /// The number of untried records on which the member has failed since its last success.
    failures: u32,
    /// Whether the member's last answer rejected the record's type as unaccepted or unknown.
    is_unfit: bool,
    /// Whether another member has handled a record since this member became unfit or began to [fail
    /// on every record](Self::fails_with_all).
    is_overtaken: bool,
    /// The number of records on which this member failed and another member succeeded, since this
    /// member's last success.
    made_up: u32,
    /// The end of the member's backoff. `None` unless the last answer was a failure.
    rests_until: Option<Instant>,
    backoff: Backoff,
}

impl Feed for Shared {
    fn by(&self) -> Passing {
        Passing::Share
    }

    async fn run(&mut self, source: &mut Source) {
        let (mut commits, mut begun) = (source.store.committed(), None);
        loop {
            if begun != Some(source.begun) {
                begun = Some(source.begun);
                self.begin(source).await;
            }
            commits.mark_unchanged();
            if !source.may_give() {
                return self.finish(source).await;
            }
            if !self.queue.is_full() {
                self.read(source).await;
            }
            if begun != Some(source.begun) {
                // A failover has lost records that were already read. Those records must not be
                // confirmed.
                continue;
            }
            self.give(source).await;
            self.note_wait(source);
            let (is_done, rest) = (self.is_done(), self.rest());
            if is_done {
                // Records handled before this delivery started produce no answer, so confirm them
                // here.
                source.confirm(self.read);
                source.save();
            }
            if self.answers.is_empty() {
                source.nobody_has();
            }
            tokio::select! {
                Some(Ok((member, answer))) = self.answers.join_next() => {
                    self.answered(source, &member, outcome(answer)).await;
                }
                changed = commits.changed() => if changed.is_err() { return },
                // Members may have joined or left, or a backoff may have expired.
                () = sleep(rest), if !is_done || source.outflow.has_failing() => {}
                () = sleep_until(source.again.rests) => {}
            }
        }
    }
}

impl Shared {
    pub(super) fn new(group: Group) -> Self {
        let (queue, members, answers) = (Queue::default(), HashMap::new(), JoinSet::new());
        Self {
            group,
            queue,
            read: 0,
            done: (0, Vec::new()),
            again: None,
            was_again: false,
            members,
            last_bit: 1,
            failures: BTreeMap::new(),
            turn: 0,
            fatal: None,
            answers,
        }
    }

    /// Resets the scheduler to the confirmed offset. Records that are currently assigned to members
    /// will be delivered again.
    async fn begin(&mut self, source: &mut Source) {
        *self = Self::new(self.group.clone());
        (self.read, self.done) = (source.confirmed(), source.done().await);
        self.done.1.sort_unstable();
        let (done, left) = &self.done;
        let left = left.iter().filter(|number| **number > self.read).count() as u64;
        source.outflow.pass(done.saturating_sub(left).max(self.read));
    }

    /// Waits for the batches in flight, without assigning further records.
    async fn finish(&mut self, source: &mut Source) {
        while let Some(answer) = self.answers.join_next().await {
            if let Ok((member, answer)) = answer {
                self.answered(source, &member, outcome(answer)).await;
            }
        }
    }

    async fn read(&mut self, source: &mut Source) {
        match source.read(self.read, MOST_WAITING).await {
            Ok(records) => {
                self.read = records.last().map_or(self.read, |record| record.number);
                let (done, left) = &self.done;
                let is_left =
                    |it: &Record| it.number > *done || left.binary_search(&it.number).is_ok();
                let records = records.into_iter().filter(is_left);
                records.for_each(|record| self.queue.add(record, Tries::default()));
            }
            Err(error) => source.note(self.read + 1, error.to_string()),
        }
    }

    fn is_done(&self) -> bool {
        let waits = self.queue.first().is_some() || self.again.is_some();
        !waits && self.members.values().all(|member| member.has.is_empty())
    }

    /// Returns how long to sleep if no answer arrives: until the next backoff expires, but at most
    /// `LOOK_EVERY`.
    fn rest(&self) -> Duration {
        let now = Instant::now();
        let ends = self.members.values().filter_map(|member| member.rests_until);
        let of_members = ends.filter(|at| *at > now).map(|at| at - now);
        of_members.chain(self.queue.rest()).min().map_or(LOOK_EVERY, |rest| rest.min(LOOK_EVERY))
    }

    /// Assigns records to idle members.
    async fn give(&mut self, source: &mut Source) {
        // Fetch a parked record even if the group is empty, because a waiting record keeps the
        // scheduler polling for members.
        if self.again.is_none() {
            self.again = source.asked().await;
        }
        let there = self.group.members();
        source.outflow.keep_failing(|member| there.contains(member));
        self.members.retain(|path, member| !member.has.is_empty() || there.contains(path));
        let first = self.queue.first().or(self.again.as_ref().map(|record| record.number));
        match (first, &self.fatal) {
            _ if !there.is_empty() => source.note_somebody(),
            (Some(_), Some((number, why))) => source.note_nobody_after(*number, why),
            (Some(first), None) => source.note_nobody(first),
            (None, _) => {}
        }
        let all = self.enter(&there);
        source.outflow.reaches_nobody.store(all == 0 && !self.is_done(), Ordering::Relaxed);
        let sound = self.bits(|member| member.rests_until.is_none());
        let able = self.bits(|member| !member.fails_with_all());
        let suspects = self.members.iter().filter(|(_, member)| member.has_suspect());
        let mut suspects: Vec<_> = suspects.map(|(path, _)| path.clone()).collect();
        let share = self.queue.len().div_ceil(there.len().max(1));
        // Use round-robin. Otherwise, one member would get all records that arrive singly, and
        // every retry of those records.
        let first = self.turn % there.len().max(1);
        for (place, path) in there.iter().cloned().enumerate().cycle().skip(first).take(there.len())
        {
            let Some(member) = self.members.get_mut(&path).filter(|it| it.is_free()) else {
                continue;
            };
            let who = Taker {
                bit: member.bit,
                all,
                better: all & if member.fails_with_all() { able } else { sound },
                has_suspect: suspects.iter().any(|it| it.address() == path.address()),
                fails_with_all: member.fails_with_all(),
                last_try: member.rests_until.map(|_| source.retry),
            };
            let repeats = self.queue.repeats_next(self.again.is_some(), who.fails_with_all);
            let again =
                self.again.take_if(|_| repeats && !(self.was_again && self.queue.has_due_for(who)));
            member.is_again = again.is_some();
            self.was_again = if repeats { member.is_again } else { self.was_again };
            member.has = match again {
                Some(record) => vec![(record, Tries::default())],
                None => self.queue.take(member.size.min(share), repeats, who),
            };
            if !member.has.is_empty() {
                (member.since, self.turn) = (Instant::now(), place + 1);
                suspects.extend(member.has_suspect().then(|| path.clone()));
                self.ask(source, path);
                if self.again.is_none() {
                    self.again = source.asked().await;
                }
            } else if !repeats {
                // The queue has nothing to assign. If `repeats` is set, a due record may still suit
                // another member.
                return;
            }
        }
    }

    /// Registers new members, and returns the mask of all members that are expected to be idle
    /// soon.
    fn enter(&mut self, there: &[ActorPath]) -> u64 {
        let mut all = 0;
        for path in there {
            let member = self.members.entry(path.clone()).or_insert_with(|| {
                self.last_bit = self.last_bit.rotate_left(1);
                Member::new(self.last_bit)
            });
            all |= if member.is_free_before_long() { member.bit } else { 0 };
        }
        all
    }

    fn bits(&self, is_meant: fn(&Member) -> bool) -> u64 {
        self.members.values().filter(|it| is_meant(it)).fold(0, |bits, it| bits | it.bit)
    }

    /// Reports a stall for the member that has had its records the longest, if the member is late
    /// or its node is silent. The report also names other late members.
    fn note_wait(&self, source: &Source) {
        let busy = || self.members.iter().filter(|(_, member)| !member.has.is_empty());
        let Some((path, member)) = busy().min_by_key(|(_, it)| (!it.is_late(), it.since)) else {
            return;
        };
        let more = || {
            let mut said = match member.has.len() - 1 {
                0 => String::new(),
                1 => format!("{MAY_HANG} the one that came with it"),
                more => format!("{MAY_HANG} any of the {more} that came with it"),
            };
            let others = busy().filter(|(other, it)| *other != path && it.is_late());
            let others: BTreeSet<_> = others.map(|(other, _)| other.to_string()).collect();
            if !others.is_empty() {
                let named: Vec<_> = others.iter().take(MOST_NAMED).map(String::as_str).collect();
                said += &format!(
                    "; members that are late too, {} in all: {}",
                    others.len(),
                    named.join(", ")
                );
            }
            said
        };
        let node = path.address().unwrap_or(source.core.address());
        let first = member.has.first().map(|(record, _)| record.number);
        if let Some((first, peer)) = first.zip(source.core.peers.get(node)) {
            let times = (member.since.elapsed(), member.patience());
            source.note_wait((first, more), (&path.to_string(), &peer), times);
        }
    }

    /// Sends a member its assigned records as a batch.
    fn ask(&mut self, source: &mut Source, path: ActorPath) {
        let has = self.members.get(&path).into_iter().flat_map(|member| &member.has);
        let batch = source.pack(&path, has.map(|(record, _)| record), true);
        let node = path.address().unwrap_or(source.core.address());
        let service = RemoteRef::to_service(&source.core, SERVICE_PATH, node);
        let answer = async move {
            let answer = match (service, batch) {
                (Some(service), Ok(batch)) => match reach(&service).await {
                    Ok(()) => service.ask_if_up(&batch, PATIENCE).await,
                    Err(error) => Err(error),
                },
                (_, Err(error)) => Ok(Trouble::in_words(error.to_string()).into()),
                (None, _) => Ok(Trouble::in_words("it has no address".to_owned()).into()),
            };
            (path, answer)
        };
        self.answers.spawn_on(answer, &source.core.tasks.runtime);
    }

    /// Processes a member's answer: requeues or parks the unhandled records, and advances the
    /// offset.
    async fn answered(&mut self, source: &mut Source, path: &ActorPath, handled: Handled) {
        self.learn(source, path, &handled);
        let Some(member) = self.members.get_mut(path) else { return };
        let mut has = std::mem::take(&mut member.has);
        if std::mem::take(&mut member.is_again) {
            let record = has.pop().map(|(record, _)| record);
            return source.tried_again(record, handled).await;
        }
        let Handled { through, trouble, .. } = handled;
        let (bit, handled) = (member.bit, has.partition_point(|(it, _)| it.number <= through));
        has.drain(..handled).for_each(|(record, _)| drop(self.failures.remove(&record.number)));
        let trouble = trouble.map(|it| self.blame(&mut has, it));
        let mut left = has.into_iter();
        // The failure applies to the first unhandled record.
        if let Some((trouble, (record, tries))) = trouble.and_then(|it| Some((it, left.next()?))) {
            self.failed(source, (path, bit), (record, tries), &trouble).await;
        }
        left.for_each(|(record, tries)| self.queue.add(record, tries));
        let mut left = self.left();
        source.confirm(left.iter().min().map_or(self.read, |first| first - 1));
        // Some records that were left unhandled before this delivery started may not have been read
        // again yet.
        let (done, left_before) = &self.done;
        left.extend(left_before.iter().filter(|number| **number > self.read));
        source.note_done(self.read.max(*done), left);
        // The offset advances up to the first unhandled record, so only that record can stall the
        // group.
        let next = source.confirmed() + 1;
        if let Some(why) = self.failures.get(&next) {
            source.note(next, why.clone());
        }
    }

    /// Counts a crash against each record in `has` if the link was lost, and returns the failure of
    /// the first record.
    ///
    /// A lost link counts as a failed attempt only if the record was already a suspect and was
    /// delivered alone.
    fn blame(&mut self, has: &mut [(Record, Tries)], trouble: Trouble) -> Trouble {
        if !trouble.is_link_lost() {
            return trouble;
        }
        has.iter_mut().for_each(|(_, tries)| tries.crashes.count_one());
        if !matches!(has, [(_, tries)] if tries.crashes.is_to_blame()) {
            return trouble;
        }
        self.queue.spent(true, RESTART);
        Trouble::fatal()
    }

    /// Updates the health of the members from an answer, and charges the batch's time to the queue.
    fn learn(&mut self, source: &Source, path: &ActorPath, handled: &Handled) {
        if handled.through > 0 {
            source.outflow.keep_failing(|member| member != path);
            // A repeated record is delivered alone, so only the first record can have earlier
            // failures.
            let first = self.members.get(path).and_then(|member| member.has.first());
            let failed = first.map_or(0, |(_, tries)| tries.by);
            for member in self.members.values_mut() {
                member.is_overtaken = member.fails_with_all() || member.is_unfit;
                member.made_up = member.made_up.saturating_add(u32::from(member.bit & failed != 0));
            }
        }
        let Some(member) = self.members.get_mut(path) else { return };
        member.learn(handled);
        let fault = handled.trouble.as_ref().filter(|it| it.is_its_fault());
        if handled.through > 0 || fault.is_some() {
            self.fatal = None;
            let start = fault.filter(|it| it.may_have_ended_it()).map_or(Duration::ZERO, |_| START);
            self.queue.spent(member.repeats(), member.since.elapsed() + start);
        }
        // A failure on a repeated record is no evidence against the member.
        let is_sick = member.is_overtaken && !member.repeats() || member.made_up >= MOST_FAILURES;
        let refusal = handled.trouble.as_ref().filter(|_| member.is_unfit && member.is_overtaken);
        let Some(fault) = fault.filter(|_| is_sick).or(refusal) else { return };
        source.outflow.note_failing(&source.core, path, &fault.to_string());
    }

    /// Returns the numbers of the records that were read but are not yet handled.
    fn left(&self) -> Vec<u64> {
        let members = self.members.values().filter(|member| !member.is_again);
        let under_way = members.flat_map(|member| &member.has).map(|(record, _)| record.number);
        under_way.chain(self.queue.numbers()).collect()
    }

    /// Queues a record for another attempt, unless the retry policy parks the record.
    async fn failed(
        &mut self,
        source: &mut Source,
        (path, bit): (&ActorPath, u64),
        (record, mut tries): (Record, Tries),
        trouble: &Trouble,
    ) {
        let why = match source.on_failure(path, &record, trouble, &mut tries.count).await {
            Verdict::Parked => return drop(self.failures.remove(&record.number)),
            Verdict::Retry(why) => format!("{why} ({path})"),
        };
        if trouble.may_have_ended_it() {
            self.fatal = Some((record.number, why.clone()));
        }
        self.failures.insert(record.number, why);
        if trouble.is_its_fault() {
            self.queue.add_failed(record, Tries { by: tries.by | bit, ..tries });
        } else {
            self.queue.add(record, tries);
        }
    }
}

impl Member {
    fn new(bit: u64) -> Self {
        let (has, since, size) = (Vec::new(), Instant::now(), 1);
        let (is_again, failures, is_overtaken, made_up) = (false, 0, false, 0);
        let rests_until = None;
        Self {
            bit,
            has,
            since,
            is_again,
            size,
            failures,
            is_unfit: false,
            is_overtaken,
            made_up,
            rests_until,
            backoff: BACKOFF,
        }
    }

    fn is_free(&self) -> bool {
        self.has.is_empty() && self.rests_until.is_none_or(|until| until <= Instant::now())
    }

    /// Returns whether the member is expected to be idle soon, because it is neither hanging nor
    /// backing off after a failed delivery.
    fn is_free_before_long(&self) -> bool {
        !self.backoff.has_failed() && (self.has.is_empty() || self.since.elapsed() < SLOW_ALONE)
    }

    /// Returns how long the member may take for its batch before a stall is reported.
    fn patience(&self) -> Duration {
        if self.has.len() > 1 { SLOW } else { SLOW_ALONE }
    }

    fn is_late(&self) -> bool {
        self.since.elapsed() >= self.patience()
    }

    fn has_suspect(&self) -> bool {
        self.has.first().is_some_and(|(_, tries)| tries.crashes.is_suspect())
    }

    /// Returns whether the member's batch is a retry.
    fn repeats(&self) -> bool {
        self.is_again || self.has.first().is_some_and(|(_, tries)| tries.is_repeated())
    }

    /// Returns whether the member has failed too often for the records to be the cause.
    fn fails_with_all(&self) -> bool {
        self.failures >= MOST_FAILURES
    }

    /// Updates the member's failure counts, batch size and backoff from its answer.
    fn learn(&mut self, Handled { through, trouble, took }: &Handled) {
        if *through > 0 {
            self.backoff.reset();
            self.failures = 0;
            (self.is_overtaken, self.made_up) = (false, 0);
        }
        self.is_unfit = trouble.as_ref().is_some_and(Trouble::is_unfit);
        if !self.repeats() && trouble.as_ref().is_none_or(Trouble::is_its_fault) {
            self.failures = self.failures.saturating_add(u32::from(trouble.is_some()));
            // Base the size on the records actually handled, because the rest of the batch was
            // wasted. A short batch that was handled quickly is no reason to shrink the size.
            let handled = self.has.iter().filter(|(record, _)| record.number <= *through).count();
            let size = paced(handled.max(1), *took);
            let is_easy = handled == self.has.len() && size >= handled;
            self.size = if is_easy { size.max(self.size) } else { size };
        }
        self.rests_until = trouble.as_ref().map(|trouble| Instant::now() + self.rest(trouble));
    }

    /// Returns the member's backoff after a failure.
    ///
    /// If the failure does not count as an attempt, the backoff grows exponentially. Otherwise, the
    /// member pauses briefly in two cases. A member that fails on every record, for example without
    /// its database, must not fail thousands of records per second. A member that is terminating
    /// would fail on the next record too.
    fn rest(&mut self, trouble: &Trouble) -> Duration {
        if !trouble.is_its_fault() {
            return self.backoff.next_delay();
        }
        self.backoff.reset();
        let rests = self.fails_with_all() || trouble.may_have_ended_it();
        if rests { SHORTEST_PAUSE } else { Duration::ZERO }
    }
}

const MAY_HANG: &str = ", and may hang with it, or with";
/// The maximum number of additional late members that a stall report names.
const MOST_NAMED: usize = 8;
/// The number of consecutive failures on untried records after which a member backs off after each
/// failure.
const MOST_FAILURES: u32 = 8;
/// The estimated cost of restarting a member. A singleton restarts after a second.
const START: Duration = Duration::from_secs(1);
/// The estimated cost of restarting a member's process. A singleton fails over in about 20 s.
const RESTART: Duration = Duration::from_secs(20);
/// The time that a member may spend on a single record before a stall is reported, if other records
/// are waiting. The limit is longer than for a single follower, because the member does not block
/// the other records.
const SLOW_ALONE: Duration = Duration::from_secs(60);
/// The interval at which the group's membership is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);
