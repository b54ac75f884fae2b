//! Tests of links with more actors than their dictionary holds, whose paths travel as literals.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context, NodeBuilder};
use tellwire::testkit::Network;
use tellwire::wire::DICTIONARY_ENTRIES;
use tellwire::{Node, RemoteRef};
use tokio::time::sleep;

const WAIT: Duration = Duration::from_secs(5);

/// Starts two nodes, and fills the dictionary of node `sender` for node 1.
pub(crate) async fn start_with_full_dictionary(sender: usize, capacity: usize) -> Network {
    let each = move |_, builder: NodeBuilder| {
        builder.setting("inbound.mailbox_capacity", &capacity.to_string()).unwrap()
    };
    let latency = Duration::from_millis(2);
    let network = Network::builder(2).each(each).latency(latency).start().await.unwrap();
    let nodes = network.nodes();
    for number in 0..DICTIONARY_ENTRIES {
        let path = format!("/user/filler/{number}");
        let filler = nodes[1].spawn(path, async |(): (), _: &mut Context| {}).unwrap();
        nodes[sender].resolve(filler.path()).unwrap().tell(&()).unwrap();
    }
    sleep(WAIT).await;
    network
}

fn resolve(nodes: &[Node], path: &str) -> RemoteRef {
    nodes[0].resolve(nodes[1].path(path).unwrap()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn literal_route_follows_its_registration() {
    let network = start_with_full_dictionary(0, 16).await;
    let nodes = network.nodes();
    let target = resolve(&nodes, "/user/late");
    for round in 0..3_u32 {
        let unknown = target.ask::<(), u32>(&(), WAIT).await;
        assert_eq!(unknown, Err(AskError::Failed(Reason::UnknownPath)));
        let state = Arc::new(round);
        let alive = Arc::downgrade(&state);
        let reply = move |(): (), cx: &mut Context| std::future::ready(cx.reply(&*state));
        let actor = nodes[1].spawn("/user/late", reply).unwrap();
        for pause in [0, 0, 60] {
            sleep(Duration::from_secs(pause)).await;
            assert_eq!(target.ask::<(), u32>(&(), WAIT).await, Ok(round));
        }
        let other_type = target.ask::<u8, u32>(&1, WAIT).await;
        assert_eq!(other_type, Err(AskError::Failed(Reason::NotAccepted)));
        actor.stop();
        actor.stopped().await;
        sleep(WAIT).await;
        assert!(alive.upgrade().is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn tells_reach_their_own_actors_while_routes_are_evicted() {
    let network = start_with_full_dictionary(0, 16).await;
    let nodes = network.nodes();
    let received = Arc::new(Mutex::new(Vec::new()));
    let mut random = fastrand::Rng::with_seed(1);
    let mut sessions = Vec::new();
    for round in 0..6_u32 {
        for number in round * 200..(round + 1) * 200 {
            let received = Arc::clone(&received);
            let record = move |sent_to: u32, _: &mut Context| {
                received.lock().unwrap().push((number, sent_to));
                std::future::ready(())
            };
            let actor = nodes[1].spawn(format!("/user/session/{number}"), record).unwrap();
            sessions.push((number, nodes[0].resolve(actor.path()).unwrap(), actor));
        }
        random.shuffle(&mut sessions);
        for (_, _, actor) in sessions.drain(..80) {
            actor.stop();
        }
        let mut expected = Vec::new();
        for (number, target, _) in sessions.iter().filter(|_| random.u8(..4) > 0) {
            target.tell(number).unwrap();
            expected.push((*number, *number));
        }
        sleep(Duration::from_secs(random.u64(1..15))).await;
        let mut found = std::mem::take(&mut *received.lock().unwrap());
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected, "round {round}");
    }
}
