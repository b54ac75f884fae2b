//! Reminders and declared schedules before they are stored, and the encoding of stored messages.

use super::lifecycle::timed;
use crate::codec::RemoteMessage;
use crate::format;
use crate::node::EffectError;
use crate::node::actor::effect_error::encode_payload;
use crate::node::core::Core;
use crate::node::diagnostics::check_round_trip;
use crate::store::pending::{Attributes, PendingRow};
use crate::time::Schedule;

/// A schedule with its encoded message.
pub(crate) struct Declared {
    pub(crate) schedule: Schedule,
    pub(crate) format: String,
    pub(crate) message: Vec<u8>,
}

impl Declared {
    pub(crate) fn new<M: RemoteMessage>(
        core: &Core,
        schedule: Schedule,
        message: &M,
    ) -> Result<Self, EffectError> {
        let (format, message) = encode_message(core, message)?;
        Ok(Self { schedule, format, message })
    }

    /// Returns the row of a reminder that is set at the time `now`.
    pub(crate) fn row(&self, name: &str, now: u64) -> PendingRow {
        PendingRow {
            id: 0,
            name: Some(name.into()),
            status: timed(self.schedule.first(now)),
            recurrence: self.recurrence(),
            format: self.format.clone(),
            message: self.message.clone(),
            attributes: Attributes::default(),
        }
    }

    /// Returns the text form of a recurring schedule.
    pub(crate) fn recurrence(&self) -> Option<String> {
        self.schedule.recurrence().map(ToString::to_string)
    }
}

/// Returns the format and the bytes of a stored message. Fails if this build cannot decode them.
pub(crate) fn encode_message<M: RemoteMessage>(
    core: &Core,
    message: &M,
) -> Result<(String, Vec<u8>), EffectError> {
    format::check_storable::<M>()?;
    let (codec, bytes) = encode_payload(core, message)?;
    check_round_trip(message, codec, M::MANIFEST, &bytes).map_err(EffectError::Undecodable)?;
    Ok((format::with_codec::<M>(codec), bytes))
}
