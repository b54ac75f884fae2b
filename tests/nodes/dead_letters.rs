//! Tests of dead letters. Every undelivered tell becomes a dead letter with a reason, and the link
//! stays up.

use std::collections::VecDeque;
use std::time::Duration;

use crate::common::log::Log;
use crate::common::members::join;
use crate::common::{
    Double, LONG, Net, Note, Text, association, collector, event, next_dead_letter,
    on_each_transport, until, until_accounted, within,
};
use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::codec::{Bincode, Codec, CodecEntry, CodecFault, Origin, RemoteMessage};
use tellwire::event::{DeadLetter, NodeEvent, Reason};
use tellwire::node::{
    Context, DeadLetterStream, Delivery, Mailbox, NodeBuilder, Refused, TellError, WhenFull,
    bounded,
};

/// A receiving node (`ada`) with its dead letters, and a sending node (`bob`).
struct Fixture {
    ada: Node,
    bob: Node,
    letters: DeadLetterStream,
}

impl Fixture {
    async fn new(net: &Net) -> Self {
        Self::with(net, |builder| builder).await
    }

    /// Starts both nodes, and configures the receiver's builder with `ada`.
    async fn with(net: &Net, configure: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        let ada = configure(net.builder()).start().await.unwrap();
        let bob = net.node().await;
        Self { letters: ada.dead_letters(), ada, bob }
    }

    fn tell<M: RemoteMessage>(&self, local: &str, message: &M) {
        self.bob.resolve(self.ada.path(local)).unwrap().tell(message).unwrap();
    }

    /// Asserts that exactly one tell has become a dead letter with `reason`, and that the next
    /// valid tell arrives over the same link.
    async fn assert_one_dead_letter(
        mut self,
        reason: Reason,
        local: &str,
        wire_name: &str,
    ) -> DeadLetter {
        let letter = next_dead_letter(&mut self.letters).await;
        assert_eq!(letter.reason, reason);
        assert_eq!(letter.target, Some(self.ada.path(local).unwrap()));
        assert_eq!(letter.manifest.as_deref(), Some(wire_name));
        assert_eq!(letter.peer, Some(self.bob.address()));
        assert_eq!(letter.count, 1);
        let (mailbox, mut good) = collector::<Text>();
        self.ada.register("/user/good", mailbox).unwrap();
        self.tell("/user/good", &Text("good".into()));
        assert_eq!(good.next().await, Text("good".into()));
        until_accounted(&self.bob, &self.ada).await;
        assert_eq!(self.ada.stats().dead_letters, [(reason, 1)]);
        assert_eq!(self.bob.stats().dead_letters, []);
        assert_eq!(association(&self.bob, &self.ada.address()).activations, 1);
        letter
    }
}

#[tokio::test]
async fn tell_to_unknown_path_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        fixture.tell("/user/nobody", &note(0));
        fixture.assert_one_dead_letter(Reason::UnknownPath, "/user/nobody", NOTE).await;
    })
    .await;
}

#[tokio::test]
async fn tell_with_unknown_manifest_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::with(&net, |ada| ada.codecs(ONLY_TEXT)).await;
        fixture.ada.register("/user/notes", |_: Note| {}).unwrap();
        fixture.tell("/user/notes", &note(0));
        fixture.assert_one_dead_letter(Reason::UnknownManifest, "/user/notes", NOTE).await;
    })
    .await;
}

#[tokio::test]
async fn tell_with_unaccepted_type_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        fixture.ada.register("/user/doubles", |_: Double| {}).unwrap();
        fixture.tell("/user/doubles", &note(0));
        fixture.assert_one_dead_letter(Reason::NotAccepted, "/user/doubles", NOTE).await;
    })
    .await;
}

/// An incompatible definition of `Note` with the same manifest, as another build might have.
#[derive(Serialize, Deserialize)]
struct NoteWithoutNumbers;

impl RemoteMessage for NoteWithoutNumbers {
    const MANIFEST: &'static str = "test.v1.Note";
    type Codec = Bincode;
}

#[tokio::test]
async fn undecodable_payload_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        fixture.ada.register("/user/notes", |_: Note| {}).unwrap();
        fixture.tell("/user/notes", &NoteWithoutNumbers);
        let letter = fixture.assert_one_dead_letter(Reason::Undecodable, "/user/notes", NOTE).await;
        assert!(letter.detail.unwrap().contains("test.v1.Note"));
    })
    .await;
}

#[tokio::test]
async fn tell_refused_by_full_mailbox_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        let (mailbox, mut inbox) = bounded::<Note>(2);
        let registration = fixture.ada.registration("/user/slow").accept::<Note, _>(mailbox);
        registration.when_full(WhenFull::Refuse).register().unwrap();
        for seq in 0..3 {
            fixture.tell("/user/slow", &note(seq));
        }
        fixture.assert_one_dead_letter(Reason::MailboxFull, "/user/slow", NOTE).await;
        assert_eq!(inbox.recv().await.unwrap().message, note(0));
        assert_eq!(inbox.recv().await.unwrap().message, note(1));
    })
    .await;
}

#[tokio::test]
async fn tell_to_closed_mailbox_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        let (mailbox, inbox) = tokio::sync::mpsc::channel::<Note>(2);
        fixture.ada.register::<Note, _>("/user/gone", mailbox).unwrap();
        drop(inbox);
        fixture.tell("/user/gone", &note(0));
        fixture.assert_one_dead_letter(Reason::MailboxGone, "/user/gone", NOTE).await;
    })
    .await;
}

#[tokio::test]
async fn tell_to_unregistered_path_yields_one_dead_letter() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        let (mailbox, mut notes) = collector::<Note>();
        fixture.ada.register("/user/notes", mailbox).unwrap();
        fixture.tell("/user/notes", &note(0));
        assert_eq!(notes.next().await, note(0));
        assert_eq!(fixture.ada.unregister("/user/notes"), Ok(true));
        assert_eq!(fixture.ada.unregister("/user/notes"), Ok(false));
        fixture.tell("/user/notes", &note(1));
        fixture.assert_one_dead_letter(Reason::UnknownPath, "/user/notes", NOTE).await;
        assert!(notes.drain().is_empty());
    })
    .await;
}

#[tokio::test]
async fn mailbox_panic_loses_only_that_tell() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        let (record, mut seen) = collector::<u64>();
        let panicking = move |note: Note| {
            assert_ne!(note.seq, 1, "intentional panic");
            record(note.seq);
        };
        fixture.ada.register("/user/clumsy", panicking).unwrap();
        for seq in 0..4 {
            fixture.tell("/user/clumsy", &note(seq));
        }
        fixture.assert_one_dead_letter(Reason::Panicked, "/user/clumsy", NOTE).await;
        assert_eq!(seen.take(3).await, [0, 2, 3]);
    })
    .await;
}

/// A mailbox that panics before accepting any message of a batch.
struct PanickingMailbox;

impl Mailbox<Note> for PanickingMailbox {
    fn try_deliver(&self, _: Delivery<Note>) -> Result<(), Refused<Note>> {
        unreachable!("batches only")
    }

    fn try_deliver_batch(&self, _: &mut VecDeque<Delivery<Note>>, _: &mut Vec<Refused<Note>>) {
        panic!("intentional panic")
    }
}

#[tokio::test]
async fn batch_panic_in_mailbox_yields_one_dead_letter_per_tell() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        fixture.ada.register("/user/broken", PanickingMailbox).unwrap();
        for seq in 0..4 {
            fixture.tell("/user/broken", &note(seq));
        }
        until_accounted(&fixture.bob, &fixture.ada).await;
        assert_eq!(fixture.ada.stats().dead_letters, [(Reason::Panicked, 4)]);
    })
    .await;
}

/// A message whose codec panics when decoding.
#[derive(Debug)]
struct Unreadable;

struct PanickingCodec;

impl Codec<Unreadable> for PanickingCodec {
    const NAME: &'static str = "panic";

    fn encode(_: &Unreadable, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        out.push(1);
        Ok(())
    }

    fn decode(_: &[u8]) -> Result<Unreadable, CodecFault> {
        panic!("intentional panic")
    }
}

tellwire::remote_messages! {
    table UNREADABLE, codec = PanickingCodec;
    "test.v1.Unreadable" => Unreadable,
}

#[tokio::test]
async fn codec_panic_loses_only_that_tell() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        fixture.ada.register("/user/notes", |_: Unreadable| {}).unwrap();
        fixture.tell("/user/notes", &Unreadable);
        let wire_name = "panic:test.v1.Unreadable";
        let letter =
            fixture.assert_one_dead_letter(Reason::Panicked, "/user/notes", wire_name).await;
        assert!(letter.detail.unwrap().contains("panicked"));
    })
    .await;
}

struct Converted;

impl From<Note> for Converted {
    fn from(_: Note) -> Self {
        panic!("intentional panic")
    }
}

#[tokio::test]
async fn conversion_panic_loses_only_that_tell() {
    on_each_transport(async |net| {
        let fixture = Fixture::new(&net).await;
        let actor = async |_: Converted, _: &mut Context| {};
        fixture.ada.actor("/user/clumsy", actor).accept::<Note>().spawn().unwrap();
        fixture.tell("/user/clumsy", &note(0));
        fixture.assert_one_dead_letter(Reason::Panicked, "/user/clumsy", NOTE).await;
    })
    .await;
}

#[tokio::test]
async fn tells_to_unreachable_peer_become_dead_letters_when_node_gives_up() {
    on_each_transport(async |net| {
        let bob = net
            .node_with(|settings| settings.association.give_up_after = Duration::from_millis(50))
            .await;
        let mut letters = bob.dead_letters();
        let mut events = bob.events();
        let unused = net.unused_address();
        let target = bob.resolve(unused.path("/user/notes")).unwrap();
        for seq in 0..3 {
            target.tell(&note(seq)).unwrap();
        }
        for _ in 0..3 {
            let letter = next_dead_letter(&mut letters).await;
            assert_eq!(letter.reason, Reason::Unreachable);
            assert_eq!(letter.target.as_ref(), Some(target.path()));
            assert_eq!(letter.manifest.as_deref(), Some(NOTE));
            assert_eq!(letter.peer.as_ref(), Some(&unused.address));
        }
        let reason = event(&mut events, |event| match event {
            NodeEvent::GaveUp { peer, why: reason } => (peer == unused.address).then_some(reason),
            _ => None,
        });
        assert!(!reason.await.is_empty());
        assert_eq!(bob.stats().dead_letters, [(Reason::Unreachable, 3)]);
    })
    .await;
}

#[tokio::test]
async fn peer_is_redialled_after_node_gave_up() {
    on_each_transport(async |net| {
        // Giving up also aborts a handshake, so the limit must allow for one on a busy machine.
        let bob = net
            .node_with(|settings| settings.association.give_up_after = Duration::from_secs(1))
            .await;
        let address = {
            let ada = net.node().await;
            ada.shutdown(LONG).await;
            ada.address()
        };
        let target = bob.resolve(format!("{address}/user/notes")).unwrap();
        target.tell(&note(0)).unwrap();
        until("the dead letter", || bob.stats().dead_letters_for(Reason::Unreachable) == 1).await;
        let ada = net.restart(&address).await;
        let (mailbox, mut notes) = collector::<Note>();
        ada.register("/user/notes", mailbox).unwrap();
        // Retry, because on a busy machine the short `give_up_after` may expire before the link is
        // up.
        until("a tell to arrive", || {
            target.tell(&note(1)).unwrap();
            !notes.drain().is_empty()
        })
        .await;
    })
    .await;
}

/// Guarantee: no-silent-loss.
#[tokio::test]
async fn tells_to_unreachable_peer_are_bounded_and_accounted_for() {
    on_each_transport(async |net| {
        let bob = net
            .node_with(|settings| {
                settings.outbox.max_bytes = 64 * 1024;
                settings.outbox.max_held_bytes = 64 * 1024;
                settings.association.give_up_after = Duration::from_millis(100);
            })
            .await;
        let unused = net.unused_address();
        let target = bob.resolve(unused.path("/user/notes")).unwrap();
        let message = Text("x".repeat(100));
        let mut accepted = 0;
        let mut refused = 0;
        for _ in 0..10_000 {
            match target.tell(&message) {
                Ok(()) => accepted += 1,
                Err(TellError::Full) => refused += 1,
                Err(other) => panic!("{other}"),
            }
            let queued = association(&bob, &unused.address).queued_bytes;
            assert!(queued <= 2 * (64 * 1024 + 200), "{queued} bytes are queued");
        }
        assert_eq!(accepted + refused, 10_000);
        assert!(accepted > 400 && refused > 1000, "{accepted} of 10000 tells were accepted");
        assert_eq!(bob.stats().tells_sent, accepted);
        until("all dead letters", || bob.stats().dead_letters_total() >= accepted).await;
        assert_eq!(bob.stats().dead_letters, [(Reason::Unreachable, accepted)]);
        assert_eq!(association(&bob, &unused.address).queued_bytes, 0);
    })
    .await;
}

#[tokio::test]
async fn blocked_sender_resumes_when_node_gives_up_on_peer() {
    on_each_transport(async |net| {
        let bob = net
            .node_with(|settings| {
                settings.outbox.max_frames = 10;
                settings.association.give_up_after = Duration::from_millis(50);
            })
            .await;
        let unused = net.unused_address();
        let target = bob.resolve(unused.path("/user/notes")).unwrap();
        for seq in 0..25 {
            within("outbox capacity", target.send(&note(seq))).await.unwrap();
        }
        until("all dead letters", || bob.stats().dead_letters_total() == 25).await;
    })
    .await;
}

#[tokio::test]
async fn oversized_message_is_refused_at_sender() {
    on_each_transport(async |net| {
        let ada = net.node_with(|settings| settings.inbound.max_message = 1024).await;
        let bob = net.node().await;
        let (mailbox, mut texts) = collector::<Text>();
        let target = bob.resolve(ada.register("/user/texts", mailbox).unwrap()).unwrap();
        target.tell(&Text("small".into())).unwrap();
        texts.next().await;
        let refused = target.tell(&Text("x".repeat(2000)));
        assert!(matches!(refused, Err(TellError::TooLarge { limit: 1024, .. })), "{refused:?}");
        target.tell(&Text("small again".into())).unwrap();
        texts.next().await;
        until_accounted(&bob, &ada).await;
    })
    .await;
}

/// The message table of a build that knows only `Text`.
static ONLY_TEXT: &[CodecEntry] =
    &[CodecEntry::new::<Text>(Origin::new(file!(), line!(), module_path!()))];

fn note(seq: u64) -> Note {
    Note { from: 0, seq }
}

const NOTE: &str = "bincode:test.v1.Note";

#[cfg(feature = "admin")]
#[tokio::test]
async fn admin_query_to_node_without_admin_is_not_dead_letter() {
    let (guest, host) = crate::common::Net::Tcp.pair().await;
    let mut letters = host.dead_letters();
    let admin = tellwire::admin::Admin::new(&guest, &host.address()).unwrap();
    crate::common::within("the answer", admin.ping()).await.unwrap_err();
    let missing = guest.resolve(host.path("/user/nobody").unwrap()).unwrap();
    missing.tell(&crate::common::Double(4)).unwrap();
    let first = crate::common::next_dead_letter(&mut letters).await;
    assert_eq!(first.target.map(|path| path.local().to_owned()).as_deref(), Some("/user/nobody"));
}

#[tokio::test]
async fn gossip_does_not_consume_log_rate_limit() {
    let log = Log::start();
    let node = Net::Tcp.node_with(|settings| settings.observe.log_lines_per_second = 1).await;
    node.cluster().join([node.address()]).await.unwrap();
    let _other = join(&node).await;
    until("gossip", || node.stats().gossip_received > 20).await;
    node.spawn("/user/weak", async |_: u64, _: &mut Context| Err::<(), _>("too much")).unwrap();
    node.resolve("/user/weak").unwrap().tell(&1_u64).unwrap();
    until("the failure", || log.text().contains("too much")).await;
    assert!(!log.text().contains("held_back"), "{}", log.text());
}
