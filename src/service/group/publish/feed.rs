//! Feeds: the batches that wait to be sent to one node.
//!
//! A publisher only copies its message into the last batch. The feed's task sends each batch as
//! soon as the outbox has room, so batches grow only while that task is busy.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::budget::{Budget, Charge};
use super::item::{CheckedBatch, Formats, Messages};
use super::pdu::{Batch, Content, PublishPdu, Record};
use crate::codec::Bytes;
use crate::event::Reason;
use crate::node::{RemoteRef, TellError};

pub(super) struct Feed {
    pub(super) id: u64,
    /// The size from which a batch takes no further records.
    batch_bytes: usize,
    /// The node's budget, if the feed is for a client.
    budget: Option<Arc<Budget>>,
    buffer: Mutex<Buffer>,
    is_ready: Notify,
    sent: AtomicU64,
    /// Ends the feed's task and its session.
    pub(super) closed: CancellationToken,
}

#[derive(Default)]
struct Buffer {
    drafts: VecDeque<Draft>,
    bytes: usize,
    /// The groups whose next record must be a gap.
    lost: BTreeSet<Box<str>>,
}

/// A batch that has not been sent.
#[derive(Default)]
struct Draft {
    formats: Vec<Formats>,
    records: Vec<Record>,
    bytes: usize,
    charge: Option<Charge>,
}

impl Feed {
    pub(super) fn new(id: u64, max_message: usize, budget: Option<Arc<Budget>>) -> Arc<Self> {
        Arc::new(Self {
            id,
            batch_bytes: BATCH_BYTES.min(max_message / 2),
            budget,
            buffer: Mutex::default(),
            is_ready: Notify::new(),
            sent: AtomicU64::new(0),
            closed: CancellationToken::new(),
        })
    }

    /// Appends messages, or a gap if the feed is full.
    pub(super) fn push(&self, messages: Messages<'_>) {
        if !self.offer(messages) {
            self.push_gap(messages.group);
        }
    }

    /// Appends messages. Returns `false` if the feed is full.
    pub(super) fn offer(&self, messages: Messages<'_>) -> bool {
        let share = self.budget.as_ref().map_or(usize::MAX, |budget| budget.share());
        self.write(|buffer| {
            if buffer.bytes >= FEED_BYTES.min(share) {
                return false;
            }
            if let Some(group) = buffer.lost.take(messages.group) {
                self.append(buffer, Record { group, content: Content::Gap });
            }
            if messages.items.len() <= self.batch_bytes {
                self.append_messages(buffer, messages);
            } else {
                for items in messages.formats.items(messages.items) {
                    self.append_messages(buffer, Messages { items, ..messages });
                }
            }
            true
        })
    }

    pub(super) fn push_gap(&self, group: &str) {
        self.write(|buffer| buffer.lost.contains(group) || buffer.lost.insert(group.into()));
    }

    /// Drops the pending gap of a group that the receiver has left.
    pub(super) fn forget(&self, group: &str) {
        self.buffer.lock().lost.remove(group);
    }

    /// Appends news of a group's labels. No gap can stand for those, so a feed without room ends.
    pub(super) fn push_presence(&self, group: &str, contents: impl IntoIterator<Item = Content>) {
        let is_tight = self.budget.as_ref().is_none_or(|budget| budget.is_tight());
        let share = self.budget.as_ref().map_or(usize::MAX, |budget| budget.share());
        self.write(|buffer| {
            if is_tight && buffer.bytes >= share.saturating_mul(2).min(2 * FEED_BYTES) {
                return self.closed.cancel();
            }
            for content in contents {
                self.append(buffer, Record { group: group.into(), content });
            }
        });
    }

    /// Sends at least one more batch if the receiver lacks any, so that it notices a lost batch.
    pub(super) fn probe(&self, received: u64) {
        if received < self.sent.load(Ordering::Relaxed) {
            self.write(|buffer| {
                if buffer.drafts.is_empty() {
                    buffer.drafts.push_back(Draft::default());
                }
            });
        }
    }

    /// Sends the batches of a session, until the feed is closed.
    pub(super) async fn run(self: Arc<Self>, to: RemoteRef, session: u64) {
        let sending = async {
            loop {
                self.wait_for_batch().await;
                let Some(batch) = self.take() else { continue };
                let number = self.sent.fetch_add(1, Ordering::Relaxed) + 1;
                if !send(&to, &mut PublishPdu::Batch { session, number, batch }).await {
                    return self.closed.cancel();
                }
            }
        };
        self.closed.run_until_cancelled(sending).await;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buffer.lock().is_empty()
    }

    pub(super) async fn wait_for_batch(&self) {
        while self.is_empty() {
            self.is_ready.notified().await;
        }
    }

    /// Removes the oldest batch.
    pub(super) fn take(&self) -> Option<Batch> {
        let buffer = &mut *self.buffer.lock();
        // A gap must also arrive if its group has no further message.
        let end = buffer.bytes + self.batch_bytes;
        while let Some(group) = (buffer.bytes < end).then(|| buffer.lost.pop_first()).flatten() {
            self.append(buffer, Record { group, content: Content::Gap });
        }
        let Draft { formats, records, bytes, .. } = buffer.drafts.pop_front()?;
        buffer.bytes -= bytes;
        Some(Batch { formats: formats.iter().map(|it| it.list().to_vec()).collect(), records })
    }

    fn write<R>(&self, write: impl FnOnce(&mut Buffer) -> R) -> R {
        let mut buffer = self.buffer.lock();
        let was_empty = buffer.is_empty();
        let result = write(&mut buffer);
        drop(buffer);
        if was_empty {
            self.is_ready.notify_one();
        }
        result
    }

    fn append(&self, buffer: &mut Buffer, record: Record) {
        let label = match &record.content {
            Content::Present(label) | Content::Absent(label) => label.len(),
            _ => 0,
        };
        let bytes = RECORD_BYTES + record.group.len() + label;
        let mut draft = self.draft_for(buffer, bytes);
        draft.records.push(record);
        buffer.put_back(draft, bytes);
    }

    fn append_messages(&self, buffer: &mut Buffer, messages: Messages<'_>) {
        let last = buffer.drafts.back_mut();
        let last = last.filter(|draft| draft.bytes + messages.items.len() <= self.batch_bytes);
        if last.is_some_and(|draft| draft.extend(messages)) {
            buffer.bytes += messages.items.len();
            return;
        }
        let Messages { group, formats, numbers, items } = messages;
        let mut bytes = RECORD_BYTES + group.len() + items.len();
        let mut draft = self.draft_for(buffer, bytes + formats.size());
        let index = draft.formats.iter().position(|known| known == formats).unwrap_or_else(|| {
            bytes += formats.size();
            draft.formats.push(formats.clone());
            draft.formats.len() - 1
        });
        let content = Content::Messages { formats: index, numbers, items: Bytes(items.to_vec()) };
        draft.records.push(Record { group: group.into(), content });
        buffer.put_back(draft, bytes);
    }

    /// Takes the last draft if it has room for `bytes`, and otherwise returns a new draft.
    fn draft_for(&self, buffer: &mut Buffer, bytes: usize) -> Draft {
        let has_room = |draft: &Draft| draft.bytes > 0 && draft.bytes + bytes <= self.batch_bytes;
        let last = buffer.drafts.back().is_some_and(has_room).then(|| buffer.drafts.pop_back());
        let charge = || self.budget.as_ref().map(|budget| budget.charge(0));
        last.flatten().unwrap_or_else(|| Draft { charge: charge(), ..Draft::default() })
    }
}

impl Buffer {
    fn is_empty(&self) -> bool {
        self.drafts.is_empty() && self.lost.is_empty()
    }

    /// Makes `draft` the last draft, after it has grown by `bytes`.
    fn put_back(&mut self, mut draft: Draft, bytes: usize) {
        draft.grow(bytes);
        self.bytes += bytes;
        self.drafts.push_back(draft);
    }
}

impl Draft {
    /// Adds messages to the last record. Returns `false` if they need a record of their own.
    fn extend(&mut self, messages: Messages<'_>) -> bool {
        let Some(Record { group, content: Content::Messages { formats, numbers, items } }) =
            self.records.last_mut()
        else {
            return false;
        };
        let is_same = **group == *messages.group
            && numbers.origin == messages.numbers.origin
            && self.formats.get(*formats) == Some(messages.formats);
        if is_same {
            numbers.first = numbers.first.min(messages.numbers.first);
            numbers.last = numbers.last.max(messages.numbers.last);
            items.0.extend_from_slice(messages.items);
            self.grow(messages.items.len());
        }
        is_same
    }

    fn grow(&mut self, bytes: usize) {
        self.bytes += bytes;
        if let Some(charge) = &mut self.charge {
            charge.set(self.bytes);
        }
    }
}

/// Sends a batch, and returns whether it was queued. If the batch is too large for the peer, its
/// messages become dead letters, and gaps are sent in their place.
pub(super) async fn send(to: &RemoteRef, pdu: &mut PublishPdu) -> bool {
    let error = match to.send(pdu).await {
        Err(error @ TellError::TooLarge { .. }) => error,
        sent => return sent.is_ok(),
    };
    let (PublishPdu::Batch { batch, .. } | PublishPdu::Uplink(batch)) = pdu else { return false };
    let Some(checked) = CheckedBatch::new(std::mem::take(batch)) else { return false };
    checked.report(to.core(), Reason::TooLarge, &error.to_string());
    batch.records = checked.records;
    for Record { content, .. } in &mut batch.records {
        if matches!(content, Content::Messages { .. }) {
            *content = Content::Gap;
        }
    }
    to.send(pdu).await.is_ok()
}

/// The usual size of a full batch. A larger batch would travel as a large message.
pub(super) const BATCH_BYTES: usize = 32 * 1024;
/// The bytes from which a feed takes no further messages.
const FEED_BYTES: usize = 4 * 1024 * 1024;
/// The memory of a record without its strings and items, which also covers its size on the wire.
const RECORD_BYTES: usize = 96;
