//! Detects values that their own writer cannot decode, before they are stored.

use super::Registry;
use crate::codec::{
    CodecError, DecodeError, RemoteMessage, decode_reply, decode_stored, name_unreadable_field,
};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};

impl Registry {
    #[cold]
    #[cfg_attr(not(feature = "store"), allow(dead_code, reason = "no fold exists"))]
    pub(crate) fn report_unreadable(&self, message: &str, error: &CodecError) {
        let wire_name = format!("{}:{}", error.codec(), error.manifest());
        let subject = Subject::new(SubjectKind::Message, wire_name);
        self.report(Diagnostic::new(Code::MessageUnreadable, subject, message).with_detail(error));
    }
}

/// Fails if this build cannot decode bytes that it has just encoded. serde can encode more than it
/// can decode, for example a skipped field in bincode.
///
/// Bytes in another version or codec than the type's own are meant for another build, and pass.
pub(crate) fn check_round_trip<M: RemoteMessage>(
    value: &M,
    codec: &str,
    manifest: &str,
    bytes: &[u8],
) -> Result<(), CodecError> {
    if manifest == M::MANIFEST && decode_stored::<M>(codec, bytes).is_some() {
        return Ok(());
    }
    match decode_reply::<M>(None, &format!("{codec}:{manifest}"), bytes) {
        Err(DecodeError::Codec(error)) => Err(name_unreadable_field(error, value)),
        _ => Ok(()),
    }
}
