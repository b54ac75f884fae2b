//! A singleton and entities that record their polls and answers in a file shared by all hosts.
//!
//! Each record is appended with a single write, so the order of the lines is the order of events.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use tellwire::Node;
use tellwire::node::{Actor, Context, EntityId};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

/// The name of the singleton in the records. The entities are named by their keys.
pub(crate) const SINGLETON: &str = "singleton";

/// Starts the singleton and the entities on a node. The node on `OBSERVER` also keeps asking them.
pub(crate) fn start(node: &Node) {
    let host: usize = node.address().host().rsplit('.').next().unwrap().parse().unwrap();
    let singleton = move |run: tellwire::singleton::Run| Worker { host, token: run.number };
    node.singleton::<u64, _>(SINGLETON, singleton).start().unwrap();
    let entity = move |entity: EntityId| Worker { host, token: entity.number };
    node.entities::<u64, _>("k", entity).shards(64).start().unwrap();
    tokio::spawn(report_status(node.clone(), host));
    tokio::spawn(overload_on_request());
    if host == OBSERVER {
        tokio::spawn(keep_asking(node.clone(), SINGLETON.to_owned()));
        for key in 0..ENTITIES {
            tokio::spawn(keep_asking(node.clone(), key.to_string()));
        }
    }
}

struct Worker {
    host: usize,
    token: u64,
}

impl Actor<u64> for Worker {
    /// Takes a few milliseconds, so that a fault often finds the handler in an `await`.
    async fn receive(&mut self, _: u64, cx: &mut Context) {
        let name = cx.entity().map_or(SINGLETON, |entity| &entity.key).to_owned();
        let token = cx.entity().map_or(self.token, |entity| entity.number);
        record("poll", &name, self.host, token);
        sleep(Duration::from_millis(5)).await;
        record("poll", &name, self.host, token);
        drop(cx.reply(&format!("{} {token}", self.host)));
    }
}

/// Asks at a fixed rate, without waiting for earlier answers, as independent clients would.
async fn keep_asking(node: Node, name: String) {
    let mut ticks = interval(ASK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let node = node.clone();
        let name = name.clone();
        tokio::spawn(async move {
            let reply: Option<String> = if name == SINGLETON {
                node.group(SINGLETON).ask_any(&0_u64, ASK_TIMEOUT).await.ok()
            } else {
                node.entity("k", &name).ask(&0_u64, ASK_TIMEOUT).await.ok()
            };
            if let Some((host, token)) = reply.as_ref().and_then(|reply| reply.split_once(' ')) {
                record("answer", &name, host.parse().unwrap(), token.parse().unwrap());
            }
        });
    }
}

/// While the file `OVERLOAD` exists, keeps all workers busy, so that a task waits about a second
/// for its turn.
async fn overload_on_request() {
    let is_requested = || Path::new(OVERLOAD).exists();
    loop {
        sleep(Duration::from_millis(100)).await;
        let mut tasks = JoinSet::new();
        let workers = Handle::current().metrics().num_workers();
        for _ in (0..50 * workers).take_while(|_| is_requested()) {
            tasks.spawn(async move {
                while is_requested() {
                    std::thread::sleep(Duration::from_millis(20));
                    tokio::task::yield_now().await;
                }
            });
        }
        tasks.join_all().await;
    }
}

/// Returns whether the nodes use a roster.
pub(crate) fn has_roster() -> bool {
    std::env::var("TELLWIRE_ROSTER").as_deref() != Ok("false")
}

/// Records every second whether the roster is active, and the node's counters.
async fn report_status(node: Node, host: usize) {
    loop {
        let is_active = node.cluster().explain().await.unwrap().failover.is_active();
        let stats = node.stats();
        record("status", "active", host, u64::from(is_active || !has_roster()));
        record("status", "evictions", host, stats.evictions);
        record("status", "suspended", host, stats.suspended.as_millis().try_into().unwrap());
        sleep(Duration::from_secs(1)).await;
    }
}

fn record(kind: &str, name: &str, host: usize, value: u64) {
    static FILE: LazyLock<File> =
        LazyLock::new(|| File::options().append(true).create(true).open(PATH).unwrap());
    let line = format!("{kind} {name} {host} {value} {}\n", now().as_micros());
    (&*FILE).write_all(line.as_bytes()).unwrap();
}

/// Returns the time on the wall clock, which all processes share.
pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap()
}

/// The test's view of the records.
pub(crate) struct Records {
    reader: BufReader<File>,
    line: String,
    /// The activation that has last answered for each name.
    answers: BTreeMap<String, Activation>,
    /// The highest token that was polled for each name.
    tokens: BTreeMap<String, u64>,
    /// The number of polls of each activation after its successor had started.
    late_polls: BTreeMap<(String, u64), usize>,
    status: BTreeMap<(String, usize), u64>,
    /// The time of the latest answer for each name.
    answered_at: BTreeMap<String, Duration>,
    /// The longest time between two answers for the same name.
    longest_gap: Duration,
}

/// An instance of the singleton or an entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Activation {
    pub(crate) host: usize,
    token: u64,
    /// The time of the first answer.
    pub(crate) since: Duration,
}

impl Records {
    pub(crate) fn open() -> Self {
        Self {
            reader: BufReader::new(
                File::options().read(true).append(true).create(true).open(PATH).unwrap(),
            ),
            line: String::new(),
            answers: BTreeMap::new(),
            tokens: BTreeMap::new(),
            late_polls: BTreeMap::new(),
            status: BTreeMap::new(),
            answered_at: BTreeMap::new(),
            longest_gap: Duration::ZERO,
        }
    }

    /// Waits until the roster is active on all hosts, and no activation has changed for 3 s.
    pub(crate) async fn wait_until_steady(&mut self, hosts: &[usize]) {
        self.status.clear();
        self.wait_until("a steady cluster", |records| {
            let is_active = |host: &usize| records.status("active", *host) == 1;
            let is_old = |activation: &Activation| activation.since + STEADY_PERIOD < now();
            hosts.iter().all(is_active)
                && records.answers.len() > ENTITIES
                && records.answers.values().all(is_old)
        })
        .await;
    }

    /// Waits until no activation is left on `host`. Returns the new activations by name.
    pub(crate) async fn wait_until_moved(
        &mut self,
        before: &BTreeMap<String, Activation>,
        host: usize,
    ) -> BTreeMap<String, Activation> {
        let lost = before.iter().filter(|(_, activation)| activation.host == host);
        let mut lost = BTreeMap::from_iter(lost.map(|(name, old)| (name.clone(), *old)));
        assert!(!lost.is_empty(), "nothing runs on host {host}");
        let mut moved = BTreeMap::new();
        self.wait_until("the failover", |records| {
            lost.retain(|name, old| {
                let current = records.answers[name];
                current.token == old.token || moved.insert(name.clone(), current).is_some()
            });
            lost.is_empty()
        })
        .await;
        moved
    }

    /// Returns the activation that has last answered for each name.
    pub(crate) fn activations(&mut self) -> BTreeMap<String, Activation> {
        self.catch_up();
        self.answers.clone()
    }

    /// Returns the latest value that a host has reported under this name.
    pub(crate) fn status(&self, name: &str, host: usize) -> u64 {
        self.status.get(&(name.to_owned(), host)).copied().unwrap_or_default()
    }

    /// Returns the highest number of times that an activation was polled after its successor.
    pub(crate) fn late_polls(&mut self) -> usize {
        self.catch_up();
        self.late_polls.values().copied().max().unwrap_or_default()
    }

    /// Returns the longest time without an answer from some target, since the previous call.
    pub(crate) fn take_longest_gap(&mut self) -> Duration {
        self.catch_up();
        let open = self.answered_at.values().map(|at| now().saturating_sub(*at)).max();
        std::mem::take(&mut self.longest_gap).max(open.unwrap_or_default())
    }

    async fn wait_until(&mut self, description: &str, mut is_done: impl FnMut(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(90);
        loop {
            self.catch_up();
            if is_done(self) {
                return;
            }
            assert!(Instant::now() < deadline, "timed out waiting for {description}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn catch_up(&mut self) {
        while self.reader.read_line(&mut self.line).unwrap() > 0 && self.line.ends_with('\n') {
            let line = std::mem::take(&mut self.line);
            let [kind, name, host, value, time] = line.split_whitespace().collect::<Vec<_>>()[..]
            else {
                panic!("{line}")
            };
            let host = host.parse().unwrap();
            let value = value.parse().unwrap();
            let time = Duration::from_micros(time.parse().unwrap());
            if kind == "answer" {
                let previous = self.answered_at.insert(name.to_owned(), time).unwrap_or(time);
                self.longest_gap = self.longest_gap.max(time.saturating_sub(previous));
            }
            match kind {
                "poll" if self.tokens.get(name).is_some_and(|highest| *highest > value) => {
                    *self.late_polls.entry((name.to_owned(), value)).or_default() += 1;
                }
                "poll" => drop(self.tokens.insert(name.to_owned(), value)),
                "answer" if self.answers.get(name).is_none_or(|last| last.token < value) => {
                    self.answers
                        .insert(name.to_owned(), Activation { host, token: value, since: time });
                }
                "status" => drop(self.status.insert((name.to_owned(), host), value)),
                _ => {}
            }
        }
    }
}

/// The host whose node sends the asks.
pub(crate) const OBSERVER: usize = 5;
/// The number of entities. With five hosts, each has some of them.
const ENTITIES: usize = 24;
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an ask takes under overload, where each of its steps waits for a worker.
const ASK_TIMEOUT: Duration = Duration::from_secs(30);
const STEADY_PERIOD: Duration = Duration::from_secs(3);
/// The file with the records. Each test has a private `/run`.
const PATH: &str = "/run/records";
/// The file that makes the nodes overload their runtimes.
pub(crate) const OVERLOAD: &str = "/run/overload";
