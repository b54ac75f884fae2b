//! Reports the types that travel on links without the layouts that would reveal a change.

use super::Registry;
use crate::__private::{PartlyHashed, inventory};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::format::Descriptor;

impl Registry {
    /// Reports a sent type whose tracing has failed, unless its schema hash guards it.
    pub(crate) fn report_untraceable(&self, local: &Descriptor) {
        let Descriptor { codec, manifest, schema, evolution, .. } = *local;
        let is_partly_hashed = inventory::iter::<PartlyHashed>().any(|it| it.0 == manifest);
        if schema.is_none() || is_partly_hashed || evolution.is_marked {
            let subject = Subject::new(SubjectKind::Message, format!("{codec}:{manifest}"));
            self.raise(Diagnostic::new(Code::MessageUnguarded, subject, MESSAGE));
        }
    }
}

const MESSAGE: &str = "this type is sent without a layout, because the layout exceeds 32 KiB or \
    cannot be traced, so another build may misread it; split the type, use a codec such as JSON, \
    or set `schema` to a number that you raise with each change";
