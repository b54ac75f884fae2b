//! The `tellwire` command-line tool, which queries running nodes about themselves and their
//! cluster, and sends JSON messages to actors. The tool connects as a client and never joins a
//! cluster.

#![forbid(unsafe_code)]

mod arguments;
mod comparison;
mod connection;
mod directory;
mod entities;
mod error;
mod explain;
mod input;
mod join;
mod json_text;
mod leave;
mod output;
mod passwords;
mod query;
mod query_failure;
mod record;
mod recording_file;
mod replay;
mod states;
mod store;
mod stored_messages;
mod tell;
mod top;
mod transports;

use std::io::{Write, stdout};
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use self::arguments::{Arguments, Command};
use self::connection::Connection;
use self::error::CliError;
use self::record::RecordOptions;
use self::recording_file::RecordingFile;
use self::replay::ReplayOptions;

#[tokio::main]
async fn main() -> ExitCode {
    // Each command reports its own failures. Without a subscriber, the node would print them too.
    drop(tracing::subscriber::set_global_default(tracing::subscriber::NoSubscriber::new()));
    match run(Arguments::parse_or_exit()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error.report(),
    }
}

async fn run(arguments: Arguments) -> Result<(), CliError> {
    let Arguments { options, json, command } = arguments;
    // Subcommands that need no node run before connecting, and a recording file is read before
    // connecting too.
    let recording = match &command {
        Command::Completions { shell } => return print_completions(*shell),
        Command::Store(command) => return store::run(command, json).await,
        Command::Man => {
            return Ok(clap_mangen::Man::new(Arguments::command()).render(&mut stdout())?);
        }
        Command::Replay { file, show: true, .. } => return RecordingFile::read(file)?.print(json),
        Command::Replay { file, .. } => Some(RecordingFile::read(file)?),
        _ => None,
    };
    let connection = Connection::open(&options, &command).await?;
    // Ctrl-C is the normal way to stop following events, so the connection is still closed
    // gracefully.
    let result = tokio::select! { biased;
        result = dispatch(&connection, command, recording, json) => result,
        _ = tokio::signal::ctrl_c() => Err(CliError::Interrupted),
    };
    connection.close().await;
    result
}

fn print_completions(shell: Shell) -> Result<(), CliError> {
    // The script is buffered, because `clap_complete` panics if stdout is closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "tellwire", &mut script);
    Ok(stdout().write_all(&script)?)
}

async fn dispatch(
    connection: &Connection,
    command: Command,
    recording: Option<RecordingFile>,
    json: bool,
) -> Result<(), CliError> {
    match command {
        Command::Tell(args) => tell::tell(connection, &args).await,
        Command::Ask(args) => tell::ask(connection, &args, json).await,
        Command::Record { peer, to, payloads, seconds } => {
            let options = RecordOptions { peer, payloads, seconds };
            record::record(connection, options, to.as_deref(), json).await
        }
        Command::Replay { sent, fast, again, .. } => match &recording {
            Some(recording) => {
                replay::replay(connection, recording, ReplayOptions { sent, fast, again }, json)
                    .await
            }
            None => Ok(()),
        },
        Command::Top { rounds } => top::top(connection, json, rounds).await,
        command => query::run(connection, command, json).await,
    }
}
