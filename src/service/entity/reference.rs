//! The handle to an entity, wherever it is at the moment.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{timeout, timeout_at};

use super::HANDLING;
use super::homes::Home;
use super::kind::Kind;
use crate::address::Address;
use crate::backoff::Backoff;
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::{AskError, Entity, Envelope, RemoteRef, TellError};
use crate::path::ActorPath;
use crate::service::routing::message::{Message, Question};
use crate::service::routing::pending::Limits;
use crate::service::routing::retry::{LostAsk, is_of_the_gone, may_have_begun};
use crate::service::routing::{AnyError, AskAnyError};
use crate::wire::TEXT_LIMIT;

/// Reaches an entity by its kind and key.
///
/// Cheap to clone, and good for ever: it looks up where the entity is with each message. Tells from
/// one node to one key arrive in the order in which they were told, at most once, also while the
/// entity moves.
pub struct EntityRef {
    core: Arc<Core>,
    kind: Option<Arc<Kind>>,
    name: Arc<str>,
    key: Arc<str>,
    sender: Option<Arc<str>>,
    repeats: bool,
    /// The host that everything goes through, for clients.
    via: Option<Arc<RemoteRef>>,
    /// The way to the home that was told last.
    way: Mutex<Option<(Arc<Home>, Arc<RemoteRef>)>>,
}

impl EntityRef {
    pub(super) fn new(core: &Arc<Core>, kind: Option<Arc<Kind>>, name: &str, key: &str) -> Self {
        let (core, way) = (Arc::clone(core), Mutex::default());
        let (name, key) = (name.into(), key.into());
        Self { core, kind, name, key, sender: None, repeats: false, via: None, way }
    }

    pub(super) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    pub(super) fn is_via(&self) -> bool {
        self.via.is_some()
    }

    /// Returns its kind.
    #[must_use]
    pub fn kind(&self) -> &str {
        &self.name
    }

    /// Returns its key.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the node that has it, or would begin it with its first message; none while it moves.
    #[must_use]
    pub fn home(&self) -> Option<Address> {
        let homes = self.kind.as_ref()?.homes.read();
        Some(homes.home(&self.key)?.node.address().clone())
    }

    /// Waits until some node has it, and returns that; returns none if this node stops before.
    /// Cancel safe.
    pub async fn when_home(&self) -> Option<Address> {
        let kind = self.kind.as_ref()?;
        let mut changes = kind.changes.subscribe();
        while !self.core.tasks.closing.is_cancelled() {
            if let Some(home) = self.home() {
                return Some(home);
            }
            // `Kind::look` signals a change whenever a shard gets an owner.
            self.core.tasks.closing.run_until_cancelled(changes.changed()).await?.ok()?;
        }
        None
    }

    /// Names this actor of this node as the sender of all that is told through the handle.
    #[must_use]
    pub fn sent_by(self, sender: &ActorPath) -> Self {
        self.sent_by_local(sender.local().into())
    }

    pub(super) fn sent_by_local(self, sender: Arc<str>) -> Self {
        Self { sender: Some(sender), way: Mutex::default(), ..self }
    }

    /// Has [`ask`](Self::ask) ask again if the entity goes before it replies: for work that may be
    /// done twice, because it may have done it.
    #[must_use]
    pub fn repeat_lost_asks(self) -> Self {
        Self { repeats: true, ..self }
    }

    /// Sends everything through this host, which passes it on: for clients, who do not know where
    /// entities are. What goes this way comes without its sender.
    #[must_use]
    pub fn via(self, host: &Address) -> Self {
        let path = format!("/entity/{}", self.name).parse::<ActorPath>();
        let located = path.ok().and_then(|path| Some(self.core.locate(path.at(host).ok()?)));
        let located = located.transpose().unwrap_or_else(|error| {
            if let Some(held_back) = self.core.log.admit_once(format!("via {host} {error}")) {
                tracing::warn!(%host, %error, held_back, "no entity can be reached via this node");
            }
            None
        });
        let via = located.map(|(path, peer)| {
            let way = RemoteRef::new(Arc::clone(&self.core), peer, path);
            Arc::new(self.name_sender(way.with_key(Arc::clone(&self.key))))
        });
        Self { via, ..self }
    }

    /// Sends a message and never waits. While the entity moves, the message waits here, within the
    /// bounds of
    /// [`OutboxSettings::max_held_bytes`](crate::settings::OutboxSettings::max_held_bytes).
    ///
    /// # Errors
    /// [`AnyError`]: nothing was sent.
    pub fn tell<M: RemoteMessage>(&self, message: &M) -> Result<(), AnyError> {
        self.tell_it(message)
    }

    pub(super) fn tell_it<M: Message>(&self, message: &M) -> Result<(), AnyError> {
        let tell = |way: &RemoteRef| message.tell(way, self.sender.as_deref(), false);
        if let Some(via) = &self.via {
            check_key(&self.key)?;
            return Ok(tell(via)?);
        }
        let kind = self.known_kind()?;
        // Until it is in the outbox: nothing slips behind what this node says last for a shard that
        // moves.
        let homes = kind.homes.read();
        let home = homes.home(&self.key).filter(|home| !home.is_away());
        match home.filter(|_| !kind.pending.contains(&self.key)) {
            Some(home) => Ok(tell(&self.way(home))?),
            None if !homes.has_hosts() => Err(self.no_host()),
            None => self.keep(kind, message),
        }
    }

    /// Sends a message, waiting for a host and for room. Cancel safe: nothing is sent if it is
    /// dropped.
    ///
    /// # Errors
    /// [`AnyError`], except [`TellError::Full`] and `NoHost`.
    pub async fn send<M: RemoteMessage + Sync>(&self, message: &M) -> Result<(), AnyError> {
        self.send_it(message).await
    }

    pub(super) async fn send_it<M: Message + Sync>(&self, message: &M) -> Result<(), AnyError> {
        loop {
            let way = self.via.clone().or_else(|| self.present_way());
            let room = way.as_ref().map(|way| way.room());
            match self.tell_it(message) {
                Err(AnyError::Tell(TellError::Full)) => {}
                Err(AnyError::NoHost { .. }) if !self.core.tasks.closing.is_cancelled() => {}
                told => return told,
            }
            let waited = async {
                match room {
                    Some(room) => room.await,
                    None => std::future::pending().await,
                }
            };
            drop(timeout(POLL_INTERVAL, waited).await);
        }
    }

    /// Sends a message and waits for the reply until `wait` is over. Cancel safe, as
    /// [`RemoteRef::ask`] is.
    ///
    /// If the entity moves before it has begun with the message, its new home is asked. If it may
    /// have begun, that is the answer, unless [asks may be repeated](Self::repeat_lost_asks).
    ///
    /// # Errors
    /// [`AskAnyError`].
    pub async fn ask<M, R>(&self, message: &M, wait: Duration) -> Result<R, AskAnyError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        self.ask_it(message, wait).await
    }

    pub(super) async fn ask_it<M, R>(&self, message: &M, wait: Duration) -> Result<R, AskAnyError>
    where
        M: Question<R>,
    {
        if self.is_own_handler() {
            return Err(AskError::SelfAsk.into());
        }
        let until = now() + wait;
        // A client is not notified of changes, and each failed attempt is a dead letter at its
        // host, so only a client backs off.
        let max_delay = if self.via.is_some() { MAX_RETRY_DELAY } else { MIN_RETRY_DELAY };
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, max_delay);
        let mut refused = None;
        let mut lost = LostAsk::default();
        loop {
            let Some(way) = self.way_to_ask(until).await? else {
                return Err(lost.or(refused.map_or_else(|| self.no_home(), AskAnyError::Ask)));
            };
            let (begun, left) = (now(), until.saturating_duration_since(now()));
            let answer = tokio::select! { biased;
                answer = message.ask(&way, left) => answer,
                // It has no home there any more, and nobody else would say so.
                () = self.moved_from(&way) => Err(match way.was_away_for(begun.elapsed()) {
                    true => AskError::Failed(Reason::Unreachable),
                    false => AskError::Failed(Reason::LinkLost),
                }),
            };
            match answer {
                Ok(reply) => return Ok(reply),
                // The host that a client was told runs none.
                Err(AskError::Failed(Reason::UnknownPath)) if self.via.is_some() => {
                    return Err(lost.or(AskAnyError::NoHost { kind: self.name.to_string() }));
                }
                Err(why) if is_of_the_gone(&why) && (self.repeats || !may_have_begun(&why)) => {
                    lost.note(&why);
                    refused = Some(why);
                    drop(timeout(backoff.next_delay().min(left), self.changed()).await);
                }
                Err(AskError::Timeout(_)) => return Err(AskError::Timeout(wait).into()),
                Err(why) => return Err(lost.or(why.into())),
            }
        }
    }

    /// Returns whether the caller is a handler of this very entity.
    fn is_own_handler(&self) -> bool {
        // The pointer, because two nodes in one process may have kinds with the same name.
        let is_own = |caller: &Entity| {
            caller.key == self.key
                && self.kind.as_ref().is_some_and(|kind| Arc::ptr_eq(&kind.name, &caller.kind))
        };
        HANDLING.try_with(is_own).unwrap_or(false)
    }

    /// Passes on a tell that has come to this node. Its sender cannot be held back without all
    /// others that tell entities here, so it waits if there is no room, and later ones behind it.
    pub(super) fn pass<M: Message>(&self, message: &M) -> Result<(), AnyError> {
        match self.tell_it(message) {
            Err(AnyError::Tell(TellError::Full) | AnyError::NoHost { .. }) => {
                self.keep(self.known_kind()?, message)
            }
            told => told,
        }
    }

    /// Hands on a message that has come to this node, as soon as it has a home.
    pub(super) async fn hand_on<M: RemoteMessage + Sync>(
        &self,
        sender: &str,
        message: &M,
        mut envelope: Envelope,
    ) {
        let Some(asker) = envelope.reply.take() else {
            let sent = self.send(message).await;
            if let (Err(_), Some(source)) = (sent, envelope.source.take()) {
                source.reject(Reason::MailboxGone, envelope);
            }
            return;
        };
        let until = now() + asker.wait().unwrap_or(LONGEST);
        match self.way_to_ask(until).await {
            Ok(Some(way)) => drop(way.relay(sender, message, asker)),
            Ok(None) | Err(_) => asker.fail(Reason::MailboxGone),
        }
    }

    /// Returns the way to the entity as soon as there is one; none if it is too late by then.
    pub(super) async fn way_to_ask(
        &self,
        until: Instant,
    ) -> Result<Option<Arc<RemoteRef>>, AskAnyError> {
        if let Some(via) = &self.via {
            check_key(&self.key)?;
            return Ok(Some(Arc::clone(via)).filter(|_| now() < until));
        }
        let kind = self.known_kind()?;
        let mut changes = kind.changes.subscribe();
        while now() < until && !self.core.tasks.closing.is_cancelled() {
            changes.borrow_and_update();
            // What was told before comes first.
            if !kind.pending.contains(&self.key) {
                let is_asked_inside = HANDLING.try_with(|_| ()).is_ok();
                let stays = || kind.stays_here(&self.core, &self.key).filter(|_| is_asked_inside);
                if let Some(way) = self.present_way().or_else(|| Some(self.way(&stays()?))) {
                    return Ok(Some(way));
                }
            }
            let look = now() + POLL_INTERVAL;
            drop(timeout_at(until.min(look).into(), changes.changed()).await);
        }
        Ok(None)
    }

    /// Waits until another node has the entity than the one at this end.
    async fn moved_from(&self, way: &RemoteRef) {
        let Some(kind) = self.kind.as_ref().filter(|_| self.via.is_none()) else {
            return std::future::pending().await;
        };
        let mut changes = kind.changes.subscribe();
        // Where it is still known it has answered, or says why not.
        let is_there = |at: &Address| !way.is_away() && kind.homes.read().host(at).is_some();
        while way.path().address().is_none_or(is_there)
            || self.home().is_none_or(|it| Some(&it) == way.path().address())
        {
            drop(timeout(Duration::from_secs(1), changes.changed()).await);
        }
    }

    async fn changed(&self) {
        if let Some(kind) = &self.kind {
            drop(kind.changes.subscribe().changed().await);
        }
    }

    fn present_way(&self) -> Option<Arc<RemoteRef>> {
        let homes = self.kind.as_ref()?.homes.read();
        let home = homes.home(&self.key).filter(|home| !home.is_away())?;
        Some(self.way(home))
    }

    fn way(&self, home: &Arc<Home>) -> Arc<RemoteRef> {
        let mut known = self.way.lock();
        if let Some((_, way)) = known.as_ref().filter(|(known, _)| Arc::ptr_eq(known, home)) {
            return Arc::clone(way);
        }
        let way = home.way.clone().with_key(Arc::clone(&self.key));
        let way = Arc::new(self.name_sender(way));
        *known = Some((Arc::clone(home), Arc::clone(&way)));
        way
    }

    fn name_sender(&self, way: RemoteRef) -> RemoteRef {
        match &self.sender {
            Some(sender) => way.sent_by_local(Arc::clone(sender)),
            None => way.sent_by_nobody(),
        }
    }

    #[cold]
    fn keep<M: Message>(&self, kind: &Arc<Kind>, message: &M) -> Result<(), AnyError> {
        if self.core.tasks.closing.is_cancelled() {
            return Err(TellError::Stopped.into());
        }
        let tell = message.buffer(self.sender.as_deref())?;
        let outbox = &self.core.settings.outbox;
        let limits = Limits { messages: outbox.max_held_frames, bytes: outbox.max_held_bytes };
        if kind.pending.push(Arc::clone(&self.key), tell, limits)? {
            kind.serve_waiting(&self.core);
        }
        Ok(())
    }

    fn known_kind(&self) -> Result<&Arc<Kind>, AnyError> {
        check_key(&self.key)?;
        self.kind.as_ref().ok_or_else(|| self.no_host())
    }

    #[cold]
    fn no_home(&self) -> AskAnyError {
        let has_hosts = self.kind.as_ref().is_some_and(|kind| kind.homes.read().has_hosts());
        match has_hosts && !self.core.tasks.closing.is_cancelled() {
            true => AskAnyError::NoHome { kind: self.name.to_string() },
            false => self.no_host().into(),
        }
    }

    #[cold]
    fn no_host(&self) -> AnyError {
        match self.core.tasks.closing.is_cancelled() {
            true => TellError::Stopped.into(),
            false => {
                let kind = self.kind.iter();
                kind.for_each(|kind| kind.is_wanted.store(true, Ordering::Relaxed));
                AnyError::NoHost { kind: self.name.to_string() }
            }
        }
    }
}

/// Refuses what can be no key: the wire carries no longer text beside a message.
pub(crate) fn check_key(key: &str) -> Result<(), AnyError> {
    match key.len() {
        1..=TEXT_LIMIT => Ok(()),
        length => Err(AnyError::Key { length }),
    }
}

impl Clone for EntityRef {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            kind: self.kind.clone(),
            name: Arc::clone(&self.name),
            key: Arc::clone(&self.key),
            sender: self.sender.clone(),
            repeats: self.repeats,
            via: self.via.clone(),
            way: Mutex::new(self.way.lock().clone()),
        }
    }
}

debug_by!(EntityRef, |it| kind: it.name, key: it.key);

/// How often a waiting sender checks the link to the owner and the pending queue. Neither signals
/// that the entity can be reached again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before an ask is retried, unless the entity is known to have moved earlier.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The longest delay between two attempts of a client's ask.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How long an ask is passed on whose asker did not say how long it waits.
const LONGEST: Duration = Duration::from_secs(60);
