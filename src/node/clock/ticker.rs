//! The pace of periodic work that depends on the wall clock, such as the expiry of stored data.

#[cfg(feature = "testkit")]
use std::sync::Arc;
use std::time::Duration;

use super::WallClock;
#[cfg(feature = "testkit")]
use super::test_clock::{Sleeper, TestClock};

/// Sleeps between the rounds of periodic work. The time that a test clock skips counts as slept,
/// and the test clock waits for the round that follows.
pub(crate) struct Ticker {
    #[cfg(feature = "testkit")]
    test: Option<(TestClock, Arc<Sleeper>)>,
}

impl WallClock {
    pub(crate) fn ticker(&self) -> Ticker {
        Ticker {
            #[cfg(feature = "testkit")]
            test: self.test_clock().map(|clock| (clock.clone(), clock.add_sleeper())),
        }
    }
}

impl Ticker {
    pub(crate) async fn sleep(&self, duration: Duration) {
        #[cfg(feature = "testkit")]
        if let Some((clock, sleeper)) = &self.test {
            return clock.sleep(sleeper, duration).await;
        }
        tokio::time::sleep(duration).await;
    }
}
