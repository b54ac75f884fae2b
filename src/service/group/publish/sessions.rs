//! Sessions, as the publishing member sees them: the interests and the feed of each other node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::channel::Holder;
use super::feed::Feed;
use super::hub::Hub;
use super::pdu::{Change, Interest, Round, RoundReply, SERVICE_PATH, Subject};
use super::table::Table;
use crate::address::Address;
use crate::deterministic::{HashMap, HashSet};
use crate::membership::Phase;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::{Peers, RemoteRef, ReplyTo};

#[derive(Default)]
pub(super) struct Sessions {
    by_address: HashMap<Address, Session>,
    /// The bytes of the interests of all clients.
    client_bytes: usize,
    /// The clients whose reply is waiting for the other members.
    waiting: HashSet<Address>,
}

struct Session {
    id: u64,
    feed: Arc<Feed>,
    is_client: bool,
    interests: HashSet<Interest>,
    bytes: usize,
    heard_at: Instant,
}

impl Hub {
    /// Answers a round of another node.
    pub(super) fn serve(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: &Address,
        round: Round,
        asker: ReplyTo,
    ) {
        let added = round.changes.iter().filter(|(_, change)| *change == Change::Add);
        let added = added.map(|(interest, _)| interest).filter(|_| round.is_client);
        let added = Vec::from_iter(added.cloned());
        let allowed = self.check_access(core, from, round.is_client);
        let reply = match allowed.and_then(|()| self.apply_round(core, from, round)) {
            Ok(refused) => RoundReply::Accepted { refused },
            Err(refusal) => return asker.reply_from_service(&refusal),
        };
        if added.is_empty() {
            return asker.reply_from_service(&reply);
        }
        // The client's subscribers rely on the other members as soon as they have the reply.
        let (hub, client) = (Arc::clone(self), from.clone());
        self.sessions.lock().waiting.insert(client.clone());
        let shared = Arc::clone(core);
        core.tasks.spawn(async move {
            hub.tell_members(&shared, &added).await;
            hub.sessions.lock().waiting.remove(&client);
            asker.reply_from_service(&reply);
        });
    }

    pub(super) fn end_session(&self, node: &Address, id: u64) {
        let mut sessions = self.sessions.lock();
        if sessions.by_address.get(node).is_some_and(|session| session.id == id) {
            sessions.remove(node, &mut self.lock_table());
        }
    }

    /// Ends the sessions of the nodes that are gone or silent.
    pub(super) fn sweep_sessions(&self, core: &Core) {
        let mut sessions = self.sessions.lock();
        let has_ended = |(node, session): &(&Address, &Session)| {
            session.feed.closed.is_cancelled()
                || now() > session.heard_at + SESSION_TIMEOUT
                || session.is_client && core.peers.view(node, Peer::is_linked) != Some(true)
                || self.check_access(core, node, session.is_client).is_err()
        };
        let ended = sessions.by_address.iter().filter(has_ended).map(|(node, _)| node.clone());
        for node in Vec::from_iter(ended) {
            sessions.remove(&node, &mut self.lock_table());
        }
    }

    fn check_access(&self, core: &Core, from: &Address, is_client: bool) -> Result<(), RoundReply> {
        let may_relay = || {
            self.relay.is_none()
                && matches!(self.cluster.phase(), Phase::Idle | Phase::Member | Phase::Exiting)
        };
        let may_serve = if is_client { may_relay() } else { core.is_among(&Peers::Members, from) };
        if !may_serve || self.ended.is_cancelled() {
            Err(RoundReply::Unavailable)
        } else if is_client && !self.allows_client(core, from) {
            Err(RoundReply::NotAllowed)
        } else {
            Ok(())
        }
    }

    /// Returns the indexes of the refused changes.
    fn apply_round(
        self: &Arc<Self>,
        core: &Arc<Core>,
        from: &Address,
        round: Round,
    ) -> Result<Vec<usize>, RoundReply> {
        self.ensure_started(core);
        let sessions = &mut *self.sessions.lock();
        let is_known = sessions.by_address.get(from).is_some_and(|session| {
            (session.id, session.is_client) == (round.session, round.is_client)
                && !session.feed.closed.is_cancelled()
        });
        if sessions.waiting.contains(from) || !round.is_first && !is_known {
            return Err(RoundReply::Unavailable);
        }
        let (mut session, previous) = if round.is_first {
            (self.open_session(core, from, &round)?, sessions.take(from))
        } else {
            (sessions.take(from).ok_or(RoundReply::Unavailable)?, None)
        };
        session.heard_at = now();
        session.feed.probe(round.received);
        let limit = sessions.limit_for(&session, core.settings.publish.max_subscription_bytes);
        let table = &mut *self.lock_table();
        let refused = session.apply_all(table, round.changes, limit, self.has_published());
        // The previous session ends last, so that the labels of both never appear to be absent.
        if let Some(previous) = previous {
            previous.end(table);
        }
        match refused {
            Some(_) => sessions.put(from, session),
            None => session.end(table),
        }
        refused.ok_or(RoundReply::TooMany)
    }

    fn open_session(
        &self,
        core: &Arc<Core>,
        from: &Address,
        round: &Round,
    ) -> Result<Session, RoundReply> {
        let to = RemoteRef::to_service(core, SERVICE_PATH, from).ok_or(RoundReply::Unavailable)?;
        let budget = round.is_client.then(|| Arc::clone(&self.budget));
        let feed = Feed::new(self.next_id(), to.peer().max_message(), budget);
        core.tasks.spawn(Arc::clone(&feed).run(to, round.session));
        Ok(Session {
            id: round.session,
            feed,
            is_client: round.is_client,
            interests: HashSet::default(),
            bytes: 0,
            heard_at: now(),
        })
    }
}

impl Sessions {
    /// Returns the most bytes of interests for a session that is not in the map.
    fn limit_for(&self, session: &Session, setting: usize) -> usize {
        if session.is_client {
            (setting / CLIENT_DIVISOR).min((setting / 2).saturating_sub(self.client_bytes))
        } else {
            // A member also sends the interests of its clients.
            setting.saturating_mul(2)
        }
    }

    fn take(&mut self, node: &Address) -> Option<Session> {
        let session = self.by_address.remove(node)?;
        self.client_bytes -= if session.is_client { session.bytes } else { 0 };
        Some(session)
    }

    fn put(&mut self, node: &Address, session: Session) {
        self.client_bytes += if session.is_client { session.bytes } else { 0 };
        self.by_address.insert(node.clone(), session);
    }

    fn remove(&mut self, node: &Address, table: &mut Table) {
        if let Some(session) = self.take(node) {
            session.end(table);
        }
    }
}

impl Session {
    /// Applies changes within `limit` bytes, and returns the indexes of the refused changes.
    /// Returns `None` if a change is invalid, or if a subscriber may already rely on a refused
    /// change.
    fn apply_all(
        &mut self,
        table: &mut Table,
        changes: Vec<(Interest, Change)>,
        limit: usize,
        has_published: bool,
    ) -> Option<Vec<usize>> {
        let mut refused = Vec::new();
        for (index, (interest, change)) in changes.into_iter().enumerate() {
            let fits = change == Change::Remove
                || self.bytes + interest.cost() <= limit
                || self.interests.contains(&interest);
            if !interest.is_valid() || interest.subject == Subject::Presence && !self.is_client {
                return None;
            } else if fits {
                self.apply(table, interest, change, has_published);
            } else if self.is_client && change == Change::Add {
                refused.push(index);
            } else {
                return None;
            }
        }
        Some(refused)
    }

    fn apply(
        &mut self,
        table: &mut Table,
        interest: Interest,
        change: Change,
        has_published: bool,
    ) {
        if change == Change::Remove {
            if self.interests.remove(&interest) {
                self.bytes -= interest.cost();
                table.remove(&interest, &self.holder());
            }
            return;
        }
        if self.interests.insert(interest.clone()) {
            self.bytes += interest.cost();
            table.add(&interest, &self.holder());
        }
        let Interest { group, subject } = &interest;
        let is_late = change == Change::AddLate && *subject == Subject::Messages;
        if is_late && (self.is_client || has_published) {
            self.feed.push_gap(group);
        }
        if is_late && self.is_client {
            table.promise(&interest);
        }
        let labels = table.channels.get(group).and_then(|channel| channel.labels.as_ref());
        if let Some(labels) = labels.filter(|_| *subject == Subject::Presence) {
            labels.send_list(group, &self.feed);
        }
    }

    fn end(self, table: &mut Table) {
        self.feed.closed.cancel();
        let holder = self.holder();
        for interest in &self.interests {
            table.remove(interest, &holder);
        }
    }

    fn holder(&self) -> Holder {
        let feed = Arc::clone(&self.feed);
        if self.is_client { Holder::Client(feed) } else { Holder::Member(feed) }
    }
}

/// A client gets this fraction of `publish.max_subscription_bytes`.
pub(super) const CLIENT_DIVISOR: usize = 4;
/// The silence after which a session ends. It exceeds a heartbeat and the timeout of a round.
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);
