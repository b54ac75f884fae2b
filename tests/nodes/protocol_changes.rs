//! Protocols that change in a rolling deploy.
//!
//! The refusals implement `RemoteMessage` by hand. They are therefore in no table, like a type that
//! only the other build has.

use std::fmt::Debug;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::RemoteRef;
use tellwire::codec::format::Evolution;
use tellwire::codec::schema::{Change, Outlined, RowChange, SchemaTable};
use tellwire::codec::{Bincode, DecodeError};
use tellwire::node::{Actor, AskError, Reply};
use tellwire::prelude::*;
use tellwire::testkit::Network;
use tellwire_json::Json;

const WAIT: Duration = Duration::from_secs(5);

macro_rules! refusal {
    ($name:ident, $codec:ty) => {
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
        #[error("refused")]
        struct $name;

        impl RemoteMessage for $name {
            const MANIFEST: &'static str = concat!("changes.v1.", stringify!($name));
            type Codec = $codec;
        }
    };
}

refusal!(SoldOut, Bincode);
refusal!(Closed, Bincode);
refusal!(Busy, Json);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Receipt {
    cents: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Note {
    text: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct PriceV1(u8);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Price(u32);

impl From<PriceV1> for Price {
    fn from(PriceV1(euros): PriceV1) -> Self {
        Self(u32::from(euros) * 100)
    }
}

impl RemoteMessage for PriceV1 {
    const MANIFEST: &'static str = "changes.v1.Price";
    type Codec = Bincode;
}

remote_messages! {
    table CHANGES, codec = Bincode;
    "changes.v1.Receipt" => Receipt,
    "changes.v1.Note" => Note { codec = Json },
    "changes.v2.Price" => Price,
    "changes.v1.Price" => PriceV1 as Price,
}

tellwire::protocol! { Plain, trait PlainActor { take: u32 => u32 } }
tellwire::protocol! { Refusing, trait RefusingActor { take: u32 => u32 | SoldOut } }
tellwire::protocol! { Replaced, trait ReplacedActor { take: u32 => u32 | Closed } }
tellwire::protocol! { Renamed, trait RenamedActor { remove: u32 => u32 } }
tellwire::protocol! { Longer, trait LongerActor { take: u32 => u32, reset: bool } }
tellwire::protocol! { Signed, trait SignedActor { take: u32 => i32 | SoldOut } }
tellwire::protocol! { Later, trait LaterActor { take(later): u32 => u32 } }
tellwire::protocol! { Streamed, trait StreamedActor { take(stream): u32 => u32 } }
tellwire::protocol! { Local, trait LocalRowActor { take(local): u32, reset: bool } }

struct Shelf;

impl PlainActor for Shelf {
    async fn take(&mut self, count: u32, _: &mut Context) -> Result<u32, BoxError> {
        Ok(count)
    }
}

impl RefusingActor for Shelf {
    async fn take(&mut self, count: u32, _: &mut Context) -> Result<u32, BoxError> {
        if count > 9 { Err(SoldOut.into()) } else { Ok(count) }
    }
}

impl LaterActor for Shelf {
    async fn take(
        &mut self,
        count: u32,
        reply: Reply<u32>,
        _: &mut Context,
    ) -> Result<(), BoxError> {
        Ok(reply.send(&count)?)
    }
}

impl StreamedActor for Shelf {
    async fn take(
        &mut self,
        _: u32,
        _: StreamSender<u32>,
        _: &mut Context,
    ) -> Result<(), BoxError> {
        Ok(())
    }
}

impl LocalRowActor for Shelf {
    async fn take(&mut self, _: u32, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }

    async fn reset(&mut self, _: bool, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }
}

struct Replier<R>(R);

impl<R: RemoteMessage> Actor<()> for Replier<R> {
    async fn receive(&mut self, (): (), cx: &mut Context) {
        cx.reply(&self.0).unwrap();
    }
}

struct Proxy(RemoteRef);

impl Actor<u32> for Proxy {
    async fn receive(&mut self, count: u32, cx: &mut Context) {
        cx.forward(&self.0, &count).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn successes_arrive_when_a_refusal_is_added_removed_or_replaced() {
    let network = Network::pair().await.unwrap();
    let server = network.node(0).unwrap();
    let plain = server.serve(Plain, "/user/plain", || Shelf).spawn().unwrap();
    let refusing = server.serve(Refusing, "/user/refusing", || Shelf).spawn().unwrap();
    for caller in [network.node(1).unwrap(), server.clone()] {
        let added = caller.resolve_typed::<Plain>(refusing.path()).unwrap();
        assert_eq!(added.ask(&1, WAIT).await, Ok(1));
        assert_eq!(added.ask(&10, WAIT).await, Err(unknown::<SoldOut>()));

        let removed = caller.resolve_typed::<Refusing>(plain.path()).unwrap();
        assert_eq!(removed.ask(&10, WAIT).await, Ok(Ok(10)));

        let replaced = caller.resolve_typed::<Replaced>(refusing.path()).unwrap();
        assert_eq!(replaced.ask(&1, WAIT).await, Ok(Ok(1)));
        assert_eq!(replaced.ask(&10, WAIT).await, Err(unknown::<SoldOut>()));
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_can_change_for_every_codec_and_composite() {
    async fn check<R>(reply: R)
    where
        R: RemoteMessage + Serialize + DeserializeOwned + Clone + PartialEq + Debug + Sync,
    {
        let expected = Ok(reply.clone());
        assert_eq!(ask(Ok::<R, SoldOut>(reply.clone())).await, expected);
        assert_eq!(ask::<_, R>(Err::<R, _>(SoldOut)).await, Err(unknown::<SoldOut>()));
        assert_eq!(ask::<_, R>(Err::<R, _>(Busy)).await, Err(unknown::<Busy>()));
        let expected = Ok(Ok::<R, Closed>(reply.clone()));
        assert_eq!(ask(Ok::<R, SoldOut>(reply.clone())).await, expected);
        assert_eq!(ask(reply).await, expected);
    }
    let note = Note { text: "tea".to_owned() };
    assert_eq!(ask(Ok::<_, Busy>(note.clone())).await, Ok(note.clone()));
    assert_eq!(ask(Ok::<_, Busy>(7_u32)).await, Ok(Ok::<_, Closed>(7_u32)));
    assert_eq!(ask(Ok::<_, Note>(vec![7_u32])).await, Ok(vec![7_u32]));
    check(()).await;
    check(Receipt { cents: 300 }).await;
    check(vec![Receipt { cents: 300 }]).await;
    check(Some(note.clone())).await;
    check(note).await;
}

#[tokio::test(start_paused = true)]
async fn success_is_converted_from_another_version_or_layout() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Wider {
        tip: u8,
        cents: u32,
    }

    impl RemoteMessage for Wider {
        const MANIFEST: &'static str = Receipt::MANIFEST;
        const EVOLUTION: Evolution = Evolution::NONE.evolve();
        type Codec = Bincode;
    }

    assert_eq!(ask(Ok::<_, SoldOut>(PriceV1(3))).await, Ok(Price(300)));
    assert_eq!(ask(PriceV1(3)).await, Ok(Ok::<_, SoldOut>(Price(300))));
    let wider = Wider { tip: 1, cents: 2 };
    let receipt = Receipt { cents: 2 };
    assert_eq!(ask(Ok::<_, SoldOut>(wider.clone())).await, Ok(receipt.clone()));
    assert_eq!(ask(Ok::<_, Busy>(wider.clone())).await, Ok(receipt.clone()));
    assert_eq!(ask(vec![wider.clone()]).await, Ok(Ok::<_, Closed>(vec![receipt.clone()])));
    assert_eq!(ask(Ok::<_, SoldOut>(vec![wider])).await, Ok(vec![receipt]));
}

#[tokio::test(start_paused = true)]
async fn reply_of_another_type_is_never_misread() {
    let errors = [
        ask::<_, u32>(Ok::<i32, SoldOut>(1)).await.err(),
        ask::<_, u32>(Ok::<i32, Busy>(1)).await.err(),
        ask::<_, u32>(Some(1_u32)).await.err(),
        ask::<_, ()>(None::<u32>).await.err(),
        ask::<_, Note>(Some(Note { text: String::new() })).await.err(),
        ask::<_, Result<u32, SoldOut>>(Ok::<i32, SoldOut>(1)).await.err(),
    ];
    for error in errors {
        assert!(
            matches!(error, Some(AskError::Reply(DecodeError::OtherReply { .. }))),
            "{error:?}"
        );
    }
    ask::<_, Result<u32, SoldOut>>(1_i32).await.unwrap_err();
    // An inner `Err` has the same flag as `Some`.
    let nested = Ok::<Result<Note, Receipt>, Busy>(Err(Receipt { cents: 1 }));
    ask::<_, Option<Receipt>>(nested).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn forwarded_ask_survives_an_added_refusal() {
    let network = Network::pair().await.unwrap();
    let [near, far] = [0, 1].map(|index| network.node(index).unwrap());
    let shelf = far.serve(Refusing, "/user/shelf", || Shelf).spawn().unwrap();
    let shelf = near.resolve(shelf.path()).unwrap();
    let proxy = near.spawn("/user/proxy", Proxy(shelf)).unwrap();
    let proxy = far.resolve_typed::<Plain>(proxy.path()).unwrap();
    assert_eq!(proxy.ask(&1, WAIT).await, Ok(1));
    assert_eq!(proxy.ask(&10, WAIT).await, Err(unknown::<SoldOut>()));
}

#[tokio::test(start_paused = true)]
async fn rows_are_matched_by_message_and_only_later_keeps_their_kind() {
    let network = Network::pair().await.unwrap();
    let [server, caller] = [0, 1].map(|index| network.node(index).unwrap());
    let plain = server.serve(Plain, "/user/plain", || Shelf).spawn().unwrap();
    let later = server.serve(Later, "/user/later", || Shelf).spawn().unwrap();
    let streamed = server.serve(Streamed, "/user/streamed", || Shelf).spawn().unwrap();
    let local = server.serve(Local, "/user/local", || Shelf).spawn().unwrap();

    let renamed = caller.resolve_typed::<Renamed>(plain.path()).unwrap();
    assert_eq!(renamed.ask(&1, WAIT).await, Ok(1));
    let longer = caller.resolve_typed::<Longer>(plain.path()).unwrap();
    assert_eq!(longer.ask(&1_u32, WAIT).await, Ok(1));
    assert!(matches!(longer.ask(&true, WAIT).await, Err(AskError::Failed(_))));

    let ask = async |path| caller.resolve_typed::<Plain>(path).unwrap().ask(&1, WAIT).await;
    assert_eq!(ask(later.path()).await, Ok(1));
    assert!(matches!(ask(streamed.path()).await, Err(AskError::Reply(_))));
    assert!(matches!(ask(local.path()).await, Err(AskError::Failed(_))));
    let stream = caller.resolve_typed::<Streamed>(plain.path()).unwrap();
    stream.ask_stream(&1, WAIT).await.unwrap_err();
}

#[test]
fn schema_check_reports_the_changes_of_rows() {
    let refusal = |before: Option<&str>, after: Option<&str>| {
        let [before, after] = [before, after].map(|it| it.map(str::to_owned));
        [(false, RowChange::Refusal { before, after })]
    };
    let reply = |after: &str| {
        [(true, RowChange::Reply { before: u32::MANIFEST.to_owned(), after: after.to_owned() })]
    };
    let sold_out = Some(SoldOut::MANIFEST);
    assert_eq!(changes(Plain, Renamed), []);
    assert_eq!(changes(Plain, Later), []);
    assert_eq!(changes(Plain, Longer), [(false, RowChange::Added)]);
    assert_eq!(changes(Longer, Plain), [(true, RowChange::Removed)]);
    assert_eq!(changes(Longer, Local), [(true, RowChange::Removed)]);
    assert_eq!(changes(Plain, Refusing), refusal(None, sold_out));
    assert_eq!(changes(Refusing, Plain), refusal(sold_out, None));
    assert_eq!(changes(Refusing, Replaced), refusal(sold_out, Some(Closed::MANIFEST)));
    assert_eq!(changes(Refusing, Signed), reply(i32::MANIFEST));
    assert_eq!(changes(Plain, Streamed), reply("stream tellwire.v1.u32"));
}

#[test]
fn schema_check_accepts_new_versions_and_rejects_malformed_rows() {
    tellwire::protocol! { Old, trait OldActor { set: PriceV1 => Vec<PriceV1> } }
    tellwire::protocol! { New, trait NewActor { set: Price => Vec<Price> } }

    assert_eq!(changes(Old, New), []);
    let table = SchemaTable::default().protocol("stock", Refusing);
    let line = "protocol stock tellwire.v1.u32 => tellwire.v1.u32 | changes.v1.SoldOut\n";
    assert_eq!(table.to_string(), line);
    assert!(table.changes_to(&SchemaTable::default()).iter().any(Change::is_incompatible));
    "protocol stock tellwire.v1.u32".parse::<SchemaTable>().unwrap_err();
}

/// Asks an actor on another node that replies with `reply`.
async fn ask<S, R>(reply: S) -> Result<R, AskError>
where
    S: RemoteMessage + Sync,
    R: RemoteMessage,
{
    let network = Network::pair().await.unwrap();
    let actor = network.node(0).unwrap().spawn("/user/actor", Replier(reply)).unwrap();
    network.node(1).unwrap().resolve(actor.path()).unwrap().ask(&(), WAIT).await
}

fn unknown<E: RemoteMessage>() -> AskError {
    AskError::Reply(DecodeError::UnknownRefusal { manifest: E::MANIFEST.to_owned() })
}

/// Returns the changes since a committed table, each with whether it is incompatible.
fn changes(before: impl Outlined, after: impl Outlined) -> Vec<(bool, RowChange)> {
    let table = SchemaTable::default().protocol("stock", before);
    let committed: SchemaTable = table.with_layouts().parse().unwrap();
    assert_eq!(committed, table);
    let changes = committed.changes_to(&SchemaTable::default().protocol("stock", after));
    let row = |found: &Change| match found {
        Change::Row { change, .. } => (found.is_incompatible(), change.clone()),
        other => panic!("{other}"),
    };
    changes.iter().map(row).collect()
}
