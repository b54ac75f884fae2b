//! Tests of sinks that wrap the actor directory.
//!
//! With `TELLWIRE_TEST_WRAP_SINK` set, all other tests also run behind a wrapper.

use std::sync::Arc;

use tellwire::codec::encode;
use tellwire::event::Reason;
use tellwire::node::{
    AskError, Context, DeliverError, Directory, InboundTell, Peers, RemoteMessageSink, StartError,
};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, NodeBuilder, UniqueAddress};
use tokio::sync::Semaphore;

use crate::common::{Double, Doubled, LONG, Net, collector, next_dead_letter, until_accounted};

type Deliver = dyn Fn(&Directory, InboundTell<'_>) -> Result<(), DeliverError> + Send + Sync;

struct Wrapper(Arc<Directory>, Box<Deliver>);

impl RemoteMessageSink for Wrapper {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        (self.1)(&self.0, tell)
    }
}

#[tokio::test]
async fn wrapper_sees_tells_and_asks_but_no_service_traffic() {
    let (record, mut seen) = collector();
    let (ada, bob) = pair(move |directory, tell| {
        record((tell.target.to_owned(), tell.decode::<Double>()?));
        directory.deliver(tell)
    })
    .await;
    let double = bob.resolve(ada.path("/user/double")).unwrap();
    let watch = tokio::spawn(double.watch().into_future());
    double.tell(&Double(1)).unwrap();
    assert_eq!(double.ask(&Double(2), LONG).await, Ok(Doubled(4)));
    ada.unregister("/user/double").unwrap();
    watch.await.unwrap().unwrap();

    let expected = [1, 2].map(|number| ("/user/double".to_owned(), Double(number)));
    assert_eq!(seen.drain(), expected);
    until_accounted(&bob, &ada).await;
}

#[tokio::test]
async fn each_tell_counts_once_whatever_the_wrapper_returns() {
    let (ada, bob) = pair(|directory, tell| match tell.decode::<Double>()?.0 {
        0 => Err(Reason::SinkRefused.into()),
        1 => directory.deliver(tell).and(Err(Reason::SinkRefused.into())),
        2 => directory.deliver(tell).or(Ok(())),
        3 => Directory::default().deliver(tell),
        _ => directory.deliver(tell),
    })
    .await;
    let ask = async |path, number| {
        bob.resolve(ada.path(path)).unwrap().ask::<_, Doubled>(&Double(number), LONG).await
    };
    assert_eq!(ask("/user/double", 0).await, Err(AskError::Failed(Reason::SinkRefused)));
    assert_eq!(ask("/user/double", 1).await, Ok(Doubled(2)));
    assert_eq!(ask("/user/nobody", 2).await, Err(AskError::Failed(Reason::NoReply)));
    assert_eq!(ask("/user/double", 3).await, Err(AskError::Failed(Reason::SinkRefused)));
    assert_eq!(ask("/user/nobody", 4).await, Err(AskError::Failed(Reason::UnknownPath)));
    until_accounted(&bob, &ada).await;
    let stats = ada.stats();
    assert_eq!((stats.delivered, stats.dead_letters_total()), (2, 3));
}

#[tokio::test]
async fn access_rule_checks_the_real_peer() {
    let (ada, bob) = pair(|directory, tell| {
        let own: UniqueAddress = tell.peer.clone();
        let names = ["admin".to_owned()];
        let mut tell = tell;
        (tell.target, tell.peer, tell.peer_names) = ("/user/private", &own, &names);
        directory.deliver(tell)
    })
    .await;
    let private = ada.actor("/user/private", double).accept::<Double>();
    private.only_from(Peers::named(["admin"])).spawn().unwrap();
    let mut letters = ada.dead_letters();
    bob.resolve(ada.path("/user/double")).unwrap().tell(&Double(1)).unwrap();
    assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::NotAccepted);
    let local = ada.resolve("/user/double").unwrap();
    assert_eq!(local.ask(&Double(4), LONG).await, Ok(Doubled(8)));
}

#[tokio::test(start_paused = true)]
async fn changed_tells_keep_their_order_under_backpressure() {
    const COUNT: u64 = 100_000;
    let (ada, bob) = pair(|directory, tell| {
        let mut payload = Vec::new();
        encode(&format!("{:040}", tell.decode::<u64>()?), &mut payload).unwrap();
        let mut tell = tell;
        (tell.target, tell.payload) = ("/user/texts", &payload);
        tell.wire_name = "bincode:tellwire.v1.String";
        directory.deliver(tell)
    })
    .await;
    let permits = Arc::new(Semaphore::new(0));
    let (record, mut seen) = collector();
    let state = (Arc::clone(&permits), Box::new(record) as Record);
    let wait = async |state: &mut (Arc<Semaphore>, Record), text: String, _: &mut Context| {
        drop(state.0.acquire().await);
        (state.1)(text.parse().unwrap());
    };
    ada.spawn_with("/user/texts", state, wait).unwrap();

    let numbers = bob.resolve(ada.path("/user/numbers")).unwrap();
    let sending = tokio::spawn(async move {
        for number in 0..COUNT {
            numbers.send(&number).await.unwrap();
        }
    });
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert!(ada.stats().tells_received < COUNT / 2, "the sender was not slowed down");
    permits.add_permits(1);
    sending.await.unwrap();
    assert!(seen.take(COUNT as usize).await.into_iter().eq(0..COUNT));
}

#[tokio::test]
async fn second_sink_is_refused() {
    let net = Net::Mem(InProcessNetwork::new());
    let wrapped = || net.builder().wrap_sink(|directory| directory);
    let builders: [NodeBuilder; 2] =
        [wrapped().wrap_sink(|directory| directory), wrapped().sink(Directory::default())];
    for builder in builders {
        assert!(matches!(builder.start().await, Err(StartError::SeveralSinks)));
    }
}

type Record = Box<dyn Fn(u64) + Send>;

async fn double(Double(number): Double, cx: &mut Context) {
    if cx.is_ask() {
        cx.reply(&Doubled(2 * number)).unwrap();
    }
}

/// Starts a node with a wrapper and the actor `/user/double`, and a second node.
async fn pair(
    deliver: impl Fn(&Directory, InboundTell<'_>) -> Result<(), DeliverError> + Send + Sync + 'static,
) -> (Node, Node) {
    let net = Net::Mem(InProcessNetwork::new());
    let builder = net.builder().wrap_sink(|directory| Wrapper(directory, Box::new(deliver)));
    (builder.spawn("/user/double", double).start().await.unwrap(), net.node().await)
}
