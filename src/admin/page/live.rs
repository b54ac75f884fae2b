//! The stream that keeps an open page up to date, as server-sent events.
//!
//! The number of open pages is bounded, and the oldest gives way to another one. Its browser then
//! connects anew, as it does whenever a stream ends.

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
use crate::node::seats::{Seat, Seats};

/// The seats of all open pages.
#[derive(Clone)]
pub(super) struct OpenPages(Arc<Seats>);

/// One open page.
pub(super) struct Live {
    shown: Arc<Shown>,
    next: ReusableBoxFuture<'static, Option<Arc<str>>>,
    /// Its connection ends with it.
    _seat: Seat,
}

impl OpenPages {
    /// Takes half of the connections: the others are for who opens the page, and for orchestrators.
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
