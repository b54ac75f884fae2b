//! The retry schedule that journal records, reminders and posts share.

use std::time::Duration;

use crate::backoff::Backoff;

/// The delays between the attempts to deliver a message. Entities shorten each delay randomly by up
/// to half, because many messages of a kind often fail together.
pub(super) const BACKOFF: Backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
/// The first delay, which doubles after each further failure.
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(100);
pub(super) const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The default number of attempts, which take about an hour with the full delays.
pub(super) const DEFAULT_MAX_ATTEMPTS: u32 = 370;
