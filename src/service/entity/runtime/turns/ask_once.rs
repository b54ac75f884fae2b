//! Idempotent asks: answers a repeated ID from its receipt, and otherwise runs a turn whose commit
//! stores the receipt.
//!
//! An entity looks up the IDs of all its queued asks at once, after committing its earlier turns.
//! Only the entity adds its receipts, so it can keep the result current until a commit fails or the
//! epoch changes. As a backstop, the store refuses a commit whose receipt exists.
//!
//! The lookup never overlaps a commit, so it cannot miss a receipt that is being committed. A
//! repeat of a call whose turn is not yet committed waits for that commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::access::Access;
use super::commit::Waiter;
use super::turn::{Input, TurnEnd};
use crate::event::Reason;
use crate::node::peer::reply_to::recorded::Recorder;
use crate::node::{Context, Envelope, ReplyTo};
use crate::service::entity::pdu::{Answer, Fingerprint, Payload};
use crate::service::entity::runtime::actor::BoxFuture;
use crate::service::entity::runtime::dispatch::activation::ActivationError;
use crate::service::entity::runtime::dispatch::message::AnySlot;
use crate::service::entity::runtime::dispatch::task::Task;
use crate::service::entity::runtime::stored::dispatcher::Dispatcher;
use crate::service::entity::storage::persistence::{PersistError, Writes};
use crate::store::WriteOp;
use crate::store::receipts::{Receipt, StoredReplies, join_fingerprint, split_fingerprint};

/// The result of an entity's latest lookup, and the receipts of its turns since then.
pub(crate) struct KnownReceipts {
    /// `None` for an ID without a receipt. A receipt may still be uncommitted.
    by_id: BTreeMap<Arc<str>, Option<KnownReceipt>>,
    /// The size of the replies that were added after the lookup.
    added_bytes: usize,
}

#[derive(Clone)]
struct KnownReceipt {
    reply: Arc<Answer>,
    fingerprint: Option<Fingerprint>,
}

impl KnownReceipt {
    fn new(reply: Payload, fingerprint: Option<Fingerprint>) -> Self {
        Self { reply: Arc::new(Answer::Reply(reply)), fingerprint }
    }

    fn parse((format, bytes): (String, Vec<u8>)) -> Self {
        let (format, fingerprint) = split_fingerprint(&format);
        Self::new((format.to_owned(), bytes).into(), fingerprint)
    }

    /// Returns `false` if the receipt and the ask both have a fingerprint, and the two differ.
    fn matches(&self, asker: &ReplyTo) -> bool {
        self.fingerprint.zip(fingerprint_of(asker)).is_none_or(|(stored, asked)| stored == asked)
    }
}

pub(crate) fn is_idempotent(slot: &mut dyn AnySlot) -> bool {
    slot.envelope().is_some_and(|envelope| id_of(envelope).is_some())
}

impl Task {
    /// Answers, skips or requeues the idempotent ask in `slot`.
    pub(crate) fn handle_idempotent<'a>(
        &'a mut self,
        cx: &'a mut Context,
        slot: &'a mut dyn AnySlot,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async {
            match self.try_idempotent(cx, slot).await {
                Ok(()) => {}
                Err(ActivationError::Interrupted) => self.requeue(slot),
                Err(ActivationError::Store(error)) if !error.is_rejection() => {
                    ActivationError::Store(error).refuse(slot.take_envelope());
                }
                Err(error) => {
                    if let Some(asker) = slot.take_envelope().reply {
                        answer(asker, &failed(&error.to_string()));
                    }
                }
            }
            slot.clear();
        })
    }

    async fn try_idempotent(
        &mut self,
        cx: &mut Context,
        slot: &mut dyn AnySlot,
    ) -> Result<(), ActivationError> {
        let id = slot.envelope().and_then(|envelope| id_of(envelope)).cloned();
        let Some((id, dispatcher)) = id.zip(self.access.runtime.dispatcher.clone()) else {
            return Ok(());
        };
        if !self.may_begin(slot) {
            return Ok(());
        }
        // The lookup comes first, so that a repeat does not revive a forgotten entity.
        if let Some(stored) = self.receipt(&id).await? {
            let Some(asker) = slot.take_envelope().reply else { return Ok(()) };
            let result = if stored.matches(&asker) {
                dispatcher.counters.repeated.fetch_add(1, Ordering::Relaxed);
                stored.reply
            } else {
                Arc::new(Answer::Mismatch)
            };
            self.when_committed(Box::new(move |commit| match commit {
                Ok(()) => answer(asker, &result),
                Err(error) => asker.fail_with(error),
            }));
            return Ok(());
        }
        if !self.is_ready() {
            self.activate(cx).await?;
        }
        if self.may_begin(slot) {
            self.run_and_record(cx, &dispatcher, id, slot).await;
        }
        Ok(())
    }

    async fn run_and_record(
        &mut self,
        cx: &mut Context,
        dispatcher: &Arc<Dispatcher>,
        id: Arc<str>,
        slot: &mut dyn AnySlot,
    ) {
        let mut envelope = slot.take_envelope();
        let Some(asker) = envelope.reply.take() else { return };
        let Some(message) = slot.convert() else {
            return answer(asker, &failed("the conversion of the message panicked"));
        };
        let accepted = asker.idempotency().map(|ask| ask.accepted.clone());
        let core = &self.access.core;
        let recorder = Recorder::new(accepted.unwrap_or_default());
        envelope.reply = Some(recorder.reply_for(core.peers.local(), &asker));
        let mut writes = Writes::default();
        writes
            .expect_reply(Arc::clone(&recorder), self.access.add_receipt(dispatcher, &id, &asker));
        let input = Input { consume: Some(writes), ..Input::new(message, envelope) };
        let result = match (self.turn(cx, input).await, recorder.reply()) {
            (TurnEnd::Succeeded, Ok(reply)) => {
                self.add_known_receipt(id, reply.clone().into(), fingerprint_of(&asker))
            }
            (TurnEnd::Failed(failure), _) => Arc::new(failed(&failure.text)),
            (TurnEnd::NotCommitted(error), _) => return report_commit_failure(asker, &error),
            (TurnEnd::Succeeded | TurnEnd::Interrupted, _) => return asker.fail(Reason::NoReply),
        };
        self.when_committed(Box::new(move |commit| match commit {
            Ok(()) => answer(asker, &result),
            Err(error) => report_commit_failure(asker, error),
        }));
    }

    /// Returns the receipt that an earlier turn has stored for an ID, or is about to store.
    async fn receipt(&mut self, id: &Arc<str>) -> Result<Option<KnownReceipt>, ActivationError> {
        if let Some(known) = self.receipts.as_ref().and_then(|known| known.by_id.get(id)) {
            return Ok(known.clone());
        }
        self.flush().await;
        let ids = self.access.queued_ids(id);
        let read = self.cancel.run_until_cancelled(self.access.read_receipts(&ids)).await;
        let read = read.ok_or(ActivationError::Interrupted)?;
        let receipts = read?.into_iter().map(|stored| stored.map(KnownReceipt::parse));
        // Collecting would sort the IDs in a buffer first.
        let mut by_id = BTreeMap::new();
        by_id.extend(ids.into_iter().zip(receipts));
        let stored = by_id.get(id).cloned().flatten();
        self.receipts = Some(Box::new(KnownReceipts { by_id, added_bytes: 0 }));
        Ok(stored)
    }

    fn add_known_receipt(
        &mut self,
        id: Arc<str>,
        reply: Payload,
        fingerprint: Option<Fingerprint>,
    ) -> Arc<Answer> {
        let size = reply.bytes.0.len();
        let stored = KnownReceipt::new(reply, fingerprint);
        if let Some(known) = &mut self.receipts {
            known.added_bytes += size;
            known.by_id.insert(id, Some(stored.clone()));
        }
        self.receipts.take_if(|known| known.added_bytes > MAX_ADDED_BYTES);
        stored.reply
    }

    fn when_committed(&mut self, waiter: Waiter) {
        match &mut self.pipeline {
            Some(pipeline) => pipeline.push_waiter(waiter),
            None => waiter(Ok(())),
        }
    }
}

impl Access {
    /// Returns `first`, followed by the IDs among the entity's next messages.
    fn queued_ids(&self, first: &Arc<str>) -> Vec<Arc<str>> {
        let mut ids = vec![Arc::clone(first)];
        self.with_shard(|local| {
            let Some((queue, _)) = local.queue(&self.entity.key) else { return };
            let envelopes = (0..MAX_LOOKAHEAD).map_while(|index| queue.peek(index));
            ids.extend(envelopes.filter_map(id_of).cloned());
        });
        ids.dedup();
        ids
    }

    async fn read_receipts(&self, ids: &[Arc<str>]) -> Result<StoredReplies, PersistError> {
        let Some(store) = &self.runtime.store else { return Ok(Vec::new()) };
        self.runtime.membership.wait_until_confirmed().await;
        let read =
            |entity| async move { store.receipts((self.shard, &entity), ids.to_vec()).await };
        self.in_current_epoch(read).await
    }

    /// Returns the function that turns the reply to `asker` into a receipt.
    fn add_receipt(
        &self,
        dispatcher: &Arc<Dispatcher>,
        id: &Arc<str>,
        asker: &ReplyTo,
    ) -> impl FnOnce(Payload) -> WriteOp + use<> {
        // The receipt must outlast the retries of the call itself.
        let retention = dispatcher.keep_replies.max(asker.wait().unwrap_or_default());
        let retention = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let dispatcher = Arc::clone(dispatcher);
        let entity = self.entity.clone();
        let id = Arc::clone(id);
        let fingerprint = fingerprint_of(asker);
        move |Payload { format, bytes }| {
            let format = join_fingerprint(format, fingerprint);
            let expires = dispatcher.clock.now().saturating_add(retention);
            let receipt = Receipt { id, expires, format, reply: bytes.0 };
            WriteOp::AddReceipt { kind: entity.kind, key: entity.key, receipt }
        }
    }
}

fn id_of(envelope: &Envelope) -> Option<&Arc<str>> {
    Some(&envelope.reply.as_ref()?.idempotency()?.id)
}

fn fingerprint_of(asker: &ReplyTo) -> Option<Fingerprint> {
    asker.idempotency()?.fingerprint
}

fn answer(asker: ReplyTo, answer: &Answer) {
    let limit = asker.caller().max_reply();
    // The caller repeats the ask if the answer is lost, so the loss is not a dead letter.
    match answer {
        Answer::Reply(reply) if reply.format.len() + reply.bytes.0.len() > limit / 2 => {
            let mut fitted = reply.clone();
            fitted.fit_format(limit);
            asker.reply_from_service(&Answer::Reply(fitted));
        }
        _ => asker.reply_from_service(answer),
    }
}

fn failed(error: &str) -> Answer {
    Answer::Failed(error.chars().take(MAX_ERROR_CHARS).collect())
}

/// Makes the caller retry, unless the store has rejected the content of the commit.
fn report_commit_failure(asker: ReplyTo, error: &PersistError) {
    if error.is_rejection() {
        answer(asker, &failed(&error.to_string()));
    } else {
        asker.fail_with(error);
    }
}

/// The number of queued messages whose IDs share a lookup, which is the size of a group commit.
const MAX_LOOKAHEAD: usize = 1_024;
/// The size of new replies, in bytes, above which an entity forgets its receipts and reads again.
const MAX_ADDED_BYTES: usize = 4 << 20;
/// The length at which an error is cut off.
const MAX_ERROR_CHARS: usize = 1_024;
