//! A service continues after its store has been copied.

use std::collections::BTreeSet;
use std::sync::Arc;

use tellwire::entity::Query;

use super::account::Step::{Add, Fail, Note, Post, Remind};
use super::account::{Account, Ledger, Probe, Steps};
use super::bank::SECOND;
use crate::fixtures::{Backend, WAIT, eventually, single_node};
use crate::store_copy::{copy, route};

/// A key that PostgreSQL must escape.
const KEY: &str = "a\\0\0ä";

/// Runs the service once more, and returns the ID of the reminder that this run sets.
async fn serve(backend: &Backend, probe: &Arc<Probe>, run: i64) -> u64 {
    let node = single_node().await;
    let shared = Arc::clone(probe);
    let builder =
        node.entities_of(move |_| Account(Arc::clone(&shared))).shards(16).max_attempts(1);
    let builder =
        builder.readable().index("balance", |ledger: &Ledger| [ledger.balance.to_string()]);
    let accounts = builder.persist_in(&backend.open().await).start().unwrap();
    let account = node.entity_of::<Account>(KEY);
    let first = Steps(vec![Add(100), Post("parked".into(), vec![Note, Fail])]);
    assert_eq!(account.ask_once("first", &first, WAIT).await.unwrap().unwrap().balance, 100);

    let find = async |balance: i64| {
        let query = Query::index("balance").equals(&balance.to_string());
        let page = eventually(async || node.find::<Account>(query.clone(), WAIT).await.ok()).await;
        page.entries.len()
    };
    assert_eq!(find(100 + run).await, 1);
    let steps = Steps(vec![Add(1), Remind(3_600 * SECOND, Vec::new())]);
    assert_eq!(account.ask(&steps, WAIT).await.unwrap().unwrap().balance, 101 + run);
    assert_eq!(find(100 + run).await, 0);

    let parked = async || eventually(async || accounts.parked().await.ok()?.pop()).await;
    accounts.retry(parked().await.id).await.unwrap();
    parked().await;
    let reminders = accounts.pending(KEY).await.unwrap();
    assert_eq!(reminders.len(), 1);
    node.shutdown(WAIT).await;
    reminders[0].id
}

#[tokio::test]
async fn service_keeps_states_receipts_indexes_and_tokens() {
    let Some(route) = route() else { return };
    let probe = Probe::new();
    let mut last_id = serve(&route[0], &probe, 0).await;
    for (run, pair) in (1..).zip(route.windows(2)) {
        let report = copy(&pair[0], &pair[1]).await;
        assert!(report.counts().any(|count| count == ("index entries", 1)), "{report}");
        let id = serve(&pair[1], &probe, run).await;
        assert!(id > last_id, "the ID {id} was used before");
        last_id = id;
    }
    let runs = probe.runs();
    assert_eq!(runs.len(), 1 + route.len());
    assert_eq!(BTreeSet::from_iter(runs.iter().map(|run| run.token.unwrap())).len(), 1);
}
