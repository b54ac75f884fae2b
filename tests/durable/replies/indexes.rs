//! Listings and indexes.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{env, fs};

use fastrand::Rng;
use tellwire::diagnostic::Code;
use tellwire::entity::{AskOnceError, Cursor, EntitiesError, Query, ReadError};
use tellwire::node::TellError;
use tellwire::prelude::*;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::account::Step::{Add, Fail, Forget, Refuse};
use super::account::{Account, Ledger, Probe, Steps};
use super::ask_once::client;
use super::bank::{Bank, Options, SECOND, Site, start_kinds};
use crate::fixtures::{Backend, WAIT, eventually, problem, single_node};
use crate::formats::{dump, path, unpack};

pub(super) fn indexed() -> Options {
    Options { is_indexed: true, ..Options::default() }
}

/// Some negative balances have invalid values.
pub(super) fn padded_balance(ledger: &Ledger) -> Vec<String> {
    match ledger.balance {
        -1 => panic!("intentional panic"),
        -2 => vec!["\0".into()],
        -3 => vec!["x".repeat(513)],
        -4 => (0..65).map(|value| value.to_string()).collect(),
        balance => vec![format!("{balance:04}")],
    }
}

/// Has no value for 0, and may repeat values.
pub(super) fn digits(ledger: &Ledger) -> Vec<String> {
    ledger.balance.to_string().chars().filter(|digit| *digit != '0').map(String::from).collect()
}

on_stores!(queries_select_sort_and_page: simulated, file, postgres);
async fn queries_select_sort_and_page(site: Site) {
    let bank = Bank::single(site, indexed()).await;
    for (key, balance) in [("a\\", 12), ("b", 5), ("c'\0", 12), ("ü", 120), ("e", 11)] {
        bank.run(key, &[Add(balance)]).await;
    }
    let node = client(&bank, &bank.node()).await;
    let balance = || Query::index("balance");
    for (query, expected) in [
        (balance(), &["b", "e", "a\\", "c'\0", "ü"][..]),
        (balance().equals("0012"), &["a\\", "c'\0"]),
        (balance().equals("001"), &[]),
        (balance().prefix("001"), &["e", "a\\", "c'\0"]),
        (balance().range("0005".."0012"), &["b", "e"]),
        (balance().range("0012"..).prefix("00"), &["a\\", "c'\0"]),
        (balance().range("9"..="1"), &[]),
        (Query::index("digit").range(..="2"), &["a\\", "c'\0", "e", "ü", "a\\", "c'\0", "ü"]),
    ] {
        for limit in [1, 2, usize::MAX] {
            let query = query.clone().limit(limit);
            assert_eq!(keys(&node, query.clone()).await, expected, "{query:?}");
            assert!(
                keys(&node, query.clone().reverse()).await.iter().rev().eq(expected),
                "{query:?}"
            );
        }
    }
    assert_eq!(node.find::<Account>(Query::all().limit(5), WAIT).await.unwrap().next, None);
    assert_eq!(list(&node, Query::all().prefix("a")).await, Err(ReadError::NeedsIndex));
    assert_eq!(list(&node, Query::index("'\0")).await, Err(ReadError::UnknownIndex("'\0".into())));
    assert!(["", "zz.", "6.", "ff.61"].iter().all(|text| text.parse::<Cursor>().is_err()));
}

#[tokio::test(start_paused = true)]
async fn cursor_of_another_query_is_refused() {
    let bank = Bank::single(Site::simulated(), indexed()).await;
    for (key, balance) in [("a", 11), ("b", 12), ("c", 13)] {
        bank.run(key, &[Add(balance)]).await;
    }
    let node = bank.node();
    let query = || Query::index("balance").prefix("00");
    let next = node.find::<Account>(query().limit(1), WAIT).await.unwrap().next.unwrap();
    assert_eq!(next.to_string(), "61.30303131.c401fa33");
    let others = [
        Query::all(),
        Query::index("balance"),
        Query::index("digit").prefix("00"),
        query().prefix("001"),
        query().equals("0012"),
    ];
    for other in others {
        assert_eq!(list(&node, other.after(next.clone())).await, Err(ReadError::CursorMismatch));
    }
    let other_kind = node.find_in::<()>("job", query().after(next.clone()), WAIT).await;
    assert_eq!(other_kind.unwrap_err(), ReadError::CursorMismatch);
    assert_eq!(keys(&node, query().range(.."0013").after(next)).await, ["b"]);
    let last = node.find::<Account>(query().reverse().limit(1), WAIT).await.unwrap().next;
    let second = node.find::<Account>(query().reverse().limit(1).after(last), WAIT).await.unwrap();
    assert_eq!(keys(&node, query().after(second.next)).await, ["c"]);
    let released: Cursor = "61.30303131".parse().unwrap();
    assert_eq!(keys(&node, query().after(released)).await, ["b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn long_bounds_compare_exactly_and_an_oversized_query_needs_no_host() {
    let node = single_node().await;
    let huge = Query::index("text").prefix(&"x".repeat(20 << 20));
    let error = node.find_in::<String>("text", huge, WAIT).await.unwrap_err();
    let ReadError::Route(RouteAskError::Ask(error)) = error else { panic!("{error}") };
    assert!(matches!(error, AskError::Tell(TellError::TooLarge { .. })), "{error}");

    let ignore = async |_: &mut String, (): (), _: &mut Context| {};
    let texts = node.entities_with("text", String::new(), ignore).readable();
    let texts = texts.index("text", |text: &String| [text.clone()]);
    let texts = texts.persist_in(&Store::in_memory()).start().unwrap();
    let [longest, longer] = [512, 1 << 20].map(|length| "x".repeat(length));
    texts.replace("a", &longest, WAIT).await.unwrap();
    let text = || Query::index("text");
    for (query, count) in [
        (text().equals(&longest), 1),
        (text().prefix(&longest), 1),
        (text().prefix(&longer), 0),
        (text().range(&*longer..), 0),
        (text().range(..&*longer), 1),
    ] {
        assert_eq!(node.find_in::<String>("text", query, WAIT).await.unwrap().entries.len(), count);
    }
}

on_stores!(indexes_equal_a_recomputation_after_faults: simulated, postgres);
/// Guarantee: complete-index.
async fn indexes_equal_a_recomputation_after_faults(site: Site) {
    let mut bank = Bank::cluster(site, indexed()).await;
    for seed in 0..2 {
        let victim = bank.owner("0").await;
        let load = random_changes(&bank.other_than(&victim), seed);
        sleep(SECOND / 10).await;
        bank.crash(&victim).await;
        load.join_all().await;
        assert_exact(&bank.node()).await;
    }
}

on_stores!(shared_commit_stores_the_last_values: simulated, file, postgres);
async fn shared_commit_stores_the_last_values(site: Site) {
    let bank = Bank::single(site, indexed()).await;
    let add = async |count: &mut u64, (): (), cx: &mut Context| {
        *count += 1;
        cx.reply(count).ok();
    };
    let counters = bank.node().entities_with("counter", 0_u64, add).group_commit().shards(16);
    let counters = counters.index("tens", |count: &u64| [(count / 10).to_string()]);
    counters.persist_in(&bank.store().await).readable().start().unwrap();
    let counter = bank.node().entity("counter", "ada");
    counter.wait_for_location().await.unwrap();
    for _ in 0..10 {
        for _ in 0..6 {
            counter.tell(&()).unwrap();
        }
        let count: u64 = counter.ask(&(), WAIT).await.unwrap();
        let query = Query::index("tens").equals(&(count / 10).to_string());
        let page = eventually(async || {
            bank.node().find_in::<u64>("counter", query.clone(), WAIT).await.ok()
        })
        .await;
        assert_eq!(Vec::from_iter(page.entries.into_iter().map(|found| found.state)), [Ok(count)]);
    }
    random_changes(&bank.node(), 1).join_all().await;
    assert_exact(&bank.node()).await;
}

on_stores!(rollout_and_rollback_never_give_partial_results: simulated, postgres);
/// Guarantee: complete-index.
async fn rollout_and_rollback_never_give_partial_results(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    let client = client(&bank, &bank.node()).await;
    let mut expected = BTreeSet::new();
    for (seed, is_indexed) in (0..).zip([true, false, true]) {
        bank.options.is_indexed = is_indexed;
        for host in bank.network.nodes().iter().map(Node::address) {
            // The first states fill more than one page of the build.
            let count = if expected.is_empty() { 600 } else { 16 };
            let added =
                Vec::from_iter((expected.len()..).take(count).map(|key| format!("new{key}")));
            JoinSet::from_iter(
                added
                    .iter()
                    .map(|key| change(client.clone(), key.clone(), Steps(vec![Add(9_000)]))),
            )
            .join_all()
            .await;
            expected.extend(added);
            let load = random_changes(&client, seed);
            bank.restart(&host).await;
            match list(&client, Query::index("balance").equals("9000")).await {
                Ok(found) => assert!(found.iter().map(|(key, _)| key).eq(&expected)),
                Err(error) => assert!(
                    matches!(error, ReadError::IndexBuilding(_) | ReadError::UnknownIndex(_)),
                    "{error}"
                ),
            }
            let all = keys(&client, Query::all()).await;
            assert_eq!(all.iter().filter(|key| expected.contains(*key)).count(), expected.len());
            load.join_all().await;
        }
        if is_indexed {
            assert_exact(&client).await;
        } else {
            bank.run("late", &[Add(1)]).await;
            assert_eq!(
                list(&client, Query::index("digit")).await,
                Err(ReadError::IndexBuilding("digit".into()))
            );
        }
    }
}

on_stores!(invalid_value_fails_only_its_turn: simulated, file, postgres);
async fn invalid_value_fails_only_its_turn(site: Site) {
    let bank = Bank::single(site, indexed()).await;
    bank.run("ada", &[Add(1)]).await;
    for amount in -5..=-2 {
        assert!(matches!(
            bank.once("ada", "id", &[Add(amount)]).await,
            Err(AskOnceError::Failed(_))
        ));
    }
    assert_eq!(bank.run("ada", &[Add(1)]).await.balance, 2);
    assert_exact(&bank.node()).await;
}

on_stores!(undecodable_state_blocks_the_index_until_it_is_replaced: simulated, file, postgres);
async fn undecodable_state_blocks_the_index_until_it_is_replaced(site: Site) {
    let bank = Bank::single(site, indexed()).await;
    let node = bank.node();
    bank.run("ada", &[Add(1)]).await;
    bank.run("bob", &[Add(2)]).await;
    assert_exact(&node).await;
    let stored = bank.store().await.entity_state("account", "ada").await.unwrap().unwrap();
    assert!(stored.replace_type(&true).await.unwrap());

    let page = node.find::<Account>(Query::all(), WAIT).await.unwrap();
    assert_eq!(page.entries.len(), 2);
    assert!(page.entries.iter().all(|found| found.state.is_err() == (found.key == "ada")));
    assert_eq!(
        list(&node, Query::index("digit")).await,
        Err(ReadError::IndexBuilding("digit".into()))
    );
    let reported = eventually(async || problem(&node, Code::EntityIndexIncomplete).await).await;
    crate::diagnostics::assert_mentions(&reported, "`ada`");

    let repaired = Ledger { balance: 3, ..Ledger::default() };
    bank.kinds[0].replace("ada", &repaired, WAIT).await.unwrap();
    assert_eq!(keys(&node, Query::index("digit")).await, ["bob", "ada"]);
    eventually(async || problem(&node, Code::EntityIndexIncomplete).await.is_none().then_some(()))
        .await;
}

on_stores!(sql_edits_reach_the_index: postgres);
/// Guarantee: complete-index.
async fn sql_edits_reach_the_index(site: Site) {
    let bank = Bank::single(site, indexed()).await;
    for (balance, key) in (1..).zip(["ada", "bob", "eve"]) {
        bank.run(key, &[Add(balance)]).await;
    }
    assert_exact(&bank.node()).await;
    bank.site.sql(
        "UPDATE tellwire.entities SET state = (SELECT state FROM tellwire.entities \
         WHERE key = 'eve') WHERE key = 'ada'; DELETE FROM tellwire.entities WHERE key = 'eve'",
    );
    assert_eq!(keys(&bank.node(), Query::index("balance")).await, ["bob", "ada"]);
    bank.site.sql("DELETE FROM tellwire.index_entries");
    bank.kinds[0].reindex().await.unwrap();
    assert_exact(&bank.node()).await;
    bank.site.sql("TRUNCATE tellwire.entities");
    assert_eq!(bank.site.sql("SELECT count(*) FROM tellwire.index_entries").unwrap(), "0");
}

#[tokio::test]
async fn build_waits_for_a_transaction_that_precedes_the_index() {
    let Some(backend) = Backend::database() else { return };
    fill(&backend, Options::default()).await;
    backend.sql("CREATE TABLE saved AS TABLE tellwire.entities; DELETE FROM tellwire.entities");
    let Backend::Database { url, .. } = &backend else { unreachable!() };
    let (session, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    session.batch_execute("BEGIN; INSERT INTO tellwire.entities TABLE saved").await.unwrap();
    let bank = Bank::single(Site::Real(backend), indexed()).await;
    assert_eq!(
        list(&bank.node(), Query::index("digit")).await,
        Err(ReadError::IndexBuilding("digit".into()))
    );
    session.batch_execute("COMMIT").await.unwrap();
    assert_exact(&bank.node()).await;
}

#[tokio::test(start_paused = true)]
async fn index_is_deleted_a_day_after_its_last_host() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let mut bank = Bank::single(Site::simulated(), Options { max_jobs: 0, ..indexed() }).await;
    bank.run("ada", &[Add(1)]).await;
    assert_exact(&bank.node()).await;
    bank.options.is_indexed = false;
    bank.restart_all().await;
    sleep(6 * WAIT).await;
    assert_exact(&bank.node()).await;
    bank.clock.advance(24 * HOUR).await.unwrap();
    sleep(5 * WAIT).await;
    assert_eq!(
        list(&bank.node(), Query::index("digit")).await,
        Err(ReadError::UnknownIndex("digit".into()))
    );
}

#[tokio::test(start_paused = true)]
async fn start_refuses_invalid_indexes() {
    let node = single_node().await;
    let store = Store::in_memory();
    let accounts = || node.entities_of(|_| Account(Probe::new()));
    for builder in [
        accounts().index("other", |_: &u64| []),
        accounts().index("a b", digits),
        accounts().index("twice", digits).index("twice", digits),
        (0..17).fold(accounts(), |builder, name| builder.index(&name.to_string(), digits)),
    ] {
        assert!(matches!(builder.persist_in(&store).start(), Err(EntitiesError::Index { .. })));
    }
    for builder in [accounts().readable(), accounts().index("digit", digits)] {
        assert!(matches!(builder.start(), Err(EntitiesError::NotKept { .. })));
    }
}

#[tokio::test]
async fn golden_file_and_its_backup_keep_indexes() {
    const GOLDEN: &str = "tests/golden/store-5.lz4";
    let golden = unpack(GOLDEN);
    let backup = Backend::file();
    golden.open().await.back_up(path(&backup)).await.unwrap();
    check_stored_indexes(golden).await;
    check_stored_indexes(backup).await;
}

/// If `WRITE_GOLDEN` is set, the test writes its file first.
#[tokio::test]
async fn golden_dump_keeps_indexes() {
    const GOLDEN: &str = "tests/golden/postgres-2-indexes.sql";
    let Some(backend) = Backend::database() else { return };
    if env::var_os("WRITE_GOLDEN").is_some() {
        fill(&backend, indexed()).await;
        backend.sql("TRUNCATE tellwire.leases");
        let Backend::Database { server, url } = &backend else { unreachable!() };
        fs::write(GOLDEN, dump(server, url, &[])).unwrap();
        backend.sql("DROP SCHEMA tellwire CASCADE");
    }
    backend.sql(&fs::read_to_string(GOLDEN).unwrap());
    check_stored_indexes(backend).await;
}

#[tokio::test]
async fn restoring_an_older_dump_does_not_revive_entries() {
    let Some(backend) = Backend::database() else { return };
    for restore in [
        "DELETE FROM tellwire.about WHERE name = 'indexes'",
        "DROP FUNCTION tellwire.unindex_6 CASCADE",
    ] {
        fill(&backend, indexed()).await;
        backend.sql(restore);
        drop(backend.open().await);
        let rows =
            "SELECT name FROM tellwire.indexes UNION SELECT name FROM tellwire.index_entries";
        assert_eq!(backend.sql(rows).unwrap(), "");
    }
}

async fn fill(backend: &Backend, options: Options) {
    let node = single_node().await;
    start_kinds(&node, &backend.open().await, &Probe::new(), options);
    for (key, balance) in [("ada", 21), ("Łukasz\\", 3)] {
        node.entity_of::<Account>(key)
            .ask(&Steps(vec![Add(balance)]), WAIT)
            .await
            .unwrap()
            .unwrap();
    }
    if options.is_indexed {
        assert_exact(&node).await;
    }
    node.shutdown(WAIT).await;
}

/// The first host declares no index, and so cannot have built the entries.
async fn check_stored_indexes(backend: Backend) {
    let mut bank = Bank::single(Site::Real(backend), Options::default()).await;
    assert_exact(&bank.node()).await;
    bank.options = indexed();
    bank.restart_all().await;
    assert_eq!(bank.run("ada", &[Add(4)]).await.balance, 25);
    assert_exact(&bank.node()).await;
}

fn random_changes(node: &Node, seed: u64) -> JoinSet<()> {
    let caller = async |node: Node, mut rng: Rng| {
        for _ in 0..20 {
            let last = rng.choice([Fail, Refuse, Forget, Add(0), Add(1), Add(10)]).unwrap();
            let steps = Steps(vec![Add(rng.i64(0..9)), last]);
            // A change may fail, or be lost in a crash.
            drop(node.entity_of::<Account>(&rng.u8(..12).to_string()).ask(&steps, WAIT).await);
        }
    };
    (0..16).map(|index| caller(node.clone(), Rng::with_seed(16 * seed + index))).collect()
}

async fn change(node: Node, key: String, steps: Steps) {
    node.entity_of::<Account>(&key).ask_once("id", &steps, WAIT).await.unwrap().unwrap();
}

async fn assert_exact(node: &Node) {
    let states = list(node, Query::all()).await.unwrap();
    assert!(!states.is_empty());
    for (name, values) in [("balance", padded_balance as fn(&Ledger) -> _), ("digit", digits)] {
        let entries = states.iter().flat_map(|(key, state)| {
            values(state).into_iter().map(move |value| (value, key.as_str()))
        });
        let entries = BTreeSet::from_iter(entries);
        let expected = Vec::from_iter(entries.iter().map(|(_, key)| *key));
        assert_eq!(keys(node, Query::index(name)).await, expected, "{name}");
        for value in BTreeSet::from_iter(entries.iter().map(|(value, _)| value)) {
            let count = entries.iter().filter(|(other, _)| other == value).count();
            assert_eq!(keys(node, Query::index(name).equals(value)).await.len(), count, "{value}");
        }
    }
}

/// Returns the keys of all pages, once the index is complete.
pub(super) async fn keys(node: &Node, query: Query) -> Vec<String> {
    let is_final = |result: &Result<_, _>| !matches!(result, Err(ReadError::IndexBuilding(_)));
    let found = eventually(async || Some(list(node, query.clone()).await).filter(is_final)).await;
    found.unwrap().into_iter().map(|(key, _)| key).collect()
}

async fn list(node: &Node, mut query: Query) -> Result<Vec<(String, Ledger)>, ReadError> {
    let mut all = Vec::new();
    loop {
        let page = node.find::<Account>(query.clone(), WAIT).await?;
        all.extend(page.entries.into_iter().map(|found| (found.key, found.state.unwrap())));
        let Some(next) = page.next else { return Ok(all) };
        query = query.after(serde_json::from_value::<Cursor>(serde_json::json!(next)).unwrap());
    }
}
