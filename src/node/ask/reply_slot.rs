//! Oneshot channel that delivers the outcome of an ask to the waiting task.
//!
//! Both ends share a single allocation and a lock, which each end holds only briefly. A reply is
//! decoded outside the lock.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::ask::{Answer, Completion};
use crate::node::error::AskError;

/// The slot for the reply to a single ask.
#[derive(Debug)]
pub(crate) struct ReplySlot<R> {
    state: Mutex<State<R>>,
    /// The ask's timeout, which is reported in `AskError::Timeout`.
    timeout: Duration,
}

#[derive(Debug)]
enum State<R> {
    /// No outcome has arrived yet. Holds the caller's waker once the caller has polled.
    Waiting(Waker),
    Answered(Result<R, AskError>),
    /// The caller has taken the outcome.
    Taken,
}

impl<R> ReplySlot<R> {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { state: Mutex::new(State::Waiting(Waker::noop().clone())), timeout }
    }

    /// Waits for the outcome, which can be taken only once. This method is cancel safe.
    pub(crate) async fn recv(&self) -> Result<R, AskError> {
        poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Result<R, AskError>> {
        let mut state = self.state.lock();
        match &mut *state {
            State::Waiting(waker) => waker.clone_from(cx.waker()),
            State::Answered(_) | State::Taken => {
                return Poll::Ready(match std::mem::replace(&mut *state, State::Taken) {
                    State::Answered(result) => result,
                    State::Waiting(_) | State::Taken => Err(AskError::Failed(Reason::NodeStopped)),
                });
            }
        }
        Poll::Pending
    }
}

impl<R: RemoteMessage> Completion for ReplySlot<R> {
    fn complete(&self, answer: Answer<'_>) -> Option<Waker> {
        let result = match answer {
            Answer::Reply(reply) => match reply.decode() {
                Ok(reply) => Ok(reply),
                Err(error) => reply.decode_success(error).map_err(AskError::Reply),
            },
            Answer::Failed(reason) => Err(AskError::Failed(reason)),
            Answer::ActorFailed(text) => Err(AskError::ActorFailed(text.to_owned())),
            Answer::TimedOut => Err(AskError::Timeout(self.timeout)),
        };
        match std::mem::replace(&mut *self.state.lock(), State::Answered(result)) {
            State::Waiting(waker) => Some(waker),
            State::Answered(_) | State::Taken => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::Wake;

    use super::*;
    use crate::codec::{Bincode, CodecEntry, DecodeError, Encoding, Origin};

    #[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
    struct Item(u8);

    impl RemoteMessage for Item {
        const MANIFEST: &'static str = "x.v1.Item";
        type Codec = Bincode;
        const ENCODINGS: &'static [&'static [Encoding<Self>]] =
            &[&[Encoding::new::<Bincode>("x.v1.Item", None)]];
    }

    static ITEM: CodecEntry =
        CodecEntry::new::<Item>(Origin::new("reply_slot.rs", 1, "reply_slot"));
    const TIMEOUT: Duration = Duration::from_secs(3);

    /// A waker that counts its wakeups.
    #[derive(Default)]
    struct CountingWaker(AtomicU32);

    impl Wake for CountingWaker {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl ReplySlot<Item> {
        fn poll_with(&self, waker: &Arc<CountingWaker>) -> Poll<Result<Item, AskError>> {
            self.poll(&Context::from_waker(&Arc::clone(waker).into()))
        }
    }

    fn reply(payload: &[u8]) -> Answer<'_> {
        Answer::Reply(crate::node::ask::EncodedReply::plain(
            "bincode:x.v1.Item",
            Some(&ITEM),
            payload,
        ))
    }

    /// Returns the caller's result for an outcome that arrives before the first poll.
    fn recv(answer: Answer<'_>) -> Result<Item, AskError> {
        let slot = ReplySlot::new(TIMEOUT);
        assert!(slot.complete(answer).is_some());
        match slot.poll_with(&Arc::default()) {
            Poll::Ready(result) => result,
            Poll::Pending => panic!("the outcome should be ready"),
        }
    }

    #[test]
    fn outcome_wakes_latest_waker_and_is_taken_once() {
        let first = Arc::<CountingWaker>::default();
        let last = Arc::default();
        let slot = ReplySlot::new(TIMEOUT);
        assert!(slot.poll_with(&first).is_pending() && slot.poll_with(&last).is_pending());
        slot.complete(reply(&[7])).unwrap().wake();
        let woken =
            [&first, &last].map(|waker: &Arc<CountingWaker>| waker.0.load(Ordering::Relaxed));
        assert_eq!(woken, [0, 1]);
        assert_eq!(slot.poll_with(&last), Poll::Ready(Ok(Item(7))));
        let stopped = AskError::Failed(Reason::NodeStopped);
        assert_eq!(slot.poll_with(&last), Poll::Ready(Err(stopped)));
    }

    #[test]
    fn each_answer_maps_to_distinct_result() {
        assert_eq!(recv(reply(&[7])), Ok(Item(7)));
        assert_eq!(recv(Answer::TimedOut), Err(AskError::Timeout(TIMEOUT)));
        let failed = Answer::Failed(Reason::LinkLost);
        assert_eq!(recv(failed), Err(AskError::Failed(Reason::LinkLost)));
        let undecodable = recv(reply(&[]));
        assert!(matches!(undecodable, Err(AskError::Reply(DecodeError::Codec(_)))));
        let unknown = recv(Answer::Reply(crate::node::ask::EncodedReply::plain("a:b", None, &[7])));
        assert!(matches!(unknown, Err(AskError::Reply(DecodeError::Unknown { .. }))));
    }
}
