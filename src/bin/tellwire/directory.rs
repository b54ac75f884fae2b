//! Finding the nodes of a cluster in its database.

use tellwire::database::{Location, running_nodes};
use tellwire::{Address, Store};

use crate::error::CliError;

/// Opens the database, and returns the running nodes of one system, with the members first. The
/// list is never empty.
pub(crate) async fn find_nodes(
    url: &str,
    system: Option<&str>,
) -> Result<(Store, Vec<Address>), CliError> {
    let url = match Location::parse(url) {
        Ok(Location::Postgres(url)) => url,
        Ok(Location::File(_)) => {
            return Err(CliError::usage(
                "--database needs PostgreSQL; let a node with a file listen, and use --node",
            ));
        }
        Err(reason) => return Err(CliError::usage(format!("--database: {reason}"))),
    };
    let (store, mut nodes) = running_nodes(&url).await.map_err(CliError::NoAnswer)?;
    let mut systems: Vec<_> = nodes.iter().map(|node| format!("`{}`", node.system())).collect();
    systems.dedup();
    nodes.retain(|node| system.is_none_or(|system| node.system() == system));
    let listed = systems.join(", ");
    match system {
        _ if systems.is_empty() => Err(CliError::NoAnswer(
            "the database lists no running node; only nodes that start with its URL are listed"
                .to_owned(),
        )),
        None if systems.len() > 1 => Err(CliError::usage(format!(
            "several systems use the database: {listed}; choose one with --system"
        ))),
        Some(system) if nodes.is_empty() => Err(CliError::NoAnswer(format!(
            "the database lists no running node of `{system}`, but nodes of {listed}"
        ))),
        _ => Ok((store, nodes)),
    }
}
