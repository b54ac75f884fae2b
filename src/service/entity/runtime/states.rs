//! Activation and commit: loads an entity's state from the store, and writes the state back.
//!
//! Every write is a compare-and-set: the write names its base version, and the store refuses the
//! write if a different state is stored. The epoch in which a turn began may have ended by the time
//! of the commit, because a cancelled handoff reopens the shard on the same node. The commit then
//! uses the new epoch.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::EntityRuntime;
use super::queue::reject;
use super::shard::Cached;
use super::task::{Absence, Task};
use crate::codec::CodecError;
use crate::diagnostic::Code;
use crate::event::Reason;
use crate::node::actor::entity::Handled;
use crate::node::core::Core;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Actor, Context, Encoded, Entity, Envelope};
use crate::service::entity::diagnostics::report;
use crate::service::entity::persistence::{PersistError, Stored, Version};

/// The reason why an entity could not be activated.
#[derive(Debug, thiserror::Error)]
pub(super) enum ActivationError {
    #[error("{}", describe(.0))]
    Store(PersistError),
    #[error("failed to decode the persisted state: {0}")]
    Unreadable(String),
    #[error("failed to start the entity: its factory panicked")]
    Factory,
}

impl<T: Send + 'static, A: Actor<T>> Task<T, A> {
    /// Waits until this node may run entities, and creates the actor if necessary.
    pub(super) async fn activate(&mut self) -> Result<(), ActivationError> {
        self.runtime.membership.wait_until_confirmed().await;
        if self.cached.is_some() {
            return Ok(());
        }
        let activated = match self.read().await {
            Ok(stored) => self.create_actor(stored).await,
            Err(error) => Err(ActivationError::Store(error)),
        };
        self.record_activation(activated)
    }

    /// Activates a remembered entity, unless the entity has been forgotten.
    #[cfg(feature = "store")]
    pub(super) async fn activate_if_stored(&mut self) {
        let cancel = self.cancel.clone();
        let activation = async {
            self.runtime.membership.wait_until_confirmed().await;
            let activated = match self.read().await {
                Ok(Stored { state: None, .. }) => return self.absence = Absence::Retired,
                Ok(stored) => self.create_actor(stored).await,
                Err(error) => Err(ActivationError::Store(error)),
            };
            // No message is waiting for the error. The failure is reported with the restart.
            drop(self.record_activation(activated));
        };
        cancel.run_until_cancelled(activation).await;
    }

    /// Commits the state after a turn, and then releases the turn's replies. Returns whether the
    /// actor still matches the store.
    pub(super) async fn commit(
        &mut self,
        cx: &mut Context,
        cached: &mut Cached<A>,
        handled: Handled,
    ) -> bool {
        if handled == Handled::Failed {
            let detail = format!("most recently `{}`", self.entity.key);
            report(
                &self.core,
                &self.runtime.kind,
                Code::EntityPanicked,
                "a handler has panicked",
                detail,
            );
            return false;
        }
        if self.runtime.store.is_none() {
            return true;
        }
        let forgets = handled == Handled::Stops { deletes_state: true };
        let state = if forgets { Ok(None) } else { self.runtime.encode_state(&cached.actor) };
        let result = match state {
            Ok(state) if state == self.committed && !forgets => Ok(()),
            Ok(state) => self.write_unless_cancelled(cached.version, state).await.map(|version| {
                cached.version = version;
            }),
            Err(error) => {
                report(
                    &self.core,
                    &self.runtime.kind,
                    Code::EntityStateFailed,
                    "a state cannot be persisted",
                    &error,
                );
                Err(format!("failed to persist the state: {error}"))
            }
        };
        if let Err(error) = &result {
            if let Some(held_back) = self.core.log.admit_once((&self.runtime.kind, error)) {
                tracing::warn!(
                    entity = ?self.entity,
                    error,
                    held_back,
                    "failed to persist entity state"
                );
            }
        }
        let is_committed = result.is_ok();
        cx.staged().release(result);
        is_committed
    }

    async fn write_unless_cancelled(
        &mut self,
        base: Version,
        state: Option<Encoded>,
    ) -> Result<Version, String> {
        let cancel = self.cancel.clone();
        let cancelled = async {
            cancel.cancelled().await;
            sleep(COMMIT_GRACE).await;
        };
        let version = tokio::select! { biased;
            written = self.write(base, state.as_ref()) => {
                written.map_err(|error| describe(&error))?
            }
            () = cancelled => return Err(COMMIT_CANCELLED.to_owned()),
        };
        self.committed = state;
        Ok(version)
    }

    fn record_activation(
        &mut self,
        activated: Result<Cached<A>, ActivationError>,
    ) -> Result<(), ActivationError> {
        self.committed = None;
        self.absence = if activated.is_ok() { Absence::Unloaded } else { Absence::Stopped };
        self.cached = Some(activated?);
        Ok(())
    }

    async fn create_actor(&mut self, stored: Stored) -> Result<Cached<A>, ActivationError> {
        let actor = self.runtime.build_actor(&self.core, &self.entity, stored.state.as_ref())?;
        let mut version = stored.version;
        // Store the key before the first turn, so that the entity is remembered even after a crash
        // during that turn.
        if stored.state.is_none() && self.runtime.stores_keys() {
            let state = self.runtime.encode_state(&actor).map_err(|error| {
                ActivationError::Store(PersistError::Failed(format!(
                    "failed to persist the state: {error}"
                )))
            })?;
            version = self.write(version, state.as_ref()).await.map_err(ActivationError::Store)?;
        }
        Ok(Cached { actor, version })
    }

    async fn read(&mut self) -> Result<Stored, PersistError> {
        let runtime = Arc::clone(&self.runtime);
        let Some(store) = &runtime.store else {
            return Ok(Stored { state: None, version: Version::NONE });
        };
        let mut entity = self.entity.clone();
        loop {
            match store.read(&self.core, (self.shard, &entity)).await {
                Err(PersistError::Fenced(epoch)) => {
                    entity.number = self.retry_epoch(&entity, epoch)?
                }
                read => return read,
            }
        }
    }

    async fn write(
        &mut self,
        base: Version,
        state: Option<&Encoded>,
    ) -> Result<Version, PersistError> {
        let runtime = Arc::clone(&self.runtime);
        let Some(store) = &runtime.store else { return Ok(base) };
        let mut entity = self.entity.clone();
        loop {
            match store.write((self.shard, &entity), base, state).await {
                Err(PersistError::Fenced(epoch)) => {
                    entity.number = self.retry_epoch(&entity, epoch)?
                }
                written => {
                    runtime.has_committed.fetch_or(written.is_ok(), Ordering::Relaxed);
                    return written;
                }
            }
        }
    }

    /// Returns the epoch for retrying a call that the store has refused because of the epoch
    /// `stored`. Fails if `stored` belongs to another owner.
    fn retry_epoch(&self, entity: &Entity, stored: u64) -> Result<u64, PersistError> {
        let current = self.with_shard(|local| local.epoch);
        current.filter(|current| *current >= stored && *current > entity.number).ok_or_else(|| {
            self.runtime.overtaken.lock().push((self.shard, stored));
            PersistError::Fenced(stored)
        })
    }
}

impl<T: Send + 'static, A: Actor<T>> EntityRuntime<T, A> {
    /// Returns the state of an actor in its stored form, or `None` without a store. For a custom
    /// actor type, the state is empty, because only the key is stored.
    pub(super) fn encode_state(&self, actor: &A) -> Result<Option<Encoded>, CodecError> {
        match (&self.store, &self.factory.codec) {
            (None, _) => Ok(None),
            (Some(_), Some(codec)) => (codec.encode_stored)(actor).map(Some),
            (Some(_), None) => Ok(Some(Encoded { wire_name: String::new(), payload: Vec::new() })),
        }
    }

    /// Returns whether an entity is stored on creation, even with its initial state.
    fn stores_keys(&self) -> bool {
        #[cfg(feature = "store")]
        if self.remembered.get().is_some() {
            return true;
        }
        self.store.is_some() && self.factory.codec.is_none()
    }

    /// Creates an actor from its stored state, or else with the factory.
    fn build_actor(
        &self,
        core: &Core,
        entity: &Entity,
        state: Option<&Encoded>,
    ) -> Result<A, ActivationError> {
        if let Some((state, codec)) = state.zip(self.factory.codec.as_ref()) {
            return (codec.unpack)(core, state).map_err(|error| {
                let error = ActivationError::Unreadable(error.to_string());
                report(core, &self.kind, Code::EntityStateFailed, "a state cannot be read", &error);
                error
            });
        }
        catch_unwind(AssertUnwindSafe(|| (self.factory.create)(entity.clone()))).map_err(|_| {
            let detail = format!("most recently for `{}`", entity.key);
            report(
                core,
                &self.kind,
                Code::EntityPanicked,
                "the entity factory has panicked",
                detail,
            );
            ActivationError::Factory
        })
    }
}

impl ActivationError {
    /// Rejects a message for which the entity could not be activated.
    pub(super) fn refuse(self, mut envelope: Envelope) {
        match (envelope.reply.take(), &self) {
            // The caller retries the ask at the new owner.
            (Some(asker), Self::Store(PersistError::Fenced(_))) => asker.fail(Reason::MailboxGone),
            (Some(asker), _) => asker.fail_with(self),
            (None, _) => {
                let detail = Some(self.to_string());
                reject(envelope, DeliverError { reason: Reason::ActorStopped, detail });
            }
        }
    }
}

fn describe(error: &PersistError) -> String {
    match error {
        PersistError::Failed(message) => message.clone(),
        PersistError::Stale => "the stored state changed since the entity read it".to_owned(),
        PersistError::Fenced(_) => "another node has taken over the entity".to_owned(),
    }
}

/// The grace period for a commit whose turn was cancelled.
const COMMIT_GRACE: Duration = Duration::from_millis(100);
const COMMIT_CANCELLED: &str =
    "the entity left this node before the store confirmed the commit; the change may be stored";
