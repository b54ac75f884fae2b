//! Reads of committed states and rows, from the caller's side.

use std::time::Duration;

use tokio::time::sleep;

use super::reference::{EntityRef, MAX_RETRY_DELAY, MIN_RETRY_DELAY};
use crate::backoff::Backoff;
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::clock::{deadline_after, now};
use crate::node::{AskError, TellError};
use crate::service::entity::error::ReadError;
use crate::service::entity::pdu::query::Query;
use crate::service::entity::pdu::rows::{ReadRows, RowRange, RowSelection};
use crate::service::entity::pdu::states::{Read, ReadAnswer, Refusal, Rows, Subject, Versioned};

impl EntityRef {
    pub(crate) async fn read_state(
        &self,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Versioned, ReadError> {
        match self.read_anywhere(&Read { accepted, subject: Subject::State }, wait).await? {
            ReadAnswer::State(state) => Ok(state),
            _ => Err(malformed()),
        }
    }

    /// Reads a page of the entity's kind. The key only chooses the host.
    pub(crate) async fn read_page(
        &self,
        accepted: Vec<String>,
        query: Query,
        wait: Duration,
    ) -> Result<Rows, ReadError> {
        let max_bytes = self.core().settings.inbound.max_message;
        if query.size() > max_bytes {
            let error = TellError::TooLarge { size: query.size(), limit: max_bytes };
            return Err(ReadError::Route(AskError::Tell(error).into()));
        }
        let selection = query.into_selection(self.kind()).ok_or(ReadError::CursorMismatch)?;
        let subject = Subject::Page { selection, max_bytes };
        match self.read_anywhere(&Read { accepted, subject }, wait).await? {
            ReadAnswer::Page(rows) => Ok(rows),
            _ => Err(malformed()),
        }
    }

    pub(crate) async fn read_row_page(
        &self,
        collection: &str,
        range: RowRange,
        accepted: Vec<String>,
        wait: Duration,
    ) -> Result<Rows, ReadError> {
        let max_bytes = self.core().settings.inbound.max_message;
        let selection = RowSelection { collection: collection.to_owned(), range, max_bytes };
        match self.read_anywhere(&ReadRows { accepted, selection }, wait).await? {
            ReadAnswer::Page(rows) => Ok(rows),
            _ => Err(malformed()),
        }
    }

    /// Asks any host, and retries a failure of the store, or briefly an incomplete index.
    async fn read_anywhere(
        &self,
        read: &(impl RemoteMessage + Sync),
        wait: Duration,
    ) -> Result<ReadAnswer, ReadError> {
        let host = self.for_reads();
        let deadline = deadline_after(wait);
        let index_deadline = deadline_after(wait.min(INDEX_PATIENCE));
        let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
        let mut remaining = wait;
        let mut last: Option<ReadError> = None;
        loop {
            let refusal = match host.ask(read, remaining).await {
                Ok(ReadAnswer::Refused(refusal)) => refusal,
                Ok(answer) => return Ok(answer),
                Err(error) => return Err(last.unwrap_or(error.into())),
            };
            let delay = backoff.next_delay();
            match refusal {
                Refusal::Store(_) if now() + delay < deadline => {}
                Refusal::IndexBuilding(_) if now() + delay < index_deadline => {}
                _ => return Err(refusal.into()),
            }
            last = Some(refusal.into());
            sleep(delay).await;
            remaining = deadline.saturating_duration_since(now());
        }
    }
}

impl From<Refusal> for ReadError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotReadable => Self::NotReadable,
            Refusal::UnknownManifest => {
                Self::Route(AskError::Failed(Reason::UnknownManifest).into())
            }
            Refusal::UnknownIndex(name) => Self::UnknownIndex(name),
            Refusal::IndexBuilding(name) => Self::IndexBuilding(name),
            Refusal::NeedsIndex => Self::NeedsIndex,
            Refusal::TooMany => Self::TooMany,
            Refusal::Store(error) => Self::Store(error),
            Refusal::UnknownCollection(name) => Self::UnknownCollection(name),
        }
    }
}

fn malformed() -> ReadError {
    ReadError::Route(AskError::Failed(Reason::Malformed).into())
}

/// How long a query waits for its index, which covers the build for a small kind.
const INDEX_PATIENCE: Duration = Duration::from_secs(2);
