//! Liveness probe: finds out whether the process of a silent member still exists.
//!
//! The operating system accepts connections for a paused process, and refuses them for a process
//! that has died. A proxy accepts every connection, and closes it if the process behind it refuses.
//! The probe never identifies itself.
//!
//! The probe sends the start of a frame instead of a `HELLO`. It has to send something, because a
//! sidecar proxy connects to the node only after the first bytes.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::dial::dial;
use super::hello::PROBE_BYTES;
use crate::address::UniqueAddress;
use crate::node::core::Core;
use crate::node::peer::input::{DialError, LinkReader, LinkWriter};
use crate::roster::ProbeResult;
use crate::transport::TransportError;

/// The first verdict of a probe.
pub(crate) struct Liveness {
    pub(crate) result: ProbeResult,
    /// The open connection, if it may lead only to a proxy that has yet to give up.
    pub(crate) connection: Option<ProbeConnection>,
}

/// The connection of a probe.
pub(crate) struct ProbeConnection {
    reader: LinkReader,
    writer: LinkWriter,
}

impl Core {
    /// Dials the address of `node`, with the timeout `limit`.
    pub(crate) async fn probe_liveness(&self, node: &UniqueAddress, limit: Duration) -> Liveness {
        match dial(self, node.address(), limit).await {
            Ok(link) => {
                let (reader, writer) = link.split();
                let mut connection = ProbeConnection { reader, writer };
                if timeout(limit / 4, connection.greet()).await.unwrap_or(true) {
                    let connection = Some(connection).filter(|_| !self.is_linked_to(node));
                    return Liveness { result: ProbeResult::Accepted, connection };
                }
            }
            Err(DialError::Transport(TransportError::Unreachable { source, .. }))
                if matches!(
                    source.kind(),
                    ErrorKind::ConnectionRefused
                        | ErrorKind::ConnectionReset
                        | ErrorKind::UnexpectedEof
                ) => {}
            Err(_) => return ProbeResult::Unreachable.into(),
        }
        self.judge_refusal(node).into()
    }

    /// Keeps reading from an accepted probe. Returns a new verdict if the connection is closed.
    pub(crate) async fn watch_probe(
        &self,
        node: &UniqueAddress,
        mut connection: ProbeConnection,
    ) -> Option<ProbeResult> {
        // A running node closes the connection itself, after its handshake timeout.
        let limit = PROXY_TIMEOUT.min(self.settings.association.handshake_timeout * 3 / 4);
        let is_open = timeout(limit, connection.receives_data()).await.unwrap_or(true);
        (!is_open).then(|| self.judge_refusal(node))
    }

    /// A process with an open link has not died, even if its listener has failed.
    fn judge_refusal(&self, node: &UniqueAddress) -> ProbeResult {
        if self.is_linked_to(node) { ProbeResult::Unreachable } else { ProbeResult::Refused }
    }

    fn is_linked_to(&self, node: &UniqueAddress) -> bool {
        self.live_incarnation(node.address()).as_ref() == Some(node)
    }
}

impl ProbeConnection {
    /// Sends the bytes for which a proxy may wait before it dials, and then waits for data.
    async fn greet(&mut self) -> bool {
        self.writer.write_all(PROBE_BYTES).await.is_ok()
            && self.writer.flush().await.is_ok()
            && self.receives_data().await
    }

    /// Returns `true` when data arrives, and `false` when the connection ends.
    async fn receives_data(&mut self) -> bool {
        matches!(self.reader.read(&mut [0]).await, Ok(1..))
    }
}

impl From<ProbeResult> for Liveness {
    fn from(result: ProbeResult) -> Self {
        Self { result, connection: None }
    }
}

/// How long a proxy may keep dialling a dead process. HAProxy retries for 3 s.
const PROXY_TIMEOUT: Duration = Duration::from_millis(3_500);
