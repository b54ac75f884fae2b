//! Outages of an upstream, which subscribers must not mistake for a quiet group.

use std::time::{Duration, Instant};

use super::error::SubscribeError;
use super::hub::Hub;
use crate::address::Address;
use crate::node::clock::now;
use crate::node::core::Core;

/// The failures of an upstream since its last working session.
#[derive(Default)]
pub(super) struct Outage {
    next_report: Option<Instant>,
}

impl Outage {
    /// Records a failure. While the failures last, all subscribers get a gap every 10 s, so that
    /// they keep reading their sources. `member` is `None` on a client.
    pub(super) fn record(
        &mut self,
        hub: &Hub,
        core: &Core,
        member: Option<&Address>,
        error: &SubscribeError,
    ) {
        if now() < *self.next_report.get_or_insert_with(|| now() + REPORT_INTERVAL) {
            return;
        }
        self.next_report = Some(now() + REPORT_INTERVAL);
        hub.lock_table().push_gaps();
        if let Some(held_back) = core.log.admit_once("interrupted subscriptions") {
            let member = member.map(tracing::field::display);
            tracing::warn!(member, %error, held_back, "subscriptions are interrupted");
        }
    }
}

const REPORT_INTERVAL: Duration = Duration::from_secs(10);
