//! Exhaustive tests of the life of a stored message.

use super::*;
use crate::deterministic::HashSet;
use crate::service::redelivery::BACKOFF;
use crate::store::pending::Attributes;

const START: u64 = 1_000_000_000;
const HOUR: u64 = 3_600_000;
const MAX_ATTEMPTS: u32 = 3;

/// The ways in which a delivery can end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Success,
    Failure,
    /// The entity cannot start.
    NotStarted,
    /// The store fails, and the same host tries again.
    Outage,
    /// The host stops in an orderly way while the handler runs.
    Deploy,
    Crash,
}

const ENDS: [End; 6] =
    [End::Success, End::Failure, End::NotStarted, End::Outage, End::Deploy, End::Crash];

/// One message, its current host, and what has happened since its last outcome.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    status: Option<RowStatus>,
    is_marked_here: bool,
    opened_at: u64,
    now: u64,
    failures: u32,
    crashes: u32,
    dead_letters: u32,
}

impl World {
    fn new(status: RowStatus) -> Self {
        let status = Some(status);
        let now = START;
        Self {
            status,
            is_marked_here: false,
            opened_at: 0,
            now,
            failures: 0,
            crashes: 0,
            dead_letters: 0,
        }
    }

    fn is_waiting(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.due != PARKED)
    }

    fn life<'a>(&'a self, recurrence: Option<&'a Recurrence>) -> Life<'a> {
        let status = self.status.as_ref().unwrap();
        Life { status, recurrence, is_marked_here: self.is_marked_here }
    }

    fn apply(&mut self, recurrence: Option<&Recurrence>, event: Event<'_>) {
        let transition = self.life(recurrence).after(event, self.now);
        self.dead_letters += u32::from(matches!(transition, Transition::Exhausted(_)));
        self.is_marked_here = matches!(event, Event::Mark);
        self.status = transition.into_change().unwrap_or_else(|| self.status.clone());
    }

    /// Waits until the message is due, and delivers it as the runtime does.
    fn deliver(mut self, recurrence: Option<&Recurrence>, end: End) -> Self {
        self.now = self.now.max(self.life(recurrence).status.due);
        let letters = self.dead_letters;
        match self.life(recurrence).admission(self.opened_at) {
            Admission::Run => {}
            Admission::GiveUp => {
                assert!(self.crashes >= 3, "only crashes may count as crashes: {self:?}");
                self.apply(recurrence, Event::TooManyCrashes);
                assert_eq!(self.dead_letters, letters + 1);
                return self;
            }
            _ => self.apply(recurrence, Event::Mark),
        }
        assert_eq!(self.life(recurrence).status.attempts, self.failures, "{self:?}");
        match end {
            End::Success => {
                self.apply(recurrence, Event::Success);
                (self.failures, self.crashes) = (0, 0);
            }
            End::NotStarted if recurrence.is_some() => {
                let scheduled = self.life(recurrence).status.scheduled;
                self.apply(recurrence, failure(FailureKind::BeforeHandler));
                self.crashes = 0;
                let status = self.life(recurrence).status;
                assert_eq!((status.scheduled, self.dead_letters), (scheduled, letters));
                assert!(status.due > self.now);
            }
            End::Failure | End::NotStarted => {
                let has_run = end == End::Failure;
                let kind = if has_run { FailureKind::Handler } else { FailureKind::BeforeHandler };
                self.apply(recurrence, failure(kind));
                (self.failures, self.crashes) = ((self.failures + 1) % MAX_ATTEMPTS, 0);
                assert_eq!(self.dead_letters, letters + u32::from(self.failures == 0));
            }
            End::Outage => {}
            End::Deploy => self.apply(recurrence, Event::Release),
            End::Crash => (self.is_marked_here, self.crashes) = (false, self.crashes + 1),
        }
        if matches!(end, End::Deploy | End::Crash) {
            self.now += 1_000;
            self.opened_at = self.now;
        }
        self
    }
}

fn failure(kind: FailureKind) -> Event<'static> {
    Event::Failure { error: "no", kind, max_attempts: MAX_ATTEMPTS, backoff: &BACKOFF, random: 7 }
}

/// Calls `check` on each world that up to eight deliveries can reach.
fn explore(check: impl Fn(&World, Option<&Recurrence>)) {
    let post = RowStatus { scheduled: START, ..RowStatus::default() };
    let hourly = Recurrence::Every(HOUR);
    for (status, recurrence) in [(post, None), (timed(START), None), (timed(START), Some(&hourly))]
    {
        let mut worlds = HashSet::from_iter([World::new(status)]);
        for _ in 0..8 {
            let waiting = worlds.iter().filter(|world| world.is_waiting());
            let next =
                waiting.flat_map(|world| ENDS.map(|end| world.clone().deliver(recurrence, end)));
            worlds = next.collect();
            for world in &worlds {
                check(world, recurrence);
            }
        }
        assert!(worlds.len() > 20);
    }
}

#[test]
fn message_is_parked_only_with_one_dead_letter_and_never_if_it_recurs() {
    explore(|world, recurrence| match (&world.status, recurrence) {
        (_, Some(_)) => assert!(world.is_waiting(), "{world:?}"),
        (Some(RowStatus { due: PARKED, error, .. }), None) => {
            assert!(world.dead_letters == 1 && error.is_some(), "{world:?}");
        }
        (_, None) => assert_eq!(world.dead_letters, 0, "{world:?}"),
    });
}

#[test]
fn healthy_handler_gets_its_turn_from_every_state() {
    explore(|world, recurrence| {
        let mut world = world.clone();
        if world.status.is_none() {
            return;
        }
        let first = world.life(recurrence).status.scheduled;
        // One delivery may give up, after which an operator or a trial follows.
        for _ in 0..2 {
            if world.status.is_some() && !world.is_waiting() {
                world.apply(recurrence, Event::Retry);
                (world.failures, world.crashes) = (0, 0);
            }
            if world.status.is_some() {
                world = world.deliver(recurrence, End::Success);
            }
        }
        let next = world.status.as_ref().map(|status| status.scheduled);
        assert_eq!(next.is_some(), recurrence.is_some(), "{world:?}");
        assert!(next.is_none_or(|next| next > first && (next - START) % HOUR == 0), "{world:?}");
    });
}

#[test]
fn handler_that_always_crashes_is_stopped_from_every_state() {
    explore(|world, recurrence| {
        let mut crashing = world.clone();
        for _ in 0..5 {
            if crashing.is_waiting() && crashing.dead_letters == world.dead_letters {
                crashing = crashing.deliver(recurrence, End::Crash);
            }
        }
        assert!(!world.is_waiting() || crashing.dead_letters > world.dead_letters, "{world:?}");
    });
}

#[test]
fn correct_clock_changes_nothing_and_cancellation_always_removes() {
    explore(|world, recurrence| {
        if world.status.is_some() {
            let life = world.life(recurrence);
            assert_eq!(
                life.after(Event::ClockCorrected { backoff: &BACKOFF }, world.now),
                Transition::Unchanged
            );
            assert_eq!(life.after(Event::Cancel, world.now), Transition::Removed);
        }
    });
}

#[test]
fn pauses_between_trials_grow_up_to_a_limit() {
    let recurrence = Some(&Recurrence::Every(1_000));
    let mut world = World::new(timed(START));
    let mut pauses = Vec::new();
    while pauses.len() < 12 {
        let letters = world.dead_letters;
        world = world.deliver(recurrence, End::Crash);
        let pause = world.life(recurrence).status.due.saturating_sub(world.now) / 60_000;
        pauses.extend((world.dead_letters > letters).then_some(pause));
    }
    assert_eq!(pauses, [1, 1, 2, 4, 9, 18, 36, 72, 145, 290, 360, 360]);
}

#[test]
fn corrected_clock_pulls_back_occurrences_and_retries_but_not_deadlines() {
    let ahead = START + 720 * HOUR + 5;
    let corrected = |status: &RowStatus, recurrence| {
        let life = Life { status, recurrence, is_marked_here: false };
        life.after(Event::ClockCorrected { backoff: &BACKOFF }, START)
            .into_change()
            .flatten()
            .map(|status| status.due)
    };
    assert_eq!(corrected(&timed(ahead), Some(&Recurrence::Every(HOUR))), Some(START + 5));
    assert_eq!(corrected(&timed(ahead), None), None);
    let retry = RowStatus { due: ahead, attempts: 1, ..timed(START - 1) };
    assert_eq!(corrected(&retry, None), Some(START));
}

fn row(id: u64, status: RowStatus) -> PendingRow {
    let (format, message) = Default::default();
    let attributes = Attributes::default();
    PendingRow { id, name: None, status, recurrence: None, format, message, attributes }
}

/// Returns the IDs in the order of their attempts. Posts have the IDs from 0, and timed rows from
/// 100.
fn order(posts: &[u64], timed_rows: &[u64]) -> Vec<u64> {
    let post = |time: &u64| RowStatus { scheduled: *time, ..RowStatus::default() };
    let statuses = (0..).zip(posts.iter().map(post));
    let statuses = statuses.chain((100..).zip(timed_rows.iter().copied().map(timed)));
    let rows = statuses.map(|(id, status)| row(id, status)).collect();
    let mut lineup = Lineup::new(DueRows { rows, next_due: None });
    std::iter::from_fn(|| lineup.pop(1_000)).map(|row| row.id).collect()
}

#[test]
fn messages_are_attempted_in_the_order_of_their_times() {
    for posts in 0..64 {
        let times = |is_post| (1..=6).filter(move |time| (posts >> (time - 1) & 1 == 1) == is_post);
        let [posts, timed] = [true, false].map(|is_post| Vec::from_iter(times(is_post)));
        let time_of = |id| if id < 100 { posts[id] } else { timed[id - 100] };
        let ids = order(&posts, &timed).into_iter().map(|id| usize::try_from(id).unwrap());
        assert!(ids.map(time_of).eq(1..=6));
    }
}

#[test]
fn posts_keep_their_order_whatever_their_clocks_say() {
    assert_eq!(order(&[9, 1], &[5]), [100, 0, 1]);
    assert_eq!(order(&[START, 1], &[5]), [0, 1, 100]);
}

#[test]
fn rows_that_have_not_been_read_are_not_overtaken() {
    assert_eq!(order(&[1; 32], &[5]), Vec::from_iter(0..32));
    assert_eq!(order(&[5], &[1; 32]), Vec::from_iter(100..132));
}
