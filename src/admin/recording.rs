//! Messages that an association has carried, with their times: as a node answers, and as a file
//! keeps them.
//!
//! A file has a JSON document on each line: a [`RecordingHead`], then the messages.

use serde::{Deserialize, Serialize};

use super::record::Found;
use super::report::address_of;

/// What an association has carried since the last question.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Recording {
    /// The messages, the oldest first.
    pub messages: Vec<RecordedMessage>,
    /// How many came too fast to be recorded.
    pub missed: u64,
    /// The number of the last message; the next question asks after it.
    pub last: u64,
}

/// A message that an association has carried.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecordedMessage {
    /// When it passed, in milliseconds since 1970.
    pub time_ms: u64,
    /// Which way it went, as the node sees it that was asked.
    pub way: Way,
    /// What it is.
    pub kind: MessageKind,
    /// What an ask and its reply have in common.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ask: Option<String>,
    /// The actor that it is for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The key of the entity that it is for, if it was recorded with payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entity: Option<String>,
    /// The actor that has sent it, if it said so.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
    /// Its wire name: `json:shop.v1.AddItem`, say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wire_name: Option<String>,
    /// Its size in bytes.
    pub size: u64,
    /// How many messages are missing in a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
    /// The message as it travelled, where that is JSON, or why an ask has no reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The message in hexadecimal digits, in any other format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hex: Option<String>,
}

/// The first line of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecordingHead {
    /// The version of the format, which is 1.
    pub recording: u32,
    /// The node that was asked.
    pub node: String,
    /// Its peer.
    pub with: String,
}

/// Which way a message went.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Way {
    /// To the node that was asked.
    #[default]
    Received,
    /// To its peer.
    Sent,
}

/// What a message is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MessageKind {
    /// A tell.
    #[default]
    Tell,
    /// A tell that waits for a reply.
    Ask,
    /// The reply to an ask.
    Reply,
    /// Why an ask has none, in words.
    Failure,
    /// No message, but the place of some that are missing.
    Gap,
}

impl RecordingHead {
    /// Begins a file about an association.
    #[must_use]
    pub fn new(node: impl Into<String>, with: impl Into<String>) -> Self {
        Self { recording: 1, node: node.into(), with: with.into() }
    }

    /// Returns the address of the node that was asked, without its incarnation.
    #[must_use]
    pub fn address(&self) -> &str {
        address_of(&self.node)
    }
}

impl RecordedMessage {
    /// Returns the message as it travelled, if it was recorded with payloads.
    #[must_use]
    pub fn payload(&self) -> Option<Vec<u8>> {
        match (&self.text, &self.hex) {
            (Some(text), _) => Some(text.clone().into_bytes()),
            (None, Some(hex)) => from_hex(hex),
            (None, None) => None,
        }
    }

    /// Makes the entry that stands for messages which were not recorded; 0 if nobody knows how
    /// many.
    #[must_use]
    pub fn gap(missed: u64) -> Self {
        Self { kind: MessageKind::Gap, missed: Some(missed), ..Self::default() }
    }

    /// Takes away what the message says. A failure without a size is in the words of the node.
    pub(super) fn strip(&mut self) {
        if self.kind != MessageKind::Failure || self.size > 0 {
            (self.text, self.hex, self.entity) = (None, None, None);
        }
    }

    /// Adds the message as it travelled.
    pub(super) fn put(&mut self, payload: &[u8]) {
        let is_json = self.wire_name.as_ref().is_some_and(|name| name.starts_with("json:"));
        match std::str::from_utf8(payload) {
            // In JSON, a letter below the space may take six bytes.
            Ok(text) if is_json && text.bytes().all(|byte| byte >= b' ' || byte == b'\n') => {
                self.text = Some(text.to_owned());
            }
            _ => self.hex = Some(to_hex(payload)),
        }
    }
}

/// Fast enough for the task that reads the link.
fn to_hex(bytes: &[u8]) -> String {
    let mut hex = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        hex.extend(
            [byte >> 4, byte & 15].map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])),
        );
    }
    hex
}

fn from_hex(hex: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u32>> = hex.chars().map(|digit| digit.to_digit(16)).collect();
    let pairs = digits.filter(|digits| digits.len() % 2 == 0)?;
    pairs.chunks(2).map(|pair| u8::try_from(pair[0] * 16 + pair[1]).ok()).collect()
}

impl From<Found<RecordedMessage>> for Recording {
    fn from(Found { entries, missed, last }: Found<RecordedMessage>) -> Self {
        Self { messages: entries, missed, last }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_comes_back_as_it_was() {
        let json = &b"{\"sku\":\"t\xc3\xa9\"}\n"[..];
        for (format, payload) in
            [("json", json), ("json", b"\xff"), ("json", b"\0"), ("cbor", b""), ("cbor", b"\0a")]
        {
            let wire_name = Some(format!("{format}:shop.v1.AddItem"));
            let mut message = RecordedMessage { wire_name, ..RecordedMessage::default() };
            message.put(payload);
            let line = serde_json::to_string(&message).unwrap();
            let read: RecordedMessage = serde_json::from_str(&line).unwrap();
            assert_eq!(read.payload().as_deref(), Some(payload), "{line}");
        }
        let broken = |hex: &str| RecordedMessage { hex: Some(hex.into()), ..Default::default() };
        assert_eq!((broken("0").payload(), broken("0g").payload()), (None, None));
    }
}
