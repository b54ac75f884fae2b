//! Errors of the command-line tool, and their exit codes.

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use tellwire::admin::{AdminError, AdminErrorKind, FindError};
use tellwire::event::{OneLine, Reason};
use tellwire::node::{AskError, TellError};

use crate::passwords::redact;

pub(crate) enum CliError {
    /// The command found a problem, and has already printed the problem.
    ProblemsFound,
    /// The user's input is invalid.
    Usage(String),
    /// The node or actor did not answer.
    NoAnswer(String),
    Refused(String),
    /// A command or an ask may or may not have been carried out.
    Indeterminate(String),
    /// Stdout was closed, for example by `head`.
    StdoutClosed,
    /// The user pressed Ctrl-C.
    Interrupted,
}

impl CliError {
    pub(crate) fn report(self) -> ExitCode {
        let (code, text) = match self {
            Self::ProblemsFound => (1, None),
            Self::Usage(message) => (2, Some(message)),
            Self::NoAnswer(message) => (3, Some(message)),
            Self::Refused(message) => (4, Some(message)),
            Self::Indeterminate(message) => (5, Some(message)),
            Self::StdoutClosed => (0, None),
            Self::Interrupted => (130, None),
        };
        if let Some(text) = text {
            // If stderr is closed, the exit code still reports the failure.
            drop(writeln!(io::stderr(), "tellwire: {:#}", OneLine(redact(&text))));
        }
        ExitCode::from(code)
    }

    /// Creates a usage error about a file that the user has named.
    pub(crate) fn in_file(file: &Path, message: impl std::fmt::Display) -> Self {
        Self::usage(format!("{}: {message}", file.display()))
    }

    /// Creates a usage error with the given message.
    pub(crate) fn usage(message: impl std::fmt::Display) -> Self {
        Self::Usage(message.to_string())
    }
}

/// Prints the help, or an error of the argument parser, and exits the process.
pub(crate) fn exit_with(error: &clap::Error) -> ! {
    let text = error.render().to_string();
    let redacted = redact(&text);
    if !error.use_stderr() || redacted == text {
        error.exit();
    }
    // If stderr is closed, the exit code still reports the failure.
    drop(write!(io::stderr(), "{redacted}"));
    std::process::exit(error.exit_code())
}

impl From<AdminError> for CliError {
    fn from(error: AdminError) -> Self {
        match (error.kind(), &error) {
            (AdminErrorKind::Stopping, AdminError::Ask { node, .. }) => Self::NoAnswer(format!(
                "{node} is shutting down and no longer accepts queries; if the shutdown takes \
                 long, query another member to see what the node is waiting for"
            )),
            (AdminErrorKind::Stopping | AdminErrorKind::Unreached, _) => {
                Self::NoAnswer(error.to_string())
            }
            (AdminErrorKind::UnknownQuery, _) => Self::Refused(format!(
                "the node's release is too old for this command; upgrade the node ({error})"
            )),
            (AdminErrorKind::Indeterminate, _) => Self::Indeterminate(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<FindError> for CliError {
    fn from(error: FindError) -> Self {
        match error {
            FindError::Ask(error) => error.into(),
            _ => Self::usage(error),
        }
    }
}

impl From<TellError> for CliError {
    fn from(error: TellError) -> Self {
        match error {
            TellError::WireName { .. } => Self::usage(error),
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<AskError> for CliError {
    fn from(error: AskError) -> Self {
        match error {
            AskError::Tell(error) => error.into(),
            AskError::Timeout(_) | AskError::Unreached { .. } => Self::NoAnswer(error.to_string()),
            AskError::Failed(Reason::LinkLost | Reason::NewIncarnation) => {
                Self::Indeterminate(format!("{error}; the actor may have handled the request"))
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::BrokenPipe => Self::StdoutClosed,
            _ => Self::usage(error),
        }
    }
}
