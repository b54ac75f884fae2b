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

use crate::{start, with_timeout};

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
struct RingMember {
    name: &'static str,
    next: RemoteRef,
    /// The event log: each visit of the token, and each loss of a neighbor.
    events: mpsc::UnboundedSender<String>,
}

impl RingMember {
    fn pass(&self, Token(hops): Token) {
        self.events.send(self.name.to_owned()).unwrap();
        if hops > 0 {
            self.next.tell(&Token(hops - 1)).unwrap();
        }
    }

    fn report_loss(&self) {
        drop(self.events.send(format!("{} has lost its neighbour", self.name)));
    }
}

struct Kameo(RingMember);

impl kameo::Actor for Kameo {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(actor: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(actor)
    }

    async fn on_link_died(
        &mut self,
        _: WeakActorRef<Self>,
        _: ActorId,
        _: ActorStopReason,
    ) -> Result<ControlFlow<ActorStopReason>, Infallible> {
        self.0.report_loss();
        Ok(ControlFlow::Continue(()))
    }
}

impl Message<Token> for Kameo {
    type Reply = ();

    async fn handle(&mut self, token: Token, _: &mut kameo::message::Context<Self, ()>) {
        self.0.pass(token);
    }
}

struct Ractor(RingMember);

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
            self.0.report_loss();
        }
        Ok(())
    }
}

struct Actix(RingMember);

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
        self.0.report_loss();
    }
}

/// The message type of the built-in actor.
enum NativeMessage {
    Token(Token),
    Terminated,
}

impl From<Token> for NativeMessage {
    fn from(token: Token) -> Self {
        Self::Token(token)
    }
}

impl From<Terminated> for NativeMessage {
    fn from(_: Terminated) -> Self {
        Self::Terminated
    }
}

struct Native(RingMember);

impl tellwire::node::Actor<NativeMessage> for Native {
    async fn receive(&mut self, message: NativeMessage, cx: &mut Context) {
        cx.watch(&self.0.next).unwrap();
        match message {
            NativeMessage::Token(token) => self.0.pass(token),
            NativeMessage::Terminated => self.0.report_loss(),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixed_framework_ring_passes_token_and_detects_terminations() {
    let (events, mut log) = mpsc::unbounded_channel();
    let nodes = [start().await, start().await, start().await, start().await];
    let member = |index: usize, name| {
        let next = &nodes[(index + 1) % nodes.len()];
        let next = nodes[index].resolve(next.path("/user/place").unwrap()).unwrap();
        RingMember { name, next, events: events.clone() }
    };

    let kameo = Kameo::spawn(Kameo(member(0, "kameo")));
    adapter::kameo(&kameo).accept::<Token>().register(&nodes[0], "/user/place").unwrap();
    let (ractor, _) = ractor::Actor::spawn(None, Ractor(member(1, "ractor")), ()).await.unwrap();
    let identity = |token: Received<Token>| token;
    adapter::ractor(&ractor).accept(identity).register(&nodes[1], "/user/place").unwrap();
    let native = nodes[3].actor::<NativeMessage, _>("/user/place", Native(member(3, "native")));
    native.accept::<Token>().accept::<Terminated>().spawn().unwrap();
    let (started, actix) = oneshot::channel();
    let third = member(2, "actix");
    std::thread::spawn(move || {
        actix::System::new().block_on(async {
            drop(started.send(actix::Actor::start(Actix(third))));
            std::future::pending::<()>().await;
        });
    });
    let actix: actix::Addr<Actix> = actix.await.unwrap();
    adapter::actix(&actix).accept::<Token>().register(&nodes[2], "/user/place").unwrap();

    let after_kameo = member(0, "").next;
    let after_ractor = member(1, "").next;
    adapter::kameo::link(&kameo, &after_kameo).await;
    adapter::ractor::supervise(&ractor.get_cell(), &after_ractor).await.unwrap();
    member(3, "").next.tell(&Token(4_003)).unwrap();
    for round in 0..1_001 {
        for name in ["kameo", "ractor", "actix", "native"] {
            assert_eq!(with_timeout(log.recv()).await.as_deref(), Some(name), "round {round}");
        }
    }

    // Shut down the nodes in reverse order. The predecessor of each node in the ring must be
    // notified.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let [first, second, third, fourth] = nodes;
    let mut shut_down_and_expect = async |node: Node, name: &str| {
        node.shutdown(Duration::from_secs(10)).await;
        let expected = format!("{name} has lost its neighbour");
        while with_timeout(log.recv()).await.as_deref() != Some(&expected) {}
    };
    shut_down_and_expect(fourth, "actix").await;
    shut_down_and_expect(third, "ractor").await;
    shut_down_and_expect(second, "kameo").await;
    drop(first);
}
