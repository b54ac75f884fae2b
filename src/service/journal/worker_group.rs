//! Worker groups (competing consumers): the scheduler that assigns each record of a journal to one
//! member of a group.
//!
//! ```text
//!                  ┌─▶ busy member: gets no further batch ───┐
//! read ─▶ queue ───┼─▶ idle member: gets the next records    ├─ unhandled records are requeued,
//!            ▲     └─▶ failed member: waits out its backoff  │  and a failed record backs off
//!            └───────────────────────────────────────────────┘
//! ```

mod member;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::member::{MAX_CONSECUTIVE_FAILURES, Member};
use super::follow::{BATCH_TIMEOUT, SERVICE_PATH, batch_result};
use super::link::wait_for_link;
use super::pdu::{Batch, BatchResult, Failure};
use super::queue::{Assignee, Attempts, MAX_QUEUED_RECORDS, Queue};
use super::retry::Verdict;
use super::source::{Scheduler, Source};
use super::status::DeliveryMode;
use crate::deterministic::HashMap;
use crate::node::clock::sleep_until;
use crate::node::{AskError, RemoteRef};
use crate::path::ActorPath;
use crate::service::group::Group;
use crate::service::oversized::is_too_large;
use crate::store::{Progress, Record};

/// Delivers each record to one member of a group.
pub(super) struct GroupScheduler {
    group: Group,
    queue: Queue,
    /// The last record that was read.
    last_read: u64,
    /// The progress before this delivery started.
    prior_progress: Progress,
    /// A parked record that is waiting to be retried by the next idle member.
    parked_retry: Option<Record>,
    /// Whether the most recent retry was of a parked record. Parked records alternate with recently
    /// failed records.
    last_retry_was_parked: bool,
    members: HashMap<ActorPath, Member>,
    /// The [bit](Assignee::bit) assigned to the newest member.
    last_bit: u64,
    /// The latest failure of each unhandled record, keyed by record number.
    failures: BTreeMap<u64, String>,
    /// The round-robin position: the index of the member that is offered records first.
    cursor: usize,
    /// The number and the failure of the most recently processed record, if that record may have
    /// terminated its member.
    fatal_failure: Option<(u64, String)>,
    answers: JoinSet<(ActorPath, Result<BatchResult, AskError>)>,
}

impl Scheduler for GroupScheduler {
    fn mode(&self) -> DeliveryMode {
        DeliveryMode::Share
    }

    async fn run(&mut self, source: &mut Source) {
        let mut commits = source.store.committed();
        let mut generation = None;
        loop {
            if generation != Some(source.generation) {
                generation = Some(source.generation);
                self.reset(source).await;
            }
            commits.mark_unchanged();
            if !source.may_deliver() {
                return self.finish(source).await;
            }
            if !self.queue.is_full() {
                self.fill_queue(source).await;
            }
            if generation != Some(source.generation) {
                // A failover has lost records that were already read. Those records must not be
                // confirmed.
                continue;
            }
            self.assign(source).await;
            self.check_stall(source);
            let is_idle = self.is_idle();
            let delay = self.next_wakeup();
            if is_idle {
                // Records handled before this delivery started produce no answer, so confirm them
                // here.
                source.confirm(self.last_read);
                source.save();
            }
            if self.answers.is_empty() {
                source.mark_idle();
            }
            tokio::select! { biased;
                Some(Ok((member, answer))) = self.answers.join_next() => {
                    self.on_answer(source, &member, batch_result(answer)).await;
                }
                changed = commits.changed() => if changed.is_err() { return },
                // Members may have joined or left, or a backoff may have expired.
                () = sleep(delay), if !is_idle || source.status.has_failing() => {}
                () = sleep_until(source.parked_retries.backoff_until) => {}
            }
        }
    }
}

impl GroupScheduler {
    pub(super) fn new(group: Group) -> Self {
        let queue = Queue::default();
        let members = HashMap::default();
        let answers = JoinSet::new();
        Self {
            group,
            queue,
            last_read: 0,
            prior_progress: Progress::default(),
            parked_retry: None,
            last_retry_was_parked: false,
            members,
            last_bit: 1,
            failures: BTreeMap::new(),
            cursor: 0,
            fatal_failure: None,
            answers,
        }
    }

    /// Resets the scheduler to the confirmed offset. Records that are currently assigned to members
    /// will be delivered again.
    async fn reset(&mut self, source: &mut Source) {
        *self = Self::new(self.group.clone());
        (self.last_read, self.prior_progress) = (source.confirmed(), source.load_progress().await);
        self.prior_progress.unhandled.sort_unstable();
        let Progress { last: last_handled, unhandled } = &self.prior_progress;
        let unhandled = unhandled.iter().filter(|number| **number > self.last_read).count() as u64;
        source.status.set_delivered(last_handled.saturating_sub(unhandled).max(self.last_read));
    }

    /// Waits for the batches in flight, without assigning further records.
    async fn finish(&mut self, source: &mut Source) {
        while let Some(answer) = self.answers.join_next().await {
            if let Ok((member, answer)) = answer {
                self.on_answer(source, &member, batch_result(answer)).await;
            }
        }
    }

    async fn fill_queue(&mut self, source: &mut Source) {
        match source.read(self.last_read, MAX_QUEUED_RECORDS).await {
            Ok(records) => {
                self.last_read = records.last().map_or(self.last_read, |record| record.number);
                let Progress { last: last_handled, unhandled } = &self.prior_progress;
                let is_unhandled = |record: &Record| {
                    record.number > *last_handled || unhandled.binary_search(&record.number).is_ok()
                };
                let records = records.into_iter().filter(is_unhandled);
                for record in records {
                    self.queue.add(record, Attempts::default());
                }
            }
            Err(error) => source.record_stall(self.last_read + 1, error.to_string()),
        }
    }

    fn is_idle(&self) -> bool {
        let has_waiting = self.queue.first().is_some() || self.parked_retry.is_some();
        !has_waiting && self.members.values().all(|member| member.assigned.is_empty())
    }

    /// Returns how long to sleep if no answer arrives: until the next backoff expires, but at most
    /// `POLL_INTERVAL`.
    fn next_wakeup(&self) -> Duration {
        let now = Instant::now();
        let deadlines = self.members.values().filter_map(|member| member.backoff_until);
        let member_delays =
            deadlines.filter(|deadline| *deadline > now).map(|deadline| deadline - now);
        member_delays
            .chain(self.queue.next_backoff_expiry())
            .min()
            .map_or(POLL_INTERVAL, |delay| delay.min(POLL_INTERVAL))
    }

    /// Assigns records to idle members.
    async fn assign(&mut self, source: &mut Source) {
        // Fetch a parked record even if the group is empty, because a waiting record keeps the
        // scheduler polling for members.
        if self.parked_retry.is_none() {
            self.parked_retry = source.next_retry().await;
        }
        let present = self.group.members();
        source.status.retain_failing(|member| present.contains(member));
        self.members.retain(|path, member| !member.assigned.is_empty() || present.contains(path));
        let first = self.queue.first().or(self.parked_retry.as_ref().map(|record| record.number));
        match (first, &self.fatal_failure) {
            _ if !present.is_empty() => source.clear_empty_group(),
            (Some(_), Some((number, reason))) => source.record_empty_group_after(*number, reason),
            (Some(first), None) => source.record_empty_group(first),
            (None, _) => {}
        }
        let candidates = self.register_members(&present);
        source.status.is_unreachable.store(candidates == 0 && !self.is_idle(), Ordering::Relaxed);
        let healthy = self.mask_of(|member| member.backoff_until.is_none());
        let working = self.mask_of(|member| !member.always_fails());
        let suspects = self.members.iter().filter(|(_, member)| member.has_suspect());
        let mut suspects: Vec<_> = suspects.map(|(path, _)| path.clone()).collect();
        let fair_share = self.queue.len().div_ceil(present.len().max(1));
        // Use round-robin. Otherwise, one member would get all records that arrive singly, and
        // every retry of those records.
        let first = self.cursor % present.len().max(1);
        for (index, path) in
            present.iter().cloned().enumerate().cycle().skip(first).take(present.len())
        {
            let Some(member) = self.members.get_mut(&path).filter(|member| member.is_free()) else {
                continue;
            };
            let assignee = Assignee {
                bit: member.bit,
                candidates,
                healthier: candidates & if member.always_fails() { working } else { healthy },
                has_suspect: suspects.iter().any(|suspect| suspect.address() == path.address()),
                always_fails: member.always_fails(),
                last_attempt_policy: member.backoff_until.map(|_| source.retry),
            };
            let prefer_repeated =
                self.queue.should_repeat_next(self.parked_retry.is_some(), assignee.always_fails);
            let parked_retry = self.parked_retry.take_if(|_| {
                prefer_repeated && !(self.last_retry_was_parked && self.queue.has_due_for(assignee))
            });
            member.is_parked_retry = parked_retry.is_some();
            self.last_retry_was_parked =
                if prefer_repeated { member.is_parked_retry } else { self.last_retry_was_parked };
            member.assigned = match parked_retry {
                Some(record) => vec![(record, Attempts::default())],
                None => {
                    self.queue.take(member.batch_size.min(fair_share), prefer_repeated, assignee)
                }
            };
            if !member.assigned.is_empty() {
                (member.assigned_at, self.cursor) = (Instant::now(), index + 1);
                suspects.extend(member.has_suspect().then(|| path.clone()));
                self.send_batch(source, path);
                if self.parked_retry.is_none() {
                    self.parked_retry = source.next_retry().await;
                }
            } else if !prefer_repeated {
                // The queue has nothing to assign. If `prefer_repeated` is set, a due record may
                // still suit another member.
                return;
            }
        }
    }

    /// Registers new members, and returns the mask of all members that are expected to be idle
    /// soon.
    fn register_members(&mut self, present: &[ActorPath]) -> u64 {
        let mut candidates = 0;
        for path in present {
            let member = self.members.entry(path.clone()).or_insert_with(|| {
                self.last_bit = self.last_bit.rotate_left(1);
                Member::new(self.last_bit)
            });
            candidates |= if member.will_be_free_soon() { member.bit } else { 0 };
        }
        candidates
    }

    fn mask_of(&self, predicate: fn(&Member) -> bool) -> u64 {
        self.members
            .values()
            .filter(|member| predicate(member))
            .fold(0, |mask, member| mask | member.bit)
    }

    /// Reports a stall for the member that has had its records the longest, if the member is late
    /// or its node is silent. The report also names other late members.
    fn check_stall(&self, source: &Source) {
        let busy = || self.members.iter().filter(|(_, member)| !member.assigned.is_empty());
        let Some((path, member)) =
            busy().min_by_key(|(_, member)| (!member.is_late(), member.assigned_at))
        else {
            return;
        };
        let describe_others = || {
            let mut description = match member.assigned.len() - 1 {
                0 => String::new(),
                1 => format!("{MAY_BE_STUCK} the other record in its batch"),
                count => format!("{MAY_BE_STUCK} any of the {count} other records in its batch"),
            };
            let others =
                busy().filter(|(other_path, other)| *other_path != path && other.is_late());
            let others: BTreeSet<_> = others.map(|(other, _)| other.to_string()).collect();
            if !others.is_empty() {
                let named: Vec<_> =
                    others.iter().take(MAX_LISTED_MEMBERS).map(String::as_str).collect();
                description += &format!(
                    "; other late members ({} in total): {}",
                    others.len(),
                    named.join(", ")
                );
            }
            description
        };
        let node = path.address().unwrap_or(source.core.address());
        let first = member.assigned.first().map(|(record, _)| record.number);
        if let Some((first, peer)) = first.zip(source.core.peers.get(node)) {
            let elapsed = member.assigned_at.elapsed();
            let threshold = member.stall_threshold();
            source.check_stall(
                first,
                &path.to_string(),
                &peer,
                elapsed,
                threshold,
                describe_others,
            );
        }
    }

    /// Sends a member its assigned records as a batch.
    fn send_batch(&mut self, source: &mut Source, path: ActorPath) {
        let assigned = self.members.get(&path).into_iter().flat_map(|member| &member.assigned);
        let batch = source.build_batch(&path, assigned.map(|(record, _)| record), true);
        let node = path.address().unwrap_or(source.core.address());
        let service = RemoteRef::to_service(&source.core, SERVICE_PATH, node);
        let answer = async move {
            let answer = match (service, batch) {
                (Some(service), Ok(batch)) => match wait_for_link(&service).await {
                    Ok(()) => ask_within_limit(&service, batch).await,
                    Err(error) => Err(error),
                },
                (_, Err(error)) => Ok(Failure::undelivered(error.to_string()).into()),
                (None, _) => {
                    Ok(Failure::undelivered("the member has no address".to_owned()).into())
                }
            };
            (path, answer)
        };
        source.core.tasks.spawn_in(&mut self.answers, answer);
    }

    /// Processes a member's answer: requeues or parks the unhandled records, and advances the
    /// offset.
    async fn on_answer(&mut self, source: &mut Source, path: &ActorPath, result: BatchResult) {
        self.update_health(source, path, &result);
        let Some(member) = self.members.get_mut(path) else { return };
        let mut assigned = std::mem::take(&mut member.assigned);
        if std::mem::take(&mut member.is_parked_retry) {
            let record = assigned.pop().map(|(record, _)| record);
            return source.finish_retry(record, result).await;
        }
        let BatchResult { through, failure, .. } = result;
        let bit = member.bit;
        let handled = assigned.partition_point(|(record, _)| record.number <= through);
        for (record, _) in assigned.drain(..handled) {
            drop(self.failures.remove(&record.number));
        }
        let failure = failure.map(|failure| self.count_crashes(&mut assigned, failure));
        let mut unhandled = assigned.into_iter();
        // The failure applies to the first unhandled record.
        if let Some((failure, (record, attempts))) =
            failure.and_then(|failure| Some((failure, unhandled.next()?)))
        {
            self.on_failure(source, path, bit, record, attempts, &failure).await;
        }
        for (record, attempts) in unhandled {
            self.queue.add(record, attempts);
        }
        let mut unhandled = self.unhandled_numbers();
        source.confirm(unhandled.iter().min().map_or(self.last_read, |first| first - 1));
        // Some records that were left unhandled before this delivery started may not have been read
        // again yet.
        let Progress { last: last_handled, unhandled: prior_unhandled } = &self.prior_progress;
        unhandled.extend(prior_unhandled.iter().filter(|number| **number > self.last_read));
        source.update_progress(self.last_read.max(*last_handled), unhandled);
        // The offset advances up to the first unhandled record, so only that record can stall the
        // group.
        let next = source.confirmed() + 1;
        if let Some(reason) = self.failures.get(&next) {
            source.record_stall(next, reason.clone());
        }
    }

    /// Counts a crash against each record in `assigned` if the link was lost, and returns the
    /// failure of the first record.
    ///
    /// A lost link counts as a failed attempt only if the record was already a suspect and was
    /// delivered alone.
    fn count_crashes(&mut self, assigned: &mut [(Record, Attempts)], failure: Failure) -> Failure {
        if !failure.is_link_lost() {
            return failure;
        }
        for (_, attempts) in assigned.iter_mut() {
            attempts.crashes.increment();
        }
        if !matches!(assigned, [(_, attempts)] if attempts.crashes.is_culprit()) {
            return failure;
        }
        self.queue.charge(true, PROCESS_RESTART_COST);
        Failure::suspected_crash()
    }

    /// Updates the health of the members from an answer, and charges the batch's time to the queue.
    fn update_health(&mut self, source: &Source, path: &ActorPath, result: &BatchResult) {
        if result.through > 0 {
            source.status.retain_failing(|member| member != path);
            // A repeated record is delivered alone, so only the first record can have earlier
            // failures.
            let first = self.members.get(path).and_then(|member| member.assigned.first());
            let failed = first.map_or(0, |(_, attempts)| attempts.failed_members);
            for member in self.members.values_mut() {
                member.is_overtaken = member.always_fails() || member.rejects_type;
                member.handled_by_others =
                    member.handled_by_others.saturating_add(u32::from(member.bit & failed != 0));
            }
        }
        let Some(member) = self.members.get_mut(path) else { return };
        member.update_health(result);
        let fault = result.failure.as_ref().filter(|failure| failure.counts_as_attempt());
        if result.through > 0 || fault.is_some() {
            self.fatal_failure = None;
            let restart_cost = fault
                .filter(|failure| failure.may_have_stopped_actor())
                .map_or(Duration::ZERO, |_| ACTOR_RESTART_COST);
            self.queue.charge(member.is_retrying(), member.assigned_at.elapsed() + restart_cost);
        }
        // A failure on a repeated record is no evidence against the member.
        let is_unhealthy = member.is_overtaken && !member.is_retrying()
            || member.handled_by_others >= MAX_CONSECUTIVE_FAILURES;
        let refusal =
            result.failure.as_ref().filter(|_| member.rejects_type && member.is_overtaken);
        let Some(fault) = fault.filter(|_| is_unhealthy).or(refusal) else { return };
        source.status.record_failing_member(&source.core, path, &fault.to_string());
    }

    /// Returns the numbers of the records that were read but are not yet handled.
    fn unhandled_numbers(&self) -> Vec<u64> {
        let members = self.members.values().filter(|member| !member.is_parked_retry);
        let in_flight =
            members.flat_map(|member| &member.assigned).map(|(record, _)| record.number);
        in_flight.chain(self.queue.numbers()).collect()
    }

    /// Queues a record for another attempt, unless the retry policy parks the record.
    async fn on_failure(
        &mut self,
        source: &mut Source,
        path: &ActorPath,
        bit: u64,
        record: Record,
        mut attempts: Attempts,
        failure: &Failure,
    ) {
        let reason = match source.on_failure(path, &record, failure, &mut attempts.count).await {
            Verdict::Parked => return drop(self.failures.remove(&record.number)),
            Verdict::Retry(reason) => format!("{reason} ({path})"),
        };
        if failure.may_have_stopped_actor() {
            self.fatal_failure = Some((record.number, reason.clone()));
        }
        self.failures.insert(record.number, reason);
        if failure.counts_as_attempt() {
            self.queue.add_failed(
                record,
                Attempts { failed_members: attempts.failed_members | bit, ..attempts },
            );
        } else {
            self.queue.add(record, attempts);
        }
    }
}

/// Sends as many of a batch's records as fit into a message. The result does not cover the other
/// records, so they return to the queue.
async fn ask_within_limit(service: &RemoteRef, mut batch: Batch) -> Result<BatchResult, AskError> {
    loop {
        let answer = service.ask_if_up(&batch, BATCH_TIMEOUT).await;
        if batch.records.len() <= 1 || !answer.as_ref().is_err_and(is_too_large) {
            return answer;
        }
        batch.records.truncate(batch.records.len() / 2);
    }
}

const MAY_BE_STUCK: &str = ", and may be stuck on it or on";
/// The maximum number of additional late members that a stall report names.
const MAX_LISTED_MEMBERS: usize = 8;
/// The estimated cost of restarting a member. A singleton restarts after a second.
const ACTOR_RESTART_COST: Duration = Duration::from_secs(1);
/// The estimated cost of restarting a member's process. Without a roster, a singleton takes this
/// long to fail over.
const PROCESS_RESTART_COST: Duration = Duration::from_secs(20);
/// The interval at which the group's membership is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
