//! Sessions, as the subscribing node runs them: a series of rounds, of which each is an ask.
//!
//! Nothing is repeated within a session. Any failure ends the session, and the next session sends
//! all interests again as late ones, to which the member responds with gaps.

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::error::SubscribeError;
use super::hub::Hub;
use super::pdu::{PublishPdu, Round, RoundReply};
use super::upstream::Upstream;
use crate::node::RemoteRef;

/// A session that is open on this node. Dropping the value ends the session.
pub(super) struct Rounds<'a> {
    hub: &'a Hub,
    upstream: &'a Upstream,
    member: &'a RemoteRef,
    session: u64,
    is_first: bool,
}

impl<'a> Rounds<'a> {
    /// Connects to a member, and runs the first round.
    pub(super) async fn open(
        hub: &'a Hub,
        upstream: &'a Upstream,
        member: &'a RemoteRef,
    ) -> Result<Self, SubscribeError> {
        // A slow dial continues in the background, and the next attempt finds its link.
        if timeout(CONNECT_WAIT, member.peer().connect()).await != Ok(true) {
            return Err(SubscribeError::unreached(member.unreached_error()));
        }
        let session = member.core().entropy.next_u64();
        {
            let mut inflow = upstream.inflow.lock();
            inflow.open(session);
            hub.table.read().open(upstream, inflow.has_received);
        }
        let mut rounds = Self { hub, upstream, member, session, is_first: true };
        rounds.next().await?;
        Ok(rounds)
    }

    /// Runs a round for each change and each heartbeat, until `is_done` returns `true`. The
    /// argument of `is_done` is whether a heartbeat is due.
    pub(super) async fn run(
        &mut self,
        is_done: impl Fn(bool) -> bool,
    ) -> Result<(), SubscribeError> {
        loop {
            let heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
            let mut is_due = false;
            while !is_due && !self.needs_round() {
                is_due = timeout_at(heartbeat, self.upstream.wake.notified()).await.is_err();
                if is_done(is_due) {
                    self.close();
                    return Ok(());
                }
            }
            self.next().await?;
        }
    }

    fn needs_round(&self) -> bool {
        self.received().is_none() || self.upstream.requests.lock().has_changes()
    }

    /// Returns the number of batches, or `None` if the session has broken.
    fn received(&self) -> Option<u64> {
        let inflow = self.upstream.inflow.lock();
        let is_intact = inflow.session.is_some() && self.upstream.requests.lock().is_open();
        is_intact.then_some(inflow.received)
    }

    async fn next(&mut self) -> Result<(), SubscribeError> {
        let received =
            self.received().ok_or_else(|| SubscribeError::unreached("a batch was lost"))?;
        let changes = {
            let table = self.hub.table.read();
            let bytes = ROUND_BYTES.min(self.member.peer().max_message() / 2);
            self.upstream.requests.lock().take(bytes, |interest| table.has(interest))
        };
        let is_first = std::mem::take(&mut self.is_first);
        let is_client = self.hub.relay.is_some();
        let round = Round { session: self.session, is_first, is_client, received, changes };
        let pdu = PublishPdu::Round(round);
        let reply = self.member.ask_if_up(&pdu, ROUND_TIMEOUT).await;
        let refused = match reply.map_err(SubscribeError::unreached)? {
            RoundReply::Accepted { refused } => refused,
            RoundReply::Unavailable => {
                return Err(SubscribeError::unreached("the member is unavailable at present"));
            }
            RoundReply::NotAllowed => return Err(SubscribeError::NotAllowed),
            RoundReply::TooMany => return Err(SubscribeError::TooMany),
        };
        if let (PublishPdu::Round(Round { changes, .. }), [_, ..]) = (&pdu, &refused[..]) {
            let mut table = self.hub.lock_table();
            for (interest, _) in refused.iter().filter_map(|index| changes.get(*index)) {
                table.refuse(interest);
            }
        }
        let confirmed = self.upstream.requests.lock().confirm();
        self.hub.progress.notify(confirmed);
        Ok(())
    }

    /// Tells the member to end the session. After a failure, the member keeps the session and its
    /// labels until the next session replaces it, or until its timeout.
    fn close(&self) {
        drop(self.member.tell(&PublishPdu::Close { session: self.session }));
    }
}

impl Drop for Rounds<'_> {
    fn drop(&mut self) {
        self.upstream.inflow.lock().session = None;
        self.upstream.requests.lock().close();
    }
}

pub(super) const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
pub(super) const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The interval of empty rounds, which also bounds the time until a lost batch is noticed.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// The most bytes of changes in a round, which the member applies under its table's lock.
const ROUND_BYTES: usize = 32 * 1024;
