//! Errors of the command-line tool, and their exit codes.

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use tellwire::admin::{AdminError, AdminErrorKind, FindError};
use tellwire::event::{OneLine, Reason};
use tellwire::node::{AskError, TellError};

pub(crate) enum Trouble {
    /// The command found a problem, and has already printed the problem.
    Found,
    /// The user's input is invalid.
    Usage(String),
    /// The node or actor did not answer.
    Silent(String),
    Refused(String),
    /// A command or an ask may or may not have been carried out.
    Unknown(String),
    /// Stdout was closed, for example by `head`.
    Closed,
    /// The user pressed Ctrl-C.
    Interrupted,
}

impl Trouble {
    pub(crate) fn report(self) -> ExitCode {
        let (code, text) = match self {
            Self::Found => (1, None),
            Self::Usage(why) => (2, Some(why)),
            Self::Silent(why) => (3, Some(why)),
            Self::Refused(why) => (4, Some(why)),
            Self::Unknown(why) => (5, Some(why)),
            Self::Closed => (0, None),
            Self::Interrupted => (130, None),
        };
        if let Some(text) = text {
            // If stderr is closed, the exit code still reports the failure.
            drop(writeln!(io::stderr(), "tellwire: {:#}", OneLine(text)));
        }
        ExitCode::from(code)
    }

    /// Creates a usage error about a file that the user has named.
    pub(crate) fn in_file(file: &Path, why: impl std::fmt::Display) -> Self {
        Self::usage(format!("{}: {why}", file.display()))
    }

    /// Creates a usage error with the given message.
    pub(crate) fn usage(why: impl std::fmt::Display) -> Self {
        Self::Usage(why.to_string())
    }
}

impl From<AdminError> for Trouble {
    fn from(error: AdminError) -> Self {
        match (error.kind(), &error) {
            (AdminErrorKind::Stopping, AdminError::Ask { node, .. }) => Self::Silent(format!(
                "{node} is shutting down, and takes no more questions; if that takes long, \
                 another member knows whom it waits for"
            )),
            (AdminErrorKind::Stopping | AdminErrorKind::Unreached, _) => {
                Self::Silent(error.to_string())
            }
            (AdminErrorKind::Indeterminate, _) => Self::Unknown(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<FindError> for Trouble {
    fn from(error: FindError) -> Self {
        match error {
            FindError::Ask(error) => error.into(),
            _ => Self::usage(error),
        }
    }
}

impl From<TellError> for Trouble {
    fn from(error: TellError) -> Self {
        match error {
            TellError::WireName { .. } => Self::usage(error),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<AskError> for Trouble {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Tell(error) => error.into(),
            AskError::Timeout(_) | AskError::Unreached { .. } => Self::Silent(error.to_string()),
            AskError::Failed(Reason::LinkLost | Reason::NewIncarnation) => {
                Self::Unknown(format!("{error}; the actor may have done what it was asked for"))
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::BrokenPipe => Self::Closed,
            _ => Self::usage(error),
        }
    }
}
