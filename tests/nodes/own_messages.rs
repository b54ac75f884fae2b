//! Tests that an actor's own messages do not reset its restarts, however they are sent.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tellwire::node::TypedActor;
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::time::{Instant, sleep};

use crate::common::{LONG, Net, collector};

const PATH: &str = "/user/looping";
const GOOD: u64 = 0;
const BAD: u64 = 1;

tellwire::protocol! { Loop, trait LoopActor { number: u64, value(local): u8 } }

/// The task that sends the messages.
#[derive(Debug, Clone, Copy)]
enum Origin {
    Actor,
    Pipe,
    Child,
    PipeOfChild,
}

/// A way of sending a number to the actor.
type Way = fn(&Node, &TypedActor<Loop>, u64);

const WAYS: [(&str, Way); 9] = [
    ("reference", |node, _, number| node.resolve(PATH).unwrap().tell(&number).unwrap()),
    ("foreign sender", |node, _, number| {
        node.resolve(PATH).unwrap().tell_from(&"/user/other".parse().unwrap(), &number).unwrap();
    }),
    ("typed path", |node, it, number| node.reach(&it.typed_path()).unwrap().tell(&number).unwrap()),
    ("handle", |_, actor, number| actor.tell(&number).unwrap()),
    ("local row", |_, actor, number| actor.tell_local(u8::try_from(number).unwrap()).unwrap()),
    ("tell_any", |node, _, number| node.group("all").tell_any(&number).unwrap()),
    ("tell_by", |node, _, number| node.group("all").tell_by("key", &number).unwrap()),
    ("tell_all", |node, _, number| assert_eq!(node.group("all").tell_all(&number).unwrap(), 1)),
    ("publish", |node, _, number| node.group("all").publish(&number).unwrap()),
];

/// Causes a good and a bad message to the actor at `PATH` at each start.
#[derive(Clone)]
struct Looping {
    origin: Origin,
    send: Arc<dyn Fn() + Send + Sync>,
}

impl LoopActor for Looping {
    async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        let send = Arc::clone(&self.send);
        let origin = match self.origin {
            Origin::Actor => {
                send();
                return Ok(());
            }
            Origin::Pipe => {
                return Ok(Loop::pipe(cx, async move {
                    send();
                    pending::<u8>().await
                })?);
            }
            Origin::Child => Origin::Actor,
            Origin::PipeOfChild => Origin::Pipe,
        };
        let child = Self { origin, send };
        cx.serve(Loop, "child", move || child.clone()).spawn()?;
        Ok(())
    }

    async fn number(&mut self, number: u64, _: &mut Context) -> Result<(), BoxError> {
        if number == BAD { resume_unwind(Box::new("planned")) } else { Ok(()) }
    }

    async fn value(&mut self, number: u8, cx: &mut Context) -> Result<(), BoxError> {
        self.number(number.into(), cx).await
    }
}

/// Guarantee: restart-limit.
#[tokio::test(start_paused = true)]
async fn own_messages_count_for_the_limit_however_they_are_sent() {
    let mut endless = Vec::new();
    for origin in [Origin::Actor, Origin::Pipe, Origin::Child, Origin::PipeOfChild] {
        for (name, way) in WAYS {
            let builder = Net::Mem(InProcessNetwork::new()).builder().single_node();
            if count_starts(builder.start().await.unwrap(), origin, way).await != 4 {
                endless.push((origin, name));
            }
        }
    }
    assert!(endless.is_empty(), "{endless:?}");
}

#[tokio::test(start_paused = true)]
async fn own_messages_are_recognized_behind_a_sink() {
    let builder = Net::Mem(InProcessNetwork::new()).builder().single_node();
    let node = builder.wrap_sink(|directory| directory).start().await.unwrap();
    assert_eq!(count_starts(node, Origin::Actor, WAYS[0].1).await, 4);
}

#[tokio::test(start_paused = true)]
async fn own_message_keeps_its_sender() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (record, mut senders) = collector();
    let factory = move || Echo(Box::new(record.clone()));
    let actor = node.restarting(PATH, factory).accept::<u64>().spawn().unwrap();
    for number in [BAD, 2] {
        node.resolve(PATH).unwrap().tell(&number).unwrap();
    }
    assert_eq!(senders.take(2).await, [None, Some(actor.path().clone())]);

    struct Echo(Box<dyn Fn(Option<ActorPath>) + Send>);

    impl Actor<u64> for Echo {
        async fn receive(&mut self, number: u64, cx: &mut Context) {
            let me = cx.resolve(PATH).unwrap();
            match number {
                GOOD => (self.0)(cx.sender().cloned()),
                BAD => resume_unwind(Box::new("planned")),
                _ => me.tell(&GOOD).and_then(|()| cx.tell(&me, &GOOD)).unwrap(),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_failed_parent_are_not_its_childs_own() {
    struct Parent;

    impl Actor<u64> for Parent {
        async fn receive(&mut self, number: u64, cx: &mut Context) {
            if number == BAD {
                resume_unwind(Box::new("planned"));
            }
            let child = || Looping { origin: Origin::Actor, send: Arc::new(|| ()) };
            let child = cx.serve(Loop, "child", child).max_restarts(1).spawn().unwrap();
            for _ in 0..5 {
                child.tell(&BAD).unwrap();
                child.ask(&GOOD, LONG).await.unwrap();
            }
            cx.reply(&()).unwrap();
        }
    }

    let node = Net::Mem(InProcessNetwork::new()).node().await;
    node.restarting(PATH, || Parent).accept::<u64>().spawn().unwrap();
    let start = Instant::now();
    node.resolve(PATH).unwrap().tell(&BAD).unwrap();
    assert_eq!(node.resolve(PATH).unwrap().ask(&GOOD, LONG).await, Ok(()));
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// Returns how often an actor with a limit of three restarts has started, up to ten times.
async fn count_starts(node: Node, origin: Origin, way: Way) -> u32 {
    node.cluster().when_up().await.unwrap();
    let handle = Arc::new(OnceLock::new());
    let starts = Arc::new(AtomicU32::new(0));
    let send = {
        let (node, handle, starts) = (node.clone(), Arc::clone(&handle), Arc::clone(&starts));
        move || {
            if starts.fetch_add(1, Ordering::Relaxed) < 10 {
                way(&node, handle.get().unwrap(), GOOD);
                way(&node, handle.get().unwrap(), BAD);
            }
        }
    };
    let actor = Looping { origin, send: Arc::new(send) };
    handle.get_or_init(|| {
        let actor = node.serve(Loop, PATH, move || actor.clone()).max_restarts(3).spawn().unwrap();
        node.group("all").join(PATH).unwrap();
        actor
    });
    sleep(Duration::from_secs(1)).await;
    node.shutdown(LONG).await;
    starts.load(Ordering::Relaxed)
}
