//! Queries to the members about keys for which the database gives no answer or an outdated row.
//!
//! Only members are asked, and only over authenticated links. A member can write to the directory,
//! so its word grants nothing that it could not grant otherwise. A joining node knows no members
//! yet, but must accept the key of a member whose row is outdated. The node asks the linked nodes
//! whose rows it has found recent within the last 15 s, because such a row proves the same ability.
//! A revoked process has no such row.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::table::Owner;
use super::{Key, KnownKeys};
use crate::address::UniqueAddress;
use crate::codec::{Bincode, RemoteMessage};
use crate::deterministic::watch;
use crate::membership::{MemberStatus, Phase};
use crate::node::cluster::{Cluster, ClusterView};
use crate::node::core::Core;
use crate::node::hooks::{self, ServicePlan};
use crate::node::mailbox::route::Acceptor;
use crate::node::peer::Peer;
use crate::node::{Node, Peers, RemoteRef, ReplyTo};
use crate::service::catalog::Replica;
use crate::transport::PeerNames;

/// The startup definition of the service that answers [`KeyQuery`]s.
pub(in crate::service) const SERVICE: ServicePlan = ServicePlan {
    path: Some(SERVICE_PATH),
    codecs: codecs![KeyQuery, KeyVerdicts],
    allowed_senders: Peers::Authenticated,
    start,
};

/// An ask about up to [`MAX_QUERY_KEYS`] keys.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KeyQuery(pub(super) Vec<Key>);

/// The answer of one or several members to a [`KeyQuery`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct KeyVerdicts {
    /// One verdict for each key of the query, or none if the query is refused.
    pub(super) verdicts: Vec<Verdict>,
    /// Whether a member that has answered has a current listing.
    pub(super) has_database: bool,
}

/// What a member knows about a key. A later variant overrules an earlier one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Verdict {
    Unknown,
    /// The member accepts the key, but may have missed a revocation. `doubts` is the number of
    /// rounds in which the member has failed to confirm the key.
    Remembered {
        owner: Owner,
        doubts: u8,
    },
    /// The key has a row, and the member has missed no revocation.
    Listed(Owner),
    /// The key has no row, or only an outdated row that predates a revocation.
    Absent,
}

/// The members that a process can ask about keys.
#[async_trait]
pub(super) trait Members: Send + Sync {
    /// Returns one verdict for each of up to [`MAX_QUERY_KEYS`] keys.
    async fn ask(&self, keys: &[Key]) -> KeyVerdicts;
}

/// The members to which a node or a client has links.
pub(super) struct LinkedMembers {
    core: Arc<Core>,
    view: watch::Receiver<ClusterView>,
    /// The position of the first member to ask. It advances while those asked lack the database.
    first: AtomicUsize,
}

impl KeyVerdicts {
    /// Returns the answer if no member replies.
    pub(super) fn unknown(keys: &[Key]) -> Self {
        Self { verdicts: vec![Verdict::Unknown; keys.len()], has_database: false }
    }

    fn merge(&mut self, other: Self) {
        self.has_database |= other.has_database;
        for (best, verdict) in self.verdicts.iter_mut().zip(other.verdicts) {
            if verdict > *best {
                *best = verdict;
            }
        }
    }
}

impl Verdict {
    fn is_from_database(&self) -> bool {
        matches!(self, Self::Listed(_) | Self::Absent)
    }
}

impl LinkedMembers {
    pub(super) fn new(node: &Node) -> Self {
        let core = Arc::clone(node.core());
        Self { core, view: node.cluster().view(), first: AtomicUsize::new(0) }
    }

    /// Returns the members that may vouch for a key.
    pub(super) fn vouchers(&self) -> Vec<UniqueAddress> {
        let mut members: Vec<_> = if let Some(catalog) = self.core.slots.get::<Replica>() {
            catalog.nodes().iter().map(|listed| listed.node.clone()).collect()
        } else {
            self.fellow_members()
        };
        members.retain(|member| {
            self.core.peers.view(member.address(), |peer| may_vouch(peer, member)) == Some(true)
        });
        members
    }

    /// Returns the members of this node's cluster or, while it joins, the nodes with recent rows.
    fn fellow_members(&self) -> Vec<UniqueAddress> {
        let view = self.view.borrow();
        let (phase, state) = (view.phase, view.state.clone());
        drop(view);
        if phase == Phase::Joining {
            return self.recent_nodes();
        }
        let members = state.members().iter();
        let members = members.filter(|member| member.status() != MemberStatus::Down);
        members.map(|member| member.node().clone()).collect()
    }

    fn recent_nodes(&self) -> Vec<UniqueAddress> {
        let Some(known) = self.core.slots.get::<KnownKeys>() else { return Vec::new() };
        let mut addresses = known.table.lock().recent_nodes();
        addresses.sort_unstable();
        addresses.dedup();
        let incarnation = |address| self.core.peers.view(address, |peer| peer.view().peer.clone());
        addresses.iter().filter_map(incarnation).flatten().collect()
    }
}

#[async_trait]
impl Members for LinkedMembers {
    async fn ask(&self, keys: &[Key]) -> KeyVerdicts {
        let vouchers = self.vouchers();
        let first = self.first.load(Ordering::Relaxed).checked_rem(vouchers.len()).unwrap_or(0);
        let mut asks = JoinSet::new();
        for member in vouchers.iter().cycle().skip(first).take(vouchers.len().min(MAX_ASKED)) {
            if let Some(service) = RemoteRef::to_service(&self.core, SERVICE_PATH, member.address())
            {
                let query = KeyQuery(keys.to_vec());
                self.core.tasks.spawn_in(&mut asks, async move {
                    service.ask_if_up::<_, KeyVerdicts>(&query, ASK_TIMEOUT).await
                });
            }
        }
        let mut answer = KeyVerdicts::unknown(keys);
        while let Some(reply) = asks.join_next().await {
            let Ok(Ok(reply)) = reply else { continue };
            answer.merge(reply);
            if answer.verdicts.iter().all(Verdict::is_from_database) {
                return answer;
            }
        }
        self.first.store(first + MAX_ASKED, Ordering::Relaxed);
        answer
    }
}

/// Returns whether `peer` has an authenticated link to `member`, and is built to answer queries.
fn may_vouch(peer: &Peer, member: &UniqueAddress) -> bool {
    let answers_queries = peer.negotiation.lists::<KeyQuery>() == Some(true);
    let view = peer.view();
    answers_queries
        && view.link.up_since.is_some()
        && view.peer.as_ref() == Some(member)
        && view.identity.peer_names.as_ref().is_some_and(PeerNames::is_authenticated)
        && !view.is_client_only()
}

fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    hooks::service_acceptor(core, |core, query: KeyQuery, _, asker| {
        // A peer that does not read its replies gets no further ones.
        if let Some(asker) = asker.filter(|asker| !asker.is_paused()) {
            answer(core, query.0, asker);
        }
    })
}

fn answer(core: &Core, keys: Vec<Key>, asker: ReplyTo) {
    let is_valid =
        keys.len() <= MAX_QUERY_KEYS && keys.iter().all(|key| key.len() <= MAX_KEY_BYTES);
    let Some(known) = core.slots.get::<KnownKeys>().filter(|_| is_valid) else {
        return asker.reply_from_service(&KeyVerdicts::default());
    };
    let Ok(permit) = Arc::clone(&known.peer_lookups).try_acquire_owned() else {
        let verdicts = known.table.lock().verdicts(&keys, |_| false);
        return asker.reply_from_service(&verdicts);
    };
    core.tasks.spawn(async move {
        asker.reply_from_service(&known.judge(&keys).await);
        drop(permit);
    });
}

impl RemoteMessage for KeyQuery {
    const MANIFEST: &'static str = "tellwire.v1.KeyQuery";
    type Codec = Bincode;
}

impl RemoteMessage for KeyVerdicts {
    const MANIFEST: &'static str = "tellwire.v1.KeyVerdicts";
    type Codec = Bincode;
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/keys";
pub(super) const MAX_QUERY_KEYS: usize = 64;
const MAX_KEY_BYTES: usize = 64;
/// The number of members that get each query.
const MAX_ASKED: usize = 5;
/// Longer than a member waits for its database.
const ASK_TIMEOUT: Duration = Duration::from_millis(1_500);
