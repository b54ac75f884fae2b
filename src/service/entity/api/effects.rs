//! Durable effects: the events, posts and reminders that a turn commits together with its state.

use std::any::TypeId;
use std::sync::Arc;

use super::typed_ref::TypedEntityRef;
use crate::codec::RemoteMessage;
use crate::node::actor::effect_error::{check_name, encode_payload};
use crate::node::diagnostics::check_round_trip;
use crate::node::{Context, EffectError, Handles};
use crate::path::ActorPath;
use crate::service::entity::host::hints;
use crate::service::entity::ids::check_key;
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::storage::declared::{Declared, encode_message};
use crate::service::entity::storage::lifecycle::timed;
use crate::service::entity::storage::persistence::{EntityStore, Writes};
use crate::service::entity::storage::request::traced;
use crate::service::journal::Transaction;
use crate::store::WriteOp;
use crate::store::collections::RowChange;
use crate::store::pending::{Attributes, IMMEDIATE, PendingChange, PendingRow, RowStatus};
use crate::time::{Schedule, unix_ms};

/// A reference to an entity that can receive a post of type `M`: an [`EntityRef`], or a
/// [`TypedEntityRef`] whose entity handles `M`.
#[diagnostic::on_unimplemented(message = "`{Self}` cannot receive a post of type `{M}`")]
pub trait PostTarget<M> {
    /// Returns the untyped reference.
    fn entity_ref(&self) -> &EntityRef;
}

impl<M> PostTarget<M> for EntityRef {
    fn entity_ref(&self) -> &EntityRef {
        self
    }
}

impl<E: Handles<M>, M: RemoteMessage> PostTarget<M> for TypedEntityRef<E> {
    fn entity_ref(&self) -> &EntityRef {
        self.untyped()
    }
}

impl Context {
    /// Appends an event to the journal that the kind has registered for its type with
    /// [`emits`](crate::entity::EntitiesBuilder::emits).
    ///
    /// The event is written in the same transaction as the entity's state, so either both are
    /// stored or neither. A record does not name its writer, so include the entity's key in the
    /// event.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the entity is not persistent, if the kind has no journal for the
    /// event, or if the event cannot be encoded or exceeds a limit. Nothing is staged.
    pub fn emit<E: RemoteMessage>(&mut self, event: &E) -> Result<(), EffectError> {
        let journal = self.entity_store()?.journal(TypeId::of::<E>());
        let journal = journal.ok_or(EffectError::NoJournal { manifest: E::MANIFEST })?;
        if journal.is_deleted() {
            return Err(EffectError::JournalDeleted { journal: journal.name().to_string() });
        }
        let (codec, payload) = encode_payload(self.core(), event)?;
        if payload.len() > journal.max_bytes {
            return Err(EffectError::TooLarge { size: payload.len(), limit: journal.max_bytes });
        }
        check_round_trip(event, codec, E::MANIFEST, &payload).map_err(EffectError::Undecodable)?;
        let op = journal.append_op(codec, payload);
        self.stage(op)
    }

    /// Sends a message to an entity in the same store, with exactly-once effect.
    ///
    /// The message is stored in the same transaction as this entity's state. The receiver deletes
    /// it in the transaction that stores its own state, so the message changes the store exactly
    /// once, even across crashes and full restarts. The receiver's handler may run more than once.
    ///
    /// Posts from one entity to another are first attempted in the order in which they were posted.
    /// If the handler fails, the post is retried and eventually
    /// [parked](crate::entity::EntitiesBuilder::max_attempts), without holding back later posts.
    /// There is no order between posts and tells. Replies are discarded, and `only_from` does not
    /// apply. A post to a kind that no member hosts is accepted, and waits in the store.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if this entity is not persistent, if the receiver is invalid or
    /// known to use another store, or if the message cannot be encoded or exceeds a limit. Nothing
    /// is staged.
    pub fn post<M: RemoteMessage>(
        &mut self,
        to: &impl PostTarget<M>,
        message: &M,
    ) -> Result<(), EffectError> {
        let status = RowStatus { scheduled: unix_ms(self.now()), ..RowStatus::default() };
        self.stage_post(to.entity_ref(), status, message)
    }

    /// Like [`post`](Self::post), but the message is not delivered before `time`. It cannot be
    /// cancelled.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`post`](Self::post).
    pub fn post_at<M: RemoteMessage>(
        &mut self,
        to: &impl PostTarget<M>,
        time: std::time::SystemTime,
        message: &M,
    ) -> Result<(), EffectError> {
        let status = timed(unix_ms(time));
        self.stage_post(to.entity_ref(), status, message)
    }

    /// Sends `message` to this entity according to `schedule`, even after passivation, a crash or a
    /// restart of the whole cluster.
    ///
    /// The reminder is stored in the same transaction as the entity's state. It never fires early,
    /// and each occurrence changes the store exactly once, although the handler may run more than
    /// once. Occurrences that are missed during an outage are coalesced into one message; see
    /// [`stored`](Self::stored).
    ///
    /// Setting a name again replaces the reminder, unless the time and the message are the same. If
    /// both have the same recurring schedule, the due time is kept. An entity can therefore set its
    /// reminders on every activation.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the entity is not persistent, if the name is not 1 to 128 bytes
    /// long, or if the message is not accepted by the kind, cannot be encoded and decoded again, or
    /// exceeds a limit. Nothing is staged.
    pub fn set_reminder<M: RemoteMessage>(
        &mut self,
        name: &str,
        schedule: Schedule,
        message: &M,
    ) -> Result<(), EffectError> {
        self.entity_store()?;
        check_name(name)?;
        self.check_accepts::<M>()?;
        let row = Declared::new(self.core(), schedule, message)?.row(name, unix_ms(self.now()));
        self.change_reminders(PendingChange::Put(row))
    }

    /// Cancels a reminder. Once this turn is committed, the reminder's message is not handled, even
    /// if it is already due. Has no effect if there is no such reminder.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the entity is not persistent, if the name is not 1 to 128 bytes
    /// long, or if the turn has too many effects. Nothing is staged.
    pub fn cancel_reminder(&mut self, name: &str) -> Result<(), EffectError> {
        self.entity_store()?;
        check_name(name)?;
        self.change_reminders(PendingChange::Cancel { name: name.into() })
    }

    fn stage_post<M: RemoteMessage>(
        &mut self,
        to: &EntityRef,
        status: RowStatus,
        message: &M,
    ) -> Result<(), EffectError> {
        self.entity_store()?;
        let message = encode_message(self.core(), message)?;
        self.stage_encoded_post(to, status, message)
    }

    pub(super) fn stage_encoded_post(
        &mut self,
        to: &EntityRef,
        status: RowStatus,
        message: (String, Vec<u8>),
    ) -> Result<(), EffectError> {
        let is_own =
            self.entity().is_some_and(|own| (&*own.kind, &*own.key) == (to.kind(), to.key()));
        let store_id = self.entity_store()?.id();
        let row = PendingRow::post(status, message, Attributes { is_own, ..traced() });
        self.stage(post_op(store_id, to, row)?)
    }

    /// Posts a message of tellwire itself, which `forget` never deletes.
    pub(super) fn post_internal(
        &mut self,
        to: &EntityRef,
        format: &str,
        payload: Vec<u8>,
        attributes: Attributes,
    ) -> Result<(), EffectError> {
        let status = RowStatus { scheduled: unix_ms(self.now()), ..RowStatus::default() };
        self.post_row(to, PendingRow::post(status, (format.to_owned(), payload), attributes))
    }

    pub(super) fn post_row(&mut self, to: &EntityRef, row: PendingRow) -> Result<(), EffectError> {
        self.stage(post_op(self.entity_store()?.id(), to, row)?)
    }

    pub(super) fn change_reminders(&mut self, change: PendingChange) -> Result<(), EffectError> {
        let entity = self.entity().ok_or(EffectError::NotPersistent)?;
        let kind = Arc::clone(&entity.kind);
        self.stage(WriteOp::Pending { kind, key: Arc::clone(&entity.key), change })
    }

    pub(super) fn entity_store(&self) -> Result<&EntityStore, EffectError> {
        let store = self.entity_host().and_then(|host| host.durability()?.downcast_ref());
        store.filter(|_| self.is_in_turn()).ok_or(EffectError::NotPersistent)
    }

    pub(super) fn stage(&mut self, op: WriteOp) -> Result<(), EffectError> {
        if self.is_forgetting() && is_deleted_by_forget(&op) {
            return Err(self.fail_after_forget());
        }
        push_effect(&mut self.extension_mut().writes, op)
    }
}

impl Transaction {
    /// Adds a message to an entity in this store, which is delivered like a
    /// [post](Context::post) from another entity.
    ///
    /// Together with [`handled`](Self::handled), this lets a follower pass each record of a journal
    /// to an entity exactly once.
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the receiver is invalid or known to use another store, or if the
    /// message cannot be encoded or exceeds 1 MiB. The transaction is then dropped, and nothing is
    /// written.
    pub fn post<M: RemoteMessage>(
        self,
        to: &impl PostTarget<M>,
        message: &M,
    ) -> Result<Self, EffectError> {
        let to = to.entity_ref().clone();
        // The time orders the post among timed messages, so it has to be the store's.
        let store = self.store();
        let scheduled = if store.capabilities().has_clock { 0 } else { to.core().clock.ms() };
        let status = RowStatus { scheduled, ..RowStatus::default() };
        let row = PendingRow::post(status, encode_message(to.core(), message)?, traced());
        let op = post_op(store.id(), &to, row)?;
        Ok(self.with_op(op, move || hints::notify_owner(to.core(), to.kind(), to.key(), IMMEDIATE)))
    }
}

/// Adds an effect to those of a turn, unless that would exceed a limit.
pub(super) fn push_effect(writes: &mut Writes, op: WriteOp) -> Result<(), EffectError> {
    let size = writes.bytes() + op.size();
    if writes.len() >= MAX_EFFECTS {
        return Err(EffectError::TooMany { limit: MAX_EFFECTS });
    } else if size > MAX_EFFECT_BYTES {
        return Err(EffectError::TooLarge { size, limit: MAX_EFFECT_BYTES });
    }
    writes.push(op);
    Ok(())
}

/// Returns whether `op` adds a row or a reminder.
fn is_deleted_by_forget(op: &WriteOp) -> bool {
    match op {
        WriteOp::Pending { change: PendingChange::Put(row), .. } => row.name.is_some(),
        WriteOp::Rows { change: RowChange::Set { value, .. }, .. } => value.is_some(),
        _ => false,
    }
}

fn post_op(store_id: u128, to: &EntityRef, row: PendingRow) -> Result<WriteOp, EffectError> {
    check_key(to.key()).map_err(|_| EffectError::Key { length: to.key().len() })?;
    let kind = || to.kind().to_owned();
    let is_valid_kind = || "/entity".parse::<ActorPath>().and_then(|path| path.child(to.kind()));
    match to.store_id() {
        Some(other) if other != store_id => return Err(EffectError::OtherStore { kind: kind() }),
        None if is_valid_kind().is_err() => return Err(EffectError::Kind { kind: kind() }),
        _ => {}
    }
    let change = PendingChange::Put(row);
    Ok(WriteOp::Pending { kind: to.kind().into(), key: to.key().into(), change })
}

/// The maximum number of effects in one turn.
const MAX_EFFECTS: usize = 1_024;
/// The maximum total size of the effects in one turn, in bytes.
const MAX_EFFECT_BYTES: usize = 16 << 20;
