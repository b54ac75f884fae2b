//! Collections: sorted maps that belong to one entity, and are committed with its state.

mod encoded;
mod reads;
mod rows;

use std::any::TypeId;
use std::fmt;
use std::marker::PhantomData;

pub use self::encoded::{EncodedRows, EntitiesBuilderExt};
pub use self::rows::Rows;
use super::builder::EntitiesBuilder;
use super::start::KindOptions;
use crate::codec::{DecodeError, RemoteMessage};
use crate::node::Actor;
use crate::service::entity::pdu::rows::RowId;
use crate::service::entity::runtime::factory::transcode;
use crate::service::entity::storage::collections::{DeclaredCollection, MAX_NAME_BYTES};

/// A sorted map from IDs `I` to values `V`, of which each entity of a kind has its own.
///
/// Use a collection for whatever grows without bound, such as a history or a member list. A change
/// to a state rewrites the whole state, but a change to a collection writes only its row. Rows are
/// read on demand, and take no memory between turns. They are committed, rolled back and forgotten
/// together with the state.
///
/// Declare the collection with [`EntitiesBuilder::collection`]. Handlers use it through
/// [`Context::rows`](crate::node::Context::rows), and other code through
/// [`EntityRef::read_rows`](crate::entity::EntityRef::read_rows).
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// use tellwire::entity::{Collection, Span};
/// use tellwire::prelude::*;
///
/// const LINES: Collection<u64, String> = Collection::new("lines");
///
/// # #[tokio::main] async fn main() -> Result<(), BoxError> {
/// # let node = Node::builder("Chat").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// # let (store, timeout) = (tellwire::Store::in_memory(), Duration::from_secs(30));
/// let append = async |count: &mut u64, line: String, cx: &mut Context| {
///     cx.rows(LINES).put(*count, &line)?;
///     *count += 1;
///     Ok::<_, BoxError>(cx.reply(count)?)
/// };
/// node.entities_with("chat", 0_u64, append)
///     .persist_in(&store)
///     .collection(LINES)
///     .readable()
///     .start()?;
///
/// let chat = node.entity("chat", "ada");
/// chat.ask::<String, u64>(&"hello".to_owned(), timeout).await?;
/// let page = chat.read_rows(LINES, Span::all().reverse().limit(50), timeout).await?;
/// assert_eq!(page.entries[0].value.as_deref(), Ok("hello"));
/// # Ok(()) }
/// ```
pub struct Collection<I, V> {
    name: &'static str,
    types: PhantomData<fn() -> (I, V)>,
}

/// Rows from one snapshot of a [`Collection`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RowPage<I, V> {
    /// The rows, in the order of the span.
    pub entries: Vec<Row<I, V>>,
    /// The ID for [`Span::after`](crate::entity::Span::after), or `None` if this is the last page.
    pub next: Option<I>,
}

/// An entry of a [`RowPage`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Row<I, V> {
    /// The ID of the row.
    pub id: I,
    /// The value. A value that cannot be decoded does not fail its page.
    pub value: Result<V, DecodeError>,
}

impl<I: RowId, V: RemoteMessage> Collection<I, V> {
    /// Names a collection. The name has 1 to 128 bytes, and identifies the rows in the store.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }

    /// Returns the name of the collection.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

impl<I, V> Clone for Collection<I, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, V> Copy for Collection<I, V> {}

impl<I, V> fmt::Debug for Collection<I, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Collection").field(&self.name).finish()
    }
}

impl<I: RowId, V> RowPage<I, V> {
    /// Decodes rows. Returns `None` if an ID is of another type.
    fn decode<S>(
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, S)>,
        has_more: bool,
        mut decode: impl FnMut(&[u8], S) -> Result<V, DecodeError>,
    ) -> Option<Self> {
        let mut entries = Vec::new();
        for (id, stored) in rows {
            let id = id.as_ref();
            entries.push(Row { id: I::decode(id)?, value: decode(id, stored) });
        }
        let next = entries.last().filter(|_| has_more).map(|row| row.id.clone());
        Some(Self { entries, next })
    }
}

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
    /// Gives each entity of the kind a [`Collection`].
    ///
    /// A kind has up to 16 collections, and needs a state in a [store](Self::persist_in). Removing
    /// the declaration keeps the rows, until their entity is forgotten.
    ///
    /// The type of the IDs can change only while the collection has no rows. [`start`](Self::start)
    /// checks the stored rows, and blocks meanwhile, usually for one read per collection. It fails
    /// with [`EntitiesError::Collection`](crate::entity::EntitiesError::Collection) if all stored
    /// rows of the collection have another type of ID. The check gives up after 3 s, after 20,000
    /// entities without rows in the collection, or if the database does not answer a read within
    /// 5 s.
    ///
    /// The hosts of a kind with collections delete the rows of forgotten entities every 10 s. Other
    /// hosts do so every hour, so such rows are also deleted after their declaration was removed.
    pub fn collection<I: RowId, V: RemoteMessage>(mut self, collection: Collection<I, V>) -> Self {
        if let Err(error) = crate::format::check_storable::<V>() {
            let refusal = (collection.name.to_owned(), error.to_string());
            self.options.durable.invalid_collection.get_or_insert(refusal);
        }
        self.options.add_collection(DeclaredCollection {
            name: collection.name.into(),
            id_type: I::TYPE,
            value_type: TypeId::of::<V>(),
            transcode: transcode::<V>,
            #[cfg(feature = "admin")]
            json_name: ["json:", V::MANIFEST].concat(),
        });
        self
    }
}

impl KindOptions {
    fn add_collection(&mut self, collection: DeclaredCollection) {
        let declared = &mut self.durable.collections;
        let name = &collection.name;
        let reason =
            if !(1..=MAX_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
                format!("a name has 1 to {MAX_NAME_BYTES} bytes, and no control characters")
            } else if self.factory.codec.is_none() || self.turns.is_task {
                "the kind stores no state; implement `PersistentEntity`".to_owned()
            } else if declared.iter().any(|other| other.name == *name) {
                "the name is declared twice".to_owned()
            } else if declared.len() == MAX_COLLECTIONS {
                format!("a kind has at most {MAX_COLLECTIONS} collections")
            } else {
                return declared.push(collection);
            };
        self.durable.invalid_collection.get_or_insert((name.to_string(), reason));
    }
}

const MAX_COLLECTIONS: usize = 16;
