//! Shared state: an eventually consistent key-value map, replicated to every member of a cluster.
//!
//! ```text
//! set("tea", …) ─▶ local table ── Push ─▶ up to max(32, √n) of the n other members, immediately
//!                       ▲
//!                       └─ every second: Checksum ─▶ one member, to exchange differing entries
//! ```
//!
//! The last write wins. Writes are ordered by versions, which either come from a clock that never
//! falls behind the versions that the node has seen, or are supplied by the caller. All members
//! resolve concurrent writes in the same way.
//!
//! # Clock skew
//!
//! After a write from a clock that is ahead, the key keeps a future version until real time catches
//! up. Until then, of two concurrent writes, the write from the node that has written more often
//! wins, rather than the later write. A new member's write can lose to such an older value if the
//! member has not awaited [`State::when_ready`]. A node adopts a clock jump only after the jump has
//! persisted for a minute.
//!
//! # Tombstones
//!
//! A removal leaves a tombstone, so that a disconnected member cannot bring the value back. The
//! tombstone lasts for `state.remember_removals` (a day by default). That time counts from when
//! each member has learned of the removal, and is independent of wall clocks.
//!
//! Tombstones count against `state.max_entries` and `state.max_bytes`. When the table is full, the
//! oldest tombstones are evicted; the latest 131,072 evicted tombstones stay effective for another
//! ten minutes. New keys are refused only when no tombstone can be evicted.

mod anti_entropy;
mod buckets;
mod described;
mod expired;
pub(super) mod pdu;
mod recent;
pub(super) mod service;
#[cfg(feature = "testkit")]
pub(crate) mod simulation;
mod table;
mod transmit;

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;

use self::pdu::{Content, Entry, NewValue, StatePdu, SyncStatus};
use self::service::StateService;
use crate::address::UniqueAddress;
use crate::codec::{CodecError, DecodeError, Encoding, RemoteMessage, encode_checked};
use crate::event::OneLine;
use crate::format::{self, Interned, Supplier, Usage};
use crate::node::cluster::client_seeds::ClientSeeds;
use crate::node::core::Core;
use crate::node::diagnostics::check_round_trip;
use crate::node::hooks::ServicePlan;
use crate::node::observers::Subscription;
use crate::node::peer::Peer;
use crate::node::{Node, Observed, Peers};

/// A named key-value map with values of type `V`, replicated to every member of the cluster.
///
/// [`Node::state`] creates a handle, and clones refer to the same state. Reads are local and never
/// wait, so a read may miss a recent write of another member. Writes replicate in the background,
/// and the last write to a key wins. There are no transactions across keys.
///
/// # Examples
///
/// ```standalone_crate
/// # use tellwire::Node;
/// # #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// # struct Price { cents: u32 }
/// # tellwire::remote_messages! {
/// #     table T, codec = tellwire::codec::Bincode; "shop.v1.Price" => Price
/// # }
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
/// let prices = node.state::<Price>("prices");
/// prices.set("tea", &Price { cents: 250 })?;
/// assert_eq!(prices.get("tea")?, Some(Price { cents: 250 }));
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// The state is held in memory only, and is lost when all members have stopped. A write is also
/// lost if its node crashes before another member has received the write. Use [`Write::reached`] to
/// wait for acknowledgments.
///
/// During a network partition, both sides continue to accept reads and writes. When the members
/// reconnect, the write with the higher version wins for each key, and the other write is discarded
/// without an error.
pub struct State<V> {
    core: Arc<Core>,
    name: Arc<str>,
    value: PhantomData<fn() -> V>,
}

/// A write that has been applied locally and is replicating to the other members.
#[derive(Clone)]
pub struct Write {
    core: Arc<Core>,
    entry: Arc<Entry>,
}

/// The number of members that must acknowledge a write, including this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Members {
    /// All members. Members that are removed during the wait do not count.
    All,
    /// More than half of the members.
    Majority,
    /// The given number of members, or all members if the cluster is smaller.
    Number(usize),
}

/// The result of successfully waiting for a write to replicate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reached {
    /// The members that acknowledged the write, including this node.
    pub members: Vec<UniqueAddress>,
    /// The duration of the wait.
    pub took: Duration,
}

/// The error returned when too few members acknowledge a write before the timeout.
///
/// The write is not undone, and continues to replicate to the other members.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "write was acknowledged by only {} of {needed} required members{}",
    has.len(),
    if has.is_empty() { ", because this node is a client or has stopped" } else { "" }
)]
#[non_exhaustive]
pub struct NotReached {
    /// The members that acknowledged the write, including this node.
    pub has: Vec<UniqueAddress>,
    /// The members that did not acknowledge the write.
    pub lacks: Vec<UniqueAddress>,
    /// The number of acknowledgments required.
    pub needed: usize,
}

/// The error returned when a write to a shared state fails. The state is unchanged.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// The state name or the key is empty or longer than 1,024 bytes. This is a programming error.
    #[error("invalid {what} name: length is {length} bytes, but must be between 1 and 1024")]
    Name {
        /// The invalid name: `"state"` or `"key"`.
        what: &'static str,
        /// The length of the name in bytes.
        length: usize,
    },
    /// The state name starts with a zero byte, which is reserved for the library. This is a
    /// programming error.
    #[error("state names that start with a zero byte are reserved for the library")]
    Reserved,
    /// The value is larger than `state.max_value`.
    #[error("value is too large: {size} bytes (limit {limit}, set by `state.max_value`)")]
    TooLarge {
        /// The encoded size of the value in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The combined size of all states on this node has reached a limit.
    #[error("shared state is full (limit {limit}, set by `{setting}`)")]
    Full {
        /// The name of the setting that defines the limit.
        setting: &'static str,
        /// The value of the setting.
        limit: usize,
    },
    /// The version of the write is not higher than the key's current version.
    #[error("{}", outdated_message(*version))]
    Outdated {
        /// The current version, or 0 if the key has none.
        version: u64,
    },
    /// The value could not be encoded.
    #[error(transparent)]
    Value(#[from] CodecError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// The error returned when a stored value cannot be decoded, because the value has a different type
/// or a type version unknown to this program.
///
/// The value remains available to other members.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode key `{}` in state `{state}`: {why}", OneLine(.key))]
#[non_exhaustive]
pub struct Unreadable {
    /// The name of the state.
    pub state: String,
    /// The key.
    pub key: String,
    /// The decoding error.
    pub why: DecodeError,
}

debug_in_words!(NotReached, StateError, Unreadable);

/// A stream of the changes made to a state after subscribing, as [`Observed`] items.
pub struct Changes<V> {
    /// The subscription, or `None` if the node has no services.
    stream: Option<Subscription<Arc<Entry>>>,
    state: State<V>,
}

/// A change to a key of a shared state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<V> {
    /// The key that changed.
    pub key: String,
    /// The new value, `Ok(None)` if the key was removed, or an error if this program cannot decode
    /// the value.
    pub value: Result<Option<V>, Unreadable>,
}

impl Node {
    /// Returns a handle to the shared state with the given name. A name refers to the same state on
    /// every member.
    ///
    /// A node outside a cluster keeps its values locally, and merges them when joining a cluster.
    #[must_use]
    pub fn state<V: RemoteMessage>(&self, name: &str) -> State<V> {
        let state = State { core: Arc::clone(self.core()), name: name.into(), value: PhantomData };
        // Start the gossip task, so that this node begins to receive the other members' entries.
        if let Some(states) = state.states() {
            states.ensure_started(self.core());
        }
        state
    }
}

impl<V: RemoteMessage> State<V> {
    /// Sets the value of a key. The write is applied locally, and replicates to all members in the
    /// background.
    ///
    /// # Errors
    /// Returns [`StateError`] if a name is invalid, the value cannot be encoded or is too large,
    /// the table is full, or the node has stopped. The state is then unchanged.
    pub fn set(&self, key: &str, value: &V) -> Result<Write, StateError> {
        self.write(key, self.encode(value)?, None)
    }

    /// Sets the value of a key at a version chosen by the caller. Versions start at 1, and
    /// `version` must be higher than the key's local version.
    ///
    /// Do not mix this method with [`set`](Self::set) or [`remove`](Self::remove) on the same key,
    /// because their versions are timestamps and far higher.
    ///
    /// # Errors
    /// Returns [`StateError::Outdated`] if `version` is not higher than the local version.
    /// Otherwise fails like [`set`](Self::set).
    pub fn set_at(&self, key: &str, value: &V, version: u64) -> Result<Write, StateError> {
        self.write(key, self.encode(value)?, Some(version))
    }

    /// Removes a key. The removal also takes effect on members that have not yet received the
    /// value.
    ///
    /// # Errors
    /// Returns the same errors as [`set`](Self::set).
    pub fn remove(&self, key: &str) -> Result<Write, StateError> {
        self.write(key, Content::TOMBSTONE, None)
    }

    /// Returns the value of a key from this node's replica.
    ///
    /// # Errors
    /// Returns [`Unreadable`] if the stored value has a different type, or a type version unknown
    /// to this program.
    pub fn get(&self, key: &str) -> Result<Option<V>, Unreadable> {
        let entry = self.states().and_then(|states| states.get(&self.name, key));
        entry.map_or(Ok(None), |entry| self.decode(&entry))
    }

    /// Waits until this node has received all entries that the other members had when this node
    /// joined. Immediately after joining, the local replica may still be empty.
    ///
    /// Returns immediately if there is no other member, and keeps waiting while all other members
    /// are unreachable.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn when_ready(&self) {
        if let Some(states) = self.states() {
            states.wait_for_full_sync(&self.core).await;
        }
    }

    /// Returns the version of a key, even if the key was removed. Returns 0 if the key is unknown
    /// to this node.
    #[must_use]
    pub fn version(&self, key: &str) -> u64 {
        let entry = self.states().and_then(|states| states.get(&self.name, key));
        entry.map_or(0, |entry| entry.version)
    }

    /// Returns a snapshot of all keys and their values, in key order.
    pub fn entries(&self) -> impl Iterator<Item = (String, Result<V, Unreadable>)> + use<V> {
        let entries = self.states().map(|states| states.entries(&self.name)).unwrap_or_default();
        let state = self.clone();
        entries.into_iter().filter_map(move |entry| {
            state.decode(&entry).transpose().map(|value| (entry.key.clone(), value))
        })
    }

    /// Subscribes to all future changes of this state, made by any member.
    #[must_use]
    pub fn changes(&self) -> Changes<V> {
        let stream = self.states().map(|states| states.changes.subscribe());
        Changes { stream, state: self.clone() }
    }

    fn write(
        &self,
        key: &str,
        value: impl Into<NewValue>,
        version: Option<u64>,
    ) -> Result<Write, StateError> {
        if self.name.starts_with('\0') {
            return Err(StateError::Reserved);
        }
        let states = self.states().ok_or(StateError::Stopped)?;
        let entry = states.write(&self.core, &self.name, key, value, version)?;
        Ok(Write::new(Arc::clone(&self.core), entry))
    }

    fn encode(&self, value: &V) -> Result<NewValue, CodecError> {
        let (codec, manifest, format, bytes) = match self.older_format() {
            Some(encoding) => {
                let mut bytes = Vec::new();
                encode_checked(encoding, value, &mut bytes)?;
                let format = encoding.descriptor().sent_format().into();
                (encoding.codec(), encoding.manifest(), format, bytes)
            }
            None => {
                let (codec, bytes) = self.core.encode_stored(value)?;
                (codec, V::MANIFEST, format::sent_with_codec::<V>(codec), bytes)
            }
        };
        check_round_trip(value, codec, manifest, &bytes)?;
        let mut wire_name = String::with_capacity(codec.len() + 1 + manifest.len());
        wire_name.extend([codec, ":", manifest]);
        let content = Content::Value { wire_name, bytes };
        let format = format::fit(&format, self.core.settings.inbound.max_message);
        let interned = format.contains('~').then(|| Interned::new(&format, Supplier::Member));
        Ok(NewValue { content, format: interned.flatten().map(|interned| interned.format) })
    }

    /// Returns the first format that no linked peer refuses, if the type has several formats.
    /// During a rolling upgrade, the result is an older format.
    fn older_format(&self) -> Option<&'static Encoding<V>> {
        let mut formats = V::ENCODINGS.iter().copied().flatten();
        formats.clone().nth(1)?;
        let peers = self.core.peers.remote();
        let refuses = |peer: &Arc<Peer>, format| {
            peer.negotiation.lists_any([format].into_iter()) == Some(false)
        };
        formats.find(|format| !peers.iter().any(|peer| refuses(peer, format)))
    }

    fn decode(&self, entry: &Entry) -> Result<Option<V>, Unreadable> {
        match &entry.content {
            Content::Value { wire_name, bytes } => {
                let format = entry.format.unwrap_or(wire_name);
                let decoded = format::decode_for(Usage::Shared, &self.core.registry, format, bytes);
                let decoded = decoded.map(|decoded| Some(decoded.value));
                let state = &entry.state;
                let key = &entry.key;
                decoded.map_err(|error| Unreadable {
                    state: state.clone(),
                    key: key.clone(),
                    why: error,
                })
            }
            Content::Removed { .. } => Ok(None),
        }
    }
}

impl<V> State<V> {
    fn states(&self) -> Option<Arc<StateService>> {
        self.core.slots.get()
    }
}

impl Write {
    pub(super) fn new(core: Arc<Core>, entry: Arc<Entry>) -> Self {
        Self { core, entry }
    }

    /// Waits until the given number of members have acknowledged this write, or a later write of
    /// the same key.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// use tellwire::state::{Members, State};
    ///
    /// # async fn raise(prices: State<u32>) -> Result<(), Box<dyn std::error::Error>> {
    /// let write = prices.set("tea", &270)?;
    /// let reached = write.reached(Members::Majority, Duration::from_secs(2)).await?;
    /// println!("{} members acknowledged after {:?}", reached.members.len(), reached.took);
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future only ends the wait: the write is not undone,
    /// and continues to replicate.
    ///
    /// # Errors
    /// Returns [`NotReached`] if too few members acknowledge the write within `wait`. The error
    /// lists the members with and without the write. Replication continues in the background.
    ///
    /// A client with seeds gets the error at once, because its writes never reach the members.
    pub async fn reached(&self, members: Members, wait: Duration) -> Result<Reached, NotReached> {
        let states: Option<Arc<StateService>> = self.core.slots.get();
        let needs_others = !matches!(members, Members::Number(0 | 1));
        let is_unreplicated = needs_others && self.core.slots.get::<ClientSeeds>().is_some();
        match states.filter(|_| !is_unreplicated) {
            Some(states) => states.wait_for_acks(&self.core, &self.entry, members, wait).await,
            None => Err(NotReached { has: Vec::new(), lacks: Vec::new(), needed: 1 }),
        }
    }

    /// Returns the version that was written.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.entry.version
    }
}

impl Members {
    /// Returns the required number of members in a cluster of `total` members.
    fn required(self, total: usize) -> usize {
        match self {
            Self::All => total,
            Self::Majority => total / 2 + 1,
            Self::Number(number) => number.min(total),
        }
    }
}

impl<V: RemoteMessage> Changes<V> {
    /// Waits for the next change.
    ///
    /// Returns `None` once the node has stopped, even if changes are still buffered. The state can
    /// still be [read](State::entries) at that point.
    ///
    /// A subscriber that falls behind receives the number of missed changes. This number includes
    /// changes to other states.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If the future is dropped before it completes, no change is
    /// consumed.
    pub async fn next(&mut self) -> Option<Observed<Change<V>>> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<Observed<Change<V>>>> {
        // Discard buffered changes after the node has stopped, since the final state can be read
        // directly.
        let stream = self.stream.as_mut().filter(|_| !self.state.core.tasks.cancel.is_cancelled());
        let Some(stream) = stream else { return Poll::Ready(None) };
        loop {
            let change = match ready!(stream.poll_observed(cx)) {
                Some(Observed::Item(entry)) if *entry.state != *self.state.name => continue,
                Some(Observed::Item(entry)) => {
                    let key = entry.key.clone();
                    let value = self.state.decode(&entry);
                    Some(Observed::Item(Change { key, value }))
                }
                Some(Observed::Missed(missed)) => Some(Observed::Missed(missed)),
                None => None,
            };
            return Poll::Ready(change);
        }
    }
}

impl<V: RemoteMessage> Stream for Changes<V> {
    type Item = Observed<Change<V>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_change(cx)
    }
}

impl<V> Clone for State<V> {
    fn clone(&self) -> Self {
        Self { core: Arc::clone(&self.core), name: Arc::clone(&self.name), value: PhantomData }
    }
}

debug_by!(State<V>, |state| state.name);
debug_by!(Changes<V>, |changes| changes.state.name);

impl fmt::Debug for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entry { state, key, version, .. } = &*self.entry;
        f.debug_struct("Write")
            .field("state", state)
            .field("key", key)
            .field("version", version)
            .finish()
    }
}

fn outdated_message(version: u64) -> String {
    match version {
        0 => "versions start at 1".to_owned(),
        _ => format!("outdated write: the key is already at version {version}"),
    }
}

/// The plan from which a node starts the shared state service.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![StatePdu, SyncStatus; described::ENTRY],
    allowed_senders: Peers::Members,
    start: service::start,
};
