//! Helpers for assertions on diagnostics, and tests of their appearance in metrics, JSON and logs.

use std::fmt::Display;
use std::time::Duration;

use serde_json::{Value, json};
use tellwire::Node;
use tellwire::Store;
use tellwire::admin::Admin;
use tellwire::diagnostic::{Code, Diagnostic, group};
use tellwire::node::Context;
use tellwire::testkit::Network;
use tellwire::testkit::proxy::Cut;
use tokio::time::{Instant, sleep};

use crate::common::{LONG, until, within};
use crate::dashboard::get;
use crate::root_causes::{Log, causes, manual_downing};
use crate::{Shop, tellwire, text};

/// A pattern for a group of diagnostics. Each group is displayed as a single line.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expected {
    code: Code,
    subjects: Vec<String>,
    cause: Option<Code>,
    texts: Vec<String>,
}

/// Returns a pattern that matches any diagnostic with this code.
pub(crate) fn problem(code: Code) -> Expected {
    Expected { code, ..Expected::default() }
}

impl Expected {
    /// Adds a subject. A pattern with subjects matches exactly those subjects.
    pub(crate) fn about(mut self, subject: impl Display) -> Self {
        self.subjects.push(subject.to_string());
        self.subjects.sort();
        self
    }

    pub(crate) fn caused_by(self, cause: Code) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// Requires a text in the line of each diagnostic.
    pub(crate) fn mentioning(mut self, text: impl Display) -> Self {
        self.texts.push(text.to_string());
        self
    }

    /// Returns whether the problem is reported, possibly among others.
    pub(crate) fn is_among(&self, all: &[Diagnostic]) -> bool {
        let found = all.iter().filter(|diagnostic| self.matches(diagnostic));
        let mut subjects = Vec::from_iter(found.map(|diagnostic| diagnostic.subject.name.clone()));
        subjects.sort();
        !subjects.is_empty() && (self.subjects.is_empty() || subjects == self.subjects)
    }

    /// Returns whether the diagnostics form a single line, and the line reports this problem.
    pub(crate) fn is_only(&self, all: &[Diagnostic]) -> bool {
        group(all).len() == 1
            && all.iter().all(|diagnostic| self.matches(diagnostic))
            && self.is_among(all)
    }

    #[track_caller]
    pub(crate) fn assert_only(&self, all: &[Diagnostic]) {
        assert!(self.is_only(all), "expected only {self:?}, found {all:#?}");
    }

    #[track_caller]
    pub(crate) fn assert_among(&self, all: &[Diagnostic]) {
        assert!(self.is_among(all), "expected {self:?}, found {all:#?}");
    }

    /// Waits until `source` reports this problem and no other.
    pub(crate) async fn wait_only(&self, source: impl Source) {
        wait_for(source, |all| self.is_only(all)).await;
    }

    /// Waits until `source` reports this problem.
    pub(crate) async fn wait_among(&self, source: impl Source) {
        wait_for(source, |all| self.is_among(all)).await;
    }

    fn matches(&self, found: &Diagnostic) -> bool {
        found.code == self.code
            && self.cause.is_none_or(|cause| found.cause == Some(cause))
            && self.texts.iter().all(|text| found.to_string().contains(text))
    }
}

/// A node, an admin client, or the arguments of `tellwire explain`.
pub(crate) trait Source: Copy {
    async fn current(self) -> Vec<Diagnostic>;
}

impl Source for &Admin {
    async fn current(self) -> Vec<Diagnostic> {
        self.diagnostics().await.unwrap()
    }
}

impl Source for &Node {
    async fn current(self) -> Vec<Diagnostic> {
        Admin::new(self, &self.address()).unwrap().current().await
    }
}

impl<const N: usize> Source for [&str; N] {
    async fn current(self) -> Vec<Diagnostic> {
        explain(&self).await
    }
}

/// Runs an `explain` command with `--json`, checks its exit code, and returns all diagnostics.
pub(crate) async fn explain(arguments: &[&str]) -> Vec<Diagnostic> {
    let output = tellwire(&[arguments, &["--json"]].concat()).await;
    let responses: Vec<Value> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", text(&output.stderr)));
    let all = responses.iter().flat_map(|response| response["diagnostics"].as_array().unwrap());
    let all =
        Vec::from_iter(all.map(|diagnostic| serde_json::from_value(diagnostic.clone()).unwrap()));
    assert_eq!(output.status.code(), Some(i32::from(!all.is_empty())), "{all:#?}");
    all
}

/// Polls `source` until its diagnostics satisfy `condition`.
pub(crate) async fn wait_for(source: impl Source, condition: impl Fn(&[Diagnostic]) -> bool) {
    let deadline = Instant::now() + LONG;
    loop {
        let all = source.current().await;
        if condition(&all) {
            return;
        }
        assert!(Instant::now() < deadline, "unexpected diagnostics: {all:#?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the warnings in the log that carry this code.
pub(crate) fn warnings(log: &Log, code: Code) -> Vec<String> {
    logged(log, "WARN ", code)
}

/// Returns the lines in the log that report the end of a problem with this code.
pub(crate) fn resolutions(log: &Log, code: Code) -> Vec<String> {
    logged(log, "INFO message=resolved: ", code)
}

fn logged(log: &Log, prefix: &str, code: Code) -> Vec<String> {
    let field = format!("code={code}");
    let mut lines = log.lines();
    lines.retain(|line| line.starts_with(prefix) && line.split(' ').any(|word| word == field));
    lines
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts three members, and partitions the last one from the others.
async fn partitioned() -> Shop {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("an unreachable member", || !cluster.state().unreachable().is_empty()).await;
    shop
}

#[tokio::test(flavor = "multi_thread")]
async fn diagnostics_metric_rises_and_falls_with_the_problem() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    let page = shop.nodes[0].page_address().unwrap();
    let reaches = async |count: usize| {
        let line = format!("\ntellwire_diagnostics{{code=\"member.unreachable\"}} {count}\n");
        while !get(page, "/metrics", "x").await.contains(&line) {
            sleep(POLL_INTERVAL).await;
        }
    };
    shop.when_up(3).await;
    within("the initial value", reaches(0)).await;
    shop.mesh.split(&[0], Cut::Silent);
    within("one for each unreachable member", reaches(2)).await;
    shop.mesh.heal();
    within("the metric to fall", reaches(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_prints_codes_in_json_and_text() {
    let shop = partitioned().await;
    let first = shop.address(0);
    let output = tellwire(&["-n", &first, "explain", "--json"]).await;
    let responses: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(responses[0]["node"], first);
    assert_eq!(responses[1]["diagnostics"], json!([]), "the problem is reported once: {responses}");
    let [found] = &responses[0]["diagnostics"].as_array().unwrap()[..] else {
        panic!("{responses}")
    };
    assert_eq!(found["code"], "member.unreachable");
    assert_eq!(found["subject"], json!({ "kind": "node", "name": shop.address(2) }));
    let message = found["message"].as_str().unwrap();
    assert!(responses[0]["problems"][0].as_str().unwrap().contains(message), "{responses}");

    let lines = causes(&tellwire(&["-n", &first, "explain"]).await.stdout);
    assert!(matches!(&lines[..], [line] if line.ends_with(" [member.unreachable]")), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn lasting_problem_logs_start_and_resolution_with_its_code() {
    let (log, _guard) = Log::start();
    let network = Network::builder(1).start().await.unwrap();
    let node = network.node(0).unwrap();
    let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append(&1).await.unwrap();
    let follower = orders.follow(&node.resolve("/user/till").unwrap()).start().unwrap();
    sleep(Duration::from_secs(5)).await;
    node.spawn("/user/till", async |_: u64, _: &mut Context| {}).unwrap();
    assert!(follower.when_confirmed(1).await);

    let code = Code::JournalFollowerStalled;
    let event = format!("{} code={code} subject=orders", code.title());
    let lines = [warnings(&log, code), resolutions(&log, code)].concat();
    let [start, end] = &lines[..] else { panic!("{:#?}", log.lines()) };
    assert!(start.starts_with(&format!("WARN message={event} reason=")), "{start}");
    assert!(start.contains("/user/till") && start.contains(" detail="), "{start}");
    assert!(end.starts_with(&format!("INFO message=resolved: {event} reason=")), "{end}");
    assert!(end.contains(" duration="), "{end}");
}

/// Pins the wording of typical diagnostics. Other tests assert on codes.
#[tokio::test(flavor = "multi_thread")]
async fn typical_problems_match_wording_snapshot() {
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(2).await;
    let node = &shop.nodes[0];
    node.spawn("/user/cart", async |count: u32, _: &mut Context| assert_ne!(count, 0)).unwrap();
    node.resolve("/user/cart").unwrap().tell(&0_u32).unwrap();
    node.spawn("/user/printer", async |_: u32, _: &mut Context| Err::<(), _>("no paper")).unwrap();
    let bills = node.journal::<u32>("bills", &Store::in_memory()).unwrap();
    let printer = node.resolve("/user/printer").unwrap();
    let _follower = bills.follow(&printer).max_attempts(1).start().unwrap();
    bills.append(&1).await.unwrap();
    shop.mesh.split(&[1], Cut::Silent);
    wait_for(node, |all| all.len() == 3).await;

    let mut all = node.current().await;
    // The link error of the unreachable member depends on timing.
    all[0].detail = None;
    let lines = group(&all).into_iter().map(|line| format!("{} [{}]", line.text, line.code));
    let lines =
        lines.map(|line| line.replace(&shop.address(0), "A").replace(&shop.address(1), "B"));
    assert_eq!(
        Vec::from_iter(lines),
        [
            "B: unreachable: blocks convergence [member.unreachable]",
            "A/user/cart: panicked and has not been replaced [actor.panicked]",
            "journal `bills`: A/user/printer has records that were parked after repeated failures, \
             in the store of A (1 record; see `tellwire parked` on A) [journal.records_parked]",
        ]
    );
}
