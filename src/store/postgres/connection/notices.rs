//! Server notices: detects commits whose wait for the synchronous standby was cancelled.
//!
//! The server reports such a commit as a success and only adds a warning, although a failover can
//! still lose the commit. The store treats the outcome as unknown, and the retry waits for the
//! standby again.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::{AsyncMessage, Connection};

use super::link::Failure;

/// The connection state derived from the server's notices.
#[derive(Clone, Default)]
pub(crate) struct Notices {
    is_wait_cancelled: Arc<AtomicBool>,
}

impl Notices {
    /// Drives a connection until the connection closes. A notice is recorded before the call that
    /// caused the notice returns.
    pub(crate) async fn watch<S, T>(self, mut connection: Connection<S, T>)
    where
        S: AsyncRead + AsyncWrite + Unpin,
        T: AsyncRead + AsyncWrite + Unpin,
    {
        while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
            // The warning has no SQLSTATE of its own, and its text depends on the locale.
            if matches!(message, AsyncMessage::Notice(notice) if notice.routine() == Some(SYNC_WAIT))
            {
                self.is_wait_cancelled.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Returns an error if a wait for the standby was cancelled on this connection.
    ///
    /// The error is permanent, because calls may share the connection and the warning does not
    /// identify the affected call.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.is_wait_cancelled.load(Ordering::Relaxed) {
            return Err(Failure::Transient(
                "the wait for the synchronous standby was cancelled".into(),
            ));
        }
        Ok(())
    }
}

/// The name of the PostgreSQL function that waits for the standby.
const SYNC_WAIT: &str = "SyncRepWaitForLSN";
