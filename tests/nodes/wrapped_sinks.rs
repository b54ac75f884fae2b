//! Tests of sinks that wrap the actor directory.
//!
//! With `TELLWIRE_TEST_WRAP_SINK` set, all other tests also run behind a wrapper.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tellwire::codec::encode;
use tellwire::event::Reason;
use tellwire::node::{
    Actor, AskError, Context, DeliverError, Directory, InboundTell, Peers, RemoteMessageSink,
    StartError, bounded,
};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, NodeBuilder, RemoteRef, Settings, Terminated, UniqueAddress};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::common::{
    Double, Doubled, LONG, Net, association, collector, next_dead_letter, until_accounted,
};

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

#[tokio::test(start_paused = true)]
async fn wrapper_that_refuses_everything_does_not_break_a_death_watch() {
    struct Watcher(RemoteRef, Box<dyn Fn(Terminated) + Send>);

    impl Actor<Terminated> for Watcher {
        async fn receive(&mut self, notice: Terminated, _: &mut Context) {
            (self.1)(notice);
        }

        async fn on_start(&mut self, cx: &mut Context) {
            cx.watch(&self.0).unwrap();
        }
    }

    let (ada, bob) = pair(|_, _| Err(Reason::SinkRefused.into())).await;
    let (record, mut seen) = collector();
    let missing = ada.resolve(bob.path("/user/missing")).unwrap();
    ada.spawn("/user/watcher", Watcher(missing, Box::new(record))).unwrap();
    let notice = seen.next().await;

    bob.resolve(ada.path("/user/watcher")).unwrap().tell(&notice).unwrap();
    sleep(LONG).await;
    assert!(seen.try_next().is_none(), "a peer has forged a notice");
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn wrapper_sees_local_messages_to_groups_singletons_and_entities() {
    let refuse = |_: &Directory, _: InboundTell<'_>| Err(Reason::SinkRefused.into());
    let builder = Net::Mem(InProcessNetwork::new()).builder().single_node();
    let builder = builder.wrap_sink(move |directory| Wrapper(directory, Box::new(refuse)));
    let node = builder.spawn("/user/double", double).start().await.unwrap();
    node.cluster().when_up().await.unwrap();
    node.group("group").join("/user/double").unwrap();
    node.singleton_with("one", |node, run| node.spawn(run.path, double)).start().unwrap();
    node.entities("kind", |_| double).start().unwrap();

    for name in ["group", "one"] {
        assert!(node.group(name).ask_any::<_, Doubled>(&Double(1), LONG).await.is_err());
    }
    let entity = node.entity("kind", "key");
    for _ in 0..2 {
        assert!(entity.ask::<_, Doubled>(&Double(1), LONG).await.is_err());
    }
    entity.tell(&Double(1)).unwrap();
    sleep(LONG).await;
    assert_eq!(node.stats().dead_letters_for(Reason::SinkRefused), 5);
}

#[tokio::test]
async fn tell_that_a_wrapper_handles_during_a_shutdown_is_not_also_lost() {
    for _ in 0..20 {
        let (record, mut seen) = collector();
        let (ada, bob) = pair(move |_, _| {
            record(());
            Ok(())
        })
        .await;
        let target = bob.resolve(ada.path("/user/wrapper")).unwrap();
        target.tell(&0_u64).unwrap();
        seen.next().await;
        let (node, address) = (bob.clone(), ada.address());
        let sending = tokio::spawn(async move {
            let mut sent = 0;
            while association(&node, &address).up_since.is_some() {
                sent += u64::from(target.tell(&sent).is_ok());
                tokio::task::yield_now().await;
            }
            sent
        });
        ada.shutdown(LONG).await;
        let sent = sending.await.unwrap();
        bob.shutdown(Duration::from_millis(50)).await;
        let stats = bob.stats();
        let refused: u64 = stats.refused_by_peers.iter().map(|(_, count)| count).sum();
        assert_eq!(seen.drain().len() as u64 + refused + stats.dead_letters_total(), sent);
    }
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

/// Guarantee: wrapped-sinks.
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

/// Guarantee: wrapped-sinks.
#[tokio::test(start_paused = true)]
async fn changed_tells_keep_their_order_under_backpressure() {
    const COUNT: u64 = 20_000;
    let (ada, bob) = pair(|directory, tell| {
        // A window of these texts exceeds the bytes of credit, which the small numbers do not.
        let mut payload = Vec::new();
        encode(&format!("{:0200}", tell.decode::<u64>()?), &mut payload).unwrap();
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
    sleep(Duration::from_secs(1)).await;
    assert!(ada.stats().tells_received < COUNT / 2, "the sender was not slowed down");
    permits.add_permits(1);
    sending.await.unwrap();
    assert!(seen.take(usize::try_from(COUNT).unwrap()).await.into_iter().eq(0..COUNT));
}

#[tokio::test(start_paused = true)]
async fn each_tell_of_a_burst_reaches_the_current_registration() {
    let node = Arc::new(OnceLock::<Node>::new());
    let (record, mut seen) = collector();
    let (record_result, mut results) = collector();
    let own = Arc::downgrade(&node);
    let (ada, bob) = pair(move |directory, tell| {
        let node = own.upgrade().unwrap().get().unwrap().clone();
        let first = tell.decode::<u64>()?;
        if matches!(first, 2 | 4 | 8) {
            node.unregister(tell.target).unwrap();
        }
        if matches!(first, 0 | 2 | 6 | 8) {
            let (mailbox, mut inbox) = bounded::<u64>(16);
            let allowed = if first == 8 { Peers::Nobody } else { Peers::Any };
            let registration = node.registration(tell.target).accept(mailbox);
            registration.only_from(allowed).register().unwrap();
            let record = record.clone();
            tokio::spawn(async move {
                while let Some(delivery) = inbox.recv().await {
                    record((first, delivery.message));
                }
            });
        }
        let result = directory.deliver(tell);
        record_result(result.as_ref().err().map(|error| error.reason));
        result
    })
    .await;
    node.get_or_init(|| ada.clone());

    let target = bob.resolve(ada.path("/user/numbers")).unwrap();
    for number in 0..10_u64 {
        target.tell(&number).unwrap();
    }
    let reasons = [None, None, Some(Reason::UnknownPath), None, Some(Reason::NotAccepted)];
    assert_eq!(results.take(10).await, reasons.map(|reason| [reason; 2]).concat());
    let mut seen = seen.take(6).await;
    seen.sort_unstable();
    assert_eq!(seen, [(0, 0), (0, 1), (2, 2), (2, 3), (6, 6), (6, 7)]);
    assert_eq!(ada.stats().dead_letters_total(), 4);
}

#[tokio::test(start_paused = true)]
async fn changed_and_unchanged_tells_keep_their_order() {
    const COUNT: u64 = 10_000;
    let (ada, bob) = pair(|directory, tell| {
        let payload = tell.payload.to_vec();
        let mut tell = tell;
        if tell.decode::<u64>()? % 3 == 0 {
            tell.payload = &payload;
        }
        directory.deliver(tell)
    })
    .await;
    let (record, mut seen) = collector();
    let slow = async |record: &mut Record, number: u64, _: &mut Context| {
        if number % 1000 == 0 {
            sleep(Duration::from_millis(10)).await;
        }
        record(number);
    };
    ada.spawn_with("/user/numbers", Box::new(record) as Record, slow).unwrap();

    let numbers = bob.resolve(ada.path("/user/numbers")).unwrap();
    for number in 0..COUNT {
        numbers.send(&number).await.unwrap();
    }
    assert!(seen.take(usize::try_from(COUNT).unwrap()).await.into_iter().eq(0..COUNT));
    until_accounted(&bob, &ada).await;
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
    let mut settings = Settings::local();
    settings.inbound.mailbox_bytes = 64 * 1024;
    let builder = net.builder().settings(settings);
    let builder = builder.wrap_sink(|directory| Wrapper(directory, Box::new(deliver)));
    (builder.spawn("/user/double", double).start().await.unwrap(), net.node().await)
}
