//! The inbox for reads of states and rows.

use std::sync::Arc;

use super::inbox::refuse;
use super::reader::Reader;
use crate::event::Reason;
use crate::node::{Delivery, Mailbox, Refused};
use crate::service::entity::ids::check_key;
use crate::service::entity::pdu::MAX_FORMS;
use crate::service::entity::pdu::states::{Read, ReadAnswer, Refusal};

/// The mailbox of a kind for [`Read`], and for the messages that convert into it.
pub(crate) enum ReadInbox {
    Private,
    Readable(Arc<Reader>),
}

impl<M: Into<Read> + Send + 'static> Mailbox<M> for ReadInbox {
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let Delivery { message, envelope, .. } = delivery;
        let read: Read = message.into();
        let has_key = envelope.key.as_deref().is_some_and(|key| check_key(key).is_ok());
        match self {
            _ if envelope.reply.is_none() || !has_key || read.accepted.len() > MAX_FORMS => {
                refuse(envelope, Reason::Undecodable, "the message is not a valid read");
            }
            Self::Private => {
                let answer = ReadAnswer::Refused(Refusal::NotReadable);
                if let Some(asker) = envelope.reply {
                    asker.reply_from_service(&answer);
                }
            }
            Self::Readable(reader) => reader.accept(read, envelope),
        }
        Ok(())
    }

    fn is_idle(&self) -> bool {
        true
    }
}
