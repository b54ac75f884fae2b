//! The part of a batch that changes stored messages: `messages_3` in `writes.sql`.
//!
//! Changes of the same type share a statement. The server runs these statements first, in the order
//! update, delete, post, set, and then applies the other changes one by one. Only the order within
//! an entity matters. Its changes can therefore be shared until it first sets or cancels a
//! reminder, because every later change may concern the same row.

use std::sync::Arc;

use crate::deterministic::HashSet;
use crate::store::pending::{PendingChange, RowStatus};
use crate::store::postgres::connection::link::Arg;
use crate::store::slot_of;

#[derive(Default)]
pub(super) struct Messages {
    writes: Vec<i32>,
    steps: Vec<&'static str>,
    kinds: Vec<Arc<str>>,
    keys: Vec<Arc<str>>,
    slots: Vec<u64>,
    names: Vec<Option<Arc<str>>>,
    ids: Vec<u64>,
    old_dues: Vec<u64>,
    dues: Vec<u64>,
    scheduled: Vec<u64>,
    attempts: Vec<u64>,
    takeovers: Vec<u64>,
    /// The recurrence of a new row, or the error of an updated row.
    texts: Vec<Option<String>>,
    formats: Vec<Option<String>>,
    messages: Vec<Option<Vec<u8>>>,
    /// The IDs of the rows that the batch updates or deletes.
    settled: HashSet<u64>,
    /// The entities whose further changes cannot be shared.
    ordered: HashSet<(Arc<str>, Arc<str>)>,
}

impl Messages {
    /// Returns whether `change` settles a row that the batch already settles. The server checks all
    /// rows before it changes any, so both writes would succeed.
    pub(super) fn conflicts_with(&self, change: &PendingChange) -> bool {
        matches!(change, PendingChange::Settle { id, .. } if self.settled.contains(id))
    }

    /// Returns the step for the next change of an entity.
    fn step(&mut self, entity: (Arc<str>, Arc<str>), change: &PendingChange) -> &'static str {
        let (step, shared) = match change {
            PendingChange::Put(row) if row.name.is_none() => ("post", Some("shared post")),
            PendingChange::Put(row) => ("set", row.recurrence.is_none().then_some("shared set")),
            PendingChange::Cancel { .. } => ("cancel", None),
            PendingChange::CancelAll => ("cancel all", None),
            PendingChange::Settle { id, status: Some(_), .. } => {
                ("update", self.settled.insert(*id).then_some("shared update"))
            }
            PendingChange::Settle { id, status: None, .. } => {
                ("delete", self.settled.insert(*id).then_some("shared delete"))
            }
        };
        let shared = shared.filter(|_| !self.ordered.contains(&entity));
        if shared.is_none() || step == "set" {
            self.ordered.insert(entity);
        }
        shared.unwrap_or(step)
    }

    pub(super) fn push(
        &mut self,
        write: i32,
        kind: &Arc<str>,
        key: &Arc<str>,
        change: PendingChange,
    ) {
        let step = self.step((Arc::clone(kind), Arc::clone(key)), &change);
        let (mut name, mut text, mut format, mut message) = Default::default();
        let (mut id, mut old_due) = (0, 0);
        let status = match change {
            PendingChange::Put(row) => {
                name = row.name;
                text = row.recurrence;
                format = Some(row.attributes.append_to(&row.format));
                message = Some(row.message);
                row.status
            }
            PendingChange::Cancel { name: cancelled } => {
                name = Some(cancelled);
                RowStatus::default()
            }
            PendingChange::CancelAll => RowStatus::default(),
            PendingChange::Settle { id: settled, due, mut status } => {
                id = settled;
                old_due = due;
                text = status.as_mut().and_then(|status| status.error.take());
                status.unwrap_or_default()
            }
        };
        self.writes.push(write);
        self.steps.push(step);
        self.kinds.push(Arc::clone(kind));
        self.keys.push(Arc::clone(key));
        self.slots.push(slot_of(key).into());
        self.names.push(name);
        self.ids.push(id);
        self.old_dues.push(old_due);
        self.dues.push(status.due);
        self.scheduled.push(status.scheduled);
        self.attempts.push(status.attempts.into());
        self.takeovers.push(status.takeovers.into());
        self.texts.push(text);
        self.formats.push(format);
        self.messages.push(message);
    }

    pub(super) fn into_args(self) -> Vec<Arg> {
        if self.writes.is_empty() {
            return Vec::new();
        }
        vec![
            Arg::indexes(self.writes),
            Arg::maybe_texts(self.steps.into_iter().map(Some)),
            Arg::escaped(self.kinds.iter().map(|kind| Some(&**kind))),
            Arg::escaped(self.keys.iter().map(|key| Some(&**key))),
            Arg::numbers(self.slots),
            Arg::escaped(self.names.iter().map(Option::as_deref)),
            Arg::numbers(self.ids),
            Arg::numbers(self.old_dues),
            Arg::numbers(self.dues),
            Arg::numbers(self.scheduled),
            Arg::numbers(self.attempts),
            Arg::numbers(self.takeovers),
            Arg::escaped(self.texts.iter().map(Option::as_deref)),
            Arg::escaped(self.formats.iter().map(Option::as_deref)),
            Arg::maybe_messages(self.messages),
        ]
    }
}
