//! Detects commits whose wait for the synchronous standby was cancelled.
//!
//! The server reports such a commit as a success and only adds a warning, although a failover can
//! still lose it. The store treats it as an unknown outcome, and its retry waits again.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::{AsyncMessage, Connection};

use super::link::Failure;

/// What the server's notices have revealed about a connection.
#[derive(Clone, Default)]
pub(super) struct Notices {
    is_wait_cancelled: Arc<AtomicBool>,
}

impl Notices {
    /// Drives a connection until it ends. A notice is recorded before its call returns.
    pub(super) async fn watch<S, T>(self, mut connection: Connection<S, T>)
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

    /// Fails once a wait was cancelled. It keeps failing, because calls may share the connection
    /// and the warning does not say which of them it is about.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.is_wait_cancelled.load(Ordering::Relaxed) {
            return Err(Failure::Lost("the wait for the synchronous standby was cancelled".into()));
        }
        Ok(())
    }
}

/// The server's function that waits for the standby.
const SYNC_WAIT: &str = "SyncRepWaitForLSN";
