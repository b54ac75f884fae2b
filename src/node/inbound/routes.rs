//! Per-link route cache: finds a resolved route by a pair of dictionary ids, without hashing.
//!
//! The peer chooses the ids. Because the table is indexed directly by id, no choice of ids can make
//! lookups slow. Both the number of routes and the number of batched messages are bounded.

use std::sync::Arc;

use crate::association::control::Amount;
use crate::node::mailbox::Envelope;
use crate::node::mailbox::backlog::PendingMessage;
use crate::node::mailbox::deferred::{DecodeJob, EncodedFrame};
use crate::node::mailbox::directory::{MessageOrigin, RegistrationState};
use crate::node::mailbox::rejected::Rejected;
use crate::node::mailbox::route::{AuthorizedRoute, Leftover, Route};
use crate::wire::{PlainTells, TextId};

/// The key of a route: the dictionary ids of the target and the manifest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouteKey {
    pub(crate) target: TextId,
    pub(crate) manifest: TextId,
}

/// The resolved routes of one link.
pub(crate) struct Routes {
    /// Whether the messages come from a peer or from this node.
    sender: MessageOrigin,
    /// The routes, indexed by target id. Each target has about one route per message type.
    by_target: Vec<Vec<ResolvedRoute>>,
    /// The routes with messages since the last flush, in the order of their first message.
    filled: Vec<RouteKey>,
    /// The number of routes.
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
    manifest: TextId,
    route: Box<dyn Route>,
    /// The registration that the route leads to.
    registered: Arc<RegistrationState>,
    /// Whether the route is restricted to certain peers.
    is_restricted: bool,
    /// The messages and bytes since the last flush. Nonzero if the batch has messages.
    uncharged: Amount,
}

impl Routes {
    /// Creates an empty table for the messages of `sender`.
    pub(crate) fn new(sender: MessageOrigin) -> Self {
        let by_target = Vec::new();
        let filled = Vec::new();
        Self { sender, by_target, filled, len: 0, has_restricted: false, batched: 0 }
    }

    /// Adds a route, replacing any route with the same key. All batches must be empty.
    pub(crate) fn insert(&mut self, key: RouteKey, grant: AuthorizedRoute) {
        let RouteKey { target, manifest } = key;
        let AuthorizedRoute { route, is_restricted } = grant;
        if self.len >= MAX_ROUTES {
            // Clearing the cache is safe, because each route is resolved again on its next message.
            *self = Self::new(self.sender);
        }
        if self.by_target.len() <= target.index() {
            self.by_target.resize_with(target.index() + 1, Vec::new);
        }
        let Some(routes) = self.by_target.get_mut(target.index()) else { return };
        let before = routes.len();
        routes.retain(|resolved| resolved.manifest != manifest);
        let registered = Arc::clone(route.registered());
        let uncharged = Amount::default();
        routes.push(ResolvedRoute { manifest, route, registered, is_restricted, uncharged });
        self.len += routes.len() - before;
        self.has_restricted |= is_restricted;
    }

    /// Returns whether any route is restricted to certain peers.
    pub(crate) fn has_restricted(&self) -> bool {
        self.has_restricted
    }

    /// Evicts the restricted routes, so that each is resolved again on its next message. All
    /// batches must be empty.
    pub(crate) fn evict_restricted(&mut self) {
        for routes in &mut self.by_target {
            routes.retain(|route| !route.is_restricted);
        }
        self.len = self.by_target.iter().map(Vec::len).sum();
        self.has_restricted = false;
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
        let key = RouteKey { target: tells.target, manifest: tells.manifest };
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

    /// Returns whether `key` has a route that supports [`defer`](Self::defer).
    pub(crate) fn can_defer(&mut self, key: RouteKey) -> bool {
        find(&mut self.by_target, key).is_some_and(|resolved| resolved.route.can_defer())
    }

    /// Returns whether `key` has a route whose registration still accepts messages.
    pub(crate) fn contains(&mut self, key: RouteKey) -> bool {
        let sender = self.sender;
        find(&mut self.by_target, key)
            .is_some_and(|resolved| resolved.registered.is_open_to(sender))
    }

    /// Returns the messages and bytes since the last flush, by target.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (TextId, Amount)> {
        let resolved = |key: &RouteKey| {
            let routes = self.by_target.get(key.target.index())?;
            routes.iter().find(|route| route.manifest == key.manifest)
        };
        self.filled.iter().filter_map(move |key| Some((key.target, resolved(key)?.uncharged)))
    }

    /// Delivers every batch and resets the counts. Returns the number of messages that the
    /// mailboxes accepted, and passes the other messages to `on_leftover`.
    pub(crate) fn flush(
        &mut self,
        mut on_leftover: impl FnMut(RouteKey, &Arc<RegistrationState>, Leftover),
    ) -> u64 {
        let mut accepted = 0;
        self.batched = 0;
        for key in self.filled.drain(..) {
            if let Some(resolved) = find(&mut self.by_target, key) {
                resolved.uncharged = Amount::default();
                accepted += resolved
                    .route
                    .flush(&mut |message| on_leftover(key, &resolved.registered, message));
                if self.len > SHRINK_THRESHOLD {
                    resolved.route.shrink();
                }
            }
        }
        accepted
    }

    /// Returns the registration of a target.
    pub(crate) fn registered(&self, target: usize) -> Option<&Arc<RegistrationState>> {
        Some(&self.by_target.get(target)?.last()?.registered)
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

/// The maximum number of routes per link. The limit is needed because a peer can define many ids
/// for one actor.
const MAX_ROUTES: usize = 1024;
/// The maximum number of routes at which each route keeps its full buffer, which is as large as one
/// read. With more routes, the buffers are shrunk after each flush.
const SHRINK_THRESHOLD: usize = 32;
/// The maximum number of messages in all batches of a link. A single read rarely reaches the limit,
/// which bounds the memory that each batch retains.
const MAX_BATCHED: usize = 1024;

#[cfg(test)]
mod tests {

    use parking_lot::Mutex;

    use super::*;
    use crate::node::mailbox::directory::Directory;

    type Seen = Arc<Mutex<Vec<(&'static str, u8)>>>;

    /// A test route that records each flushed message under the route's name.
    struct RecordingRoute {
        name: &'static str,
        batch: Vec<u8>,
        seen: Seen,
        registered: Arc<RegistrationState>,
    }

    impl Route for RecordingRoute {
        fn push(&mut self, payload: &[u8], _: Envelope) -> Result<(), Rejected> {
            self.batch.extend(payload);
            Ok(())
        }

        fn flush(&mut self, _: &mut dyn FnMut(Leftover)) -> u64 {
            let batch = std::mem::take(&mut self.batch);
            let accepted = batch.len() as u64;
            self.seen.lock().extend(batch.into_iter().map(|byte| (self.name, byte)));
            accepted
        }

        fn defer(&self, _: EncodedFrame, _: Envelope) -> (Box<dyn PendingMessage>, DecodeJob) {
            unreachable!("nothing is deferred here")
        }

        fn registered(&self) -> &Arc<RegistrationState> {
            &self.registered
        }
    }

    fn key(target: u16, manifest: u16) -> RouteKey {
        RouteKey { target: TextId::new(target).unwrap(), manifest: TextId::new(manifest).unwrap() }
    }

    fn insert(routes: &mut Routes, key: RouteKey, name: &'static str, seen: &Seen) {
        let seen = Arc::clone(seen);
        let directory = Directory::default();
        let path = "/user/a".parse().unwrap();
        let (registered, _) = directory.insert(&path, Vec::new(), None, None).unwrap();
        if name == "ended" {
            directory.remove(path.local());
        }
        let route = Box::new(RecordingRoute { name, batch: Vec::new(), seen, registered });
        let grant = AuthorizedRoute { route, is_restricted: name == "limited" };
        routes.insert(key, grant);
    }

    /// Pushes a one-byte message, and returns the name of the outcome.
    fn push(routes: &mut Routes, key: RouteKey, byte: u8) -> &'static str {
        match routes.push(key, &[byte], Envelope::default()) {
            Ok(()) => "pushed",
            Err(PushError::Flush(_)) => "flush",
            Err(PushError::Resolve(_)) => "resolve",
            Err(PushError::Rejected(_)) => "failed",
        }
    }

    #[test]
    fn batches_are_flushed_in_order_of_first_message() {
        let mut routes = Routes::new(MessageOrigin::Peer);
        let seen = Seen::default();
        insert(&mut routes, key(1, 9), "first", &seen);
        insert(&mut routes, key(1000, 9), "second", &seen);
        for (target, byte) in [(1000, 1), (1, 2), (1000, 3)] {
            assert_eq!(push(&mut routes, key(target, 9), byte), "pushed");
        }
        let counts: Vec<_> =
            routes.counts().map(|(id, uncharged)| (id.get(), uncharged.messages)).collect();
        assert_eq!(counts, [(1000, 2), (1, 1)]);
        assert_eq!(routes.flush(|_, _, _| unreachable!()), 3);
        assert_eq!(*seen.lock(), [("second", 1), ("second", 3), ("first", 2)]);
        assert_eq!(routes.flush(|_, _, _| unreachable!()), 0);
        assert_eq!(routes.counts().count(), 0);
    }

    #[test]
    fn other_type_for_same_actor_requires_flush() {
        let mut routes = Routes::new(MessageOrigin::Peer);
        let seen = Seen::default();
        insert(&mut routes, key(1, 8), "one type", &seen);
        insert(&mut routes, key(1, 9), "other type", &seen);
        insert(&mut routes, key(2, 8), "other actor", &seen);
        assert_eq!(push(&mut routes, key(1, 8), 1), "pushed");
        assert_eq!(push(&mut routes, key(1, 8), 2), "pushed");
        assert_eq!(push(&mut routes, key(2, 8), 3), "pushed");
        assert_eq!(push(&mut routes, key(1, 9), 4), "flush");
        routes.flush(|_, _, _| unreachable!());
        assert_eq!(push(&mut routes, key(1, 9), 4), "pushed");
    }

    #[test]
    fn route_is_resolved_again_after_registration_ends() {
        let mut routes = Routes::new(MessageOrigin::Peer);
        let seen = Seen::default();
        assert_eq!(push(&mut routes, key(3, 4), 5), "resolve");
        insert(&mut routes, key(3, 4), "ended", &seen);
        assert_eq!(push(&mut routes, key(3, 4), 5), "resolve");
        insert(&mut routes, key(3, 5), "other type", &seen);
        assert_eq!(push(&mut routes, key(3, 5), 6), "pushed");
        assert_eq!(
            push(&mut routes, key(3, 4), 5),
            "resolve",
            "an ended route needs more than a flush"
        );
        routes.flush(|_, _, _| unreachable!());
        seen.lock().clear();
        insert(&mut routes, key(3, 4), "new", &seen);
        assert_eq!(push(&mut routes, key(3, 4), 5), "pushed");
        assert_eq!(routes.flush(|_, _, _| unreachable!()), 1);
        assert_eq!(*seen.lock(), [("new", 5)]);
    }

    #[test]
    fn only_restricted_routes_are_evicted() {
        let mut routes = Routes::new(MessageOrigin::Peer);
        let seen = Seen::default();
        insert(&mut routes, key(1, 8), "open", &seen);
        assert!(!routes.has_restricted());
        insert(&mut routes, key(1, 9), "limited", &seen);
        assert!(routes.has_restricted());
        routes.evict_restricted();
        assert!(!routes.has_restricted());
        assert_eq!(
            (push(&mut routes, key(1, 8), 1), push(&mut routes, key(1, 9), 1)),
            ("pushed", "resolve")
        );
        assert_eq!(routes.len, 1);
    }
}
