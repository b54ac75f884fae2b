//! The paths between nodes: tells, replies, shared state and gateways.

use std::time::Duration;

use tellwire::Node;
use tellwire::node::Peers;
use tellwire::testkit::Network;
use tokio::time::sleep;

use crate::builds::Direction;
use crate::hosts::{Command, ENTITY_OUTCOMES, RECEIVERS};
use crate::outcomes::{Outcome, Outcomes, WAIT};
use crate::properties::{Judge, Path};

pub(crate) async fn check(judge: &mut Judge) {
    let Direction { writer, reader } = judge.direction;
    let network = Network::builder(3).seeds([0]).each(move |index, builder| {
        builder.registry([writer, reader, writer][index].registry()).admin(Peers::Any)
    });
    let network = network.start().await.unwrap();
    let nodes: [Node; 3] = network.nodes().try_into().unwrap();
    for node in &nodes {
        node.cluster().when_up().await.unwrap();
    }
    let [sender, receiver, _] = &nodes;
    tell(judge, sender, receiver).await;
    reply(judge, sender, receiver).await;
    share(judge, sender, receiver).await;
    forward(judge, &nodes).await;
    for node in &nodes {
        node.shutdown(WAIT).await;
    }
    ENTITY_OUTCOMES.clear();
}

async fn tell(judge: &mut Judge, sender: &Node, receiver: &Node) {
    let Direction { writer, reader } = judge.direction;
    let outcomes = Outcomes::default();
    outcomes.watch(receiver);
    for (index, value) in judge.values() {
        let path = format!("/user/sink-{index}");
        reader.host.spawn_sink(receiver, &path, &outcomes);
        let sink = sender.resolve(receiver.path(&*path).unwrap()).unwrap();
        let outcome = match writer.host.tell(&sink, &value) {
            Ok(()) => outcomes.next(&path).await,
            Err(error) => Outcome::NotWritten(error.to_string()),
        };
        judge.check(Path::Tell, index, &outcome);
    }
}

async fn reply(judge: &mut Judge, sender: &Node, receiver: &Node) {
    const PATH: &str = "/user/source";
    let Direction { writer, reader } = judge.direction;
    let outcomes = Outcomes::default();
    writer.host.spawn_source(sender, PATH, &outcomes);
    let source = receiver.resolve(sender.path(PATH).unwrap()).unwrap();
    for (index, _) in judge.values() {
        let reply = reader.host.ask(&source, index).await;
        let outcome = outcomes.take(PATH).unwrap_or(reply);
        judge.check(Path::Reply, index, &outcome);
    }
}

async fn share(judge: &mut Judge, sender: &Node, receiver: &Node) {
    let Direction { writer, reader } = judge.direction;
    for (index, value) in judge.values() {
        let key = index.to_string();
        let mut outcome = match writer.host.share(sender, &key, &value) {
            Ok(()) => Outcome::Lost,
            Err(error) => Outcome::NotWritten(error.to_string()),
        };
        for _ in 0..ATTEMPTS {
            if matches!(outcome, Outcome::Lost) {
                sleep(PAUSE).await;
                outcome = reader.host.shared(receiver, &key);
            }
        }
        judge.check(Path::SharedState, index, &outcome);
    }
}

/// Sends each value through a gateway of the reader's build to an owner of the writer's build.
async fn forward(judge: &mut Judge, [sender, gateway, owner]: &[Node; 3]) {
    let Direction { writer, reader } = judge.direction;
    let outcomes = &*ENTITY_OUTCOMES;
    writer.host.start_keepers(owner, None);
    reader.host.start_keepers(gateway, None);
    let key = owned_key(sender, gateway, owner).await;
    let entity = sender.entity(RECEIVERS, &key).via(&gateway.address());
    outcomes.watch(gateway);
    outcomes.watch(owner);
    for (index, value) in judge.values() {
        let outcome = match writer.host.tell_entity(&entity, &value) {
            Ok(()) => outcomes.next("").await,
            Err(error) => Outcome::NotWritten(error.to_string()),
        };
        judge.check(Path::Gateway, index, &outcome);
        // The gateway repeats the dead letter of the owner.
        sleep(PAUSE).await;
        outcomes.clear();
    }
}

/// Waits until both hosts have shards, and returns a key of `owner`.
async fn owned_key(sender: &Node, gateway: &Node, owner: &Node) -> String {
    let mut owned = None;
    let mut has_gateway_shards = false;
    for key in (0..ATTEMPTS).map(|key| key.to_string()) {
        sleep(PAUSE).await;
        let host: String =
            sender.entity(RECEIVERS, &key).ask(&Command::Locate, WAIT).await.unwrap();
        has_gateway_shards |= host == gateway.address().to_string();
        if has_gateway_shards && host == owner.address().to_string() {
            owned = Some(key);
            break;
        }
    }
    owned.expect("the hosts do not share the shards")
}

const PAUSE: Duration = Duration::from_millis(100);
const ATTEMPTS: usize = 300;
