//! Tests of typed paths, and of the typed handles of actors that serve a protocol.
#![expect(clippy::mutable_key_type, reason = "a reference is hashed by its path")]

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;

use serde::{Deserialize, Serialize};
use tellwire::codec::Codec;
use tellwire::node::{EffectError, LocalActor, RegisterError, StartError};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;

use crate::common::{LONG, Net};

/// The tracer must make up a typed path to reach the second element of `pair`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Claim {
    pair: (TypedPath<Session>, ActorPath),
    by_session: BTreeMap<TypedPath<Session>, u8>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct InJson(Claim);
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct InMessagePack(Claim);
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct InCbor(Claim);
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct InPostcard(Claim);

remote_messages! {
    table PATHS, codec = Bincode;
    "typed_paths.v1.Claim" => Claim,
    "typed_paths.v1.InJson" => InJson { codec = Json },
    "typed_paths.v1.InMessagePack" => InMessagePack { codec = MessagePack },
    "typed_paths.v1.InCbor" => InCbor { codec = Cbor },
    "typed_paths.v1.InPostcard" => InPostcard { codec = Postcard },
}

protocol! {
    Session, trait SessionActor {
        own_path: () => TypedPath<Session>,
        sender: u8 => Option<ActorPath>,
        greet: TypedPath<Registry>,
        crash: bool,
    }
}

protocol! {
    Registry, trait RegistryActor {
        hello: String,
        last_sender: () => Option<ActorPath>,
    }
}

protocol! {
    Ambiguous, trait AmbiguousActor {
        session: TypedPath<Session>,
        registry: TypedPath<Registry>,
    }
}

#[derive(Default)]
struct Handlers {
    last_sender: Option<ActorPath>,
}

impl SessionActor for Handlers {
    async fn own_path(&mut self, (): (), cx: &mut Context) -> Result<TypedPath<Session>, BoxError> {
        assert!(matches!(Registry::me(cx), Err(EffectError::NotAccepted { .. })));
        Ok(Session::me(cx)?)
    }

    async fn sender(&mut self, _: u8, cx: &mut Context) -> Result<Option<ActorPath>, BoxError> {
        Ok(cx.sender().cloned())
    }

    async fn greet(&mut self, to: TypedPath<Registry>, cx: &mut Context) -> Result<(), BoxError> {
        Ok(cx.tell_typed(&cx.reach(&to)?, &"hello".to_owned())?)
    }

    async fn crash(&mut self, _: bool, _: &mut Context) -> Result<(), BoxError> {
        std::panic::resume_unwind(Box::new(()))
    }
}

impl RegistryActor for Handlers {
    async fn hello(&mut self, _: String, cx: &mut Context) -> Result<(), BoxError> {
        self.last_sender = cx.sender().cloned();
        Ok(())
    }

    async fn last_sender(
        &mut self,
        (): (),
        _: &mut Context,
    ) -> Result<Option<ActorPath>, BoxError> {
        Ok(self.last_sender.clone())
    }
}

impl AmbiguousActor for Handlers {
    async fn session(&mut self, _: TypedPath<Session>, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }

    async fn registry(&mut self, _: TypedPath<Registry>, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }
}

async fn pair() -> (Node, Node) {
    Net::Mem(InProcessNetwork::new()).pair().await
}

fn session(node: &Node) -> tellwire::node::TypedActor<Session> {
    node.serve(Session, "/user/session", Handlers::default).spawn().unwrap()
}

/// Sends a value to an actor on `host`, which sends it back.
async fn assert_echoed<M>(host: &Node, caller: &Node, value: M)
where
    M: RemoteMessage + Sync + Debug + PartialEq,
{
    let echo = host.spawn("/user/echo", async |value: M, cx: &mut Context| cx.reply(&value));
    let echo = echo.unwrap();
    for node in [host, caller] {
        let reply = node.resolve(echo.path()).unwrap().ask::<M, M>(&value, LONG).await;
        assert_eq!(reply.as_ref(), Ok(&value));
    }
    echo.stop();
    echo.stopped().await;
}

#[tokio::test(start_paused = true)]
async fn typed_path_is_a_field_in_every_codec() {
    let (ada, bob) = pair().await;
    let path = session(&ada).typed_path();
    let pair = (path.clone(), path.path().clone());
    let claim = Claim { pair, by_session: BTreeMap::from([(path, 1)]) };
    assert_echoed(&ada, &bob, InJson(claim.clone())).await;
    assert_echoed(&ada, &bob, InMessagePack(claim.clone())).await;
    assert_echoed(&ada, &bob, InCbor(claim.clone())).await;
    assert_echoed(&ada, &bob, InPostcard(claim.clone())).await;
    assert_echoed(&ada, &bob, claim).await;
}

#[cfg(feature = "derive")]
#[tokio::test(start_paused = true)]
async fn typed_path_is_a_field_of_a_derived_message() {
    #[derive(Debug, PartialEq, Serialize, Deserialize, RemoteMessage)]
    #[remote(manifest = "typed_paths.v1.Derived")]
    struct Derived {
        session: TypedPath<Session>,
        number: u32,
    }

    let (ada, bob) = pair().await;
    assert_echoed(&ada, &bob, Derived { session: session(&ada).typed_path(), number: 7 }).await;
}

#[tokio::test(start_paused = true)]
async fn paths_are_messages_and_replies_also_in_composites() {
    let (ada, bob) = pair().await;
    let typed = session(&ada).typed_path();
    let plain = typed.path().clone();
    assert_echoed(&ada, &bob, typed.clone()).await;
    assert_echoed(&ada, &bob, Some(typed.clone())).await;
    assert_echoed(&ada, &bob, vec![typed.clone()]).await;
    // A part in JSON makes the composite encode each part separately.
    assert_echoed(&ada, &bob, Ok::<_, InJson>(typed)).await;
    assert_echoed(&ada, &bob, plain.clone()).await;
    assert_echoed(&ada, &bob, Some(plain.clone())).await;
    assert_echoed(&ada, &bob, vec![plain.without_address(), plain]).await;
}

#[test]
fn typed_path_needs_an_address_and_an_incarnation() {
    let decode = |text: &str| {
        let json = <Json as Codec<TypedPath<Session>>>::decode(format!("{text:?}").as_bytes());
        let mut bytes = Vec::new();
        tellwire::codec::encode(&text.to_owned(), &mut bytes).unwrap();
        let binary = <Bincode as Codec<TypedPath<Session>>>::decode(&bytes);
        assert_eq!(json.as_ref().ok(), binary.as_ref().ok());
        binary.ok()
    };
    let path = decode("tcp://Shop@a:1/user/a#7").unwrap();
    assert_eq!((path.path().local(), path.incarnation()), ("/user/a", 7));
    assert_eq!(path.to_string(), "tcp://Shop@a:1/user/a#7");
    for text in ["/user/a#7", "tcp://Shop@a:1/user/a", "tcp://Shop@a:1/user/a#", "#7", ""] {
        assert_eq!(decode(text), None, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn incarnation_survives_a_panic_but_not_a_new_actor() {
    let (ada, bob) = pair().await;
    let first = session(&ada);
    let reference = bob.reach(&first.typed_path()).unwrap();
    assert!(first.ask(&true, LONG).await.is_err());
    assert_eq!(reference.ask_if_up(&(), LONG).await, Ok(first.typed_path()));

    first.stop();
    first.stopped().await;
    let second = session(&ada).typed_path();
    assert_ne!(first.typed_path(), second);
    assert_eq!(reference.ask(&(), LONG).await.as_ref(), Ok(&second));
    let references = HashSet::from([reference, bob.reach(&second).unwrap()]);
    assert_eq!(references.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn actor_of_a_restarted_node_is_a_new_incarnation() {
    let mut paths = Vec::new();
    for _ in 0..2 {
        let builder = Node::builder("Shop").transport(InProcessNetwork::new());
        let node = builder.listen("mem://here:1").start().await.unwrap();
        paths.push(session(&node).typed_path());
    }
    assert_eq!(paths[0].path(), paths[1].path());
    assert_ne!(paths[0], paths[1]);
}

#[tokio::test(start_paused = true)]
async fn typed_sends_name_their_sender() {
    let (ada, bob) = pair().await;
    let session = session(&ada);
    let registry = bob.serve(Registry, "/user/registry", Handlers::default).spawn().unwrap();
    session.ask(&registry.typed_path(), LONG).await.unwrap();
    // The tell and this ask share a connection, and therefore keep their order.
    let from_ada = ada.reach(&registry.typed_path()).unwrap();
    assert_eq!(from_ada.ask(&(), LONG).await, Ok(Some(session.path().clone())));

    let other = ada.path("/user/other").unwrap();
    from_ada.tell_from(&other, &String::new()).unwrap();
    assert_eq!(from_ada.ask(&(), LONG).await, Ok(Some(other.clone())));
    assert_eq!(session.typed_ref().sent_by(&other).ask(&0_u8, LONG).await, Ok(Some(other)));

    let local: LocalActor = session.into();
    local.stop();
    local.stopped().await;
}

#[tokio::test(start_paused = true)]
async fn builder_serves_an_actor_before_the_node_opens() {
    let net = Net::Mem(InProcessNetwork::new());
    let builder = || net.builder().serve(Session, "/user/session", Handlers::default);
    let node = builder().start().await.unwrap();
    let session = node.resolve_typed::<Session>("/user/session").unwrap();
    assert_eq!(session.ask(&(), LONG).await.unwrap().path(), session.path());

    let twice = builder().serve(Session, "/user/session", Handlers::default).start().await;
    assert!(matches!(twice, Err(StartError::Register(RegisterError::Taken { .. }))), "{twice:?}");
}

#[tokio::test(start_paused = true)]
async fn bare_typed_paths_of_two_protocols_are_refused() {
    let (ada, _) = pair().await;
    let spawned = ada.serve(Ambiguous, "/user/ambiguous", Handlers::default).spawn();
    let manifest = TypedPath::<Session>::MANIFEST;
    assert_eq!(spawned.unwrap_err(), RegisterError::AcceptedTwice { manifest });
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test]
async fn entity_accepts_stores_and_returns_a_typed_path() {
    struct Latest;

    impl PersistentEntity for Latest {
        const KIND: &'static str = "latest";
        type State = Vec<TypedPath<Session>>;
        type Message = TypedPath<Session>;
        type Reply = TypedPath<Session>;
        type Error = BoxError;

        async fn handle(
            &mut self,
            all: &mut Self::State,
            path: Self::Message,
            _: &mut Context,
        ) -> Result<Self::Reply, BoxError> {
            all.push(path.clone());
            Ok(path)
        }
    }

    let builder = Net::Mem(InProcessNetwork::new()).builder();
    let node = builder.single_node().start().await.unwrap();
    node.entities_of(|_| Latest).persist_in(&Store::in_memory()).readable().start().unwrap();
    let path = session(&node).typed_path();
    let entity = node.entity_of::<Latest>("device");
    assert_eq!(entity.ask(&path, LONG).await.as_ref(), Ok(&path));
    assert_eq!(entity.ask_once("first", &path, LONG).await.unwrap(), path);
    assert_eq!(entity.read(LONG).await.unwrap(), Some(vec![path.clone(), path]));
}
