//! Clock correction: pulls back the due times that were computed while the clock was ahead.
//!
//! No index finds such rows, so the correction reads all rows of the kind. It runs when the clock
//! has been set back, and after a server's clock was ahead, because a host that has started in that
//! time follows the server. With a file, it also runs at the start, because the clock may have been
//! corrected while the only host was down.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::stored::PendingMessages;
use crate::backoff::Backoff;
use crate::service::entity::storage::lifecycle::{Event, Life, has_named_delay};
use crate::service::entity::storage::request::is_request;
use crate::service::entity::storage::store_clock::{StoreClock, ms_between};
use crate::service::journal::StoreError;
use crate::store::pending_listing::{MAX_LISTED, Selection};
use crate::time::{CLOCK_TOLERANCE_MS, Recurrence};

/// Watches the clock of a kind. Never returns.
pub(crate) async fn run(messages: &PendingMessages, clock: &StoreClock, backoff: &Backoff) {
    let mut is_needed = !messages.store.capabilities().is_shared;
    loop {
        if is_needed && clock.skew().is_none() {
            // The store reports its own problems.
            is_needed = Box::pin(correct(messages, clock, backoff)).await.is_err();
        }
        let (instant, time) = (clock.instant(), clock.now());
        sleep(CHECK_INTERVAL).await;
        is_needed |= clock.now() + CLOCK_TOLERANCE_MS < time + ms_between(instant, clock.instant());
        is_needed |= clock.take_was_ahead();
    }
}

async fn correct(
    messages: &PendingMessages,
    clock: &StoreClock,
    backoff: &Backoff,
) -> Result<(), StoreError> {
    let mut selection = Selection::After(Arc::default(), 0, 0);
    let mut corrected = 0_u64;
    loop {
        let rows = messages.list(selection).await?;
        for row in &rows {
            let recurrence =
                row.recurrence.as_deref().and_then(|text| Recurrence::parse(text).ok());
            let recurrence = recurrence.as_ref();
            let mut status = row.status.clone();
            // A request or a task starts at once, so a time in the future came from the clock.
            if is_request(&row.format) && !has_named_delay(&status) {
                status.scheduled = status.scheduled.min(clock.now());
            }
            let life = Life { status: &status, recurrence, is_marked_here: false };
            let transition = life.after(Event::ClockCorrected { backoff }, clock.now());
            corrected += u64::from(messages.apply(row, transition).await?);
        }
        let Some(last) = rows.last().filter(|_| rows.len() == MAX_LISTED) else { break };
        selection = Selection::After(last.key.as_str().into(), last.status.due, last.id);
    }
    if corrected > 0 {
        let kind = &messages.kind;
        tracing::info!(%kind, corrected, "rescheduled stored messages after the clock was set back");
    }
    Ok(())
}

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
