//! The check that `forget` discards no later change of the state.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::node::Context;
use crate::node::actor::entity::Handled;
use crate::node::actor::forgotten::ForgottenState;
use crate::service::entity::runtime::AnyActor;
use crate::service::entity::runtime::dispatch::task::Task;

impl Task {
    /// Returns the outcome of a handler that has called `forget`. If the deletion would discard a
    /// change, the turn fails, and the entity continues.
    #[cold]
    pub(crate) fn check_forget(&self, cx: &mut Context, actor: &AnyActor) -> Handled {
        let forgotten = cx.staged().forgotten.take();
        let Some(error) = forgotten.and_then(|forgotten| self.forget_error(&forgotten, actor))
        else {
            return Handled::Stops { deletes_state: true };
        };
        cx.log_failure(Some(error.to_owned()));
        Handled::Continues
    }

    fn forget_error(&self, forgotten: &ForgottenState, actor: &AnyActor) -> Option<&'static str> {
        let factory = &self.access.runtime.factory;
        let codec = factory.codec.as_ref().filter(|codec| !codec.is_empty)?;
        if forgotten.state_type != codec.state_type {
            return Some(NOT_THE_STATE);
        }
        let state = (codec.state)(actor);
        // A reset loses nothing, because a forgotten entity starts with the initial state.
        let is_reset = || {
            catch_unwind(AssertUnwindSafe(|| (factory.create)(self.access.entity.clone())))
                .is_ok_and(|initial| forgotten.are_equal(state, (codec.state)(&initial)))
        };
        (!forgotten.is_unchanged(state) && !is_reset()).then_some(CHANGED)
    }
}

const NOT_THE_STATE: &str =
    "the argument of `forget` is not of the entity's state type; pass the handler's whole state";
const CHANGED: &str = "cannot change the state after `forget`, which would discard the change; \
                       call `forget` last, or, to start over, reset the state instead";
