//! Ask completion batching: collects the answers from one read of a link.
//!
//! The batch records which callers to wake, and which frames the answers implicitly acknowledge.

use std::task::Waker;

use crate::codec::CodecEntry;
use crate::node::ask::Answer;
use crate::node::outbox::acks::{LaneCounts, Position};
use crate::node::peer::Peer;
use crate::wire::{TextId, TextRef};

/// The asks that the peer has answered.
#[derive(Debug, Default)]
pub(super) struct CompletedAsks {
    /// The number of asks answered since the last `take_count`.
    count: u64,
    /// The wakers of the callers whose asks have completed, held until `wake` is called.
    wakers: Vec<Waker>,
    /// The frames that the peer's answers have implicitly acknowledged since the last
    /// `take_acknowledged`.
    acknowledged: LaneCounts,
    /// The recently resolved manifest ids and their codecs, in the slots that the ids select.
    codecs: [Option<(TextId, Option<&'static CodecEntry>)>; CODEC_SLOTS],
}

impl CompletedAsks {
    /// Completes an ask, without waking the caller until `wake` is called.
    ///
    /// The answer also proves that all frames up to the ask have arrived at the peer.
    pub(super) fn complete(&mut self, peer: &Peer, correlation: u64, outcome: Answer<'_>) {
        self.count += 1;
        let Some((position, waker)) = peer.asks.complete_without_wake(correlation, outcome) else {
            return;
        };
        self.acknowledge(position);
        self.wakers.extend(waker);
    }

    /// Wakes the callers of all completed asks together.
    ///
    /// Waking each caller between two replies would make tokio wake another thread repeatedly. Two
    /// alternatives have drawbacks. Waking all but the first caller only when the thread is idle
    /// raises ask throughput by up to 20 %, but lets a CPU-bound caller delay the others. Yielding
    /// between replies costs a quarter of the throughput.
    pub(super) fn wake(&mut self) {
        for waker in self.wakers.drain(..) {
            waker.wake();
        }
    }

    /// Records that all frames up to an ask have arrived at the peer.
    pub(super) fn acknowledge(&mut self, ask: Option<Position>) {
        self.acknowledged.advance_to(ask);
    }

    /// Returns the codec of a reply. The result of `find` for an id can be cached, because it stays
    /// valid for the lifetime of the link.
    pub(super) fn codec(
        &mut self,
        manifest: TextRef<'_>,
        find: impl FnOnce() -> Option<&'static CodecEntry>,
    ) -> Option<&'static CodecEntry> {
        let TextRef::Id(id) = manifest else { return find() };
        let Some(slot) = self.codecs.get_mut(id.index() % CODEC_SLOTS) else { return find() };
        if let Some((_, codec)) = slot.filter(|(cached, _)| *cached == id) {
            return codec;
        }
        let codec = find();
        *slot = Some((id, codec));
        codec
    }

    /// Returns how many asks were answered since the last call.
    pub(super) fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.count)
    }

    /// Returns the frames that answers have implicitly acknowledged since the last call.
    pub(super) fn take_acknowledged(&mut self) -> LaneCounts {
        std::mem::take(&mut self.acknowledged)
    }
}

impl Drop for CompletedAsks {
    /// Wakes the remaining callers, even during a panic.
    fn drop(&mut self) {
        self.wake();
    }
}

/// The number of reply types whose codecs are cached.
const CODEC_SLOTS: usize = 8;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::Wake;

    use super::*;
    use crate::event::Reason;
    use crate::node::ask::Completion;
    use crate::node::clock::now;
    use crate::settings::Settings;

    /// A waker that counts its wakeups.
    #[derive(Default)]
    struct WakeCounter(AtomicU32);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A pending ask that returns its waker on completion.
    struct TestAsk(Waker);

    impl Completion for TestAsk {
        fn complete(&self, _: Answer<'_>) -> Option<Waker> {
            Some(self.0.clone())
        }
    }

    #[test]
    fn callers_are_woken_together_or_on_drop() {
        let peer = Peer::new("mem://a@b:1".parse().unwrap(), &Settings::default(), None, 0);
        let mut completed = CompletedAsks::default();
        let counter = Arc::<WakeCounter>::default();
        let answer_two = |completed: &mut CompletedAsks| {
            for _ in 0..2 {
                let ask = Arc::new(TestAsk(Arc::clone(&counter).into()));
                let opened = peer.asks.open("/user/a".into(), None, ask, now()).unwrap();
                completed.complete(&peer, opened.correlation, Answer::Failed(Reason::NoReply));
            }
        };
        let woken = || counter.0.load(Ordering::Relaxed);
        answer_two(&mut completed);
        assert_eq!((completed.take_count(), woken()), (2, 0));
        completed.wake();
        assert_eq!(woken(), 2);
        answer_two(&mut completed);
        drop(completed);
        assert_eq!(woken(), 4);
    }

    #[test]
    fn codec_lookup_is_cached_for_replies_with_same_id() {
        let mut completed = CompletedAsks::default();
        let mut lookups = 0;
        let [one, two, nine] = [1, 2, 9].map(|id| TextRef::Id(TextId::new(id).unwrap()));
        for manifest in [one, one, two, two, one, TextRef::Literal("a:b"), one, nine] {
            completed.codec(manifest, || {
                lookups += 1;
                None
            });
        }
        assert_eq!(lookups, 4);
    }
}
