//! Wire messages of streamed replies. Requests are sent to `/system/stream` on the producer's node.
//!
//! Batches are numbered, instead of items, because a repeated request then gets exactly the same
//! reply. Each side of an idle stream sends a heartbeat every 5 s, and gives up after 30 s of
//! silence.

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::codec::{Bincode, Bytes, RemoteMessage};

/// The reply to an ask that the actor answers with a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::service) struct StreamOpened {
    /// The producer's node, which differs from the asked node if the ask was forwarded.
    pub(super) address: Address,
    /// A random number. Whoever knows it may read the stream.
    pub(super) id: u128,
}

/// A message from the consumer to the producer's node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum StreamPdu {
    /// An ask for the batch with this number, which also acknowledges the previous batch. The reply
    /// is a [`PullReply`].
    Pull { id: u128, batch: u64 },
    /// The consumer still exists, but has no room for another batch.
    KeepAlive { id: u128 },
    /// The consumer has read the end of the stream, or was dropped.
    Close { id: u128 },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum PullReply {
    Batch(Batch),
    /// The node has no such stream, or no such batch.
    Unknown,
}

/// Consecutive items. An empty batch without an end only shows that the producer is alive.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Batch {
    pub(super) runs: Vec<Run>,
    pub(super) end: Option<End>,
}

/// Consecutive items with the same wire name.
///
/// A run without items announces the [format](crate::format) of the following items, in place of
/// its wire name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) wire_name: String,
    /// Each item is a big-endian `u32` length, followed by the payload.
    pub(super) items: Bytes,
}

/// How the producer has ended a stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum End {
    Finished,
    Failed(String),
    /// The sender was dropped without a call to `finish` or `fail`, or its node is stopping.
    Aborted,
}

impl Run {
    /// Appends an item, which must be smaller than 4 GiB.
    pub(super) fn push(&mut self, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        self.items.0.extend_from_slice(&length.to_be_bytes());
        self.items.0.extend_from_slice(payload);
    }

    /// Returns the item that starts at `offset`, and the offset of the next item. Returns `None` if
    /// the run is malformed.
    pub(super) fn item_at(&self, offset: usize) -> Option<(&[u8], usize)> {
        let (length, rest) = self.items.0.get(offset..)?.split_first_chunk()?;
        let (item, rest) = rest.split_at_checked(u32::from_be_bytes(*length).try_into().ok()?)?;
        Some((item, self.items.0.len() - rest.len()))
    }
}

impl RemoteMessage for StreamOpened {
    const MANIFEST: &'static str = "tellwire.v1.StreamOpened";
    type Codec = Bincode;
}

impl RemoteMessage for StreamPdu {
    const MANIFEST: &'static str = "tellwire.v1.Stream";
    type Codec = Bincode;
}

impl RemoteMessage for PullReply {
    const MANIFEST: &'static str = "tellwire.v1.StreamBatch";
    type Codec = Bincode;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(message: &impl RemoteMessage) -> Vec<u8> {
        let mut bytes = Vec::new();
        crate::codec::encode(message, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn wire_format_is_stable() {
        let opened = StreamOpened { address: "mem://S@a:1".parse().unwrap(), id: 7 };
        assert_eq!(encoded(&opened), b"\x0bmem://S@a:1\x07");
        assert_eq!(encoded(&StreamPdu::Pull { id: 7, batch: 2 }), [0, 7, 2]);
        assert_eq!(encoded(&StreamPdu::KeepAlive { id: 7 }), [1, 7]);
        assert_eq!(encoded(&StreamPdu::Close { id: 7 }), [2, 7]);
        let mut run = Run { wire_name: "a:b".to_owned(), ..Run::default() };
        run.push(b"hi");
        let batch = Batch { runs: vec![run], end: Some(End::Failed("x".to_owned())) };
        assert_eq!(
            encoded(&PullReply::Batch(batch)),
            b"\0\x01\x03a:b\x06\0\0\0\x02hi\x01\x01\x01x"
        );
    }

    #[test]
    fn malformed_run_yields_no_item() {
        for items in [&[0, 0, 0][..], &[0, 0, 0, 2, 1], &[255; 9]] {
            let run = Run { wire_name: String::new(), items: Bytes(items.to_vec()) };
            assert!(run.item_at(0).is_none() && run.item_at(100).is_none());
        }
    }
}
