//! The rows of protocols in a schema table.
//!
//! A row is identified by its message, because the names of handlers never reach the wire. Each
//! type is spelled as the versions that the build decodes, separated by `/`, the current one first.

use std::fmt;
use std::sync::Arc;

use super::{Change, RowChange};
use crate::codec::RemoteMessage;
use crate::codec::composite::versions;
use crate::codec::shape::Shape;

/// A protocol whose rows a [`SchemaTable`](super::SchemaTable) can list. `protocol!` implements
/// this trait.
pub trait Outlined {
    /// Adds each row that a peer can send.
    #[doc(hidden)]
    fn outline(rows: &mut Rows);
}

/// The rows of one protocol.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Rows(Vec<Row>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    message: Versions,
    is_stream: bool,
    reply: Versions,
    refusal: Option<Versions>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Versions(String);

impl Rows {
    /// Adds a row whose asks return an `R`.
    pub fn reply<M: RemoteMessage, R: RemoteMessage>(&mut self) {
        let mut replies = Vec::new();
        let mut refusals = Vec::new();
        for version in versions::<R>() {
            if let Shape::Result(ok, err) = &*version {
                replies.push(Arc::clone(ok));
                refusals.push(Arc::clone(err));
            } else {
                replies.push(version);
            }
        }
        let refusal = (!refusals.is_empty()).then(|| Versions::new(&refusals));
        let message = Versions::new(&versions::<M>());
        self.insert(Row { message, is_stream: false, reply: Versions::new(&replies), refusal });
    }

    /// Adds a row that streams items of type `T`.
    pub fn stream<M: RemoteMessage, T: RemoteMessage>(&mut self) {
        let message = Versions::new(&versions::<M>());
        let reply = Versions::new(&versions::<T>());
        self.insert(Row { message, is_stream: true, reply, refusal: None });
    }

    /// Adds the row that these words describe. Returns `None` if they describe none.
    pub(super) fn parse(&mut self, words: &[&str]) -> Option<()> {
        let (message, is_stream, reply, refusal) = match *words {
            [message, "=>", reply] => (message, false, reply, None),
            [message, "=>", "stream", item] => (message, true, item, None),
            [message, "=>", reply, "|", refusal] => (message, false, reply, Some(refusal)),
            _ => return None,
        };
        let new = |text: &str| Versions(text.to_owned());
        let refusal = refusal.map(new);
        self.insert(Row { message: new(message), is_stream, reply: new(reply), refusal });
        Some(())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = impl fmt::Display> {
        self.0.iter()
    }

    pub(super) fn changes_to(&self, later: &Self, protocol: &str) -> Vec<Change> {
        let new = |row: &Row, change| Change::Row {
            protocol: protocol.to_owned(),
            manifest: row.message.current().to_owned(),
            change,
        };
        let mut changes = Vec::new();
        for before in &self.0 {
            let change = match later.0.iter().find(|after| after.has_message_of(before)) {
                Some(after) => before.change_to(after),
                None => Some(RowChange::Removed),
            };
            changes.extend(change.map(|change| new(before, change)));
        }
        let is_new = |after: &&Row| !self.0.iter().any(|before| after.has_message_of(before));
        changes.extend(later.0.iter().filter(is_new).map(|after| new(after, RowChange::Added)));
        changes
    }

    /// Keeps the rows sorted, so that their order in the source does not matter.
    fn insert(&mut self, row: Row) {
        self.0.insert(self.0.partition_point(|other| *other < row), row);
    }
}

impl Row {
    fn has_message_of(&self, earlier: &Self) -> bool {
        self.message.overlaps(&earlier.message)
    }

    fn change_to(&self, after: &Self) -> Option<RowChange> {
        if self.is_stream != after.is_stream || !self.reply.overlaps(&after.reply) {
            let reply = |row: &Self| format!("{}{}", row.kind(), row.reply.current());
            return Some(RowChange::Reply { before: reply(self), after: reply(after) });
        }
        let is_same = match (&self.refusal, &after.refusal) {
            (Some(before), Some(after)) => before.overlaps(after),
            (before, after) => before == after,
        };
        let refusal = |row: &Self| Some(row.refusal.as_ref()?.current().to_owned());
        (!is_same).then(|| RowChange::Refusal { before: refusal(self), after: refusal(after) })
    }

    fn kind(&self) -> &'static str {
        if self.is_stream { "stream " } else { "" }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} => {}{}", self.message.0, self.kind(), self.reply.0)?;
        match &self.refusal {
            Some(refusal) => write!(f, " | {}", refusal.0),
            None => Ok(()),
        }
    }
}

impl Versions {
    fn new(shapes: &[Arc<Shape>]) -> Self {
        let mut names: Vec<_> = shapes.iter().map(|it| it.to_string().replace(' ', "")).collect();
        if let [current, older @ ..] = &mut names[..] {
            // The order of the older versions depends on the linker.
            older.sort_by_key(|name| (*name != *current, name.clone()));
        }
        names.dedup();
        Self(names.join("/"))
    }

    fn current(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    /// Returns whether either build decodes the current version of the other.
    fn overlaps(&self, other: &Self) -> bool {
        let decodes = |reader: &Self, version| reader.0.split('/').any(|it| it == version);
        decodes(self, other.current()) || decodes(other, self.current())
    }
}
