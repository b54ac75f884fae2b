//! Conversion of Rust errors to the Python exception classes defined in `tellwire/_errors.py`.

use std::fmt::Debug;

use pyo3::prelude::*;
use tellwire::event::Reason;
use tellwire::node::{AskError, RegisterError, ResolveError, StartError, TellError};
use tellwire::service::group::{RouteError, RouteAskError, GroupError, BroadcastError};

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
    pub(crate) fn new(class: &'static str, why: impl ToString) -> Self {
        let (reason, formats) = (String::new(), Vec::new());
        Self { class, text: why.to_string(), reason, may_have_run: false, formats }
    }

    /// Creates the Python exception.
    pub(crate) fn into_error(self, py: Python<'_>) -> PyErr {
        let Self { class, text, reason, may_have_run, formats } = self;
        let make = || py.import("tellwire._errors")?.getattr("make");
        match make().and_then(|it| it.call1((class, text, reason, may_have_run, formats))) {
            Ok(error) => PyErr::from_value(error),
            Err(why) => why,
        }
    }
}

impl From<Failure> for PyErr {
    fn from(why: Failure) -> Self {
        Python::attach(|py| why.into_error(py))
    }
}

impl From<TellError> for Failure {
    fn from(why: TellError) -> Self {
        let class = if why == TellError::Full { "Full" } else { "TellError" };
        let formats = match &why {
            TellError::OtherFormats { formats, .. } => formats.clone(),
            _ => Vec::new(),
        };
        Self { formats, ..Self::new(class, why) }
    }
}

impl From<AskError> for Failure {
    fn from(why: AskError) -> Self {
        let (class, reason) = match &why {
            AskError::Tell(tell) => {
                let Self { formats, .. } = tell.clone().into();
                return Self {
                    formats,
                    reason: "not_sent".to_owned(),
                    ..Self::new("AskError", why)
                };
            }
            AskError::TooManyAsks { .. } => ("AskError", "too_many_asks".to_owned()),
            AskError::Timeout(_) => ("AskTimeout", "timeout".to_owned()),
            AskError::Failed(reason) => ("AskError", snake(reason)),
            AskError::Unreached { .. } => ("Unreached", "unreached".to_owned()),
            AskError::ActorFailed(_) => ("ActorFailed", "actor_failed".to_owned()),
            AskError::Reply(_) => ("UnexpectedReply", "reply".to_owned()),
            _ => ("AskError", String::new()),
        };
        // For `ActorFailed`, use only the actor's own message; the exception class conveys the
        // rest.
        let text = match &why {
            AskError::ActorFailed(words) => words.clone(),
            AskError::Failed(Reason::HandshakeRefused) => {
                format!("{why}: the log says why, as that the node goes by another address")
            }
            AskError::Failed(Reason::Undecodable) => {
                format!("{why}: the log of the actor's node says where it differs")
            }
            _ => why.to_string(),
        };
        Self { reason, may_have_run: why.may_have_run(), ..Self::new(class, text) }
    }
}

impl From<RouteError> for Failure {
    fn from(why: RouteError) -> Self {
        match why {
            RouteError::Tell(why) => why.into(),
            RouteError::NoHost { .. } => Self::new("NoHost", why),
            RouteError::Key { .. } => Self::new("ResolveError", why),
            why => Self::new("EmptyGroup", why),
        }
    }
}

impl From<RouteAskError> for Failure {
    fn from(why: RouteAskError) -> Self {
        match why {
            RouteAskError::Ask(why) => why.into(),
            RouteAskError::NoHost { .. } => Self::new("NoHost", why),
            RouteAskError::NoHome { .. } => {
                Self { reason: "no_home".to_owned(), ..Self::new("Unreached", why) }
            }
            RouteAskError::Key { .. } => Self::new("ResolveError", why),
            why => Self::new("EmptyGroup", why),
        }
    }
}

macro_rules! failures {
    ($($class:literal: $($error:ty),+;)*) => { $($(
        impl From<$error> for Failure {
            fn from(why: $error) -> Self {
                Self::new($class, why)
            }
        }
    )+)* };
}

failures! {
    "StartError": StartError;
    "ResolveError": ResolveError, tellwire::path::PathError;
    "TellError": BroadcastError;
    "Error": RegisterError, GroupError;
}

/// Returns the name of an enum variant in snake case, such as `link_lost` for `LinkLost`.
pub(crate) fn snake(variant: &impl Debug) -> String {
    let (text, mut name) = (format!("{variant:?}"), String::new());
    for letter in text.chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
