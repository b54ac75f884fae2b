//! Per-link route cache: finds a resolved route by a pair of dictionary ids, without hashing.
//!
//! The peer chooses the ids. Because the table is indexed directly by id, no choice of ids can make
//! lookups slow. Literals get numbers after the ids (`routes/literals.rs`), and from then on are
//! treated like ids. Both the routes and the number of batched messages are bounded.

mod eviction;
mod literals;

use std::sync::Arc;

pub(crate) use self::eviction::IDLE_INTERVAL;
use self::eviction::Usage;
use self::literals::{Literals, Slot};
use crate::association::control::Amount;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::deferred::{DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::{MessageOrigin, RegistrationState};
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::route::{AuthorizedRoute, Leftover, Route};
use crate::node::outbox::send_window::AccountId;
use crate::wire::{PlainTells, TextId, TextRef};

/// The key of a route: the target and the manifest. A key with a literal is valid until the next
/// call to [`Routes::make_room`] or [`Routes::tidy`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouteKey {
    target: Slot,
    manifest: Slot,
}

impl RouteKey {
    #[inline]
    pub(crate) fn of_ids(target: TextId, manifest: TextId) -> Self {
        Self { target: Slot::of_id(target), manifest: Slot::of_id(manifest) }
    }
}

/// The resolved routes of one link.
pub(crate) struct Routes {
    /// Whether the messages come from a peer or from this node.
    sender: MessageOrigin,
    /// The routes, indexed by target. Each target has about one route per message type.
    by_target: Vec<Vec<ResolvedRoute>>,
    /// The routes with messages since the last flush, in the order of their first message.
    filled: Vec<RouteKey>,
    targets: Literals,
    manifests: Literals,
    usage: Usage,
    /// The most recently flushed target of each account that literal targets share.
    last_flushed: Vec<Option<Slot>>,
    /// The number of routes to targets with an id.
    len: usize,
    /// Whether any route is restricted to certain peers.
    has_restricted: bool,
    /// The number of messages in all batches.
    batched: usize,
}

/// The reason why a message was not added to a batch.
#[derive(Debug)]
pub(crate) enum PushError {
    /// Messages of another type for the same actor are waiting in a batch. The caller must flush
    /// first, or this message would overtake them.
    Flush(Envelope),
    /// The route is missing, or its registration has ended. The caller must flush the batches and
    /// then resolve the route.
    Resolve(Envelope),
    /// The message was rejected, for example because decoding failed. The message has already been
    /// counted.
    Rejected(Rejected),
}

/// A cached route, with its message type and registration.
struct ResolvedRoute {
    manifest: Slot,
    route: Box<dyn Route>,
    /// The registration that the route leads to.
    registered: Arc<RegistrationState>,
    /// Whether the route is restricted to certain peers.
    is_restricted: bool,
    /// The messages and bytes since the last flush. Nonzero if the batch has messages.
    uncharged: Amount,
    /// The estimated memory of the largest batch, in bytes.
    peak_bytes: u32,
    /// Whether the route has been used since the last eviction of unused routes.
    is_used: bool,
}

impl Routes {
    /// Creates an empty table for the messages of `sender`.
    pub(crate) fn new(sender: MessageOrigin) -> Self {
        Self {
            sender,
            by_target: Vec::new(),
            filled: Vec::new(),
            targets: Literals::default(),
            manifests: Literals::default(),
            usage: Usage::default(),
            last_flushed: Vec::new(),
            len: 0,
            has_restricted: false,
            batched: 0,
        }
    }

    /// Returns the key of a target and a manifest if they have an open route.
    #[inline]
    pub(crate) fn find(&mut self, target: TextRef<'_>, manifest: TextRef<'_>) -> Option<RouteKey> {
        let target = self.targets.find(target)?;
        let key = RouteKey { target, manifest: self.manifests.find(manifest)? };
        self.contains(key).then_some(key)
    }

    /// Adds the route for a target and a manifest, and returns its key. All batches must be empty.
    ///
    /// Returns `None` for a literal target that the peer also addresses by an id, because the
    /// messages in two batches for one actor could overtake each other.
    pub(crate) fn add(
        &mut self,
        target: TextRef<'_>,
        manifest: TextRef<'_>,
        grant: AuthorizedRoute,
    ) -> Option<RouteKey> {
        let manifest = self.manifests.assign(manifest)?;
        let key = RouteKey { target: self.targets.assign(target)?, manifest };
        self.insert(key, grant);
        Some(key)
    }

    /// Adds a route, replacing any route with the same key. All batches must be empty.
    pub(crate) fn insert(&mut self, key: RouteKey, grant: AuthorizedRoute) {
        let RouteKey { target, manifest } = key;
        let AuthorizedRoute { route, is_restricted } = grant;
        let resolved = ResolvedRoute {
            manifest,
            registered: Arc::clone(route.registered()),
            route,
            is_restricted,
            uncharged: Amount::default(),
            peak_bytes: 0,
            is_used: true,
        };
        if !target.is_literal() {
            self.targets.exclude(resolved.registered.local(), target);
            if self.len >= MAX_ROUTES {
                self.evict_ids();
            }
        }
        self.usage.add_route(target, &resolved);
        if self.by_target.len() <= target.index() {
            self.by_target.resize_with(target.index() + 1, Vec::new);
        }
        let Some(routes) = self.by_target.get_mut(target.index()) else { return };
        let before = routes.len();
        routes.retain(|resolved| resolved.manifest != manifest);
        if routes.len() >= MAX_TYPES {
            routes.clear();
        }
        if !target.is_literal() {
            self.len = self.len + routes.len() + 1 - before;
        }
        routes.reserve_exact(1);
        routes.push(resolved);
        self.has_restricted |= is_restricted;
    }

    /// Returns the target and the manifest of a key, as the peer has sent them.
    pub(crate) fn names(&self, key: RouteKey) -> (TextRef<'_>, TextRef<'_>) {
        (self.targets.text(key.target), self.manifests.text(key.manifest))
    }

    /// Returns the flow control account of a key's target.
    #[inline]
    pub(crate) fn account(&self, key: RouteKey) -> AccountId {
        self.targets.account(key.target)
    }

    /// Returns whether any route is restricted to certain peers.
    pub(crate) fn has_restricted(&self) -> bool {
        self.has_restricted
    }

    /// Evicts the restricted routes, so that each is resolved again on its next message. All
    /// batches must be empty.
    pub(crate) fn evict_restricted(&mut self) {
        self.evict(|route| route.is_restricted);
        self.has_restricted = false;
    }

    /// Evicts the routes for a literal manifest. All batches must be empty.
    pub(crate) fn evict_manifest(&mut self, wire_name: &str) {
        if let Some(manifest) = self.manifests.find(TextRef::Literal(wire_name)) {
            self.evict(|route| route.manifest == manifest);
        }
    }

    fn evict(&mut self, is_evicted: impl Fn(&ResolvedRoute) -> bool) {
        for routes in &mut self.by_target {
            routes.retain(|route| !is_evicted(route));
        }
        self.len = self.by_target.iter().take(Slot::IDS).map(Vec::len).sum();
    }

    /// Counts a message and adds it to the batch of its route.
    #[inline]
    pub(crate) fn push(
        &mut self,
        key: RouteKey,
        payload: &[u8],
        envelope: Envelope,
    ) -> Result<(), PushError> {
        let resolved = match ready_route(&mut self.by_target, self.sender, key) {
            Ok(resolved) => resolved,
            Err(RouteUnavailable::OtherTypePending) => return Err(PushError::Flush(envelope)),
            Err(RouteUnavailable::NoRoute) => return Err(PushError::Resolve(envelope)),
        };
        if !resolved.has_messages() {
            self.filled.push(key);
        }
        resolved.uncharged = resolved.uncharged.plus(Amount::one(payload.len() as u64));
        self.batched += 1;
        resolved.route.push(payload, envelope).map_err(PushError::Rejected)
    }

    /// Counts a run of plain tells and adds the run to the batch of its route. Returns `false` if
    /// the run cannot be added as a whole; the caller must then push each tell separately.
    pub(crate) fn push_tells(&mut self, tells: &PlainTells<'_>) -> bool {
        let key = RouteKey::of_ids(tells.target, tells.manifest);
        let Ok(resolved) = ready_route(&mut self.by_target, self.sender, key) else { return false };
        if !resolved.route.push_tells(tells) {
            return false;
        }
        if !resolved.has_messages() {
            self.filled.push(key);
        }
        let messages = tells.count as u64;
        let bytes = tells.payload_bytes() as u64;
        resolved.uncharged = resolved.uncharged.plus(Amount { messages, bytes });
        self.batched += tells.count;
        true
    }

    /// Splits a message into a placeholder for the backlog and a decoding job, and returns both
    /// with the registration. All batches must be empty.
    pub(crate) fn defer(
        &mut self,
        key: RouteKey,
        encoded: EncodedFrame,
        envelope: Envelope,
    ) -> Option<(Arc<RegistrationState>, Box<dyn PendingMessage>, DecodeJob)> {
        let resolved = find(&mut self.by_target, key)?;
        let (pending, decoding) = resolved.route.defer(encoded, envelope);
        Some((Arc::clone(&resolved.registered), pending, decoding))
    }

    /// Returns whether `key` has a route that supports [`defer`](Self::defer), and a backlog.
    pub(crate) fn can_defer(&mut self, key: RouteKey) -> bool {
        find(&mut self.by_target, key).is_some_and(|resolved| {
            resolved.route.can_defer() && resolved.registered.backlog().is_some()
        })
    }

    /// Returns whether `key` has a route whose registration still accepts messages.
    #[inline]
    pub(crate) fn contains(&mut self, key: RouteKey) -> bool {
        let sender = self.sender;
        find(&mut self.by_target, key)
            .is_some_and(|resolved| resolved.registered.is_open_to(sender))
    }

    /// Returns the messages and bytes of each batch, with the account to charge.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (AccountId, Amount)> {
        self.filled.iter().filter_map(move |key| {
            let routes = self.by_target.get(key.target.index())?;
            let resolved = routes.iter().find(|route| route.manifest == key.manifest)?;
            Some((self.account(*key), resolved.uncharged))
        })
    }

    /// Delivers every batch and resets the counts. Returns the number of messages that the
    /// mailboxes accepted, and passes the other messages to `on_leftover`.
    pub(crate) fn flush(
        &mut self,
        mut on_leftover: impl FnMut(RouteKey, AccountId, &Arc<RegistrationState>, Leftover),
    ) -> u64 {
        let mut accepted = 0;
        self.batched = 0;
        let has_many = self.len + self.targets.len() > SHRINK_THRESHOLD;
        for key in self.filled.drain(..) {
            let Some(resolved) = find(&mut self.by_target, key) else { continue };
            let account = self.targets.account(key.target);
            let batch = std::mem::take(&mut resolved.uncharged);
            accepted += resolved
                .route
                .flush(&mut |message| on_leftover(key, account, &resolved.registered, message));
            if has_many {
                resolved.route.shrink();
            }
            self.usage.add_batch(key.target, resolved, batch);
            if let Some(shared) = account.index().checked_sub(Slot::IDS) {
                self.last_flushed.resize(self.last_flushed.len().max(shared + 1), None);
                if let Some(last) = self.last_flushed.get_mut(shared) {
                    *last = Some(key.target);
                }
            }
        }
        accepted
    }

    /// Returns the registration of an account's most recently flushed target.
    pub(crate) fn registered(&self, account: AccountId) -> Option<&Arc<RegistrationState>> {
        let target = match account.index().checked_sub(Slot::IDS) {
            Some(shared) => self.last_flushed.get(shared).copied()??.index(),
            None => account.index(),
        };
        Some(&self.by_target.get(target)?.last()?.registered)
    }

    /// Returns whether any batch has messages.
    #[inline]
    pub(crate) fn has_batches(&self) -> bool {
        !self.filled.is_empty()
    }

    /// Returns whether the batches have reached their message limit and must be flushed.
    pub(crate) fn is_full(&self) -> bool {
        self.batched >= MAX_BATCHED
    }
}

impl ResolvedRoute {
    #[inline]
    fn has_messages(&self) -> bool {
        self.uncharged.messages > 0
    }
}

/// The reason why a route cannot accept a message now.
enum RouteUnavailable {
    /// Messages of another type for the same actor are waiting in a batch.
    OtherTypePending,
    /// The route is missing, or its registration has ended.
    NoRoute,
}

/// Returns the route for a key, if the route can accept the next message.
#[inline]
fn ready_route(
    by_target: &mut [Vec<ResolvedRoute>],
    sender: MessageOrigin,
    key: RouteKey,
) -> Result<&mut ResolvedRoute, RouteUnavailable> {
    let RouteKey { target, manifest } = key;
    let routes = by_target.get_mut(target.index()).ok_or(RouteUnavailable::NoRoute)?;
    let index = routes.iter().position(|resolved| resolved.manifest == manifest);
    let index = index.ok_or(RouteUnavailable::NoRoute)?;
    let is_other_type = |other: &ResolvedRoute| other.has_messages() && other.manifest != manifest;
    let has_other_type = routes.len() > 1 && routes.iter().any(is_other_type);
    let resolved = routes.get_mut(index).ok_or(RouteUnavailable::NoRoute)?;
    // An ended registration takes precedence over pending batches, because the caller flushes the
    // batches anyway before resolving the route.
    if !resolved.registered.is_open_to(sender) {
        Err(RouteUnavailable::NoRoute)
    } else if has_other_type {
        Err(RouteUnavailable::OtherTypePending)
    } else {
        Ok(resolved)
    }
}

fn find(by_target: &mut [Vec<ResolvedRoute>], key: RouteKey) -> Option<&mut ResolvedRoute> {
    let RouteKey { target, manifest } = key;
    by_target.get_mut(target.index())?.iter_mut().find(|resolved| resolved.manifest == manifest)
}

/// The maximum number of routes per link to targets with an id, which allows for eight types for
/// each id. The limit is needed because a peer can define many ids for one actor.
const MAX_ROUTES: usize = 8 * Slot::IDS;
/// The maximum number of routes to one target, because a peer can also define many ids for one
/// manifest.
const MAX_TYPES: usize = 128;
/// The maximum number of routes at which each route keeps its full buffer, which is as large as one
/// read. With more routes, the buffers are shrunk after each flush.
const SHRINK_THRESHOLD: usize = 32;
/// The maximum number of messages in all batches of a link. A single read rarely reaches the limit,
/// which bounds the memory that each batch retains.
const MAX_BATCHED: usize = 1024;

#[cfg(test)]
mod tests;
