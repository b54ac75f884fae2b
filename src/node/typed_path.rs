//! Typed paths: the values with which actors refer to each other in messages.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::address::deserialize_text;
use crate::codec::{Bincode, CodecEntry, Origin, RemoteMessage};
use crate::path::{ActorPath, PathError};

/// The full path of an actor that serves the [protocol](crate::protocol) `P`, and the incarnation
/// of that actor.
///
/// A typed path is a plain value, which can be a message, a reply or a field in any codec. An actor
/// gets its own typed path from `P::me(cx)`, and the code that has started an actor gets it from
/// [`TypedActor::typed_path`](crate::node::TypedActor::typed_path).
/// [`Context::reach`](crate::node::Context::reach) and [`Node::reach`](crate::Node::reach) turn a
/// typed path into a [`TypedRef`](crate::node::TypedRef).
///
/// # Incarnations
///
/// Each actor that is started at a path is a new *incarnation*, also after its node has restarted.
/// An actor that restarts after a panic remains the same incarnation. The incarnation decides
/// equality and watches, so a registry can tell an actor from its successor. Messages are sent by
/// path, and reach whichever actor is registered there.
///
/// # Encoding
///
/// Every codec writes a typed path as a string: the full path, `#`, and the incarnation in decimal.
/// A string without an address or an incarnation is not decoded.
///
/// The protocol is checked at compile time, and is not sent. Typed paths of all protocols therefore
/// have the same manifest, and an actor can accept only one of them as a bare message. Wrap the
/// others in message types.
///
/// # Examples
///
/// ```standalone_crate
/// use std::time::Duration;
///
/// use tellwire::prelude::*;
///
/// protocol! {
///     Doubler, trait DoublerActor {
///         double: u64 => u64,
///     }
/// }
///
/// protocol! {
///     Client, trait ClientActor {
///         call: TypedPath<Doubler> => u64,
///     }
/// }
///
/// struct Worker;
///
/// impl DoublerActor for Worker {
///     async fn double(&mut self, number: u64, _: &mut Context) -> Result<u64, BoxError> {
///         Ok(2 * number)
///     }
/// }
///
/// impl ClientActor for Worker {
///     async fn call(
///         &mut self,
///         doubler: TypedPath<Doubler>,
///         cx: &mut Context,
///     ) -> Result<u64, BoxError> {
///         Ok(cx.reach(&doubler)?.ask(&21, Duration::from_secs(30)).await?)
///     }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), BoxError> {
/// # let node = Node::builder("Shop").listen("127.0.0.1:0").start().await?;
/// let doubler = node.serve(Doubler, "/user/doubler", || Worker).spawn()?;
/// let client = node.serve(Client, "/user/client", || Worker).spawn()?;
/// assert_eq!(client.ask(&doubler.typed_path(), Duration::from_secs(30)).await?, 42);
/// # Ok(()) }
/// ```
pub struct TypedPath<P> {
    id: ActorId,
    protocol: PhantomData<fn(P)>,
}

/// A typed path without its protocol, so that all protocols share the parser.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct ActorId {
    /// Always has an address.
    path: ActorPath,
    incarnation: u64,
}

#[derive(Debug, thiserror::Error)]
enum ParseError {
    #[error(transparent)]
    Path(#[from] PathError),
    #[error("a typed path must begin with the address of its node")]
    NoAddress,
    #[error("a typed path must end with `#` and a number")]
    NoIncarnation,
}

/// The registry entry for the typed paths of all protocols.
pub(crate) static TYPED_PATHS: &[CodecEntry] = &[CodecEntry::new::<TypedPath<()>>(ORIGIN)];

impl<P> TypedPath<P> {
    /// Creates a typed path. `path` must have an address.
    pub(crate) fn new(path: ActorPath, incarnation: u64) -> Self {
        debug_assert!(!path.is_local(), "a typed path has an address");
        Self { id: ActorId { path, incarnation }, protocol: PhantomData }
    }

    /// Returns the actor's full path, including the address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        &self.id.path
    }

    /// Returns the number that distinguishes the actor from other actors at the same path.
    ///
    /// Each node counts from a random start, so a later incarnation may have a lower number.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.id.incarnation
    }
}

impl<P: 'static> RemoteMessage for TypedPath<P> {
    const MANIFEST: &'static str = "tellwire.v1.TypedPath";
    type Codec = Bincode;
    const GENERIC_ENTRY: Option<&'static CodecEntry> = Some(&CodecEntry::new::<Self>(ORIGIN));
}

impl<P> Serialize for TypedPath<P> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.id.path.serialize_numbered(Some(self.id.incarnation), serializer)
    }
}

impl<'de, P> Deserialize<'de> for TypedPath<P> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self { id: deserialize_text(deserializer)?, protocol: PhantomData })
    }
}

impl FromStr for ActorId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (path, number) = text.rsplit_once('#').ok_or(ParseError::NoIncarnation)?;
        let incarnation = number.parse().ok().ok_or(ParseError::NoIncarnation)?;
        let path: ActorPath = path.parse()?;
        if path.is_local() {
            return Err(ParseError::NoAddress);
        }
        Ok(Self { path, incarnation })
    }
}

/// Formats the full path and the incarnation, such as `tcp://Shop@10.0.0.1:2551/user/cart#4711`.
impl<P> fmt::Display for TypedPath<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.id.path, self.id.incarnation)
    }
}

impl<P> fmt::Debug for TypedPath<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TypedPath({self})")
    }
}

impl<P> Clone for TypedPath<P> {
    fn clone(&self) -> Self {
        Self { id: self.id.clone(), protocol: PhantomData }
    }
}

impl<P> PartialEq for TypedPath<P> {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl<P> Eq for TypedPath<P> {}

impl<P> PartialOrd for TypedPath<P> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<P> Ord for TypedPath<P> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.id.cmp(&other.id)
    }
}

impl<P> Hash for TypedPath<P> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

const ORIGIN: Origin = Origin::new(file!(), line!(), module_path!());
