//! Panic isolation for the application's lease backend.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;

use crate::lease::{Attempt, Lease, LeaseError, Taken};
use crate::node::schedule::panics::unless_it_panics;

/// A lease backend whose panics are failed calls.
pub(super) struct GuardedLease<L>(pub(super) L);

#[async_trait]
impl<L: Lease> Lease for GuardedLease<L> {
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        unless_it_panics(async { self.0.take(name, holder, time).await })
            .await
            .ok_or_else(panicked)?
    }

    async fn take_unless_expired(
        &self,
        name: &str,
        holder: &str,
        time: Duration,
    ) -> Result<Attempt, LeaseError> {
        unless_it_panics(async { self.0.take_unless_expired(name, holder, time).await })
            .await
            .ok_or_else(panicked)?
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        unless_it_panics(async { self.0.give_back(name, holder).await })
            .await
            .ok_or_else(panicked)?
    }

    fn id(&self) -> Option<String> {
        self.0.id()
    }

    async fn instance_id(&self) -> Result<Option<String>, LeaseError> {
        unless_it_panics(async { self.0.instance_id().await }).await.ok_or_else(panicked)?
    }
}

impl<L: Lease> fmt::Debug for GuardedLease<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

fn panicked() -> LeaseError {
    LeaseError::new("the lease backend panicked")
}
