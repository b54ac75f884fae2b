//! Log parsing: reads the event logs of all processes, grouped by node and process.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::Path;

use crate::event_log::{Direction, Entry, MessageKind};
use crate::failure::Failure;

/// The parsed logs by node. Each node's processes are in the order in which they ran.
pub(crate) type Logs = Vec<Vec<ProcessLog>>;

/// The parsed log of a single process.
#[derive(Debug, Default)]
pub(crate) struct ProcessLog {
    pub(crate) uid: u64,
    /// The sequence number of the last accepted tell to each node.
    pub(crate) last_sent: HashMap<usize, u64>,
    /// The number of refused tells, by reason.
    pub(crate) refused: BTreeMap<String, u64>,
    /// The sequence numbers of received tells in arrival order, by the sender's incarnation UID.
    pub(crate) received: HashMap<u64, Vec<u64>>,
    /// The number of dead letters of each class.
    pub(crate) dead_letters: BTreeMap<DeadLetterClass, u64>,
    /// The asks sent, by ID.
    pub(crate) asks: BTreeMap<u64, SentAsk>,
    /// The IDs of received asks, by the asker's incarnation UID.
    pub(crate) received_asks: HashMap<u64, Vec<u64>>,
    /// The nodes to which the final tell could not be sent.
    pub(crate) stuck: Vec<usize>,
    /// The dead letter totals at shutdown, or `None` if the process was killed.
    pub(crate) closed: Option<DeadLetterTotals>,
}

/// The properties by which dead letters are counted.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeadLetterClass {
    peer: usize,
    direction: Direction,
    kind: MessageKind,
    pub(crate) reason: String,
}

/// An ask that the process has sent.
#[derive(Debug)]
pub(crate) struct SentAsk {
    /// The target node.
    pub(crate) to: usize,
    /// The outcome, or `None` if the ask has not completed.
    pub(crate) outcome: Option<String>,
}

/// The number of dead letters of a process, according to two sources.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeadLetterTotals {
    /// The number observed on the stream.
    pub(crate) streamed: u64,
    /// The number in the node's statistics.
    pub(crate) counted: u64,
}

/// Reads the logs of all `nodes` from `directory`.
pub(crate) fn read(directory: &Path, nodes: usize) -> Result<Logs, Failure> {
    let mut logs: Logs = (0..nodes).map(|_| Vec::new()).collect();
    for (node, node_logs) in logs.iter_mut().enumerate() {
        for generation in 0.. {
            let path = directory.join(format!("node-{node}.{generation:04}"));
            if !path.exists() {
                break;
            }
            let text = fs::read_to_string(&path)?;
            let log = ProcessLog::parse(&text);
            node_logs
                .push(log.map_err(|line| Failure::run(format!("{}: `{line}`", path.display())))?);
        }
    }
    Ok(logs)
}

impl ProcessLog {
    /// Parses a log, or returns the first invalid line. An invalid last line is ignored, because
    /// the process may have been killed while writing the line.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut log = Self::default();
        let mut lines = text.lines().peekable();
        while let Some(line) = lines.next() {
            match line.parse() {
                Ok(entry) => log.apply(entry),
                Err(_) if lines.peek().is_none() => break,
                Err(_) => return Err(line.to_owned()),
            }
        }
        Ok(log)
    }

    fn apply(&mut self, entry: Entry) {
        match entry {
            Entry::Started { uid } => self.uid = uid,
            Entry::TellSent { to, seq } => {
                self.last_sent.insert(to, seq);
            }
            Entry::TellRefused { to, seq, reason } => {
                self.last_sent.insert(to, seq - 1);
                *self.refused.entry(reason).or_default() += 1;
            }
            Entry::TellReceived { uid, seq, .. } => self.received.entry(uid).or_default().push(seq),
            Entry::DeadLetter { peer, direction, kind, reason, count } => {
                let class = DeadLetterClass { peer, direction, kind, reason };
                *self.dead_letters.entry(class).or_default() += count;
            }
            Entry::AskSent { to, id } => {
                self.asks.insert(id, SentAsk { to, outcome: None });
            }
            Entry::AskCompleted { id, outcome } => {
                if let Some(ask) = self.asks.get_mut(&id) {
                    ask.outcome = Some(outcome);
                }
            }
            Entry::AskReceived { uid, id, .. } => {
                self.received_asks.entry(uid).or_default().push(id)
            }
            Entry::Stuck { to } => self.stuck.push(to),
            Entry::Comment(_) => {}
            Entry::Closed { streamed, counted } => {
                self.closed = Some(DeadLetterTotals { streamed, counted });
            }
        }
    }

    /// Counts the dead letters to or from `node` whose message kind and reason match `filter`.
    pub(crate) fn count_dead_letters(
        &self,
        node: usize,
        direction: Direction,
        filter: impl Fn(MessageKind, &str) -> bool,
    ) -> u64 {
        let matching = self.dead_letters.iter().filter(|(class, _)| {
            class.peer == node && class.direction == direction && filter(class.kind, &class.reason)
        });
        matching.map(|(_, count)| count).sum()
    }
}
