//! The node program for mixed-version tests, started by `tests/mixed/run.py`. This file and its
//! modules must compile against the current version, and against the released version, for which
//! `builds.py` sets the configuration option `released`.
//!
//! The first argument selects the mode. Each node prints its address, and runs until its standard
//! input closes. Nodes on `tcp://` allow plaintext, because the released version cannot prove the
//! secret of its user.
//!
//! - Without arguments, the node waits for the command line to make the node join a cluster.
//! - `--no-admin SEED` joins through `SEED`, and refuses admin queries.
//! - `--actors [SEED]` starts, asks and watches actors on command.
//! - `--host URL [SEED]` hosts persistent entities, and takes commands from standard input.
//! - `--readable-host URL [SEED]` also makes the states readable, and indexes them.
//! - `--evolving URL [SEED]` hosts an entity whose types differ between the two versions.
//! - `--client [SEED]…` takes commands as a client of such hosts.
//! - `--ledger-host URL` hosts the ledger, an application that uses many features together.
//! - `--ledger-client URL NUMBER` puts load on the ledger. Each client needs its own number.
//! - `--singleton BACKEND URL LOG SEED…` hosts a singleton that keeps writing to the file `LOG`.
//! - `--members-file LOG FILE SEED…` does so without a backend. An empty `FILE` means no file.
//! - `--database` runs a PostgreSQL server instead of a node, and prints its URL.
#![expect(clippy::print_stdout, reason = "the script reads the address")]
#![allow(unexpected_cfgs, reason = "`builds.py` sets `released`")]

#[path = "node/actors.rs"]
mod actors;
#[path = "node/evolving.rs"]
mod evolving;
#[path = "node/ledger/mod.rs"]
mod ledger;
#[path = "node/members_file.rs"]
mod members_file;
#[path = "node/operated.rs"]
mod operated;
#[path = "node/singleton.rs"]
mod singleton;
#[path = "node/states.rs"]
mod states;
#[path = "node/storage.rs"]
mod storage;

use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => operated::run(&[]).await,
        [mode, seeds @ ..] if mode == "--no-admin" => operated::run(seeds).await,
        [mode, seeds @ ..] if mode == "--actors" => actors::run(seeds).await,
        [mode, url, seeds @ ..] if mode == "--host" || mode == "--readable-host" => {
            storage::run_host(url, seeds).await
        }
        [mode, url, seeds @ ..] if mode == "--evolving" => evolving::run(url, seeds).await,
        [mode, url] if mode == "--ledger-host" => ledger::host::run(url).await,
        [mode, url, number] if mode == "--ledger-client" => {
            ledger::client::run(url, number.parse()?).await
        }
        [mode, backend, url, log, seeds @ ..] if mode == "--singleton" => {
            singleton::run(backend, url, log, seeds).await
        }
        [mode, log, file, seeds @ ..] if mode == "--members-file" => {
            members_file::run(log, file, seeds).await
        }
        [mode, seeds @ ..] if mode == "--client" => storage::run_client(seeds).await,
        #[cfg(all(feature = "testkit", unix))]
        [mode] if mode == "--database" => storage::run_database(),
        _ => Err("unknown mode".into()),
    }
}

/// Returns the endpoint that the script has reserved for this node.
fn endpoint() -> String {
    std::env::var("MIXED_ENDPOINT").unwrap_or_else(|_| "tcp://127.0.0.1:0".to_owned())
}
