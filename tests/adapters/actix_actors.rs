//! Tests of the actix adapter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, Addr, AtomicResponse, Context, Handler, ResponseFuture,
    Supervised, Supervisor, System, WrapFuture,
};
use tellwire::{Terminated, adapter};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::{
    Add, Close, Count, LONG, Rest, Till, leave_work_behind, shut_down_at_work, start, until,
    use_till, within,
};

pub(crate) struct ActixTill(pub(crate) Till, pub(crate) mpsc::UnboundedSender<Terminated>);

impl Actor for ActixTill {
    type Context = Context<Self>;
}

impl Supervised for ActixTill {}

impl Handler<Add> for ActixTill {
    type Result = ();

    fn handle(&mut self, Add(number): Add, _: &mut Context<Self>) {
        self.0.add(number);
    }
}

impl Handler<Count> for ActixTill {
    type Result = Result<u32, String>;

    fn handle(&mut self, count: Count, _: &mut Context<Self>) -> Result<u32, String> {
        self.0.count(count.at_most)
    }
}

impl Handler<Rest> for ActixTill {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, Rest(millis): Rest, _: &mut Context<Self>) -> Self::Result {
        let rest = tokio::time::sleep(Duration::from_millis(millis)).into_actor(self);
        AtomicResponse::new(Box::pin(rest.map(|(), till, _| till.0.has_rested())))
    }
}

impl Handler<Close> for ActixTill {
    type Result = ();

    fn handle(&mut self, _: Close, cx: &mut Context<Self>) {
        cx.stop();
    }
}

impl Handler<Terminated> for ActixTill {
    type Result = ();

    fn handle(&mut self, end: Terminated, _: &mut Context<Self>) {
        self.1.send(end).unwrap();
    }
}

/// Runs `begin` in a new actix system on its own thread. The system runs until the test process
/// exits.
pub(crate) async fn in_a_system<T: Send + 'static>(
    begin: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (started, actor) = oneshot::channel();
    std::thread::spawn(move || {
        System::new().block_on(async {
            drop(started.send(begin()));
            std::future::pending::<()>().await;
        });
    });
    actor.await.unwrap()
}

async fn spawn() -> (Addr<ActixTill>, mpsc::UnboundedReceiver<Terminated>) {
    let (ends, heard) = mpsc::unbounded_channel();
    (in_a_system(|| ActixTill(Till::default(), ends).start()).await, heard)
}

#[tokio::test]
async fn an_actix_actor_is_an_actor_of_its_node() {
    let (ada, (till, _heard)) = (start().await, spawn().await);
    let till = adapter::actix(&till).accept::<Add>().accept::<Count>().accept::<Close>();
    let path = till.register(&ada, "/user/till").unwrap();
    use_till(&ada, path).await;
}

#[tokio::test]
async fn the_end_of_a_watched_actor_elsewhere_is_a_message() {
    let (ada, bob, (till, mut heard)) = (start().await, start().await, spawn().await);
    let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {});
    let (actor, there) = (actor.unwrap(), bob.resolve(ada.path("/user/one")).unwrap());
    adapter::actix::watch(till.recipient(), &there);
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    actor.stop();
    assert_eq!(within(heard.recv()).await.unwrap().path, *there.path());
}

#[tokio::test]
async fn a_node_that_shuts_down_waits_for_its_actix_actors() {
    let (ada, till, (ends, _heard)) = (start().await, Till::default(), mpsc::unbounded_channel());
    let rests = Arc::clone(&till.rests);
    let till = in_a_system(|| ActixTill(till, ends).start()).await;
    let path = adapter::actix(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
    shut_down_at_work(&ada, path, &rests).await;
}

#[tokio::test]
async fn what_an_actix_actor_leaves_undone_is_counted() {
    let (ada, (till, _heard)) = (start().await, spawn().await);
    let path = adapter::actix(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
    leave_work_behind(&ada, path).await;
}

#[tokio::test]
async fn an_actix_actor_that_is_restarted_keeps_its_path() {
    let (ada, bob, (ends, _heard)) = (start().await, start().await, mpsc::unbounded_channel());
    let till = in_a_system(|| Supervisor::start(|_| ActixTill(Till::default(), ends))).await;
    let till = adapter::actix(&till).accept::<Count>().accept::<Close>();
    let there = bob.resolve(till.register(&ada, "/user/till").unwrap()).unwrap();
    for _ in 0..3 {
        within(there.ask::<_, ()>(&Close { in_panic: false }, LONG)).await.unwrap();
        let count = there.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, LONG);
        assert_eq!(within(count).await, Ok(Ok(0)));
    }
}

/// An actor that delays each reply until the test grants a permit, even if the actor has stopped by
/// then.
struct Slow {
    begun: Arc<AtomicU32>,
    may_answer: Arc<Semaphore>,
}

impl Actor for Slow {
    type Context = Context<Self>;
}

impl Handler<Count> for Slow {
    type Result = ResponseFuture<Result<u32, String>>;

    fn handle(&mut self, count: Count, cx: &mut Context<Self>) -> Self::Result {
        let (begun, may_answer) =
            (self.begun.fetch_add(1, Ordering::SeqCst), self.may_answer.clone());
        if count.at_most == 0 {
            cx.stop();
        }
        Box::pin(async move {
            may_answer.acquire().await.unwrap().forget();
            Ok(begun)
        })
    }
}

#[tokio::test]
async fn asks_wait_in_front_of_an_actix_actor_that_does_not_answer() {
    let (ada, bob) = (start().await, start().await);
    let (begun, may_answer) = (Arc::new(AtomicU32::new(0)), Arc::new(Semaphore::new(0)));
    let slow = Slow { begun: Arc::clone(&begun), may_answer: Arc::clone(&may_answer) };
    let slow = adapter::actix(&in_a_system(|| slow.start()).await).accept::<Count>();
    let there = bob.resolve(slow.register(&ada, "/user/slow").unwrap()).unwrap();
    let ask = |at_most| {
        let there = there.clone();
        tokio::spawn(async move {
            there.ask::<_, Result<u32, String>>(&Count { at_most }, LONG).await.unwrap()
        })
    };
    let asks: Vec<_> = (0..1_100).map(|_| ask(1)).collect();
    until(|| begun.load(Ordering::SeqCst) >= 1_024).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(begun.load(Ordering::SeqCst), 1_024, "so many at a time");
    may_answer.add_permits(1_100);
    for answer in asks {
        within(answer).await.unwrap().unwrap();
    }
    let last = ask(0);
    until(|| !ada.directory().contains("/user/slow")).await;
    may_answer.add_permits(1);
    assert_eq!(within(last).await.unwrap(), Ok(1_100), "after its end");
}
