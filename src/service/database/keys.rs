//! The owners of the keys that peers present, as the directory names them.
//!
//! A known key stays valid while its row exists, its process is a member, or the database is
//! unreachable. Otherwise, a refused liveness probe would evict a healthy member. For the same
//! reason, a node learns the keys of all members before it has links to them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::address::Address;
use crate::deterministic::{HashMap, HashSet, watch};
use crate::hash::fnv1a;
use crate::lease::{REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::node::cluster::ClusterView;
use crate::store::directory::{Directory, Filter};
use crate::transport::tls::raw_keys::KeyOwners;
use crate::transport::{LinkError, LinkErrorKind, MayBe, PeerCertificate};

pub(super) struct KnownKeys {
    directory: Arc<dyn Directory>,
    system: String,
    owners: Mutex<HashMap<Vec<u8>, Owner>>,
    /// The unknown keys that links are waiting for.
    wanted: Mutex<Vec<(Vec<u8>, LookupReply)>>,
    has_wanted: Notify,
}

type LookupReply = oneshot::Sender<Result<(), String>>;

#[derive(Clone)]
struct Owner {
    address: Address,
    is_client: bool,
    /// The time at which the key was last presented, or else learned.
    used_at: Instant,
}

impl KnownKeys {
    pub(super) fn new(directory: Arc<dyn Directory>, system: &str) -> Self {
        Self {
            directory,
            system: system.to_owned(),
            owners: Mutex::default(),
            wanted: Mutex::default(),
            has_wanted: Notify::new(),
        }
    }

    /// Runs the queries of this node.
    pub(super) async fn run(self: Arc<Self>, view: watch::Receiver<ClusterView>) {
        tokio::join!(self.look_up_wanted(), self.learn_members(view.clone()), self.forget(view));
    }

    /// Looks up all unknown keys together, so that strangers cannot load the database.
    async fn look_up_wanted(&self) {
        loop {
            self.has_wanted.notified().await;
            let next = Instant::now() + LOOKUP_INTERVAL;
            let (keys, waiting): (Vec<_>, Vec<_>) = self.wanted.lock().drain(..).unzip();
            if keys.is_empty() {
                continue;
            }
            let result = self.learn(Filter::Keys(keys)).await.map(drop);
            for sender in waiting {
                // The link may have been closed.
                drop(sender.send(result.clone()));
            }
            sleep_until(next).await;
        }
    }

    /// Looks up the key of each new member.
    async fn learn_members(&self, mut view: watch::Receiver<ClusterView>) {
        let mut learned = HashSet::default();
        loop {
            let state = view.borrow_and_update().state.clone();
            learned.retain(|node| state.member(node).is_some());
            let members = state.members().iter().map(|member| member.node());
            let new: Vec<_> = members.filter(|node| !learned.contains(*node)).cloned().collect();
            if new.is_empty() {
                if view.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let addresses = new.iter().map(|node| node.address().to_string()).collect();
            if self.learn(Filter::Addresses(addresses)).await.is_ok() {
                learned.extend(new);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Periodically forgets the keys that have no row and belong to no member.
    async fn forget(&self, view: watch::Receiver<ClusterView>) {
        loop {
            sleep(RECHECK_INTERVAL).await;
            let doubtful = self.keys_of_non_members(&view);
            if doubtful.is_empty() {
                continue;
            }
            let Ok(listed) = self.learn(Filter::Keys(doubtful.iter().cloned().collect())).await
            else {
                continue;
            };
            let still_doubtful = self.keys_of_non_members(&view);
            self.owners.lock().retain(|key, _| {
                listed.contains(key) || !doubtful.contains(key) || !still_doubtful.contains(key)
            });
        }
    }

    /// Of several keys for a member's address, only the latest belongs to the member.
    fn keys_of_non_members(&self, view: &watch::Receiver<ClusterView>) -> HashSet<Vec<u8>> {
        let state = view.borrow().state.clone();
        let members = state.members().iter().map(|member| (member.node().address(), None));
        let mut latest: HashMap<_, _> = members.collect();
        let owners = self.owners.lock();
        for (key, owner) in owners.iter().filter(|(_, owner)| !owner.is_client) {
            if let Some(latest) = latest.get_mut(&owner.address) {
                *latest = Some((owner.used_at, key)).max(*latest);
            }
        }
        let of_members: HashSet<_> = latest.into_values().flatten().map(|(_, key)| key).collect();
        owners.keys().filter(|key| !of_members.contains(key)).cloned().collect()
    }

    /// Reads rows, and returns their keys.
    async fn learn(&self, filter: Filter) -> Result<HashSet<Vec<u8>>, String> {
        let entries = timeout(REQUEST_TIMEOUT, self.directory.select(&self.system, filter)).await;
        let entries = entries.map_err(|_| NO_ANSWER)?.map_err(|error| error.to_string())?;
        let mut owners = self.owners.lock();
        for entry in &entries {
            let Ok(address) = entry.address.parse() else { continue };
            if owners.len() < MAX_KEYS && !owners.contains_key(&entry.key) {
                let owner = Owner { address, is_client: entry.is_client, used_at: Instant::now() };
                owners.insert(entry.key.clone(), owner);
            }
        }
        Ok(entries.into_iter().map(|entry| entry.key).collect())
    }

    /// Waits for a successful lookup of the key. A link that failed at once during an outage would
    /// look like that of a dead process.
    async fn look_up(&self, key: &[u8]) -> Result<(), String> {
        let deadline = Instant::now() + LOOKUP_TIMEOUT;
        let mut failure = NO_ANSWER.to_owned();
        while Instant::now() < deadline {
            let (sender, receiver) = oneshot::channel();
            {
                let mut wanted = self.wanted.lock();
                wanted.retain(|(_, sender)| !sender.is_closed());
                if wanted.len() >= MAX_WANTED {
                    return Err("too many links are waiting for a lookup".to_owned());
                }
                wanted.push((key.to_vec(), sender));
            }
            self.has_wanted.notify_one();
            match timeout_at(deadline, receiver).await {
                Ok(Ok(Ok(()))) => return Ok(()),
                Ok(Ok(Err(error))) => failure = error,
                Ok(Err(_)) | Err(_) => {}
            }
            sleep_until(deadline.min(Instant::now() + RETRY_INTERVAL)).await;
        }
        Err(failure)
    }

    fn present(&self, key: &[u8]) -> Option<Owner> {
        let mut owners = self.owners.lock();
        let owner = owners.get_mut(key)?;
        owner.used_at = Instant::now();
        Some(owner.clone())
    }
}

#[async_trait]
impl KeyOwners for KnownKeys {
    async fn identify(self: Arc<Self>, key: Vec<u8>) -> Result<PeerCertificate, LinkError> {
        if self.present(&key).is_none() {
            self.look_up(&key).await.map_err(|error| {
                LinkError::new(
                    LinkErrorKind::Other,
                    format!("cannot look up the peer's key: {error}"),
                )
            })?;
        }
        let Some(Owner { address, is_client, .. }) = self.present(&key) else {
            let message = format!(
                "the key of the peer is not listed for the system `{}` in this node's database",
                self.system
            );
            return Err(LinkError::new(LinkErrorKind::Authentication, message));
        };
        Ok(PeerCertificate {
            names: if is_client { Vec::new() } else { vec![address.host().to_owned()] },
            may_be: MayBe::Named,
            is_client_only: is_client,
            subject: format!("the key {:016x} in the database", fnv1a(key.iter().copied())),
            revalidate: Box::new(move || {
                let is_known = self.owners.lock().contains_key(&key);
                (!is_known).then(|| "is no longer listed in the database".to_owned())
            }),
        })
    }
}

debug_by!(KnownKeys, |keys| system: keys.system);

const NO_ANSWER: &str = "the database does not answer";
/// The minimum time between the starts of two lookups of unknown keys.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);
/// How long a link waits for a lookup: longer than a liveness probe watches its connection, and
/// shorter than the default timeout of a handshake.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The limit on known keys, which is several times the limit on peers.
const MAX_KEYS: usize = 262_144;
const MAX_WANTED: usize = 4_096;
