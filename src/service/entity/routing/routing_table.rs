//! Shard routing table: this node's view of which host owns each shard of a kind.
//!
//! Each host publishes its own shards in the shared state table, and is the authority only for that
//! entry. If two hosts claim a shard, the host with the higher epoch is the owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::address::{Address, UniqueAddress};
use crate::deterministic::HashMap;
use crate::node::RemoteRef;
use crate::node::core::Core;
use crate::service::entity::ids::shard_of;
use crate::service::state::pdu::{Content, Entry};
use crate::sharding::{Duty, Offer};

/// The shard owners of one kind.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    /// One row per shard. Empty until some host owns a shard.
    rows: Vec<Row>,
    hosts: HashMap<Address, Host>,
    /// The file store that holds the kind's states, if any. Only the node with the file can run
    /// entities, even while that node is down.
    pub(crate) file: Option<FileStore>,
    /// The database that holds the kind's states, if any. A node without this database runs no
    /// entities.
    pub(crate) database: Option<Database>,
    /// The last epoch of each shard in the clusters that this node belonged to earlier.
    former_epochs: Vec<u64>,
}

/// The highest epoch of a cluster that merged into this cluster and had later epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FormerHighestEpoch(pub(crate) u64);

/// The id of the database that holds the states of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Database(pub(crate) u128);

/// The file store that holds the states of a kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileStore {
    pub(crate) store: u128,
    /// The node that has the file.
    pub(crate) node: Address,
}

#[derive(Debug, Clone, Default)]
struct Row {
    /// The latest known epoch of the shard.
    epoch: u64,
    /// The owner, or `None` while the shard is moving.
    owner: Option<Arc<HostRoute>>,
}

/// The route from this node to a host.
#[derive(Debug)]
pub(crate) struct HostRoute {
    pub(crate) node: UniqueAddress,
    /// The reference to the kind's path on the host, which serves all entities there.
    pub(crate) remote: RemoteRef,
    /// Whether the host is considered unreachable, even if a link still exists.
    is_lost: AtomicBool,
}

impl HostRoute {
    fn new(core: &Arc<Core>, path: &str, node: &UniqueAddress) -> Option<Arc<Self>> {
        let remote = RemoteRef::to_service(core, path, node.address())?;
        Some(Arc::new(Self { node: node.clone(), remote, is_lost: AtomicBool::new(false) }))
    }

    /// Returns whether messages should be buffered until the host is reachable or its shards have a
    /// new owner.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.remote.is_unreachable() || self.is_lost()
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }
}

/// The route to one entity on a host.
#[derive(Clone)]
pub(super) struct KeyRoute {
    pub(super) host: Arc<HostRoute>,
    /// A copy of the host's reference, with the entity's key.
    pub(super) remote: Arc<RemoteRef>,
}

impl Drop for KeyRoute {
    fn drop(&mut self) {
        // The host's reference sends nothing itself, so each copy would look up the path again.
        self.host.remote.adopt_id(&self.remote);
    }
}

#[derive(Debug)]
struct Host {
    route: Arc<HostRoute>,
    status: HostStatus,
    /// The version of the shared state entry that `status` was read from.
    version: u64,
}

/// The status that a host publishes in the shared state table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostStatus {
    /// The incarnation of the host's node.
    pub(crate) uid: u64,
    /// The kind's total number of shards, as configured on the host.
    pub(crate) of: u16,
    /// The id of the store that holds the persistent states.
    pub(crate) store: u128,
    pub(crate) is_leaving: bool,
    /// The shards that are open on the host, grouped by epoch.
    pub(crate) shards: Vec<(u64, Vec<u16>)>,
    /// The shards that the host has lost to later epochs that no member has announced, with those
    /// epochs.
    ///
    /// The list is almost always empty, and is encoded separately from the other fields.
    #[serde(skip)]
    overtaken: Vec<(u16, u64)>,
}

impl RoutingTable {
    /// Returns the current owner of a key's shard, if any.
    pub(crate) fn owner(&self, key: &str) -> Option<&Arc<HostRoute>> {
        let shard_count =
            u16::try_from(self.rows.len()).ok().filter(|shard_count| *shard_count > 0)?;
        self.rows.get(usize::from(shard_of(key, shard_count)))?.owner.as_ref()
    }

    /// Returns a host that can read the kind's store, which is any owner of a shard. Prefers this
    /// node, and then a reachable host, starting with the key's owner.
    pub(crate) fn reader(&self, key: &str, local: &Address) -> Option<&Arc<HostRoute>> {
        let owners = || self.rows.iter().filter_map(|row| row.owner.as_ref());
        let local =
            self.host(local).filter(|local| owners().any(|owner| Arc::ptr_eq(owner, local)));
        let mut candidates = self.owner(key).into_iter().chain(owners());
        local.or_else(|| candidates.find(|owner| !owner.is_unreachable()))
    }

    /// Returns the host at an address.
    pub(crate) fn host(&self, node: &Address) -> Option<&Arc<HostRoute>> {
        self.hosts.get(node).map(|host| &host.route)
    }

    /// Returns the host to which a client sends all messages.
    pub(crate) fn gateway(&self) -> Option<&UniqueAddress> {
        Some(&self.rows.first()?.owner.as_ref()?.node)
    }

    /// Sets the table of a client, in which `gateway` owns a single shard with all keys. Returns
    /// whether the table has changed.
    pub(crate) fn set_gateway(
        &mut self,
        core: &Arc<Core>,
        path: &str,
        hosts: &[&UniqueAddress],
        gateway: Option<&UniqueAddress>,
    ) -> bool {
        let has_changed = self.gateway() != gateway;
        let has_lost_host = self.retain(|node| hosts.contains(&node));
        // Only gateways are added, because a route keeps its peer in the table of peers.
        let route = gateway.and_then(|node| {
            if let Some(host) = self.hosts.get(node.address()) {
                return Some(Arc::clone(&host.route));
            }
            let route = HostRoute::new(core, path, node)?;
            let status = HostStatus::new(node.uid().get(), Offer { of: 1, store: 0 }, false);
            let host = Host { route: Arc::clone(&route), status, version: 0 };
            self.hosts.insert(node.address().clone(), host);
            Some(route)
        });
        self.rows = vec![Row { epoch: 0, owner: route }];
        has_changed || has_lost_host
    }

    /// Returns whether any host can own shards, now or soon.
    pub(crate) fn has_hosts(&self) -> bool {
        !self.hosts.is_empty() || self.file.is_some()
    }

    pub(crate) fn has_unreachable_host(&self) -> bool {
        self.hosts.values().any(|host| host.route.is_unreachable())
    }

    /// Records which hosts are unreachable from this node.
    pub(crate) fn mark_lost_hosts(&self, is_lost: impl Fn(&UniqueAddress) -> bool) {
        let routes = self.hosts.values().map(|host| &host.route);
        for route in routes {
            route.is_lost.store(is_lost(&route.node), Ordering::Relaxed);
        }
    }

    /// Returns the shards whose owner is unreachable, each with its owner.
    pub(crate) fn lost_shards(&self) -> impl Iterator<Item = (usize, &UniqueAddress)> {
        let has_lost_host = self.hosts.values().any(|host| host.route.is_lost());
        let rows = if has_lost_host { &self.rows[..] } else { &[] };
        rows.iter().enumerate().filter_map(|(shard, row)| {
            row.owner.as_ref().filter(|owner| owner.is_lost()).map(|owner| (shard, &owner.node))
        })
    }

    /// Returns the owner of a shard, if the shard has a reachable owner.
    pub(crate) fn reachable_owner(&self, shard: usize) -> Option<&UniqueAddress> {
        let owner = self.rows.get(shard)?.owner.as_ref()?;
        (!owner.is_lost()).then_some(&owner.node)
    }

    /// Returns the hosts that can take over this node's shards: hosts that are not leaving and have
    /// the same shard count and store.
    pub(crate) fn successors(&self, local: &Address) -> impl Iterator<Item = &UniqueAddress> {
        let local_offer = self.hosts.get(local).map(|host| host.status.offer());
        self.other_hosts(local)
            .filter(move |host| Some(host.status.offer()) == local_offer)
            .map(|host| &host.route.node)
    }

    /// Returns all hosts with this store, including those that are leaving.
    pub(crate) fn hosts_with(&self, store: u128) -> impl Iterator<Item = &UniqueAddress> {
        let hosts = self.hosts.values().filter(move |host| host.status.store == store);
        hosts.map(|host| &host.route.node)
    }

    /// Returns another host with this store that precedes the local host. Hosts with shards come
    /// first, and then the lowest address.
    pub(crate) fn preceding_host(&self, local: &Address, store: u128) -> Option<&HostRoute> {
        let is_empty = |host: &Host| host.status.shards.is_empty();
        let local_rank = (self.hosts.get(local).is_none_or(is_empty), local.as_str());
        let hosts = self.hosts.iter().filter(|(_, host)| host.status.store == store);
        let ranked = hosts.map(|(node, host)| ((is_empty(host), node.as_str()), host));
        let (rank, first) = ranked.min_by_key(|(rank, _)| *rank)?;
        (rank < local_rank && first.route.node.address() != local).then_some(&*first.route)
    }

    /// Returns whether another host continues to run the kind, even if that host cannot take over
    /// this node's shards.
    pub(crate) fn has_other_hosts(&self, local: &Address) -> bool {
        self.other_hosts(local).next().is_some()
    }

    fn other_hosts(&self, local: &Address) -> impl Iterator<Item = &Host> {
        self.hosts
            .values()
            .filter(move |host| host.route.node.address() != local && !host.status.is_leaving)
    }

    /// Returns the number of unassigned shards and the total number of shards.
    pub(crate) fn unassigned(&self) -> (usize, usize) {
        (self.rows.iter().filter(|row| row.owner.is_none()).count(), self.rows.len())
    }

    /// Returns whether any shards are unassigned, not counting the shards that another cluster
    /// owns.
    pub(crate) fn has_unassigned(&self) -> bool {
        self.rows.is_empty() || self.unassigned().0 > self.overtaken().len()
    }

    /// Returns the shards that another cluster has claimed in this cluster's store, with the other
    /// cluster's epochs.
    pub(crate) fn overtaken(&self) -> BTreeMap<u16, u64> {
        let last_epoch = |shard: u16| self.rows.get(usize::from(shard)).map_or(0, |row| row.epoch);
        let lost = self.hosts.values().flat_map(|host| &host.status.overtaken).copied();
        lost.filter(|(shard, epoch)| last_epoch(*shard) < *epoch).collect()
    }

    /// Returns the number of shards on unreachable hosts, and the addresses of those hosts.
    pub(crate) fn unreachable_shards(&self) -> (usize, BTreeSet<&Address>) {
        let owners = self.rows.iter().filter_map(|row| row.owner.as_ref());
        let unreachable: Vec<_> = owners.filter(|owner| owner.is_unreachable()).collect();
        (unreachable.len(), unreachable.iter().map(|owner| owner.node.address()).collect())
    }

    pub(crate) fn duty(&self, node: &UniqueAddress) -> Duty {
        match self.hosts.get(node.address()).filter(|host| host.route.node == *node) {
            None => Duty::None,
            Some(host) if host.status.is_leaving => Duty::Leaving,
            Some(_) => Duty::Host,
        }
    }

    /// Returns the configuration (shard count and store) that all hosts with shards have in common.
    pub(crate) fn offer(&self) -> Option<Offer> {
        let mut hosts = self.hosts.values().filter(|host| !host.status.shards.is_empty());
        hosts.next().map(|host| host.status.offer())
    }

    /// Returns whether another reachable host has shards in another store, and no host has shards
    /// in `store`.
    pub(crate) fn runs_only_in_other_store(&self, local: &Address, store: u128) -> bool {
        let owners = || self.hosts.values().filter(|host| !host.status.shards.is_empty());
        let is_other = |host: &Host| host.route.node.address() != local && !host.route.is_lost();
        owners().all(|host| host.status.store != store)
            && owners().any(|host| host.status.store != 0 && is_other(host))
    }

    /// Returns the hosts whose configuration differs from `offer`.
    pub(crate) fn incompatible_hosts(
        &self,
        offer: Offer,
    ) -> impl Iterator<Item = (&Address, Offer)> {
        let offers = self.hosts.iter().map(|(node, host)| (node, host.status.offer()));
        offers.filter(move |(_, other)| *other != offer)
    }

    /// Applies the status that a member has published. Returns the member's shards if the status is
    /// new.
    pub(crate) fn apply_status(
        &mut self,
        core: &Arc<Core>,
        path: &str,
        node: &UniqueAddress,
        entry: &Entry,
    ) -> Option<Vec<(u16, u64)>> {
        let known = self.hosts.get(node.address());
        if known.is_some_and(|host| host.route.node == *node && host.version >= entry.version) {
            return None;
        }
        let Some(status) = HostStatus::read(entry).filter(|status| status.uid == node.uid().get())
        else {
            self.forget(node.address());
            return None;
        };
        let route = match known.filter(|host| host.route.node == *node) {
            Some(known) => Arc::clone(&known.route),
            None => HostRoute::new(core, path, node)?,
        };
        let shards = status.shards();
        self.update_rows(&route, status.of, &shards);
        let host = Host { route, status, version: entry.version };
        self.hosts.insert(node.address().clone(), host);
        Some(shards)
    }

    fn update_rows(&mut self, route: &Arc<HostRoute>, shard_count: u16, shards: &[(u16, u64)]) {
        // A host with a different shard count gets shards only if no other host has any.
        if !shards.is_empty() && self.rows.len() != usize::from(shard_count) {
            self.rows = vec![Row::default(); shard_count.into()];
        }
        // A host that was removed from the table may return with the same epochs as before.
        let is_new = !self.hosts.contains_key(route.node.address());
        let mut listed = vec![false; self.rows.len()];
        for (shard, epoch) in shards {
            let index = usize::from(*shard);
            if let Some((row, listed)) = self.rows.get_mut(index).zip(listed.get_mut(index)) {
                *listed = true;
                if *epoch > row.epoch || is_new && *epoch == row.epoch {
                    *row = Row { epoch: *epoch, owner: Some(Arc::clone(route)) };
                }
            }
        }
        for (row, is_listed) in self.rows.iter_mut().zip(listed) {
            if !is_listed {
                row.clear_owner(route.node.address());
            }
        }
    }

    /// Clears the owner of shards that are about to leave a host, so that their messages are
    /// buffered until the shards reopen.
    pub(crate) fn hold(&mut self, from: &Address, shards: &[(u16, u64)]) {
        for (shard, next) in shards {
            if let Some(row) = self.rows.get_mut(usize::from(*shard)) {
                if row.epoch < *next {
                    row.clear_owner(from);
                }
            }
        }
    }

    /// Removes the hosts that are no longer members. Returns whether any host was removed.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&UniqueAddress) -> bool) -> bool {
        let gone: Vec<_> =
            self.hosts.values().filter(|host| !is_member(&host.route.node)).collect();
        let gone: Vec<_> = gone.iter().map(|host| host.route.node.address().clone()).collect();
        for node in &gone {
            self.forget(node);
        }
        !gone.is_empty()
    }

    /// Resets the table after a rejoin, because the epochs of the former cluster do not determine
    /// ownership in another cluster. The last epochs are saved in `former_epochs`.
    pub(crate) fn clear(&mut self) {
        let last_epoch = |(shard, row): (usize, &Row)| {
            row.epoch.max(self.former_epochs.get(shard).copied().unwrap_or_default())
        };
        let former_epochs = if self.rows.is_empty() {
            std::mem::take(&mut self.former_epochs)
        } else {
            self.rows.iter().enumerate().map(last_epoch).collect()
        };
        *self = Self { former_epochs, ..Self::default() };
    }

    /// Returns the highest former epoch among the shards that are now open with a lower epoch.
    pub(crate) fn former_highest(&self) -> Option<FormerHighestEpoch> {
        let open = self.rows.iter().zip(&self.former_epochs).filter(|(row, _)| row.owner.is_some());
        open.filter(|(row, former)| row.epoch < **former)
            .map(|(_, epoch)| FormerHighestEpoch(*epoch))
            .max()
    }

    fn forget(&mut self, host: &Address) {
        self.hosts.remove(host);
        for row in &mut self.rows {
            row.clear_owner(host);
        }
    }
}

impl Row {
    fn clear_owner(&mut self, host: &Address) {
        self.owner.take_if(|owner| owner.node.address() == host);
    }
}

impl HostStatus {
    pub(crate) fn new(uid: u64, offer: Offer, is_leaving: bool) -> Self {
        let Offer { of: shard_count, store } = offer;
        let shards = Vec::new();
        let overtaken = Vec::new();
        Self { uid, of: shard_count, store, is_leaving, shards, overtaken }
    }

    pub(crate) fn with_overtaken(mut self, shards: &BTreeMap<u16, u64>) -> Self {
        self.overtaken = shards.iter().map(|(shard, epoch)| (*shard, *epoch)).collect();
        self
    }

    pub(crate) fn with_shards(mut self, shards: impl Iterator<Item = (u16, u64)>) -> Self {
        let mut by_epoch = HashMap::<u64, Vec<u16>>::default();
        for (shard, epoch) in shards {
            by_epoch.entry(epoch).or_default().push(shard);
        }
        self.shards = by_epoch.into_iter().collect();
        self.shards.sort_unstable();
        self
    }

    pub(crate) fn eq_except_shards(&self, other: &Self) -> bool {
        let Self { uid, of, store, is_leaving, shards: _, overtaken } = other;
        (self.uid, self.of, self.store, self.is_leaving) == (*uid, *of, *store, *is_leaving)
            && self.overtaken == *overtaken
    }

    pub(crate) fn offer(&self) -> Offer {
        Offer { of: self.of, store: self.store }
    }

    fn shards(&self) -> Vec<(u16, u64)> {
        let with_epoch = |(epoch, shards): &(u64, Vec<u16>)| {
            let epoch = *epoch;
            shards.iter().map(move |shard| (*shard, epoch)).collect::<Vec<_>>()
        };
        self.shards.iter().flat_map(with_epoch).collect()
    }

    pub(crate) fn read(entry: &Entry) -> Option<Self> {
        let status: Self = entry.content.decode(HOST_STATUS).or_else(|| {
            let (status, overtaken): (Self, _) =
                entry.content.decode(HOST_STATUS_WITH_OVERTAKEN)?;
            Some(Self { overtaken, ..status })
        })?;
        let is_valid =
            status.of.is_power_of_two() && status.of <= crate::service::entity::ids::MAX_SHARDS;
        is_valid.then_some(status)
    }

    pub(crate) fn content(&self) -> Content {
        if self.overtaken.is_empty() {
            Content::encode(HOST_STATUS, self)
        } else {
            Content::encode(HOST_STATUS_WITH_OVERTAKEN, &(self.clone(), self.overtaken.clone()))
        }
    }
}

/// A property of a whole kind, stored in the shared state table for the lifetime of the cluster.
pub(crate) trait KindProperty: Serialize + DeserializeOwned + 'static {
    /// The key of the property's entry. All other entries of the kind are keyed by host address.
    const KEY: &'static str;
    const NAME: &'static str;

    fn read(entry: &Entry) -> Option<Self> {
        entry.content.decode(Self::NAME)
    }

    fn content(&self) -> Content {
        Content::encode(Self::NAME, self)
    }
}

impl KindProperty for FileStore {
    const KEY: &'static str = "file";
    const NAME: &'static str = "bincode:tellwire.v1.HostFile";
}

impl KindProperty for Database {
    const KEY: &'static str = "database";
    const NAME: &'static str = "bincode:tellwire.v1.HostDatabase";
}

impl KindProperty for FormerHighestEpoch {
    const KEY: &'static str = "former";
    const NAME: &'static str = "bincode:tellwire.v1.FormerHighest";
}

/// The wire name of [`HostStatus`].
const HOST_STATUS: &str = "bincode:tellwire.v1.Host";
/// The wire name of a host status that includes the list of overtaken shards.
const HOST_STATUS_WITH_OVERTAKEN: &str = "bincode:tellwire.v1.LosingHost";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Bincode, Codec};

    type Shards = Vec<(u64, Vec<u16>)>;

    #[test]
    fn host_status_keeps_released_format_unless_shards_are_overtaken() {
        let status =
            HostStatus::new(7, Offer { of: 16, store: 3 }, false).with_shards([(2, 9)].into_iter());
        let Content::Value { wire_name, bytes } = status.content() else {
            panic!("the status has no value")
        };
        let released: (u64, u16, u128, bool, Shards) = Bincode::decode(&bytes).unwrap();
        assert_eq!((&*wire_name, released), (HOST_STATUS, (7, 16, 3, false, vec![(9, vec![2])])));
        let status = status.with_overtaken(&BTreeMap::from([(1, 5)]));
        for status in [status, HostStatus::new(7, Offer { of: 16, store: 3 }, true)] {
            let state = "s".into();
            let key = "k".into();
            let version = Default::default();
            let entry = Entry { state, key, version, content: status.content(), format: None };
            assert_eq!(HostStatus::read(&entry), Some(status));
        }
    }
}
