//! Recording files: reading, writing, and formatting their messages for display.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;

use serde::Serialize;
use tellwire::admin::{Direction, MessageKind, RecordedMessage, RecordingHead};
use tellwire::node::Encoded;
use tellwire_proto::config::decode_text;

use crate::error::CliError;
use crate::json_text::compact;
use crate::output::{format_time, json, line};

/// The parsed contents of a recording file.
pub(crate) struct RecordingFile {
    pub(crate) header: RecordingHead,
    pub(crate) messages: Vec<RecordedMessage>,
    /// Whether the last line is truncated.
    is_truncated: bool,
}

/// A recording file that is open for writing.
pub(crate) struct RecordingWriter<'a> {
    path: &'a Path,
    file: File,
}

impl RecordingFile {
    pub(crate) fn read(path: &Path) -> Result<Self, CliError> {
        let file_error = |reason: String| CliError::in_file(path, reason);
        let bytes = std::fs::read(path).map_err(|error| file_error(error.to_string()))?;
        let text = decode_text(&bytes).map_err(|error| file_error(error.to_string()))?;
        let lines = text.lines().enumerate();
        let mut lines = lines.filter(|(_, line)| !line.trim().is_empty()).peekable();
        let header = lines.next().and_then(|(_, line)| serde_json::from_str(line).ok());
        let header: RecordingHead = header.unwrap_or_default();
        match header.recording {
            0 => {
                return Err(file_error(
                    "not a recording; create one with `tellwire record --to FILE`".to_owned(),
                ));
            }
            1 => {}
            version => {
                return Err(file_error(format!(
                    "unsupported recording version {version}; expected version 1"
                )));
            }
        }
        let mut messages = Vec::new();
        let mut is_truncated = false;
        while let Some((number, line)) = lines.next() {
            match serde_json::from_str(line) {
                Ok(message) => messages.push(message),
                Err(_) if lines.peek().is_none() => is_truncated = true,
                // The parser's error text is omitted, because the text may quote a payload.
                Err(error) => {
                    let line = number + 1;
                    let column = error.column();
                    return Err(file_error(format!(
                        "invalid message at line {line}, column {column}"
                    )));
                }
            }
        }
        Ok(Self { header, messages, is_truncated })
    }

    /// Prints the contents of the file.
    pub(crate) fn print(&self, as_json: bool) -> Result<(), CliError> {
        if as_json {
            return self.messages.iter().try_for_each(json);
        }
        line(&format!("messages between {} and {}", self.header.address(), self.header.with))?;
        self.messages.iter().try_for_each(|message| line(&format_message(message)))?;
        if self.is_truncated { line("the last line of the file is truncated") } else { Ok(()) }
    }

    /// Returns the number of messages that were not recorded or were truncated. A gap of unknown
    /// size counts as 1.
    pub(crate) fn gaps(&self) -> u64 {
        let missed = self.messages.iter().filter_map(|message| message.missed);
        let missed: u64 = missed.map(|missed| missed.max(1)).sum();
        missed + u64::from(self.is_truncated)
    }
}

/// Formats a message as a human-readable line.
pub(crate) fn format_message(message: &RecordedMessage) -> String {
    if message.kind == MessageKind::Gap {
        return match message.missed.unwrap_or_default() {
            0 => "the node was unavailable; messages may be missing".to_owned(),
            missed => format!("{missed} messages arrived too fast to be recorded"),
        };
    }
    let direction = if message.way == Direction::Sent { "sent    " } else { "received" };
    let ask = message.ask.as_deref().map(|ask| format!(" {}", last_digits(ask)));
    let kind = match message.kind {
        MessageKind::Tell => "tell",
        MessageKind::Ask => "ask",
        MessageKind::Reply => "reply",
        MessageKind::Failure => "no reply",
        _ => "message",
    };
    let parts =
        [message.target.as_deref(), message.entity.as_deref(), message.wire_name.as_deref()];
    let mut line =
        format!("{}  {direction} {kind}{}", format_time(message.time_ms), ask.unwrap_or_default());
    for part in parts.into_iter().flatten() {
        line += "  ";
        line += part;
    }
    if message.kind != MessageKind::Failure {
        line += &format!("  {} byte{}", message.size, if message.size == 1 { "" } else { "s" });
    }
    if let Some(content) = content(message) {
        line += "  ";
        line.extend(
            content
                .chars()
                .map(|letter| if letter == '\n' { ' ' } else { letter })
                .take(MAX_PAYLOAD_CHARS),
        );
    }
    line
}

/// Returns the last four digits of a correlation number, which are enough to find the matching
/// reply.
fn last_digits(ask: &str) -> &str {
    ask.get(ask.len().saturating_sub(4)..).unwrap_or(ask)
}

/// Returns the payload as text, if the payload is readable.
fn content(message: &RecordedMessage) -> Option<String> {
    if let Some(text) = &message.text {
        return Some(text.clone());
    }
    let wire_name = message.wire_name.clone()?;
    Encoded { wire_name, payload: message.payload()? }.to_json().as_deref().map(compact)
}

/// Creates a file that only its owner can read, because payloads may contain user data.
pub(crate) fn create(path: &Path) -> Result<RecordingWriter<'_>, CliError> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.open(path).map_err(|error| CliError::in_file(path, error))?;
    Ok(RecordingWriter { path, file })
}

/// Writes a JSON document per line in a single write, so that an interrupted recording leaves only
/// complete lines.
pub(crate) fn write<'a, T: Serialize + 'a>(
    writer: Option<&mut RecordingWriter<'_>>,
    documents: impl IntoIterator<Item = &'a T>,
) -> Result<(), CliError> {
    let Some(RecordingWriter { path, file }) = writer else { return Ok(()) };
    let mut lines = Vec::new();
    for document in documents {
        serde_json::to_writer(&mut lines, document).map_err(CliError::usage)?;
        lines.push(b'\n');
    }
    file.write_all(&lines).map_err(|error| CliError::in_file(path, error))
}

/// The maximum number of payload characters shown.
const MAX_PAYLOAD_CHARS: usize = 500;
