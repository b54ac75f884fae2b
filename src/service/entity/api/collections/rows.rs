//! The access of a handler to a collection.

use std::any::TypeId;
use std::sync::Arc;

use super::{Collection, RowPage};
use crate::codec::RemoteMessage;
use crate::format::{self, Decoded, KeptFields, SeriesDecoder, Usage};
use crate::node::actor::effect_error::{check_size, encode_payload};
use crate::node::core::Core;
use crate::node::diagnostics::check_round_trip;
use crate::node::{Context, EffectError};
use crate::service::entity::pdu::rows::sealed::Encode;
use crate::service::entity::pdu::rows::{MAX_ID_BYTES, RowId, RowRange, Span};
use crate::service::entity::storage::collections::{DeclaredCollection, RowView};
use crate::store::collections::RowChange;
use crate::store::{EncodedState, WriteOp};

/// A [`Collection`] of the entity that handles the current message. Created by [`Context::rows`].
///
/// Changes are staged, and committed together with the state. Reads include the changes of this and
/// all earlier turns, without waiting for their commits.
///
/// # Failure behavior
///
/// If the store fails during a read, or if another owner has changed the rows, the turn ends like a
/// failed commit, whatever the handler does with the error: nothing is stored, an ask fails, and a
/// stored message is delivered again without using an attempt. The same holds for a read that is
/// dropped after waiting for a second, or for half of `turn_timeout`. The entity then restarts from
/// the stored state.
///
/// If an entity has rows with another type of ID than the collection declares, its reads fail with
/// `RowIdType`. Deploy the former type again, or [`clear`](Self::clear) the rows. If an entity has
/// both types, only the command line lists its rows, with the type that the host declares, and
/// [`remove`](Self::remove) deletes them.
pub struct Rows<'a, I, V> {
    cx: &'a mut Context,
    collection: Collection<I, V>,
}

impl Context {
    /// Returns one of this entity's collections, which the kind must have
    /// [declared](crate::entity::EntitiesBuilder::collection).
    pub fn rows<I: RowId, V: RemoteMessage>(
        &mut self,
        collection: Collection<I, V>,
    ) -> Rows<'_, I, V> {
        Rows { cx: self, collection }
    }

    /// Returns the view of this entity's rows. `name` is for the error.
    pub(super) fn row_view(&mut self, name: &str) -> Result<Arc<RowView>, EffectError> {
        self.entity_store()?;
        let view = self.extension().and_then(|extension| extension.rows.clone());
        view.ok_or_else(|| EffectError::UnknownCollection { name: name.to_owned() })
    }
}

impl<I: RowId, V: RemoteMessage> Rows<'_, I, V> {
    /// Adds or replaces a row. The first row of an entity also stores its state, even the initial
    /// state.
    ///
    /// If the turn has read the row, the fields that only another build knows are kept as they are
    /// for a state. After a turn has read 16 MiB of such fields, it can put only the rows that it
    /// has read until then. A call after [`forget`](Context::forget) fails the turn; to start over
    /// with new rows, use [`clear`](Self::clear).
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the kind has not declared the collection, if the value cannot be
    /// encoded and decoded again, or if the ID, the value or the turn exceeds a limit. Nothing is
    /// staged.
    pub fn put(&mut self, id: I::Arg<'_>, value: &V) -> Result<(), EffectError> {
        let view = self.cx.row_view(self.collection.name)?;
        let collection = declared::<I, V>(&view, self.collection.name)?;
        let id = id.encode();
        let value = encode(self.cx.core(), value, view.unknown_fields(&collection.name, &id)?)?;
        self.cx.stage(set_op(&view, collection, id, Some(value))?)
    }

    /// Removes a row. Has no effect if there is no such row.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the kind has not declared the collection, or if the ID or the
    /// turn exceeds a limit. Nothing is staged.
    pub fn remove(&mut self, id: I::Arg<'_>) -> Result<(), EffectError> {
        let view = self.cx.row_view(self.collection.name)?;
        let collection = declared::<I, V>(&view, self.collection.name)?;
        self.cx.stage(set_op(&view, collection, id.encode(), None)?)?;
        view.forget_fields(&collection.name, &id.encode());
        Ok(())
    }

    /// Removes all rows of this collection, and keeps the state and the other collections.
    ///
    /// The call reads the rows, and stages their removal as one effect. Later reads of the turn
    /// find only the rows that are put after the call.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError::TooManyRows`] if the collection has more than 10,000 rows, and
    /// otherwise the errors of [`list`](Self::list) and [`remove`](Self::remove). Nothing is
    /// staged.
    pub async fn clear(&mut self) -> Result<(), EffectError> {
        let view = self.cx.row_view(self.collection.name)?;
        let collection = declared::<I, V>(&view, self.collection.name)?;
        let removal = view.removal_of_all(view.current_turn(), collection, self.cx.staged_ops());
        if let Some(op) = Box::pin(removal).await? {
            self.cx.stage(op)?;
        }
        view.forget_all_fields(&collection.name);
        Ok(())
    }

    /// Returns the value of a row, or `None` if there is no such row.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError::RowDecode`] if the value cannot be decoded, and otherwise the errors
    /// of [`list`](Self::list).
    pub async fn get(&mut self, id: I::Arg<'_>) -> Result<Option<V>, EffectError> {
        let row = self.read(RowRange::single(id.encode())).await?.entries.pop();
        row.map(|row| row.value).transpose().map_err(EffectError::RowDecode)
    }

    /// Returns a page of rows.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError::RowRead`] if the store fails, which [ends the
    /// turn](Self#failure-behavior). Returns [`EffectError::RowIdType`] if a deploy has changed the
    /// type of the IDs, and the entity has rows of the former type. Returns another `EffectError`
    /// if the kind has not declared the collection.
    pub async fn list(&mut self, span: Span<I>) -> Result<RowPage<I, V>, EffectError> {
        self.read(span.into_range()).await
    }

    async fn read(&mut self, range: RowRange) -> Result<RowPage<I, V>, EffectError> {
        let name = self.collection.name;
        let view = self.cx.row_view(name)?;
        let collection = declared::<I, V>(&view, name)?;
        let own = self.cx.staged_ops();
        // Boxed, because the size of a handler's future is paid for with each message.
        let page = Box::pin(view.read(view.current_turn(), collection, range, own)).await?;
        let mut decoder = SeriesDecoder::<V>::new(Usage::State, &self.cx.core().registry);
        let rows = page.rows.iter().map(|(id, (format, bytes))| (id, (format, bytes)));
        RowPage::decode(rows, page.has_more, |id, (format, bytes)| {
            let Decoded { value, kept, .. } = decoder.decode(format, bytes)?;
            if let Some(kept) = kept {
                view.remember(&collection.name, id, kept);
            }
            Ok(value)
        })
        .ok_or_else(|| EffectError::RowIdType { name: name.to_owned() })
    }
}

impl<I, V> std::fmt::Debug for Rows<'_, I, V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Rows").field(&self.collection.name).finish()
    }
}

/// Returns the collection with this name, if it has these types.
pub(super) fn declared<'a, I: RowId, V: 'static>(
    view: &'a RowView,
    name: &str,
) -> Result<&'a DeclaredCollection, EffectError> {
    let has_types = |collection: &&DeclaredCollection| {
        collection.id_type == I::TYPE && collection.value_type == TypeId::of::<V>()
    };
    let collection = view.collection(name).filter(has_types);
    collection.ok_or_else(|| EffectError::UnknownCollection { name: name.to_owned() })
}

/// Checks the limits of a row, and returns its change.
pub(super) fn set_op(
    view: &RowView,
    collection: &DeclaredCollection,
    id: Vec<u8>,
    value: Option<EncodedState>,
) -> Result<WriteOp, EffectError> {
    // The first byte is the type of the ID.
    let length = id.len().saturating_sub(1);
    if length > MAX_ID_BYTES {
        return Err(EffectError::RowId { length });
    }
    if let Some((_, bytes)) = &value {
        check_size(bytes)?;
    }
    Ok(view.op(RowChange::Set { collection: Arc::clone(&collection.name), id, value }))
}

fn encode<V: RemoteMessage>(
    core: &Core,
    value: &V,
    kept: Option<KeptFields>,
) -> Result<EncodedState, EffectError> {
    let (codec, bytes) = encode_payload(core, value)?;
    check_round_trip(value, codec, V::MANIFEST, &bytes).map_err(EffectError::Undecodable)?;
    let (format, bytes) = format::encode_state::<V>((codec, bytes), kept.as_ref())?;
    format::check_encoded::<V>(&core.registry, &format, &bytes)
        .map_err(EffectError::Undecodable)?;
    Ok((format, bytes))
}
