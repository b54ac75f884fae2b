//! `Store::verify` finds the stored data that a new build could not decode.

use serde::{Deserialize, Serialize};
use tellwire::codec::CodecRegistry;
use tellwire::entity::StoredRole::{Continuation, Message, Outcome, State};
use tellwire::entity::VerifyFault::{SchemaMismatch, Undecodable, UnknownType};
use tellwire::entity::{StoredRole, VerifyBuilder, VerifyFault, VerifyReport};
use tellwire::prelude::*;

use super::account::Step::{Add, Fail, Padding, Request, Start};
use super::account::{Account, Job, Ledger, Probe, Reply, Step, Steps};
use super::bank::{Options, Site, start_kinds};
use crate::fixtures::{WAIT, eventually, single_node};

/// `Steps` in a build that has renamed all other variants.
#[derive(Serialize, Deserialize)]
struct NewSteps(Vec<NewStep>);

#[derive(Serialize, Deserialize)]
enum NewStep {
    Add(i64),
}

impl RemoteMessage for NewSteps {
    const MANIFEST: &'static str = Steps::MANIFEST;
    type Codec = tellwire_json::Json;
}

#[derive(Serialize, Deserialize)]
enum Meter {
    Calls,
}

/// `Meter` in a newer build, which has another variant.
#[derive(Serialize, Deserialize)]
enum NewMeter {
    Calls,
    Gpu,
}

impl RemoteMessage for NewMeter {
    const MANIFEST: &'static str = Meter::MANIFEST;
    type Codec = tellwire_json::Json;
}

tellwire::remote_messages! {
    table METERS, codec = tellwire_json::Json;
    "verify.v1.Meter" => Meter,
}

/// One type in builds with different schema hashes.
#[derive(Serialize, Deserialize)]
struct Hashed<const HASH: u64>;

impl<const HASH: u64> RemoteMessage for Hashed<HASH> {
    const MANIFEST: &'static str = "verify.v1.Hashed";
    const SCHEMA: Option<u64> = Some(HASH);
    type Codec = tellwire_json::Json;
}

pub(super) async fn open(site: &Site) -> Store {
    match site {
        Site::Simulated(database, _) => database.connect().store(),
        Site::Real(backend) => backend.open().await,
    }
}

/// Runs steps in the account `ada` on a node without jobs, until `parked` messages are parked.
async fn run(store: &Store, steps: Vec<Step>, parked: usize) {
    let node = single_node().await;
    let options = Options { max_jobs: 0, max_attempts: 1, ..Options::default() };
    let kinds = start_kinds(&node, store, &Probe::new(), options);
    node.entity_of::<Account>("ada").ask(&Steps(steps), WAIT).await.unwrap().unwrap();
    eventually(async || (kinds[0].parked().await.ok()?.len() == parked).then_some(())).await;
    node.shutdown(WAIT).await;
}

fn new_build(store: &Store, kind: &str) -> VerifyBuilder {
    let registry = CodecRegistry::from_tables(&[]).unwrap();
    store.verify_kind::<Ledger>(kind).accept::<NewSteps>().registry(registry)
}

async fn faults(verify: VerifyBuilder) -> Vec<(StoredRole, VerifyFault)> {
    verify.await.unwrap().failures.iter().map(|failure| (failure.role, failure.fault)).collect()
}

fn decoded(report: &VerifyReport) -> Vec<(StoredRole, u64)> {
    assert!(report.is_ok(), "{report}");
    report.types.iter().map(|count| (count.role, count.decoded)).collect()
}

on_stores!(renamed_variant_in_a_pending_post_is_reported: simulated, file, postgres);
async fn renamed_variant_in_a_pending_post_is_reported(site: Site) {
    let store = open(&site).await;
    let node = single_node().await;
    for number in 0..30 {
        let steps = Steps(vec![if number < 12 { Padding("secret".into()) } else { Add(1) }]);
        let to = node.entity_of::<Account>(&format!("{number:02}"));
        store.transaction().post(&to, &steps).unwrap().commit().await.unwrap();
    }
    assert_eq!(decoded(&store.verify::<Account>().await.unwrap()), [(Message, 30)]);

    let report = new_build(&store, Account::KIND).await.unwrap();
    assert_eq!((report.decoded(), report.failed(), report.failures.len()), (18, 12, 10));
    assert_eq!((&*report.failures[0].key, report.failures[0].fault), ("00", Undecodable));
    let text = format!("{report} {report:?}");
    assert!(!report.is_ok() && !text.contains("secret") && !text.contains("Padding"), "{text}");
}

on_stores!(task_input_and_continuation_belong_to_their_own_kinds: file, postgres);
async fn task_input_and_continuation_belong_to_their_own_kinds(site: Site) {
    let store = open(&site).await;
    run(&store, vec![Start(vec![Fail])], 0).await;
    assert_eq!(decoded(&store.verify::<Account>().await.unwrap()), [(State, 1), (Continuation, 1)]);
    assert_eq!(decoded(&store.verify_task::<Job>().await.unwrap()), [(Message, 1)]);
    assert_eq!(faults(new_build(&store, "job")).await, [(Message, Undecodable)]);
    let failure = new_build(&store, Account::KIND).await.unwrap().failures.remove(0);
    assert_eq!((&*failure.key, failure.role), ("ada", Continuation));
}

on_stores!(reply_in_a_parked_outcome_is_checked_once_its_type_is_named: file, postgres);
async fn reply_in_a_parked_outcome_is_checked_once_its_type_is_named(site: Site) {
    let store = open(&site).await;
    run(&store, vec![Request("bob".into(), vec![Step::Refuse], vec![Fail])], 1).await;
    let verify = || store.verify::<Account>();
    assert_eq!(verify().await.unwrap().types.last().unwrap().unchecked, 1);
    assert_eq!(faults(verify().outcome::<i64>()).await, [(Outcome, UnknownType)]);
    let report = verify().outcome::<i64>().outcome::<Reply>().await.unwrap();
    assert!(decoded(&report).ends_with(&[(Continuation, 1), (Outcome, 1)]), "{report}");
    assert_eq!(faults(new_build(&store, Account::KIND)).await, [(Continuation, Undecodable)]);
}

on_stores!(unknown_types_and_changed_schemas_are_reported: file, postgres);
async fn unknown_types_and_changed_schemas_are_reported(site: Site) {
    let store = open(&site).await;
    run(&store, vec![Add(1)], 0).await;
    let node = single_node().await;
    let post = store.transaction().post(&node.entity(Account::KIND, "ada"), &7_u64);
    post.unwrap().commit().await.unwrap();
    let state = store.entity_state(Account::KIND, "ada").await.unwrap().unwrap();
    assert!(state.replace_type(&Hashed::<1>).await.unwrap());

    let unknown = faults(store.verify::<Account>()).await;
    assert_eq!(unknown, [(State, UnknownType), (Message, UnknownType)]);
    assert_eq!(faults(store.verify_kind::<Hashed<1>>(Account::KIND).accept::<u64>()).await, []);
    let changed = faults(store.verify_kind::<Hashed<2>>(Account::KIND).accept::<u64>()).await;
    assert_eq!(changed, [(State, SchemaMismatch)]);
}

#[tokio::test]
async fn report_names_the_parts_of_a_composite_and_the_cause() {
    let store = Store::in_memory();
    run(&store, vec![Add(1)], 0).await;
    let state = store.entity_state(Account::KIND, "ada").await.unwrap().unwrap();
    assert!(state.replace_type(&vec![NewMeter::Calls, NewMeter::Gpu]).await.unwrap());
    let report = store.verify_kind::<Vec<Meter>>(Account::KIND).await.unwrap();
    for line in [report.types[0].to_string(), report.failures[0].to_string()] {
        assert!(line.contains("Vec<verify.v1.Meter>"), "{line}");
    }
    let text = report.to_string();
    assert!(text.contains("Calls") && !text.contains("Gpu"), "{text}");
}

on_stores!(kind_without_data_is_reported_with_the_kinds_that_exist: file, postgres);
async fn kind_without_data_is_reported_with_the_kinds_that_exist(site: Site) {
    let store = open(&site).await;
    let verify = async |kind| store.verify_kind::<Ledger>(kind).await.unwrap();
    assert_eq!(verify("acount").await.other_kinds, Some(Vec::new()));
    // The accounts and the totals have only a state, and the jobs only a message.
    run(&store, vec![Start(vec![Fail])], 0).await;
    let node = single_node().await;
    let ignore = async |_: &mut u64, (): (), _: &mut Context| {};
    let totals = node.entities_with("total", 0_u64, ignore).persist_in(&store).start().unwrap();
    totals.replace("all", &1_u64, WAIT).await.unwrap();

    let report = verify("acount").await;
    assert!(report.is_ok() && report.to_string().contains("`account`, `job`"), "{report}");
    assert_eq!(report.other_kinds.unwrap(), ["account", "job", "total"]);
    assert_eq!(
        [verify("account").await.other_kinds, verify("job").await.other_kinds],
        [None, None]
    );
}
