//! The commands that read and edit stored states. States are printed as JSON.

use std::error::Error;

use tellwire::Node;
use tellwire::entity::{Collection, EditError, Query, ReadError, Span, StateStream};

use super::storage::{KIND, TIMEOUT};

pub(super) const LINES: Collection<u64, ()> = Collection::new("lines");
pub(super) const INDEX: &str = "last";

/// Keeps the stream of the latest `observe` command for the `next` command.
#[derive(Default)]
pub(super) struct Reader(Option<StateStream<String>>);

impl Reader {
    pub(super) async fn run(
        &mut self,
        node: &Node,
        command: &[&str],
    ) -> Result<String, Box<dyn Error>> {
        let entity = |key: &str, gateway: &[&str]| match gateway.first() {
            Some(gateway) => gateway.parse().map(|host| node.entity(KIND, key).via(&host)),
            None => Ok(node.entity(KIND, key)),
        };
        let result = match command {
            ["find", prefix @ ..] => find(node, &prefix.concat()).await,
            ["read", key, gateway @ ..] => entity(key, gateway)?.read(TIMEOUT).await.map(json),
            ["rows", key, gateway @ ..] => {
                let page = entity(key, gateway)?.read_rows(LINES, Span::all(), TIMEOUT).await;
                page.map(|page| page.entries.len().to_string())
            }
            ["observe", key, gateway @ ..] => match entity(key, gateway)?.observe(TIMEOUT).await {
                Ok(stream) => next(self.0.insert(stream)).await,
                Err(error) => Err(error),
            },
            ["next"] => next(self.0.as_mut().ok_or("no state is being observed")?).await,
            _ => return Err("unknown command".into()),
        };
        Ok(result.unwrap_or_else(|error| match error {
            ReadError::IndexBuilding(_) => "building".to_owned(),
            error => format!("failed {error:?}"),
        }))
    }
}

pub(super) fn describe_edit(result: Result<(), EditError>) -> String {
    match result {
        Ok(()) => "done".to_owned(),
        Err(error) => format!("failed {error:?}"),
    }
}

/// Returns the keys and states of all pages.
async fn find(node: &Node, prefix: &str) -> Result<String, ReadError> {
    let mut query = Query::index(INDEX).prefix(prefix).limit(10);
    let mut entries = Vec::new();
    loop {
        let page = node.find_in::<String>(KIND, query.clone(), TIMEOUT).await?;
        for found in page.entries {
            entries.push([found.key, found.state?]);
        }
        let Some(next) = page.next else { return Ok(format!("{entries:?}")) };
        query = query.after(next);
    }
}

async fn next(stream: &mut StateStream<String>) -> Result<String, ReadError> {
    Ok(stream.next().await.transpose()?.map_or("ended".to_owned(), json))
}

fn json(state: Option<String>) -> String {
    state.map_or("null".to_owned(), |state| format!("{state:?}"))
}
