//! Operating stored messages: listings, retries, discards and diagnostics.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::diagnostic::{Code, Diagnostic, Subject};
use tellwire::entity::{Entities, MessageOrigin, PendingError, PendingMessage, PersistentEntity};
use tellwire::node::Context;
use tellwire::settings::Preset;
use tellwire::testkit::{SimulatedDatabase, TestClock};
use tellwire::time::Schedule;
use tellwire::transport::InProcessNetwork;
use tokio::time::sleep;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Serialize, Deserialize)]
enum PrinterCommand {
    /// Sets the reminder `job` to print at this time.
    PrintAt(SystemTime),
    /// Posts a print job to each of these printers.
    Distribute(Vec<String>),
    /// Posts a print job to a kind that has no host.
    Misdirect,
    Print,
    CountPages,
}

tellwire::remote_messages! {
    table OPERATIONS, codec = tellwire::codec::Bincode;
    "operations.v1.PrinterCommand" => PrinterCommand,
}

struct Printer {
    has_paper: Arc<AtomicBool>,
}

impl PersistentEntity for Printer {
    const KIND: &'static str = "printer";
    type State = u64;
    type Message = PrinterCommand;
    type Reply = u64;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    async fn handle(
        &mut self,
        pages: &mut u64,
        command: PrinterCommand,
        cx: &mut Context,
    ) -> Result<u64, Self::Error> {
        let print = PrinterCommand::Print;
        match command {
            PrinterCommand::PrintAt(time) => cx.set_reminder("job", Schedule::at(time), &print)?,
            PrinterCommand::Distribute(keys) => {
                keys.iter().try_for_each(|key| cx.post(&cx.entity_of::<Self>(key), &print))?;
            }
            PrinterCommand::Misdirect => cx.post(&cx.resolve_entity("plotter", "a"), &print)?,
            PrinterCommand::Print if self.has_paper.load(Ordering::Relaxed) => *pages += 1,
            PrinterCommand::Print => return Err("no paper".into()),
            PrinterCommand::CountPages => {}
        }
        Ok(*pages)
    }
}

struct Office {
    node: Node,
    printers: Entities,
    has_paper: Arc<AtomicBool>,
}

impl Office {
    /// Starts printers without paper, whose messages are parked after two attempts.
    fn start(node: Node, store: &Store) -> Self {
        let has_paper = Arc::<AtomicBool>::default();
        let shared = Arc::clone(&has_paper);
        let builder = node.entities_of(move |_| Printer { has_paper: Arc::clone(&shared) });
        let builder =
            builder.schedule("weekly", Schedule::every(168 * HOUR), &PrinterCommand::Print);
        let printers = builder.persist_in(store).shards(16).max_attempts(2).start().unwrap();
        Self { node, printers, has_paper }
    }

    async fn ask(&self, key: &str, command: PrinterCommand) -> u64 {
        self.node.entity_of::<Printer>(key).ask(&command, WAIT).await.unwrap()
    }

    /// Posts a job to each printer, and waits until all jobs are parked.
    async fn park(&self, keys: &[&str]) -> Vec<PendingMessage> {
        let targets = keys.iter().map(ToString::to_string).collect();
        self.ask("spooler", PrinterCommand::Distribute(targets)).await;
        let is_complete = |parked: &Vec<_>| parked.len() == keys.len();
        eventually(async || Some(self.printers.parked().await.unwrap()).filter(is_complete)).await
    }

    async fn problem(&self, code: Code) -> Option<Diagnostic> {
        let problems = self.node.cluster().explain().await.unwrap().diagnostics();
        problems.into_iter().find(|problem| problem.code == code)
    }
}

async fn on_each_backend(test: impl AsyncFn(Office)) {
    for backend in Backend::all() {
        test(Office::start(single_node().await, &backend.open().await)).await;
    }
}

fn is_not_parked(result: Result<(), PendingError>) -> bool {
    matches!(result, Err(PendingError::NotParked { .. }))
}

#[tokio::test]
async fn listings_describe_reminders_posts_and_schedules() {
    on_each_backend(async |office| {
        let keys = ["a", "b\0\\ü", "c", "a"];
        let parked = office.park(&keys).await;
        assert_eq!(Vec::from_iter(parked.iter().map(|message| &*message.key)), keys);
        let post = &parked[0];
        assert_eq!((&post.origin, post.due, post.attempts), (&MessageOrigin::Post, None, 2));
        assert!(post.error.as_ref().unwrap().contains("no paper"));
        assert_eq!(post.wire_name, "bincode:operations.v1.PrinterCommand");

        let time = SystemTime::UNIX_EPOCH + 2_000_000 * HOUR;
        office.ask("a", PrinterCommand::PrintAt(time)).await;
        let pending = office.printers.pending("a").await.unwrap();
        assert_eq!(pending[0].origin, MessageOrigin::Reminder("job".to_owned()));
        assert_eq!((pending[0].due, pending[0].attempts), (Some(time), 0));
        assert_eq!(pending[1..], [parked[0].clone(), parked[3].clone()]);
        assert_eq!(office.printers.pending(keys[1]).await.unwrap(), [parked[1].clone()]);
        assert_eq!(office.printers.pending("unused").await.unwrap(), []);
        let weekly = eventually(async || office.printers.pending("weekly").await.unwrap().pop());
        assert_eq!(weekly.await.origin, MessageOrigin::Schedule);

        for id in [pending[0].id, 0, u64::MAX] {
            assert!(is_not_parked(office.printers.retry(id).await));
            assert!(is_not_parked(office.printers.discard(id).await));
        }
        assert_eq!(office.printers.pending("a").await.unwrap(), pending);
    })
    .await;
}

#[tokio::test]
async fn parked_messages_are_reported_until_retried_or_discarded() {
    on_each_backend(async |office| {
        let printers = &office.printers;
        let parked = office.park(&["a", "b"]).await;
        let problem = eventually(async || office.problem(Code::EntityMessagesParked).await).await;
        assert_eq!(problem.subject, Subject::entities("printer"));

        // A retry grants all attempts anew, and the message is parked again with the same count.
        printers.retry(parked[0].id).await.unwrap();
        let again = async || printers.parked().await.ok().filter(|all| all.len() == 2);
        assert_eq!(eventually(again).await, parked);

        office.has_paper.store(true, Ordering::Relaxed);
        printers.discard(parked[1].id).await.unwrap();
        let (one, other) = tokio::join!(printers.retry(parked[0].id), printers.retry(parked[0].id));
        assert!(one.is_ok() && is_not_parked(other) || is_not_parked(one));
        eventually(async || printers.pending("a").await.unwrap().is_empty().then_some(())).await;
        assert_eq!(office.ask("a", PrinterCommand::CountPages).await, 1);
        assert_eq!(office.ask("b", PrinterCommand::CountPages).await, 0);
        assert!(is_not_parked(printers.retry(parked[1].id).await));
        let is_resolved = async || office.problem(Code::EntityMessagesParked).await.is_none();
        eventually(async || is_resolved().await.then_some(())).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn post_to_kind_without_host_becomes_overdue() {
    let file = Backend::file();
    let database = SimulatedDatabase::new().connect();
    for store in [file.open().await, database.store()] {
        let office = Office::start(node_with(&TestClock::new(SystemTime::now())).await, &store);
        office.ask("a", PrinterCommand::Misdirect).await;
        sleep(Duration::from_secs(29)).await;
        assert_eq!(office.problem(Code::EntityMessagesOverdue).await, None);
        sleep(Duration::from_secs(25)).await;
        let problem = office.problem(Code::EntityMessagesOverdue).await.unwrap();
        assert_eq!(problem.subject, Subject::entities("plotter"));

        let plot = async |_: &mut u64, _: PrinterCommand, _: &mut Context| {};
        let plotters = office.node.entities_with("plotter", 0, plot).shards(16);
        let _plotters = plotters.persist_in(&store).start().unwrap();
        sleep(Duration::from_secs(25)).await;
        assert_eq!(office.problem(Code::EntityMessagesOverdue).await, None);
    }
}

#[tokio::test]
async fn database_reports_clock_skew_and_overdue_messages_of_unknown_kinds() {
    let Some(backend) = Backend::database() else { return };
    let store = backend.open().await;
    backend.sql(
        "INSERT INTO tellwire.pending (kind, key, due, bucket, slot, scheduled, format, message) \
         VALUES ('old-post', 'a', 0, 0, 0, 1000, 'f', ''), \
         ('old-reminder', 'a', 1000, 1023, 65535, 1000, 'f', '')",
    );
    let clock = TestClock::new(SystemTime::now() + HOUR);
    let office = Office::start(node_with(&clock).await, &store);
    let overdue = eventually(async || {
        let mut all = office.node.cluster().explain().await.unwrap().diagnostics();
        all.retain(|problem| problem.code == Code::EntityMessagesOverdue);
        (all.len() >= 2).then(|| Vec::from_iter(all.into_iter().map(|problem| problem.subject)))
    });
    assert_eq!(overdue.await, ["old-post", "old-reminder"].map(Subject::entities));
    let skew = office.problem(Code::EntityClockSkew).await.unwrap();
    assert_eq!(skew.subject, Subject::entities("printer"));
}

#[tokio::test(start_paused = true)]
async fn listing_ends_after_the_oldest_thousand_messages() {
    let node = single_node().await;
    let builder = node.entities_of(|_| Printer { has_paper: Arc::default() });
    let printers = builder.persist_in(&Store::in_memory()).max_attempts(1).shards(16);
    let printers = printers.start().unwrap();
    let keys = Vec::from_iter((0..1_010).map(|index| (index % 5).to_string()));
    let command = PrinterCommand::Distribute(keys.clone());
    node.entity_of::<Printer>("spooler").ask(&command, WAIT).await.unwrap();
    for key in &keys[..5] {
        let is_parked = |messages: &Vec<PendingMessage>| messages[0].due.is_none();
        eventually(async || printers.pending(key).await.ok().filter(is_parked)).await;
    }
    let parked = printers.parked().await.unwrap();
    assert_eq!(Vec::from_iter(parked.into_iter().map(|message| message.key)), keys[..1_000]);
}

#[tokio::test(start_paused = true)]
async fn unusable_store_is_a_typed_error() {
    let database = SimulatedDatabase::new().connect();
    let office = Office::start(single_node().await, &database.store());
    let id = office.park(&["a"]).await[0].id;
    let idle = async |_: &mut u64, _: u64, _: &mut Context| {};
    let volatile = office.node.entities_with("volatile", 0, idle).in_memory().start().unwrap();
    assert!(matches!(volatile.parked().await, Err(PendingError::NotPersistent { .. })));

    database.cut();
    assert!(matches!(office.printers.discard(id).await, Err(PendingError::Store(_))));
    database.restore();
    assert_eq!(office.printers.parked().await.unwrap().len(), 1);
    office.node.shutdown(WAIT).await;
    assert!(matches!(office.printers.retry(id).await, Err(PendingError::Stopped)));
}

async fn node_with(clock: &TestClock) -> Node {
    let builder = Node::builder("Test").preset(Preset::Local).transport(InProcessNetwork::new());
    let node = builder.wall_clock(clock).listen("mem://node:1").start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    node.cluster().when_up().await.unwrap();
    node
}
