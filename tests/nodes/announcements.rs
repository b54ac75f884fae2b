//! Tests of an actor's announcements, its presence, and generated names.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::time::Duration;

use tellwire::group::SubscribeError;
use tellwire::node::{EffectError, TypedActor};
use tellwire::prelude::*;
use tellwire::testkit::Network;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::common::{Collected, LONG, collector};

const SETTLE: Duration = Duration::from_secs(10);

/// Code that the actor runs as a handler.
struct Run(Box<dyn FnOnce(&mut Context) + Send>);
struct Appear(String, oneshot::Sender<Result<(), SubscribeError>>);

protocol! {
    Guest, trait GuestActor {
        run(local): Run,
        appear(local): Appear,
    }
}

protocol! {
    Desk, trait DeskActor {
        note: String,
        enter: TypedPath<Guest>,
        count: () => u64,
        ended(local): Terminated,
    }
}

struct Visitor;

impl GuestActor for Visitor {
    async fn run(&mut self, Run(run): Run, cx: &mut Context) -> Result<(), BoxError> {
        run(cx);
        Ok(())
    }

    async fn appear(&mut self, appear: Appear, cx: &mut Context) -> Result<(), BoxError> {
        let Appear(label, result) = appear;
        result.send(cx.present_as("online", &label).await).unwrap();
        Ok(())
    }
}

/// A registry that watches its guests.
#[derive(Default)]
struct Guests(BTreeSet<TypedPath<Guest>>);

impl DeskActor for Guests {
    async fn note(&mut self, _: String, cx: &mut Context) -> Result<(), BoxError> {
        cx.stop();
        Ok(())
    }

    async fn enter(&mut self, guest: TypedPath<Guest>, cx: &mut Context) -> Result<(), BoxError> {
        cx.watch(&guest)?;
        self.0.insert(guest);
        Ok(())
    }

    async fn count(&mut self, (): (), _: &mut Context) -> Result<u64, BoxError> {
        Ok(self.0.len() as u64)
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
        self.0.retain(|guest| !ended.is(guest));
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn each_current_and_future_member_gets_the_announcement_once() {
    let network = cluster(2).await;
    let mut current = member(&network.node(0).unwrap(), 0);
    let guest = guest(&network.node(1).unwrap());
    announce(&guest, "hello");
    assert_eq!(current.next().await, "hello");
    let mut future = member(&network.node(1).unwrap(), 0);
    assert_eq!(future.next().await, "hello");
    sleep(10 * SETTLE).await;
    assert_eq!((current.try_next(), future.try_next()), (None, None));
}

#[tokio::test(start_paused = true)]
async fn announcement_is_retried_until_the_member_replies() {
    let network = cluster(2).await;
    let mut notes = member(&network.node(0).unwrap(), 3);
    announce(&guest(&network.node(1).unwrap()), "hello");
    sleep(SETTLE).await;
    assert_eq!(notes.drain(), ["hello"; 4]);
}

#[tokio::test(start_paused = true)]
async fn announcement_survives_a_link_that_loses_it() {
    let network = cluster(2).await;
    let mut notes = member(&network.node(0).unwrap(), 0);
    sleep(SETTLE).await;
    network.cut(0, 1).unwrap();
    announce(&guest(&network.node(1).unwrap()), "hello");
    sleep(SETTLE / 100).await;
    network.reset(0, 1).unwrap();
    network.recover();
    assert_eq!(notes.next().await, "hello");
}

#[tokio::test(start_paused = true)]
async fn announcement_ends_when_replaced_withdrawn_or_its_actor_ends() {
    let network = cluster(1).await;
    let node = network.node(0).unwrap();
    let mut current = member(&node, 0);
    let guests = [(); 4].map(|()| guest(&node));
    for guest in &guests {
        announce(guest, "old");
    }
    assert_eq!(current.take(4).await, ["old"; 4]);
    announce(&guests[0], "new");
    run(&guests[1], |cx| cx.withdraw("desks"));
    run(&guests[2], |_| resume_unwind(Box::new("planned")));
    guests[3].stop();
    sleep(SETTLE).await;
    let mut future = member(&node, 0);
    sleep(SETTLE).await;
    assert_eq!([current.drain(), future.drain()], [["new"], ["new"]]);
}

#[tokio::test(start_paused = true)]
async fn singleton_knows_a_guest_after_a_new_run_a_downing_and_a_failover() {
    let network = cluster(3).await;
    for node in network.nodes() {
        let desk = node.singleton_with("desks", |node, run| {
            node.serve(Desk, run.path, Guests::default).spawn()
        });
        desk.start().unwrap();
    }
    let path = network.node(0).unwrap().group("desks").when_members(1).await.unwrap().remove(0);
    let host = network.number_of(path.address().unwrap()).unwrap();
    let other = (host + 1) % 3;
    let node = network.node(other).unwrap();
    enter(&guest(&node));
    assert_eq!(count(&node).await, 1);

    node.group("desks").tell_any(&"stop".to_owned()).unwrap();
    assert_eq!(count(&node).await, 1, "after a new run");
    network.node(host).unwrap().cluster().down(&node.address()).await.unwrap();
    assert_eq!(count(&node).await, 1, "after a downing");
    network.crash(host).await.unwrap();
    assert_eq!(count(&node).await, 1, "after a failover");
}

#[tokio::test(start_paused = true)]
async fn member_knows_a_client_again_after_its_watch_has_timed_out() {
    let network = Network::builder(2).seeds([0]).start().await.unwrap();
    network.members().all_up(2).await;
    network.node(1).unwrap().shutdown(LONG).await;
    let server = network.node(0).unwrap();
    let desk = server.serve(Desk, "/user/desk", Guests::default).spawn().unwrap();
    server.group("desks").join(desk.path()).unwrap();
    let client = Node::builder(server.address().system()).transport(network.transport(1).unwrap());
    let client = client.client().seeds([server.address().to_string()]).start().await.unwrap();
    enter(&guest(&client));
    assert_eq!(count(&server).await, 1);
    network.cut(0, 1).unwrap();
    sleep(6 * SETTLE).await;
    assert_eq!(count(&server).await, 0);
    network.recover();
    assert_eq!(count(&server).await, 1);
}

#[tokio::test(start_paused = true)]
async fn announcements_are_bounded_and_do_not_delay_a_shutdown() {
    let network = cluster(1).await;
    let node = network.node(0).unwrap();
    let (report, mut results) = collector();
    run(&guest(&node), move |cx| {
        let mut announce = |number: usize, text: String| {
            cx.announce(&cx.group(&number.to_string()).typed::<Desk>(), text)
        };
        report(announce(0, "x".repeat(2 << 20)));
        report((0..1_024).try_for_each(|number| announce(number, String::new())));
        report(announce(1_024, String::new()));
        report(announce(0, String::new()));
    });
    assert!(matches!(results.next().await, Err(EffectError::TooLarge { .. })));
    assert_eq!(results.take(3).await, [Ok(()), Err(EffectError::TooMany { limit: 1_024 }), Ok(())]);
    assert!(node.shutdown(SETTLE).await.in_time);
}

#[tokio::test(start_paused = true)]
async fn label_ends_when_replaced_withdrawn_or_its_actor_ends() {
    let network = cluster(2).await;
    let guests = [(); 4].map(|()| guest(&network.node(0).unwrap()));
    let online = network.node(1).unwrap().group("online");
    for (guest, label) in guests.iter().zip(["a", "b", "c", "d"]) {
        appear(guest, label).await.unwrap();
    }
    let too_long = appear(&guests[0], &"x".repeat(257)).await;
    assert_eq!(too_long, Err(SubscribeError::Label { length: 257 }));
    assert_eq!(online.present().await.unwrap(), ["a", "b", "c", "d"]);
    appear(&guests[0], "e").await.unwrap();
    run(&guests[1], |cx| cx.withdraw("online"));
    run(&guests[2], |_| resume_unwind(Box::new("planned")));
    guests[3].stop();
    sleep(SETTLE).await;
    assert_eq!(online.present().await.unwrap(), ["e"]);
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn entity_can_neither_announce_nor_be_present() {
    let network = cluster(1).await;
    let node = network.node(0).unwrap();
    let handler = async |_: &mut u32, (): (), cx: &mut Context| {
        let announced = cx.announce(&cx.group("desks").typed::<Desk>(), String::new());
        let present = cx.present_as("online", "ada").await;
        let refusals = (Err(EffectError::InEntity), Err(SubscribeError::InEntity));
        cx.reply(&((announced, present) == refusals))
    };
    node.entities_with("guest", 0, handler).in_memory().start().unwrap();
    assert_eq!(node.entity("guest", "ada").ask(&(), LONG).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn generated_names_do_not_repeat_on_another_node_or_after_a_restart() {
    let network = Network::pair().await.unwrap();
    let mut names = BTreeSet::new();
    let mut generate = |node: Node| names.extend((0..100).map(|_| node.unique_name()));
    generate(network.node(0).unwrap());
    generate(network.node(1).unwrap());
    network.crash(0).await.unwrap();
    generate(network.restart(0).await.unwrap());
    assert_eq!(names.len(), 300);
}

async fn cluster(size: usize) -> Network {
    let network = Network::builder(size).seeds(0..size.min(2)).start().await.unwrap();
    network.members().all_up(size).await;
    network
}

/// Starts a member that records each note, and fails the first `failures` of them.
fn member(node: &Node, failures: u32) -> Collected<String> {
    let (record, notes) = collector();
    let handler = async |(record, failures): &mut (Record, u32), note: String, cx: &mut Context| {
        record(note);
        match failures.checked_sub(1) {
            Some(left) => *failures = left,
            None => cx.reply(&()).unwrap(),
        }
    };
    let path = format!("/user/{}", node.unique_name());
    let desk = node.spawn_with(path, (Box::new(record) as Record, failures), handler).unwrap();
    node.group("desks").join(desk.path()).unwrap();
    notes
}

fn guest(node: &Node) -> TypedActor<Guest> {
    node.serve(Guest, format!("/user/{}", node.unique_name()), || Visitor).spawn().unwrap()
}

fn run(guest: &TypedActor<Guest>, code: impl FnOnce(&mut Context) + Send + 'static) {
    guest.tell_local(Run(Box::new(code))).unwrap();
}

fn announce(guest: &TypedActor<Guest>, note: &'static str) {
    run(guest, |cx| cx.announce(&cx.group("desks").typed::<Desk>(), note.to_owned()).unwrap());
}

fn enter(guest: &TypedActor<Guest>) {
    let path = guest.typed_path();
    run(guest, |cx| cx.announce(&cx.group("desks").typed::<Desk>(), path).unwrap());
}

/// Returns the number of guests that the desk knows once the cluster has settled.
async fn count(node: &Node) -> u64 {
    sleep(3 * SETTLE).await;
    node.group("desks").typed::<Desk>().ask_any(&(), LONG).await.unwrap()
}

async fn appear(guest: &TypedActor<Guest>, label: &str) -> Result<(), SubscribeError> {
    let (sender, result) = oneshot::channel();
    guest.tell_local(Appear(label.to_owned(), sender)).unwrap();
    result.await.unwrap()
}

type Record = Box<dyn Fn(String) + Send>;
