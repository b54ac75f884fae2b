//! The effects of a turn whose handler has no Rust types, or runs outside the entity's task.

use std::future::Future;
use std::sync::Arc;
use std::time::SystemTime;

use crate::codec::CodecEntry;
use crate::node::actor::effect_error::{check_name, check_size};
use crate::node::gate::{Gate, Pass};
use crate::node::{Context, EffectError, Encoded};
use crate::service::entity::api::collections::EncodedRows;
use crate::service::entity::api::task_id::{TaskId, TaskIds};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime;
use crate::service::entity::storage::attempt::LimitSlot;
use crate::service::entity::storage::declared::Declared;
use crate::service::entity::storage::lifecycle::timed;
use crate::service::entity::storage::limit::Limit;
use crate::service::entity::storage::request::{self, GaveUp, Request};
use crate::store::pending::{PendingChange, RowStatus};
use crate::time::{Schedule, unix_ms};

/// The methods of a [`Context`] for an [`EncodedEntity`](super::EncodedEntity).
pub trait ContextExt {
    /// Like [`post`](Context::post), or with a `time` like [`post_at`](Context::post_at), but with
    /// an already encoded message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`post`](Context::post).
    fn post_encoded(
        &mut self,
        to: &EntityRef,
        time: Option<SystemTime>,
        message: Encoded,
    ) -> Result<(), EffectError>;

    /// Like [`set_reminder`](Context::set_reminder), but with an already encoded message.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`set_reminder`](Context::set_reminder).
    fn set_reminder_encoded(
        &mut self,
        name: &str,
        schedule: Schedule,
        message: Encoded,
    ) -> Result<(), EffectError>;

    /// Like [`request`](Context::request), but with already encoded messages.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`request`](Context::request).
    fn request_encoded(
        &mut self,
        to: &EntityRef,
        request: EncodedRequest,
    ) -> Result<(), EffectError>;

    /// Like [`outcome`](Context::outcome), but does not decode the reply.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`outcome`](Context::outcome).
    fn outcome_encoded(&self) -> Result<Result<Encoded, GaveUp>, EffectError>;

    /// Like [`forget`](Context::forget), for a handler that stages its effects after the state's
    /// last change. That handler must itself fail a turn that has changed a forgotten state.
    fn forget_encoded(&mut self);

    /// Returns the source of IDs for the tasks of this turn.
    #[must_use]
    fn task_ids(&self) -> TaskIds;

    /// Like [`start_task`](Context::start_task), but with already encoded messages, and a new ID
    /// from [`task_ids`](Self::task_ids).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`request`](Context::request).
    fn start_task_encoded(
        &mut self,
        task: &TaskId,
        request: EncodedRequest,
    ) -> Result<(), EffectError>;

    /// Like [`start_task_encoded`](Self::start_task_encoded), with a limit. The ID must come from
    /// [`nth_limited`](TaskIds::nth_limited), with the same limit.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`request`](Context::request).
    fn start_limited_task_encoded(
        &mut self,
        task: &TaskId,
        request: EncodedRequest,
        limit: &Limit,
    ) -> Result<(), EffectError>;

    /// Returns the attempt's share of its limit, or `None` unless the turn is a task with a limit.
    /// A handler that runs outside this task keeps the value until its cleanup has ended.
    #[must_use]
    fn limit_slot(&self) -> Option<LimitSlot>;

    /// Applies the host's own limit to an [encoded task](super::tasks_encoded) that has none. The
    /// future then never completes: the host drops the handler, and runs the task under the limit.
    fn apply_limit(&mut self, limit: Limit) -> impl Future<Output = ()> + Send;

    /// Returns the access to this entity's encoded collections, or `None` if the kind has no
    /// collections.
    fn rows_encoded(&mut self) -> Option<EncodedRows>;

    /// Supplies the values of the new state, for each of the
    /// [`index_names`](super::EncodedEntity::index_names). A turn of an entity with indexes
    /// fails if it changes the state without this call.
    fn set_index_values(&mut self, values: Vec<Vec<String>>);

    /// Returns a handle for suspending a handler that runs outside this task, such as in another
    /// language. That code must also stop when the future of the current turn is dropped.
    #[must_use]
    fn lease_gate(&self) -> LeaseGate;
}

impl ContextExt for Context {
    fn post_encoded(
        &mut self,
        to: &EntityRef,
        time: Option<SystemTime>,
        message: Encoded,
    ) -> Result<(), EffectError> {
        check_size(&message.payload)?;
        let immediate = || RowStatus { scheduled: unix_ms(self.now()), ..RowStatus::default() };
        let status = time.map(unix_ms).map_or_else(immediate, timed);
        self.stage_encoded_post(to, status, (message.wire_name, message.payload))
    }

    fn set_reminder_encoded(
        &mut self,
        name: &str,
        schedule: Schedule,
        message: Encoded,
    ) -> Result<(), EffectError> {
        self.entity_store()?;
        check_name(name)?;
        check_size(&message.payload)?;
        self.check_accepts_encoded(&message)?;
        let declared = Declared { schedule, format: message.wire_name, message: message.payload };
        self.change_reminders(PendingChange::Put(declared.row(name, unix_ms(self.now()))))
    }

    fn request_encoded(
        &mut self,
        to: &EntityRef,
        request: EncodedRequest,
    ) -> Result<(), EffectError> {
        let payload = self.wrap_encoded(request)?.encode();
        self.post_internal(to, request::REQUEST, payload, request::traced())
    }

    fn outcome_encoded(&self) -> Result<Result<Encoded, GaveUp>, EffectError> {
        match self.staged_outcome().ok_or(EffectError::NoOutcome)? {
            Ok(reply) => reply.to_encoded(self.core()).map(Ok).map_err(EffectError::Decode),
            Err(gave_up) => Ok(Err(gave_up.clone())),
        }
    }

    fn forget_encoded(&mut self) {
        self.stage_forget(None);
    }

    fn task_ids(&self) -> TaskIds {
        TaskIds::new(self)
    }

    fn start_task_encoded(
        &mut self,
        task: &TaskId,
        request: EncodedRequest,
    ) -> Result<(), EffectError> {
        self.post_task(task, self.wrap_encoded(request)?, None)
    }

    fn start_limited_task_encoded(
        &mut self,
        task: &TaskId,
        request: EncodedRequest,
        limit: &Limit,
    ) -> Result<(), EffectError> {
        self.post_task(task, self.wrap_encoded(request)?, Some(limit))
    }

    fn limit_slot(&self) -> Option<LimitSlot> {
        self.attempt()?.slot.clone()
    }

    fn apply_limit(&mut self, limit: Limit) -> impl Future<Output = ()> + Send {
        self.move_under_limit(limit)
    }

    fn rows_encoded(&mut self) -> Option<EncodedRows> {
        EncodedRows::new(self)
    }

    fn set_index_values(&mut self, values: Vec<Vec<String>>) {
        self.staged().index_values = Some(values.into());
    }

    fn lease_gate(&self) -> LeaseGate {
        let gate = Arc::clone(&self.core().gate);
        LeaseGate { pass: gate.pass(), gate }
    }
}

/// A request, or the input of a task, without Rust types.
#[derive(Debug, Clone)]
pub struct EncodedRequest {
    /// The message for the receiver.
    pub message: Encoded,
    /// The continuation, which the sender must accept.
    pub then: Encoded,
    /// The wire names of the replies that the sender can decode, as for
    /// [`ask_once_encoded`](super::EntityRefExt::ask_once_encoded).
    pub accepted: Vec<String>,
}

/// Tells code outside an entity's task when the entity is suspended, because its node has no
/// failover lease. Created by [`ContextExt::lease_gate`].
#[derive(Debug, Clone)]
pub struct LeaseGate {
    gate: Arc<Gate>,
    pass: Pass,
}

impl LeaseGate {
    /// Returns whether the entity may run now. After an eviction, the gate stays closed.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.gate.is_open(self.pass)
    }

    /// Waits until the gate is open. This method is cancel safe.
    pub async fn opened(&self) {
        self.gate.opened(self.pass).await;
    }
}

/// Waits for a resource, such as a free thread, outside the
/// [`turn_timeout`](crate::entity::EntitiesBuilder::turn_timeout). After a wait, the timeout starts
/// anew.
pub async fn untimed<F: Future>(wait: F) -> F::Output {
    runtime::untimed(wait).await
}

impl Context {
    fn wrap_encoded(&self, request: EncodedRequest) -> Result<Request, EffectError> {
        self.check_may_request()?;
        self.check_accepts_encoded(&request.then)?;
        self.wrap_request(request.message.into(), request.then.into(), request.accepted)
    }

    fn check_accepts_encoded(&self, message: &Encoded) -> Result<(), EffectError> {
        // Ask the kind itself, because a stopping node unregisters a kind before its turns end.
        let Encoded { wire_name, payload } = message;
        if !self.entity_host().is_some_and(|host| host.accepts_encoded(wire_name, payload)) {
            let codec = self.core().codec(self.path().local(), wire_name);
            let manifest = codec.map_or("an unregistered type", CodecEntry::manifest);
            return Err(EffectError::NotAccepted { manifest });
        }
        Ok(())
    }
}
