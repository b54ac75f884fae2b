//! The `store` commands, which open stores directly instead of connecting to a node.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write, stderr};

use clap::Subcommand;
use tellwire::database::{Location, Resolved};
use tellwire::journal::{CopyError, CopyPhase, CopyProgress, CopyReport};
use tellwire::{Store, StoreError};

use crate::error::CliError;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Copy a whole store into an empty store, while no node uses either
    Copy {
        /// The source: the path of a file, or a database URL as a node takes it
        from: String,
        /// The destination: the path of a new file, or a database URL as a node takes it
        to: String,
        /// Collects surplus arguments, which clap would print although they may hold a password
        #[arg(hide = true)]
        surplus: Vec<String>,
    },
}

/// Shows a bar on a terminal, and otherwise prints a line for every 10%.
#[derive(Default)]
struct ProgressBar {
    shown: Option<(CopyPhase, u64)>,
}

pub(crate) async fn run(command: &StoreCommand, json: bool) -> Result<(), CliError> {
    let StoreCommand::Copy { from, to, surplus } = command;
    if !surplus.is_empty() {
        return Err(CliError::usage("expected only FROM and TO; quote arguments with spaces"));
    }
    if from.is_empty() {
        return Err(CliError::usage("FROM is empty; expected a path or a postgres:// URL"));
    }
    let from = locate("FROM", from)?;
    let to = locate("TO", to)?;
    if let Location::File(path) = &from {
        // A source that cannot be accessed is a usage error.
        path.metadata().map_err(|error| CliError::in_file(path, error))?;
    }
    let report = tokio::select! { biased;
        _ = tokio::signal::ctrl_c() => return Err(CliError::Interrupted),
        report = copy(from, to) => report.map_err(to_cli_error)?,
    };
    for warning in report.warnings() {
        output::notice(&format!("warning: {warning}"));
    }
    if json {
        let counts = BTreeMap::from_iter(report.counts());
        return output::json(&serde_json::json!({ "rows": report.rows(), "counts": counts }));
    }
    output::lines(&report.to_string())
}

async fn copy(from: Location, to: Location) -> Result<CopyReport, CopyError> {
    let source = match from {
        Location::File(path) => Store::open_read_only(path)?,
        Location::Postgres(url) => Store::connect_read_only(&url).await?,
    };
    let destination = match to {
        Location::File(path) => Store::open_for_copy(path)?,
        Location::Postgres(url) => Store::connect_for_copy(&url).await?,
    };
    let mut bar = ProgressBar::default();
    source.copy_to(&destination).on_progress(move |progress| bar.show(progress)).await
}

fn to_cli_error(error: CopyError) -> CliError {
    match error {
        CopyError::Store(StoreError::Away { .. }) => CliError::NoAnswer(error.to_string()),
        CopyError::Store(StoreError::NotFound { .. }) => CliError::usage(error),
        _ => CliError::Refused(error.to_string()),
    }
}

fn locate(argument: &str, text: &str) -> Result<Location, CliError> {
    let Resolved { location, ignored } = Resolved::from_url_or_path(text)
        .map_err(|reason| CliError::usage(format!("{argument}: {reason}")))?;
    let Location::File(path) = &location else { return Ok(location) };
    // A mistyped connection string must not become the name of a file.
    let has_credentials = text.contains(':') && text.contains('@');
    let is_bare_path = path.as_os_str() == text && !text.starts_with(['/', '.']);
    if is_bare_path && (has_credentials || text.contains('=')) {
        return Err(CliError::usage(format!(
            "{argument} is ambiguous; start a URL with postgres://, or a path with / or ./"
        )));
    }
    if let Some(ignored) = ignored {
        output::notice(&format!(
            "warning: {argument} means the file {path:?}, but also matches the file {ignored:?}"
        ));
    }
    Ok(location)
}

impl ProgressBar {
    fn show(&mut self, CopyProgress { phase, rows, total, .. }: CopyProgress) {
        let percent = (100 * rows).checked_div(total).unwrap_or(100);
        let action = if phase == CopyPhase::Copying { "copying" } else { "verifying" };
        let is_new_step = self.shown.replace((phase, percent / 10)) != Some((phase, percent / 10));
        if stderr().is_terminal() {
            let bar = String::from_iter((0..percent / 4).map(|_| '#'));
            let line = format!("{action:9} [{bar:25}] {percent:3}% of {total} rows");
            // A failure to write to stderr must not end the copy.
            drop(write!(stderr(), "\r{line}"));
        } else if is_new_step {
            output::notice(&format!("{action}: {percent}% of {total} rows"));
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.shown.is_some() && stderr().is_terminal() {
            drop(writeln!(stderr()));
        }
    }
}
