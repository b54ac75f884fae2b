//! The `store` commands, which open stores directly instead of connecting to a node.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write, stderr};
use std::path::Path;

use clap::Subcommand;
use tellwire::journal::{CopyError, CopyPhase, CopyProgress, CopyReport};
use tellwire::{Store, StoreError};

use crate::error::CliError;
use crate::output;

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Copy a whole store into an empty store, while no node uses either
    Copy {
        /// The source: the path of a file, or a postgres:// URL
        from: String,
        /// The destination: the path of a new file, or a postgres:// URL
        to: String,
        /// Collects surplus arguments, which clap would print although they may hold a password
        #[arg(hide = true)]
        surplus: Vec<String>,
    },
}

enum Location<'a> {
    File(&'a Path),
    Database(&'a str),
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
    let from = Location::parse("FROM", from)?;
    let to = Location::parse("TO", to)?;
    if let Location::File(path) = from {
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

async fn copy(from: Location<'_>, to: Location<'_>) -> Result<CopyReport, CopyError> {
    let source = match from {
        Location::File(path) => Store::open_read_only(path)?,
        Location::Database(url) => Store::connect_read_only(url).await?,
    };
    let destination = match to {
        Location::File(path) => Store::open_for_copy(path)?,
        Location::Database(url) => Store::connect_for_copy(url).await?,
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

impl<'a> Location<'a> {
    fn parse(argument: &str, text: &'a str) -> Result<Self, CliError> {
        if text.starts_with("postgres://") || text.starts_with("postgresql://") {
            return Ok(Self::Database(text));
        }
        // Errors name a file, so a mistyped connection string must not pass for a path.
        let has_credentials = text.contains(':') && text.contains('@');
        if (has_credentials || text.contains("://") || text.contains('='))
            && !text.starts_with(['/', '.'])
        {
            return Err(CliError::usage(format!(
                "{argument} is ambiguous; start a URL with postgres://, or a path with / or ./"
            )));
        }
        Ok(Self::File(Path::new(text)))
    }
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
