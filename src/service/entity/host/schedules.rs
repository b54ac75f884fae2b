//! Declared schedules across hosts.
//!
//! During a deploy, the hosts of a kind may declare different schedules. A schedule runs as long as
//! any host declares it, so each host asks the others once for their declarations.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::hints;
use super::kind::Kind;
use super::service::KindRegistry;
use super::stored::PendingMessages;
use crate::address::UniqueAddress;
use crate::codec::{Bincode, RemoteMessage};
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::membership::explain::list;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{RemoteRef, hooks};
use crate::service::entity::runtime::stored::dispatcher::Dispatcher;
use crate::service::entity::runtime::stored::schedules::{ScheduleList, Schedules, entry};
use crate::service::journal::StoreError;
use crate::store::WriteOp;
use crate::store::pending::{PendingChange, SCHEDULE_NAME};
use crate::store::pending_listing::Selection;

/// Asks a host for its [`ScheduleList`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ScheduleQuery {
    kind: String,
}

impl RemoteMessage for ScheduleQuery {
    const MANIFEST: &'static str = "tellwire.v1.ScheduleQuery";
    type Codec = Bincode;
}

/// Starts the service that answers [`ScheduleQuery`].
pub(crate) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, query: ScheduleQuery, _, asker| {
        let runtime = kinds.known_kind(&query.kind).and_then(|kind| kind.runtime());
        let dispatcher = runtime.as_ref().and_then(|runtime| runtime.dispatcher());
        if let Some(asker) = asker {
            let list = dispatcher.map(|dispatcher| dispatcher.schedules.list());
            asker.reply_from_service(&list.unwrap_or(ScheduleList(Vec::new())));
        }
    })
}

impl Schedules {
    /// Asks the hosts that have not answered yet.
    async fn survey(&self, core: &Arc<Core>, kind: &Kind) {
        let hosts = other_hosts(core, kind);
        self.others.lock().retain(|host, _| hosts.contains(host));
        for host in hosts {
            if self.others.lock().contains_key(&host) {
                continue;
            }
            let service = RemoteRef::to_service(core, PATH, host.address());
            // The comparison is not urgent enough to dial every host.
            let is_up =
                |service: &RemoteRef| service.peer().is_linked() && !service.is_unreachable();
            let Some(service) = service.filter(is_up) else { continue };
            let query = ScheduleQuery { kind: kind.name.to_string() };
            if let Ok(list) = service.ask(&query, QUERY_TIMEOUT).await {
                self.others.lock().insert(host, list);
            }
        }
    }

    /// Describes the hosts whose declarations differ from those of this host.
    fn difference(&self, core: &Core, kind: &Kind) -> Option<Diagnostic> {
        let local = self.list();
        let others = self.others.lock();
        let differing = Vec::from_iter(others.iter().filter(|(_, list)| **list != local));
        let mut hosts = Vec::from_iter(differing.iter().map(|(host, _)| host.address()));
        hosts.sort_unstable();
        hosts.first()?;
        let is_missing = |entry| differing.iter().any(|(_, list)| !list.0.contains(&entry));
        let keys = self
            .local
            .iter()
            .filter(|(key, declared)| is_missing(entry(key, declared.recurrence())));
        let mut keys = Vec::from_iter(keys.map(|(key, _)| format!("`{}`", OneLine(key))));
        keys.sort_unstable();
        let detail = match &*keys {
            [] => format!("this host lacks schedules of {}", list(&hosts)),
            keys => format!("missing or different on {}: {}", list(&hosts), list(keys)),
        };
        let message =
            "the hosts declare different schedules; a job runs while any host declares it";
        let subject = Subject::entities(&kind.name);
        let problem = Diagnostic::new(Code::EntitySchedulesDiffer, subject, message);
        Some(problem.on_node(core.address()).with_detail(detail))
    }

    /// Stores the schedules of this host whose shards belong to hosts that do not declare them.
    async fn store_missing(
        &self,
        kind: &Kind,
        messages: &PendingMessages,
        now: u64,
    ) -> Result<(), StoreError> {
        for (key, declared) in &self.local {
            let owner = kind.router.routes.read().owner(key).map(|owner| owner.node.clone());
            let lacks_key = |owner| self.others.lock().get(&owner).map(|list| !list.contains(key));
            if owner.and_then(lacks_key) != Some(true) {
                continue;
            }
            let rows = messages.list(Selection::Entity(Arc::clone(key))).await?;
            let stored = rows.into_iter().find(|row| row.name.as_deref() == Some(SCHEDULE_NAME));
            // Two hosts with different recurrences must not keep replacing each other's row.
            let stored = stored.map(|row| entry(key, row.recurrence));
            let stored = stored.filter(|stored| *stored != entry(key, declared.recurrence()));
            let is_declared =
                |stored| self.others.lock().values().any(|list| list.0.contains(&stored));
            if !stored.is_some_and(is_declared) {
                let row = declared.row(SCHEDULE_NAME, now);
                let (due, change) = (row.status.due, PendingChange::Put(row));
                let op =
                    WriteOp::Pending { kind: Arc::clone(&kind.name), key: Arc::clone(key), change };
                messages.store.write(vec![op]).await?;
                hints::notify_owner(&messages.core, &kind.name, key, due);
            }
        }
        Ok(())
    }
}

/// Compares the declarations of this host with those of the other hosts. Never returns.
pub(super) async fn compare(kind: &Kind, dispatcher: &Dispatcher, messages: &PendingMessages) {
    let (core, schedules) = (&messages.core, &dispatcher.schedules);
    let _problem = ClearOnDrop(core, kind);
    let mut changes = kind.router.changes.subscribe();
    loop {
        Box::pin(schedules.survey(core, kind)).await;
        let difference = schedules.difference(core, kind);
        let mut is_settled = other_hosts(core, kind).len() == schedules.others.lock().len();
        match difference {
            Some(problem) => {
                core.diagnostics().raise(problem);
                let storing = schedules.store_missing(kind, messages, dispatcher.clock.now());
                is_settled &= Box::pin(storing).await.is_ok();
            }
            None => drop(ClearOnDrop(core, kind)),
        }
        sleep(MIN_INTERVAL).await;
        if is_settled {
            _ = changes.changed().await;
        }
    }
}

/// Resolves the diagnostic of a kind when dropped.
struct ClearOnDrop<'a>(&'a Core, &'a Kind);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.diagnostics().clear(Code::EntitySchedulesDiffer, Subject::entities(&self.1.name));
    }
}

pub(super) fn other_hosts(core: &Core, kind: &Kind) -> Vec<UniqueAddress> {
    kind.router.routes.read().successors(core.address()).cloned().collect()
}

/// The path of the service that answers [`ScheduleQuery`].
pub(crate) const PATH: &str = "/system/entity-schedules";
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest time between two comparisons.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_format_is_stable() {
        let mut bytes = Vec::new();
        crate::codec::encode(&ScheduleQuery { kind: "k".to_owned() }, &mut bytes).unwrap();
        crate::codec::encode(&ScheduleList(vec![(7, 9)]), &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01k\x01\x07\x09");
    }
}
