//! The inbox for the edits of nodes that do not host the kind.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::edits::EditError;
use super::inbox::{InboxTarget, refuse};
use super::states::States;
use crate::event::Reason;
use crate::node::{Delivery, Mailbox, Refused, ReplyTo};
use crate::service::entity::ids::check_key;
use crate::service::entity::pdu::states::{Action, EditAnswer, EditRequest};

/// The mailbox of a kind for [`EditRequest`].
pub(crate) enum EditInbox {
    Closed,
    /// The budget counts the bytes of the edits that are waiting for their owners.
    Open {
        target: InboxTarget,
        budget: Arc<Semaphore>,
    },
}

impl EditInbox {
    pub(crate) fn open(target: InboxTarget) -> Self {
        Self::Open { target, budget: Arc::new(Semaphore::new(BUDGET_BYTES)) }
    }

    fn accept(&self, request: EditRequest, key: Arc<str>, bytes: usize, asker: ReplyTo) {
        let Self::Open { target, budget } = self else {
            return asker.reply_from_service(&EditAnswer::NotEditable);
        };
        let Some(core) = target.core.upgrade() else { return };
        // Until the cluster has chosen its store, the local store may be the wrong one.
        let states = States::new(&core, &target.kind, &target.runtime);
        let Some(states) = target.kind.router.store_in_use().and(states) else {
            return asker.fail(Reason::MailboxGone);
        };
        let cost = u32::try_from(bytes + TASK_BYTES).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(budget).try_acquire_many_owned(cost) else {
            let error = "too many edits are waiting at the host".to_owned();
            return asker.reply_from_service(&EditAnswer::Failed(error));
        };
        core.tasks.spawn(async move {
            pass_on(&states, &key, request, asker).await;
            drop(permit);
        });
    }
}

impl Mailbox<EditRequest> for EditInbox {
    fn try_deliver(&self, delivery: Delivery<EditRequest>) -> Result<(), Refused<EditRequest>> {
        let Delivery { message, mut envelope, .. } = delivery;
        let key = envelope.key.clone().filter(|key| check_key(key).is_ok());
        match key.and_then(|key| Some((key, envelope.reply.take()?))) {
            Some((key, asker)) => self.accept(message, key, envelope.bytes(), asker),
            None => refuse(envelope, Reason::Undecodable, "the message is not a valid edit"),
        }
        Ok(())
    }

    fn is_idle(&self) -> bool {
        true
    }
}

async fn pass_on(states: &States, key: &str, request: EditRequest, asker: ReplyTo) {
    let action = match request {
        EditRequest::Action(action) => action,
        EditRequest::Erase => Action::Erase { version: None },
    };
    // The owner's answer must still reach the caller in time.
    let wait = asker.wait().unwrap_or(MAX_WAIT).min(MAX_WAIT);
    let wait = wait - (wait / 10).min(MAX_ANSWER_TIME);
    let edited =
        states.core.tasks.closing.run_until_cancelled(states.edit(key, action, wait)).await;
    let answer = match edited {
        Some(Ok(())) => EditAnswer::Done,
        Some(Err(EditError::Conflict)) => EditAnswer::Conflict,
        Some(Err(EditError::Unknown(cause))) => EditAnswer::InDoubt(cause),
        Some(Err(error)) => EditAnswer::Failed(error.to_string()),
        None => EditAnswer::InDoubt("the host has stopped".to_owned()),
    };
    asker.reply_from_service(&answer);
}

const BUDGET_BYTES: usize = 128 << 20;
/// The approximate memory of a waiting edit, in bytes.
const TASK_BYTES: usize = 4_096;
const MAX_WAIT: Duration = Duration::from_secs(3_600);
const MAX_ANSWER_TIME: Duration = Duration::from_millis(250);
