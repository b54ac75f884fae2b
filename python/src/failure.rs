//! Conversion of Rust errors to the Python exception classes defined in `tellwire/_errors.py`.

use std::fmt::Debug;

use pyo3::prelude::*;
use tellwire::entity::{AskOnceError, EditError, PendingError, ReadError, VerifyError};
use tellwire::event::Reason;
use tellwire::group::{
    BroadcastError, GroupError, PublishError, RouteAskError, RouteError, SubscribeError,
};
use tellwire::node::{AskError, RegisterError, ResolveError, StartError, TellError};
use tellwire::stream::StreamError;

/// An error that can be converted to a Python exception.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    /// The name of the Python exception class.
    class: &'static str,
    /// The message of the Rust error.
    text: String,
    /// The reason code in snake case, such as `link_lost`.
    reason: String,
    may_have_run: bool,
    /// The formats that the peer accepts, if the peer does not accept the format used.
    formats: Vec<String>,
}

impl Failure {
    pub(crate) fn new(class: &'static str, error: impl ToString) -> Self {
        let reason = String::new();
        let formats = Vec::new();
        Self { class, text: error.to_string(), reason, may_have_run: false, formats }
    }

    pub(crate) fn with_reason(self, reason: &str) -> Self {
        Self { reason: reason.to_owned(), ..self }
    }

    /// Creates the Python exception.
    pub(crate) fn into_error(self, py: Python<'_>) -> PyErr {
        let Self { class, text, reason, may_have_run, formats } = self;
        let import_factory = || py.import("tellwire._errors")?.getattr("make");
        match import_factory()
            .and_then(|factory| factory.call1((class, text, reason, may_have_run, formats)))
        {
            Ok(exception) => PyErr::from_value(exception),
            Err(error) => error,
        }
    }
}

impl From<Failure> for PyErr {
    fn from(error: Failure) -> Self {
        Python::attach(|py| error.into_error(py))
    }
}

impl From<TellError> for Failure {
    fn from(error: TellError) -> Self {
        let class = if error == TellError::Full { "Full" } else { "TellError" };
        let formats = match &error {
            TellError::OtherFormats { formats, .. } => formats.clone(),
            _ => Vec::new(),
        };
        Self { formats, ..Self::new(class, error) }
    }
}

impl From<AskError> for Failure {
    fn from(error: AskError) -> Self {
        let (class, reason) = match &error {
            AskError::Tell(tell) => {
                let Self { formats, .. } = tell.clone().into();
                return Self {
                    formats,
                    reason: "not_sent".to_owned(),
                    ..Self::new("AskError", error)
                };
            }
            AskError::TooManyAsks { .. } => ("AskError", "too_many_asks".to_owned()),
            AskError::Timeout(_) => ("AskTimeout", "timeout".to_owned()),
            AskError::Failed(reason) => ("AskError", snake_case_name(reason)),
            AskError::Unreached { .. } => ("Unreached", "unreached".to_owned()),
            AskError::ActorFailed(_) => ("ActorFailed", "actor_failed".to_owned()),
            AskError::Reply(_) => ("UnexpectedReply", "reply".to_owned()),
            _ => ("AskError", String::new()),
        };
        // For `ActorFailed`, use only the actor's own message; the exception class conveys the
        // rest.
        let text = match &error {
            AskError::ActorFailed(message) => message.clone(),
            AskError::Failed(Reason::HandshakeRefused) => {
                format!("{error}: see the log for the cause, such as an address mismatch")
            }
            AskError::Failed(Reason::Undecodable) => {
                format!("{error}: see the log of the actor's node for the decoding error")
            }
            _ => error.to_string(),
        };
        Self { reason, may_have_run: error.may_have_run(), ..Self::new(class, text) }
    }
}

impl From<RouteError> for Failure {
    fn from(error: RouteError) -> Self {
        match error {
            RouteError::Tell(error) => error.into(),
            RouteError::NoHost { .. } => Self::new("NoHost", error),
            RouteError::NoContact { .. } => Self::new("NoContact", error),
            RouteError::Key { .. } => Self::new("ResolveError", error),
            error => Self::new("EmptyGroup", error),
        }
    }
}

impl From<RouteAskError> for Failure {
    fn from(error: RouteAskError) -> Self {
        match error {
            RouteAskError::Ask(error) => error.into(),
            RouteAskError::NoHost { .. } => Self::new("NoHost", error),
            RouteAskError::NoContact { .. } => Self::new("NoContact", error),
            RouteAskError::NoHome { .. } => {
                Self { reason: "no_home".to_owned(), ..Self::new("Unreached", error) }
            }
            RouteAskError::Key { .. } => Self::new("ResolveError", error),
            error => Self::new("EmptyGroup", error),
        }
    }
}

impl From<AskOnceError> for Failure {
    fn from(error: AskOnceError) -> Self {
        let (class, may_have_run) = match error {
            AskOnceError::Failed(message) => return AskError::ActorFailed(message).into(),
            AskOnceError::NotHandled(error) => return error.into(),
            AskOnceError::Unsupported | AskOnceError::InvalidId => ("AskError", false),
            AskOnceError::FingerprintMismatch => ("FingerprintMismatch", false),
            AskOnceError::Reply(_) => ("UnexpectedReply", true),
            _ => ("OutcomeUnknown", true),
        };
        let reason = match error {
            AskOnceError::Unsupported => "unsupported",
            AskOnceError::InvalidId => "invalid_id",
            _ => "",
        };
        Self { reason: reason.to_owned(), may_have_run, ..Self::new(class, error) }
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        let (class, reason) = match error {
            ReadError::Route(error) => return error.into(),
            ReadError::IndexBuilding(_) => ("IndexBuilding", "index_building"),
            ReadError::NotReadable => ("ReadError", "not_readable"),
            ReadError::UnknownIndex(_) => ("ReadError", "unknown_index"),
            ReadError::NeedsIndex => ("ReadError", "needs_index"),
            ReadError::CursorMismatch => ("ReadError", "cursor_mismatch"),
            ReadError::TooMany => ("ReadError", "too_many"),
            ReadError::Store(_) => ("ReadError", "store"),
            ReadError::Decode(_) | ReadError::RowIdType(_) => ("ReadError", "decode"),
            ReadError::UnknownCollection(_) => ("ReadError", "unknown_collection"),
            _ => ("ReadError", ""),
        };
        Self::new(class, error).with_reason(reason)
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        let (class, reason, text) = match error {
            StreamError::Failed(message) => ("ActorFailed", "actor_failed", message),
            error => ("StreamLost", "stream_lost", error.to_string()),
        };
        Self { reason: reason.to_owned(), may_have_run: true, ..Self::new(class, text) }
    }
}

impl From<PublishError> for Failure {
    fn from(error: PublishError) -> Self {
        let reason = match error {
            PublishError::Message(error) => return error.into(),
            PublishError::Full => return Self::new("Full", format!("{error}; retry later")),
            PublishError::Name { .. } => "invalid_name",
            PublishError::NotAllowed => "not_allowed",
            PublishError::Stopped => "stopped",
            _ => "",
        };
        Self::new("PublishError", error).with_reason(reason)
    }
}

impl From<SubscribeError> for Failure {
    fn from(error: SubscribeError) -> Self {
        let reason = match error {
            SubscribeError::Name { .. } => "invalid_name",
            SubscribeError::Label { .. } => "invalid_label",
            SubscribeError::TooMany => "too_many",
            SubscribeError::NotAllowed => "not_allowed",
            SubscribeError::Unreached { .. } => "unreached",
            SubscribeError::Stopped => "stopped",
            _ => "",
        };
        Self::new("SubscribeError", error).with_reason(reason)
    }
}

macro_rules! failures {
    ($($class:literal: $($source:ty),+;)*) => { $($(
        impl From<$source> for Failure {
            fn from(error: $source) -> Self {
                Self::new($class, error)
            }
        }
    )+)* };
}

failures! {
    "StartError": StartError;
    "ResolveError": ResolveError, tellwire::path::PathError;
    "TellError": BroadcastError;
    "Error": RegisterError, GroupError, EditError, PendingError, VerifyError;
}

/// Returns the name of an enum variant in snake case, such as `link_lost` for `LinkLost`.
pub(crate) fn snake_case_name(variant: &impl Debug) -> String {
    let text = format!("{variant:?}");
    let mut name = String::new();
    for character in text.chars().take_while(char::is_ascii_alphanumeric) {
        if character.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(character.to_ascii_lowercase());
    }
    name
}
