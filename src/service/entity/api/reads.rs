//! Reading and finding committed states.

use std::time::Duration;

use super::typed::PersistentEntity;
use super::typed_ref::TypedEntityRef;
use crate::codec::{DecodeError, RemoteMessage};
use crate::node::core::Core;
use crate::node::{Encoded, HasState, Node};
use crate::service::entity::error::ReadError;
use crate::service::entity::pdu::query::{Cursor, Query};
use crate::service::entity::pdu::states::Row;
use crate::service::entity::pdu::{Payload, wire_names};
use crate::service::entity::routing::reference::EntityRef;

/// States from one snapshot of the store, as returned by [`Node::find`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Page<S> {
    /// The matching entities, in the order of the query.
    pub entries: Vec<Found<S>>,
    /// The position for [`Query::after`], or `None` if this is the last page.
    pub next: Option<Cursor>,
}

/// An entity in a [`Page`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Found<S> {
    /// The key of the entity.
    pub key: String,
    /// The committed state. A state that cannot be decoded, or that is
    /// [too large](DecodeError::TooLarge) for a message, does not fail its page.
    pub state: Result<S, DecodeError>,
}

/// Converts a stored state for its reader.
pub(super) type Decode<S> = fn(&Payload, &Core) -> Result<S, DecodeError>;

impl Node {
    /// Returns a page of the stored states of a `readable` kind, without activating any entity.
    ///
    /// A page includes every commit that was acknowledged before the call. Each page is a snapshot
    /// of its own, so an entity whose index value changes between two pages may be missed or
    /// repeated. Any node can call this method, including a client without access to the store.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use tellwire::prelude::*;
    /// use tellwire::entity::Query;
    ///
    /// # async fn list<Order: PersistentEntity>(node: Node) -> Result<(), BoxError> {
    /// # let wait = Duration::from_secs(5);
    /// let mut query = Query::index("status").equals("unpaid");
    /// loop {
    ///     let page = node.find::<Order>(query.clone(), wait).await?;
    ///     for order in &page.entries {
    ///         println!("{}", order.key);
    ///     }
    ///     let Some(next) = page.next else { break };
    ///     query = query.after(next);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::IndexBuilding`] instead of a partial result, after waiting up to 2 s
    /// for the index, and [`ReadError::CursorMismatch`] for the cursor of another query. Returns
    /// another `ReadError` if no host answers within `wait`.
    #[doc(alias = "list")]
    pub async fn find<E: PersistentEntity>(
        &self,
        query: Query,
        wait: Duration,
    ) -> Result<Page<E::State>, ReadError> {
        self.find_in(E::KIND, query, wait).await
    }

    /// Like [`find`](Self::find), for a kind that is given by its name.
    ///
    /// # Errors
    ///
    /// Returns the same errors as `find`.
    pub async fn find_in<S: RemoteMessage>(
        &self,
        kind: &str,
        query: Query,
        wait: Duration,
    ) -> Result<Page<S>, ReadError> {
        self.find_with(kind, query, wire_names::<S>(), Payload::decode, wait).await
    }

    async fn find_with<S>(
        &self,
        kind: &str,
        query: Query,
        accepted: Vec<String>,
        decode: Decode<S>,
        wait: Duration,
    ) -> Result<Page<S>, ReadError> {
        // A random key spreads the queries over the hosts.
        let host = self.entity(kind, &self.core().entropy.next_u64().to_string());
        let fingerprint = query.fingerprint(kind);
        let page = host.read_page(accepted, query, wait).await?;
        let next = page.next(fingerprint);
        let decode = |Row { key, state, .. }| Found { key, state: decode(&state, self.core()) };
        Ok(Page { next, entries: page.rows.into_iter().map(decode).collect() })
    }
}

impl EntityRef {
    /// Returns the committed state of an entity of a `readable` kind, or `None` if none is stored.
    ///
    /// The result includes every commit that was acknowledged before the call. Any host reads the
    /// state from the store, so the call neither activates the entity nor waits for its turns.
    /// A state is first stored by the turn that changes its initial value.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError`] if the kind is not readable, no host can read the store within `wait`,
    /// or the state cannot be decoded or is [too large](DecodeError::TooLarge) for a message.
    pub async fn read<S: RemoteMessage>(&self, wait: Duration) -> Result<Option<S>, ReadError> {
        let stored = self.read_state(wire_names::<S>(), wait).await?;
        Ok(stored.state.map(|state| state.decode(self.core())).transpose()?)
    }
}

impl<E> TypedEntityRef<E> {
    /// Returns the committed state, like [`EntityRef::read`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::read`].
    pub async fn read<S: RemoteMessage>(&self, wait: Duration) -> Result<Option<S>, ReadError>
    where
        E: HasState<S>,
    {
        self.untyped().read(wait).await
    }
}

/// Like [`find`](Node::find), but returns the states as
/// [`read_encoded`](super::encoded::EntityRefExt::read_encoded) does.
///
/// # Errors
///
/// Returns the same errors as `find`.
pub async fn find_encoded(
    node: &Node,
    kind: &str,
    query: Query,
    accepted: Vec<String>,
    wait: Duration,
) -> Result<Page<Encoded>, ReadError> {
    node.find_with(kind, query, accepted, Payload::to_encoded, wait).await
}
