//! Live dashboard updates, streamed as server-sent events.
//!
//! The number of open streams is bounded, and a new stream evicts the oldest stream. The evicted
//! browser then reconnects, as it does whenever a stream ends.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use futures_core::Stream;
use tokio_util::sync::ReusableBoxFuture;

use super::overview::Shown;
use crate::node::admission::{Seat, Seats};

/// The connection slots for live streams.
#[derive(Clone)]
pub(super) struct OpenPages(Arc<Seats>);

/// The update stream of an open dashboard.
pub(super) struct Live {
    shown: Arc<Shown>,
    next: ReusableBoxFuture<'static, Option<Arc<str>>>,
    /// The stream's slot. Losing the slot closes the connection.
    _seat: Seat,
}

impl OpenPages {
    /// Limits live streams to half of `connections`. The other half stays available for page loads
    /// and orchestrator probes.
    pub(super) fn new(connections: usize, log_lines: u32) -> Self {
        Self(Seats::new("the page", connections / 2, "open pages", log_lines))
    }
}

pub(super) async fn live(
    State(shown): State<Arc<Shown>>,
    Extension(open): Extension<OpenPages>,
    Extension(connection): Extension<Arc<Seat>>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, StatusCode> {
    let seat = open.0.take_beside(&connection).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let next = ReusableBoxFuture::new(following(Arc::clone(&shown), true));
    Ok(Sse::new(Live { shown, next, _seat: seat }).keep_alive(KeepAlive::default()))
}

async fn following(shown: Arc<Shown>, is_first: bool) -> Option<Arc<str>> {
    if !is_first {
        tokio::time::sleep(shown.every()).await;
    }
    shown.latest().await
}

impl Stream for Live {
    type Item = Result<Event, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(overview) = ready!(self.next.poll(cx)) else { return Poll::Ready(None) };
        let shown = Arc::clone(&self.shown);
        self.next.set(following(shown, false));
        Poll::Ready(Some(Ok(Event::default().data(&*overview))))
    }
}
