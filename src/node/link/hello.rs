//! Handshake frame reading, and the errors that can occur before a valid `Hello` arrives.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::AsyncReadExt;

use crate::association::control::{Hello, VERSION, decode_pdu};
use crate::frame::{ClusterFrame, FrameFault};
use crate::node::peer::input::LinkReader;
use crate::transport::{LinkError, LinkErrorKind, classify};
use crate::wire::{FrameDecoder, FrameError, HelloPrefix, other_protocol};

/// Reads the first frame of a link, which must be a `Hello` with a supported protocol version.
pub(super) async fn read_hello(
    reader: &mut LinkReader,
    decoder: &mut FrameDecoder,
) -> Result<(HelloPrefix, Hello), HelloError> {
    let hello = read_frame(reader, decoder, |frame| match frame {
        ClusterFrame::Hello(versions, body) => {
            if !(versions.min_version..=versions.max_version).contains(&VERSION) {
                return Err(HelloError::Version(versions.min_version, versions.max_version));
            }
            Ok((versions, decode_pdu(body).map_err(FrameFault::from)?))
        }
        _ => Err(FrameFault::OutOfTurn.into()),
    });
    let hello = hello.await;
    // Port probes, such as the health checks of load balancers, close the connection without
    // sending anything.
    let was_silent = decoder.unread().is_empty() || decoder.unread() == PROBE_BYTES;
    hello.map_err(
        |error| if was_silent && error.is_disconnect() { HelloError::Silent } else { error },
    )
}

/// Reads the next frame, and returns the result of passing the frame to `parse`.
pub(super) async fn read_frame<T>(
    reader: &mut LinkReader,
    decoder: &mut FrameDecoder,
    parse: impl Fn(ClusterFrame<'_>) -> Result<T, HelloError>,
) -> Result<T, HelloError> {
    loop {
        if let Some(raw) = decoder.next_frame().map_err(FrameFault::from)? {
            return parse(ClusterFrame::parse(raw)?);
        }
        match reader.read(decoder.space()).await? {
            0 => return Err(HelloError::Ended),
            bytes => decoder.filled(bytes),
        }
    }
}

/// The reason why no valid Hello was read.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    #[error(
        "no common protocol version: the peer supports {0} to {1}, and this node supports \
         {VERSION}"
    )]
    Version(u8, u8),
    /// The link ended before its first byte, or was a liveness probe.
    #[error("the peer closed the connection without sending data")]
    Silent,
    #[error("the idle connection was evicted in favor of new connections")]
    Evicted,
    #[error(
        "the peer did not identify itself within {0:?}; if it is a node, the network may be \
         dropping large packets (MTU)"
    )]
    Timeout(Duration),
    #[error("the link ended")]
    Ended,
    #[error(transparent)]
    Fault(#[from] FrameFault),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl HelloError {
    /// Describes the peer's protocol, if the peer speaks a foreign protocol.
    ///
    /// The description omits the bytes that were read, because each probe of a port scanner would
    /// otherwise be reported as a separate problem.
    pub(super) fn other_protocol(&self) -> Option<&'static str> {
        match self {
            Self::Fault(FrameFault::Frame(FrameError::TooLarge { length, .. })) => {
                Some(other_protocol(*length).unwrap_or(UNKNOWN_PROTOCOL))
            }
            Self::Fault(_) => Some(UNKNOWN_PROTOCOL),
            _ => None,
        }
    }

    /// Returns whether the error indicates an incompatible or unauthenticated peer, rather than a
    /// broken link.
    pub(super) fn is_peer_fault(&self) -> bool {
        match self {
            Self::Version(..) | Self::Fault(_) => true,
            Self::Io(error) => error.kind() == ErrorKind::PermissionDenied,
            Self::Ended | Self::Silent | Self::Evicted | Self::Timeout(_) => false,
        }
    }

    /// Returns whether the peer has started a TLS handshake.
    pub(super) fn is_tls(&self) -> bool {
        let is_tls =
            |fault: FrameFault| LinkError::from(fault).kind() == LinkErrorKind::TlsMismatch;
        matches!(self, Self::Fault(fault) if is_tls(*fault))
    }

    /// Returns whether the peer has closed or reset the connection.
    pub(super) fn is_disconnect(&self) -> bool {
        let is_reset = |error: &std::io::Error| error.kind() == ErrorKind::ConnectionReset;
        matches!(self, Self::Ended) || matches!(self, Self::Io(error) if is_reset(error))
    }
}

impl From<HelloError> for LinkError {
    fn from(error: HelloError) -> Self {
        let kind = match error {
            HelloError::Io(error) => return classify(&error),
            HelloError::Fault(fault) => return fault.into(),
            HelloError::Version(..) => LinkErrorKind::Refused,
            HelloError::Timeout(_) | HelloError::Evicted => LinkErrorKind::Timeout,
            HelloError::Silent | HelloError::Ended => LinkErrorKind::Closed,
        };
        Self::new(kind, error.to_string())
    }
}

/// What a liveness probe sends: the start of a frame, for whose end every version keeps waiting.
/// The bytes are enough for a proxy to rule out HTTP.
pub(super) const PROBE_BYTES: &[u8] = b"\0\0\0\x40tellwire liveness probe\r\n";
/// The error message for a dialler whose frames are not part of a handshake.
const UNKNOWN_PROTOCOL: &str = "the peer does not speak the tellwire protocol";
