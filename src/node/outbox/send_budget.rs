//! Cooperative scheduling for senders: limits the number of tells that a task sends before yielding
//! to other tasks, including the link's writer.

use std::cell::Cell;

/// Counts a send on this thread, and returns whether the calling task should yield.
///
/// tokio's cooperative budget would also work, but costs several times as much.
#[inline]
pub(crate) fn should_yield() -> bool {
    let sends = SENDS.get().wrapping_add(1);
    SENDS.set(sends);
    sends % SENDS_PER_YIELD == 0
}

/// Reduces this thread's budget to a single send, because a large message has already delayed other
/// tasks.
pub(crate) fn yield_soon() {
    SENDS.set(SENDS_PER_YIELD - 1);
}

/// Gives this thread a full budget, so that a simulated run does not depend on earlier runs.
#[cfg(feature = "testkit")]
pub(crate) fn reset() {
    SENDS.set(0);
}

thread_local! {
    static SENDS: Cell<u32> = const { Cell::new(0) };
}

/// The number of sends on a thread between two yields.
const SENDS_PER_YIELD: u32 = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sender_yields_after_256_sends_or_one_large_send() {
        let sends_until_yield = || (1..1000).find(|_| should_yield());
        sends_until_yield();
        assert_eq!((sends_until_yield(), sends_until_yield()), (Some(256), Some(256)));
        yield_soon();
        assert_eq!((sends_until_yield(), sends_until_yield()), (Some(1), Some(256)));
    }
}
