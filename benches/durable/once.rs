//! Compares `ask_once` with `ask`, and with plain SQL on a hot key.

use std::sync::Arc;
use std::time::Duration;

use tellwire::Store;
use tellwire::testkit::Postgres;

use crate::common::BoxError;
use crate::load::CALLERS;
use crate::sql::{Counters, Rates, Workload};
use crate::{TIMEOUT, counter, node, print_header};

/// Alternates between `ask_once` and each baseline, in rounds of the given duration.
pub(crate) async fn run(server: &Postgres, round: Duration) -> Result<(), BoxError> {
    let url = server.database()?;
    let node = node(None).await?;
    let host = counter::host(&node, &Store::connect(&url).await?, &Arc::default())?;
    counter::wait_for_shards(&host).await?;
    let once = Counters::Idempotent(node.clone());
    let ask = Counters::Entities(node.clone());
    let sql = Counters::sql(&url).await?;

    let columns = ["Load", "`ask_once`", "Baseline", "Ratio", "Target"];
    print_header("once: idempotent asks on PostgreSQL", &columns);
    // Each measurement has its own keys.
    let mut first_key = 0;
    for (workload, baseline) in [(ONE_CALLER, &ask), (MANY_KEYS, &ask), (HOT_KEY, &sql)] {
        let mut rates = Rates::default();
        for _ in 0..ROUNDS {
            rates.measured.push(once.measure(&workload, first_key, round).await?);
            first_key += workload.keys;
            rates.baseline.push(baseline.measure(&workload, first_key, round).await?);
            first_key += workload.keys;
        }
        rates.print(workload.name, Some(workload.target));
    }
    node.shutdown(TIMEOUT).await;
    Ok(())
}

const ONE_CALLER: Workload =
    Workload { name: "One caller, against `ask`", callers: 1, keys: 1, target: 0.5 };
const MANY_KEYS: Workload = Workload {
    name: "256 callers, 256 keys, against `ask`",
    callers: CALLERS,
    keys: CALLERS,
    target: 0.5,
};
const HOT_KEY: Workload = Workload {
    name: "256 callers, one key, against plain SQL",
    callers: CALLERS,
    keys: 1,
    target: 5.0,
};
const ROUNDS: usize = 5;
