//! Leases that contenders [watch](super::watch), in the database that is a node's configuration.

use std::time::Duration;

use async_trait::async_trait;

use super::LeaseError;

/// A lease backend that reads, renews or takes two leases in one atomic request.
#[async_trait]
pub(crate) trait Claims: Send + Sync + 'static {
    /// Applies the claims in order, up to the first that does not succeed. Returns the leases as
    /// they are afterwards. The names must be in ascending order, in which rows are locked.
    ///
    /// A successful claim always changes the version. It makes the lease last for `duration`, but
    /// does not shorten it below [`TTL`](super::TTL), for which an earlier renewal may have asked.
    ///
    /// If the first lease is overdue, a read fails while the backend would refuse a renewal.
    async fn claim(
        &self,
        claims: [Claim; 2],
        duration: Duration,
    ) -> Result<[LeaseRow; 2], LeaseError>;
}

/// A request for one lease.
#[derive(Debug, Clone)]
pub(crate) struct Claim {
    pub(crate) name: String,
    /// The holder whose lease is renewed. Without a holder, the lease is only read.
    pub(crate) holder: Option<String>,
    /// The version in which a free or expired lease is taken. Without a version, not even a free
    /// lease is taken.
    pub(crate) replaces: Option<Vec<u8>>,
}

/// The state of a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    /// `None` if the lease was released, or has never been taken.
    pub(crate) holder: Option<String>,
    pub(crate) token: u64,
    /// A value that changes with each renewal. It is empty if the lease has never been taken.
    pub(crate) version: Vec<u8>,
    /// The time until the expiry by the backend's clock, which is zero afterwards.
    pub(crate) remaining: Duration,
}
