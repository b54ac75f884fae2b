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
pub(crate) struct Journal {
    file: Mutex<File>,
    /// The start time of the run, since the Unix epoch.
    began: Duration,
}

/// A log entry, without its timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The node has started with this incarnation UID.
    Born { uid: u64 },
    /// The node is about to send a tell.
    Told { to: usize, seq: u64 },
    /// The preceding tell was refused. Nothing was sent, and the sequence number will be reused.
    Refused { to: usize, seq: u64, why: String },
    /// The node's actor has received a tell from incarnation `uid` of node `from`.
    Got { from: usize, uid: u64, seq: u64 },
    /// The node has observed dead letters for messages to or from `peer`.
    Letter { peer: usize, way: Way, what: What, reason: String, count: u64 },
    /// The node is about to send an ask.
    Asked { to: usize, id: u64 },
    /// An ask has completed with the outcome `how`.
    Ended { id: u64, how: String },
    /// The node's actor has received an ask from incarnation `uid` of node `from`.
    Question { from: usize, uid: u64, id: u64 },
    /// The final tell to a node could not be queued, long after the last fault ended.
    Stuck { to: usize },
    /// Free text for human readers, ignored by the checks.
    Remark(String),
    /// The node has shut down gracefully. `streamed` is the number of dead letters observed on the
    /// stream, and `counted` is the number in the node's statistics.
    Closed { streamed: u64, counted: u64 },
}

/// The direction of an undelivered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Way {
    Out,
    In,
}

/// The kind of an undelivered message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum What {
    Tell,
    Ask,
    /// A reply, or a message lost with a broken link.
    Unknown,
}

/// The error for a line that cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Illegible;

impl Journal {
    /// Creates the log file.
    pub(crate) fn create(path: &Path, began: Duration) -> io::Result<Self> {
        Ok(Self { file: Mutex::new(File::create(path)?), began })
    }

    /// Appends an entry. Exits the process if the write fails, because an incomplete log cannot be
    /// checked.
    pub(crate) fn note(&self, entry: &Entry) {
        let line = format!("{} {entry}\n", since(self.began).as_millis());
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = file.write_all(line.as_bytes()) {
            eprintln!("the journal cannot be written: {error}");
            std::process::exit(1);
        }
    }

    /// Appends free text for human readers.
    pub(crate) fn remark(&self, text: impl fmt::Display) {
        self.note(&Entry::Remark(text.to_string().replace('\n', " ")));
    }
}

/// Returns the time elapsed since `began`, which is measured from the Unix epoch.
pub(crate) fn since(began: Duration) -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(began)
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Born { uid } => write!(f, "born {uid}"),
            Self::Told { to, seq } => write!(f, "told {to} {seq}"),
            Self::Refused { to, seq, why } => write!(f, "refused {to} {seq} {why}"),
            Self::Got { from, uid, seq } => write!(f, "got {from} {uid} {seq}"),
            Self::Letter { peer, way, what, reason, count } => {
                write!(f, "letter {peer} {way:?} {what:?} {reason} {count}")
            }
            Self::Asked { to, id } => write!(f, "asked {to} {id}"),
            Self::Ended { id, how } => write!(f, "ended {id} {how}"),
            Self::Question { from, uid, id } => write!(f, "question {from} {uid} {id}"),
            Self::Stuck { to } => write!(f, "stuck {to}"),
            Self::Remark(text) => write!(f, "remark {text}"),
            Self::Closed { streamed, counted } => write!(f, "closed {streamed} {counted}"),
        }
    }
}

/// Parses a log line, skipping its timestamp.
impl FromStr for Entry {
    type Err = Illegible;

    fn from_str(line: &str) -> Result<Self, Illegible> {
        let (_, line) = line.split_once(' ').ok_or(Illegible)?;
        if let Some(text) = line.strip_prefix("remark ") {
            return Ok(Self::Remark(text.to_owned()));
        }
        let mut words = line.split(' ');
        let verb = words.next();
        let words = &mut words;
        let entry = match verb {
            Some("born") => Self::Born { uid: read(words)? },
            Some("told") => Self::Told { to: read(words)?, seq: read(words)? },
            Some("refused") => {
                Self::Refused { to: read(words)?, seq: read(words)?, why: read(words)? }
            }
            Some("got") => Self::Got { from: read(words)?, uid: read(words)?, seq: read(words)? },
            Some("letter") => Self::Letter {
                peer: read(words)?,
                way: read(words)?,
                what: read(words)?,
                reason: read(words)?,
                count: read(words)?,
            },
            Some("asked") => Self::Asked { to: read(words)?, id: read(words)? },
            Some("ended") => Self::Ended { id: read(words)?, how: read(words)? },
            Some("question") => {
                Self::Question { from: read(words)?, uid: read(words)?, id: read(words)? }
            }
            Some("stuck") => Self::Stuck { to: read(words)? },
            Some("closed") => Self::Closed { streamed: read(words)?, counted: read(words)? },
            _ => return Err(Illegible),
        };
        if words.next().is_some() { Err(Illegible) } else { Ok(entry) }
    }
}

impl FromStr for Way {
    type Err = Illegible;

    fn from_str(word: &str) -> Result<Self, Illegible> {
        let all = [Self::Out, Self::In];
        all.into_iter().find(|way| format!("{way:?}") == word).ok_or(Illegible)
    }
}

impl FromStr for What {
    type Err = Illegible;

    fn from_str(word: &str) -> Result<Self, Illegible> {
        let all = [Self::Tell, Self::Ask, Self::Unknown];
        all.into_iter().find(|what| format!("{what:?}") == word).ok_or(Illegible)
    }
}

fn read<'a, T: FromStr>(words: &mut impl Iterator<Item = &'a str>) -> Result<T, Illegible> {
    words.next().and_then(|word| word.parse().ok()).ok_or(Illegible)
}
