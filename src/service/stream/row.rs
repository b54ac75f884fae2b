//! The handling of a `stream` row of a protocol.

use super::sender::EncodedStreamSender;
use super::{StreamSendError, StreamSender};
use crate::BoxError;
use crate::codec::RemoteMessage;
use crate::node::Context;

/// Keeps a stream open while the handler of a `stream` row runs, so that the handler's error can
/// still end the stream after the [`StreamSender`] has been dropped.
#[doc(hidden)]
#[derive(Debug)]
pub struct StreamRow(EncodedStreamSender);

impl StreamRow {
    /// Answers the current ask with a stream.
    ///
    /// # Errors
    ///
    /// Returns an error if the message is not an ask, or if the stream cannot be opened.
    pub fn begin<T: RemoteMessage>(cx: &mut Context) -> Result<(Self, StreamSender<T>), BoxError> {
        if !cx.is_ask() {
            return Err("the message of a `stream` row must be sent with `ask_stream`".into());
        }
        let sender = cx.reply_stream()?;
        Ok((Self(sender.share()), sender))
    }

    /// Fails the stream if the handler has failed.
    ///
    /// # Errors
    ///
    /// Returns the handler's error, unless the error only says that the consumer is gone.
    pub fn end(self, result: Result<(), BoxError>, cx: &Context) -> Result<(), BoxError> {
        let Err(error) = result else { return Ok(()) };
        self.0.fail(format_args!("{error:#}"));
        // An entity must not commit the changes of a handler that was cut short.
        let is_routine = error.downcast_ref() == Some(&StreamSendError::Closed) && !is_entity(cx);
        if is_routine { Ok(()) } else { Err(error) }
    }
}

#[cfg(feature = "entities")]
fn is_entity(cx: &Context) -> bool {
    cx.entity().is_some()
}

#[cfg(not(feature = "entities"))]
fn is_entity(_: &Context) -> bool {
    false
}
