//! Staged replies: the replies of persistent entities, which are sent only after the commit of a
//! [`Turn`].

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ReplyTo, Unhandled, formats_of};
use crate::codec::RemoteMessage;
use crate::event::Reason;
use crate::node::error::TellError;
use crate::node::outbox::WireName;
use crate::node::peer::encode::{SendFailure, encode_within};
use crate::node::peer::turn::{Turn, TurnError};

impl ReplyTo {
    /// Makes every reply through this handle wait for the commit of `turn`.
    pub(crate) fn join(&mut self, turn: &Arc<Turn>) {
        self.0.turn = Some(Arc::clone(turn));
    }

    /// Calls `answer` once the message's turn is committed. Fails the ask if the commit fails or
    /// the turn is aborted.
    ///
    /// A handle that is used in a later turn also waits for the later turn, because the reply may
    /// reveal state that the later turn writes.
    pub(crate) fn after_commit(mut self, answer: impl FnOnce(Self) + Send + 'static) {
        let Some(turn) = self.0.turn.take() else { return answer(self) };
        match Turn::current().filter(|current| !Arc::ptr_eq(current, &turn)) {
            Some(later) => self.wait_for(&turn, move |handle| handle.wait_for(&later, answer)),
            None => self.wait_for(&turn, answer),
        }
    }

    /// Returns the last turn for whose commit a reply would wait.
    pub(crate) fn awaited_turn(&self) -> Option<Arc<Turn>> {
        self.0.turn.as_ref().map(|turn| Turn::current().unwrap_or_else(|| Arc::clone(turn)))
    }

    /// Lets a reply through this handle go out at once, unless it would wait for a store. Returns
    /// whether the reply goes out at once.
    pub(crate) fn leave_in_memory_turn(&mut self) -> bool {
        let waits_for_store = self.awaited_turn().is_some_and(|turn| !turn.is_in_memory());
        if let Some(turn) = self.0.turn.take_if(|turn| turn.is_in_memory() && !waits_for_store) {
            turn.mark_answered();
        }
        self.0.turn.is_none()
    }

    /// Encodes a reply immediately, and sends the reply after the commit.
    #[cold]
    pub(super) fn stage_reply<R: RemoteMessage>(mut self, reply: &R) -> Result<(), TellError> {
        if let Some(recorder) = &self.0.recorder {
            recorder.record(reply)?;
            return recorder.check_deliverable(&self.0.caller);
        }

        if self.is_journal_delivery() {
            let outcome = Unhandled::outcome_of(reply);
            self.after_commit(|mut record| _ = record.run_callback(outcome));
            return Ok(());
        }
        let mut payload = Vec::new();
        let encoded = self.0.caller.choose::<R>().and_then(|chosen| {
            encode_within(reply, &chosen, self.0.caller.max_reply(), &mut payload)?;
            Ok(chosen.wire_name())
        });
        let name = encoded.map_err(TellError::from);
        let name =
            name.inspect_err(|error| self.record_reply_result(Err(error), formats_of::<R>))?;
        self.stage_payload(name, payload);
        Ok(())
    }

    /// Sends an encoded reply after the commit.
    #[cold]
    pub(super) fn stage_encoded(
        mut self,
        wire_name: &str,
        payload: &[u8],
    ) -> Result<(), TellError> {
        if let Some(recorder) = &self.0.recorder {
            recorder.record_encoded(Ok((wire_name.to_owned(), payload.to_vec())))?;
            return recorder.check_deliverable(&self.0.caller);
        }
        if self.is_journal_delivery() {
            self.confirm();
            return Ok(());
        }
        let format = || wire_name.split(':').take(1).collect();
        let name = self.0.caller.resolve_name(wire_name);
        let name = name.and_then(|name| self.0.caller.check_size(payload.len()).map(|()| name));
        let name = name.inspect_err(|error| self.record_reply_result(Err(error), format))?;
        self.stage_payload(name, payload.to_vec());
        Ok(())
    }

    fn stage_payload(self, name: WireName, payload: Vec<u8>) {
        self.after_commit(move |mut handle| {
            let sent = handle.0.caller.peer.reply(handle.0.caller.correlation, name, &payload);
            let sent = sent
                .map_err(|error| TellError::from(SendFailure::from_offer(error, payload.len())));
            handle.record_reply_result(sent.as_ref().map(drop), BTreeSet::new);
        });
    }

    fn wait_for(self, turn: &Turn, answer: impl FnOnce(Self) + Send + 'static) {
        turn.stage(move |outcome| match outcome {
            Ok(()) => answer(self),
            Err(TurnError::CommitFailed(error) | TurnError::RolledBack(error)) => {
                self.fail_now(&error);
            }
            // `ActorStopped` would wrongly assure the caller that the handler never started.
            Err(TurnError::Aborted(Reason::ActorStopped)) if !self.is_journal_delivery() => {
                self.fail(Reason::NoReply);
            }
            Err(TurnError::Aborted(reason)) => self.fail(reason),
        });
    }
}

#[cfg(all(test, feature = "store"))]
mod tests {
    use std::any::Any;

    use parking_lot::Mutex;

    use super::*;
    use crate::Settings;
    use crate::node::peer::Peer;
    use crate::node::peer::reply_to::CompletionCallback;
    use crate::node::peer::turn::Commit;

    /// Records whether the record was confirmed.
    #[derive(Default)]
    struct Follower(Mutex<Option<bool>>);

    impl CompletionCallback for Follower {
        fn complete(self: Arc<Self>, outcome: Result<(), Unhandled>) {
            *self.0.lock() = Some(outcome.is_ok());
        }

        fn as_any(self: Arc<Self>) -> Arc<dyn Any + Send + Sync> {
            self
        }
    }

    #[test]
    fn record_is_confirmed_only_by_the_commit() {
        let address = "mem://a@b:1".parse().unwrap();
        let peer = Arc::new(Peer::new(address, &Settings::default(), None, 0));
        let confirmations: [fn(ReplyTo); 3] = [
            ReplyTo::confirm,
            |record| record.reply(&1_u64).unwrap(),
            |record| record.reply_encoded("json:test.v1.Done", b"{}").unwrap(),
        ];
        for confirm in confirmations {
            for outcome in [Ok(()), Err(TurnError::CommitFailed("the store is down".into()))] {
                let follower = Arc::new(Follower::default());
                let turn = Turn::begin(Commit::InStore);
                let mut record =
                    ReplyTo::for_service(Arc::clone(&peer), Arc::clone(&follower) as _);
                record.join(&turn);
                confirm(record);
                assert_eq!(*follower.0.lock(), None);
                turn.end(&outcome);
                assert_eq!(*follower.0.lock(), Some(outcome.is_ok()));
            }
        }
    }
}
