//! Host standby: a host of a kind that is persisted in a database accepts shards only while the
//! host can serve them.
//!
//! Three conditions are checked in the background. A host that fails a check reports itself as
//! leaving, so the coordinator assigns no shards to the host and moves its current shards away.
//!
//! - **The cluster holds the kind's lease.** Without the lease, a second cluster on the same
//!   database would take shards from a live cluster just by starting. The lease protects
//!   availability only: the store's epochs and versions keep the data safe if the lease expires. A
//!   host that finds the lease taken by another cluster stops its entities.
//! - **The kind belongs to this system.** The first system that holds the kind's lease records its
//!   name in a lease that never expires. Another system would otherwise take over the states and
//!   the reminders during a restart.
//! - **The host reaches the database,** or no other host does. In a general outage, moving shards
//!   would fail the commits that are waiting for the database to return.
//!
//! The monitor also reads and writes the database's record of [eligibility](super::eligibility).

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::eligibility::Eligibility;
use super::kind::{Kind, LeaseStatus};
use super::service::StoreCheck;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::lease::{Holder, LeaseClient, RETRY_INTERVAL, Taken};
use crate::membership::ClusterId;
use crate::node::RemoteRef;
use crate::node::cluster::Cluster;
use crate::node::cluster::directory_status::DirectoryStatus;
use crate::node::core::Core;
use crate::service::entity::ids::STORE_CHECK_PATH;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::storage::upkeep;
use crate::sharding::pdu::EntityAnswer;
use crate::store::top_up::TopUp;

/// The background checks of one host.
pub(crate) struct Monitor {
    pub(crate) core: Arc<Core>,
    pub(crate) cluster: Cluster,
    pub(crate) kind: Arc<Kind>,
    pub(crate) runtime: Arc<EntityRuntime>,
    pub(crate) lease: LeaseClient,
}

/// The details of the lease at this host's last successful renewal.
struct HeldLease {
    holder: Holder,
    is_last_host: bool,
}

impl Monitor {
    /// Runs the checks until `stopped` is cancelled.
    pub(crate) fn spawn(self, stopped: CancellationToken) {
        let core = Arc::clone(&self.core);
        let final_write = core.tasks.final_writes.token();
        core.tasks.spawn(async move {
            let mut held = None;
            let checks = async {
                tokio::join!(self.renew_lease(&mut held), self.check_store(), self.keep_records())
            };
            stopped.run_until_cancelled(checks).await;
            self.core
                .diagnostics()
                .clear(Code::EntityOtherSystem, Subject::entities(&self.kind.name));
            // Releasing the lease lets the next cluster start immediately. If the release fails,
            // the lease expires.
            if let Some(HeldLease { holder, is_last_host: true }) = held {
                drop(holder.release().await);
            }
            drop(final_write);
        });
    }

    /// Tops up the lease periodically. All hosts do so in the name of their cluster, so the lease
    /// lasts while any one host reaches the database, and each host notices another holder.
    ///
    /// A host asks for the leases of all its kinds in one statement. It derives no deadline from an
    /// answer, and serves until the database names another holder.
    async fn renew_lease(&self, held: &mut Option<HeldLease>) {
        let mut changes = self.kind.router.changes.subscribe();
        let mut renew_at = Instant::now();
        let mut is_owner = false;
        loop {
            tokio::select! { biased;
                _ = changes.changed() => {}
                () = sleep_until(renew_at) => {}
            }
            let local = self.core.local();
            let (is_member, is_last_host) = {
                let routes = self.kind.router.routes.read();
                (routes.host(local.address()).is_some(), !routes.has_other_hosts(local.address()))
            };
            let Some(cluster) = self.cluster.state().cluster().filter(|_| is_member) else {
                renew_at = self.core.tasks.next_tick(CHECK_INTERVAL);
                continue;
            };
            if let Some(held) = held {
                held.is_last_host = is_last_host;
            }
            if Instant::now() < renew_at && self.kind.lease_status() != LeaseStatus::Unknown {
                continue;
            }
            renew_at = self.core.tasks.next_tick(CHECK_INTERVAL);
            let request = TopUp {
                name: self.lease_name(),
                holder: self.holder_name(cluster),
                duration: LEASE_DURATION,
                min_remaining: MIN_REMAINING,
            };
            let holder = Holder::shared(&self.lease, &request.name, &request.holder);
            // Without an answer, keep the current lease status. The data stays safe even if the
            // lease expires.
            let Some(status) = self.take_leases(&holder, request, &mut is_owner).await else {
                renew_at = self.core.tasks.next_tick(RETRY_INTERVAL);
                continue;
            };
            *held = (status == LeaseStatus::Held).then_some(HeldLease { holder, is_last_host });
            self.kind.set_lease_status(&self.core, &local, status);
        }
    }

    /// Reads the database's records, and marks the database as superseded once this host has found
    /// the kind in another store.
    async fn keep_records(&self) {
        let Some(eligibility) = self.kind.eligibility() else { return };
        loop {
            // Boxed, so that a host does not pay for the size of this future while it waits.
            while Box::pin(self.try_keep_records(&eligibility)).await.is_none() {
                sleep_until(self.core.tasks.next_tick(CHECK_INTERVAL)).await;
            }
            eligibility.when_database_is_needed().await;
        }
    }

    /// Returns `None` if the attempt must be repeated.
    async fn try_keep_records(&self, eligibility: &Eligibility) -> Option<()> {
        if let Err(error) = eligibility.read_database(&self.kind).await {
            tracing::debug!(kind = %self.kind.name, %error, "failed to read the records of a kind");
            return None;
        }
        if eligibility.is_unrecorded() { self.try_record_loss(eligibility).await } else { Some(()) }
    }

    /// Returns `None` if the attempt must be repeated.
    ///
    /// The record needs both leases, because a node with a wrong URL must not stop another cluster
    /// or another system that uses the database rightfully.
    async fn try_record_loss(&self, eligibility: &Eligibility) -> Option<()> {
        let store = self.runtime.store()?.store();
        let holder_name = self.holder_name(self.cluster.state().cluster()?);
        let holder = Holder::shared(&self.lease, &self.lease_name(), &holder_name);
        let taken = holder.acquire_for_until(LEASE_DURATION, Instant::now() + CHECK_TIMEOUT);
        if matches!(taken.await.ok()?, Taken::Others { .. }) {
            return None;
        }
        let is_owner = self.take_ownership().await?;
        let result = if is_owner {
            eligibility.supersede_database(&self.kind).await
        } else {
            eligibility.forgo_record();
            Ok(())
        };
        // If the release fails, the lease expires.
        drop(holder.release().await);
        let message = "the store cannot record that a kind runs in another store";
        result.inspect_err(|error| upkeep::report_failure(&self.core, store, message, error)).ok()
    }

    fn lease_name(&self) -> String {
        format!("tellwire/entities/{}", self.kind.name)
    }

    /// Returns the name under which all hosts hold the lease. Only one cluster of a directory runs
    /// entities at a time, so its clusters share a name, and a successor need not wait.
    fn holder_name(&self, cluster: ClusterId) -> String {
        match self.core.slots.get::<DirectoryStatus>() {
            Some(directory) => {
                format!("system {} of {:032x}", self.core.address().system(), directory.id)
            }
            None => format!("cluster {cluster}"),
        }
    }

    /// Takes the kind's lease and, unless `is_owner` is set, the kind's ownership. The lease comes
    /// first, because a kind that runs in another cluster must not be claimed.
    async fn take_leases(
        &self,
        holder: &Holder,
        request: TopUp,
        is_owner: &mut bool,
    ) -> Option<LeaseStatus> {
        let is_first = self.kind.lease_status() != LeaseStatus::Held;
        if let Some(eligibility) = self.kind.eligibility().filter(|_| is_first) {
            Box::pin(eligibility.confirm(&self.core, &self.kind)).await.then_some(())?;
        }
        if self.kind.lease_status() == LeaseStatus::OtherSystem && !self.take_ownership().await? {
            return Some(LeaseStatus::OtherSystem);
        } else if matches!(self.top_up(holder, request).await?, Taken::Others { .. }) {
            return Some(LeaseStatus::HeldByOther);
        }
        *is_owner = *is_owner || self.take_ownership().await?;
        if !*is_owner {
            drop(holder.release().await);
        }
        Some(if *is_owner { LeaseStatus::Held } else { LeaseStatus::OtherSystem })
    }

    /// Takes or renews the kind's lease. Returns `None` if the database has not answered.
    async fn top_up(&self, holder: &Holder, request: TopUp) -> Option<Taken> {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        // Messages wait for the first answer, so that request does not wait for other kinds.
        if self.kind.lease_status() == LeaseStatus::Unknown {
            return holder.acquire_for_until(LEASE_DURATION, deadline).await.ok();
        }
        let attempt = self.runtime.store()?.store().top_up_lease(request);
        holder.acquire_with(attempt, LEASE_DURATION, deadline).await.ok()
    }

    /// Returns whether the kind belongs to this system, and reports another owner.
    async fn take_ownership(&self) -> Option<bool> {
        let name = format!("tellwire/systems/{}", self.kind.name);
        let system = self.core.address().system();
        let subject = Subject::entities(&self.kind.name);
        let holder = Holder::shared(&self.lease, &name, system);
        let taken = holder.acquire_for_until(OWNERSHIP_DURATION, Instant::now() + CHECK_TIMEOUT);
        let Taken::Others { holder: owner } = taken.await.ok()? else {
            self.core.diagnostics().clear(Code::EntityOtherSystem, subject);
            return Some(true);
        };
        let owner = OneLine(&owner);
        let message = format!(
            "this node runs no entities, because the database holds this kind for the system \
             `{owner}`; use another database or kind, or, to rename that system, stop it and run \
             `UPDATE tellwire.leases SET holder = '{system}' WHERE name = '{}'`",
            name.replace('\'', "''")
        );
        self.core.diagnostics().raise(Diagnostic::new(Code::EntityOtherSystem, subject, message));
        Some(false)
    }

    async fn check_store(&self) {
        let mut is_cut_off = false;
        loop {
            sleep_until(self.core.tasks.next_tick(CHECK_INTERVAL)).await;
            let was_cut_off = is_cut_off;
            let is_connected = self.is_connected(self.passes_shared_probe()).await;
            is_cut_off = !is_connected && (was_cut_off || self.fails_alone().await);
            if is_cut_off != was_cut_off {
                self.kind.set_cut_off(&self.core, is_cut_off);
            }
        }
    }

    async fn is_connected(&self, probe: impl Future<Output = bool>) -> bool {
        self.runtime.take_has_committed() || probe.await || self.runtime.take_has_committed()
    }

    /// Probes the store, unless another kind has done so successfully at the same tick.
    async fn passes_shared_probe(&self) -> bool {
        let Some(entities) = self.runtime.store() else { return false };
        entities.store().probe_unless_recent(CHECK_INTERVAL / 2).await
    }

    /// Returns whether this host keeps failing right after another host has succeeded.
    ///
    /// The checks follow each other without a delay. Otherwise, one general outage could end and
    /// the next outage begin between two checks, which would look like a failure of this host
    /// alone.
    async fn fails_alone(&self) -> bool {
        for _ in 0..CONFIRMATIONS {
            if !self.another_host_reaches_store().await
                || self.is_connected(reaches_store(&self.runtime)).await
            {
                return false;
            }
        }
        true
    }

    async fn another_host_reaches_store(&self) -> bool {
        let mut hosts: Vec<_> =
            self.kind.router.routes.read().successors(self.core.address()).cloned().collect();
        hosts.sort_by_cached_key(|_| self.core.entropy.next_u64());
        let mut answers = JoinSet::new();
        for host in hosts.iter().take(MAX_HOSTS_ASKED) {
            let service = RemoteRef::to_service(&self.core, STORE_CHECK_PATH, host.address());
            let check = StoreCheck { kind: self.kind.name.to_string() };
            let ask =
                async move { service?.ask::<_, EntityAnswer>(&check, CHECK_TIMEOUT).await.ok() };
            self.core.tasks.spawn_in(&mut answers, ask);
        }
        while let Some(answer) = answers.join_next().await {
            if matches!(answer, Ok(Some(EntityAnswer::Done))) {
                return true;
            }
        }
        false
    }
}

/// Returns whether this node can currently read and write the states of a kind.
pub(crate) async fn reaches_store(runtime: &EntityRuntime) -> bool {
    let Some(store) = runtime.store() else { return false };
    store.probe().await.is_ok()
}

/// The time between two top-ups of the lease, and between two checks of the store.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The lease duration. The duration is short, because a cluster that restarts after a crash of all
/// its hosts waits this long.
const LEASE_DURATION: Duration = Duration::from_secs(6);
/// A top-up writes only if less of the lease remains, so all hosts together write at most once in
/// 1.5 s. The value exceeds what remains after a [`CHECK_INTERVAL`], so a lone host always writes.
const MIN_REMAINING: Duration = Duration::from_millis(4_500);
/// A century.
const OWNERSHIP_DURATION: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// The timeout for a renewal or for another host's check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_HOSTS_ASKED: usize = 5;
/// The number of failed checks before a host counts as cut off. Each failed check takes 3 s, so
/// hosts may reconnect up to 6 s apart after a general outage.
const CONFIRMATIONS: usize = 2;
