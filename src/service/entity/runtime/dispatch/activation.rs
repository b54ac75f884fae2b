//! Activation: loads an entity's state from the store, creates its actor, and runs its start hook.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::message::reject;
use super::shard::Cached;
use super::task::{Absence, Task};
use crate::diagnostic::Code;
use crate::event::{OneLine, Reason};
use crate::node::core::Core;
use crate::node::mailbox::sink::DeliverError;
use crate::node::{Context, Encoded, EntityId, Envelope};
use crate::service::entity::error::report;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::actor::AnyActor;
use crate::service::entity::runtime::turns::access::Access;
use crate::service::entity::runtime::turns::snapshot::Snapshot;
use crate::service::entity::runtime::turns::turn::{Input, TurnEnd};
use crate::service::entity::storage::persistence::{
    Commit, PersistError, Stored, Version, version_of,
};

/// The reason why an entity could not be activated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ActivationError {
    #[error(transparent)]
    Store(#[from] PersistError),
    #[error("failed to decode the persisted state: {0}")]
    Unreadable(String),
    #[error("failed to start the entity: its factory panicked")]
    Factory,
    #[error("failed to start the entity: {0}")]
    Hook(String),
    /// The shard is being handed off, or the node is stopping.
    #[error("the entity was interrupted while starting")]
    Interrupted,
}

impl Task {
    /// Returns whether the entity can handle a message without [`activate`](Self::activate).
    pub(crate) fn is_ready(&self) -> bool {
        let runtime = &self.access.runtime;
        self.cached
            .as_ref()
            .is_some_and(|cached| !runtime.factory.needs_start(&cached.actor, false))
            && runtime.membership.is_confirmed()
    }

    /// Waits until this node may run entities, and creates and starts the actor if necessary.
    pub(crate) async fn activate(&mut self, cx: &mut Context) -> Result<(), ActivationError> {
        self.activate_if(cx, |_| true).await
    }

    /// Activates a remembered entity, unless the entity has been forgotten.
    pub(crate) async fn activate_if_stored(&mut self, cx: &mut Context) {
        // No message is waiting for the error. The failure is reported with the restart.
        drop(self.activate_if(cx, |stored| stored.state.is_some()).await);
    }

    async fn activate_if(
        &mut self,
        cx: &mut Context,
        is_wanted: fn(&Stored) -> bool,
    ) -> Result<(), ActivationError> {
        // The wait may be long, and the stored state must include all earlier turns.
        self.flush().await;
        let is_new = self.cached.is_none();
        let cancel = self.cancel.clone();
        let loaded = cancel.run_until_cancelled(self.load(is_wanted)).await;
        loaded
            .ok_or(ActivationError::Interrupted)?
            .inspect_err(|_| self.absence = Absence::Stopped)?;
        let factory = &self.access.runtime.factory;
        if !self.cached.as_ref().is_some_and(|cached| factory.needs_start(&cached.actor, is_new)) {
            return Ok(());
        }
        let error = match self.turn(cx, Input::start()).await {
            TurnEnd::Succeeded if self.cached.is_some() => return Ok(()),
            TurnEnd::Succeeded => ActivationError::Hook("it stopped itself".to_owned()),
            TurnEnd::Failed(failure) => ActivationError::Hook(failure.text),
            TurnEnd::NotCommitted(error) => error.into(),
            TurnEnd::Interrupted => ActivationError::Interrupted,
        };
        // A persistent entity starts over, which also restarts a remembered entity.
        if self.access.runtime.store.is_some() && self.cached.is_some() {
            self.stop_actor(Absence::Stopped).await;
        }
        Err(error)
    }

    /// Creates the actor, unless it is in memory or `is_wanted` rejects the stored state.
    async fn load(&mut self, is_wanted: fn(&Stored) -> bool) -> Result<(), ActivationError> {
        let access = &self.access;
        let runtime = &access.runtime;
        runtime.membership.wait_until_confirmed().await;
        if self.cached.is_some() {
            return Ok(());
        }
        let stored = access.read().await?;
        if !is_wanted(&stored) {
            self.absence = Absence::Retired;
            return Ok(());
        }
        access.core.gate.opened(self.pass).await;
        let mut actor = runtime.build_actor(&access.core, &access.entity, stored.state.as_ref())?;
        actor.set_revision(stored.revision);
        let version = if stored.state.is_none() && runtime.stores_keys() {
            access.store_initial_state(&actor, stored.version).await?
        } else {
            stored.version
        };
        self.snapshot = None;
        self.absence = Absence::Unloaded;
        self.cached = Some(Cached::new(actor, version));
        Ok(())
    }
}

impl Access {
    /// Stores the key before the first turn, so that the entity is remembered even after a crash
    /// during that turn. Returns the new version.
    ///
    /// An initial state that cannot be decoded is only reported, because the first turn may change
    /// it into a state that can.
    fn store_initial_state<'a>(
        &'a self,
        actor: &AnyActor,
        base: Version,
    ) -> impl Future<Output = Result<Version, PersistError>> + use<'a> {
        let state = self.runtime.encode_state(&self.core, actor);
        let checked = state.iter().flatten().next().map(|state| self.check_decodes(state, actor));
        let entries = self.runtime.entries_of(actor, None);
        async move {
            let state = state?;
            if let Some(Err(error)) = checked {
                self.report_unstorable(&error);
                return Ok(base);
            }
            let entries = entries?;
            let state = state.as_deref();
            let commit = Commit {
                base: Some(base),
                state: Some(state),
                entries: entries.as_ref(),
                ops: &[],
            };
            self.commit(&commit).await?;
            Ok(version_of(state))
        }
    }

    /// Fails if a new state could not be loaded again, from a store or in a rollback.
    pub(crate) fn check_decodes(
        &self,
        state: &Encoded,
        actor: &AnyActor,
    ) -> Result<(), PersistError> {
        let Some(codec) = &self.runtime.factory.codec else { return Ok(()) };
        (codec.check_stored)(&self.core, state, (codec.state)(actor)).map_err(|error| {
            PersistError::Unencodable(format!("it could not be decoded again: {error}"))
        })
    }

    pub(crate) fn report_unstorable(&self, error: &PersistError) {
        let Self { core, entity, .. } = self;
        let detail = format!("`{}`: {error}", OneLine(&entity.key));
        report(core, &entity.kind, Code::EntityStateFailed, "a state cannot be persisted", detail);
        self.log_commit_failure(error);
    }
}

impl EntityRuntime {
    /// Returns the state of an actor in its stored form, or `None` if the kind has neither a state
    /// nor a store. For a custom actor type, the state is empty, because only the key is stored.
    pub(crate) fn encode_state(
        &self,
        core: &Core,
        actor: &AnyActor,
    ) -> Result<Option<Snapshot>, PersistError> {
        match &self.factory.codec {
            None if self.store.is_none() => Ok(None),
            Some(codec) => Snapshot::new(|state| (codec.encode_stored)(actor, core, state))
                .map(Some)
                .map_err(|error| PersistError::Unencodable(error.to_string())),
            None => Snapshot::new(|_| Ok(())).map(Some),
        }
    }

    /// Returns whether an entity is stored on creation, even with its initial state.
    fn stores_keys(&self) -> bool {
        if self.remembered.get().is_some() {
            return true;
        }
        self.store.is_some() && self.factory.codec.is_none()
    }

    /// Creates an actor from its stored state, or else with the factory.
    fn build_actor(
        &self,
        core: &Core,
        entity: &EntityId,
        state: Option<&Encoded>,
    ) -> Result<AnyActor, ActivationError> {
        if let Some((state, codec)) = state.zip(self.factory.codec.as_ref()) {
            return (codec.unpack)(core, state).map_err(|error| {
                let error = ActivationError::Unreadable(error.to_string());
                let detail = format!("`{}`: {error}", OneLine(&entity.key));
                report(core, &self.kind, Code::EntityStateFailed, "a state cannot be read", detail);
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
    pub(crate) fn refuse(self, mut envelope: Envelope) {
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
