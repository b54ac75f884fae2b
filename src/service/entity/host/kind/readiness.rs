//! Host readiness: whether a host can serve shards, according to the checks of its database.

use std::sync::Arc;

use super::{Hosted, Hosting, Kind};
use crate::address::UniqueAddress;
use crate::diagnostic::Code;
use crate::node::ReplyTo;
use crate::node::core::Core;
use crate::sharding::Host;

/// The results of a host's checks of its database.
#[derive(Debug)]
pub(super) struct Readiness {
    lease_status: LeaseStatus,
    /// Whether this host cannot reach the database although another host can.
    is_cut_off: bool,
}

/// Which cluster holds the lease of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseStatus {
    /// The kind is not persisted in a database.
    NotNeeded,
    Unknown,
    Held,
    HeldByOther,
    /// The kind belongs to a system with another name.
    OtherSystem,
}

impl Readiness {
    pub(super) fn new(has_database: bool) -> Self {
        let lease_status = if has_database { LeaseStatus::Unknown } else { LeaseStatus::NotNeeded };
        Self { lease_status, is_cut_off: false }
    }

    /// Forgets the lease, because the node may have joined another cluster.
    pub(super) fn rejoin(&mut self) {
        if self.lease_status != LeaseStatus::NotNeeded {
            self.lease_status = LeaseStatus::Unknown;
        }
    }
}

impl Hosted {
    pub(super) fn accepts_shards(&self) -> bool {
        let Readiness { lease_status, is_cut_off } = self.readiness;
        !self.is_leaving
            && !is_cut_off
            && matches!(lease_status, LeaseStatus::NotNeeded | LeaseStatus::Held)
    }

    /// Registers the state machine as a host. A host that cannot serve shards is put on standby.
    pub(super) fn offer_to(&self, machine: &mut Host) {
        machine.offer(self.offer);
        if !self.accepts_shards() {
            machine.leave();
        }
    }
}

impl Kind {
    pub(crate) fn lease_status(&self) -> LeaseStatus {
        let hosting = self.hosting.lock();
        hosting
            .hosted
            .as_ref()
            .map_or(LeaseStatus::NotNeeded, |hosted| hosted.readiness.lease_status)
    }

    /// Records which cluster holds the lease, unless the node has rejoined since the incarnation
    /// `requester` made the request.
    pub(crate) fn set_lease_status(
        self: &Arc<Self>,
        core: &Arc<Core>,
        requester: &UniqueAddress,
        lease_status: LeaseStatus,
    ) {
        let hosting = &mut *self.hosting.lock();
        let Some(hosted) = hosting.hosted.as_mut().filter(|_| hosting.local == *requester) else {
            return;
        };
        match (std::mem::replace(&mut hosted.readiness.lease_status, lease_status), lease_status) {
            (before, _) if before == lease_status => return,
            (_, LeaseStatus::HeldByOther) => {
                tracing::warn!(
                    code = %Code::EntityStoreConflict,
                    kind = %self.name,
                    "another cluster runs these entities on the same database; waiting until it \
                     stops"
                );
            }
            (LeaseStatus::HeldByOther, LeaseStatus::Held) => {
                tracing::info!(kind = %self.name, "the other cluster has released these entities");
            }
            _ => {}
        }
        self.publish_readiness(core, hosting);
        // The other cluster has begun to change the states that are cached here.
        if lease_status == LeaseStatus::HeldByOther {
            self.act_on(core, hosting, |host, _, steps| host.release(steps));
        }
    }

    pub(crate) fn set_cut_off(&self, core: &Arc<Core>, is_cut_off: bool) {
        let hosting = &mut *self.hosting.lock();
        let Some(hosted) = &mut hosting.hosted else { return };
        hosted.readiness.is_cut_off = is_cut_off;
        // Running turns are waiting for the database, and would delay the handoff for 30 s.
        hosted.runtime.set_urgent(is_cut_off);
        if is_cut_off {
            tracing::warn!(
                code = %Code::EntityStoreUnreachable,
                kind = %self.name,
                "store is unreachable from this host only; handing off its shards"
            );
        } else {
            tracing::info!(kind = %self.name, "store is reachable again; this host accepts shards");
        }
        self.publish_readiness(core, hosting);
    }

    /// Returns the reason why this host accepts no shards, for `explain`.
    pub(crate) fn standby_reason(&self) -> Option<(Code, &'static str)> {
        match self.hosting.lock().hosted.as_ref()?.readiness {
            Readiness { is_cut_off: true, .. } => Some((
                Code::EntityStoreUnreachable,
                "this node cannot reach its store, and hands its shards to hosts that can",
            )),
            Readiness { lease_status: LeaseStatus::HeldByOther, .. } => Some((
                Code::EntityStoreConflict,
                "another cluster uses this store; this node waits until that cluster stops",
            )),
            _ => None,
        }
    }

    /// Answers `Done` if this host reaches the store. Otherwise the ask ends without a reply.
    pub(crate) fn answer_store_check(&self, core: &Core, asker: ReplyTo) {
        let permit = Arc::clone(&self.store_checks).try_acquire_owned().ok();
        let Some((running, permit)) = self.runtime().zip(permit) else { return };
        core.tasks.spawn(async move {
            if crate::service::entity::host::standby::reaches_store(&running).await {
                asker.reply_from_service(&crate::sharding::pdu::EntityAnswer::Done);
            }
            drop(permit);
        });
    }

    fn publish_readiness(&self, core: &Arc<Core>, hosting: &mut Hosting) {
        if let Some(hosted) = hosting.hosted.as_ref().filter(|_| hosting.machine.is_host()) {
            hosted.offer_to(&mut hosting.machine);
        }
        self.publish(core, hosting);
    }
}
