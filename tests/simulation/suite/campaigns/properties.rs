//! The documented guarantees, as checks of a finished run.

use std::collections::{BTreeMap, BTreeSet};

use tellwire::BoxError;
use tellwire::testkit::Faults;

use super::RELEASES;
use super::application::{CONCURRENCY, RATE, RATE_PERIOD, TURN_TIME, bonus};
use super::history::{Attempt, End, History, Received, Stored, Subscriber};
use super::releases::Release;
use super::releases::second::{Entry, Totals, Update};
use super::workload::{MEASURED_TIME, Overload};

type Verdict = Result<(), BoxError>;

/// Returns an error with the given text unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($text)+).into());
        }
    };
}

/// Checks the donations, the states, the rows and the tasks.
pub(super) fn check_history(history: &History, stored: &Stored) -> Verdict {
    check_donations(history, stored)?;
    check_rows_and_states(history, stored)?;
    check_tasks(history, stored)?;
    check_limits(history)
}

/// Checks what each subscriber has received, and that the views of those `running` are complete.
pub(super) fn check_views(history: &History, stored: &Stored, running: &[usize]) -> Verdict {
    for (process, subscriber) in history.subscribers.iter().enumerate() {
        let mut verdict = check_updates(history, stored, subscriber);
        verdict = verdict.and_then(|()| check_reads(stored, subscriber));
        if running.contains(&process) {
            verdict = verdict.and_then(|()| check_completeness(stored, subscriber));
        }
        let Subscriber { host, release, .. } = subscriber;
        verdict.map_err(|error| format!("{error} (host {host:?}, release {release})"))?;
    }
    Ok(())
}

/// An overloaded campaign answers at least 90 % of its capacity, and sheds the other asks instead
/// of letting them time out. The other campaigns are unaffected.
pub(super) fn check_overload(Overload { hot, others }: &Overload) -> Verdict {
    let is_answered = |end: &End| matches!(end, End::Acknowledged { .. });
    let answered = hot.iter().filter(|end| is_answered(end)).count();
    let shed = hot.iter().filter(|end| **end == End::Shed).count();
    let capacity = usize::try_from(MEASURED_TIME.as_millis() / TURN_TIME.as_millis())?;
    ensure!(
        10 * answered >= 9 * capacity && shed > 0 && answered + shed == hot.len(),
        "of {} asks at a capacity of {capacity}, {answered} were answered and {shed} shed",
        hot.len()
    );
    ensure!(others.iter().all(is_answered), "the overload affects other campaigns: {others:?}");
    Ok(())
}

/// The run has exercised each feature. [`check_overload`] requires the shedding.
pub(super) fn check_coverage(history: &History, stored: &Stored, faults: Faults) -> Verdict {
    for (key, campaign) in &stored.campaigns {
        let mut releases = campaign.entries.iter().map(|entry| history.runs[entry.run].release);
        let has_all = RELEASES.iter().all(|wanted| releases.any(|release| release == *wanted));
        ensure!(has_all, "`{key}` lacks the commits of a deploy or of the rollback");
    }
    let has_declined = history.donations.iter().any(|donation| donation.end == End::Declined);
    ensure!(has_declined, "no donation was declined");
    ensure!(history.attempts.len() > stored.commits.len(), "no task was retried");
    let is_full = |attempt| concurrency_at(history, attempt) == CONCURRENCY as usize;
    ensure!(history.attempts.iter().any(is_full), "no charity has reached its concurrency");
    let is_fast = |attempt| starts_after(history, attempt) >= RATE as usize;
    ensure!(history.attempts.iter().any(is_fast), "no charity has reached its rate");
    ensure!(history.gaps() > 0, "no subscriber has received a gap");
    ensure!(has_received(history, 1, 2), "the first release has no update from the second");
    // Faults can suppress this case, but each seed is preceded by a run without events.
    ensure!(
        faults != Faults::NONE || has_received(history, 2, 1),
        "the second release has no update from the first"
    );
    Ok(())
}

/// An acknowledged donation is stored exactly once, and a donation with an unknown end at most
/// once. No other donation is stored, and a shed donation has not even run.
fn check_donations(history: &History, stored: &Stored) -> Verdict {
    let mut runs = BTreeMap::<usize, Vec<usize>>::new();
    for (number, run) in history.runs.iter().enumerate() {
        runs.entry(run.donation).or_default().push(number);
    }
    for (id, donation) in history.donations.iter().enumerate() {
        let runs = runs.remove(&id).unwrap_or_default();
        let entries = stored.campaigns[donation.campaign].entries.iter();
        let rows = Vec::from_iter(entries.map(|entry| entry.run).filter(|run| runs.contains(run)));
        let is_right = match donation.end {
            End::Acknowledged { run } => rows == [run],
            End::Unknown => rows.len() <= usize::from(donation.cents > 0),
            End::Declined | End::Failed => rows.is_empty(),
            End::Shed | End::NotRun => runs.is_empty(),
        };
        ensure!(is_right, "{donation:?} has the runs {runs:?}, of which {rows:?} are stored");
    }
    Ok(())
}

/// Each row has its donation's amount and one outcome of its task, and the rows add up to the
/// state. The fields of the second release have survived the writes of the first release.
fn check_rows_and_states(history: &History, stored: &Stored) -> Verdict {
    for (key, campaign) in &stored.campaigns {
        for (index, entry) in campaign.entries.iter().enumerate() {
            let run = history.runs[entry.run];
            let cents = history.donations[run.donation].cents;
            let expected = Entry {
                run: entry.run,
                cents,
                bonus: if run.release == Totals::NUMBER { bonus(cents) } else { 0 },
                receipts: 1,
                successors: u64::from(index + 1 < campaign.entries.len()),
            };
            ensure!(*entry == expected, "`{key}` has the row {entry:?} instead of {expected:?}");
        }
        let totals = campaign.totals;
        let expected = add_up(&campaign.entries);
        ensure!(totals == expected, "`{key}` has the state {totals:?} instead of {expected:?}");
    }
    Ok(())
}

/// Exactly the committed runs have started a task, and the attempts of a task share a token.
fn check_tasks(history: &History, stored: &Stored) -> Verdict {
    let mut tokens = BTreeMap::new();
    for attempt in &history.attempts {
        ensure!(stored.commits.contains_key(&attempt.run), "an uncommitted run has {attempt:?}");
        let token = *tokens.entry(attempt.run).or_insert(attempt.token);
        ensure!(token == attempt.token, "the token has changed in {attempt:?}");
    }
    ensure!(tokens.len() == stored.commits.len(), "a task has an outcome without an attempt");
    Ok(())
}

/// The tasks of a charity stay within its limit. An idle charity can start `CONCURRENCY` at once.
fn check_limits(history: &History) -> Verdict {
    for attempt in &history.attempts {
        let running = concurrency_at(history, attempt);
        ensure!(running <= CONCURRENCY as usize, "{running} attempts run with {attempt:?}");
        let starts = starts_after(history, attempt);
        ensure!(starts <= (RATE + CONCURRENCY) as usize, "{starts} starts follow {attempt:?}");
    }
    Ok(())
}

/// Each update describes a committed run, and arrives at most once. The updates of a campaign from
/// one process arrive in order, and with a gap wherever one of them is missing.
fn check_updates(history: &History, stored: &Stored, subscriber: &Subscriber) -> Verdict {
    let mut latest = BTreeMap::new();
    for Received { update, gaps } in subscriber.updates.iter().copied() {
        let Some(place) = stored.commits.get(&update.run).copied() else {
            return Err(format!("{update:?} was published, but not committed").into());
        };
        let entries = stored.entries_until(place);
        let knows_bonus = subscriber.release == Totals::NUMBER;
        let bonus = if knows_bonus { entries[place.index].bonus } else { 0 };
        let expected = Update { run: update.run, raised: add_up(entries).raised, bonus };
        ensure!(update == expected, "{update:?} has arrived instead of {expected:?}");

        let publisher = history.runs[update.run].process;
        let previous = latest.insert((publisher, place.campaign), (place.index, gaps));
        let Some((previous, earlier_gaps)) = previous else { continue };
        ensure!(previous < place.index, "{update:?} is repeated or out of order");
        let skipped = &entries[previous + 1..place.index];
        let has_loss = skipped.iter().any(|entry| history.runs[entry.run].process == publisher);
        ensure!(!has_loss || gaps > earlier_gaps, "{update:?} follows a loss without a gap");
    }
    Ok(())
}

/// Each read returns a committed state, whichever release has written the state.
fn check_reads(stored: &Stored, subscriber: &Subscriber) -> Verdict {
    for (key, totals) in &subscriber.reads {
        let entries = stored.campaigns[key].entries.get(..usize::try_from(totals.count)?);
        let mut expected = add_up(entries.unwrap_or_default());
        // The order of the receipts among the donations is not recorded.
        expected.receipts = totals.receipts.min(totals.count);
        if subscriber.release != Totals::NUMBER {
            expected.matched = 0;
        }
        ensure!(*totals == expected, "a read of `{key}` has {totals:?} instead of {expected:?}");
    }
    Ok(())
}

/// A subscriber that reads again at each gap has read or received every donation.
fn check_completeness(stored: &Stored, subscriber: &Subscriber) -> Verdict {
    let received = BTreeSet::from_iter(subscriber.updates.iter().map(|seen| seen.update.run));
    for (key, campaign) in &stored.campaigns {
        let reads = subscriber.reads.iter().filter(|(campaign, _)| campaign == key);
        let read = reads.map(|(_, totals)| totals.count).max().unwrap_or_default();
        let mut unread = campaign.entries.iter().skip(usize::try_from(read)?);
        let lost = unread.find(|entry| !received.contains(&entry.run));
        ensure!(lost.is_none(), "the update for {lost:?} of `{key}` was lost without a gap");
    }
    Ok(())
}

fn add_up(entries: &[Entry]) -> Totals {
    Totals {
        count: entries.len() as u64,
        raised: entries.iter().map(|entry| entry.cents).sum(),
        matched: entries.iter().map(|entry| entry.bonus).sum(),
        receipts: entries.iter().map(|entry| entry.receipts).sum(),
    }
}

/// Counts the attempts of a charity that are running at the start of one of its attempts.
fn concurrency_at(history: &History, attempt: &Attempt) -> usize {
    let others = history.attempts.iter().filter(|other| other.charity == attempt.charity);
    others.filter(|other| (other.began..other.stepped).contains(&attempt.began)).count()
}

/// Counts the starts of a charity in the period that begins with one of its attempts.
fn starts_after(history: &History, attempt: &Attempt) -> usize {
    let period = attempt.began..attempt.began + RATE_PERIOD;
    let others = history.attempts.iter().filter(|other| other.charity == attempt.charity);
    others.filter(|other| period.contains(&other.began)).count()
}

/// Returns whether a subscriber of one release has received an update from another release.
fn has_received(history: &History, receiver: u8, publisher: u8) -> bool {
    let subscribers = history.subscribers.iter().filter(|process| process.release == receiver);
    let mut updates = subscribers.flat_map(|subscriber| &subscriber.updates);
    updates.any(|seen| history.runs[seen.update.run].release == publisher)
}
