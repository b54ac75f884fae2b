//! Tests of untyped messages: actors receive encoded payloads by wire name and do their own
//! decoding.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use tellwire::bindings::{GroupExt, Received, RegistrationExt, ReplyToExt};
use tellwire::codec::CodecRegistry;
use tellwire::event::Reason;
use tellwire::group::RouteAskError;
use tellwire::node::{AskError, Context, Delivery, Encoded, Mailbox, Refused, TellError, bounded};
use tellwire::{Node, RemoteRef};

use crate::common::members::cluster;
use crate::common::{
    Double, Doubled, LONG, Net, Text, next_dead_letter, on_each_transport, until, within,
};

/// Starts a node whose registry has no Rust types and accepts `Double` by name only.
async fn untyped_node(net: &Net) -> Node {
    let registry = CodecRegistry::from_tables(&[]).unwrap().with_names([(DOUBLE, None)]).unwrap();
    net.builder().registry(registry).start().await.unwrap()
}

/// Registers `mailbox` on `node` for encoded `Double` messages, and returns a reference to the
/// mailbox from the node `from`.
fn register_encoded(node: &Node, from: &Node, mailbox: impl Mailbox<Received>) -> RemoteRef {
    let path = node.registration("/user/taker").accept_encoded([DOUBLE], mailbox).register();
    from.resolve(path.unwrap()).unwrap()
}

#[tokio::test]
async fn untyped_actor_receives_by_wire_name_and_replies_encoded() {
    on_each_transport(async |net| {
        let ada = untyped_node(&net).await;
        let bob = net.node().await;
        let (mailbox, mut inbox) = bounded::<Received>(8);
        let target = register_encoded(&ada, &bob, mailbox);
        target.tell(&Double(3)).unwrap();
        let received = within("the tell", inbox.recv()).await.unwrap().message;
        assert_eq!(
            (received.codec, received.manifest, &received.payload[..]),
            ("bincode", "test.v1.Double", &[3][..])
        );
        let mut answer = async |name: &str| {
            let request = inbox.recv().await.unwrap();
            request.envelope.reply.unwrap().reply_encoded(name, &[6])
        };
        let (reply, sent) =
            tokio::join!(target.ask(&Double(3), LONG), answer("bincode:test.v1.Doubled"));
        assert_eq!((reply, sent), (Ok(Doubled(6)), Ok(())));
    })
    .await;
}

#[tokio::test]
async fn ask_error_names_reply_type_that_caller_cannot_decode() {
    on_each_transport(async |net| {
        let ada = untyped_node(&net).await;
        let bob = net.node().await;
        let (mailbox, mut inbox) = bounded::<Received>(8);
        let target = register_encoded(&ada, &bob, mailbox);
        let answer = async {
            let request = inbox.recv().await.unwrap();
            request.envelope.reply.unwrap().reply_encoded("json:test.v1.Doubled", b"6")
        };
        let (reply, sent) = tokio::join!(target.ask::<_, Doubled>(&Double(3), LONG), answer);
        assert!(matches!(sent, Err(TellError::OtherFormats { .. })), "{sent:?}");
        let Err(AskError::ActorFailed(reason)) = reply else { panic!("{reply:?}") };
        assert!(
            reason.ends_with("the reply `test.v1.Doubled`, which is available only as json"),
            "{reason}"
        );
        // The same error occurs when a typed actor replies to an untyped ask.
        let typed = bob
            .spawn("/user/text", async |_: Double, cx: &mut Context| cx.reply(&Text("x".into())));
        let typed = ada.resolve(typed.unwrap().path()).unwrap();
        let Err(AskError::ActorFailed(reason)) = typed.ask_encoded(DOUBLE, &[3], LONG).await else {
            panic!()
        };
        assert!(
            reason.ends_with("the reply `test.v1.Text`, which is available only as bincode"),
            "{reason}"
        );
    })
    .await;
}

#[tokio::test]
async fn replies_of_unknown_types_use_formats_from_replies_in() {
    on_each_transport(async |net| {
        let registry = CodecRegistry::from_tables(&[]).unwrap();
        let builder = net.builder().registry(registry).replies_in(["bincode"]);
        let ada = builder.start().await.unwrap();
        let bob = untyped_node(&net).await;
        let typed = net.node().await;
        let echo = async |message: Double, cx: &mut Context| cx.reply(&message);
        let typed = typed.spawn("/user/echo", echo).unwrap();
        let (mailbox, mut inbox) = bounded::<Received>(8);
        let path =
            bob.registration("/user/taker").accept_encoded([DOUBLE], mailbox).register().unwrap();
        let untyped = ada.resolve(path).unwrap();
        let answer = async {
            let request = inbox.recv().await.unwrap();
            request.envelope.reply.unwrap().reply_encoded(DOUBLE, &[4])
        };
        let double = |seq| Ok(Encoded { wire_name: DOUBLE.to_owned(), payload: vec![seq] });
        assert_eq!(
            ada.resolve(typed.path()).unwrap().ask_encoded(DOUBLE, &[3], LONG).await,
            double(3)
        );
        assert_eq!(
            tokio::join!(untyped.ask_encoded(DOUBLE, &[3], LONG), answer),
            (double(4), Ok(()))
        );
        // `replies_in` applies only to replies, so a tell of the same type is rejected.
        let result = bob.resolve(ada.path("/user/x").unwrap()).unwrap().tell_encoded(DOUBLE, &[3]);
        assert_eq!(result, Err(TellError::UnknownToPeer { manifest: "test.v1.Double" }));
    })
    .await;
}

#[tokio::test]
async fn undecodable_message_becomes_dead_letter_and_fails_ask() {
    on_each_transport(async |net| {
        let ada = untyped_node(&net).await;
        let bob = net.node().await;
        let mut letters = ada.dead_letters();
        let (mailbox, mut inbox) = bounded::<Received>(8);
        let target = register_encoded(&ada, &bob, mailbox);
        let refuse =
            async { inbox.recv().await.unwrap().reject(Reason::Undecodable, "missing field body") };
        let (reply, ()) = tokio::join!(target.ask::<_, Doubled>(&Double(3), LONG), refuse);
        assert_eq!(reply, Err(AskError::Failed(Reason::Undecodable)));
        let letter = next_dead_letter(&mut letters).await;

        assert_eq!(
            (letter.reason, letter.manifest.as_deref()),
            (Reason::Undecodable, Some(DOUBLE))
        );
        assert_eq!(letter.detail.as_deref(), Some("missing field body"));
    })
    .await;
}

#[tokio::test]
async fn encoded_send_waits_for_slow_actor() {
    let ada = untyped_node(&Net::Tcp).await;
    let bob = untyped_node(&Net::Tcp).await;
    let (mailbox, mut inbox) = bounded::<Received>(1);
    let slow = register_encoded(&ada, &bob, mailbox);
    let payload = [7; 64 * 1024];
    let mut sent = 0;
    // The mailbox is not drained, so backpressure must end this loop.
    while slow.tell_encoded(DOUBLE, &payload) != Err(TellError::Full) {
        sent += 1;
    }
    let sending = async {
        for _ in 0..100 {
            slow.send_encoded(DOUBLE, &payload).await.unwrap();
        }
    };
    let receiving = async {
        for _ in 0..sent + 100 {
            within("a sent message", inbox.recv()).await.unwrap();
        }
    };
    tokio::join!(sending, receiving);
}

#[tokio::test]
async fn group_supports_encoded_tells_and_asks() {
    let nodes = cluster(2).await;
    let worker = async |message: Double, cx: &mut Context| cx.reply(&Doubled(2 * message.0));
    nodes[0].spawn("/user/worker", worker).unwrap();
    nodes[0].group("doublers").join("/user/worker").unwrap();
    let group = nodes[1].group("doublers");
    within("the member", group.when_members(1)).await.unwrap();
    let reply = group.ask_any_encoded(DOUBLE, &[4], LONG).await;
    let doubled = Encoded { wire_name: "bincode:test.v1.Doubled".to_owned(), payload: vec![8] };
    assert_eq!(reply, Ok(doubled));
    group.tell_any_encoded(DOUBLE, &[4]).unwrap();
    group.send_any_encoded(DOUBLE, &[4]).await.unwrap();
    assert_eq!(group.tell_all_encoded(DOUBLE, &[4]), Ok(1));
    until("the tells", || nodes[0].stats().delivered >= 4).await;
    let empty = nodes[1].group("nobody").ask_any_encoded(DOUBLE, &[4], LONG).await;
    assert!(matches!(empty, Err(RouteAskError::Empty { .. })), "{empty:?}");
}

/// A mailbox that reports idleness according to a flag, and counts the calls to `is_idle`.
#[derive(Clone, Default)]
struct IdleProbe {
    is_idle: Arc<AtomicBool>,
    checks: Arc<AtomicU32>,
}

impl Mailbox<Received> for IdleProbe {
    fn try_deliver(&self, _: Delivery<Received>) -> Result<(), Refused<Received>> {
        Ok(())
    }

    fn is_idle(&self) -> bool {
        self.checks.fetch_add(1, Ordering::SeqCst);
        self.is_idle.load(Ordering::SeqCst)
    }
}

#[tokio::test]
async fn shutdown_waits_for_busy_mailboxes() {
    let ada = untyped_node(&Net::Tcp).await;
    let bob = Net::Tcp.node().await;
    let probe = IdleProbe::default();
    register_encoded(&ada, &bob, probe.clone());
    let shutdown = tokio::spawn(async move { ada.shutdown(LONG).await });
    until("ten idle checks", || probe.checks.load(Ordering::SeqCst) >= 10).await;
    assert!(!shutdown.is_finished(), "the shutdown did not wait for the mailbox");
    probe.is_idle.store(true, Ordering::SeqCst);
    assert!(within("the shutdown", shutdown).await.unwrap().in_time);
}

const DOUBLE: &str = "bincode:test.v1.Double";
