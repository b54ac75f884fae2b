//! The owners of the keys that peers present, as the directory names them.
//!
//! The verifiers of rustls are synchronous, so the handshake proves only possession of a key, and
//! the link then waits for the key's row.
//!
//! Each process keeps a copy of the directory's keys, so that it can open links during an outage.
//! Every 5 s, one statement lists the keys, and returns rows only if their hash has changed; a
//! client lists no other clients. The process looks up a key that is newer than the copy, and asks
//! up to five linked members if the database does not answer.
//!
//! A refused dial would evict a healthy member, so a key is revoked only after seven listings in a
//! row that lack its row and have a recent row of the reader. A running process restores its row
//! sooner, and an outage restarts the count. A process without such a listing asks the members
//! about all its keys instead.
//!
//! # Restored rows
//!
//! A backup may bring back the row of a revoked key. A revocation takes 30 s, so such a row is not
//! *recent*: it is older than 15 s. Only a recent row introduces a key; for any other row, the
//! process asks the members. An outdated row preserves a known key, but a process that has not seen
//! the row for 15 s may have missed a revocation, and asks the members in each round. Each process
//! remembers the keys that it has revoked, and reports them as absent until their owners write
//! their rows again.
//!
//! Once the witnesses of a revocation have stopped, a restored row looks exactly like the row of a
//! process that still lacks the database after an outage. Keeping such keys would undo the
//! revocation, and refusing them at once would evict processes that reconnect slowly. A key
//! therefore expires after ten minutes in which the process, or a member that it asked, had the
//! database, but nobody confirmed the key.

mod batches;
mod table;
#[cfg(all(test, feature = "testkit"))]
mod tests;
mod vouching;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::batches::Batches;
use self::table::{KeyTable, Owner};
pub(in crate::service) use self::vouching::SERVICE;
use self::vouching::{KeyVerdicts, LinkedMembers, MAX_QUERY_KEYS, Members, Verdict};
use crate::deterministic::{HashSet, watch};
use crate::hash::fnv1a;
use crate::lease::{RENEW_INTERVAL, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::node::Node;
use crate::node::cluster::ClusterView;
use crate::store::directory::{Directory, Entry, Filter, MAX_LISTED};
use crate::transport::tls::raw_keys::KeyOwners;
use crate::transport::{LinkError, LinkErrorKind, MayBe, PeerCertificate};

pub(super) struct KnownKeys {
    directory: Arc<dyn Directory>,
    system: String,
    table: Mutex<KeyTable>,
    /// Lookups in the database, which return the keys that have rows.
    database_lookups: Batches<Result<KeySet, String>>,
    /// Queries to the members, which return the keys that were accepted or found absent.
    member_lookups: Batches<KeySet>,
    /// Limits the queries of peers that wait for the database.
    peer_lookups: Arc<Semaphore>,
}

type Key = Vec<u8>;
type KeySet = Arc<HashSet<Key>>;

/// The latest listing of the directory.
#[derive(Default)]
struct LastListing {
    version: Vec<u8>,
    entries: Vec<Entry>,
    keys: HashSet<Key>,
    /// Whether the row of this process is recent.
    has_own_row: bool,
}

impl KnownKeys {
    pub(super) fn new(directory: Arc<dyn Directory>, system: &str) -> Self {
        Self {
            directory,
            system: system.to_owned(),
            table: Mutex::default(),
            database_lookups: Batches::new(usize::MAX),
            member_lookups: Batches::new(MAX_QUERY_KEYS),
            peer_lookups: Arc::new(Semaphore::new(MAX_PEER_LOOKUPS)),
        }
    }

    /// Starts the queries of `node`, whose row is `own`.
    pub(super) fn start(self: Arc<Self>, node: &Node, own: Entry) {
        let core = node.core();
        let view = node.cluster().view();
        let members = LinkedMembers::new(node);
        core.slots.insert(Arc::clone(&self));
        core.tasks.spawn(async move {
            tokio::join!(biased; self.run(&own, &members), self.learn_members(view));
        });
    }

    async fn run(&self, own: &Entry, members: &dyn Members) {
        tokio::join!(biased;
            self.keep_current(own, members),
            self.database_lookups.run(|keys| self.learn(Filter::Keys(keys))),
            self.member_lookups.run(|keys| self.learn_from(members, keys)),
        );
    }

    /// Periodically learns the new keys, and revokes the keys that stay absent or in doubt.
    async fn keep_current(&self, own: &Entry, members: &dyn Members) {
        let mut listing = LastListing::default();
        for round in (0..ROUNDS_PER_CLIENT_RENEWAL).cycle() {
            let next = Instant::now() + RENEW_INTERVAL;
            let clients = if round == 0 { self.table.lock().clients_in_use() } else { Vec::new() };
            let is_current = self.update(&mut listing, own, clients).await;
            let rows = is_current.then_some(&listing.keys);
            let questionable = self.table.lock().compare_with(rows);
            let absent = self.absent_according_to(members, &questionable).await;
            let lacks_row = |key: &Key| rows.is_some_and(|rows| !rows.contains(key));
            self.table.lock().count_absences(|key| lacks_row(key) || absent.contains(key));
            if round == 0 {
                self.report_expiring_keys();
            }
            sleep_until(next).await;
        }
    }

    fn report_expiring_keys(&self) {
        let addresses = self.table.lock().expiring();
        if let Some(first) = addresses.iter().min() {
            tracing::warn!(
                peers = addresses.len(),
                first,
                "peers have not renewed their rows since a database outage or restore; \
                 their keys expire within 10 minutes unless they reach the database"
            );
        }
    }

    /// Lists the directory. Returns whether a key that `listing` lacks counts as absent.
    async fn update(&self, listing: &mut LastListing, own: &Entry, clients: Vec<Key>) -> bool {
        let request = self.directory.list(own, listing.version.clone(), clients);
        let Ok(Ok(changed)) = timeout(REQUEST_TIMEOUT, request).await else { return false };
        if let Some(changed) = changed {
            let keys = changed.entries.iter().map(|entry| entry.key.clone()).collect();
            let has_own_row = changed.entries.iter().any(|row| row.is_recent && row.key == own.key);
            *listing = LastListing {
                version: changed.version,
                entries: changed.entries,
                keys,
                has_own_row,
            };
        }
        self.table.lock().add_rows(&listing.entries);
        // While this process cannot write its own row, the others may be unable to as well.
        listing.has_own_row && listing.keys.len() < MAX_LISTED
    }

    /// Returns those of `keys` that a member reports as absent. Confirms the listed keys, and
    /// doubts all others if this process or a member has the database.
    async fn absent_according_to(&self, members: &dyn Members, keys: &[Key]) -> HashSet<Key> {
        let mut absent = HashSet::default();
        for keys in keys.chunks(MAX_QUERY_KEYS) {
            let KeyVerdicts { verdicts, has_database } = members.ask(keys).await;
            let mut table = self.table.lock();
            if !table.is_current && !has_database {
                break;
            }
            for (key, verdict) in keys.iter().zip(verdicts) {
                match verdict {
                    Verdict::Listed(owner) => table.confirm(key, || owner),
                    Verdict::Absent => {
                        absent.insert(key.clone());
                        table.doubt(key);
                    }
                    Verdict::Remembered { .. } | Verdict::Unknown => table.doubt(key),
                }
            }
        }
        absent
    }

    /// Looks up the key of each new member at once, because an outage may precede the next listing.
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

    /// Reads rows, and returns their keys.
    async fn learn(&self, filter: Filter) -> Result<KeySet, String> {
        let entries = timeout(REQUEST_TIMEOUT, self.directory.select(&self.system, filter)).await;
        let entries = entries.map_err(|_| NO_ANSWER)?.map_err(|error| error.to_string())?;
        self.table.lock().add_rows(&entries);
        Ok(Arc::new(entries.into_iter().map(|entry| entry.key).collect()))
    }

    /// Accepts the keys for which the members vouch. Returns the keys that need no further lookup.
    async fn learn_from(&self, members: &dyn Members, keys: Vec<Key>) -> KeySet {
        let verdicts = members.ask(&keys).await.verdicts;
        let mut table = self.table.lock();
        let mut decided = HashSet::default();
        for (key, verdict) in keys.into_iter().zip(verdicts) {
            match verdict {
                Verdict::Unknown => continue,
                Verdict::Remembered { .. } if table.is_revoked(&key) => continue,
                Verdict::Remembered { owner, doubts } => table.insert(&key, owner, doubts),
                Verdict::Listed(owner) => table.confirm(&key, || owner),
                Verdict::Absent => {}
            }
            decided.insert(key);
        }
        Arc::new(decided)
    }

    /// Answers a peer's query from the table and the database. Never asks other members.
    async fn judge(&self, keys: &[Key]) -> KeyVerdicts {
        let missing = self.table.lock().missing(keys);
        let mut listed = None;
        if !missing.is_empty() {
            let lookup = timeout(PEER_LOOKUP_TIMEOUT, self.database_lookups.ask(missing.clone()));
            listed = lookup.await.ok().flatten().and_then(Result::ok);
        }
        let table = self.table.lock();
        table.verdicts(keys, |key| {
            let lacks_valid_row = |rows: &KeySet| !rows.contains(key) || table.is_revoked(key);
            missing.contains(key) && listed.as_ref().is_some_and(lacks_valid_row)
        })
    }

    /// Waits until the database or a member has answered for the key. A link that failed at once
    /// during an outage would look like that of a dead process.
    async fn look_up(&self, key: &Key) -> Result<(), String> {
        let mut failure = NO_ANSWER.to_owned();
        let has_failed = Notify::new();
        let in_database = async {
            loop {
                match self.database_lookups.ask(vec![key.clone()]).await {
                    Some(Ok(listed))
                        if listed.contains(key) && !self.table.lock().contains(key) =>
                    {
                        OUTDATED.clone_into(&mut failure);
                    }
                    Some(Ok(_)) => return,
                    Some(Err(error)) => failure = error,
                    None => "too many links are waiting for a lookup".clone_into(&mut failure),
                }
                has_failed.notify_one();
                sleep(RETRY_INTERVAL).await;
            }
        };
        let among_members = async {
            drop(timeout(DATABASE_HEAD_START, has_failed.notified()).await);
            let is_decided = |decided: KeySet| decided.contains(key);
            while !self.member_lookups.ask(vec![key.clone()]).await.is_some_and(is_decided) {
                sleep(MEMBER_RETRY_INTERVAL).await;
            }
        };
        tokio::select! { biased;
            () = in_database => return Ok(()),
            () = among_members => return Ok(()),
            () = sleep(LOOKUP_TIMEOUT) => {}
        }
        Err(failure)
    }

    fn present(&self, key: &[u8]) -> Option<Owner> {
        self.table.lock().present(key).cloned()
    }
}

#[async_trait]
impl KeyOwners for KnownKeys {
    async fn identify(self: Arc<Self>, key: Vec<u8>) -> Result<PeerCertificate, LinkError> {
        if self.present(&key).is_none() {
            self.look_up(&key).await.map_err(|error| {
                LinkError::new(
                    LinkErrorKind::Other,
                    format!("cannot look up the peer's key, and no member knows it: {error}"),
                )
            })?;
        }
        let Some(owner) = self.present(&key) else {
            let message = format!(
                "the key of the peer is not listed for the system `{}` in this node's database",
                self.system
            );
            return Err(LinkError::new(LinkErrorKind::Authentication, message));
        };
        Ok(PeerCertificate {
            names: Vec::from_iter(owner.host()),
            may_be: MayBe::Named,
            is_client_only: owner.is_client,
            is_revocable: true,
            is_own_renewed: Box::new(|| false),
            subject: format!("the key {:016x} in the database", fnv1a(key.iter().copied())),
            revalidate: Box::new(move || {
                let is_revoked = self.table.lock().present(&key).is_none();
                is_revoked.then(|| "no longer has a valid row in the database".to_owned())
            }),
        })
    }
}

debug_by!(KnownKeys, |keys| system: keys.system);

const NO_ANSWER: &str = "the database does not answer";
const OUTDATED: &str = "the peer's row in the database is outdated or invalid";
/// How long a link waits for a lookup: longer than a liveness probe watches its connection, and
/// shorter than the default timeout of a handshake.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a link waits for a silent database before the members are asked too.
const DATABASE_HEAD_START: Duration = Duration::from_millis(500);
const MEMBER_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a peer's query waits for the database.
const PEER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PEER_LOOKUPS: usize = 64;
/// A member renews the rows of its clients once a minute, so that the leader does not delete the
/// row of a client that has lost only the database. The renewal reduces a row's age to 20 s, so the
/// row does not become recent.
const ROUNDS_PER_CLIENT_RENEWAL: u8 = 12;
