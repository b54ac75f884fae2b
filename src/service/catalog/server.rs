//! The member's side of the catalog: keeps the change log, and answers clients.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::log::{ChangeLog, EntryId};
use super::pdu::{CatalogPdu, CatalogReply, Cursor, NODE_ENTRY, NodeEntry, Page};
use super::{NODES, SERVICE_PATH};
use crate::address::Address;
use crate::codec::encode;
use crate::deterministic::HashSet;
use crate::membership::{MemberStatus, Phase};
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::{RemoteRef, ReplyTo};
use crate::service::oversized;
use crate::service::state::pdu::{Content, Entry};
use crate::service::state::service::StateService;

/// The catalog of a node that can be a cluster member.
pub(in crate::service) struct Server {
    core: Weak<Core>,
    cluster: Cluster,
    states: Arc<StateService>,
    sections: RwLock<Vec<Section>>,
    is_started: AtomicBool,
    /// The shared state entries that have changed since the log was last updated.
    dirty: Mutex<BTreeSet<EntryId>>,
    entry_changed: Notify,
    served: Mutex<Option<Served>>,
}

/// The shared states whose names start with a prefix, and what clients see of their entries.
#[derive(Clone, Copy)]
struct Section {
    prefix: &'static str,
    summarize: fn(&Entry) -> Option<Content>,
}

/// The log of a node whose shared state is complete.
struct Served {
    log: ChangeLog,
    /// The addresses in the log's list of nodes.
    nodes: BTreeSet<String>,
    /// The clients that have read the whole log.
    waiting: HashSet<Address>,
}

impl Server {
    pub(super) fn new(core: &Arc<Core>, cluster: &Cluster, states: Arc<StateService>) -> Arc<Self> {
        let server = Arc::new(Self {
            core: Arc::downgrade(core),
            cluster: cluster.clone(),
            states: Arc::clone(&states),
            sections: RwLock::default(),
            is_started: AtomicBool::new(false),
            dirty: Mutex::default(),
            entry_changed: Notify::new(),
            served: Mutex::default(),
        });
        let listener = Arc::downgrade(&server);
        states.listen(move |entry| {
            if let Some(server) = listener.upgrade() {
                server.on_entry(entry);
            }
        });
        server
    }

    /// Adds the shared states whose names start with `prefix` to the catalog. `summarize` returns
    /// the value that clients see, or `None` to omit an entry.
    pub(in crate::service) fn publish(
        &self,
        prefix: &'static str,
        summarize: fn(&Entry) -> Option<Content>,
    ) {
        self.sections.write().push(Section { prefix, summarize });
    }

    /// Answers a client's request for the changes after `cursor`.
    pub(super) fn fetch(self: &Arc<Self>, cursor: Cursor, asker: ReplyTo) {
        // A client that does not read its replies gets no further pages.
        let Some(core) = self.core.upgrade().filter(|_| !asker.is_paused()) else { return };
        if !self.is_started.swap(true, Ordering::AcqRel) {
            self.states.ensure_started(&core);
            core.tasks.spawn(Arc::clone(self).run(Arc::clone(&core)));
        }
        let reply = match &mut *self.served.lock() {
            _ if !self.is_available() => CatalogReply::Unavailable,
            Some(served) => served.page(&core, cursor, asker.peer()),
            None => CatalogReply::Starting,
        };
        asker.reply_from_service(&reply);
    }

    /// Returns whether this node has a valid view: as a member, or of itself as a seed that waits
    /// for its first member.
    fn is_available(&self) -> bool {
        match self.cluster.phase() {
            Phase::Idle => !self.cluster.is_standalone(),
            phase => matches!(phase, Phase::Member | Phase::Exiting),
        }
    }

    /// Records a changed entry. Called under the lock of the shared state table.
    fn on_entry(&self, entry: &Entry) {
        if self.is_started.load(Ordering::Acquire) && self.section_of(&entry.state).is_some() {
            self.dirty.lock().insert((entry.state.clone(), entry.key.clone()));
            self.entry_changed.notify_one();
        }
    }

    fn section_of(&self, state: &str) -> Option<Section> {
        self.sections.read().iter().find(|section| state.starts_with(section.prefix)).copied()
    }

    async fn run(self: Arc<Self>, core: Arc<Core>) {
        let mut view = self.cluster.view();
        loop {
            view.mark_unchanged();
            let is_starting = self.is_available() && self.served.lock().is_none();
            if is_starting {
                self.states.wait_for_sync(&core).await;
            }
            for client in &self.update(&core) {
                send_hint(&core, client);
            }
            sleep(MIN_UPDATE_INTERVAL).await;
            tokio::select! { biased;
                Ok(()) = view.changed() => {}
                () = self.entry_changed.notified() => {}
            }
        }
    }

    /// Brings the log up to date, and returns the clients to notify.
    fn update(&self, core: &Core) -> HashSet<Address> {
        let mut dirty = std::mem::take(&mut *self.dirty.lock());
        if !self.is_available() {
            return self.served.lock().take().map(|served| served.waiting).unwrap_or_default();
        }
        if self.served.lock().is_none() {
            let sections = self.sections.read().clone();
            let entries =
                sections.iter().flat_map(|section| self.states.entries_with_prefix(section.prefix));
            dirty.extend(entries.map(|entry| (entry.state.clone(), entry.key.clone())));
        }
        let summarize = |(state, key): &EntryId| {
            (self.section_of(state)?.summarize)(&*self.states.get(state, key)?)
        };
        let changes: Vec<_> = dirty.into_iter().map(|id| (summarize(&id), id)).collect();
        let nodes = self.nodes(core);
        let mut served = self.served.lock();
        let served = served.get_or_insert_with(|| Served {
            log: ChangeLog::new(core.entropy.next_u64()),
            nodes: BTreeSet::new(),
            waiting: HashSet::default(),
        });
        let before = served.log.head();
        served.set_nodes(nodes);
        for (value, id) in changes {
            served.log.record(id, value);
        }
        if served.log.head() == before {
            HashSet::default()
        } else {
            std::mem::take(&mut served.waiting)
        }
    }

    /// Returns the nodes whose entries are valid, by address.
    fn nodes(&self, core: &Core) -> Vec<(String, NodeEntry)> {
        if self.cluster.phase() == Phase::Idle {
            let profile = (**self.cluster.profile()).clone();
            let node = NodeEntry { uid: core.local().uid().get(), profile, is_available: true };
            return vec![(core.address().to_string(), node)];
        }
        let state = self.cluster.state();
        let members = state.members().iter().filter(|member| member.status() != MemberStatus::Down);
        let nodes = members.map(|member| {
            let node = member.node();
            let is_leaving =
                matches!(member.status(), MemberStatus::Leaving | MemberStatus::Exiting);
            let is_available = !is_leaving && !state.unreachable().contains(node);
            let profile = (**member.profile()).clone();
            (node.address().to_string(), NodeEntry { uid: node.uid().get(), profile, is_available })
        });
        nodes.collect()
    }
}

impl Served {
    fn page(&mut self, core: &Core, cursor: Cursor, client: &Peer) -> CatalogReply {
        let page = self.log.page(cursor, PAGE_BYTES.min(client.max_message() / 2));
        if page.is_last
            && self.waiting.insert(client.address.clone())
            && self.waiting.len().is_power_of_two()
        {
            self.waiting.retain(|client| is_linked(core, client));
        }
        omit_oversized(core, page, client)
    }

    fn set_nodes(&mut self, nodes: Vec<(String, NodeEntry)>) {
        let current = nodes.iter().map(|(address, _)| address.clone()).collect();
        for address in std::mem::replace(&mut self.nodes, current).difference(&self.nodes) {
            self.log.record((NODES.to_owned(), address.clone()), None);
        }
        for (address, node) in nodes {
            self.log.record((NODES.to_owned(), address), Some(Content::encode(NODE_ENTRY, &node)));
        }
    }
}

/// Returns the reply for a page. An entry that is too large for the client is alone in its page,
/// and is reported and omitted, so that the client reaches the later entries.
fn omit_oversized(core: &Core, page: Page, client: &Peer) -> CatalogReply {
    let [entry] = &page.entries[..] else { return CatalogReply::Page(page) };
    let (state, key) = (entry.state.clone(), entry.key.clone());
    let empty = Page { entries: Vec::new(), next: page.next, is_last: page.is_last };
    let reply = CatalogReply::Page(page);
    let mut bytes = Vec::new();
    if encode(&reply, &mut bytes).is_ok() && bytes.len() <= client.max_message() {
        return reply;
    }
    oversized::report_entry(core, &client.address, &state, &key);
    CatalogReply::Page(empty)
}

fn is_linked(core: &Core, client: &Address) -> bool {
    core.peers.view(client, Peer::is_linked).unwrap_or(false)
}

/// Notifies a client of a change. A client that has no link fetches the changes on its next link.
fn send_hint(core: &Arc<Core>, client: &Address) {
    let service =
        is_linked(core, client).then(|| RemoteRef::to_service(core, SERVICE_PATH, client));
    if service.flatten().is_some_and(|service| service.tell(&CatalogPdu::Changed).is_err()) {
        tracing::debug!(%client, "failed to notify a client of a change in the catalog");
    }
}

/// The maximum size of a page, in bytes.
const PAGE_BYTES: usize = 64 * 1024;
/// The minimum time between two updates, so that a burst of changes costs each client one request.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(50);
