//! Tests of actors and singletons that implement a `protocol!`.

use std::panic::resume_unwind;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::event::Reason;
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::common::{LONG, Net};

#[derive(Serialize, Deserialize)]
struct Add(u32);
/// The macro must not hide a message with a common name.
#[derive(Serialize, Deserialize)]
struct Call(u32);
#[derive(Serialize, Deserialize)]
struct Reset;
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("only {0} left")]
struct SoldOut(u32);

remote_messages! {
    table STOCK, codec = Bincode;
    "protocols.v1.Add" => Add,
    "protocols.v1.Call" => Call,
    "protocols.v1.Reset" => Reset,
    "protocols.v1.SoldOut" => SoldOut,
}

tellwire::protocol! {
    /// The stock of one product.
    Stock, trait StockActor {
        /// Fails for 0, and panics at an overflow.
        add: Add => u32,
        take: Call => u32 | SoldOut,
        reset: Reset,
        names: Vec<String> => Option<String>
    }
}

struct Shelf {
    count: u32,
    hooks: UnboundedSender<&'static str>,
}

impl StockActor for Shelf {
    async fn add(&mut self, Add(count): Add, _: &mut Context) -> Result<u32, BoxError> {
        if count == 0 {
            return Err(SoldOut(0).into());
        }
        self.count = self.count.checked_add(count).unwrap_or_else(|| resume_unwind(Box::new(())));
        Ok(self.count)
    }

    async fn take(&mut self, Call(count): Call, _: &mut Context) -> Result<u32, BoxError> {
        if count == 0 {
            return Err("nothing to take".into());
        }
        self.count = self.count.checked_sub(count).ok_or(SoldOut(self.count))?;
        Ok(self.count)
    }

    async fn reset(&mut self, _: Reset, _: &mut Context) -> Result<(), BoxError> {
        self.count = 0;
        Ok(())
    }

    async fn names(
        &mut self,
        mut names: Vec<String>,
        cx: &mut Context,
    ) -> Result<Option<String>, BoxError> {
        let caller = cx.take_reply().ok_or("expected an ask")?;
        tokio::spawn(async move { caller.reply(&names.pop()) });
        Ok(None)
    }

    async fn on_start(&mut self, _: &mut Context) -> Result<(), BoxError> {
        Ok(self.hooks.send("start")?)
    }

    async fn on_stop(&mut self, _: &mut Context) {
        self.hooks.send("stop").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn actor_replies_refuses_fails_and_restarts() {
    let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
    let (hooks, mut seen) = unbounded_channel();
    let factory = move || Shelf { count: 0, hooks: hooks.clone() };
    let actor = ada.serve(Stock, "/user/stock", factory).spawn().unwrap();
    let stock = bob.resolve_typed::<Stock>(actor.path()).unwrap();

    stock.tell(&Add(5)).unwrap();
    stock.tell(&Call(9)).unwrap();
    assert_eq!(stock.ask(&Call(2), LONG).await, Ok(Ok(3)));
    assert_eq!(stock.ask(&Call(4), LONG).await, Ok(Err(SoldOut(3))));
    let failed = |text: &str| AskError::ActorFailed(text.to_owned());
    assert_eq!(stock.ask(&Call(0), LONG).await, Err(failed("nothing to take")));
    // Only a row that declares the refusal returns it as a value.
    assert_eq!(stock.ask(&Add(0), LONG).await, Err(failed("only 0 left")));
    assert_eq!(stock.ask(&vec!["tea".to_owned()], LONG).await, Ok(Some("tea".to_owned())));
    assert_eq!(stock.untyped().ask(&Add(1), LONG).await, Ok(4_u32));
    let undeclared = stock.untyped().ask::<u8, ()>(&1, LONG).await;
    assert_eq!(undeclared, Err(AskError::Failed(Reason::NotAccepted)));

    assert_eq!(stock.ask(&Add(u32::MAX), LONG).await, Err(AskError::Failed(Reason::Panicked)));
    assert_eq!(stock.ask(&Add(1), LONG).await, Ok(1));
    assert_eq!(stock.ask(&Reset, LONG).await, Ok(()));
    actor.stop();
    actor.stopped().await;
    assert_eq!(
        Vec::from_iter(std::iter::from_fn(|| seen.try_recv().ok())),
        ["start", "start", "stop"]
    );
}

#[tokio::test(start_paused = true)]
async fn error_restarts_on_request_but_a_refusal_does_not() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (hooks, _seen) = unbounded_channel();
    let factory = move || Shelf { count: 1, hooks: hooks.clone() };
    node.serve(Stock, "/user/stock", factory).restart_on_error().spawn().unwrap();
    let stock = node.resolve_typed::<Stock>("/user/stock").unwrap();
    stock.tell(&Add(1)).unwrap();
    assert_eq!(stock.ask(&Call(4), LONG).await, Ok(Err(SoldOut(2))));
    assert!(matches!(stock.ask(&Call(0), LONG).await, Err(AskError::ActorFailed(_))));
    assert_eq!(stock.ask(&Call(4), LONG).await, Ok(Err(SoldOut(1))));
}

#[tokio::test(start_paused = true)]
async fn failing_start_hook_restarts_the_actor() {
    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let (hooks, _seen) = unbounded_channel();
    let mut senders = vec![hooks, unbounded_channel().0];
    let factory = move || Shelf { count: 0, hooks: senders.pop().unwrap() };
    node.serve(Stock, "/user/stock", factory).spawn().unwrap();
    let stock = node.resolve_typed::<Stock>("/user/stock").unwrap();
    assert_eq!(stock.ask(&Add(1), Duration::from_secs(1)).await, Ok(1));
    assert_eq!(node.stats().actor_restarts, 1);
}

#[tokio::test(start_paused = true)]
async fn same_handlers_serve_a_singleton() {
    let net = Net::Mem(InProcessNetwork::new());
    let node = net.builder().single_node().start().await.unwrap();
    let (hooks, _seen) = unbounded_channel();
    let singleton = node.singleton_with("stock", move |node, run| {
        let hooks = hooks.clone();
        node.serve(Stock, run.path, move || Shelf { count: 0, hooks: hooks.clone() }).spawn()
    });
    singleton.start().unwrap();
    assert_eq!(node.group("stock").typed::<Stock>().ask_any(&Add(6), LONG).await, Ok(6));
}

/// The expansion must compile without warnings, whatever names its surroundings define.
#[deny(warnings)]
mod hygiene {
    use tellwire::node::Context;
    use tellwire::{BoxError, Terminated};

    #[expect(dead_code, reason = "the names only hide those of the prelude")]
    mod shadows {
        pub(super) struct Result;
        pub(super) struct Ok;
        pub(super) trait Send {}
        pub(super) trait Future {}
    }
    #[expect(unused_imports, reason = "the macro must not use them")]
    use self::shadows::{Future, Ok, Result, Send};

    tellwire::protocol! {
        pub(super) Watching, trait Watcher {
            r#type: String,
            cx: u64 => bool,
            message: Terminated,
        }
    }

    /// Watches a path, and remembers whether any actor has ended.
    pub(super) struct Guard(pub(super) bool);

    type Reply<T> = std::result::Result<T, BoxError>;

    impl Watcher for Guard {
        async fn r#type(&mut self, path: String, cx: &mut Context) -> Reply<()> {
            cx.watch(&cx.resolve(path)?)?;
            std::panic::resume_unwind(Box::new("planned"))
        }

        async fn cx(&mut self, _: u64, _: &mut Context) -> Reply<bool> {
            Reply::Ok(self.0)
        }

        async fn message(&mut self, _: Terminated, _: &mut Context) -> Reply<()> {
            self.0 = true;
            Reply::Ok(())
        }
    }
}

#[tokio::test(start_paused = true)]
async fn row_receives_the_notice_of_a_watch_from_before_a_restart() {
    // A caller implements no handlers, and may declare its own table.
    tellwire::protocol! { Asking, trait Unused { has_seen: u64 => bool, unused: u8 } }

    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let watched = node.spawn("/user/watched", async |_: u64, _: &mut Context| {}).unwrap();
    node.serve(hygiene::Watching, "/user/guard", || hygiene::Guard(false)).spawn().unwrap();
    let guard = node.resolve_typed::<Asking>("/user/guard").unwrap();
    guard.untyped().tell(&"/user/watched".to_owned()).unwrap();
    assert_eq!(guard.ask(&0_u64, LONG).await, Ok(false));
    watched.stop();
    tokio::time::sleep(LONG).await;
    assert_eq!(guard.ask(&0_u64, LONG).await, Ok(true));
    assert_eq!(node.stats().actor_restarts, 1);
}
