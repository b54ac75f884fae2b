//! The formats in which an asker without types reads replies. They go with an ask that is handed
//! on: who replies in the end knows only the node in between, which cannot translate.

use std::ops::Deref;
use std::sync::Arc;

use crate::codec::{ANY_REPLY, ANYTHING, Accepted, MADE_IN_JSON, RemoteMessage, is_wire_name};
use crate::frame::LONGEST_REPLY_FORMATS;
use crate::node::peer::negotiation::Chosen;

/// Names of formats with blanks between them, and [`MADE_IN_JSON`] if the asker lists that.
#[derive(Debug, Clone)]
pub(crate) struct ReplyFormats(Arc<str>);

impl ReplyFormats {
    /// Finds them in what a peer accepts, as many as a header takes.
    pub(crate) fn of(accepted: &Accepted) -> Option<Self> {
        let mut formats = String::new();
        for (codec, manifest, _) in accepted.iter() {
            let name = match manifest {
                ANY_REPLY | ANYTHING => codec,
                MADE_IN_JSON => manifest,
                _ => continue,
            };
            if formats.len() + name.len() <= LONGEST_REPLY_FORMATS {
                formats.extend([name, " "]);
            }
        }
        (!formats.is_empty()).then(|| formats.trim_end().into())
    }

    /// Picks an encoding in one of them.
    #[cold]
    pub(crate) fn choose<R: RemoteMessage>(&self) -> Option<Chosen<R>> {
        let made = Chosen::in_json().filter(|_| self.has(MADE_IN_JSON));
        made.or_else(|| Chosen::first_in(&|codec| self.has(codec)))
    }

    /// Returns whether a reply of this wire name is in one of them.
    pub(crate) fn read(&self, wire_name: &str) -> bool {
        is_wire_name(wire_name) && wire_name.split(':').next().is_some_and(|it| self.has(it))
    }

    fn has(&self, name: &str) -> bool {
        self.split(' ').any(|it| it == name)
    }
}

impl From<&str> for ReplyFormats {
    fn from(formats: &str) -> Self {
        Self(formats.into())
    }
}

impl Deref for ReplyFormats {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}
