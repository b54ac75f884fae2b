//! Top-ups: renewals of a lease that many nodes hold under one name, most of which only read.

use std::time::Duration;

use super::Store;
use crate::lease::{Attempt, LeaseError};

/// A request like [`take_unless_expired`](crate::lease::Lease::take_unless_expired), which leaves
/// the holder's lease unchanged if between `min_remaining` and `duration` of it remain.
///
/// A successful request therefore promises only `min_remaining`. More than `duration` remains after
/// the server's clock was set back. Such a lease is shortened, so that a successor need not wait.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopUp {
    pub(crate) name: String,
    pub(crate) holder: String,
    pub(crate) duration: Duration,
    pub(crate) min_remaining: Duration,
}

impl Store {
    /// Sends a top-up once. Top-ups that start at about the same time share a statement.
    pub(crate) async fn top_up_lease(&self, request: TopUp) -> Result<Attempt, LeaseError> {
        self.session().top_up_lease(request).await
    }
}
