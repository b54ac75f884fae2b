//! Multi-process test harness: runs each member in a child process, connects the members through a
//! mesh of proxies, and waits for their reported state.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tellwire::testkit::Process;
use tellwire::testkit::processes::{ProcessBuilder, ProcessError};
use tellwire::testkit::proxy::Mesh;
use tokio::task::JoinSet;

use crate::member;

/// The members of a scenario, identified by their index in [`NAMES`].
pub(crate) struct Stage {
    pub(crate) mesh: Mesh,
    actors: BTreeMap<usize, Actor>,
    /// The environment variables passed to every member.
    common: Vec<(&'static str, String)>,
    process: fn(&str) -> ProcessBuilder,
}

struct Actor {
    process: Process,
    /// The member's last reported view of the cluster.
    sees: String,
    /// The member's last reported entity shards.
    has: String,
    /// The refusals that the member has reported and the test has not consumed yet.
    refusals: VecDeque<String>,
}

impl Actor {
    fn new(process: Process) -> Self {
        Self { process, sees: String::new(), has: String::new(), refusals: VecDeque::new() }
    }

    /// Reads and records the member's next line of output.
    async fn hear(&mut self, limit: Duration) -> Result<(), ProcessError> {
        let line = self.process.line(|_| true, limit).await?;
        if let Some(sees) = line.strip_prefix("sees ") {
            self.sees = sees.to_owned();
        } else if let Some(has) = line.strip_prefix("has ") {
            self.has = has.to_owned();
        } else if let Some(why) = line.strip_prefix("refused ") {
            self.refusals.push_back(why.to_owned());
        }
        Ok(())
    }

    /// Reads all pending output, so that a stale report is not mistaken for the current state.
    async fn catch_up(&mut self) {
        while self.hear(Duration::ZERO).await.is_ok() {}
    }

    /// Reads output until `is_so` returns true.
    async fn hear_until(&mut self, is_so: impl Fn(&Self) -> bool) -> Result<(), ProcessError> {
        while !is_so(self) {
            self.hear(PATIENCE).await?;
        }
        Ok(())
    }
}

impl Stage {
    /// Creates a harness for `members` members. `process` builds the child process for a member's
    /// name.
    pub(crate) async fn new(members: usize, process: fn(&str) -> ProcessBuilder) -> Self {
        let mesh = Mesh::start(members).await.unwrap();
        Self { mesh, actors: BTreeMap::new(), common: Vec::new(), process }
    }

    /// Sets an environment variable for every member started after this call.
    pub(crate) fn with(mut self, key: &'static str, value: impl ToString) -> Self {
        self.common.push((key, value.to_string()));
        self
    }

    /// Starts the members concurrently, and waits until they are listening.
    pub(crate) async fn start(&mut self, members: impl IntoIterator<Item = usize>) {
        let members: Vec<usize> = members.into_iter().collect();
        for member in &members {
            self.spawn(*member, &[]);
        }
        for member in members {
            self.arrive(member).await;
        }
    }

    /// Starts a member with additional environment variables.
    pub(crate) async fn start_as(&mut self, member: usize, told: &[(&'static str, &str)]) {
        self.spawn(member, told);
        self.arrive(member).await;
    }

    /// Commands a member to join through `seeds`.
    pub(crate) async fn join(&mut self, member: usize, seeds: &[usize]) {
        let seeds: String =
            seeds.iter().map(|seed| format!(" {}", self.mesh.endpoint(*seed))).collect();
        self.say(member, &format!("join{seeds}")).await;
    }

    /// Starts the members, joins them with the first two as seeds, and waits until all are `Up`.
    pub(crate) async fn form(&mut self, members: impl IntoIterator<Item = usize>) {
        let members: Vec<usize> = members.into_iter().collect();
        self.start(members.iter().copied()).await;
        for member in &members {
            self.join(*member, members.get(..2).unwrap_or(&members)).await;
        }
        self.all_up(&members).await;
    }

    pub(crate) async fn say(&mut self, member: usize, order: &str) {
        self.actor(member).process.say(order).await.unwrap();
    }

    /// Kills a member's process.
    pub(crate) async fn kill(&mut self, member: usize) {
        self.actors.remove(&member).unwrap().process.kill().await.unwrap();
    }

    /// Kills the processes of several members concurrently.
    pub(crate) async fn kill_all(&mut self, members: impl IntoIterator<Item = usize>) {
        let mut kills = JoinSet::new();
        for member in members {
            let mut process = self.actors.remove(&member).unwrap().process;
            kills.spawn(async move { process.kill().await.unwrap() });
        }
        kills.join_all().await;
    }

    pub(crate) async fn pause(&mut self, member: usize) {
        self.actor(member).process.pause().await.unwrap();
    }

    pub(crate) async fn resume(&mut self, member: usize) {
        self.actor(member).process.resume().await.unwrap();
    }

    /// Waits until a member's process exits successfully, and returns the reason why its membership
    /// ended.
    pub(crate) async fn ended(&mut self, member: usize) -> String {
        let mut actor = self.actors.remove(&member).unwrap();
        let status = actor.process.ended(PATIENCE).await.unwrap();
        let output = actor.process.output();
        assert!(status.success(), "{} has ended with {status}; it said:\n{output}", NAMES[member]);
        let why = output.lines().rev().find_map(|line| line.strip_prefix("stopped "));
        why.unwrap_or("for no reason").to_owned()
    }

    /// Returns a member's current view of the cluster.
    pub(crate) async fn sees(&mut self, member: usize) -> String {
        let actor = self.actor(member);
        actor.catch_up().await;
        actor.sees.clone()
    }

    /// Waits until a member reports a view that satisfies `is_so`, however briefly, and returns the
    /// view.
    pub(crate) async fn until(
        &mut self,
        member: usize,
        what: &str,
        is_so: impl Fn(&str) -> bool,
    ) -> String {
        let waiting = self.actor(member).hear_until(|actor| is_so(&actor.sees));
        match tokio::time::timeout(PATIENCE, waiting).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => panic!("{what}: {error}"),
            Err(_) => self.explain(what).await,
        }
        self.actor(member).sees.clone()
    }

    /// Waits until the cluster consists of exactly these members, all `Up` and converged. Returns
    /// their leader and cluster id.
    pub(crate) async fn all_up(&mut self, members: &[usize]) -> String {
        let mut rows: Vec<String> =
            members.iter().map(|member| format!("{}=Up", NAMES[*member])).collect();
        rows.sort();
        self.all_see(members, &rows.join(" ")).await
    }

    /// Waits until the current view of each member is `rows` and has converged. Returns the leader
    /// and cluster id, and panics if the members disagree on them.
    pub(crate) async fn all_see(&mut self, members: &[usize], rows: &str) -> String {
        let wanted = format!("{rows}; converged; ");
        let mut agreed = BTreeMap::new();
        for member in members {
            self.actor(*member).catch_up().await;
            let sees = self.until(*member, &wanted, |sees| sees.starts_with(&wanted)).await;
            agreed.insert(sees, NAMES[*member]);
        }
        assert_eq!(agreed.len(), 1, "they disagree: {agreed:#?}");
        agreed.into_keys().next().unwrap().split_at(wanted.len()).1.to_owned()
    }

    /// Waits until the members' shard counts, sorted in ascending order, equal `counts`. Returns
    /// each member's shard report.
    #[cfg(feature = "entities")]
    pub(crate) async fn has_shards(&mut self, members: &[usize], counts: &[usize]) -> Vec<String> {
        let begun = std::time::Instant::now();
        loop {
            let (mut has, mut found) = (Vec::new(), Vec::new());
            for member in members {
                let actor = self.actor(*member);
                actor.catch_up().await;
                let count =
                    actor.has.split(' ').next().and_then(|count| count.parse::<usize>().ok());
                found.push(count.unwrap_or(0));
                has.push(actor.has.clone());
            }
            found.sort_unstable();
            if found == counts {
                return has;
            }
            assert!(begun.elapsed() < PATIENCE, "{found:?} shards instead of {counts:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until the member `by` reports `member` as unreachable.
    pub(crate) async fn lost(&mut self, by: usize, member: usize) {
        let row = format!("{}=Up?", NAMES[member]);
        let sees_it = |sees: &str| sees.split([' ', ';']).any(|word| word == row);
        self.until(by, &format!("{row} seen"), sees_it).await;
    }

    /// Waits until a member reports a refusal, whether issued or received, and returns the reason.
    pub(crate) async fn refused(&mut self, member: usize) -> String {
        let actor = self.actor(member);
        let waiting = actor.hear_until(|actor| !actor.refusals.is_empty());
        tokio::time::timeout(PATIENCE, waiting).await.unwrap().unwrap();
        actor.refusals.pop_front().unwrap()
    }

    /// Returns the leader according to the member `by`.
    pub(crate) async fn leader(&mut self, by: usize) -> usize {
        let is_led =
            |sees: &str| NAMES.iter().position(|name| sees.contains(&format!("; leader {name};")));
        let sees = self.until(by, "a leader", |sees| is_led(sees).is_some()).await;
        is_led(&sees).unwrap()
    }

    /// Returns the events that `member` received about the member `of`, in order.
    ///
    /// Omits pairs of `Unreachable` and `Reachable`, because a busy machine can make a process
    /// briefly unreachable.
    pub(crate) fn told(&mut self, member: usize, of: usize) -> Vec<String> {
        let output = self.actor(member).process.output();
        let prefix = format!("told {} ", NAMES[of]);
        let mut course = Vec::new();
        for told in output.lines().filter_map(|line| line.strip_prefix(&prefix)) {
            if told == "Reachable" {
                let lost = course.iter().rposition(|told| told == "Unreachable");
                lost.into_iter().for_each(|lost| drop(course.remove(lost)));
            } else {
                course.push(told.to_owned());
            }
        }
        course
    }

    /// Panics if any member has received a `Downed` event.
    pub(crate) fn nobody_downed(&mut self) {
        for (number, actor) in &self.actors {
            let output = actor.process.output();
            let is_downed = |line: &str| line.starts_with("told ") && line.ends_with(" Downed");
            let downed = output.lines().find(|line| is_downed(line));
            assert_eq!(downed, None, "at {}", NAMES[*number]);
        }
    }

    fn spawn(&mut self, member: usize, told: &[(&'static str, &str)]) {
        let mut builder = (self.process)(NAMES[member])
            .env(member::NAME, NAMES[member])
            .env(member::ENDPOINT, self.mesh.endpoint(member))
            .env(member::DETOURS, self.mesh.detours(member).to_string());
        let common = self.common.iter().map(|(key, value)| (*key, value.as_str()));
        for (key, value) in common.chain(told.iter().copied()) {
            builder = builder.env(key, value);
        }
        let actor = Actor::new(builder.start().unwrap());
        assert!(self.actors.insert(member, actor).is_none(), "{} runs", NAMES[member]);
    }

    async fn arrive(&mut self, member: usize) {
        let process = &mut self.actor(member).process;
        let line = process.line(|line| line.starts_with("at "), PATIENCE).await.unwrap();
        let port: u16 = line.split_at("at ".len()).1.parse().unwrap();
        self.mesh.set_target(member, ([127, 0, 0, 1], port).into());
    }

    fn actor(&mut self, member: usize) -> &mut Actor {
        let actor = self.actors.get_mut(&member);
        actor.unwrap_or_else(|| panic!("{} does not run", NAMES[member]))
    }

    /// Panics with the output and the explanation of every member.
    async fn explain(&mut self, what: &str) {
        let mut text = format!("too late: {what}\n");
        for (number, actor) in &mut self.actors {
            drop(actor.process.say("explain").await);
            drop(actor.process.line(|line| line.starts_with("why a crash"), MOMENT).await);
            text += &format!("{}:\n{}\n", NAMES[*number], actor.process.output());
        }
        panic!("{text}");
    }
}

pub(crate) const NAMES: [&str; 9] =
    ["ada", "bob", "cleo", "dan", "eve", "finn", "gus", "hal", "ivy"];
/// The timeout for each wait, which a passing test never reaches.
const PATIENCE: Duration = Duration::from_secs(30);
const MOMENT: Duration = Duration::from_secs(1);
