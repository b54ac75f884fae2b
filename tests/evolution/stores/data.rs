//! Representative changes, for each kind of stored data that is not written back.

use serde_json::Value;
use tellwire::entity::Query;
use tellwire::node::{Context, Peers};
use tellwire::{Node, Store};
use tokio::sync::mpsc;

use super::builds::{
    AddedField, AddedNestedField, Base, Build, InsertedVariant, ReplacedDiscount, order, order_with,
};
use super::fixtures::{WAIT, eventually};
use super::host::{Command, Host, KEY, KIND, Read, assert_refused, cluster, node, run, stored};
use super::named_codecs::{Plain, Renamed as RenamedInJson};

/// Defines a test for each function that writes an order with `W`, and reads it with `R`.
macro_rules! tests {
    ($($test:ident: $read:ident,)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            assert_eq!($read::<Base, InsertedVariant>(order()).await, Ok(order()));
            assert_eq!($read::<InsertedVariant, Base>(order()).await, Ok(order()));
            assert_eq!($read::<Base, AddedField>(order()).await, Ok(order_with("points", 0)));
            assert_eq!($read::<AddedField, Base>(order_with("points", 70)).await, Ok(order()));
            let nested = order_with("line.tax", 9);
            assert_eq!($read::<AddedNestedField, Base>(nested).await, Ok(order()));
            let held = order_with("line.status", "Held");
            assert_refused($read::<InsertedVariant, Base>(held).await, "line.status");
            assert_refused($read::<Plain, RenamedInJson>(order()).await, "`note`");
            assert_refused($read::<Base, ReplacedDiscount>(order()).await, "line.discount");
        }
    )*};
}

tests! {
    record_is_read_by_name_or_refused: record,
    record_for_a_remote_follower_is_read_by_name_or_refused: followed_record,
    synced_record_is_read_by_name_or_refused: synced_record,
    emitted_event_is_read_by_name_or_refused: event,
    reminder_is_read_by_name_or_refused: reminder,
    post_is_read_by_name_or_refused: post,
    request_is_read_by_name_or_refused: request,
    continuation_of_a_waiting_request_is_read_by_name_or_refused: continuation,
    outcome_is_read_by_name_or_refused: outcome,
    stored_reply_is_read_by_name_or_refused: stored_reply,
    state_for_a_remote_reader_is_read_by_name_or_refused: read_state,
    state_for_a_remote_query_is_read_by_name_or_refused: found_state,
}

/// Returns the first record of the journal `orders`.
pub(super) async fn first_record<R: Build>(node: &Node, store: &Store) -> Read {
    let record = node.journal::<R>("orders", store).unwrap().records(1).next().await;
    record.map(|record| record.unwrap().message.to_json()).map_err(|error| error.to_string())
}

async fn record<W: Build, R: Build>(order: Value) -> Read {
    let store = Store::in_memory();
    let writer = node::<W>().await;
    writer.journal("orders", &store).unwrap().append(&W::from_json(&order)).await.unwrap();
    writer.shutdown(WAIT).await;
    drop(writer);
    first_record::<R>(&node::<R>().await, &store).await
}

async fn followed_record<W: Build, R: Build>(order: Value) -> Read {
    let network = cluster([W::table(), R::table()]).await;
    let [writer, reader] = network.nodes().try_into().unwrap();
    let (sender, mut received) = mpsc::unbounded_channel();
    let forward = |sender: &mut mpsc::UnboundedSender<Value>, order: R, _: &mut Context| {
        std::future::ready(sender.send(order.to_json()))
    };
    reader.spawn_with("/user/billing", sender, forward).unwrap();
    let billing = writer.resolve(format!("{}/user/billing", reader.address())).unwrap();
    let journal = writer.journal("orders", &Store::in_memory()).unwrap();
    journal.append(&W::from_json(&order)).await.unwrap();
    let follower = journal.follow(&billing).start().unwrap();
    eventually(async || received.try_recv().ok().map(Ok).or(follower.last_error().map(Err))).await
}

async fn synced_record<W: Build, R: Build>(order: Value) -> Read {
    let network = cluster([W::table(), R::table()]).await;
    let [writer, reader] = network.nodes().try_into().unwrap();
    let source = writer.journal("orders", &Store::in_memory()).unwrap();
    source.append(&W::from_json(&order)).await.unwrap();
    source.open_to(Peers::Any).unwrap();
    let store = Store::in_memory();
    reader.journal::<R>("orders", &store).unwrap().sync(&writer.address()).await.unwrap();
    first_record::<R>(&reader, &store).await
}

async fn event<W: Build, R: Build>(order: Value) -> Read {
    let store = after::<W>(Command::Emit(order.to_string())).await;
    first_record::<R>(&node::<R>().await, &store).await
}

async fn reminder<W: Build, R: Build>(order: Value) -> Read {
    let store = after::<W>(Command::Remind(order.to_string())).await;
    Host::start_later::<R>(&store).await.receive().await
}

async fn post<W: Build, R: Build>(order: Value) -> Read {
    let store = after::<W>(Command::Post(order.to_string())).await;
    Host::start_worker::<R>(&store).await.receive().await
}

/// The outcome is the order as `R` has read it, or the reason why `R` has given up.
async fn request<W: Build, R: Build>(order: Value) -> Read {
    let store = after::<W>(Command::Request(order.to_string())).await;
    answer::<R>(&store).await;
    Host::start::<R>(&store).await.receive().await
}

async fn continuation<W: Build, R: Build>(order: Value) -> Read {
    let store = after::<W>(Command::Continue(order.to_string())).await;
    answer::<R>(&store).await;
    Host::start::<R>(&store).await.receive().await
}

async fn outcome<W: Build, R: Build>(order: Value) -> Read {
    let store = after::<W>(Command::Request(order.to_string())).await;
    answer::<W>(&store).await;
    Host::start::<R>(&store).await.receive().await
}

async fn stored_reply<W: Build, R: Build>(order: Value) -> Read {
    let store = Store::in_memory();
    let command = Command::Order(order.to_string());
    let host = Host::start::<W>(&store).await;
    host.node.entity(KIND, KEY).ask_once::<_, W>("once", &command, WAIT).await.unwrap();
    host.stop().await;

    let mut host = Host::start::<R>(&store).await;
    let reply = host.node.entity(KIND, KEY).ask_once::<_, R>("once", &command, WAIT).await;
    assert!(host.received.try_recv().is_err(), "the handler must not run again");
    reply.map(|order| order.to_json()).map_err(|error| error.to_string())
}

async fn read_state<W: Build, R: Build>(order: Value) -> Read {
    let network = cluster([W::table(), R::table()]).await;
    let [host, reader] = network.nodes().try_into().unwrap();
    let _host = Host::on::<W>(host, KIND, Some(&stored::<W>(&order).await));
    let state = reader.entity(KIND, KEY).read::<R>(WAIT).await;
    state.map(|state| state.unwrap().to_json()).map_err(|error| error.to_string())
}

async fn found_state<W: Build, R: Build>(order: Value) -> Read {
    let network = cluster([W::table(), R::table()]).await;
    let [host, reader] = network.nodes().try_into().unwrap();
    let _host = Host::on::<W>(host, KIND, Some(&stored::<W>(&order).await));
    let mut page = reader.find_in::<R>(KIND, Query::all(), WAIT).await.unwrap();
    let state = page.entries.pop().unwrap().state;
    state.map(|state| state.to_json()).map_err(|error| error.to_string())
}

/// Returns a new store, on which the build has run one command.
async fn after<S: Build>(command: Command) -> Store {
    let store = Store::in_memory();
    run::<S>(&store, command).await.unwrap();
    store
}

/// Lets a worker of the build turn the stored request into an outcome.
async fn answer<S: Build>(store: &Store) {
    let worker = Host::start_worker::<S>(store).await;
    worker.drain().await;
    worker.stop().await;
}
