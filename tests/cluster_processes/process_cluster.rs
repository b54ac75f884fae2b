//! Multi-process test harness: runs each member in a child process, connects the members through a
//! mesh of proxies, and waits for their reported state.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tellwire::testkit::processes::{ProcessBuilder, ProcessError};
use tellwire::testkit::proxy::Mesh;
use tellwire::testkit::{Process, reserve_endpoint};
use tokio::task::JoinSet;

use crate::member;

/// The members of a scenario, identified by their index in [`NAMES`].
pub(crate) struct ProcessCluster {
    pub(crate) mesh: Mesh,
    children: BTreeMap<usize, MemberProcess>,
    /// The environment variables passed to every member.
    common_env: Vec<(&'static str, String)>,
    process: fn(&str) -> ProcessBuilder,
}

struct MemberProcess {
    process: Process,
    /// The member's last reported view of the cluster.
    view: String,
    /// The member's last reported entity shards.
    shards: String,
    /// The refusals that the member has reported and the test has not consumed yet.
    refusals: VecDeque<String>,
}

impl MemberProcess {
    fn new(process: Process) -> Self {
        Self { process, view: String::new(), shards: String::new(), refusals: VecDeque::new() }
    }

    /// Reads and records the member's next line of output.
    async fn read_line(&mut self, timeout: Duration) -> Result<(), ProcessError> {
        let line = self.process.line(|_| true, timeout).await?;
        if let Some(view) = line.strip_prefix("sees ") {
            self.view = view.to_owned();
        } else if let Some(shards) = line.strip_prefix("has ") {
            self.shards = shards.to_owned();
        } else if let Some(reason) = line.strip_prefix("refused ") {
            self.refusals.push_back(reason.to_owned());
        }
        Ok(())
    }

    /// Reads all pending output, so that a stale report is not mistaken for the current state.
    async fn catch_up(&mut self) {
        while self.read_line(Duration::ZERO).await.is_ok() {}
    }

    /// Reads output until `predicate` returns true.
    async fn read_until(&mut self, predicate: impl Fn(&Self) -> bool) -> Result<(), ProcessError> {
        while !predicate(self) {
            self.read_line(WAIT_TIMEOUT).await?;
        }
        Ok(())
    }
}

impl ProcessCluster {
    /// Creates a harness for `members` members. `process` builds the child process for a member's
    /// name.
    pub(crate) async fn new(members: usize, process: fn(&str) -> ProcessBuilder) -> Self {
        let mesh = Mesh::start(members).await.unwrap();
        Self { mesh, children: BTreeMap::new(), common_env: Vec::new(), process }
    }

    /// Sets an environment variable for every member started after this call.
    pub(crate) fn with(mut self, key: &'static str, value: impl ToString) -> Self {
        self.common_env.push((key, value.to_string()));
        self
    }

    /// Starts the members concurrently, and waits until they are listening.
    pub(crate) async fn start(&mut self, members: impl IntoIterator<Item = usize>) {
        let members: Vec<usize> = members.into_iter().collect();
        for member in &members {
            self.spawn(*member, &[]);
        }
        for member in members {
            self.wait_listening(member).await;
        }
    }

    /// Starts a member with additional environment variables.
    pub(crate) async fn start_with_env(&mut self, member: usize, env: &[(&'static str, &str)]) {
        self.spawn(member, env);
        self.wait_listening(member).await;
    }

    /// Commands a member to join through `seeds`.
    pub(crate) async fn join(&mut self, member: usize, seeds: &[usize]) {
        let seeds: String =
            seeds.iter().map(|seed| format!(" {}", self.mesh.endpoint(*seed))).collect();
        self.send_command(member, &format!("join{seeds}")).await;
    }

    /// Starts the members, joins them with the first two as seeds, and waits until all are `Up`.
    pub(crate) async fn form(&mut self, members: impl IntoIterator<Item = usize>) {
        let members: Vec<usize> = members.into_iter().collect();
        self.start(members.iter().copied()).await;
        for member in &members {
            self.join(*member, members.get(..2).unwrap_or(&members)).await;
        }
        self.wait_all_up(&members).await;
    }

    pub(crate) async fn send_command(&mut self, member: usize, command: &str) {
        self.child(member).process.say(command).await.unwrap();
    }

    /// Kills a member's process.
    pub(crate) async fn kill(&mut self, member: usize) {
        self.children.remove(&member).unwrap().process.kill().await.unwrap();
    }

    /// Kills the processes of several members concurrently.
    pub(crate) async fn kill_all(&mut self, members: impl IntoIterator<Item = usize>) {
        let mut kills = JoinSet::new();
        for member in members {
            let mut process = self.children.remove(&member).unwrap().process;
            kills.spawn(async move { process.kill().await.unwrap() });
        }
        kills.join_all().await;
    }

    pub(crate) async fn pause(&mut self, member: usize) {
        self.child(member).process.pause().await.unwrap();
    }

    pub(crate) async fn resume(&mut self, member: usize) {
        self.child(member).process.resume().await.unwrap();
    }

    /// Waits until a member's process exits successfully, and returns the reason why its membership
    /// ended.
    pub(crate) async fn wait_exit(&mut self, member: usize) -> String {
        let mut child = self.children.remove(&member).unwrap();
        let status = child.process.ended(WAIT_TIMEOUT).await.unwrap();
        let output = child.process.output();
        assert!(status.success(), "{} exited with {status}; output:\n{output}", NAMES[member]);
        let reason = output.lines().rev().find_map(|line| line.strip_prefix("stopped "));
        reason.unwrap_or("unknown reason").to_owned()
    }

    /// Returns a member's current view of the cluster.
    pub(crate) async fn view(&mut self, member: usize) -> String {
        let child = self.child(member);
        child.catch_up().await;
        child.view.clone()
    }

    /// Waits until a member reports a view that satisfies `predicate`, however briefly, and returns
    /// the view.
    pub(crate) async fn wait_for_view(
        &mut self,
        member: usize,
        description: &str,
        predicate: impl Fn(&str) -> bool,
    ) -> String {
        let waiting = self.child(member).read_until(|child| predicate(&child.view));
        match tokio::time::timeout(WAIT_TIMEOUT, waiting).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => panic!("{description}: {error}"),
            Err(_) => self.panic_with_explanations(description).await,
        }
        self.child(member).view.clone()
    }

    /// Waits until the cluster consists of exactly these members, all `Up` and converged. Returns
    /// their leader and cluster id.
    pub(crate) async fn wait_all_up(&mut self, members: &[usize]) -> String {
        let mut rows: Vec<String> =
            members.iter().map(|member| format!("{}=Up", NAMES[*member])).collect();
        rows.sort();
        self.wait_all_see(members, &rows.join(" ")).await
    }

    /// Waits until the current view of each member is `rows` and has converged. Returns the leader
    /// and cluster id, and panics if the members disagree on them.
    pub(crate) async fn wait_all_see(&mut self, members: &[usize], rows: &str) -> String {
        let expected = format!("{rows}; converged; ");
        let mut views = BTreeMap::new();
        for member in members {
            self.child(*member).catch_up().await;
            let view =
                self.wait_for_view(*member, &expected, |view| view.starts_with(&expected)).await;
            views.insert(view, NAMES[*member]);
        }
        assert_eq!(views.len(), 1, "the members disagree: {views:#?}");
        views.into_keys().next().unwrap().split_at(expected.len()).1.to_owned()
    }

    /// Waits until the members' shard counts, sorted in ascending order, equal `counts`. Returns
    /// each member's shard report.
    #[cfg(feature = "entities")]
    pub(crate) async fn wait_shard_counts(
        &mut self,
        members: &[usize],
        counts: &[usize],
    ) -> Vec<String> {
        let started = std::time::Instant::now();
        loop {
            let mut reports = Vec::new();
            let mut found = Vec::new();
            for member in members {
                let child = self.child(*member);
                child.catch_up().await;
                let count =
                    child.shards.split(' ').next().and_then(|count| count.parse::<usize>().ok());
                found.push(count.unwrap_or(0));
                reports.push(child.shards.clone());
            }
            found.sort_unstable();
            if found == counts {
                return reports;
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{found:?} shards instead of {counts:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until the member `observer` reports `member` as unreachable.
    pub(crate) async fn wait_unreachable(&mut self, observer: usize, member: usize) {
        let row = format!("{}=Up?", NAMES[member]);
        let contains_row = |view: &str| view.split([' ', ';']).any(|word| word == row);
        self.wait_for_view(observer, &format!("{row} seen"), contains_row).await;
    }

    /// Waits until a member reports a refusal, whether issued or received, and returns the reason.
    pub(crate) async fn next_refusal(&mut self, member: usize) -> String {
        let child = self.child(member);
        let waiting = child.read_until(|child| !child.refusals.is_empty());
        tokio::time::timeout(WAIT_TIMEOUT, waiting).await.unwrap().unwrap();
        child.refusals.pop_front().unwrap()
    }

    /// Returns the leader according to the member `observer`.
    pub(crate) async fn leader(&mut self, observer: usize) -> usize {
        let find_leader =
            |view: &str| NAMES.iter().position(|name| view.contains(&format!("; leader {name};")));
        let view =
            self.wait_for_view(observer, "a leader", |view| find_leader(view).is_some()).await;
        find_leader(&view).unwrap()
    }

    /// Returns the events that `member` received about the member `subject`, in order.
    ///
    /// Omits pairs of `Unreachable` and `Reachable`, because a busy machine can make a process
    /// briefly unreachable.
    pub(crate) fn events_about(&mut self, member: usize, subject: usize) -> Vec<String> {
        let output = self.child(member).process.output();
        let prefix = format!("told {} ", NAMES[subject]);
        let mut events = Vec::new();
        for event in output.lines().filter_map(|line| line.strip_prefix(&prefix)) {
            if event == "Reachable" {
                let position = events.iter().rposition(|event| event == "Unreachable");
                if let Some(position) = position {
                    events.remove(position);
                }
            } else {
                events.push(event.to_owned());
            }
        }
        events
    }

    /// Panics if any member has received a `Downed` event.
    pub(crate) fn assert_none_downed(&mut self) {
        for (number, child) in &self.children {
            let output = child.process.output();
            let is_downed = |line: &str| line.starts_with("told ") && line.ends_with(" Downed");
            let downed = output.lines().find(|line| is_downed(line));
            assert_eq!(downed, None, "at {}", NAMES[*number]);
        }
    }

    fn spawn(&mut self, member: usize, env: &[(&'static str, &str)]) {
        // The mesh keeps forwarding to the port after the process has exited, so this process holds
        // the reservation.
        let mut builder = (self.process)(NAMES[member])
            .env(member::LISTEN, reserve_endpoint("tcp"))
            .env(member::NAME, NAMES[member])
            .env(member::ENDPOINT, self.mesh.endpoint(member))
            .env(member::DETOURS, self.mesh.detours(member).to_string());
        let common = self.common_env.iter().map(|(key, value)| (*key, value.as_str()));
        for (key, value) in common.chain(env.iter().copied()) {
            builder = builder.env(key, value);
        }
        let child = MemberProcess::new(builder.start().unwrap());
        assert!(
            self.children.insert(member, child).is_none(),
            "{} is already running",
            NAMES[member]
        );
    }

    async fn wait_listening(&mut self, member: usize) {
        let process = &mut self.child(member).process;
        let line = process.line(|line| line.starts_with("at "), WAIT_TIMEOUT).await.unwrap();
        let port: u16 = line.split_at("at ".len()).1.parse().unwrap();
        self.mesh.set_target(member, ([127, 0, 0, 1], port).into());
    }

    fn child(&mut self, member: usize) -> &mut MemberProcess {
        let child = self.children.get_mut(&member);
        child.unwrap_or_else(|| panic!("{} is not running", NAMES[member]))
    }

    /// Panics with the output and the explanation of every member.
    async fn panic_with_explanations(&mut self, description: &str) {
        let mut text = format!("timed out waiting for {description}\n");
        for (number, child) in &mut self.children {
            drop(child.process.say("explain").await);
            drop(child.process.line(|line| line.starts_with("why a crash"), EXPLAIN_TIMEOUT).await);
            text += &format!("{}:\n{}\n", NAMES[*number], child.process.output());
        }
        panic!("{text}");
    }
}

pub(crate) const NAMES: [&str; 9] =
    ["ada", "bob", "cleo", "dan", "eve", "finn", "gus", "hal", "ivy"];
/// The timeout for each wait, which a passing test never reaches.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(1);
