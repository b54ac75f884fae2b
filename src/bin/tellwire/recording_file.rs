//! Recording files: reading, writing, and formatting their messages for display.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;

use serde::Serialize;
use tellwire::admin::{MessageKind, RecordedMessage, RecordingHead, Way};
use tellwire::node::Encoded;

use crate::error::Trouble;
use crate::output::{json, line, time};

/// The parsed contents of a recording file.
pub(crate) struct Recorded {
    pub(crate) head: RecordingHead,
    pub(crate) messages: Vec<RecordedMessage>,
    /// Whether the last line is truncated.
    is_cut: bool,
}

/// A recording file that is open for writing.
pub(crate) struct Written<'a> {
    path: &'a Path,
    file: File,
}

impl Recorded {
    pub(crate) fn read(path: &Path) -> Result<Self, Trouble> {
        let at = |why: String| Trouble::in_file(path, why);
        let text = std::fs::read_to_string(path).map_err(|error| at(error.to_string()))?;
        let lines = text.trim_start_matches('\u{feff}').lines().enumerate();
        let mut lines = lines.filter(|(_, line)| !line.trim().is_empty()).peekable();
        let head = lines.next().and_then(|(_, line)| serde_json::from_str(line).ok());
        let head: RecordingHead = head.unwrap_or_default();
        match head.recording {
            0 => return Err(at("no recording; `tellwire record --to FILE` makes one".to_owned())),
            1 => {}
            version => return Err(at(format!("a recording of version {version}, and not of 1"))),
        }
        let (mut messages, mut is_cut) = (Vec::new(), false);
        while let Some((number, line)) = lines.next() {
            match serde_json::from_str(line) {
                Ok(message) => messages.push(message),
                Err(_) if lines.peek().is_none() => is_cut = true,
                // The parser's error text is omitted, because the text may quote a payload.
                Err(error) => {
                    let (line, column) = (number + 1, error.column());
                    return Err(at(format!("line {line} is no message, at column {column}")));
                }
            }
        }
        Ok(Self { head, messages, is_cut })
    }

    /// Prints the contents of the file.
    pub(crate) fn show(&self, as_json: bool) -> Result<(), Trouble> {
        if as_json {
            return self.messages.iter().try_for_each(json);
        }
        line(&format!("what {} exchanged with {}", self.head.address(), self.head.with))?;
        self.messages.iter().try_for_each(|message| line(&shown(message)))?;
        match self.is_cut {
            true => line("the last line of the file is cut off"),
            false => Ok(()),
        }
    }

    /// Returns the number of messages that were not recorded or were truncated. A gap of unknown
    /// size counts as 1.
    pub(crate) fn gaps(&self) -> u64 {
        let missed = self.messages.iter().filter_map(|message| message.missed);
        let missed: u64 = missed.map(|missed| missed.max(1)).sum();
        missed + u64::from(self.is_cut)
    }
}

/// Formats a message as a human-readable line.
pub(crate) fn shown(message: &RecordedMessage) -> String {
    if message.kind == MessageKind::Gap {
        return match message.missed.unwrap_or_default() {
            0 => "the node was away, and messages may be missing".to_owned(),
            missed => format!("{missed} messages came too fast, and are missing"),
        };
    }
    let way = if message.way == Way::Sent { "sent    " } else { "received" };
    let ask = message.ask.as_deref().map(|ask| format!(" {}", last_digits(ask)));
    let what = match message.kind {
        MessageKind::Tell => "tell",
        MessageKind::Ask => "ask",
        MessageKind::Reply => "reply",
        MessageKind::Failure => "no reply",
        _ => "message",
    };
    let parts =
        [message.target.as_deref(), message.entity.as_deref(), message.wire_name.as_deref()];
    let mut line = format!("{}  {way} {what}{}", time(message.time_ms), ask.unwrap_or_default());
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
            content.chars().map(|letter| if letter == '\n' { ' ' } else { letter }).take(LONGEST),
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
    Encoded { wire_name, payload: message.payload()? }.to_json().map(|value| value.to_string())
}

/// Creates a file that only its owner can read, because payloads may contain user data.
pub(crate) fn create(path: &Path) -> Result<Written<'_>, Trouble> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.open(path).map_err(|error| Trouble::in_file(path, error))?;
    Ok(Written { path, file })
}

/// Writes a JSON document per line in a single write, so that an interrupted recording leaves only
/// complete lines.
pub(crate) fn write<'a, T: Serialize + 'a>(
    to: Option<&mut Written<'_>>,
    documents: impl IntoIterator<Item = &'a T>,
) -> Result<(), Trouble> {
    let Some(Written { path, file }) = to else { return Ok(()) };
    let mut lines = Vec::new();
    for document in documents {
        serde_json::to_writer(&mut lines, document).map_err(Trouble::usage)?;
        lines.push(b'\n');
    }
    file.write_all(&lines).map_err(|error| Trouble::in_file(path, error))
}

/// The maximum number of payload characters shown.
const LONGEST: usize = 500;
