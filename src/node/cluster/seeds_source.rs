//! Dynamic seed discovery: [`SeedsSource`] queries a `Seeds` implementation and validates the
//! result.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::address::Address;
use crate::node::cluster::seeds::{SeedError, SeedRules};
use crate::node::schedule::panics::unless_it_panics;
use crate::seeds::Seeds;

/// A dynamic source of seeds, with the rules for validating the seeds.
#[derive(Debug, Clone)]
pub(crate) struct SeedsSource {
    pub(crate) seeds: Arc<dyn Seeds>,
    pub(crate) rules: SeedRules,
}

impl SeedsSource {
    /// Looks up the current seeds, with a timeout.
    pub(crate) async fn look_up(self) -> Result<Vec<Address>, SeedError> {
        let find = unless_it_panics(async { self.seeds.find().await });
        let found = match timeout(LOOKUP_TIMEOUT, find).await {
            Ok(Some(found)) => found.map_err(|error| error.to_string()),
            Ok(None) => Err(format!("{:?} panicked", self.seeds)),
            Err(_) => Err(format!("{:?} did not answer within {LOOKUP_TIMEOUT:?}", self.seeds)),
        };
        self.rules.parse(found.map_err(|reason| SeedError::Source { why: reason })?)
    }
}

/// The timeout for a lookup. The next discovery round retries the lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
