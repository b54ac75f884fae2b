//! The live tail of a journal: a reader that waits for new records.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use tokio::time::sleep;

use super::{Journal, JournalError, Record, Records};
use crate::codec::RemoteMessage;
use crate::deterministic::watch;
use crate::store::StoreError;

/// A reader that returns the records of a journal in order, and waits for new records. Created by
/// [`Journal::tail`].
///
/// A tail stores no offset and does not hold back [retention](Journal::set_retention). A slow tail
/// does not delay writers or other tails.
///
/// As a [`Stream`], a tail yields the results of [`next`](Self::next). The stream ends when the
/// node stops, or after it has yielded [`StoreError::Deleted`].
#[must_use = "a tail reads nothing unless it is polled"]
pub struct Tail<M> {
    /// The read in progress, or `None` once the stream has ended. The read is kept here so that
    /// cancelling `next` loses no record.
    read: Option<Read<M>>,
    journal: Arc<str>,
}

type Read<M> = Pin<Box<dyn Future<Output = Option<(Reader<M>, Item<M>)>> + Send>>;
type Item<M> = Result<Record<M>, JournalError>;

struct Reader<M> {
    records: Records<M>,
    /// The most recently announced end of the journal.
    last: watch::Receiver<u64>,
    /// Whether the previous read returned a record or skipped an unreadable record.
    has_advanced: bool,
    has_failed: bool,
}

impl<M: RemoteMessage> Journal<M> {
    /// Returns a reader that starts at the record number `from`, and waits for new records at the
    /// end of the journal.
    ///
    /// To receive only new records, start at [`newest`](Self::newest) plus one. In PostgreSQL, the
    /// appends of other nodes arrive within about 100 ms. All tails of a store share one poll.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use tellwire::journal::{Journal, JournalError};
    ///
    /// async fn print(bids: &Journal<u64>) -> Result<(), JournalError> {
    ///     let mut tail = bids.tail(1);
    ///     loop {
    ///         let bid = tail.next().await?;
    ///         println!("{}: {}", bid.number, bid.message);
    ///     }
    /// }
    /// ```
    pub fn tail(&self, from: u64) -> Tail<M> {
        let tailed = self.store.journals().tail(&self.name);
        let last = tailed.last.subscribe();
        let records = self.records(from).shared_with(tailed);
        let reader = Reader { records, last, has_advanced: false, has_failed: false };
        Tail { read: Some(reader.read()), journal: Arc::clone(&self.name) }
    }
}

impl<M: RemoteMessage> Tail<M> {
    /// Returns the next record, and waits if there is none yet.
    ///
    /// # Errors
    ///
    /// Returns [`JournalError::Stopped`] once the node stops, and otherwise the same errors as
    /// [`Records::next`]. After a store error, the next call waits for a second and tries again.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Result<Record<M>, JournalError> {
        poll_fn(|cx| self.poll_item(cx)).await.unwrap_or(Err(JournalError::Stopped))
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Item<M>>> {
        let Some(read) = &mut self.read else { return Poll::Ready(None) };
        let (reader, item) = ready!(read.as_mut().poll(cx)).unzip();
        let is_deleted = matches!(item, Some(Err(JournalError::Store(StoreError::Deleted { .. }))));
        self.read = reader.filter(|_| !is_deleted).map(Reader::read);
        Poll::Ready(item)
    }
}

impl<M: RemoteMessage> Stream for Tail<M> {
    type Item = Result<Record<M>, JournalError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_item(cx)
    }
}

impl<M: RemoteMessage> Reader<M> {
    /// Reads the next record. The future returns `None` if the node stops.
    fn read(mut self) -> Read<M> {
        Box::pin(async move {
            let core = Arc::clone(&self.records.journal().core);
            let item = tokio::select! { biased;
                () = core.tasks.closing.cancelled() => return None,
                item = self.next() => item?,
            };
            self.has_advanced = matches!(item, Ok(_) | Err(JournalError::Unreadable { .. }));
            self.has_failed = !self.has_advanced;
            Some((self, item))
        })
    }

    async fn next(&mut self) -> Option<Item<M>> {
        if self.has_failed {
            sleep(RETRY_DELAY).await;
        }
        // The end is marked as seen before each read, so that no later append is missed.
        let last = *self.last.borrow_and_update();
        let mut is_at_end = self.has_advanced && self.records.ends_at(last);
        loop {
            if is_at_end {
                self.last.changed().await.ok()?;
            }
            if let Some(item) = self.records.next().await.transpose() {
                return Some(item);
            }
            is_at_end = true;
        }
    }
}

debug_by!(Tail<M>, |tail| tail.journal);

/// The delay after a failed read, which keeps a consumer that ignores errors from spinning.
const RETRY_DELAY: Duration = Duration::from_secs(1);
