//! The collections of an entity whose handler runs in another language.

use std::any::TypeId;
use std::sync::Arc;

use parking_lot::Mutex;

use super::RowPage;
use super::rows::{declared, set_op};
use crate::format::Usage;
use crate::node::core::Core;
use crate::node::{Actor, Context, EffectError, Encoded};
use crate::service::entity::api::builder::EntitiesBuilder;
use crate::service::entity::api::effects::push_effect;
use crate::service::entity::pdu::rows::sealed::Encode;
use crate::service::entity::pdu::rows::{RowId, Span};
use crate::service::entity::pdu::to_untyped;
use crate::service::entity::storage::collections::{DeclaredCollection, RowView};
use crate::service::entity::storage::persistence::Writes;
use crate::store::EncodedState;

/// The option of an [`EntitiesBuilder`] for collections without Rust types.
pub trait EntitiesBuilderExt: Sized {
    /// Like [`collection`](EntitiesBuilder::collection), for values without a Rust type. Handlers
    /// use the collection through [`EncodedRows`].
    fn collection_encoded<I: RowId>(self, name: &str) -> Self;
}

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilderExt for EntitiesBuilder<T, A> {
    fn collection_encoded<I: RowId>(mut self, name: &str) -> Self {
        self.options.add_collection(DeclaredCollection {
            name: name.into(),
            id_type: I::TYPE,
            value_type: TypeId::of::<Encoded>(),
            transcode: |_, _, _| None,
            #[cfg(feature = "admin")]
            json_name: "json:".to_owned(),
        });
        self
    }
}

/// Like [`Rows`](crate::entity::Rows), for the
/// [encoded collections](EntitiesBuilderExt::collection_encoded) of one turn. Created
/// by [`ContextExt::rows_encoded`](crate::service::entity::encoded::ContextExt::rows_encoded).
///
/// The value does not borrow the context, so code outside the entity's task can use it. It collects
/// the changes until [`stage`](Self::stage) is called.
pub struct EncodedRows {
    core: Arc<Core>,
    view: Arc<RowView>,
    turn: u64,
    changes: Mutex<Writes>,
}

impl EncodedRows {
    pub(in crate::service::entity::api) fn new(cx: &mut Context) -> Option<Self> {
        let view = cx.row_view("").ok()?;
        let core = Arc::clone(cx.core());
        Some(Self { core, turn: view.current_turn(), view, changes: Mutex::default() })
    }

    /// Adds or replaces a row, or removes it if `value` is `None`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Rows::put`](crate::entity::Rows::put), but does not check that the
    /// value can be decoded.
    pub fn set<I: RowId>(
        &self,
        collection: &str,
        id: I::Arg<'_>,
        value: Option<Encoded>,
    ) -> Result<(), EffectError> {
        let collection = declared::<I, Encoded>(&self.view, collection)?;
        let value = value.map(|Encoded { wire_name, payload }| (wire_name, payload));
        push_effect(&mut self.changes.lock(), set_op(&self.view, collection, id.encode(), value)?)
    }

    /// Removes all rows of a collection.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Rows::clear`](crate::entity::Rows::clear).
    pub async fn clear<I: RowId>(&self, collection: &str) -> Result<(), EffectError> {
        let collection = declared::<I, Encoded>(&self.view, collection)?;
        let removal = self.view.removal_of_all(self.turn, collection, self.changes.lock().ops());
        let Some(op) = removal.await? else { return Ok(()) };
        push_effect(&mut self.changes.lock(), op)
    }

    /// Returns a page of rows.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Rows::list`](crate::entity::Rows::list).
    pub async fn list<I: RowId>(
        &self,
        collection: &str,
        span: Span<I>,
    ) -> Result<RowPage<I, Encoded>, EffectError> {
        let declared = declared::<I, Encoded>(&self.view, collection)?;
        let read =
            self.view.read(self.turn, declared, span.into_range(), self.changes.lock().ops());
        let page = read.await?;
        let decode = |_: &[u8], (format, bytes): EncodedState| {
            to_untyped(Usage::State, &self.core, &format, &bytes)
        };
        RowPage::decode(page.rows, page.has_more, decode)
            .ok_or_else(|| EffectError::RowIdType { name: collection.to_owned() })
    }

    /// Adds the changes to the effects of the turn. If the entity has no stored state yet, the
    /// turn must also supply the index values of its state.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the effects of the turn exceed a limit. Some of the changes may
    /// be staged, so the turn should fail.
    pub fn stage(&self, cx: &mut Context) -> Result<(), EffectError> {
        let changes = std::mem::take(&mut *self.changes.lock());
        changes.into_ops().into_iter().try_for_each(|op| cx.stage(op))
    }
}

debug_by!(EncodedRows, |rows| turn: rows.turn);
