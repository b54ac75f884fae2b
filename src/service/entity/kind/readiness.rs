//! Host readiness: whether a host can serve shards, according to the checks of its database.

#![cfg_attr(not(feature = "store"), allow(dead_code, reason = "only a database is checked"))]

use std::sync::Arc;

use super::{Hosted, Hosting, Kind};
use crate::address::UniqueAddress;
use crate::diagnostic::Code;
use crate::entity::Host;
use crate::node::ReplyTo;
use crate::node::core::Core;

/// The results of a host's checks of its database.
#[derive(Debug)]
pub(super) struct Readiness {
    tenure: Tenure,
    /// Whether this host cannot reach the database although another host can.
    is_cut_off: bool,
}

/// Which cluster holds the lease of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::service::entity) enum Tenure {
    /// The kind is not persisted in a database.
    NotNeeded,
    Unknown,
    Held,
    HeldByOther,
}

impl Readiness {
    pub(super) fn new(has_database: bool) -> Self {
        let tenure = if has_database { Tenure::Unknown } else { Tenure::NotNeeded };
        Self { tenure, is_cut_off: false }
    }

    /// Forgets the lease, because the node may have joined another cluster.
    pub(super) fn rejoin(&mut self) {
        if self.tenure != Tenure::NotNeeded {
            self.tenure = Tenure::Unknown;
        }
    }
}

impl Hosted {
    pub(super) fn takes_shards(&self) -> bool {
        let Readiness { tenure, is_cut_off } = self.readiness;
        !self.is_leaving && !is_cut_off && matches!(tenure, Tenure::NotNeeded | Tenure::Held)
    }

    /// Registers the state machine as a host. A host that cannot serve shards is put on standby.
    pub(super) fn offer_to(&self, machine: &mut Host) {
        machine.offer(self.offer);
        if !self.takes_shards() {
            machine.leave();
        }
    }
}

impl Kind {
    pub(in crate::service::entity) fn tenure(&self) -> Tenure {
        let hosting = self.hosting.lock();
        hosting.hosted.as_ref().map_or(Tenure::NotNeeded, |hosted| hosted.readiness.tenure)
    }

    /// Records which cluster holds the lease, unless the node has rejoined since the incarnation
    /// `asked_as` made the request.
    pub(in crate::service::entity) fn set_tenure(
        self: &Arc<Self>,
        core: &Arc<Core>,
        asked_as: &UniqueAddress,
        tenure: Tenure,
    ) {
        let hosting = &mut *self.hosting.lock();
        let Some(hosted) = hosting.hosted.as_mut().filter(|_| hosting.own == *asked_as) else {
            return;
        };
        match (std::mem::replace(&mut hosted.readiness.tenure, tenure), tenure) {
            (before, _) if before == tenure => return,
            (_, Tenure::HeldByOther) => {
                tracing::warn!(code = %Code::EntityStoreConflict, kind = %self.name, "another cluster runs these entities on the same database; waiting until it stops");
            }
            (Tenure::HeldByOther, _) => {
                tracing::info!(kind = %self.name, "the other cluster has released these entities");
            }
            _ => {}
        }
        self.publish_readiness(core, hosting);
        // The other cluster has begun to change the states that are cached here.
        if tenure == Tenure::HeldByOther {
            self.act_on(core, hosting, |host, _, steps| host.release(steps));
        }
    }

    pub(in crate::service::entity) fn set_cut_off(&self, core: &Arc<Core>, is_cut_off: bool) {
        let hosting = &mut *self.hosting.lock();
        let Some(hosted) = &mut hosting.hosted else { return };
        hosted.readiness.is_cut_off = is_cut_off;
        // Running turns are waiting for the database, and would delay the handoff for 30 s.
        hosted.running.set_urgent(is_cut_off);
        if is_cut_off {
            tracing::warn!(code = %Code::EntityStoreUnreachable, kind = %self.name, "store is unreachable from this host only; handing off its shards");
        } else {
            tracing::info!(kind = %self.name, "store is reachable again; this host accepts shards");
        }
        self.publish_readiness(core, hosting);
    }

    /// Returns the reason why this host accepts no shards, for `explain`.
    pub(in crate::service::entity) fn standby_reason(&self) -> Option<(Code, &'static str)> {
        match self.hosting.lock().hosted.as_ref()?.readiness {
            Readiness { is_cut_off: true, .. } => Some((
                Code::EntityStoreUnreachable,
                "this node cannot reach its store, and hands its shards to hosts that can",
            )),
            Readiness { tenure: Tenure::HeldByOther, .. } => Some((
                Code::EntityStoreConflict,
                "another cluster uses this store; this node waits until that cluster stops",
            )),
            _ => None,
        }
    }

    /// Answers `Done` if this host reaches the store. Otherwise the ask ends without a reply.
    #[cfg(feature = "store")]
    pub(in crate::service::entity) fn answer_store_check(&self, core: &Core, asker: ReplyTo) {
        let permit = Arc::clone(&self.store_checks).try_acquire_owned().ok();
        let Some((running, permit)) = self.running().zip(permit) else { return };
        core.tasks.spawn(async move {
            if crate::service::entity::standby::reaches_store(&*running).await {
                asker.answer(&crate::entity::pdu::EntityAnswer::Done);
            }
            drop(permit);
        });
    }

    #[cfg(not(feature = "store"))]
    pub(in crate::service::entity) fn answer_store_check(&self, _: &Core, _: ReplyTo) {}

    fn publish_readiness(&self, core: &Arc<Core>, hosting: &mut Hosting) {
        if let Some(hosted) = hosting.hosted.as_ref().filter(|_| hosting.machine.is_host()) {
            hosted.offer_to(&mut hosting.machine);
        }
        self.say(core, hosting);
    }
}
