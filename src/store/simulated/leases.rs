//! The leases of a simulated database, with the rules of `take_2`, `take_7`, `claim_9` and
//! `release_2`.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;

use super::connection::Connection;
use crate::lease::claims::{Claim, Claims, LeaseRow};
use crate::lease::{Attempt, Lease, LeaseError, TTL, Taken};
use crate::store::Backend;
use crate::store::clock::wall_micros;
use crate::store::top_up::TopUp;

/// The leases by name. Expiry follows tokio's clock, because a test skips only the wall clocks.
#[derive(Clone, Default)]
pub(super) struct LeaseTable {
    grants: BTreeMap<String, Grant>,
    /// The time of the server's latest start, or `None` if that was long ago.
    started_at: Option<Instant>,
}

#[derive(Clone)]
struct Grant {
    holder: String,
    token: u64,
    /// `None` after the lease was released.
    expires_at: Option<Instant>,
    /// The time of the latest renewal, from which the version derives.
    renewed_at: Instant,
    /// The number of renewals, which may share a time.
    renewals: u64,
}

impl LeaseTable {
    pub(super) fn restart(&mut self) {
        self.started_at = Some(Instant::now());
    }

    fn take(&mut self, name: &str, holder: &str, duration: Duration) -> Taken {
        let now = Instant::now();
        let is_starting = self.started_at.is_some_and(|start| now <= start + RESTART_GRACE);
        // A token is at least the time, so that it also rises after a restore.
        let time = wall_micros() / 1_000;
        let token = match self.grants.get(name) {
            None => time,
            Some(grant) if grant.holder == holder => grant.token,
            Some(grant) if grant.expires_at.is_some_and(|end| end >= now || is_starting) => {
                return Taken::Others { holder: grant.holder.clone() };
            }
            Some(grant) => time.max(grant.token + 1),
        };
        self.grant(name, holder, token, duration);
        Taken::Yours { number: token }
    }

    fn grant(&mut self, name: &str, holder: &str, token: u64, duration: Duration) {
        let renewed_at = Instant::now();
        let expires_at = Some(renewed_at + duration.min(MAX_DURATION));
        let renewals = self.grants.get(name).map_or(0, |grant| grant.renewals + 1);
        let grant = Grant { holder: holder.to_owned(), token, expires_at, renewed_at, renewals };
        self.grants.insert(name.to_owned(), grant);
    }

    /// Returns whether the claim has succeeded.
    fn claim(&mut self, Claim { name, holder, replaces }: &Claim, duration: Duration) -> bool {
        let Some(holder) = holder else { return false };
        let row = self.row(name);
        let token = if row.holder.as_ref() == Some(holder) {
            row.token
        } else if row.remaining.is_zero() && replaces.as_ref() == Some(&row.version) {
            (wall_micros() / 1_000).max(row.token + 1)
        } else {
            return false;
        };
        self.grant(name, holder, token, duration.max(row.remaining.min(TTL)));
        true
    }

    fn row(&self, name: &str) -> LeaseRow {
        let Some(Grant { holder, token, expires_at, renewed_at, renewals }) = self.grants.get(name)
        else {
            return LeaseRow::default();
        };
        LeaseRow {
            holder: expires_at.map(|_| holder.clone()),
            token: *token,
            version: format!("{renewals} {renewed_at:?} {}", expires_at.is_some()).into_bytes(),
            remaining: expires_at.map(|end| end - Instant::now()).unwrap_or_default(),
        }
    }

    fn take_unless_expired(&mut self, name: &str, holder: &str, duration: Duration) -> Attempt {
        let has_expired = |grant: &&Grant| grant.expires_at.is_some_and(|end| end < Instant::now());
        match self.grants.get(name).filter(|grant| grant.holder != holder).filter(has_expired) {
            Some(grant) => Attempt::Expired { holder: grant.holder.clone() },
            None => Attempt::Decided(self.take(name, holder, duration)),
        }
    }

    fn release(&mut self, name: &str, holder: &str) {
        if let Some(grant) = self.grants.get_mut(name).filter(|grant| grant.holder == holder) {
            grant.holder.clear();
            grant.expires_at = None;
        }
    }

    fn top_up(&mut self, request: &TopUp) -> Attempt {
        let now = Instant::now();
        let sufficient = now + request.min_remaining..=now + request.duration;
        let lasts = |grant: &&Grant| grant.expires_at.is_some_and(|end| sufficient.contains(&end));
        let own = self.grants.get(&request.name).filter(|grant| grant.holder == request.holder);
        match own.filter(lasts) {
            Some(grant) => Attempt::Decided(Taken::Yours { number: grant.token }),
            None => self.take_unless_expired(&request.name, &request.holder, request.duration),
        }
    }

    pub(super) fn is_held(&self, name: &str) -> bool {
        let expires_at = self.grants.get(name).and_then(|grant| grant.expires_at);
        expires_at.is_some_and(|end| end > Instant::now())
    }
}

impl Connection {
    pub(super) async fn top_up(&self, request: &TopUp) -> Result<Attempt, LeaseError> {
        self.with_leases(|leases| leases.top_up(request)).await
    }

    async fn with_leases<T: Send>(
        &self,
        call: impl FnOnce(&mut LeaseTable) -> T + Send,
    ) -> Result<T, LeaseError> {
        let result = self.call_once(|server| call(&mut server.leases.lock())).await;
        result.map_err(|error| LeaseError::new(error.to_string()))
    }
}

#[async_trait]
impl Lease for Connection {
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        self.with_leases(|leases| leases.take(name, holder, time)).await
    }

    async fn take_unless_expired(
        &self,
        name: &str,
        holder: &str,
        time: Duration,
    ) -> Result<Attempt, LeaseError> {
        self.with_leases(|leases| leases.take_unless_expired(name, holder, time)).await
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        self.with_leases(|leases| leases.release(name, holder)).await
    }

    fn id(&self) -> Option<String> {
        Some(format!("{:032x}", Backend::id(self)))
    }
}

#[async_trait]
impl Claims for Connection {
    async fn claim(
        &self,
        claims: [Claim; 2],
        duration: Duration,
    ) -> Result<[LeaseRow; 2], LeaseError> {
        self.with_leases(|leases| {
            for claim in &claims {
                if !leases.claim(claim, duration) {
                    break;
                }
            }
            claims.map(|claim| leases.row(&claim.name))
        })
        .await
    }
}

/// How long after a start the server keeps expired leases, so that their holders can renew them.
const RESTART_GRACE: Duration = Duration::from_secs(15);
/// A century, which prevents an overflow.
const MAX_DURATION: Duration = Duration::from_secs(100 * 366 * 86_400);
