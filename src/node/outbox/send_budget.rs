//! Cooperative scheduling for senders: limits the number of tells that a task sends before yielding
//! to other tasks, including the link's writer.

use std::cell::Cell;

/// Counts a send on this thread, and returns whether the calling task should yield.
///
/// tokio's cooperative budget would also work, but costs several times as much.
#[inline]
pub(crate) fn is_turn_over() -> bool {
    let sends = SENDS.get().wrapping_add(1);
    SENDS.set(sends);
    sends % SENDS_IN_A_TURN == 0
}

/// Reduces this thread's budget to a single send, because a large message has already delayed other
/// tasks.
pub(crate) fn give_way() {
    SENDS.set(SENDS_IN_A_TURN - 1);
}

thread_local! {
    static SENDS: Cell<u32> = const { Cell::new(0) };
}

/// The number of sends on a thread between two yields.
const SENDS_IN_A_TURN: u32 = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_has_256_sends_unless_one_was_large() {
        let length = || (1..1000).find(|_| is_turn_over());
        length();
        assert_eq!((length(), length()), (Some(256), Some(256)));
        give_way();
        assert_eq!((length(), length()), (Some(1), Some(256)));
    }
}
