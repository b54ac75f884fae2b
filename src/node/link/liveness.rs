//! Liveness probe: finds out whether the process of a silent member still exists.
//!
//! The probe only connects, and never identifies itself. The operating system accepts connections
//! for a paused process, and refuses them for a process that has died.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use super::dial::dial;
use crate::address::UniqueAddress;
use crate::node::core::Core;
use crate::node::peer::input::DialError;
use crate::roster::ProbeResult;
use crate::transport::TransportError;

impl Core {
    /// Dials the address of `node`, with the timeout `limit`.
    pub(crate) async fn probe_liveness(
        &self,
        node: &UniqueAddress,
        limit: Duration,
    ) -> ProbeResult {
        match dial(self, node.address(), limit).await {
            Ok(link) => {
                // A dying process or a proxy can accept the connection, and then closes it.
                let (mut reader, _writer) = link.split();
                if matches!(timeout(limit / 4, reader.read(&mut [0])).await, Err(_) | Ok(Ok(1..))) {
                    return ProbeResult::Accepted;
                }
            }
            Err(DialError::Transport(TransportError::Unreachable { source, .. }))
                if matches!(
                    source.kind(),
                    ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset
                ) => {}
            Err(_) => return ProbeResult::Unreachable,
        }
        // A process with an open link has not died, even if its listener has failed.
        if self.live_incarnation(node.address()).as_ref() == Some(node) {
            ProbeResult::Unreachable
        } else {
            ProbeResult::Refused
        }
    }
}
