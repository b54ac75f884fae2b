//! Tests of multi-process barriers: participants either all pass a barrier, or get an error by
//! their own deadline. No participant hangs.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::future::Future;
use std::time::Duration;

use tellwire::testkit::barrier::{
    BarrierError, Command, Controller, ControllerSettings, Participant,
};
use tellwire::testkit::{FaultProxy, eventually, reserve_port};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};

#[tokio::test]
async fn barrier_label_is_reusable_across_rounds() {
    let controller = Controller::start(["a", "b", "c"]).await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for name in ["a", "b", "c"] {
        let address = controller.address();
        tasks.spawn(async move {
            let mut node = Participant::join(address, name).await.unwrap();
            for round in 0..20 {
                let arrivals = node.barrier("again", LONG).await.unwrap();
                assert_eq!((arrivals.round, arrivals.arrived.len()), (round, 3));
                assert!(arrivals.missing.is_empty());
            }
        });
    }
    while let Some(result) = with_timeout(tasks.join_next()).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn timed_out_barrier_stays_failed_for_late_arrivals() {
    let controller = Controller::start(["a", "b", "c"]).await.unwrap();
    let mut a = join(&controller, "a").await;
    let mut b = join(&controller, "b").await;
    // The participant that times out also fails the barrier for the participant with the longer
    // timeout.
    let (long_wait, short_wait) =
        with_timeout(async { tokio::join!(a.barrier("up", LONG), b.barrier("up", SHORT)) }).await;
    for failed in [long_wait, short_wait] {
        let (arrived, missing) = timed_out(failed);
        assert_eq!((arrived.as_str(), missing.as_str()), ("a,b", "c"));
    }
    let mut c = join(&controller, "c").await;
    let (arrived, missing) = timed_out(with_timeout(c.barrier("up", LONG)).await);
    assert_eq!((arrived.as_str(), missing.as_str()), ("a,b", "c"), "a late arrival must not pass");
    let (.., missing) = timed_out(with_timeout(controller.wait("up", LONG)).await);
    assert_eq!(missing, "c");
    let (a, b, c) = with_timeout(async {
        tokio::join!(a.barrier("2", LONG), b.barrier("2", LONG), c.barrier("2", LONG))
    })
    .await;
    assert!(a.is_ok() && b.is_ok() && c.is_ok(), "other labels are unaffected");
}

#[tokio::test]
async fn arriving_twice_counts_once() {
    let controller = Controller::start(["a", "b"]).await.unwrap();
    let mut a = RawClient::join(&controller, "a").await;
    a.send("2 barrier up 60000").await;
    a.send("3 barrier up 60000").await;
    a.send("4 get nothing 1").await;
    assert_eq!(a.read_line().await, "4 none", "the barrier is still closed");
    let mut b = join(&controller, "b").await;
    with_timeout(b.barrier("up", LONG)).await.unwrap();
    let mut replies = [a.read_line().await, a.read_line().await];
    replies.sort();
    assert_eq!(replies, ["2 ok up 0 a,b", "3 ok up 0 a,b"]);
}

#[tokio::test]
async fn disconnected_participant_counts_as_missing_until_it_rejoins() {
    let controller = Controller::start(["a", "b"]).await.unwrap();
    let mut a = RawClient::join(&controller, "a").await;
    a.send("2 barrier up 60000").await;
    a.send("3 put here yes").await;
    assert_eq!(a.read_line().await, "3 stored");
    drop(a);
    let mut b = join(&controller, "b").await;
    wait_for_disconnect(&controller, "a").await;
    let (arrived, missing) = timed_out(with_timeout(b.barrier("up", SHORT)).await);
    assert_eq!((arrived.as_str(), missing.as_str()), ("b", "a"));
    let mut a = join(&controller, "a").await;
    let (at_a, at_b) =
        with_timeout(async { tokio::join!(a.barrier("2", LONG), b.barrier("2", LONG)) }).await;
    assert_eq!(at_a.unwrap(), at_b.unwrap());
}

#[tokio::test]
async fn barrier_does_not_wait_for_departed_or_removed_participants() {
    let controller = Controller::start(["a", "b", "c"]).await.unwrap();
    let mut a = join(&controller, "a").await;
    let b = join(&controller, "b").await;
    let (arrivals, left) = with_timeout(async {
        tokio::join!(a.barrier("up", LONG), async {
            b.leave().await.unwrap();
            controller.remove("c")
        })
    })
    .await;
    left.unwrap();
    assert_eq!(arrivals.unwrap().arrived.into_iter().collect::<Vec<_>>(), ["a"]);
    assert!(matches!(controller.remove("c"), Err(BarrierError::NotThere { name }) if name == "c"));
}

#[tokio::test]
async fn controller_waits_without_arriving_and_names_missing_participants() {
    let controller = Controller::start(["a", "b"]).await.unwrap();
    let (arrived, missing) = timed_out(with_timeout(controller.wait("unheard-of", SHORT)).await);
    assert_eq!((arrived.as_str(), missing.as_str()), ("", "a,b"));
    let mut a = join(&controller, "a").await;
    match with_timeout(controller.joined(SHORT)).await {
        Err(BarrierError::TimedOut { arrivals, .. }) => {
            assert!(arrivals.arrived.contains("a") && arrivals.missing.contains("b"));
        }
        other => panic!("{other:?}"),
    }
    let mut b = join(&controller, "b").await;
    with_timeout(controller.joined(LONG)).await.unwrap();
    let (at_a, at_b, seen) = with_timeout(async {
        tokio::join!(a.barrier("up", LONG), b.barrier("up", LONG), controller.wait("up", LONG))
    })
    .await;
    let seen = seen.unwrap();
    assert_eq!((at_a.unwrap(), at_b.unwrap()), (seen.clone(), seen));
}

#[tokio::test]
async fn values_are_exchanged_and_waited_for() {
    let controller = Controller::start(["a", "b"]).await.unwrap();
    let mut a = join(&controller, "a").await;
    let mut b = join(&controller, "b").await;
    let value = "tcp://Test@127.0.0.1:2551  and blanks ";
    let (got, put) =
        with_timeout(async { tokio::join!(a.get("address", LONG), b.put("address", value)) }).await;
    put.unwrap();
    assert_eq!(got.unwrap().as_deref(), Some(value));
    assert_eq!(with_timeout(a.get("nobody-puts-it", SHORT)).await.unwrap(), None);
    controller.put("from-driver", "1").unwrap();
    assert_eq!(with_timeout(a.get("from-driver", LONG)).await.unwrap().as_deref(), Some("1"));
    assert_eq!(with_timeout(controller.get("address", LONG)).await.as_deref(), Some(value));
    for text in ["two\nlines", "cr\r"] {
        let put = a.put("key", text).await;
        assert!(matches!(put, Err(BarrierError::BadText { .. })), "{put:?}");
    }
}

#[tokio::test]
async fn invalid_names_are_rejected_before_sending() {
    for names in [&[][..], &["a", "a"]] {
        let started = Controller::start(names.iter().copied()).await;
        assert!(matches!(started, Err(BarrierError::Nodes { nodes }) if nodes == names.len()));
    }
    let controller = Controller::start(["a"]).await.unwrap();
    let mut a = join(&controller, "a").await;
    for label in ["", " ", "trailing ", "two words", "line\nfeed"] {
        let failed = a.barrier(label, LONG).await;
        assert!(matches!(failed, Err(BarrierError::BadText { text }) if text == label));
        let failed = controller.wait(label, LONG).await;
        assert!(matches!(failed, Err(BarrierError::BadText { .. })));
    }
    with_timeout(a.barrier("fine", LONG)).await.unwrap();
}

#[tokio::test]
async fn unknown_and_duplicate_participants_cannot_join() {
    let controller = Controller::start(["a"]).await.unwrap();
    let _a = join(&controller, "a").await;
    for name in ["a", "stranger"] {
        match with_timeout(Participant::join(controller.address(), name)).await {
            Err(BarrierError::Refused { reason }) => assert!(reason.contains(name), "{reason}"),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(controller.present().into_iter().collect::<Vec<_>>(), ["a"]);
}

#[tokio::test]
async fn malformed_input_closes_only_its_own_link() {
    let controller = Controller::start(["a", "b"]).await.unwrap();
    let mut b = join(&controller, "b").await;
    let endless = [b'x'; 5_000];
    for garbage in [&b"2 dance\n"[..], b"\n", b"\xff\xfe\n", b"2 barrier  60000\n", &endless] {
        let mut a = RawClient::join(&controller, "a").await;
        a.stream.write_all(garbage).await.unwrap();
        let reply = a.read_line().await;
        assert!(reply.starts_with("0 malformed "), "{reply:?} for {garbage:?}");
        assert_eq!(a.read_line().await, "", "the link is closed");
        wait_for_disconnect(&controller, "a").await;
    }
    let mut early = RawClient::connect(&controller).await;
    early.send("1 barrier up 5").await;
    assert_eq!(early.read_line().await, "0 malformed the first request must be `join`");
    let mut a = join(&controller, "a").await;
    let (at_a, at_b) =
        with_timeout(async { tokio::join!(a.barrier("up", LONG), b.barrier("up", LONG)) }).await;
    assert_eq!(at_a.unwrap(), at_b.unwrap());
}

#[tokio::test]
async fn controller_enforces_all_limits() {
    let mut settings = ControllerSettings::default();
    (settings.max_labels, settings.max_values, settings.max_links) = (1, 1, 2);
    settings.max_waiting = 2;
    settings.join_timeout = SHORT;
    let controller = Controller::start_with(["a", "b"], settings).await.unwrap();
    let mut a = RawClient::join(&controller, "a").await;
    a.send("2 put one 1\n3 put two 2").await;
    assert_eq!(a.read_line().await, "2 stored");
    assert!(a.read_line().await.starts_with("3 refused"));
    a.send("4 barrier one 60000\n5 barrier two 60000").await;
    assert!(a.read_line().await.starts_with("5 refused"));
    a.send("6 get none 60000\n7 get none 60000").await;
    assert_eq!(
        a.read_line().await,
        "7 refused too many pending requests (limit set by `max_waiting`)"
    );
    let mut silent = RawClient::connect(&controller).await;
    let mut excess = RawClient::connect(&controller).await;
    assert_eq!(excess.read_line().await, "", "a link beyond the limit is closed immediately");
    assert_eq!(
        silent.read_line().await,
        "",
        "a link that does not join is closed after the timeout"
    );
}

#[tokio::test]
async fn controller_listens_on_configured_address_and_defaults_to_loopback() {
    let mut settings = ControllerSettings::default();
    settings.listen.set_ip([0, 0, 0, 0].into());
    let controller = Controller::start_with(["a"], settings).await.unwrap();
    assert!(controller.address().ip().is_unspecified());
    let port = controller.address().port();
    let mut a = with_timeout(Participant::join(([127, 0, 0, 1], port).into(), "a")).await.unwrap();
    with_timeout(a.barrier("up", LONG)).await.unwrap();
    let default_controller = Controller::start(["a"]).await.unwrap();
    assert!(default_controller.address().ip().is_loopback());
}

#[tokio::test]
async fn commands_reach_the_node_and_its_proxy() {
    let controller = Controller::start(["a"]).await.unwrap();
    let absent = controller.command("a", Command::Exit);
    assert!(matches!(absent, Err(BarrierError::NotThere { name }) if name == "a"));
    let target = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = FaultProxy::to(target.local_addr().unwrap()).await.unwrap();
    let mut a = join(&controller, "a").await;
    let commands = a.commands().unwrap();
    let handle = proxy.handle().clone();
    assert!(a.commands().is_none(), "the command receiver can be taken only once");
    let obeying = tokio::spawn(async move { commands.obey(&handle).await });
    let mut near = TcpStream::connect(proxy.address()).await.unwrap();
    let (mut far, _) = with_timeout(target.accept()).await.unwrap();
    controller.command("a", Command::Blackhole).unwrap();
    eventually("the proxy stalls", LONG, || {
        format!("{:?}", proxy.handle()).contains("is_stalled: true")
    })
    .await;
    near.write_all(b"held").await.unwrap();
    controller.command("a", Command::Pass).unwrap();
    with_timeout(far.read_exact(&mut [0; 4])).await.unwrap();
    controller.command("a", Command::Exit).unwrap();
    with_timeout(obeying).await.unwrap();
}

#[tokio::test]
async fn controller_shutdown_fails_all_waits_immediately() {
    let mut settings = ControllerSettings::default();
    settings.listen.set_port(reserve_port());
    let controller = Controller::start_with(["a", "b", "c"], settings).await.unwrap();
    let address = controller.address();
    let mut a = join(&controller, "a").await;
    let waiting = tokio::spawn(async move { a.barrier("up", LONG).await });
    let mut c = RawClient::join(&controller, "c").await;
    c.send("2 barrier up 60000\n3 put key value").await;
    assert_eq!(c.read_line().await, "3 stored", "the earlier barrier request is now pending");
    controller.shutdown();
    assert_eq!(c.read_line().await, "");
    assert!(matches!(with_timeout(waiting).await.unwrap(), Err(BarrierError::ControllerDown)));
    let late = with_timeout(Participant::join(address, "b")).await;
    assert!(matches!(late, Err(BarrierError::ControllerDown)));
}

#[tokio::test]
async fn invalid_controller_reply_is_distinguished_from_outage() {
    let join_error = |line: &'static str| async move {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(line.as_bytes()).await.unwrap();
            stream
        };
        let (_stream, joined) = tokio::join!(server, Participant::join(address, "a"));
        joined.unwrap_err()
    };
    let error = with_timeout(join_error("hello\n")).await;
    assert!(matches!(error, BarrierError::Malformed { line } if line == "hello"));
    assert!(matches!(
        with_timeout(join_error("1 stored\n")).await,
        BarrierError::Unexpected { .. }
    ));
    assert!(matches!(
        with_timeout(join_error("9 joined\n")).await,
        BarrierError::Unexpected { .. }
    ));
    assert!(matches!(
        with_timeout(join_error("0 malformed x\n")).await,
        BarrierError::NotUnderstood { .. }
    ));
    assert!(matches!(
        with_timeout(join_error("1 refused x\n")).await,
        BarrierError::Refused { .. }
    ));
    let endless: &'static str = "x".repeat(70_000).leak();
    assert!(matches!(with_timeout(join_error(endless)).await, BarrierError::Malformed { .. }));
}

// The paused clock advances as soon as all tasks are idle.
#[tokio::test(start_paused = true)]
async fn silent_controller_is_detected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let joined = Participant::join(listener.local_addr().unwrap(), "a").await;
    assert!(matches!(joined, Err(BarrierError::ControllerSilent(_))));
}

#[test]
fn dropped_controller_leaks_no_tasks() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let controller = Controller::start(["a", "b"]).await.unwrap();
        let mut a = RawClient::join(&controller, "a").await;
        a.send("2 barrier up 60000").await;
        drop(controller);
        assert_eq!(a.read_line().await, "");
        let is_idle = || Handle::current().metrics().num_alive_tasks() == 0;
        eventually("every task has ended", LONG, is_idle).await;
    });
}

/// A raw client of the barrier's line protocol, like a participant written in another language.
struct RawClient {
    stream: BufReader<TcpStream>,
}

impl RawClient {
    async fn connect(controller: &Controller) -> Self {
        let stream = TcpStream::connect(controller.address()).await.unwrap();
        Self { stream: BufReader::new(stream) }
    }

    async fn join(controller: &Controller, name: &str) -> Self {
        let mut client = Self::connect(controller).await;
        client.send(&format!("1 join {name}")).await;
        assert_eq!(client.read_line().await, "1 joined");
        client
    }

    async fn send(&mut self, lines: &str) {
        self.stream.write_all(format!("{lines}\n").as_bytes()).await.unwrap();
    }

    /// Reads a line. Returns an empty string if the connection was closed or reset.
    async fn read_line(&mut self) -> String {
        let mut line = String::new();
        drop(with_timeout(self.stream.read_line(&mut line)).await);
        line.trim_end_matches('\n').to_owned()
    }
}

async fn join(controller: &Controller, name: &str) -> Participant {
    with_timeout(Participant::join(controller.address(), name)).await.unwrap()
}

async fn wait_for_disconnect(controller: &Controller, name: &str) {
    eventually("the participant has disconnected", LONG, || !controller.present().contains(name))
        .await;
}

/// Returns the arrived and the missing participants of a timeout error, as comma-separated lists.
fn timed_out<T: std::fmt::Debug>(result: Result<T, BarrierError>) -> (String, String) {
    match result {
        Err(BarrierError::TimedOut { arrivals, .. }) => {
            let list = |names: std::collections::BTreeSet<String>| {
                names.into_iter().collect::<Vec<_>>().join(",")
            };
            (list(arrivals.arrived), list(arrivals.missing))
        }
        other => panic!("expected a timeout, got {other:?}"),
    }
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(30), future).await.expect("the operation timed out")
}

/// A timeout that tests expect to expire.
const SHORT: Duration = Duration::from_millis(100);
/// A timeout that must never expire in a test.
const LONG: Duration = Duration::from_secs(90);
