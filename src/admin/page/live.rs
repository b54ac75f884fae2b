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

use super::overview::OverviewCache;
use crate::node::admission::{ConnectionSlot, ConnectionSlots};

/// The connection slots for live streams.
#[derive(Clone)]
pub(super) struct StreamSlots(Arc<ConnectionSlots>);

/// The update stream of an open dashboard.
pub(super) struct LiveStream {
    overviews: Arc<OverviewCache>,
    next: ReusableBoxFuture<'static, Option<Arc<str>>>,
    /// The stream's slot. Losing the slot closes the connection.
    _slot: ConnectionSlot,
}

impl StreamSlots {
    /// Limits live streams to half of `connections`. The other half stays available for page loads
    /// and orchestrator probes.
    pub(super) fn new(connections: usize, log_lines: u32) -> Self {
        Self(ConnectionSlots::new("the dashboard", connections / 2, "open dashboards", log_lines))
    }
}

pub(super) async fn live(
    State(overviews): State<Arc<OverviewCache>>,
    Extension(slots): Extension<StreamSlots>,
    Extension(connection): Extension<Arc<ConnectionSlot>>,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, StatusCode> {
    let slot = slots.0.acquire_linked(&connection).ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let next = ReusableBoxFuture::new(next_overview(Arc::clone(&overviews), true));
    Ok(Sse::new(LiveStream { overviews, next, _slot: slot }).keep_alive(KeepAlive::default()))
}

async fn next_overview(overviews: Arc<OverviewCache>, is_first: bool) -> Option<Arc<str>> {
    if !is_first {
        tokio::time::sleep(overviews.refresh_interval()).await;
    }
    overviews.latest().await
}

impl Stream for LiveStream {
    type Item = Result<Event, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(overview) = ready!(self.next.poll(cx)) else { return Poll::Ready(None) };
        let overviews = Arc::clone(&self.overviews);
        self.next.set(next_overview(overviews, false));
        Poll::Ready(Some(Ok(Event::default().data(&*overview))))
    }
}
