//! Message recordings: the timestamped messages of an association, as returned by a node and as
//! stored in a file.
//!
//! A file contains a JSON document per line: a [`RecordingHead`], followed by the messages.

use serde::{Deserialize, Serialize};

use super::buffer::Batch;
use super::report::address_of;

/// The messages that an association has carried since the previous query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Recording {
    /// The messages, oldest first.
    pub messages: Vec<RecordedMessage>,
    /// The number of messages that arrived too fast to be recorded.
    pub missed: u64,
    /// The sequence number of the last message, from which the next query resumes.
    pub last: u64,
}

/// A recorded message of an association.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecordedMessage {
    /// The time at which the message was sent or received, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The direction of the message, as seen by the recording node.
    pub way: Direction,
    /// The kind of the message.
    pub kind: MessageKind,
    /// The correlation number that an ask shares with its reply, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ask: Option<String>,
    /// The path of the receiving actor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The key of the receiving entity, if the recording includes payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entity: Option<String>,
    /// The path of the sending actor, if the message names a sender.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
    /// The wire name of the message, such as `json:shop.v1.AddItem`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wire_name: Option<String>,
    /// The wire name followed by the sender's schema hashes and layouts, if the sender has
    /// announced them and the recording includes payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// The size of the payload, in bytes.
    pub size: u64,
    /// For a gap, the number of missing messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
    /// The payload, if the message is encoded as JSON. For a failure, the reason why the ask has no
    /// reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The payload in hexadecimal, if the payload is not stored in `text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hex: Option<String>,
}

/// The header in the first line of a recording file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecordingHead {
    /// The version of the file format, currently 1.
    pub recording: u32,
    /// The recording node.
    pub node: String,
    /// The peer of the recorded association.
    pub with: String,
}

/// The direction of a recorded message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From the peer to the recording node.
    #[default]
    Received,
    /// From the recording node to the peer.
    Sent,
}

/// The kind of a recorded message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MessageKind {
    /// A message that expects no reply.
    #[default]
    Tell,
    /// A message that expects a reply.
    Ask,
    /// The reply to an ask.
    Reply,
    /// The failure of an ask, with the reason as text.
    Failure,
    /// A placeholder for messages that are missing from the recording.
    Gap,
}

impl RecordingHead {
    /// Creates the header for a recording of the association between `node` and its peer `with`.
    #[must_use]
    pub fn new(node: impl Into<String>, with: impl Into<String>) -> Self {
        Self { recording: 1, node: node.into(), with: with.into() }
    }

    /// Returns the address of the recording node, without the incarnation.
    #[must_use]
    pub fn address(&self) -> &str {
        address_of(&self.node)
    }
}

impl RecordedMessage {
    /// Returns the encoded payload, if the recording includes payloads.
    #[must_use]
    pub fn payload(&self) -> Option<Vec<u8>> {
        match (&self.text, &self.hex) {
            (Some(text), _) => Some(text.clone().into_bytes()),
            (None, Some(hex)) => hex::decode(hex).ok(),
            (None, None) => None,
        }
    }

    /// Creates a placeholder for `missed` messages that were not recorded. Pass 0 if the number is
    /// unknown.
    #[must_use]
    pub fn gap(missed: u64) -> Self {
        Self { kind: MessageKind::Gap, missed: Some(missed), ..Self::default() }
    }

    /// Removes the payload, its format and the entity key. A failure of size 0 keeps its text,
    /// because the text comes from the node and not from an actor.
    pub(super) fn strip_payload(&mut self) {
        if self.kind != MessageKind::Failure || self.size > 0 {
            (self.text, self.hex, self.entity, self.format) = (None, None, None, None);
        }
    }

    /// Stores the encoded payload, as text or in hexadecimal.
    pub(super) fn set_payload(&mut self, payload: &[u8]) {
        let is_json = self.wire_name.as_ref().is_some_and(|name| name.starts_with("json:"));
        match std::str::from_utf8(payload) {
            // JSON escapes a control character with up to six bytes, so such payloads are stored in
            // hexadecimal.
            Ok(text) if is_json && text.bytes().all(|byte| byte >= b' ' || byte == b'\n') => {
                self.text = Some(text.to_owned());
            }
            _ => self.hex = Some(hex::encode(payload)),
        }
    }
}

impl From<Batch<RecordedMessage>> for Recording {
    fn from(Batch { entries, missed, last }: Batch<RecordedMessage>) -> Self {
        Self { messages: entries, missed, last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_survives_json_round_trip() {
        let json = &b"{\"sku\":\"t\xc3\xa9\"}\n"[..];
        for (format, payload) in
            [("json", json), ("json", b"\xff"), ("json", b"\0"), ("cbor", b""), ("cbor", b"\0a")]
        {
            let wire_name = Some(format!("{format}:shop.v1.AddItem"));
            let mut message = RecordedMessage { wire_name, ..RecordedMessage::default() };
            message.set_payload(payload);
            let line = serde_json::to_string(&message).unwrap();
            let read: RecordedMessage = serde_json::from_str(&line).unwrap();
            assert_eq!(read.payload().as_deref(), Some(payload), "{line}");
        }
        let broken = |hex: &str| RecordedMessage { hex: Some(hex.into()), ..Default::default() };
        assert_eq!((broken("0").payload(), broken("0g").payload()), (None, None));
    }
}
