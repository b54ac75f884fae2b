//! Shared state: values that every member of a cluster has.
//!
//! ```text
//! set("tea", …) ─▶ own table ─▶ News ─▶ up to 32 members at once, or the root of their number
//!                      ▲
//!                      └─ each second: Sum ─▶ one member; what differs goes both ways
//! ```
//! The last write wins: by a clock that is never behind what the node has seen, or by versions of
//! the caller's own. Two writes at once end alike everywhere. A removal is remembered for a day, so
//! that no member that was away brings the value back.

mod exchange;
mod lately;
mod past;
pub(super) mod pdu;
pub(super) mod service;
#[cfg(feature = "testkit")]
pub(crate) mod spread;
mod table;

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;

use self::pdu::{Content, Entry, StatePdu, Stored};
use self::service::States;
use crate::address::UniqueAddress;
use crate::codec::{Codec, CodecError, DecodeError, Encoding, RemoteMessage, decode_reply, encode};
use crate::event::OneLine;
use crate::node::core::Core;
use crate::node::door::ServicePlan;
use crate::node::observers::Subscription;
use crate::node::peer::Peer;
use crate::node::{Node, Observed, Peers};

/// Values by key that every member of the cluster has, of type `V`.
///
/// ```standalone_crate
/// # use tellwire::Node;
/// # #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)] struct Price { cents: u32 }
/// # tellwire::remote_messages! { table T, codec = tellwire::codec::Bincode; "shop.v1.Price" => Price }
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
/// let prices = node.state::<Price>("prices");
/// prices.set("tea", &Price { cents: 250 })?;
/// assert_eq!(prices.get("tea")?, Some(Price { cents: 250 }));
/// # Ok(()) }
/// ```
pub struct State<V> {
    core: Arc<Core>,
    name: Arc<str>,
    value: PhantomData<fn() -> V>,
}

/// A write that was done here, and is on its way to the others.
#[derive(Clone)]
pub struct Write {
    core: Arc<Core>,
    entry: Arc<Entry>,
}

/// How many members are to have a write, this node among them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Members {
    /// All of them. Those that are removed meanwhile do not count.
    All,
    /// More than half of them.
    Majority,
    /// So many, or all if there are fewer.
    Number(usize),
}

/// Who has a write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reached {
    /// The members that have said so, and this node.
    pub members: Vec<UniqueAddress>,
    /// The time that it took.
    pub took: Duration,
}

/// Too few members have said in time that they have a write. It stands all the same, and goes on to
/// the others.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} of {needed} members have it", has.len())]
#[non_exhaustive]
pub struct NotReached {
    /// The members that have it, and this node.
    pub has: Vec<UniqueAddress>,
    /// The others.
    pub lacks: Vec<UniqueAddress>,
    /// How many were to have it.
    pub needed: usize,
}

/// Why nothing was written.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// The name of a state or a key that is empty, or longer than 1 024 bytes; the caller's fault.
    #[error("the {what} has {length} bytes, and may have 1 to 1024")]
    Name {
        /// Which of them.
        what: &'static str,
        /// Its length in bytes.
        length: usize,
    },
    /// A name that begins with a zero byte, as the library's own do; the caller's fault.
    #[error("names that begin with a zero byte are the library's own")]
    Reserved,
    /// A value that is larger than `state.max_value`.
    #[error("the value has {size} bytes, and may have {limit} (`state.max_value`)")]
    TooLarge {
        /// Its size.
        size: usize,
        /// The bound.
        limit: usize,
    },
    /// All states of this node together have reached a bound.
    #[error("there is no room: `{setting}` is {limit}")]
    Full {
        /// The setting.
        setting: &'static str,
        /// Its value.
        limit: usize,
    },
    /// A version that is not later than the one that is there; 0 if nothing is.
    #[error("{}", outdated(*version))]
    Outdated {
        /// The version that is there.
        version: u64,
    },
    /// A value that cannot be encoded.
    #[error(transparent)]
    Value(#[from] CodecError),
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
}

/// A value of another type, or of a version that this program does not know. It stays for the
/// others.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{}` in the state `{state}` is no such value: {why}", OneLine(.key))]
#[non_exhaustive]
pub struct Unreadable {
    /// The name of the state.
    pub state: String,
    /// The key.
    pub key: String,
    /// What is wrong with it.
    pub why: DecodeError,
}

debug_in_words!(NotReached, StateError, Unreadable);

/// The changes of a state from the subscription on: a stream of [`Observed`] items.
pub struct Changes<V> {
    /// None if the node has no services.
    stream: Option<Subscription<Arc<Entry>>>,
    state: State<V>,
}

/// What has happened to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<V> {
    /// The key.
    pub key: String,
    /// Its value; none if it was removed, an error if this program cannot read it.
    pub value: Result<Option<V>, Unreadable>,
}

impl Node {
    /// Returns a state by its name, the same one on every member. Alone, a node keeps it for
    /// itself, and brings it along into a cluster.
    #[must_use]
    pub fn state<V: RemoteMessage>(&self, name: &str) -> State<V> {
        let state = State { core: Arc::clone(self.core()), name: name.into(), value: PhantomData };
        // From here on it learns what the others have.
        state.states().into_iter().for_each(|states| states.wake(self.core()));
        state
    }
}

impl<V: RemoteMessage> State<V> {
    /// Sets a value. All members learn of it, most of them at once.
    ///
    /// # Errors
    /// [`StateError`]: nothing was written.
    pub fn set(&self, key: &str, value: &V) -> Result<Write, StateError> {
        self.write(key, self.encode(value)?, None)
    }

    /// The same at a version of your own, from 1 on, if that is later than the one that is there.
    /// For a key that is only written so: the versions of [`set`](Self::set) and
    /// [`remove`](Self::remove) are far higher.
    ///
    /// # Errors
    /// As for [`set`](Self::set), and [`StateError::Outdated`].
    pub fn set_at(&self, key: &str, value: &V, version: u64) -> Result<Write, StateError> {
        self.write(key, self.encode(value)?, Some(version))
    }

    /// Removes a value, also where it has not arrived yet.
    ///
    /// # Errors
    /// As for [`set`](Self::set).
    pub fn remove(&self, key: &str) -> Result<Write, StateError> {
        self.write(key, Content::NOTHING, None)
    }

    /// Returns the value that this node has.
    ///
    /// # Errors
    /// [`Unreadable`]: there is one of another type, or of a version that this program does not know.
    pub fn get(&self, key: &str) -> Result<Option<V>, Unreadable> {
        let entry = self.states().and_then(|states| states.get(&self.name, key));
        entry.map_or(Ok(None), |entry| self.decode(&entry))
    }

    /// Waits until this node has all that the others had when it joined them. Right after that, a
    /// state may still be empty here. Returns at once if there is no other member, and waits while
    /// all other members are unreachable. Cancel safe.
    pub async fn when_ready(&self) {
        if let Some(states) = self.states() {
            states.when_complete(&self.core).await;
        }
    }

    /// Returns the version of a key, removed ones included; 0 if this node knows of none.
    #[must_use]
    pub fn version(&self, key: &str) -> u64 {
        let entry = self.states().and_then(|states| states.get(&self.name, key));
        entry.map_or(0, |entry| entry.version)
    }

    /// Returns all keys with their values, as they are at this moment, in the order of the keys.
    pub fn entries(&self) -> impl Iterator<Item = (String, Result<V, Unreadable>)> + use<V> {
        let entries = self.states().map(|states| states.of_state(&self.name)).unwrap_or_default();
        let state = self.clone();
        entries.into_iter().filter_map(move |entry| {
            state.decode(&entry).transpose().map(|value| (entry.key.clone(), value))
        })
    }

    /// Subscribes to the changes from now on, whoever makes them.
    #[must_use]
    pub fn changes(&self) -> Changes<V> {
        let stream = self.states().map(|states| states.changes.subscribe());
        Changes { stream, state: self.clone() }
    }

    fn write(
        &self,
        key: &str,
        content: Content,
        version: Option<u64>,
    ) -> Result<Write, StateError> {
        if self.name.starts_with('\0') {
            return Err(StateError::Reserved);
        }
        let states = self.states().ok_or(StateError::Stopped)?;
        let entry = states.write(&self.core, (&self.name, key), content, version)?;
        Ok(Write::new(Arc::clone(&self.core), entry))
    }

    fn encode(&self, value: &V) -> Result<Content, CodecError> {
        let mut bytes = Vec::new();
        let (codec, manifest) = match self.older_format() {
            Some(format) => {
                format.encode(value, &mut bytes)?;
                (format.codec(), format.manifest())
            }
            None => {
                encode(value, &mut bytes)?;
                (V::Codec::NAME, V::MANIFEST)
            }
        };
        Ok(Content::Value { by: format!("{codec}:{manifest}"), bytes })
    }

    /// Returns the first format that every peer with a link takes, if the type has more than one:
    /// an older one while some members are not upgraded yet.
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
            Content::Value { by, bytes } => {
                let decoded = decode_reply(self.core.registry.find(by), by, bytes).map(Some);
                let (state, key) = (&entry.state, &entry.key);
                decoded.map_err(|why| Unreadable { state: state.clone(), key: key.clone(), why })
            }
            Content::Removed { .. } => Ok(None),
        }
    }
}

impl<V> State<V> {
    fn states(&self) -> Option<Arc<States>> {
        self.core.slots.get()
    }
}

impl Write {
    pub(super) fn new(core: Arc<Core>, entry: Arc<Entry>) -> Self {
        Self { core, entry }
    }

    /// Waits until members have said that they have it, or a later write of this key.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// use tellwire::service::state::Members;
    ///
    /// # async fn raise(prices: tellwire::service::state::State<u32>) -> Result<(), Box<dyn std::error::Error>> {
    /// let reached = prices.set("tea", &270)?.reached(Members::Majority, Duration::from_secs(2)).await?;
    /// println!("{} members have it after {:?}", reached.members.len(), reached.took);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`NotReached`] names those that have it and those that have not. The write goes on to them.
    pub async fn reached(&self, members: Members, wait: Duration) -> Result<Reached, NotReached> {
        let states: Option<Arc<States>> = self.core.slots.get();
        match states {
            Some(states) => states.reached(&self.core, &self.entry, (members, wait)).await,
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
    /// Returns how many of `all` members that is.
    fn of(self, all: usize) -> usize {
        match self {
            Self::All => all,
            Self::Majority => all / 2 + 1,
            Self::Number(number) => number.min(all),
        }
    }
}

impl<V: RemoteMessage> Changes<V> {
    /// Waits for the next change; `None` when the node has stopped, whatever has changed before:
    /// the state can still be [read](State::entries). A subscriber that is too slow is told how
    /// many it has missed, those of other states among them. Cancel safe.
    pub async fn next(&mut self) -> Option<Observed<Change<V>>> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<Observed<Change<V>>>> {
        // What waits is of no use any more: all of it can be read.
        let stream = self.stream.as_mut().filter(|_| !self.state.core.tasks.cancel.is_cancelled());
        let Some(stream) = stream else { return Poll::Ready(None) };
        loop {
            let change = match ready!(stream.poll_observed(cx)) {
                Some(Observed::Item(entry)) if *entry.state != *self.state.name => continue,
                Some(Observed::Item(entry)) => {
                    let (key, value) = (entry.key.clone(), self.state.decode(&entry));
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

debug_by!(State<V>, |it| it.name);
debug_by!(Changes<V>, |it| it.state.name);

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

fn outdated(version: u64) -> String {
    match version {
        0 => "versions begin with 1".to_owned(),
        _ => format!("version {version} is there already"),
    }
}

/// The service, as nodes start it.
pub(super) const SERVICE: ServicePlan = ServicePlan {
    path: Some(service::SERVICE_PATH),
    codecs: codecs![StatePdu, Stored],
    from: Peers::Members,
    start: service::start,
};
