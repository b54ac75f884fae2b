//! Reports of stored values that their own writer cannot decode.
//!
//! Such a value is stored anyway if another program may be able to read it.

use super::Registry;
use crate::codec::{CodecError, RemoteMessage};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::format;

impl Registry {
    /// Reports a value that is about to be stored, if this build cannot decode it.
    pub(crate) fn check_readable<M: RemoteMessage>(
        &self,
        codec: &str,
        manifest: &str,
        bytes: &[u8],
    ) {
        if let Err(error) = format::check_round_trip::<M>(codec, manifest, bytes) {
            self.report_unreadable("a value was stored that this build cannot decode", &error);
        }
    }

    #[cold]
    pub(crate) fn report_unreadable(&self, message: &str, error: &CodecError) {
        let wire_name = format!("{}:{}", error.codec(), error.manifest());
        let subject = Subject::new(SubjectKind::Message, wire_name);
        self.report(Diagnostic::new(Code::MessageUnreadable, subject, message).with_detail(error));
    }
}
