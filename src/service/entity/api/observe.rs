//! Observing the committed states of an entity.

use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;

use super::reads::Decode;
use super::typed_ref::TypedEntityRef;
use crate::codec::RemoteMessage;
use crate::node::HasState;
use crate::node::core::Core;
use crate::service::entity::error::ReadError;
use crate::service::entity::pdu::states::Versioned;
use crate::service::entity::pdu::{Payload, wire_names};
use crate::service::entity::routing::feed::Observer;
use crate::service::entity::routing::reference::EntityRef;
use crate::service::entity::runtime::BoxFuture;

/// The committed states of an entity, as returned by `observe`.
///
/// The stream yields the current state, and then later states in commit order, also across moves
/// and failovers. `None` as an item means that no state is stored. The stream skips to the latest
/// state if its consumer is slow or the entity is busy, so use events where every change matters.
///
/// The stream ends only after an error.
///
/// The stream yields at most 40 states per second. A change that bypasses the entity's owner, such
/// as an SQL edit, arrives within about 10 s.
pub struct StateStream<S> {
    core: Arc<Core>,
    decode: Decode<S>,
    /// The next state, or the error that has ended the stream.
    next: Result<NextState, ReadError>,
}

type NextState = BoxFuture<'static, Result<(Arc<Versioned>, Observer), ReadError>>;

impl EntityRef {
    /// Returns a stream of the committed states of an entity of a `readable` kind.
    ///
    /// The first state includes every commit that was acknowledged before the call. Observers
    /// neither activate nor delay the entity, and all observers on one node share their requests.
    ///
    /// `wait` limits the time until the first state, and later how long the stream may be unable to
    /// read the state. It does not limit the time between two changes.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`read`](Self::read), or [`ReadError::TooMany`] if the number of
    /// observed keys of the kind reaches a quarter of `outbox.max_asks`.
    #[doc(alias = "subscribe")]
    pub async fn observe<S: RemoteMessage>(
        &self,
        wait: Duration,
    ) -> Result<StateStream<S>, ReadError> {
        self.observe_with(wire_names::<S>(), Payload::decode, wait).await
    }

    pub(super) async fn observe_with<S>(
        &self,
        accepted: Vec<String>,
        decode: Decode<S>,
        wait: Duration,
    ) -> Result<StateStream<S>, ReadError> {
        let first = next_state(self.observer(accepted, wait)?).await?;
        Ok(StateStream {
            core: Arc::clone(self.core()),
            decode,
            next: Ok(Box::pin(ready(Ok(first)))),
        })
    }
}

impl<E> TypedEntityRef<E> {
    /// Returns a stream of the committed states, like [`EntityRef::observe`].
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`EntityRef::observe`].
    pub async fn observe<S: RemoteMessage>(
        &self,
        wait: Duration,
    ) -> Result<StateStream<S>, ReadError>
    where
        E: HasState<S>,
    {
        self.untyped().observe(wait).await
    }
}

impl<S> StateStream<S> {
    /// Waits for the next state. Returns `None` after an error.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Option<S>, ReadError>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Waits, without a time limit, for the next stored state that satisfies `predicate`. States
    /// may be skipped, so the predicate should also hold for the states that follow.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the error that ends the stream.
    pub async fn until(&mut self, mut predicate: impl FnMut(&S) -> bool) -> Result<S, ReadError> {
        loop {
            if let Some(state) = poll_fn(|cx| self.poll_state(cx)).await?.filter(&mut predicate) {
                return Ok(state);
            }
        }
    }

    fn poll_state(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<S>, ReadError>> {
        let next = self.next.as_mut().map_err(|error| error.clone())?;
        let state = std::task::ready!(next.as_mut().poll(cx)).and_then(|(stored, observer)| {
            *next = next_state(observer);
            Ok(stored.state.as_ref().map(|state| (self.decode)(state, &self.core)).transpose()?)
        });
        Poll::Ready(state.inspect_err(|error| self.next = Err(error.clone())))
    }
}

impl<S> Stream for StateStream<S> {
    type Item = Result<Option<S>, ReadError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.next.is_ok() { self.poll_state(cx).map(Some) } else { Poll::Ready(None) }
    }
}

debug_by!(StateStream<S>, |stream| is_open: stream.next.is_ok());

fn next_state(mut observer: Observer) -> NextState {
    Box::pin(async move { Ok((observer.next().await?, observer)) })
}
