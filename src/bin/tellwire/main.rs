//! The `tellwire` command-line tool, which queries running nodes about themselves and their
//! cluster, and sends JSON messages to actors. The tool connects as a client and never joins a
//! cluster.

#![forbid(unsafe_code)]

mod arguments;
mod comparison;
mod connection;
mod error;
mod explain;
mod join;
mod leave;
mod output;
mod query;
mod query_failure;
mod record;
mod recording_file;
mod replay;
mod tell;
mod top;
mod transports;

use std::io::{Write, stdout};
use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use self::arguments::{Arguments, Command};
use self::connection::Connection;
use self::error::Trouble;
use self::record::Wanted;
use self::recording_file::Recorded;
use self::replay::Manner;

#[tokio::main]
async fn main() -> ExitCode {
    match run(Arguments::read()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(trouble) => trouble.report(),
    }
}

async fn run(arguments: Arguments) -> Result<(), Trouble> {
    let Arguments { place, json, command } = arguments;
    // Subcommands that need no node run before connecting, and a recording file is read before
    // connecting too.
    let recorded = match &command {
        Command::Completions { shell } => return print_completions(*shell),
        Command::Man => {
            return Ok(clap_mangen::Man::new(Arguments::command()).render(&mut stdout())?);
        }
        Command::Replay { file, show: true, .. } => return Recorded::read(file)?.show(json),
        Command::Replay { file, .. } => Some(Recorded::read(file)?),
        _ => None,
    };
    let connection = Connection::open(&place, &command).await?;
    // Ctrl-C is the normal way to stop following events, so the connection is still closed
    // gracefully.
    let done = tokio::select! { biased;
        done = carry_out(&connection, command, recorded, json) => done,
        _ = tokio::signal::ctrl_c() => Err(Trouble::Interrupted),
    };
    connection.close().await;
    done
}

fn print_completions(shell: Shell) -> Result<(), Trouble> {
    // The script is buffered, because `clap_complete` panics if stdout is closed.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "tellwire", &mut script);
    Ok(stdout().write_all(&script)?)
}

async fn carry_out(
    connection: &Connection,
    command: Command,
    recorded: Option<Recorded>,
    json: bool,
) -> Result<(), Trouble> {
    match command {
        Command::Tell(letter) => tell::tell(connection, &letter).await,
        Command::Ask(letter) => tell::ask(connection, &letter, json).await,
        Command::Record { peer, to, payloads, seconds } => {
            let wanted = Wanted { peer, payloads, seconds };
            record::record(connection, wanted, to.as_deref(), json).await
        }
        Command::Replay { sent, fast, again, .. } => match &recorded {
            Some(recorded) => {
                replay::replay(connection, recorded, Manner { sent, fast, again }, json).await
            }
            None => Ok(()),
        },
        Command::Top { rounds } => top::top(connection, json, rounds).await,
        command => query::ask(connection, command, json).await,
    }
}
