//! Local rows, whose messages are never serialized.

use std::future::Future;

use super::{Call, Protocol};
use crate::node::actor::{Context, EffectError};
use crate::time::Schedule;

/// A [`Protocol`] with a `local` row for the type `M`. Only the macro implements this trait.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no `local` row for this type of message",
    note = "add a row such as `name(local): Message` to the `protocol!`",
    note = "for the message of a plain row, call `tell` or `cx.start_timer`"
)]
pub trait HandlesLocal<M>: Protocol {
    #[doc(hidden)]
    fn row(message: M) -> Self::Row;
}

impl Context {
    /// Implements the function `pipe` of a protocol.
    #[doc(hidden)]
    pub fn pipe_to_row<P: HandlesLocal<M>, M>(
        &mut self,
        future: impl Future<Output = M> + Send + 'static,
    ) -> Result<(), EffectError> {
        self.pipe_as::<Call<P>>(async move { Call(P::row(future.await)) })
    }

    /// Implements the function `start_timer` of a protocol.
    #[doc(hidden)]
    pub fn start_timer_of_row<P: HandlesLocal<M>, M: Clone + Send + 'static>(
        &mut self,
        name: &str,
        schedule: Schedule,
        message: M,
    ) -> Result<(), EffectError> {
        self.start_timer_as::<Call<P>>(name, schedule, move || Some(Call(P::row(message.clone()))))
    }
}
