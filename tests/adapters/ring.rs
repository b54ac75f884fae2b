//! Interoperability test: a ring of kameo, ractor, actix and built-in actors. Each actor runs on
//! its own node and watches the next actor.

use std::ops::ControlFlow;
use std::time::Duration;

use actix::{AsyncContext, Handler};
use kameo::actor::{ActorId, ActorRef, Spawn, WeakActorRef};
use kameo::error::{ActorStopReason, Infallible};
use kameo::message::Message;
use ractor::{ActorProcessingErr, SupervisionEvent};
use serde::{Deserialize, Serialize};
use tellwire::adapter::ractor::Received;
use tellwire::node::Context;
use tellwire::{Node, RemoteRef, Terminated, adapter};
use tokio::sync::{mpsc, oneshot};

use crate::{start, within};

/// The token passed around the ring, with the number of remaining hops.
#[derive(Debug, Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Token(u32);

tellwire::remote_messages! {
    table RING, codec = tellwire::codec::Bincode;
    "ring.v1.Token" => Token,
}

/// The state of a ring member, shared by all frameworks.
#[derive(Clone)]
struct Place {
    name: &'static str,
    next: RemoteRef,
    /// The event log: each visit of the token, and each loss of a neighbor.
    seen: mpsc::UnboundedSender<String>,
}

impl Place {
    fn pass(&self, Token(left): Token) {
        self.seen.send(self.name.to_owned()).unwrap();
        if left > 0 {
            self.next.tell(&Token(left - 1)).unwrap();
        }
    }

    fn lost(&self) {
        drop(self.seen.send(format!("{} has lost its neighbour", self.name)));
    }
}

struct Kameo(Place);

impl kameo::Actor for Kameo {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(own: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(own)
    }

    async fn on_link_died(
        &mut self,
        _: WeakActorRef<Self>,
        _: ActorId,
        _: ActorStopReason,
    ) -> Result<ControlFlow<ActorStopReason>, Infallible> {
        self.0.lost();
        Ok(ControlFlow::Continue(()))
    }
}

impl Message<Token> for Kameo {
    type Reply = ();

    async fn handle(&mut self, token: Token, _: &mut kameo::message::Context<Self, ()>) {
        self.0.pass(token);
    }
}

struct Ractor(Place);

impl ractor::Actor for Ractor {
    type Msg = Received<Token>;
    type State = ();
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ractor::ActorRef<Received<Token>>,
        (): (),
    ) -> Result<(), ActorProcessingErr> {
        Ok(())
    }

    async fn handle(
        &self,
        _: ractor::ActorRef<Received<Token>>,
        token: Received<Token>,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        self.0.pass(token.into_inner());
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ractor::ActorRef<Received<Token>>,
        event: SupervisionEvent,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorTerminated(..) = event {
            self.0.lost();
        }
        Ok(())
    }
}

struct Actix(Place);

impl actix::Actor for Actix {
    type Context = actix::Context<Self>;

    fn started(&mut self, cx: &mut Self::Context) {
        adapter::actix::watch(cx.address().recipient(), &self.0.next);
    }
}

impl Handler<Token> for Actix {
    type Result = ();

    fn handle(&mut self, token: Token, _: &mut Self::Context) {
        self.0.pass(token);
    }
}

impl Handler<Terminated> for Actix {
    type Result = ();

    fn handle(&mut self, _: Terminated, _: &mut Self::Context) {
        self.0.lost();
    }
}

/// The message type of the built-in actor.
enum Own {
    Token(Token),
    End,
}

impl From<Token> for Own {
    fn from(token: Token) -> Self {
        Self::Token(token)
    }
}

impl From<Terminated> for Own {
    fn from(_: Terminated) -> Self {
        Self::End
    }
}

struct Native(Place);

impl tellwire::node::Actor<Own> for Native {
    async fn receive(&mut self, message: Own, cx: &mut Context) {
        cx.watch(&self.0.next).unwrap();
        match message {
            Own::Token(token) => self.0.pass(token),
            Own::End => self.0.lost(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn actors_of_all_kinds_pass_a_token_round_and_learn_who_has_gone() {
    let (seen, mut log) = mpsc::unbounded_channel();
    let nodes = [start().await, start().await, start().await, start().await];
    let place = |at: usize, name| {
        let next = &nodes[(at + 1) % nodes.len()];
        let next = nodes[at].resolve(next.path("/user/place").unwrap()).unwrap();
        Place { name, next, seen: seen.clone() }
    };

    let kameo = Kameo::spawn(Kameo(place(0, "kameo")));
    adapter::kameo(&kameo).accept::<Token>().register(&nodes[0], "/user/place").unwrap();
    let (ractor, _) = ractor::Actor::spawn(None, Ractor(place(1, "ractor")), ()).await.unwrap();
    let as_it_is = |token: Received<Token>| token;
    adapter::ractor(&ractor).accept(as_it_is).register(&nodes[1], "/user/place").unwrap();
    let native = nodes[3].actor::<Own, _>("/user/place", Native(place(3, "native")));
    native.accept::<Token>().accept::<Terminated>().spawn().unwrap();
    let (started, actix) = oneshot::channel();
    let third = place(2, "actix");
    std::thread::spawn(move || {
        actix::System::new().block_on(async {
            drop(started.send(actix::Actor::start(Actix(third))));
            std::future::pending::<()>().await;
        });
    });
    let actix: actix::Addr<Actix> = actix.await.unwrap();
    adapter::actix(&actix).accept::<Token>().register(&nodes[2], "/user/place").unwrap();

    let (after_kameo, after_ractor) = (place(0, "").next, place(1, "").next);
    adapter::kameo::link(&kameo, &after_kameo).await;
    adapter::ractor::supervise(&ractor.get_cell(), &after_ractor).await.unwrap();
    place(3, "").next.tell(&Token(4_003)).unwrap();
    for round in 0..1_001 {
        for name in ["kameo", "ractor", "actix", "native"] {
            assert_eq!(within(log.recv()).await.as_deref(), Some(name), "round {round}");
        }
    }

    // Shut down the nodes in reverse order. The predecessor of each node in the ring must be
    // notified.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let [first, second, third, fourth] = nodes;
    let mut lost = async |node: Node, name: &str| {
        node.shutdown(Duration::from_secs(10)).await;
        let expected = format!("{name} has lost its neighbour");
        while within(log.recv()).await.as_deref() != Some(&expected) {}
    };
    lost(fourth, "actix").await;
    lost(third, "ractor").await;
    lost(second, "kameo").await;
    drop(first);
}
