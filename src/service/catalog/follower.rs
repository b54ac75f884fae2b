//! The client's side of the catalog: a task that follows one member, and moves to another member
//! when that member leaves or fails.
//!
//! The client fetches the whole catalog of a random seed or member, and later only the changes
//! after its cursor. Besides following the member's hints, the client polls every 30 s, and after a
//! reconnection. While no member answers, the client keeps using its last catalog. When its member
//! begins to leave, the client tries once to move to another member.
//!
//! The client dials its candidates in growing waves, so that a healthy cluster sees one link per
//! client, while candidates that drop packets cause little delay.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{sleep, sleep_until, timeout};

use super::SERVICE_PATH;
use super::pdu::{CatalogPdu, CatalogReply, Cursor, Page};
use super::replica::{Replica, Tables};
use crate::address::Address;
use crate::backoff::Backoff;
use crate::logging::print_without_subscriber;
use crate::node::clock::now;
use crate::node::cluster::client_seeds::ClientSeeds;
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef};
use crate::service::first_contact::FirstContact;

/// The connection to one member's catalog.
struct Session<'a> {
    replica: &'a Replica,
    member: Address,
    service: RemoteRef,
    /// `None` until the member's whole catalog has arrived.
    cursor: Option<Cursor>,
}

/// The reason why a node cannot be followed.
#[derive(Debug, thiserror::Error)]
enum FollowError {
    #[error("this node cannot connect to the address")]
    Address,
    #[error("the node is not a cluster member at present")]
    Unavailable,
    #[error("the node lists more than `state.max_bytes` allows")]
    TooLarge,
    #[error(transparent)]
    Ask(#[from] AskError),
}

/// Keeps the replica up to date until the node stops.
pub(super) async fn run(core: Arc<Core>, replica: Arc<Replica>, seeds: Arc<ClientSeeds>) {
    let follow = async {
        let mut rng = fastrand::Rng::with_seed(core.entropy.next_u64());
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut failing_since = now();
        loop {
            let nodes = replica.nodes();
            let members = nodes.iter().map(|member| member.node.address().clone());
            let mut candidates = seeds.current(&core).await;
            candidates.extend(members);
            candidates.sort_unstable();
            candidates.dedup();
            // A random order spreads the clients over the members.
            rng.shuffle(&mut candidates);
            match follow_any(&core, &replica, candidates).await {
                Ok(()) => {
                    backoff.reset();
                    failing_since = now();
                }
                Err(failure) => {
                    FirstContact::update(&core, Some(&format!("no seed was reached: {failure}")));
                    if now() >= failing_since + WARNING_DELAY {
                        warn(&core, &failure);
                    }
                }
            }
            sleep(backoff.next_jittered(&mut rng)).await;
        }
    };
    let reconnect = async {
        loop {
            sleep(POLL_INTERVAL).await;
            redial_members(&core, &replica);
        }
    };
    core.tasks.closing.run_until_cancelled(async { tokio::join!(follow, reconnect) }).await;
}

/// Follows the first candidate that serves its catalog, until that member fails. If no candidate
/// does, returns a description of the failures.
async fn follow_any(
    core: &Arc<Core>,
    replica: &Replica,
    mut candidates: Vec<Address>,
) -> Result<(), String> {
    let mut failures = Vec::new();
    let mut redirects = candidates.len();
    let mut dials = FuturesUnordered::new();
    let mut max_dials = 1;
    let mut next_wave = now() + WAVE_INTERVAL;
    while !candidates.is_empty() || !dials.is_empty() {
        while dials.len() < max_dials {
            let Some(address) = candidates.pop() else { break };
            dials.push(async move { (connect(core, &address).await, address) });
        }
        let (service, address) = tokio::select! { biased;
            Some(dialled) = dials.next() => dialled,
            () = sleep_until(next_wave.into()) => {
                max_dials = MAX_DIALS.min(max_dials * WAVE_GROWTH);
                next_wave = now() + WAVE_INTERVAL;
                continue;
            }
        };
        let open = async { Session::start(replica, &address, service?).await };
        let mut session = match open.await {
            Ok(session) => session,
            Err(error) => {
                // A seed such as `localhost` may be an alias, at which a node states its address.
                let actual =
                    core.peers.view(&address, |peer| peer.view().failure.replaced_by.clone());
                match actual.flatten().filter(|_| redirects > 0) {
                    Some(actual) => {
                        redirects -= 1;
                        candidates.push(actual);
                    }
                    None => failures.push(format!("{address}: {error}")),
                }
                continue;
            }
        };
        drop(dials);
        FirstContact::update(core, None);
        tracing::info!(member = %address, "client is following a cluster member");
        let error = session.follow().await;
        let member = session.member;
        tracing::info!(%member, %error, "client has stopped following a cluster member");
        return Ok(());
    }
    failures.truncate(MAX_LOGGED_FAILURES);
    Err(if failures.is_empty() { "there are no seeds".to_owned() } else { failures.join("; ") })
}

/// Returns the catalog service of a candidate, once the candidate has a link.
async fn connect(core: &Arc<Core>, candidate: &Address) -> Result<RemoteRef, FollowError> {
    let service =
        RemoteRef::to_service(core, SERVICE_PATH, candidate).ok_or(FollowError::Address)?;
    // A slow dial continues in the background, and the next round finds its link.
    if timeout(CONNECT_WAIT, service.peer().connect()).await != Ok(true) {
        return Err(service.unreached_error().into());
    }
    Ok(service)
}

fn warn(core: &Core, failures: &str) {
    if let Some(held_back) = core.log.admit_once("client without a member") {
        tracing::warn!(failures, held_back, "client cannot reach any cluster member");
        print_without_subscriber(format_args!("waiting for a cluster member: {failures}"));
    }
}

/// Dials the available members whose links have broken. Load balancing avoids such members, so no
/// message would ever restore the link.
fn redial_members(core: &Core, replica: &Replica) {
    let nodes = replica.nodes();
    let available = nodes.iter().filter(|member| member.is_available);
    let peers = available.filter_map(|member| core.peers.get(member.node.address()));
    for peer in peers {
        if peer.is_disconnected.load(Ordering::Relaxed) {
            peer.request_dial();
        }
    }
}

impl<'a> Session<'a> {
    /// Connects to a member, and fetches its whole catalog.
    async fn open(
        core: &Arc<Core>,
        replica: &'a Replica,
        member: &Address,
    ) -> Result<Self, FollowError> {
        Self::start(replica, member, connect(core, member).await?).await
    }

    /// Fetches the whole catalog of a connected member.
    async fn start(
        replica: &'a Replica,
        member: &Address,
        service: RemoteRef,
    ) -> Result<Self, FollowError> {
        let mut session = Self { replica, member: member.clone(), service, cursor: None };
        session.catch_up().await?;
        Ok(session)
    }

    /// Fetches each change, until the member fails.
    async fn follow(&mut self) -> FollowError {
        let mut may_move = true;
        loop {
            // The client moves while a leaving member still serves, so that it misses no change. A
            // failed move is not repeated, because the client fetches nothing while it connects.
            if let Some(next_member) = self.next_member().filter(|_| may_move) {
                match Self::open(self.service.core(), self.replica, &next_member).await {
                    Ok(session) => {
                        tracing::info!(member = %next_member, "client is following a cluster member");
                        *self = session;
                    }
                    Err(error) => {
                        tracing::debug!(member = %next_member, %error, "client cannot follow another member");
                        may_move = false;
                    }
                }
            }
            self.wait_for_change().await;
            if let Err(error) = self.catch_up().await {
                return error;
            }
            sleep(MIN_RETRY_DELAY).await;
        }
    }

    /// Returns a random available member, if the followed member is leaving.
    fn next_member(&self) -> Option<Address> {
        let nodes = self.replica.nodes();
        nodes.iter().find(|node| *node.node.address() == self.member && !node.is_available)?;
        let available = Vec::from_iter(nodes.iter().filter(|node| node.is_available));
        let mut rng = fastrand::Rng::with_seed(self.service.core().entropy.next_u64());
        rng.choice(available).map(|listed| listed.node.address().clone())
    }

    /// Waits for a hint, or until a hint may have been lost.
    async fn wait_for_change(&self) {
        let link = || self.service.peer().view().link.up_since;
        let first_link = link();
        let refresh_at = now() + REFRESH_INTERVAL;
        while first_link.is_some() && link() == first_link && now() < refresh_at {
            if timeout(POLL_INTERVAL, self.replica.hint.notified()).await.is_ok() {
                return;
            }
        }
    }

    /// Fetches pages until the replica is up to date.
    async fn catch_up(&mut self) -> Result<(), FollowError> {
        let max_bytes = self.service.core().settings.state.max_bytes.saturating_mul(2);
        let mut cursor = self.cursor;
        // A new log is collected separately, so that senders never see an incomplete catalog.
        let mut replacement: Option<Tables> = None;
        loop {
            let Page { entries, next, is_last } = self.fetch(cursor.unwrap_or_default()).await?;
            if cursor.replace(next).is_none_or(|previous| previous.log != next.log) {
                replacement = Some(Tables::default());
            }
            let bytes = match &mut replacement {
                Some(tables) => tables.apply(entries),
                None => self.replica.apply(entries),
            };
            if bytes > max_bytes {
                return Err(FollowError::TooLarge);
            }
            if is_last {
                if let Some(tables) = replacement {
                    self.replica.replace(tables);
                }
                self.cursor = cursor;
                return Ok(());
            }
        }
    }

    async fn fetch(&self, cursor: Cursor) -> Result<Page, FollowError> {
        let deadline = now() + FETCH_TIMEOUT;
        while now() < deadline {
            if !self.service.peer().is_linked() {
                return Err(self.service.unreached_error().into());
            }
            match self.service.ask_if_up(&CatalogPdu::Fetch(cursor), FETCH_TIMEOUT).await {
                Ok(CatalogReply::Page(page)) => return Ok(page),
                Ok(CatalogReply::Starting) => sleep(MIN_RETRY_DELAY).await,
                Ok(CatalogReply::Unavailable) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Err(FollowError::Unavailable)
    }
}

/// The time after which the limit on concurrent dials grows by the factor `WAVE_GROWTH`, from 1 up
/// to `MAX_DIALS`.
const WAVE_INTERVAL: Duration = Duration::from_millis(250);
const WAVE_GROWTH: usize = 4;
const MAX_DIALS: usize = 64;
/// How long a candidate may take to connect in one round.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the client checks its links, without any traffic.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often the client asks for changes without a hint.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the client may be without a member before it logs a warning.
const WARNING_DELAY: Duration = Duration::from_secs(2);
const MAX_LOGGED_FAILURES: usize = 4;
