//! Reports the values of other builds that this node reads by a guess.

use super::Registry;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};

impl Registry {
    pub(crate) fn report_guess(&self, manifest: &str, guess: &str) {
        let subject = Subject::new(SubjectKind::Message, format!("bincode:{manifest}"));
        self.report(Diagnostic::new(Code::MessageGuessed, subject, MESSAGE).with_detail(guess));
    }
}

const MESSAGE: &str = "another build has written this type differently, and its values may be \
    misread; add an alias for a renamed field or variant, and give a replaced one a new version";
