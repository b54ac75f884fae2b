//! The `store` commands, which open stores directly instead of connecting to a node.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write, stderr};

use clap::Subcommand;
use tellwire::database::Location;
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
    /// Let nodes host a kind in a store again, after the kind has run in another store
    Reclaim {
        /// The path of a file that no node has open, or a database URL as a node takes it
        store: String,
        /// The kind of entities
        kind: String,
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
    match command {
        StoreCommand::Copy { from, to, surplus } => {
            reject_surplus(surplus, "FROM and TO")?;
            run_copy(from, to, json).await
        }
        StoreCommand::Reclaim { store, kind, surplus } => {
            reject_surplus(surplus, "STORE and KIND")?;
            reclaim(store, kind, json).await
        }
    }
}

fn reject_surplus(surplus: &[String], expected: &str) -> Result<(), CliError> {
    if surplus.is_empty() {
        return Ok(());
    }
    Err(CliError::usage(format!("expected only {expected}; quote arguments with spaces")))
}

async fn reclaim(store: &str, kind: &str, json: bool) -> Result<(), CliError> {
    let store = match locate("STORE", store)? {
        Location::File(path) => {
            // A mistyped path must not create a store.
            path.metadata().map_err(|error| CliError::in_file(&path, error))?;
            Store::open(path)
        }
        // The first connection fails if the database has no store.
        Location::Postgres(url) => match Store::connect_read_only(&url).await {
            Ok(_existing) => Store::connect(&url).await,
            Err(error) => Err(error),
        },
    };
    let reclaimed = async { store?.reclaim_kind(kind).await };
    let is_reclaimed = reclaimed.await.map_err(|error| to_cli_error(error.into()))?;
    if json {
        output::json(&serde_json::json!({ "reclaimed": is_reclaimed }))
    } else if is_reclaimed {
        output::lines("reclaimed the kind; start its hosts again")
    } else {
        output::lines("nothing to reclaim, because this store does not refuse the kind")
    }
}

async fn run_copy(from: &str, to: &str, json: bool) -> Result<(), CliError> {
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
    let location = Location::parse_url_or_path(text)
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
