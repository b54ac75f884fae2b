//! `SUCCESSION` frames: the members' requests to break a tie for each other.
//!
//! A half whose voters all lack the lease backend could not win a tie. A joiner that reaches the
//! backend would then keep the cluster's lease without ever serving. Any member therefore requests
//! a tie-break lease for another. This is safe, because the result does not depend on timing.
//!
//! A seat that cannot reach the backend asks up to four other members.
//!
//! A node of version 06f4296f also uses these frames to ask whether the cluster misses a node.
//! Current nodes do not answer, so the released node depends on the backend for an hour after it
//! has joined.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, broadcast};
use tokio::time::timeout;

use super::ClusterView;
use super::inbox::GossipInbox;
use crate::address::{Address, UniqueAddress};
use crate::deterministic::watch;
use crate::lease::{Holder, LeaseError, NodeLease, REQUEST_TIMEOUT};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::succession_pdu::{MAX_BYTES, SuccessionPdu};
use crate::node::core::Core;
use crate::settings::Settings;

/// The state that the links, the membership task and its lease requests share.
#[derive(Debug)]
pub(crate) struct SuccessionHandle {
    pub(super) inbox: GossipInbox,
    view: watch::Receiver<ClusterView>,
    /// The other members' answers, by request. The channel is created on first use.
    tie_results: Mutex<Option<broadcast::Sender<TieResult>>>,
    /// Limits the requests that this node makes for other members.
    tie_permits: Arc<Semaphore>,
}

/// The number of a request, and whether it has won, unless the member lacks the backend too.
type TieResult = (u64, Option<bool>);

impl SuccessionHandle {
    pub(super) fn new(view: watch::Receiver<ClusterView>) -> Self {
        let inbox = GossipInbox::new(Settings::default().cluster);
        let tie_permits = Arc::new(Semaphore::new(MAX_TIE_REQUESTS));
        Self { inbox, view, tie_results: Mutex::default(), tie_permits }
    }

    pub(super) fn receive(&self, from: &UniqueAddress, pdu: &[u8]) {
        if pdu.len() <= MAX_BYTES {
            self.inbox.receive(from, pdu);
        }
    }

    /// Requests a tie-break lease, if necessary through other members. Returns whether `holder` has
    /// won.
    pub(super) async fn break_tie(
        &self,
        core: &Arc<Core>,
        name: &str,
        holder: &str,
    ) -> Result<bool, LeaseError> {
        match request_tie(core, name, holder).await {
            Ok(is_won) => Ok(is_won),
            Err(error) => {
                let answer = timeout(REQUEST_TIMEOUT, self.ask_members(core, name, holder)).await;
                answer.ok().flatten().ok_or(error)
            }
        }
    }

    /// Requests a tie-break lease for the member at `from`, and sends the result there.
    pub(super) fn handle_tie_request(
        &self,
        core: &Arc<Core>,
        from: Address,
        request: u64,
        (name, holder): (String, String),
    ) {
        let is_tie = ["half/", "tie/"].iter().any(|prefix| name.starts_with(prefix))
            && name.len().max(holder.len()) <= MAX_NAME_BYTES;
        let permit = Arc::clone(&self.tie_permits).try_acquire_owned();
        let Some(permit) = permit.ok().filter(|_| is_tie) else { return };
        let task_core = Arc::clone(core);
        core.tasks.spawn(async move {
            let is_won = request_tie(&task_core, &name, &holder).await.ok();
            send(&task_core, &from, &SuccessionPdu::TieResult { request, is_won });
            drop(permit);
        });
    }

    pub(super) fn handle_tie_result(&self, request: u64, is_won: Option<bool>) {
        if let Some(results) = &*self.tie_results.lock() {
            // The request may have timed out.
            drop(results.send((request, is_won)));
        }
    }

    /// Returns the first result that one of a few random members obtains from the backend.
    async fn ask_members(&self, core: &Arc<Core>, name: &str, holder: &str) -> Option<bool> {
        let state = self.view.borrow().state.clone();
        let may_help = |member: &&Member| {
            member.node() != state.own()
                && member.status() != MemberStatus::Down
                && member.profile().breaks_ties()
                && core.live_incarnation(member.node().address()).as_ref() == Some(member.node())
        };
        let mut helpers: Vec<_> = state.members().iter().filter(may_help).collect();
        helpers.sort_by_cached_key(|_| core.entropy.next_u64());
        helpers.truncate(MAX_HELPERS);
        let new_channel = || broadcast::Sender::new(MAX_HELPERS * MAX_TIE_REQUESTS);
        let mut results = self.tie_results.lock().get_or_insert_with(new_channel).subscribe();
        let request = core.entropy.next_u64();
        let pdu = SuccessionPdu::BreakTie { request, name: name.into(), holder: holder.into() };
        for helper in &helpers {
            send(core, helper.node().address(), &pdu);
        }
        let mut unanswered = helpers.len();
        while unanswered > 0 {
            match results.recv().await.ok()? {
                (other, _) if other != request => {}
                (_, None) => unanswered -= 1,
                (_, is_won) => return is_won,
            }
        }
        None
    }
}

/// Sends a message to a member, or drops the message if the outbox is full.
fn send(core: &Arc<Core>, to: &Address, pdu: &SuccessionPdu) {
    if let (Ok(peer), Some(bytes)) = (core.peer(to), pdu.encode()) {
        peer.outbox.offer_succession(&bytes).ok();
    }
}

async fn request_tie(core: &Core, name: &str, holder: &str) -> Result<bool, LeaseError> {
    let lease = core.slots.get::<NodeLease>();
    let lease = lease.ok_or_else(|| LeaseError::new("this node has no lease backend"))?;
    Holder::shared(&lease.0, name, holder).break_tie().await
}

/// The number of members that are asked in one attempt.
const MAX_HELPERS: usize = 4;
/// The maximum number of concurrent requests for other members.
const MAX_TIE_REQUESTS: usize = 16;
const MAX_NAME_BYTES: usize = 256;
