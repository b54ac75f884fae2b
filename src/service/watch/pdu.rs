//! Wire messages of the death watch protocol.
//!
//! All messages are sent to `/system/watch`, except for `Ended`, which is sent to the watcher's
//! path.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Cause, Terminated};
use crate::codec::{Bincode, RemoteMessage};
use crate::path::PathError;

/// A message about a single watch. `number` identifies the watch between the two nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum WatchPdu {
    /// Requests a notification when the actor at the receiver's local `path` terminates.
    /// `registration` identifies the actor, if already known.
    Watch { number: u64, path: String, registration: Option<u64> },
    /// Confirms a watch, and names the registration being watched.
    Watching { number: u64, registration: u64 },
    /// Reports that the watched actor has terminated.
    Ended { number: u64, cause: Cause },
    /// Cancels a watch.
    Unwatch { number: u64 },
}

/// The wire form of a [`Terminated`]. An entity's key is appended to the path after a `#`, which
/// cannot occur in a path.
#[derive(Serialize, Deserialize)]
pub(super) struct TerminatedWire {
    path: String,
    cause: Cause,
}

impl From<Terminated> for TerminatedWire {
    fn from(Terminated { path, key, cause, .. }: Terminated) -> Self {
        let path = key.map_or_else(|| path.to_string(), |key| format!("{path}#{key}"));
        Self { path, cause }
    }
}

impl TryFrom<TerminatedWire> for Terminated {
    type Error = PathError;

    fn try_from(TerminatedWire { path, cause }: TerminatedWire) -> Result<Self, PathError> {
        let (path, key) =
            path.split_once('#').map_or((&*path, None), |(path, key)| (path, Some(key)));
        Ok(Self { path: path.parse()?, key: key.map(Arc::from), cause, incarnation: None })
    }
}

impl RemoteMessage for WatchPdu {
    const MANIFEST: &'static str = "tellwire.v1.Watch";
    type Codec = Bincode;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Codec, encode};

    fn bytes<M: RemoteMessage>(message: &M) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(message, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn wire_format_is_stable() {
        let watch =
            |registration| WatchPdu::Watch { number: 7, path: "/a".to_owned(), registration };
        assert_eq!(bytes(&watch(None)), b"\x00\x07\x02/a\x00");
        assert_eq!(bytes(&watch(Some(12))), b"\x00\x07\x02/a\x01\x0c");
        assert_eq!(bytes(&WatchPdu::Watching { number: 7, registration: 12 }), [1, 7, 12]);
        assert_eq!(bytes(&WatchPdu::Unwatch { number: 7 }), [3, 7]);
        let causes = [
            Cause::Stopped,
            Cause::NodeLeft,
            Cause::NodeDowned,
            Cause::NodeRestarted,
            Cause::Unreachable,
            Cause::Unknown,
            Cause::Unwatchable,
            Cause::Panicked,
        ];
        for (index, cause) in (0..).zip(causes) {
            assert_eq!(bytes(&WatchPdu::Ended { number: 7, cause }), [2, 7, index]);
            let path = "/a".parse().unwrap();
            let terminated = Terminated { path, key: None, cause, incarnation: Some(12) };
            assert_eq!(bytes(&terminated), [2, b'/', b'a', index]);
        }
    }

    #[test]
    fn terminated_round_trips_entity_key() {
        for key in [None, Some("ada"), Some(""), Some("#a/#b")] {
            let key = key.map(Arc::from);
            let path = "/entity/a".parse().unwrap();
            let terminated = Terminated { path, key, cause: Cause::Stopped, incarnation: None };
            let decoded: Terminated = Bincode::decode(&bytes(&terminated)).unwrap();
            assert_eq!(decoded, terminated);
        }
    }
}
