//! Tests of shared state: a write on any member is replicated to all members.

use std::time::{Duration, Instant};

use crate::common::members::{cluster, join};
use crate::common::{LONG, Net, ask_service, until, within};
use tellwire::Settings;
use tellwire::event::Reason;
use tellwire::node::{AskError, Observed};
use tellwire::state::{Change, Members, State, StateError};

async fn wait_for_value(state: &State<u64>, key: &str, value: Option<u64>) {
    until("a write to arrive", || state.get(key).unwrap() == value).await;
}

/// Guarantee: state-replication.
#[tokio::test]
async fn writes_and_removals_replicate_to_all_members() {
    let nodes = cluster(4).await;
    let states: Vec<State<u64>> = nodes.iter().map(|node| node.state("stock")).collect();
    let mut changes = states[3].changes();
    nodes[1].state::<u64>("other").set("tea", &1).unwrap();
    let written = states[0].set("tea", &5).unwrap();
    for state in &states {
        wait_for_value(state, "tea", Some(5)).await;
        assert_eq!(state.version("tea"), written.version());
    }
    let Some(Observed::Item(Change { key, value, .. })) = within("a change", changes.next()).await
    else {
        panic!("expected a change")
    };
    assert_eq!((key.as_str(), value), ("tea", Ok(Some(5))));
    // A write from a node that has seen the earlier write wins.
    states[2].set("tea", &6).unwrap();
    states[2].set("milk", &1).unwrap();
    for state in &states {
        wait_for_value(state, "tea", Some(6)).await;
        wait_for_value(state, "milk", Some(1)).await;
        let all: Vec<_> = state.entries().map(|(key, value)| (key, value.unwrap())).collect();
        assert_eq!(all, [("milk".to_owned(), 1), ("tea".to_owned(), 6)]);
    }
    states[3].remove("tea").unwrap();
    for state in &states {
        wait_for_value(state, "tea", None).await;
        assert_eq!(state.entries().count(), 1);
    }
    let lost: u64 = nodes.iter().map(|node| node.stats().dead_letters_total()).sum();
    assert_eq!(lost, 0);
    drop(nodes);
}

#[tokio::test]
async fn write_reports_members_that_acknowledged_it() {
    let mut nodes = cluster(3).await;
    let stock: State<u64> = nodes[0].state("stock");
    let reached = stock.set("tea", &1).unwrap().reached(Members::All, LONG).await.unwrap();
    assert_eq!(reached.members.len(), 3);
    for node in &nodes {
        assert_eq!(node.state::<u64>("stock").get("tea"), Ok(Some(1)));
    }
    // A member that has stopped but is not yet downed does not acknowledge the write.
    let gone = nodes.pop().unwrap();
    let address = gone.unique_address();
    gone.shutdown(Duration::ZERO).await;
    let written = stock.set("tea", &2).unwrap();
    let majority = written.reached(Members::Majority, LONG).await.unwrap();
    assert!(majority.members.len() >= 2 && !majority.members.contains(&address));
    let lacking = async {
        let mut timeout = Duration::from_millis(200);
        while let Err(missed) = written.reached(Members::All, timeout).await {
            assert!(missed.needed == 3 && missed.lacks.contains(&address), "{missed:?}");
            if missed.lacks.len() == 1 {
                return;
            }
            // The remaining member may be slow to acknowledge the write.
            timeout *= 2;
        }
    };
    within("the stopped member to be reported as missing", lacking).await;
    // Ignore the error, because the member may already have been removed.
    drop(nodes[0].cluster().down(address.address()).await);
    assert_eq!(written.reached(Members::All, LONG).await.unwrap().members.len(), 2);
}

/// Guarantee: state-replication.
#[tokio::test]
async fn new_member_receives_large_state_and_contributes_its_entries() {
    let nodes = cluster(2).await;
    let stock: State<u64> = nodes[0].state("stock");
    for number in 0..20_000 {
        stock.set(&format!("item {number}"), &number).unwrap();
    }
    let late = Net::Tcp.node().await;
    let late_stock: State<u64> = late.state("stock");
    late_stock.set("brought along", &7).unwrap();
    let started = Instant::now();
    late.cluster().join([nodes[0].address()]).await.unwrap();
    until("all entries to arrive", || late_stock.entries().count() == 20_001).await;
    wait_for_value(&nodes[1].state("stock"), "brought along", Some(7)).await;
    assert!(started.elapsed() < LONG);
    assert_eq!(late_stock.get("item 19999"), Ok(Some(19_999)));
}

#[tokio::test]
async fn leaving_member_hands_off_unreplicated_entries() {
    // A quarter of the leave timeout is available for handing off the state.
    let first = Net::Tcp.node_with(|settings| settings.cluster.leave_timeout = LONG).await;
    first.cluster().join([first.address()]).await.unwrap();
    let stock: State<u64> = first.state("stock");
    for number in 0..30_000 {
        stock.set(&format!("item {number}"), &number).unwrap();
    }
    let successor = join(&first).await;
    assert!(first.shutdown(LONG).await.has_left);
    assert_eq!(successor.state::<u64>("stock").entries().count(), 30_000);
    assert_eq!(successor.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn when_ready_waits_for_initial_replication() {
    let nodes = cluster(2).await;
    let stock: State<u64> = nodes[0].state("stock");
    within("a node without a cluster", Net::Tcp.node().await.state::<u64>("stock").when_ready())
        .await;
    for number in 0..30_000 {
        stock.set(&format!("item {number}"), &number).unwrap();
    }
    stock.set("last", &1).unwrap().reached(Members::All, LONG).await.unwrap();
    let late = Net::Tcp.builder().seeds([nodes[0].address()]).start().await.unwrap();
    let state = late.state::<u64>("stock");
    within("the state", async {
        late.cluster().when_up().await.unwrap();
        state.when_ready().await;
    })
    .await;
    assert_eq!(state.entries().count(), 30_001);
}

#[tokio::test]
async fn misuse_returns_specific_errors() {
    let mut settings = Settings::local();
    settings.state.max_value = 100;
    let node = Net::Tcp.builder().settings(settings).start().await.unwrap();
    let notes: State<String> = node.state("notes");
    let refused = |result: Result<tellwire::state::Write, StateError>| result.unwrap_err();
    let short = "x".to_owned();
    assert_eq!(refused(notes.set("", &short)), StateError::Name { what: "key", length: 0 });
    assert!(matches!(refused(notes.set("a", &"x".repeat(100))), StateError::TooLarge { .. }));
    assert_eq!(refused(notes.set_at("a", &short, 0)), StateError::Outdated { version: 0 });
    assert_eq!(notes.set_at("a", &short, 3).unwrap().version(), 3);
    assert_eq!(refused(notes.set_at("a", &short, 3)), StateError::Outdated { version: 3 });
    let unnamed: State<String> = node.state("");
    assert_eq!(refused(unnamed.set("a", &short)), StateError::Name { what: "state", length: 0 });
    let error = node.state::<u64>("notes").get("a").unwrap_err().to_string();
    assert!(error.contains("String") && error.contains("u64"), "{error}");
    let mut changes = notes.changes();
    node.shutdown(LONG).await;
    assert_eq!(refused(notes.set("a", &short)), StateError::Stopped);
    assert_eq!(within("the stream to end", changes.next()).await, None);
}

#[tokio::test]
async fn state_message_before_joining_causes_no_dead_letter() {
    let (ada, bob) = Net::Tcp.pair().await;
    // An encoded `StatePdu::Checksum` with a table checksum of 5 and `forgotten` set to 0.
    let sum = (1_u8, 5_u64, 0_u64);
    let ask = async || ask_service((&bob, &ada), ("state", "State"), &sum, LONG).await;
    assert_eq!(ask().await, Err(AskError::Failed(Reason::NotAccepted)));
    let service = bob.resolve(ada.path("/system/state").unwrap()).unwrap();
    service.tell_encoded("bincode:tellwire.v1.State", &[1, 5, 0]).unwrap();
    bob.cluster().join([ada.address()]).await.unwrap();
    within("a member", bob.cluster().when_up()).await.unwrap();
    assert_eq!(ask().await.unwrap().wire_name, "bincode:tellwire.v1.Stored");
    assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn change_stream_ends_on_shutdown_despite_pending_items() {
    let node = Net::Tcp.node().await;
    let stock = node.state::<u64>("stock");
    let mut changes = stock.changes();
    for number in 0..100 {
        drop(stock.set(&format!("tea {number}"), &number).unwrap());
    }
    assert!(matches!(within("a change", changes.next()).await, Some(Observed::Item(_))));
    within("the shutdown", node.shutdown(LONG)).await;
    assert_eq!(within("the end of the stream", changes.next()).await, None);
    assert_eq!(stock.entries().count(), 100, "existing entries should remain readable");
}
