//! The event log of a node process: a file with a line per action, which outlives the process. The
//! log is unrelated to tellwire's journal service.
//!
//! Writes are unbuffered, so a logged entry survives even if the process is killed immediately
//! afterward.

use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The log writer of a process.
#[derive(Debug)]
pub(crate) struct EventLog {
    file: Mutex<File>,
    /// The start time of the run, since the Unix epoch.
    started: Duration,
}

/// A log entry, without its timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The node has started with this incarnation UID.
    Started { uid: u64 },
    /// The node is about to send a tell.
    TellSent { to: usize, seq: u64 },
    /// The preceding tell was refused. Nothing was sent, and the sequence number will be reused.
    TellRefused { to: usize, seq: u64, reason: String },
    /// The node's actor has received a tell from incarnation `uid` of node `from`.
    TellReceived { from: usize, uid: u64, seq: u64 },
    /// The node has observed dead letters for messages to or from `peer`.
    DeadLetter { peer: usize, direction: Direction, kind: MessageKind, reason: String, count: u64 },
    /// The node is about to send an ask.
    AskSent { to: usize, id: u64 },
    /// An ask has completed with the outcome `outcome`.
    AskCompleted { id: u64, outcome: String },
    /// The node's actor has received an ask from incarnation `uid` of node `from`.
    AskReceived { from: usize, uid: u64, id: u64 },
    /// The final tell to a node could not be queued, long after the last fault ended.
    Stuck { to: usize },
    /// Free text for human readers, ignored by the checks.
    Comment(String),
    /// The node has shut down gracefully. `streamed` is the number of dead letters observed on the
    /// stream, and `counted` is the number in the node's statistics.
    Closed { streamed: u64, counted: u64 },
}

/// The direction of an undelivered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Direction {
    Out,
    In,
}

/// The kind of an undelivered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum MessageKind {
    Tell,
    Ask,
    /// A reply, or a message lost with a broken link.
    Unknown,
}

/// The error for a line that cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ParseError;

impl EventLog {
    /// Creates the log file.
    pub(crate) fn create(path: &Path, started: Duration) -> io::Result<Self> {
        Ok(Self { file: Mutex::new(File::create(path)?), started })
    }

    /// Appends an entry. Exits the process if the write fails, because an incomplete log cannot be
    /// checked.
    pub(crate) fn append(&self, entry: &Entry) {
        let line = format!("{} {entry}\n", elapsed_since(self.started).as_millis());
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = file.write_all(line.as_bytes()) {
            eprintln!("failed to write the event log: {error}");
            std::process::exit(1);
        }
    }

    /// Appends free text for human readers.
    pub(crate) fn comment(&self, text: impl fmt::Display) {
        self.append(&Entry::Comment(text.to_string().replace('\n', " ")));
    }
}

/// Returns the time elapsed since `started`, which is measured from the Unix epoch.
pub(crate) fn elapsed_since(started: Duration) -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(started)
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Started { uid } => write!(f, "started {uid}"),
            Self::TellSent { to, seq } => write!(f, "sent {to} {seq}"),
            Self::TellRefused { to, seq, reason } => write!(f, "refused {to} {seq} {reason}"),
            Self::TellReceived { from, uid, seq } => write!(f, "received {from} {uid} {seq}"),
            Self::DeadLetter { peer, direction, kind, reason, count } => {
                write!(f, "dead-letter {peer} {direction:?} {kind:?} {reason} {count}")
            }
            Self::AskSent { to, id } => write!(f, "asked {to} {id}"),
            Self::AskCompleted { id, outcome } => write!(f, "completed {id} {outcome}"),
            Self::AskReceived { from, uid, id } => write!(f, "ask-received {from} {uid} {id}"),
            Self::Stuck { to } => write!(f, "stuck {to}"),
            Self::Comment(text) => write!(f, "comment {text}"),
            Self::Closed { streamed, counted } => write!(f, "closed {streamed} {counted}"),
        }
    }
}

/// Parses a log line, skipping its timestamp.
impl FromStr for Entry {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        let (_, line) = line.split_once(' ').ok_or(ParseError)?;
        if let Some(text) = line.strip_prefix("comment ") {
            return Ok(Self::Comment(text.to_owned()));
        }
        let mut words = line.split(' ');
        let verb = words.next();
        let words = &mut words;
        let entry = match verb {
            Some("started") => Self::Started { uid: parse_next(words)? },
            Some("sent") => Self::TellSent { to: parse_next(words)?, seq: parse_next(words)? },
            Some("refused") => Self::TellRefused {
                to: parse_next(words)?,
                seq: parse_next(words)?,
                reason: parse_next(words)?,
            },
            Some("received") => Self::TellReceived {
                from: parse_next(words)?,
                uid: parse_next(words)?,
                seq: parse_next(words)?,
            },
            Some("dead-letter") => Self::DeadLetter {
                peer: parse_next(words)?,
                direction: parse_next(words)?,
                kind: parse_next(words)?,
                reason: parse_next(words)?,
                count: parse_next(words)?,
            },
            Some("asked") => Self::AskSent { to: parse_next(words)?, id: parse_next(words)? },
            Some("completed") => {
                Self::AskCompleted { id: parse_next(words)?, outcome: parse_next(words)? }
            }
            Some("ask-received") => Self::AskReceived {
                from: parse_next(words)?,
                uid: parse_next(words)?,
                id: parse_next(words)?,
            },
            Some("stuck") => Self::Stuck { to: parse_next(words)? },
            Some("closed") => {
                Self::Closed { streamed: parse_next(words)?, counted: parse_next(words)? }
            }
            _ => return Err(ParseError),
        };
        if words.next().is_some() { Err(ParseError) } else { Ok(entry) }
    }
}

impl FromStr for Direction {
    type Err = ParseError;

    fn from_str(word: &str) -> Result<Self, ParseError> {
        let all = [Self::Out, Self::In];
        all.into_iter().find(|direction| format!("{direction:?}") == word).ok_or(ParseError)
    }
}

impl FromStr for MessageKind {
    type Err = ParseError;

    fn from_str(word: &str) -> Result<Self, ParseError> {
        let all = [Self::Tell, Self::Ask, Self::Unknown];
        all.into_iter().find(|kind| format!("{kind:?}") == word).ok_or(ParseError)
    }
}

fn parse_next<'a, T: FromStr>(words: &mut impl Iterator<Item = &'a str>) -> Result<T, ParseError> {
    words.next().and_then(|word| word.parse().ok()).ok_or(ParseError)
}
