//! Recorded replies: the replies that an entity stores in the commit of their turn, instead of
//! sending them to a caller.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use super::ReplyTo;
use crate::codec::{CodecError, RemoteMessage, Success, encode_checked, encode_stored};
use crate::format;
use crate::node::diagnostics::check_round_trip;
use crate::node::error::TellError;
use crate::node::peer::Peer;
use crate::node::peer::caller::Caller;

/// The [format](crate::format) and the bytes of a reply.
type Recorded = (String, Vec<u8>);

/// Receives the reply of one turn.
pub(crate) struct Recorder {
    /// The wire names that the reader of the reply is known to accept.
    accepted: Vec<String>,
    result: OnceLock<Result<Recorded, Unrecorded>>,
}

/// The reason why a turn has no reply.
enum Unrecorded {
    /// The handler has failed the ask, with this text.
    Failed(String),
    /// The reply cannot be encoded and decoded again, or is too large.
    Unstorable(String),
}

/// What distinguishes an idempotent ask from a plain ask.
#[derive(Debug)]
pub(crate) struct Idempotency {
    pub(crate) id: Arc<str>,
    /// The hash of the caller's fingerprint.
    pub(crate) fingerprint: Option<u128>,
    /// The wire names of the replies that the caller accepts.
    pub(crate) accepted: Vec<String>,
}

impl Recorder {
    pub(crate) fn new(accepted: Vec<String>) -> Arc<Self> {
        Arc::new(Self { accepted, result: OnceLock::new() })
    }

    /// Returns the handle through which the handler replies.
    pub(crate) fn reply_to(self: &Arc<Self>, local: &Arc<Peer>) -> ReplyTo {
        let mut handle = ReplyTo::new(Arc::clone(local), 0, None);
        handle.0.recorder = Some(Arc::clone(self));
        // No caller needs to be notified if the handle is dropped.
        handle.0.is_answered = true;
        handle
    }

    /// Like [`reply_to`](Self::reply_to), for a reply that is also sent to `asker`.
    pub(crate) fn reply_for(self: &Arc<Self>, local: &Arc<Peer>, asker: &ReplyTo) -> ReplyTo {
        let mut handle = self.reply_to(local);
        handle.set_reply_limit(u32::try_from(asker.caller().max_reply()).ok());
        handle
    }

    /// Fails if the recorded reply cannot reach a caller that waits for it.
    ///
    /// The reply stays recorded. As with a plain ask, the handler decides whether the error fails
    /// the turn, and a committed reply can still reach a caller with a higher limit.
    pub(super) fn check_deliverable(&self, caller: &Caller) -> Result<(), TellError> {
        let (Some(_), Ok((format, payload))) = (caller.limit, self.reply()) else { return Ok(()) };
        let format = format::fit(format, caller.max_reply());
        // The answer to an `ask_once` consists of a tag, the format and the payload.
        caller.check_size(1 + with_length(format.len()) + with_length(payload.len()))
    }

    /// Returns the reply, or the reason why the turn has no reply.
    pub(crate) fn reply(&self) -> Result<&Recorded, &str> {
        match self.result.get().ok_or(NO_REPLY)? {
            Ok(reply) => Ok(reply),
            Err(Unrecorded::Failed(text) | Unrecorded::Unstorable(text)) => Err(text),
        }
    }

    /// Returns whether the handler has given a reply that can never be stored.
    pub(crate) fn is_unstorable(&self) -> bool {
        matches!(self.result.get(), Some(Err(Unrecorded::Unstorable(_))))
    }

    pub(super) fn record<R: RemoteMessage>(&self, reply: &R) -> Result<(), TellError> {
        self.record_encoded(self.encode(reply))
    }

    pub(super) fn record_encoded(
        &self,
        reply: Result<Recorded, CodecError>,
    ) -> Result<(), TellError> {
        let (format, payload) = reply.inspect_err(|error| self.refuse(error.to_string()))?;
        let size = payload.len();
        let limit = MAX_REPLY_BYTES;
        if size > limit {
            self.refuse(format!("the reply is too large to store: {size} bytes (limit {limit})"));
            return Err(TellError::TooLarge { size, limit });
        }
        self.result.get_or_init(|| Ok((format, payload)));
        Ok(())
    }

    pub(super) fn fail(&self, error: &dyn Display) {
        self.result.get_or_init(|| Err(Unrecorded::Failed(error.to_string())));
    }

    fn refuse(&self, cause: String) {
        self.result.get_or_init(|| Err(Unrecorded::Unstorable(cause)));
    }

    /// Encodes the newest version that the reader accepts, or else this node's own version.
    fn encode<R: RemoteMessage>(&self, reply: &R) -> Result<Recorded, CodecError> {
        let mut payload = Vec::new();
        let in_json = R::MADE.and_then(|composite| composite.in_json);
        for encoding in R::ENCODINGS.iter().copied().flatten().chain(in_json) {
            if format::is_listed(&self.accepted, encoding.codec(), encoding.manifest()) {
                encode_checked(encoding, reply, &mut payload)?;
                check_round_trip(reply, encoding.codec(), encoding.manifest(), &payload)?;
                return Ok((encoding.descriptor().sent_format(), payload));
            }
        }
        let codec = encode_stored(reply, &mut payload)?;
        check_round_trip(reply, codec, R::MANIFEST, &payload)?;
        Ok((Success::<R>::name_refusal(format::with_codec::<R>(codec)), payload))
    }

    /// Returns whether the reader accepts an encoded reply. A reader without a list is typed code,
    /// which knows the application's types, but not those that a language binding has defined.
    pub(super) fn accepts(&self, wire_name: &str) -> bool {
        let (codec, manifest) = wire_name.split_once(':').unwrap_or_default();
        format::is_listed(&self.accepted, codec, manifest)
            || self.accepted.is_empty() && !manifest.starts_with("tellwire.v")
    }
}

impl ReplyTo {
    /// Like [`fail_with`](Self::fail_with), for a handler that has succeeded with a result that
    /// cannot be encoded. A task then gives up, instead of repeating its work.
    pub(crate) fn fail_to_encode(self, error: impl Display) {
        if let Some(recorder) = &self.0.recorder {
            recorder.refuse(error.to_string());
        }
        self.fail_with(error);
    }

    /// Returns whether the reply is stored instead of sent.
    pub(crate) fn is_recording(&self) -> bool {
        self.0.recorder.is_some()
    }

    pub(crate) fn idempotency(&self) -> Option<&Idempotency> {
        self.0.idempotency.as_deref()
    }

    pub(crate) fn set_idempotency(&mut self, idempotency: Idempotency) {
        self.0.idempotency = Some(Box::new(idempotency));
    }
}

/// Returns the size of a string of bytes in bincode, which includes its length.
fn with_length(bytes: usize) -> usize {
    match bytes {
        0..=250 => bytes + 1,
        251..=65_535 => bytes + 3,
        _ => bytes + 5,
    }
}

debug_by!(Recorder, |recorder| has_result: recorder.result.get().is_some());

const NO_REPLY: &str =
    "the handler did not reply within its turn, as `ask_once` and requests require";
/// The maximum size of a recorded reply, which equals that of a post.
const MAX_REPLY_BYTES: usize = 1 << 20;
