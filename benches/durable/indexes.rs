//! Compares commits of a kind that has two indexes with commits of a kind that has none.

use std::sync::Arc;
use std::time::Duration;

use tellwire::entity::Query;
use tellwire::testkit::Postgres;
use tellwire::{Node, Store};

use crate::common::BoxError;
use crate::counter::{self, Counter};
use crate::load::CALLERS;
use crate::sql::{Counters, Rates, Workload};
use crate::{TIMEOUT, check, node, print_header};

#[derive(Clone, Copy)]
struct Index {
    name: &'static str,
    value: fn(u64) -> String,
}

/// Alternates between two hosts with a database each, in rounds of the given duration.
pub(crate) async fn run(server: &Postgres, round: Duration) -> Result<(), BoxError> {
    let columns = ["Load", "Two indexes", "No index", "Ratio", "Target"];
    print_header("indexes: commits with indexes on PostgreSQL", &columns);
    for (second, change, target) in [(REGION, "unchanged values", 0.9), (COUNT, "one changed", 0.5)]
    {
        let hosts = [start(server, &[STATUS, second]).await?, start(server, &[]).await?];
        let [indexed, plain] = hosts.clone().map(Counters::Entities);
        // Each round has its own keys.
        let mut first_key = 0;
        for (name, callers) in [("One caller", 1), ("256 callers, 256 keys", CALLERS)] {
            let workload = Workload { name, callers, keys: callers, target };
            let mut rates = Rates::default();
            for _ in 0..ROUNDS {
                rates.measured.push(indexed.measure(&workload, first_key, round).await?);
                rates.baseline.push(plain.measure(&workload, first_key, round).await?);
                first_key += workload.keys;
            }
            rates.print(&format!("{name}, {change}"), Some(target));
        }
        check_index(&hosts[0], second, first_key).await?;
        for host in hosts {
            host.shutdown(TIMEOUT).await;
        }
    }
    Ok(())
}

/// Starts a host on a new database, and waits until its indexes are complete.
async fn start(server: &Postgres, indexes: &[Index]) -> Result<Node, BoxError> {
    let store = Store::connect(&server.database()?).await?;
    let node = node(None).await?;
    let deliveries = Arc::default();
    let mut counters = node.entities_of(move |_| Counter::new(&deliveries));
    for &Index { name, value } in indexes {
        counters = counters.index(name, move |count: &u64| [value(*count)]);
    }
    counter::wait_for_shards(&counters.persist_in(&store).readable().start()?).await?;
    for index in indexes {
        crate::pages::wait_for_index(&node, index.name).await?;
    }
    Ok(node)
}

/// Checks that an index returns each counter, in the order of the current values.
async fn check_index(node: &Node, index: Index, counters: u64) -> Result<(), BoxError> {
    let mut values = Vec::new();
    let mut query = Query::index(index.name);
    loop {
        let page = node.find::<Counter>(query.clone(), TIMEOUT).await?;
        for found in page.entries {
            values.push((index.value)(found.state?));
        }
        let Some(next) = page.next else { break };
        query = query.after(next);
    }
    check("the number of index entries", values.len() as u64, counters)?;
    check("whether the index is sorted", values.is_sorted(), true)
}

const STATUS: Index = Index { name: "status", value: |_| "open".to_owned() };
const REGION: Index = Index { name: "region", value: |_| "europe".to_owned() };
/// Each commit changes the value of this index.
const COUNT: Index = Index { name: "count", value: |count| format!("{count:09}") };
const ROUNDS: usize = 5;
