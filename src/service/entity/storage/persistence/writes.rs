//! The durable effects of one or more turns, as operations of the store.

use std::sync::Arc;

use sha2::{Digest, Sha256};

use crate::deterministic::HashMap;
use crate::node::EntityId;
use crate::node::peer::reply_to::recorded::Recorder;
use crate::service::entity::pdu::Payload;
use crate::store::WriteOp;
use crate::store::pending::{PendingChange, PendingRow};

/// The writes that are committed together with an entity's state, in order.
#[derive(Default)]
pub(crate) struct Writes {
    ops: Vec<WriteOp>,
    bytes: usize,
    after_commit: Vec<Box<dyn FnOnce() + Send + Sync>>,
    /// The token of the stored message that the writes consume.
    cause: Option<u128>,
    reply: Option<StoreReply>,
}

/// Returns the write that stores the reply of a turn, or the reason why the turn has no reply.
type StoreReply = Box<dyn FnOnce() -> Result<WriteOp, String> + Send + Sync>;

/// The stored messages of an entity that its turns may have cancelled or replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cancelled {
    #[default]
    Nothing,
    Reminders,
    /// The entity has been forgotten.
    Anything,
}

impl Cancelled {
    pub(crate) fn may_include(self, row: &PendingRow) -> bool {
        self == Self::Anything || self == Self::Reminders && row.name.is_some()
    }
}

impl Writes {
    pub(crate) fn push(&mut self, op: WriteOp) {
        self.bytes += op.size();
        self.ops.push(op);
    }

    /// Adds a check that must precede the other operations.
    pub(crate) fn prepend(&mut self, op: WriteOp) {
        self.ops.insert(0, op);
    }

    pub(crate) fn append(&mut self, later: Self) {
        self.bytes += later.bytes;
        self.ops.extend(later.ops);
        self.after_commit.extend(later.after_commit);
    }

    /// Records the token of the stored message that the writes consume.
    pub(crate) fn set_cause(&mut self, token: u128) {
        self.cause = Some(token);
    }

    /// Makes the turn store the reply from `recorder`, with the write that `store` returns.
    pub(crate) fn expect_reply(
        &mut self,
        recorder: Arc<Recorder>,
        store: impl FnOnce(Payload) -> WriteOp + Send + Sync + 'static,
    ) {
        self.reply = Some(Box::new(move || Ok(store(recorder.reply()?.clone().into()))));
    }

    /// Adds the [expected reply](Self::expect_reply), if any, after the handler has ended.
    pub(crate) fn add_reply(&mut self) -> Result<(), String> {
        self.reply.take().map_or(Ok(()), |store| store().map(|op| self.push(op)))
    }

    /// Appends the effects of a handler. `forgotten` is the entity if the handler has called
    /// `forget`, which deletes all reminders and the entity's earlier posts to itself.
    pub(crate) fn append_effects(&mut self, mut effects: Self, forgotten: Option<&EntityId>) {
        if let Some(entity) = forgotten {
            let kind = Arc::clone(&entity.kind);
            let key = Arc::clone(&entity.key);
            self.push(WriteOp::Pending { kind, key, change: PendingChange::CancelAll });
            effects.ops.retain(|op| cancelled_by(op) == Cancelled::Nothing);
        }
        if let Some(cause) = self.cause {
            effects.derive_tokens(cause);
        }
        self.append(effects);
    }

    /// Gives each new message a token that is the same whenever its cause is handled again, as it
    /// is after a restore. A recurring reminder has a token per occurrence instead.
    fn derive_tokens(&mut self, cause: u128) {
        let mut counts = HashMap::<_, u32>::default();
        for op in &mut self.ops {
            let WriteOp::Pending { kind, key, change: PendingChange::Put(row) } = op else {
                continue;
            };
            let count = counts.entry((Arc::clone(kind), Arc::clone(key), row.name.clone()));
            let count = count.and_modify(|count| *count += 1).or_default();
            let name = row.name.as_deref().unwrap_or_default();
            let mut digest = Sha256::new().chain_update(cause.to_le_bytes());
            digest.update(count.to_le_bytes());
            for text in [&**kind, &**key, name] {
                digest.update((text.len() as u64).to_le_bytes());
                digest.update(text);
            }
            // A task already has its token.
            if row.recurrence.is_none() {
                row.attributes.token.get_or_insert_with(|| token_of(digest));
            }
        }
    }

    pub(crate) fn cancelled(&self) -> Cancelled {
        self.ops.iter().map(cancelled_by).max().unwrap_or_default()
    }

    /// Runs `action` if and when the writes are known to be committed.
    pub(crate) fn after_commit(&mut self, action: impl FnOnce() + Send + Sync + 'static) {
        self.after_commit.push(Box::new(action));
    }

    pub(crate) fn committed(self) {
        for action in self.after_commit {
            action();
        }
    }

    pub(crate) fn ops(&self) -> &[WriteOp] {
        &self.ops
    }

    pub(crate) fn into_ops(self) -> Vec<WriteOp> {
        self.ops
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.ops.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

/// Returns the idempotency token for a digest.
pub(crate) fn token_of(digest: Sha256) -> u128 {
    digest.finalize().into_iter().take(16).fold(0, |token, byte| token << 8 | u128::from(byte))
}

fn cancelled_by(op: &WriteOp) -> Cancelled {
    match op {
        WriteOp::Pending { change: PendingChange::CancelAll, .. } => Cancelled::Anything,
        WriteOp::Pending { change: PendingChange::Cancel { .. }, .. } => Cancelled::Reminders,
        WriteOp::Pending { change: PendingChange::Put(row), .. } if row.name.is_some() => {
            Cancelled::Reminders
        }
        _ => Cancelled::Nothing,
    }
}
