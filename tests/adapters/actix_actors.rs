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
    Add, Close, Count, Sleep, TIMEOUT, Till, check_shutdown_counts_unhandled,
    check_shutdown_drains, exercise_actor, start, wait_until, with_timeout,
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

impl Handler<Sleep> for ActixTill {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, Sleep(millis): Sleep, _: &mut Context<Self>) -> Self::Result {
        let sleep = tokio::time::sleep(Duration::from_millis(millis)).into_actor(self);
        AtomicResponse::new(Box::pin(sleep.map(|(), till, _| till.0.finish_sleep())))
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

    fn handle(&mut self, terminated: Terminated, _: &mut Context<Self>) {
        self.1.send(terminated).unwrap();
    }
}

/// Runs `init` in a new actix system on its own thread. The system runs until the test process
/// exits.
pub(crate) async fn run_in_system<T: Send + 'static>(
    init: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (started, actor) = oneshot::channel();
    std::thread::spawn(move || {
        System::new().block_on(async {
            drop(started.send(init()));
            std::future::pending::<()>().await;
        });
    });
    actor.await.unwrap()
}

async fn spawn() -> (Addr<ActixTill>, mpsc::UnboundedReceiver<Terminated>) {
    let (sender, terminations) = mpsc::unbounded_channel();
    (run_in_system(|| ActixTill(Till::default(), sender).start()).await, terminations)
}

/// Guarantee: adapted-actors.
#[tokio::test]
async fn registered_actix_actor_handles_remote_messages() {
    let ada = start().await;
    let (till, _terminations) = spawn().await;
    let till = adapter::actix(&till).accept::<Add>().accept::<Count>().accept::<Close>();
    let path = till.register(&ada, "/user/till").unwrap();
    exercise_actor(&ada, path).await;
}

#[tokio::test]
async fn watching_remote_actor_delivers_terminated_message() {
    let ada = start().await;
    let bob = start().await;
    let (till, mut terminations) = spawn().await;
    let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {});
    let actor = actor.unwrap();
    let remote = bob.resolve(ada.path("/user/one")).unwrap();
    adapter::actix::watch(till.recipient(), &remote);
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    actor.stop();
    assert_eq!(with_timeout(terminations.recv()).await.unwrap().path, *remote.path());
}

#[tokio::test]
async fn shutdown_waits_for_actix_actors() {
    let ada = start().await;
    let till = Till::default();
    let (sender, _terminations) = mpsc::unbounded_channel();
    let sleeps = Arc::clone(&till.sleeps);
    let till = run_in_system(|| ActixTill(till, sender).start()).await;
    let path = adapter::actix(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
    check_shutdown_drains(&ada, path, &sleeps).await;
}

#[tokio::test]
async fn shutdown_counts_unhandled_actix_messages() {
    let ada = start().await;
    let (till, _terminations) = spawn().await;
    let path = adapter::actix(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
    check_shutdown_counts_unhandled(&ada, path).await;
}

#[tokio::test]
async fn restarted_actix_actor_keeps_its_path() {
    let ada = start().await;
    let bob = start().await;
    let (sender, _terminations) = mpsc::unbounded_channel();
    let till = run_in_system(|| Supervisor::start(|_| ActixTill(Till::default(), sender))).await;
    let till = adapter::actix(&till).accept::<Count>().accept::<Close>();
    let remote = bob.resolve(till.register(&ada, "/user/till").unwrap()).unwrap();
    for _ in 0..3 {
        with_timeout(remote.ask::<_, ()>(&Close { in_panic: false }, TIMEOUT)).await.unwrap();
        let count = remote.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT);
        assert_eq!(with_timeout(count).await, Ok(Ok(0)));
    }
}

/// An actor that delays each reply until the test grants a permit, even if the actor has stopped by
/// then.
struct Slow {
    started: Arc<AtomicU32>,
    reply_permits: Arc<Semaphore>,
}

impl Actor for Slow {
    type Context = Context<Self>;
}

impl Handler<Count> for Slow {
    type Result = ResponseFuture<Result<u32, String>>;

    fn handle(&mut self, count: Count, cx: &mut Context<Self>) -> Self::Result {
        let started = self.started.fetch_add(1, Ordering::SeqCst);
        let reply_permits = self.reply_permits.clone();
        if count.at_most == 0 {
            cx.stop();
        }
        Box::pin(async move {
            reply_permits.acquire().await.unwrap().forget();
            Ok(started)
        })
    }
}

#[tokio::test]
async fn concurrent_asks_to_actix_actor_are_limited() {
    let ada = start().await;
    let bob = start().await;
    let started = Arc::new(AtomicU32::new(0));
    let reply_permits = Arc::new(Semaphore::new(0));
    let slow = Slow { started: Arc::clone(&started), reply_permits: Arc::clone(&reply_permits) };
    let slow = adapter::actix(&run_in_system(|| slow.start()).await).accept::<Count>();
    let remote = bob.resolve(slow.register(&ada, "/user/slow").unwrap()).unwrap();
    let ask = |at_most| {
        let remote = remote.clone();
        tokio::spawn(async move {
            remote.ask::<_, Result<u32, String>>(&Count { at_most }, TIMEOUT).await.unwrap()
        })
    };
    let asks: Vec<_> = (0..1_100).map(|_| ask(1)).collect();
    wait_until(|| started.load(Ordering::SeqCst) >= 1_024).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(started.load(Ordering::SeqCst), 1_024, "concurrent asks should be limited");
    reply_permits.add_permits(1_100);
    for answer in asks {
        with_timeout(answer).await.unwrap().unwrap();
    }
    let last = ask(0);
    wait_until(|| !ada.directory().contains("/user/slow")).await;
    reply_permits.add_permits(1);
    assert_eq!(
        with_timeout(last).await.unwrap(),
        Ok(1_100),
        "the reply should arrive after the actor has stopped"
    );
}
