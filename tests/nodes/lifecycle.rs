//! Tests of the node lifecycle: startup and its errors, restarts of peers, and shutdown without
//! leaked resources.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::{
    COMMON, LONG, Net, Note, Text, association, collector, event, long_link_timeouts,
    next_dead_letter, on_each_transport, until, until_accounted, within,
};
use async_trait::async_trait;
use tellwire::address::{Address, Endpoint};
use tellwire::codec::{CodecEntry, RegistryError};
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{Context, DeadLetterStream, Observed, ResolveError, StartError, TellError};
use tellwire::transport::{InProcessNetwork, Link, Listener, Privacy, Transport, TransportError};
use tellwire::{Node, Settings};
use tokio::runtime::{Handle, Runtime};

/// Guarantee: peer-restart.
#[tokio::test]
async fn messaging_resumes_after_peer_restarts_on_same_port() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let address = ada.address();
        let (mailbox, mut notes) = collector::<Note>();
        let target = bob.resolve(ada.register("/user/notes", mailbox).unwrap()).unwrap();
        target.tell(&note(0)).unwrap();
        assert_eq!(notes.next().await, note(0));
        let mut events = bob.events();
        let old = ada.unique_address();
        drop(ada);
        let ada = net.restart(&address).await;
        let (mailbox, mut notes) = collector::<Note>();
        ada.register("/user/notes", mailbox).unwrap();
        // Tells sent before the sender notices the broken link may be lost.
        until("a tell to arrive", || {
            target.tell(&note(1)).unwrap();
            !notes.drain().is_empty()
        })
        .await;
        let (previous, current) = event(&mut events, |event| match event {
            NodeEvent::NewIncarnation { previous, current } => Some((previous, current)),
            _ => None,
        })
        .await;
        assert_eq!((previous, current), (old, ada.unique_address()));
        assert_eq!(association(&bob, &address).peer, Some(ada.unique_address()));
        assert_eq!(bob.associations().len(), 1);
    })
    .await;
}

/// Guarantee: no-silent-loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_tell_during_restart_is_received_or_dead_letter() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let address = ada.address();
        let mut old_letters = ada.dead_letters();
        let received = Arc::new(AtomicU64::new(0));
        let path = ada.register("/user/counter", counter(&received)).unwrap();
        let target = bob.resolve(path).unwrap();
        let sending = tokio::spawn(async move {
            for seq in 0..20_000 {
                target.send(&note(seq)).await.unwrap();
                if seq % 64 == 0 {
                    tokio::task::yield_now().await;
                }
            }
        });
        until("half of the tells", || received.load(Ordering::SeqCst) > 5_000).await;
        drop(ada);
        // Tells that arrive before the path is registered become dead letters of the new
        // incarnation.
        let ada = net.restart(&address).await;
        ada.register("/user/counter", counter(&received)).unwrap();
        sending.await.unwrap();
        until("the outbox to be empty", || association(&bob, &address).queued_frames == 0).await;
        let old_letter_count = count_letters(&mut old_letters).await;
        let accounted = || {
            let letters = bob.stats().dead_letters_total() + ada.stats().dead_letters_total();
            received.load(Ordering::SeqCst) + letters + old_letter_count
        };
        until("every tell to be accounted for", || accounted() >= 20_000).await;
        // Frames that the old incarnation received but did not acknowledge are counted twice: as
        // received and as possibly lost.
        let certain = accounted() - bob.stats().possibly_lost;
        assert!(certain <= 20_000, "{certain} outcomes for 20000 tells");
        assert_eq!(bob.stats().tells_sent, 20_000);
    })
    .await;
}

/// Counts the dead letters of a stopped node.
async fn count_letters(letters: &mut DeadLetterStream) -> u64 {
    let mut count = 0;
    while let Some(observed) = within("the stream to end", letters.next()).await {
        count += match observed {
            Observed::Item(letter) => letter.count,
            Observed::Missed(missed) => missed,
            other => panic!("{other:?}"),
        };
    }
    count
}

/// Guarantee: shutdown-flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_flushes_100_000_queued_tells() {
    on_each_transport(async |net| {
        // All tells must be flushed within the drain timeout.
        let mut settings = long_link_timeouts();
        settings.outbox.max_frames = 200_000;
        settings.outbox.max_bytes = 32 << 20;
        // Tells without credit are held outside the lanes, under separate limits.
        settings.outbox.max_held_frames = 200_000;
        settings.outbox.max_held_bytes = 32 << 20;
        let ada = net.node().await;
        let bob = net.builder().settings(settings).start().await.unwrap();
        let received = Arc::new(AtomicU64::new(0));
        let path = ada.register("/user/counter", counter(&received)).unwrap();
        let target = bob.resolve(path).unwrap();
        for seq in 0..100_000 {
            target.tell(&note(seq)).unwrap();
        }
        let mut events = ada.events();
        let report = bob.shutdown(LONG).await;
        assert_eq!((report.unflushed, report.in_time), (0, true));
        assert_eq!(received.load(Ordering::SeqCst), 100_000);
        assert_eq!(bob.stats().dead_letters_total(), 0);
        let reason = event(&mut events, |event| match event {
            NodeEvent::AssociationDown { peer, why: reason } => {
                (peer == bob.address()).then_some(reason)
            }
            _ => None,
        })
        .await;
        assert!(reason.contains("disconnected gracefully"), "{reason}");
        assert_eq!(target.tell(&note(0)), Err(TellError::Stopped));
        assert_eq!(target.send(&note(0)).await, Err(TellError::Stopped));
        assert!(matches!(bob.resolve("tcp://Test@127.0.0.1:1/user/x"), Err(ResolveError::Stopped)));
    })
    .await;
}

#[tokio::test]
async fn shutdown_opens_link_to_flush_last_tell() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut notes) = collector::<Note>();
        let target = bob.resolve(ada.register("/user/notes", mailbox).unwrap()).unwrap();
        target.tell(&note(7)).unwrap();
        let report = bob.shutdown(LONG).await;
        assert_eq!((report.unflushed, report.in_time), (0, true));
        assert_eq!(notes.next().await, note(7));
    })
    .await;
}

#[tokio::test]
async fn shutdown_flushes_local_tells() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let (mailbox, mut notes) = collector::<Note>();
        let target = ada.resolve(ada.register("/user/notes", mailbox).unwrap()).unwrap();
        for seq in 0..1000 {
            target.tell(&note(seq)).unwrap();
        }
        let report = ada.shutdown(LONG).await;
        assert_eq!((report.unflushed, report.in_time), (0, true));
        assert_eq!(notes.drain().len(), 1000);
        assert_eq!(target.tell(&note(0)), Err(TellError::Stopped));
    })
    .await;
}

#[tokio::test]
async fn shutdown_reports_unflushed_tells_to_unreachable_peer() {
    on_each_transport(async |net| {
        let bob = net.node().await;
        let absent = net.unused_address();
        let target = bob.resolve(absent.path("/user/notes")).unwrap();
        for seq in 0..5 {
            target.tell(&note(seq)).unwrap();
        }
        let report = within("the deadline", bob.shutdown(Duration::from_millis(300))).await;
        assert_eq!(report.unflushed, 5);
        assert_eq!(bob.stats().dead_letters, [(Reason::NodeStopped, 5)]);
        assert_eq!(target.tell(&note(0)), Err(TellError::Stopped));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_shutdown_under_load_loses_no_tell_silently() {
    on_each_transport(async |net| {
        for _ in 0..20 {
            let (ada, bob) = net.pair().await;
            let received = Arc::new(AtomicU64::new(0));
            let path = ada.register("/user/counter", counter(&received)).unwrap();
            let target = bob.resolve(path).unwrap();
            let sending = tokio::spawn(async move {
                for seq in 0..5_000 {
                    target.send(&note(seq)).await.unwrap();
                }
            });
            until("the first tells", || received.load(Ordering::SeqCst) > 100).await;
            let report = ada.shutdown(LONG).await;
            assert_eq!((report.unflushed, report.in_time), (0, true));
            sending.await.unwrap();
            // Tells sent after the goodbye are still queued for the stopped peer. The shutdown
            // turns these tells into dead letters.
            bob.shutdown(LONG).await;
            let here = bob.stats();
            let there = ada.stats();
            let letters = here.dead_letters_total() + there.dead_letters_total();
            assert_eq!(received.load(Ordering::SeqCst) + letters, 5_000);
            assert_eq!(here.possibly_lost, 0);
        }
    })
    .await;
}

#[tokio::test]
async fn simultaneous_shutdowns_both_finish_in_time() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut notes) = collector::<Note>();
        let target = bob.resolve(ada.register("/user/notes", mailbox).unwrap()).unwrap();
        target.tell(&note(0)).unwrap();
        notes.next().await;
        let (ada, bob) = tokio::join!(ada.shutdown(LONG), bob.shutdown(LONG));
        assert!(ada.in_time && bob.in_time, "{ada:?} {bob:?}");
        assert_eq!((ada.unflushed, bob.unflushed), (0, 0));
    })
    .await;
}

/// Guarantee: shutdown-flush.
#[test]
fn shutdown_releases_tasks_and_port() {
    assert_no_leaks(async |node: Node| {
        node.shutdown(LONG).await;
    });
}

#[test]
fn dropping_last_handle_releases_tasks_and_port() {
    assert_no_leaks(async |node: Node| drop(node));
}

/// Stops two active nodes with `end`, and asserts that their ports, tasks and mailboxes are
/// released. The nodes run in a dedicated runtime.
fn assert_no_leaks(end: impl AsyncFn(Node)) {
    let runtime = Runtime::new().unwrap();
    runtime.block_on(on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let absent = net.unused_address();
        let token = Arc::new(());
        let held = Arc::clone(&token);
        let (mailbox, mut notes) = collector::<Note>();
        let echo = ada.resolve("/user/notes").unwrap();
        let relay = move |note: Note| {
            // Mailboxes commonly hold a reference that belongs to their own node.
            assert_eq!(echo.path().local(), "/user/notes");
            assert_eq!(Arc::strong_count(&held), 2);
            mailbox(note);
        };
        ada.register("/user/notes", relay).unwrap();
        ada.spawn("/user/idle", async |_: Note, _: &mut Context| {}).unwrap();
        let target = bob.resolve(ada.path("/user/notes")).unwrap();
        target.tell(&note(0)).unwrap();
        notes.next().await;
        bob.resolve(absent.path("/user/x")).unwrap().tell(&note(0)).unwrap();
        let addresses = [ada.address(), bob.address()];
        drop(target);
        end(ada).await;
        end(bob).await;
        for address in addresses {
            drop(net.restart(&address).await);
        }
        let tasks = || Handle::current().metrics().num_alive_tasks();
        // All QUIC dials share a socket, whose task runs as long as the transport exists.
        let socket_tasks = usize::from(net.scheme() == "quic");
        until("the tasks to end", || tasks() <= socket_tasks).await;
        until("the mailboxes to be dropped", || Arc::strong_count(&token) == 1).await;
    }));
}

#[tokio::test]
async fn streams_end_with_their_node() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let mut letters = ada.dead_letters();
        let mut events = bob.events();
        ada.shutdown(LONG).await;
        drop(ada);
        drop(bob);
        assert_eq!(within("the stream to end", letters.next()).await, None);
        assert_eq!(within("the stream to end", events.next()).await, None);
    })
    .await;
}

#[tokio::test]
async fn start_fails_if_address_is_in_use() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let result = net.builder_at(ada.address().endpoint()).start().await;
        let endpoint = match result {
            Err(StartError::Transport(TransportError::AddressInUse { endpoint })) => endpoint,
            other => panic!("{other:?}"),
        };
        assert_eq!(endpoint, ada.address().endpoint());
    })
    .await;
}

#[tokio::test]
async fn start_fails_if_host_does_not_resolve() {
    let started = Net::Tcp.builder_at("tcp://no-such-host.invalid:0").allow_plaintext().start();
    let error = within("the resolver", started).await.unwrap_err();
    assert!(
        matches!(&error, StartError::Transport(TransportError::Unresolvable { host, .. })
            if host == "no-such-host.invalid"),
        "{error:?}"
    );
}

#[tokio::test]
async fn start_fails_on_invalid_endpoint() {
    for bad in ["", "127.0.0.1", "tcp://127.0.0.1", "tcp://x@127.0.0.1:0", "tcp://[::1:0"] {
        let error = Net::Tcp.builder_at(bad).start().await.unwrap_err();
        assert!(matches!(error, StartError::Address(_)), "{bad}: {error:?}");
    }
    let node = Net::Tcp.builder_at("127.0.0.1:0").start().await.unwrap();
    assert_eq!(node.address().scheme(), "tcp", "the scheme should default to tcp");
    let error = Node::builder("two words").listen("tcp://127.0.0.1:0").start().await.unwrap_err();
    assert!(matches!(error, StartError::Address(_)), "{error:?}");
    let error = Node::builder("Test").start().await.unwrap_err();
    assert!(matches!(error, StartError::NoEndpoint), "{error:?}");
}

#[tokio::test]
async fn plaintext_off_loopback_is_refused_unless_allowed() {
    for exposed in ["tcp://0.0.0.0:0", "tcp://[::]:0"] {
        let error = Net::Tcp.builder_at(exposed).start().await.unwrap_err();
        assert!(matches!(error, StartError::Plaintext { .. }), "{exposed}: {error:?}");
        let allowed = Net::Tcp.builder_at(exposed).allow_plaintext();
        let error = allowed.start().await.unwrap_err();
        assert!(matches!(error, StartError::NotDialable { .. }), "{exposed}: {error:?}");
    }
    let node = Net::Tcp.builder_at("tcp://0.0.0.0:0").allow_plaintext();
    let node = node.advertise("tcp://127.0.0.1:0").start().await.unwrap();
    assert_eq!(node.address().host(), "127.0.0.1");
    assert_ne!(node.address().port(), 0);
}

#[tokio::test]
async fn start_fails_on_scheme_without_transport() {
    let error = Net::Tcp.builder_at("mem://node:0").start().await.unwrap_err();
    assert!(matches!(&error, StartError::UnknownScheme { scheme } if scheme == "mem"), "{error:?}");
    let node = Net::Tcp.node().await;
    let error = node.resolve("mem://Test@node:1/user/x").unwrap_err();
    assert_eq!(error, ResolveError::UnknownScheme { scheme: "mem".into() });
}

#[tokio::test]
async fn start_error_names_missing_required_codec() {
    let node = Net::Tcp.builder().codecs(NO_CODECS).require(COMMON).start();
    match node.await {
        Err(StartError::Registry(error @ RegistryError::Missing { .. })) => {
            assert!(error.to_string().contains("test.v1.Note"), "{error}");
        }
        other => panic!("{other:?}"),
    }
    Net::Tcp.builder().require(COMMON).start().await.unwrap();
}

#[tokio::test]
async fn start_error_names_setting_out_of_range() {
    let mut settings = Settings::local();
    settings.outbox.max_frames = 0;
    match Net::Tcp.builder().settings(settings).start().await {
        Err(StartError::Settings(error)) => assert_eq!(error.knob, "outbox.max_frames"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn start_fails_outside_runtime() {
    let mut starting = std::pin::pin!(Net::Tcp.builder().start());
    let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
    match starting.as_mut().poll(&mut cx) {
        std::task::Poll::Ready(Err(StartError::NoRuntime)) => {}
        other => panic!("{other:?}"),
    }
}

/// A transport that redirects dials of the public endpoint to the private endpoint, like a port
/// mapping.
#[derive(Debug, Clone)]
struct PortMapping(InProcessNetwork);

#[async_trait]
impl Transport for PortMapping {
    fn scheme(&self) -> &'static str {
        self.0.scheme()
    }

    fn privacy(&self) -> Privacy {
        self.0.privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        self.0.listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        match to.host() {
            "public" => self.0.dial(&PRIVATE.parse().unwrap()).await,
            _ => self.0.dial(to).await,
        }
    }
}

#[tokio::test]
async fn peers_see_advertised_host_and_port() {
    let mapping = PortMapping(InProcessNetwork::new());
    let builder = || Node::builder("Test").transport(mapping.clone());
    let ada = builder().listen("mem://private:1").advertise("mem://public:9");
    let ada = ada.start().await.unwrap();
    let bob = builder().listen("mem://other:0").start().await.unwrap();
    assert_eq!(ada.address().to_string(), "mem://Test@public:9");
    ada.spawn("/user/echo", async |text: Text, cx: &mut Context| cx.reply(&text)).unwrap();
    let target = bob.resolve("mem://Test@public:9/user/echo").unwrap();
    assert_eq!(target.ask(&Text("hi".into()), LONG).await, Ok(Text("hi".into())));
    // Both sides associate the link with the peer's advertised address.
    assert_eq!(ada.associations()[0].peer, Some(bob.unique_address()));
    assert_eq!(bob.associations()[0].peer, Some(ada.unique_address()));
}

#[tokio::test]
async fn advertised_port_zero_becomes_listening_port() {
    let ada = Net::Tcp.builder().advertise("tcp://localhost:0").start().await.unwrap();
    assert_ne!(ada.address().port(), 0);
    let (mailbox, mut notes) = collector::<Note>();
    let path = ada.register("/user/notes", mailbox).unwrap();
    assert!(path.to_string().starts_with("tcp://Test@localhost:"), "{path}");
    let bob = Net::Tcp.node().await;
    bob.resolve(path).unwrap().tell(&note(0)).unwrap();
    assert_eq!(notes.next().await, note(0));
}

#[tokio::test]
async fn nodes_communicate_over_ipv6() {
    let ada = Net::Tcp.builder_at("tcp://[::1]:0").start().await.unwrap();
    let bob = Net::Tcp.builder_at("tcp://[::1]:0").start().await.unwrap();
    let (mailbox, mut notes) = collector::<Note>();
    let path = ada.register("/user/notes", mailbox).unwrap();
    assert!(path.to_string().starts_with("tcp://Test@[::1]:"), "{path}");
    bob.resolve(path.to_string()).unwrap().tell(&note(0)).unwrap();
    assert_eq!(notes.next().await, note(0));
}

#[tokio::test]
async fn peer_of_other_system_is_refused_and_both_sides_report_reason() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let endpoint = ada.address().endpoint();
        let bob = net.builder_for_system("Other", net.reserve_endpoint()).start().await.unwrap();
        let foreign = bob.resolve(ada.path("/user/notes"));
        assert!(matches!(foreign, Err(ResolveError::OtherSystem { .. })), "{foreign:?}");
        let mut here = ada.events();
        let mut there = bob.events();
        let mut letters = bob.dead_letters();
        // Bob addresses the endpoint as if a node of his own system listened there.
        let path = format!("{}/user/notes", endpoint.with_system("Other").unwrap());
        bob.resolve(path).unwrap().tell(&note(0)).unwrap();
        let letter = next_dead_letter(&mut letters).await;
        assert_eq!(letter.reason, Reason::HandshakeRefused);
        assert!(letter.detail.unwrap().contains("`Test`"));
        for events in [&mut here, &mut there] {
            let reason = event(events, |event| match event {
                NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
                _ => None,
            });
            let reason = reason.await;
            assert!(reason.contains("system name mismatch"), "{reason}");
        }
        until_accounted(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn tells_resume_after_graceful_peer_restart() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let address = ada.address();
        let (mailbox, mut texts) = collector::<Text>();
        let target = bob.resolve(ada.register("/user/texts", mailbox).unwrap()).unwrap();
        target.tell(&Text("one".into())).unwrap();
        texts.next().await;
        let mut events = bob.events();
        ada.shutdown(LONG).await;
        event(&mut events, |event| {
            matches!(event, NodeEvent::AssociationDown { .. }).then_some(())
        })
        .await;
        // A tell sent while the peer is stopped waits in the outbox and is not lost.
        target.tell(&Text("two".into())).unwrap();
        let ada = net.restart(&address).await;
        let (mailbox, mut texts) = collector::<Text>();
        if ada.register("/user/texts", mailbox).is_ok() {
            target.tell(&Text("three".into())).unwrap();
        }
        until("both tells to be accounted for", || {
            ada.stats().delivered + ada.stats().dead_letters_total() == 2
        })
        .await;
        assert_eq!(texts.drain().last(), Some(&Text("three".into())));
        assert_eq!(bob.stats().dead_letters_total(), 0);
    })
    .await;
}

fn counter(received: &Arc<AtomicU64>) -> impl Fn(Note) + Send + Sync + 'static {
    let received = Arc::clone(received);
    move |_| {
        received.fetch_add(1, Ordering::SeqCst);
    }
}

fn note(seq: u64) -> Note {
    Note { from: 0, seq }
}

/// The address at which the node behind the port mapping listens.
const PRIVATE: &str = "mem://Test@private:1";
static NO_CODECS: &[CodecEntry] = &[];
