//! Actor directory: maps each local path and message type to a mailbox.
//!
//! The directory is the default sink for inbound tells. Peers can reach only the actors that are
//! registered here.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dashmap::mapref::entry::Entry as Slot;
use parking_lot::RwLock;
use tokio::task;
use tokio_util::sync::CancellationToken;

use crate::address::Uid;
use crate::codec::CodecEntry;
use crate::deterministic::{DashMap, dash_map};
use crate::event::Reason;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::backlog::Backlog;
use crate::node::mailbox::rejected::{Rejected, RejectedTell};
use crate::node::mailbox::route::{Acceptor, Route};
use crate::node::mailbox::services::Services;
use crate::node::observers::Observers;
use crate::node::peer::Peer;
use crate::path::{ActorPath, PathError};

/// The registry of a node's local actors, indexed by path.
///
/// The directory is the node's default [`RemoteMessageSink`](crate::node::RemoteMessageSink).
/// A link remembers the mailboxes that the directory has found, and delivers to them in batches,
/// unless [another sink](crate::node::NodeBuilder::wrap_sink) wraps the directory.
#[derive(Debug)]
pub struct Directory {
    entries: DashMap<Arc<str>, DirectoryEntry>,
    /// Whether messages from peers are refused because the node is shutting down.
    is_closed_to_peers: AtomicBool,
    /// Wakes the tasks that wait for `is_closed_to_peers`.
    closing: CancellationToken,
    /// Whether the directory has stopped accepting registrations.
    has_ended: AtomicBool,
    /// The sequence number of the most recent registration.
    last_number: AtomicU64,
    /// The default access rules for paths that are about to be registered; see `with_default_rule`.
    default_rules: RwLock<BTreeMap<Box<str>, Peers>>,
    services: Arc<Services>,
    /// A placeholder registration for service messages whose target path is not registered, or is
    /// closed to the sender.
    placeholder: Arc<RegistrationState>,
}

/// A guard that tracks the lifetime of a registration, and notifies the services when dropped.
///
/// The guard is dropped once the path has been released and, for a built-in actor, the actor has
/// stopped.
#[derive(Debug)]
pub(crate) struct RegistrationGuard {
    registered: Arc<RegistrationState>,
    has_panicked: AtomicBool,
    services: Arc<Services>,
}

/// The directory entry of a registered path.
#[derive(Debug)]
struct DirectoryEntry {
    acceptors: Vec<Box<dyn Acceptor>>,
    registered: Arc<RegistrationState>,
    _guard: Arc<RegistrationGuard>,
}

/// The state that a registration shares with its routes.
///
/// A route can outlive the registration, so users of a route must check `is_open_to`.
pub(crate) struct RegistrationState {
    local_path: Arc<str>,
    /// The sequence number of this registration, which is unique within the node and never 0. It is
    /// the incarnation of a [`TypedPath`](crate::node::TypedPath).
    pub(crate) number: u64,
    /// The most distant [`MessageOrigin`] whose messages are accepted.
    open_to: AtomicU8,
    /// Whether peers may send messages until the registration ends, even during node shutdown.
    stays_open: AtomicBool,
    /// The queue for messages that a full mailbox has refused. `None` with `WhenFull::Refuse`.
    backlog: Option<Backlog>,
    /// The peers that may send to this registration. `None` allows all peers.
    allowed_peers: Option<Peers>,
    /// The id of the task that runs the actor, if the actor is built in.
    task: OnceLock<task::Id>,
}

/// The origin of a message, ordered from the nearest to the most distant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MessageOrigin {
    Nobody,
    ThisNode,
    Peer,
}

/// The error returned when a path cannot be registered. The directory is left unchanged.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegisterError {
    /// The path is malformed.
    #[error(transparent)]
    Path(#[from] PathError),
    /// The path belongs to another node.
    #[error("{path} is not on this node")]
    NotLocal {
        /// The rejected path.
        path: ActorPath,
    },
    /// The path is already registered. Unregister the path first.
    #[error("{path} is already registered")]
    Taken {
        /// The rejected path.
        path: ActorPath,
    },
    /// The actor, which belongs to another actor framework, has already stopped.
    #[error("the actor has already stopped")]
    Ended,
    /// The registration accepts no message types.
    #[error(
        "the registration accepts no message types; call `accept` for each type that the actor \
         handles"
    )]
    AcceptsNothing,
    /// An actor of another framework was configured to accept the same message type twice, or an
    /// actor accepts two types with the same manifest, such as the typed paths of two protocols.
    #[error("`{manifest}` is accepted twice; each accepted message needs a manifest of its own")]
    AcceptedTwice {
        /// The manifest of the duplicate message type.
        manifest: &'static str,
    },
    /// The node delivers all tells to a custom sink (`NodeBuilder::sink`), so actors cannot be
    /// registered.
    #[error("cannot register an actor: the node delivers all tells to a custom sink")]
    Sink,
    /// The parent already has the maximum number of children.
    #[error("the actor has too many children (limit {limit})")]
    TooManyChildren {
        /// The maximum number of children per actor.
        limit: usize,
    },
    /// The parent has stopped or restarted since it created the builder of the child.
    #[error("the parent has stopped or restarted")]
    ParentStopped,
    /// An entity has tried to start a child.
    #[error("an entity cannot have children; use a task, or another entity")]
    InEntity,
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

debug_in_words!(RegisterError);

impl Default for Directory {
    fn default() -> Self {
        Self {
            entries: dash_map(),
            is_closed_to_peers: AtomicBool::new(false),
            closing: CancellationToken::new(),
            has_ended: AtomicBool::new(false),
            last_number: AtomicU64::new(0),
            default_rules: RwLock::default(),
            services: Arc::default(),
            placeholder: Arc::new(RegistrationState::new("/system", 0, None, None)),
        }
    }
}

impl Directory {
    /// Lets the registration numbers count from a start that depends on the node's random UID, so
    /// that an actor of a restarted node is not mistaken for its predecessor.
    ///
    /// The start has 31 bits, which keeps the numbers short on the wire and far from an overflow.
    pub(crate) fn start_numbers(&self, uid: Uid) {
        self.last_number.store(uid.get() >> 33, Ordering::Relaxed);
    }

    /// Returns a number that no registration or generated name of this node has used.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Registers a path for the message types of `acceptors`.
    ///
    /// Replaces an existing registration only if the registered actor is known to have stopped.
    pub(crate) fn insert(
        &self,
        path: &ActorPath,
        acceptors: Vec<Box<dyn Acceptor>>,
        backlog: Option<Backlog>,
        allowed_peers: Option<Peers>,
    ) -> Result<(Arc<RegistrationState>, Arc<RegistrationGuard>), RegisterError> {
        check_distinct(&acceptors)?;
        let number = self.next_number();
        let allowed_peers =
            allowed_peers.or_else(|| self.default_rules.read().get(path.local()).cloned());
        let registered =
            Arc::new(RegistrationState::new(path.local(), number, backlog, allowed_peers));
        let has_panicked = AtomicBool::new(false);
        let services = Arc::clone(&self.services);
        let guard = Arc::new(RegistrationGuard {
            registered: Arc::clone(&registered),
            has_panicked,
            services,
        });
        let shared = Arc::clone(&registered);
        let _guard = Arc::clone(&guard);
        let entry = DirectoryEntry { acceptors, registered: shared, _guard };
        match self.entries.entry(Arc::clone(&registered.local_path)) {
            Slot::Occupied(mut slot) if slot.get().is_gone() => {
                let previous = slot.insert(entry);
                // Release the map's lock first: dropping `previous` runs callbacks that may use the
                // directory.
                drop(slot);
                previous.registered.restrict_to(MessageOrigin::Nobody);
                Ok((registered, guard))
            }
            Slot::Occupied(_) => Err(RegisterError::Taken { path: path.clone() }),
            Slot::Vacant(slot) => {
                slot.insert(entry);
                Ok((registered, guard))
            }
        }
    }

    /// Runs `register` with `allowed_peers` as the default access rule for the path `local`.
    ///
    /// A registration that specifies its own rule overrides the default.
    pub(crate) fn with_default_rule<T>(
        &self,
        local: &str,
        allowed_peers: Option<&Peers>,
        register: impl FnOnce() -> T,
    ) -> T {
        let Some(allowed_peers) = allowed_peers else { return register() };
        self.default_rules.write().insert(local.into(), allowed_peers.clone());
        let registered = register();
        self.default_rules.write().remove(local);
        registered
    }

    /// Returns the node's services.
    pub(crate) fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Returns the registration at a local path.
    pub(crate) fn registered(&self, local: &str) -> Option<Arc<RegistrationState>> {
        self.entries.view(local, |_, entry| Arc::clone(&entry.registered))
    }

    /// Returns the registration at a local path, unless the actor is known to have stopped.
    pub(crate) fn live_registration(&self, local: &str) -> Option<Arc<RegistrationState>> {
        let if_live =
            |entry: &DirectoryEntry| (!entry.is_gone()).then(|| Arc::clone(&entry.registered));
        self.entries.view(local, |_, entry| if_live(entry))?
    }

    /// Returns the first value that `find` returns for an acceptor of `registered`, or `None` if
    /// the registration has ended. `find` must not use the directory.
    pub(crate) fn find_in_acceptors<R>(
        &self,
        registered: &Arc<RegistrationState>,
        find: impl Fn(&dyn Acceptor) -> Option<R>,
    ) -> Option<R> {
        let entry = self.entries.get(registered.local())?;
        let is_current = Arc::ptr_eq(&entry.registered, registered);
        is_current.then(|| entry.acceptors.iter().find_map(|acceptor| find(&**acceptor)))?
    }

    /// Returns whether the actor at a local path accepts the message type of `codec`.
    pub(crate) fn accepts(
        &self,
        local: &str,
        codec: Option<&'static CodecEntry>,
        observers: &Arc<Observers>,
        local_peer: &Arc<Peer>,
    ) -> bool {
        self.route(local, codec, observers, local_peer).is_ok()
    }

    /// Creates a route for a service message. Returns `None` if no service accepts the message type
    /// of `codec` at arbitrary paths.
    pub(crate) fn service_route(
        &self,
        local: &str,
        codec: &'static CodecEntry,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Option<Box<dyn Route>> {
        let sender =
            if peer.inputs.is_some() { MessageOrigin::Peer } else { MessageOrigin::ThisNode };
        let registered = self.registered(local).filter(|registered| registered.is_open_to(sender));
        let registered = registered.as_ref().unwrap_or(&self.placeholder);
        self.services.route(codec, registered, observers, peer)
    }

    /// Marks the directory as ended, so that the node refuses further registrations.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Returns whether the node is shutting down and has closed the directory to peers.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_closed_to_peers.load(Ordering::Acquire)
    }

    /// Waits until the directory [is closing](Self::is_closing).
    pub(crate) async fn closed_to_peers(&self) {
        self.closing.cancelled().await;
    }

    /// Removes and returns the registration at a local path. The caller must drain the
    /// registration's backlog.
    pub(crate) fn remove(&self, local: &str) -> Option<Arc<RegistrationState>> {
        let (_, entry) = self.entries.remove(local)?;
        entry.registered.restrict_to(MessageOrigin::Nobody);
        Some(Arc::clone(&entry.registered))
    }

    /// Removes `registered`, but leaves a newer registration at the same path in place.
    pub(crate) fn remove_registered(&self, registered: &Arc<RegistrationState>) {
        let removed = self
            .entries
            .remove_if(registered.local(), |_, entry| Arc::ptr_eq(&entry.registered, registered));
        drop(removed);
        registered.restrict_to(MessageOrigin::Nobody);
    }

    /// Returns the registered paths.
    pub(crate) fn paths(&self) -> Vec<Box<str>> {
        self.entries.iter().map(|entry| entry.registered.local().into()).collect()
    }

    /// Returns the number of registered paths.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns `true` if no path is registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether the local path is registered.
    #[must_use]
    pub fn contains(&self, local: &str) -> bool {
        self.entries.contains_key(local)
    }

    /// Refuses further messages from peers.
    ///
    /// Local actors can still reach each other, and peers can still reach the actors that [stay
    /// open](Self::keep_open).
    pub(crate) fn close_to_peers(&self) {
        self.is_closed_to_peers.store(true, Ordering::Release);
        self.closing.cancel();
        for entry in &self.entries {
            if !entry.registered.stays_open() {
                entry.registered.restrict_to(MessageOrigin::ThisNode);
            }
        }
    }

    /// Allows peers to send to an actor until the actor stops, even during node shutdown.
    ///
    /// The shutdown waits for the actor to stop, so the caller is responsible for stopping the
    /// actor.
    pub(crate) fn keep_open(&self, local: &str) {
        if let Some(registered) = self.registered(local) {
            registered.stays_open.store(true, Ordering::Release);
        }
    }

    /// Returns whether messages from `peer` are refused because the node is shutting down.
    pub(crate) fn is_closed_to(&self, peer: &Peer) -> bool {
        peer.inputs.is_some() && self.is_closing()
    }

    /// Returns whether all actors are idle: no message is queued or being handled.
    ///
    /// A message that the task `caller` is handling is ignored. An actor that stays open to peers
    /// does not count as idle, because more messages may arrive.
    pub(crate) fn is_idle(&self, caller: Option<task::Id>) -> bool {
        self.entries.iter().all(|entry| {
            let may_get_more = entry.registered.stays_open() && entry.is_idle(None);
            entry.is_idle(caller) && !may_get_more
        })
    }

    /// Returns whether the calling task runs the built-in actor at a local path.
    pub(crate) fn is_run_by_caller(&self, local: &str) -> bool {
        self.entries.view(local, |_, entry| entry.registered.is_run_by_caller()).unwrap_or(false)
    }

    /// Returns how many times the actor at a local path has fetched messages from its mailbox.
    ///
    /// Returns `None` if the actor has unhandled messages or the path is not registered.
    pub(crate) fn fetch_count_if_idle(&self, local: &str) -> Option<u64> {
        let fetch_count = |entry: &DirectoryEntry| {
            entry.acceptors.iter().map(|acceptor| acceptor.fetch_count()).sum::<u64>()
        };
        self.entries.view(local, |_, entry| entry.is_idle(None).then(|| fetch_count(entry)))?
    }

    /// Returns the path of each actor that has queued messages, and the number of times that the
    /// actor has fetched messages.
    #[cfg(feature = "admin")]
    pub(crate) fn actors_with_queued_messages(&self) -> Vec<(Box<str>, u64)> {
        let fetch_count = |entry: &DirectoryEntry| {
            entry.acceptors.iter().find_map(|acceptor| acceptor.fetch_count_if_pending())
        };
        let entries = self.entries.iter();
        entries
            .filter_map(|entry| Some((entry.registered.local().into(), fetch_count(&entry)?)))
            .collect()
    }

    /// Finds the codec entry of a composite type that the actor at `local` accepts. Codec
    /// registries do not contain composite types.
    pub(crate) fn codec_entry(&self, local: &str, wire_name: &str) -> Option<&'static CodecEntry> {
        let find = |entry: &DirectoryEntry| {
            entry.acceptors.iter().find_map(|acceptor| acceptor.codec_entry(wire_name))
        };
        self.entries.view(local, |_, entry| find(entry))?
    }

    /// Creates a route to an actor for a single message type.
    pub(crate) fn route(
        &self,
        local: &str,
        codec: Option<&'static CodecEntry>,
        observers: &Arc<Observers>,
        peer: &Arc<Peer>,
    ) -> Result<Box<dyn Route>, Reason> {
        let is_closed = self.is_closed_to(peer);
        let route = |entry: &DirectoryEntry| {
            if is_closed && !entry.registered.stays_open() {
                return Err(Reason::NodeStopped);
            }
            let codec = codec.ok_or(Reason::UnknownManifest)?;
            let mut routes = entry
                .acceptors
                .iter()
                .map(|acceptor| acceptor.route(codec, &entry.registered, observers, peer));
            routes.find_map(|route| route).ok_or(Reason::NotAccepted)
        };
        let unknown = if is_closed { Reason::NodeStopped } else { Reason::UnknownPath };
        self.entries.view(local, |_, entry| route(entry)).unwrap_or(Err(unknown))
    }
}

impl DirectoryEntry {
    fn is_gone(&self) -> bool {
        self.acceptors.iter().any(|acceptor| acceptor.is_gone())
    }

    fn is_idle(&self, caller: Option<task::Id>) -> bool {
        !self.registered.backlog().is_some_and(Backlog::is_waiting)
            && self.acceptors.iter().all(|acceptor| acceptor.is_idle(caller))
    }
}

impl RegistrationGuard {
    /// Records that the actor is stopping because of a panic.
    pub(crate) fn record_panic(&self) {
        self.has_panicked.store(true, Ordering::Release);
    }
}

impl Drop for RegistrationGuard {
    fn drop(&mut self) {
        self.services.notify_ended(&self.registered, self.has_panicked.load(Ordering::Acquire));
    }
}

impl RegistrationState {
    pub(crate) fn new(
        local: &str,
        number: u64,
        backlog: Option<Backlog>,
        allowed_peers: Option<Peers>,
    ) -> Self {
        let open_to = AtomicU8::new(MessageOrigin::Peer as u8);
        let stays_open = AtomicBool::new(false);
        Self {
            local_path: local.into(),
            number,
            open_to,
            stays_open,
            backlog,
            allowed_peers,
            task: OnceLock::new(),
        }
    }

    /// Returns whether the calling task runs the built-in actor of this registration.
    pub(crate) fn is_run_by_caller(&self) -> bool {
        self.task.get().is_some_and(|runner| Some(*runner) == task::try_id())
    }

    /// Records the calling task as the task that runs the actor.
    pub(crate) fn record_task(&self) {
        self.task.get_or_init(task::id);
    }

    /// Returns the local path.
    pub(crate) fn local(&self) -> &str {
        &self.local_path
    }

    /// Returns whether the registration still accepts messages from `sender`.
    #[inline]
    pub(crate) fn is_open_to(&self, sender: MessageOrigin) -> bool {
        self.open_to.load(Ordering::Acquire) >= sender as u8
    }

    fn stays_open(&self) -> bool {
        self.stays_open.load(Ordering::Acquire)
    }

    /// Returns the peers that may send to this registration, or `None` if all peers may.
    pub(crate) fn allowed_peers(&self) -> Option<&Peers> {
        self.allowed_peers.as_ref()
    }

    /// Returns the queue for messages that a full mailbox has refused, or `None` with
    /// `WhenFull::Refuse`.
    pub(crate) fn backlog(&self) -> Option<&Backlog> {
        self.backlog.as_ref()
    }

    /// Adds the target and the wire name to a rejected message.
    pub(crate) fn rejected(&self, wire_name: String, rejected: Rejected) -> RejectedTell {
        RejectedTell { target: self.local_path.to_string(), wire_name, rejected }
    }

    /// Permanently closes the registration to origins that are more distant than `sender`.
    fn restrict_to(&self, sender: MessageOrigin) {
        self.open_to.fetch_min(sender as u8, Ordering::Release);
    }
}

/// Fails if two accepted types have the same wire name, because the first would get all messages.
fn check_distinct(acceptors: &[Box<dyn Acceptor>]) -> Result<(), RegisterError> {
    let types = || acceptors.iter().filter_map(|acceptor| acceptor.message_type());
    for (index, accepted) in types().enumerate() {
        if types().take(index).any(|earlier| earlier.collides_with(&accepted)) {
            return Err(RegisterError::AcceptedTwice { manifest: accepted.manifest });
        }
    }
    Ok(())
}

debug_by!(RegistrationState, |registration| registration.local_path);
