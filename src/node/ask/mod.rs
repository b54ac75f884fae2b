//! Pending asks: the table of asks to a peer that are waiting for a reply, and their timeouts.
//!
//! A timer per ask would cost as much as the rest of this module, and few timers would ever fire.
//! Instead, a single task watches the deadlines of all asks to a peer, from the first ask until no
//! ask is pending:
//!
//! ```text
//! open(1 s)  open(60 s)       open(60 s)      open(2 s)
//!    |          |                |               |            deadlines, including completed asks
//!    ├─ expire ─┼────────▶ 1 s   |               |
//!               ├─ expire ───────┼──── 60 s ─────┤ earlier_deadline
//!                                                ├─ expire ──▶ 2 s
//! ```

pub(crate) mod reply_slot;
mod reserve;
pub(crate) mod unanswered;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::future::Future;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::reserve::Reserve;
use crate::codec::{CodecEntry, DecodeError, RemoteMessage};
use crate::event::Reason;
use crate::format::{Described, Usage, decode_message, decode_success};
#[cfg(any(feature = "admin", feature = "entities"))]
use crate::node::ask::unanswered::UnresponsiveActor;
use crate::node::ask::unanswered::{Unanswered, is_service};
use crate::node::clock::now;
use crate::node::outbox::acks::{LaneCounts, Position};

/// The callback that completes an ask. The callback is called once, with the encoded reply or with
/// the reason for the failure.
pub(crate) trait Completion: Send + Sync {
    /// Accepts the outcome, and returns the caller's waker if the caller is waiting.
    fn complete(&self, answer: Answer<'_>) -> Option<Waker>;
}

/// The outcome of an ask.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Answer<'a> {
    Reply(EncodedReply<'a>),
    /// The ask failed for the given reason.
    Failed(Reason),
    /// The actor failed the ask with an error message.
    ActorFailed(&'a str),
    /// The ask timed out.
    TimedOut,
}

/// A reply as its sender has encoded it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct EncodedReply<'a> {
    pub(crate) wire_name: &'a str,
    /// `None` if this node has no codec for the wire name.
    pub(crate) codec: Option<&'static CodecEntry>,
    /// The sender's format, if it has a layout.
    pub(crate) described: Option<Described<'a>>,
    pub(crate) payload: &'a [u8],
}

impl<'a> EncodedReply<'a> {
    /// Creates a reply without a description.
    #[cfg(test)]
    pub(crate) const fn plain(
        wire_name: &'a str,
        codec: Option<&'static CodecEntry>,
        payload: &'a [u8],
    ) -> Self {
        Self { wire_name, codec, described: None, payload }
    }

    #[inline]
    pub(crate) fn decode<R: RemoteMessage>(self) -> Result<R, DecodeError> {
        match self.described.filter(|described| !described.is_plain(self.codec)) {
            Some(described) => described.decode(self.payload),
            None => decode_message(self.codec, self.wire_name, self.payload),
        }
    }

    /// Decodes a reply for which [`decode`](Self::decode) has returned `error`, if the reply
    /// differs from an `R` only in its refusal.
    #[cold]
    #[inline(never)]
    fn decode_success<R: RemoteMessage>(&self, error: DecodeError) -> Result<R, DecodeError> {
        let registry = self.described.map(|described| described.registry);
        let format = self.described.map_or(self.wire_name, |it| it.description.format());
        decode_success(error, Usage::Message, registry, format, self.payload)
    }

    /// Returns the payload in this node's layout, if the node has the type.
    pub(crate) fn local_payload(self) -> Result<Cow<'a, [u8]>, DecodeError> {
        let convert = |described: Described<'_>| described.to_local(self.codec, self.payload);
        self.described.map_or(Ok(self.payload.into()), convert)
    }
}

/// The pending asks to a peer: at most `limit` at a time, and a [reserve](Reserve).
#[derive(Debug)]
pub(crate) struct Asks {
    inner: Mutex<AskTable>,
    limit: usize,
    /// Wakes the deadline task when a new deadline is earlier than the task's timer.
    earlier_deadline: Arc<Notify>,
}

/// A newly registered ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Opened {
    pub(crate) correlation: u64,
    /// Whether no deadline task is running. If so, the caller must run [`watch`], even if the node
    /// is stopping.
    pub(crate) is_unwatched: bool,
}

#[derive(Debug, Default)]
struct AskTable {
    pending: HashMap<u64, PendingAsk, BuildHasherDefault<CorrelationHasher>>,
    reserve: Reserve,
    last_correlation: u64,
    /// The deadlines of pending asks and, until they are pruned, of completed asks.
    deadlines: BinaryHeap<Reverse<(Instant, u64)>>,
    /// The time at which the deadline task next checks the deadlines, or `None` if no task is
    /// running.
    next_check: Option<Instant>,
    /// The last two ranges of frames to the peer that were lost or discarded, with the reasons.
    /// Asks in these ranges fail.
    ///
    /// Two ranges are kept because the frames that were written when a link ended can be followed
    /// immediately by the unwritten frames, which have another reason.
    failed_ranges: [Option<(LaneCounts, Reason)>; 2],
    unanswered: Unanswered,
}

struct PendingAsk {
    /// The local path of the target actor.
    target: Arc<str>,
    completion: Arc<dyn Completion>,
    /// The ask's position among the frames to the peer, or `None` until the position is known.
    position: Option<Position>,
    /// Whether the reply has arrived and is waiting to be decoded.
    has_reply: bool,
}

impl Asks {
    /// Creates an empty table whose correlation numbers count up from `first`.
    ///
    /// `first` is random, so that a late reply to a former incarnation of this node does not match
    /// an ask of the current incarnation.
    pub(crate) fn new(limit: usize, first: u64) -> Self {
        let inner = AskTable { last_correlation: first, ..AskTable::default() };
        Self { inner: Mutex::new(inner), limit, earlier_deadline: Arc::default() }
    }

    /// Registers an ask that times out at `deadline`, to the actor `target` or to its entity `key`.
    /// Returns `None` if too many asks are pending.
    pub(crate) fn open(
        &self,
        target: Arc<str>,
        key: Option<&str>,
        completion: Arc<dyn Completion>,
        deadline: Instant,
    ) -> Option<Opened> {
        let mut inner = self.inner.lock();
        let correlation = inner.last_correlation.wrapping_add(1);
        let is_full = inner.pending.len() - inner.reserve.len() >= self.limit;
        if is_full && !inner.reserve.admit(correlation, (&target, key), self.limit) {
            return None;
        }
        inner.last_correlation = correlation;
        let ask = PendingAsk { target, completion, position: None, has_reply: false };
        inner.pending.insert(correlation, ask);
        inner.add_deadline(deadline, correlation);
        let is_earlier = inner.next_check.is_none_or(|next| deadline < next);
        if !is_earlier {
            return Some(Opened { correlation, is_unwatched: false });
        }
        let is_unwatched = inner.next_check.replace(deadline).is_none();
        drop(inner);
        if !is_unwatched {
            self.earlier_deadline.notify_one();
        }
        Some(Opened { correlation, is_unwatched })
    }

    /// Fails the asks whose deadline has passed, and returns the next deadline. Returns `None` if
    /// no ask is pending, so that the deadline task can end.
    fn expire(&self, now: Instant) -> Option<Instant> {
        let mut expired = Vec::new();
        let mut inner = self.inner.lock();
        while let Some(Reverse((deadline, correlation))) = inner.deadlines.peek().copied() {
            if deadline > now && inner.pending.contains_key(&correlation) {
                break;
            }
            inner.deadlines.pop();
            expired.extend(inner.remove(correlation, Answer::TimedOut));
        }
        inner.next_check = inner.deadlines.peek().map(|Reverse((deadline, _))| *deadline);
        let next = inner.next_check;
        drop(inner);
        for ask in expired {
            ask.complete(Answer::TimedOut);
        }
        next
    }

    /// Fails all pending asks with [`Reason::NodeStopped`].
    fn fail_all(&self) {
        let mut inner = self.inner.lock();
        inner.next_check = None;
        inner.deadlines.clear();
        inner.reserve = Reserve::default();
        let failed = Answer::Failed(Reason::NodeStopped);
        let pending = std::mem::take(&mut inner.pending);
        for ask in pending.values() {
            inner.unanswered.record(&ask.target, failed);
        }
        drop(inner);
        for ask in pending.into_values() {
            ask.complete(failed);
        }
    }

    /// Records the position of an ask among the frames to the peer. Fails the ask if its frame has
    /// been lost or discarded in the meantime. Returns `false` if the ask is no longer pending.
    pub(crate) fn mark_sent(&self, correlation: u64, position: Position) -> bool {
        let mut inner = self.inner.lock();
        match inner.pending.get_mut(&correlation) {
            // An ask whose reply has arrived must not fail when its link breaks.
            Some(ask) if ask.has_reply => return true,
            Some(ask) => ask.position = Some(position),
            None => return false,
        }
        let failed_range =
            inner.failed_ranges.into_iter().flatten().find(|(passed, _)| passed.covers(position));
        drop(inner);
        if let Some((_, reason)) = failed_range {
            self.complete(correlation, Answer::Failed(reason));
        }
        true
    }

    /// Clears the positions of asks that were removed from their lane. The asks get new positions
    /// later.
    pub(crate) fn clear_positions(&self, correlations: &[u64]) {
        let mut inner = self.inner.lock();
        for correlation in correlations {
            if let Some(ask) = inner.pending.get_mut(correlation) {
                ask.position = None;
            }
        }
    }

    /// Removes an ask whose caller has stopped waiting. Returns whether the peer may be working for
    /// the ask. That includes an ask with an unread reply, because the reply may open a stream.
    pub(crate) fn cancel(&self, correlation: u64) -> bool {
        let mut inner = self.inner.lock();
        let cancelled = inner.pending.remove(&correlation);
        inner.reserve.release(correlation);
        let sent = cancelled.as_ref().filter(|ask| ask.position.is_some());
        if let Some(ask) = sent {
            inner.unanswered.record_cancelled(&ask.target);
        }
        drop(inner);
        let has_left = |ask: &PendingAsk| ask.position.is_some() || ask.has_reply;
        cancelled.is_none_or(|ask| has_left(&ask) && !is_service(&ask.target))
    }

    /// Completes an ask, and returns its position among the frames to the peer. An unknown
    /// correlation number is ignored, because the caller has stopped waiting.
    pub(crate) fn complete(&self, correlation: u64, answer: Answer<'_>) -> Option<Position> {
        let (position, waker) = self.complete_without_wake(correlation, answer)?;
        if let Some(waker) = waker {
            waker.wake();
        }
        position
    }

    /// Completes an ask like `complete`, but returns the caller's waker, if any, instead of waking
    /// the caller.
    pub(crate) fn complete_without_wake(
        &self,
        correlation: u64,
        answer: Answer<'_>,
    ) -> Option<(Option<Position>, Option<Waker>)> {
        let PendingAsk { completion, position, .. } =
            self.inner.lock().remove(correlation, answer)?;
        Some((position, completion.complete(answer)))
    }

    /// Records that the reply to an ask has arrived, so that the ask does not fail if the link ends
    /// before the reply is decoded.
    ///
    /// Returns the ask's position among the frames to the peer, if known. The outer `None` means
    /// that the ask is not pending, or that a reply has already arrived.
    pub(crate) fn mark_replied(&self, correlation: u64) -> Option<Option<Position>> {
        let mut inner = self.inner.lock();
        let ask = inner.pending.get_mut(&correlation).filter(|ask| !ask.has_reply)?;
        ask.has_reply = true;
        Some(ask.position.take())
    }

    /// Fails every ask whose frame is covered by `passed`, and returns the positions of the frames.
    pub(crate) fn fail_passed(&self, passed: LaneCounts, reason: Reason) -> Vec<Position> {
        let failed: Vec<(u64, Position)> = {
            let mut inner = self.inner.lock();
            inner.failed_ranges.rotate_left(1);
            inner.failed_ranges[1] = Some((passed, reason));
            let pending = inner.pending.iter();
            let sent = pending.filter_map(|(correlation, ask)| Some((*correlation, ask.position?)));
            sent.filter(|(_, position)| passed.covers(*position)).collect()
        };
        for (correlation, _) in &failed {
            self.complete(*correlation, Answer::Failed(reason));
        }
        failed.into_iter().map(|(_, position)| position).collect()
    }

    /// Returns the number of pending asks.
    pub(crate) fn len(&self) -> usize {
        self.inner.lock().pending.len()
    }

    /// Adds this peer's counts of unanswered asks to `total`.
    pub(crate) fn add_unanswered(&self, total: &mut Unanswered) {
        total.add(&self.inner.lock().unanswered);
    }

    /// Clears the list of unresponsive actors.
    pub(crate) fn clear_unresponsive(&self) {
        self.inner.lock().unanswered.clear_unresponsive();
    }

    /// Returns the actors whose recent asks have timed out.
    #[cfg(any(feature = "admin", feature = "entities"))]
    pub(crate) fn unresponsive(&self) -> Vec<UnresponsiveActor> {
        self.inner.lock().unanswered.unresponsive(now())
    }
}

impl<F: Fn(Answer<'_>) + Send + Sync> Completion for F {
    fn complete(&self, answer: Answer<'_>) -> Option<Waker> {
        self(answer);
        None
    }
}

impl PendingAsk {
    fn complete(self, answer: Answer<'_>) {
        if let Some(waker) = self.completion.complete(answer) {
            waker.wake();
        }
    }
}

impl Drop for Asks {
    fn drop(&mut self) {
        // Wakes the deadline task, which then finds the table gone and ends.
        self.earlier_deadline.notify_one();
    }
}

impl AskTable {
    /// Removes an ask and counts its outcome.
    fn remove(&mut self, correlation: u64, answer: Answer<'_>) -> Option<PendingAsk> {
        let ask = self.pending.remove(&correlation)?;
        self.reserve.release(correlation);
        self.unanswered.record(&ask.target, answer);
        Some(ask)
    }

    /// Adds a deadline, and prunes the deadlines of completed asks once they are the majority.
    fn add_deadline(&mut self, deadline: Instant, correlation: u64) {
        self.deadlines.push(Reverse((deadline, correlation)));
        if self.deadlines.len() > 2 * self.pending.len() + SPARE_DEADLINES {
            let pending = &self.pending;
            self.deadlines.retain(|Reverse((_, correlation))| pending.contains_key(correlation));
        }
    }
}

/// Enforces the deadlines for as long as asks are pending. If the future is dropped early, even
/// before its first poll, all pending asks fail.
pub(crate) fn watch(asks: &Arc<Asks>) -> impl Future<Output = ()> + Send + use<> {
    let earlier_deadline = Arc::clone(&asks.earlier_deadline);
    let watch = DeadlineWatch { asks: Arc::downgrade(asks), is_disarmed: false };
    async move {
        while let Some(next) = watch.asks.upgrade().and_then(|asks| asks.expire(now())) {
            // The select is biased, because an earlier deadline makes the current timer obsolete.
            tokio::select! { biased;
                () = earlier_deadline.notified() => {}
                () = tokio::time::sleep_until(next.into()) => {}
            }
        }
        watch.disarm();
    }
}

/// A guard that fails all pending asks if the deadline task is dropped early, for example at
/// runtime shutdown. The asks would otherwise never complete.
struct DeadlineWatch {
    asks: Weak<Asks>,
    is_disarmed: bool,
}

impl DeadlineWatch {
    fn disarm(mut self) {
        self.is_disarmed = true;
    }
}

impl Drop for DeadlineWatch {
    fn drop(&mut self) {
        if let Some(asks) = self.asks.upgrade().filter(|_| !self.is_disarmed) {
            asks.fail_all();
        }
    }
}

/// The number of stale deadlines that are always tolerated before pruning.
const SPARE_DEADLINES: usize = 64;

/// A fast hasher for correlation numbers. This node generates the numbers itself, so an attacker
/// cannot choose colliding keys.
#[derive(Debug, Default)]
struct CorrelationHasher(u64);

impl Hasher for CorrelationHasher {
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u64(u64::from(byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

debug_by!(PendingAsk, |ask| position: ask.position);

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};

    use std::time::Duration;

    use super::*;

    const WAIT: Duration = Duration::from_secs(9);
    const REPLY: Answer<'static> = Answer::Reply(EncodedReply::plain("x", None, &[]));

    impl Asks {
        /// Registers an ask without a deadline task, and returns its correlation number.
        fn open_unwatched(&self, completion: Arc<dyn Completion>) -> u64 {
            self.open("/user/a".into(), None, completion, now() + WAIT).unwrap().correlation
        }
    }

    #[test]
    fn only_written_asks_fail_when_link_is_lost() {
        let asks = Asks::new(8, u64::MAX);
        let (tx, rx) = mpsc::channel();
        let open = |name: &'static str| {
            let tx = tx.clone();
            asks.open_unwatched(Arc::new(move |answer: Answer<'_>| match answer {
                Answer::Failed(reason) => tx.send((name, Some(reason))).unwrap(),
                _ => tx.send((name, None)).unwrap(),
            }))
        };
        let written = open("written");
        let waiting = open("waiting");
        let large = open("large");
        asks.mark_sent(written, Position::Ordinary(1));
        asks.mark_sent(waiting, Position::Ordinary(2));
        asks.mark_sent(large, Position::Bulk(1));
        asks.fail_passed(LaneCounts { ordinary: 1, bulk: 0 }, Reason::LinkLost);
        assert_eq!(rx.try_recv(), Ok(("written", Some(Reason::LinkLost))));
        assert!(rx.try_recv().is_err());
        asks.fail_passed(LaneCounts { ordinary: 1, bulk: 1 }, Reason::LinkLost);
        assert_eq!(rx.try_recv(), Ok(("large", Some(Reason::LinkLost))));
        asks.complete(waiting, REPLY);
        assert_eq!(rx.try_recv(), Ok(("waiting", None)));
        assert_eq!(asks.len(), 0);
    }

    #[test]
    fn ask_fails_if_frame_was_lost_before_position_was_recorded() {
        let asks = Asks::new(8, 0);
        let (tx, rx) = mpsc::channel();
        let late = asks.open_unwatched(Arc::new(move |answer: Answer<'_>| {
            if let Answer::Failed(reason) = answer {
                tx.send(reason).unwrap();
            }
        }));
        asks.fail_passed(LaneCounts { ordinary: 1, bulk: 0 }, Reason::LinkLost);
        asks.fail_passed(LaneCounts { ordinary: 2, bulk: 0 }, Reason::NodeStopped);
        assert_eq!(asks.len(), 1);
        asks.mark_sent(late, Position::Ordinary(1));
        assert_eq!(rx.try_recv(), Ok(Reason::LinkLost));
        assert_eq!(asks.len(), 0);
    }

    #[test]
    fn asks_over_limit_are_refused_and_cancelled_ask_is_freed() {
        let asks = Asks::new(1, 0);
        let held = Arc::new(());
        let inside = Arc::clone(&held);
        let correlation =
            asks.open_unwatched(Arc::new(move |_: Answer<'_>| assert_eq!(*inside, ())));
        assert!(asks.open("/user/a".into(), None, Arc::new(|_: Answer<'_>| {}), now()).is_none());
        asks.cancel(correlation);
        assert_eq!(Arc::strong_count(&held), 1);
    }

    #[test]
    fn full_table_has_a_reserve_for_other_targets() {
        let asks = Asks::new(256, 0);
        let open =
            |key| asks.open("/entity/a".into(), Some(key), Arc::new(|_: Answer<'_>| {}), now());
        let fill = |key| Vec::from_iter(std::iter::from_fn(|| open(key)));
        assert_eq!(fill("hot").len(), 256 + 16);
        let calm = fill("calm");
        assert_eq!((calm.len(), fill("third").len()), (16, 0));
        asks.cancel(calm[0].correlation);
        asks.complete(calm[1].correlation, REPLY);
        assert_eq!((fill("hot").len(), fill("third").len()), (0, 2));
        // A slot below the limit is free for any target, however full the reserve is.
        asks.cancel(1);
        assert_eq!(fill("hot").len(), 1);
    }

    #[derive(Debug, PartialEq, Eq)]
    enum Outcome {
        Replied,
        Failed(Reason),
        TimedOut,
    }

    /// Registers an ask. Returns a receiver for its outcome, and the registration.
    fn open(asks: &Asks, wait: Duration) -> (mpsc::Receiver<Outcome>, Opened) {
        let (tx, rx) = mpsc::channel();
        let completion = Arc::new(move |answer: Answer<'_>| {
            let outcome = match answer {
                Answer::Reply(_) => Outcome::Replied,
                Answer::Failed(reason) => Outcome::Failed(reason),
                Answer::TimedOut => Outcome::TimedOut,
                Answer::ActorFailed(text) => panic!("{text}"),
            };
            tx.send(outcome).unwrap();
        });
        (rx, asks.open("/user/a".into(), None, completion, now() + wait).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn single_deadline_task_times_out_each_ask() {
        let asks = Arc::new(Asks::new(8, 0));
        let (long, opened) = open(&asks, 10 * WAIT);
        assert!(opened.is_unwatched);
        let watching = tokio::spawn(watch(&asks));
        tokio::task::yield_now().await;
        let (short, opened) = open(&asks, WAIT);
        assert!(!opened.is_unwatched);
        let (answered, opened) = open(&asks, WAIT);
        asks.complete(opened.correlation, Answer::Failed(Reason::NoReply));
        assert_eq!(answered.try_recv(), Ok(Outcome::Failed(Reason::NoReply)));
        tokio::time::sleep(WAIT - Duration::from_millis(1)).await;
        assert!(short.try_recv().is_err());
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert_eq!(short.try_recv(), Ok(Outcome::TimedOut));
        assert!(long.try_recv().is_err() && !watching.is_finished());
        tokio::time::sleep(9 * WAIT).await;
        assert_eq!(long.try_recv(), Ok(Outcome::TimedOut));
        watching.await.unwrap();
        assert!(open(&asks, WAIT).1.is_unwatched, "the deadline task has ended");
    }

    #[tokio::test(start_paused = true)]
    async fn pending_asks_fail_when_deadline_task_is_dropped() {
        let asks = Arc::new(Asks::new(8, 0));
        let (waiting, _) = open(&asks, WAIT);
        let watching = tokio::spawn(watch(&asks));
        tokio::task::yield_now().await;
        watching.abort();
        watching.await.unwrap_err();
        assert_eq!(waiting.try_recv(), Ok(Outcome::Failed(Reason::NodeStopped)));
        let (waiting, opened) = open(&asks, WAIT);
        assert!(opened.is_unwatched);
        drop(watch(&asks));
        assert_eq!(
            waiting.try_recv(),
            Ok(Outcome::Failed(Reason::NodeStopped)),
            "the task was dropped before its first poll"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_task_ends_when_table_is_dropped() {
        let asks = Arc::new(Asks::new(8, 0));
        let (_rx, _) = open(&asks, WAIT);
        let watching = tokio::spawn(watch(&asks));
        tokio::task::yield_now().await;
        drop(asks);
        tokio::task::yield_now().await;
        assert!(watching.is_finished());
    }

    #[test]
    fn replied_ask_does_not_fail_when_link_is_lost() {
        let asks = Asks::new(8, 0);
        let (rx, Opened { correlation, .. }) = open(&asks, WAIT);
        asks.mark_sent(correlation, Position::Ordinary(1));
        assert_eq!(asks.mark_replied(correlation), Some(Some(Position::Ordinary(1))));
        assert_eq!(asks.mark_replied(correlation), None, "a second reply is ignored");
        // This order occurs when the caller is preempted between queueing the ask and calling
        // `mark_sent`.
        asks.mark_sent(correlation, Position::Ordinary(1));
        asks.fail_passed(LaneCounts { ordinary: 1, bulk: 0 }, Reason::LinkLost);
        assert!(rx.try_recv().is_err());
        asks.complete(correlation, REPLY);
        assert_eq!(rx.try_recv(), Ok(Outcome::Replied));
        assert_eq!(asks.mark_replied(correlation), None, "the ask is no longer pending");
    }

    #[test]
    fn deadlines_of_completed_asks_are_pruned() {
        let asks = Asks::new(8, 0);
        let (_rx, first) = open(&asks, WAIT);
        for _ in 0..10_000 {
            let (_rx, opened) = open(&asks, 2 * WAIT);
            asks.cancel(opened.correlation);
            assert!(asks.inner.lock().deadlines.len() <= 2 * 2 + SPARE_DEADLINES);
        }
        asks.cancel(first.correlation);
        assert_eq!(asks.expire(now()), None);
        assert!(asks.inner.lock().deadlines.is_empty());
    }
}
