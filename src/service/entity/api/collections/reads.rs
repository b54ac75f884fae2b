//! Reading committed rows from outside their entity.

use std::time::Duration;

use super::{Collection, RowPage};
use crate::codec::RemoteMessage;
use crate::service::entity::api::reads::Decode;
use crate::service::entity::api::typed_ref::TypedEntityRef;
use crate::service::entity::error::ReadError;
use crate::service::entity::pdu::rows::{RowId, Span};
use crate::service::entity::pdu::{Payload, wire_names};
use crate::service::entity::routing::reference::EntityRef;

impl EntityRef {
    /// Returns a page of the committed rows of an entity of a `readable` kind.
    ///
    /// Like [`read`](Self::read), the page includes every commit that was acknowledged before the
    /// call, and the call neither activates the entity nor waits for its turns. Each page is a
    /// snapshot of its own. To follow a collection, keep a counter in the state,
    /// [`observe`](Self::observe) the state, and read the new rows when the counter changes.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError`] if the kind is not readable or has no such collection, or if no host
    /// can read the store within `wait`.
    pub async fn read_rows<I: RowId, V: RemoteMessage>(
        &self,
        collection: Collection<I, V>,
        span: Span<I>,
        wait: Duration,
    ) -> Result<RowPage<I, V>, ReadError> {
        self.read_rows_with(collection.name, span, wire_names::<V>(), Payload::decode, wait).await
    }

    pub(in crate::service::entity::api) async fn read_rows_with<I: RowId, V>(
        &self,
        collection: &str,
        span: Span<I>,
        accepted: Vec<String>,
        decode: Decode<V>,
        wait: Duration,
    ) -> Result<RowPage<I, V>, ReadError> {
        let page = self.read_row_page(collection, span.into_range(), accepted, wait).await?;
        let rows = page.rows.into_iter().map(|row| (row.value, row.state));
        RowPage::decode(rows, page.has_more, |_, stored| decode(&stored, self.core()))
            .ok_or_else(|| ReadError::RowIdType(collection.to_owned()))
    }
}

impl<E> TypedEntityRef<E> {
    /// Returns a page of committed rows, like [`EntityRef::read_rows`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::read_rows`].
    pub async fn read_rows<I: RowId, V: RemoteMessage>(
        &self,
        collection: Collection<I, V>,
        span: Span<I>,
        wait: Duration,
    ) -> Result<RowPage<I, V>, ReadError> {
        self.untyped().read_rows(collection, span, wait).await
    }
}
