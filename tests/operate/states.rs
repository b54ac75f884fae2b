//! Tests of the commands for stored states.

use std::convert::Infallible;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::admin::{Admin, StateFilter, StateText};
use tellwire::codec::{Bincode, RemoteMessage};
use tellwire::entity::{Collection, Task};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::settings::{Preset, Settings};
use tellwire::testkit::Postgres;
use tellwire::time::Schedule;
use tellwire::{Node, Store};
use tellwire_json::Json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::Shop;
use crate::command_line::{run_err, run_ok};
use crate::common::{LONG, within};
use crate::dashboard::get;
use crate::root_causes::Log;
use crate::stored_messages::wait_until;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Order {
    status: String,
    token: u128,
}

/// A state without the JSON codec.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Pin(u8);

tellwire::remote_messages! {
    table STATES, codecs = [Bincode, Json];
    "operate.v1.Order" => Order,
    "operate.v1.Pin" => Pin { codec = Bincode },
}

/// A task that never ends.
struct Charge;

impl Task for Charge {
    const KIND: &'static str = "charge";
    type Input = ();
    type Output = ();
    type Error = Infallible;

    async fn run(&self, (): (), _: u128, _: &mut Context) -> Result<(), Infallible> {
        std::future::pending().await
    }
}

/// Two members. The first hosts the orders, and the commands go to the second.
pub(crate) struct Orders {
    pub(crate) shop: Shop,
    pub(crate) store: Store,
}

/// Sets the status, unless it is empty, and replies with the status.
async fn handle(order: &mut Order, status: String, cx: &mut Context) {
    if status == "charging" {
        cx.start_task::<Charge>(&(), &String::new()).unwrap();
    }
    if !status.is_empty() {
        let seconds = 4_107_542_400 + status.parse().unwrap_or(0);
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        cx.set_reminder("expire", Schedule::at(time), &String::new()).unwrap();
        *order = Order { status, token: u128::MAX };
    }
    cx.reply(&order.status).unwrap();
}

impl Orders {
    pub(crate) async fn start(change: fn(NodeBuilder) -> NodeBuilder) -> Self {
        Self::on(Shop::start(2, |_, builder| change(builder)).await, Store::in_memory()).await
    }

    async fn on(shop: Shop, store: Store) -> Self {
        shop.when_up(2).await;
        let orders = shop.nodes[0].entities_with("order", Order::default(), handle);
        let orders = orders.index("status", |order: &Order| [order.status.clone()]);
        orders.persist_in(&store).start().unwrap();
        let orders = Self { shop, store };
        orders.wait_for_host("order").await;
        orders
    }

    pub(crate) async fn add_kind<S: RemoteMessage + Clone + Default>(&self, kind: &str) {
        let ignore = async |_: &mut S, (): (), _: &mut Context| {};
        let builder = self.shop.nodes[0].entities_with(kind, S::default(), ignore);
        builder.persist_in(&self.store).readable().start().unwrap();
        self.wait_for_host(kind).await;
    }

    /// Starts the kind `archive`, whose entity `ada` has 25 orders with this status.
    pub(crate) async fn add_archive(&self, status: &str) {
        const ORDERS: Collection<u64, Order> = Collection::new("orders");
        let fill = async |_: &mut u64, status: String, cx: &mut Context| {
            for id in 0..25 {
                cx.rows(ORDERS)
                    .put(id, &Order { status: status.clone(), token: u128::MAX })
                    .unwrap();
            }
            cx.reply(&())
        };
        let archives = self.shop.nodes[0].entities_with("archive", 0_u64, fill);
        archives.persist_in(&self.store).collection(ORDERS).start().unwrap();
        self.wait_for_host("archive").await;
        let archive = self.shop.nodes[1].entity("archive", "ada");
        archive.ask::<_, ()>(&status.to_owned(), LONG).await.unwrap();
    }

    pub(crate) async fn wait_for_host(&self, kind: &str) {
        let admin = self.admin();
        wait_until("a host", async || matches!(admin.location(kind, "a").await, Ok(Some(_)))).await;
    }

    pub(crate) async fn wait_for_index(&self) {
        let mut filter = StateFilter::default();
        filter.index = Some("status".to_owned());
        let admin = self.admin();
        wait_until("the index", async || admin.states("order", filter.clone()).await.is_ok()).await;
    }

    fn admin(&self) -> Admin {
        Admin::new(&self.shop.nodes[0], &self.shop.nodes[1].address()).unwrap()
    }

    pub(crate) async fn set(&self, key: &str, status: &str) -> String {
        self.shop.nodes[1].entity("order", key).ask(&status.to_owned(), LONG).await.unwrap()
    }

    pub(crate) async fn text(&self, command: &str) -> String {
        run_ok(&arguments(&self.shop.address(1), command)).await
    }

    pub(crate) async fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{command} --json")).await).unwrap()
    }

    async fn code(&self, command: &str) -> i32 {
        run_err(&arguments(&self.shop.address(1), command)).await.0
    }

    pub(crate) fn spawn(&self, command: &str) -> Child {
        let mut process = Command::new(env!("CARGO_BIN_EXE_tellwire"));
        process.args(arguments(&self.shop.address(1), command)).kill_on_drop(true);
        process.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
    }

    /// Returns the start of a command that edits the current version of an order.
    async fn edit(&self, key: &str) -> String {
        let state = self.json(&format!("state order {key}")).await;
        format!("state order {key} --if-version {}", state["version"].as_str().unwrap())
    }
}

pub(crate) fn arguments<'a>(node: &'a str, command: &'a str) -> Vec<&'a str> {
    ["-n", node].into_iter().chain(command.split(' ')).collect()
}

fn keys(rows: &Value) -> Vec<&str> {
    rows.as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn state_lists_the_rows_of_a_collection() {
    let orders = Orders::start(|builder| builder).await;
    orders.add_archive("paid").await;
    assert_eq!(orders.json("state archive ada").await["collections"], json!(["orders"]));
    let page = orders.json("state archive ada --rows orders --reverse --limit 2 --after 10").await;
    assert_eq!((&page["rows"][0]["id"], &page["next"]), (&json!("9"), &json!("8")));
    assert_eq!(page["rows"][1]["value"]["status"], "paid");
    let text = orders.text("state archive ada --rows orders").await;
    assert_eq!(text.matches(&u128::MAX.to_string()).count(), 25, "{text}");
    assert_eq!(orders.code("state archive ada --rows other").await, 4);
    assert_eq!(orders.code("state archive ada --rows orders --after x").await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_cell_is_printed_whole_and_does_not_widen_its_table() {
    let orders = Orders::start(|builder| builder).await;
    let status = "x".repeat(70_000);
    orders.add_archive(&status).await;
    assert!(orders.text("state archive ada --rows orders --limit 1").await.contains(&status));

    let key = "k".repeat(500);
    orders.set(&key, "paid").await;
    orders.set("a", "paid").await;
    let table = orders.text("states order").await;
    assert_eq!(table.lines().filter(|row| row.len() > key.len()).count(), 1, "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn states_are_listed_by_index_and_in_pages() {
    let orders = Orders::start(|builder| builder).await;
    for (key, status) in [("a", "paid"), ("b", "new"), ("c", "packed"), ("d", "paid")] {
        orders.set(key, status).await;
    }
    assert_eq!(orders.json("reindex order").await, json!(["status"]));
    orders.wait_for_index().await;
    for (options, expected) in [
        ("--equals paid", "ad"),
        ("--prefix pa --reverse", "dac"),
        ("--from new --before paid", "bc"),
        ("--from z --before a", ""),
    ] {
        let listing = orders.json(&format!("states order --index status {options}")).await;
        assert_eq!(keys(&listing["states"]).concat(), expected, "{options}");
    }
    let first = orders.json("states order --limit 3").await;
    let cursor = first["next"].as_str().unwrap();
    let second = orders.json(&format!("states order --cursor {cursor}")).await;
    let mut all = [keys(&first["states"]), keys(&second["states"])].concat();
    all.sort_unstable();
    assert_eq!((&*all.concat(), &second["next"]), ("abcd", &Value::Null));
    assert_eq!(first["states"][0]["wire_name"], "bincode:operate.v1.Order");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_and_dashboard_show_the_version_of_an_oversized_state() {
    let orders = Orders::start(|builder| {
        let mut settings = Settings::from(Preset::Local);
        settings.inbound.max_message = 64 << 10;
        builder.settings(settings).dashboard_states()
    })
    .await;
    orders.add_kind::<String>("note").await;
    let admin = orders.admin();
    // The note fits into a message, but JSON escapes each of its control characters.
    let text = "01".repeat(20 << 10);
    let state = StateText::Hex(format!("fb0050{text}"));
    assert!(admin.replace_state("note", "ada", 0, state).await.unwrap());
    let version = admin.state("note", "ada").await.unwrap().version;

    let text = orders.text("state note ada").await;
    assert!(text.contains(&version.to_string()) && text.contains("20483 B"), "{text}");
    let node = &orders.shop.nodes[1];
    let read = json!({ "state": { "key": "ada" } });
    let response = crate::state_page::respond(node, "localhost", "note", &read).await;
    assert!(response.contains(&version.to_string()), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_commands_change_nothing() {
    let orders = Orders::start(|builder| builder).await;
    for (command, expected) in [
        ("states unknown", 4),
        ("states order --index unknown", 4),
        ("states order --cursor x", 4),
        ("states order --prefix a", 2),
        ("state order ", 4),
        ("state order a --delete", 2),
        ("state order a --if-version 0", 2),
        ("state order a --if-version 0 --follow", 2),
        ("state order a --if-version 0 --hex", 2),
        ("state order a --if-version 0 --delete --replace 1", 2),
        ("state order a --if-version 0 --replace {", 2),
        ("state order a --if-version 0 --replace {}", 4),
        ("state order a --if-version 0 --replace ff --hex", 4),
    ] {
        assert_eq!(orders.code(command).await, expected, "{command}");
    }
    assert_eq!(orders.json("state order a").await, json!({ "version": "0", "bytes": 0 }));
}

#[tokio::test(flavor = "multi_thread")]
async fn edit_with_a_stale_version_is_refused() {
    let orders = Orders::start(|builder| builder).await;
    orders.set("a", "new").await;
    let stale = orders.edit("a").await;
    orders.set("a", "paid").await;
    for change in [REPLACE, "--delete"] {
        assert_eq!(orders.code(&format!("{stale} {change}")).await, 4, "{change}");
    }
    assert_eq!(orders.set("a", "").await, "paid");
    for (change, status) in [(REPLACE, "repaired"), ("--delete", "")] {
        assert_eq!(orders.json(&format!("{} {change}", orders.edit("a").await)).await, true);
        assert_eq!(orders.set("a", "").await, status);
    }
    assert_eq!(orders.json("pending order a").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn erase_also_cancels_the_tasks_of_the_entity() {
    let orders = Orders::start(|builder| builder).await;
    orders.shop.nodes[0].tasks_of(Charge).persist_in(&orders.store).start().unwrap();
    orders.wait_for_host("charge").await;
    orders.set("a", "charging").await;
    let has_task = async || orders.json("pending charge").await.to_string().contains("v1.Task");
    assert_eq!(orders.code("state order a --if-version 1 --erase").await, 4);
    assert!(has_task().await);
    assert_eq!(orders.json(&format!("{} --erase", orders.edit("a").await)).await, true);
    assert!(!has_task().await);
    assert_eq!(orders.json("pending order a").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_state_is_escaped_and_is_valid_input() {
    let orders = Orders::start(|builder| builder).await;
    let hostile = "\u{1b}[2J\u{9b}\u{7f}\u{202e}\r\"\\";
    orders.set(hostile, hostile).await;
    orders.wait_for_index().await;
    let show = format!("state order {hostile}");
    for command in
        [&show, &format!("{show} --json"), "states order --index status", "pending order"]
    {
        let output = orders.text(command).await;
        assert!(output.chars().all(|letter| matches!(letter, ' '..='~' | '\n')), "{output:?}");
    }
    let input = format!("\u{feff}{}", orders.text(&show).await.split_once('\n').unwrap().1);
    let mut process = orders.spawn("state order copy --if-version 0 --replace -");
    process.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    assert!(process.wait().await.unwrap().success());
    assert_eq!(orders.text("state order copy").await, orders.text(&show).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn primitive_binary_large_and_undecodable_states_are_replaced() {
    let orders = Orders::start(|builder| builder).await;
    orders.add_kind::<i64>("balance").await;
    orders.add_kind::<Pin>("pin").await;
    orders.add_kind::<String>("note").await;
    orders.text("state balance a --if-version 0 --replace -5").await;
    assert_eq!(orders.json("state balance a").await["state"], -5);
    assert_eq!(orders.code("state pin a --if-version 0 --replace 256").await, 4);
    orders.text("state pin a --if-version 0 --replace 2A --hex").await;
    assert_eq!(orders.json("state pin a").await["hex"], "2a");

    let file = tempfile::NamedTempFile::new().unwrap();
    let replace = format!("state note a --if-version 0 --replace @{}", file.path().display());
    for (length, code) in [(8 << 20, 4), (900_000, 0)] {
        std::fs::write(&file, format!("\u{feff}\"{}\"\r\n", "x".repeat(length))).unwrap();
        assert_eq!(orders.code(&replace).await, code);
    }
    assert_eq!(orders.json("state note a").await["state"].as_str().unwrap().len(), 900_000);

    orders.set("a", "new").await;
    let stored = orders.store.entity_state("order", "a").await.unwrap().unwrap();
    assert!(stored.replace_type(&Pin(7)).await.unwrap());
    let broken = orders.json("state order a").await;
    assert!(broken["hex"] == "07" && broken["error"].is_string(), "{broken}");
    orders.text(&format!("{} {REPLACE}", orders.edit("a").await)).await;
    assert_eq!(orders.set("a", "").await, "repaired");
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_prints_each_new_state() {
    let orders = Orders::start(|builder| builder).await;
    let mut process = orders.spawn("state order a --follow --json");
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let mut next = async || {
        within("a state", lines.next_line()).await.unwrap().unwrap().parse::<Value>().unwrap()
    };
    assert_eq!(next().await["version"], "0");
    for status in ["new", "paid"] {
        orders.set("a", status).await;
        assert_eq!(next().await["state"]["status"], status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn states_need_admin_access_at_the_member_and_at_the_host() {
    let closed_member: fn(usize) -> Peers = |_| Peers::Members;
    let closed_host = |number| if number == 0 { Peers::Authenticated } else { Peers::Trusted };
    for peers in [closed_member, closed_host] {
        let shop = Shop::start_with_admin_peers(peers, 2, |_, builder| builder).await;
        let orders = Orders::on(shop, Store::in_memory()).await;
        for command in COMMANDS {
            for node in [0, 1] {
                let (code, error) = run_err(&arguments(&orders.shop.address(node), command)).await;
                assert!(code == 4 && error.contains("takes no questions"), "{command}: {error}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn older_node_is_reported_as_too_old() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let refuse = async |_: String, cx: &mut Context| {
        cx.take_reply().unwrap().fail_with("tellwire 0.1.0 does not know this question");
    };
    node.spawn("/system/admin", refuse).unwrap();
    for command in COMMANDS {
        let (code, error) = run_err(&arguments(node.address().as_str(), command)).await;
        assert!(code == 4 && error.contains("upgrade"), "{command}: {error}");
    }
}

#[tokio::test]
async fn edits_are_logged_without_states() {
    let (log, _guard) = Log::start();
    let orders = Orders::start(|builder| builder).await;
    orders.set("a", "hunter2").await;
    let edit = orders.edit("a").await;
    let valid = r#"{"status":"hunter2","token":1}"#;
    for (state, code) in [(r#"{"token":"hunter2"}"#, 4), (valid, 0), (valid, 4)] {
        assert_eq!(orders.code(&format!("{edit} --replace {state}")).await, code);
    }
    let mut seen = log.lines().join("\n");
    assert_eq!(seen.matches("replaces the state of order/a").count(), 6);
    for node in &orders.shop.nodes {
        let admin = orders.admin().of(&node.address());
        let events = admin.events(None, Duration::ZERO).await.unwrap();
        let letters = admin.dead_letters(None, Duration::ZERO).await.unwrap();
        seen += &format!("{events:?} {letters:?} {:?}", admin.diagnostics().await.unwrap());
    }
    // An application's own codec may quote the state in its error.
    assert!(!seen.contains("hunter2") && !seen.contains("decode the new state"), "{seen}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_lists_the_oldest_messages_with_their_senders() {
    let server = Postgres::start().unwrap();
    let mut stores = vec![Store::in_memory()];
    if let Some(server) = &server {
        stores.push(Store::connect(&server.database().unwrap()).await.unwrap());
    }
    for store in stores {
        let orders = Orders::on(Shop::start(2, |_, builder| builder).await, store).await;
        orders.shop.nodes[0].tasks_of(Charge).persist_in(&orders.store).start().unwrap();
        orders.wait_for_host("charge").await;
        let numbers = Vec::from_iter((0..120).map(|number| number.to_string()));
        for number in numbers.iter().rev() {
            orders.set(number, number).await;
        }
        assert_eq!(keys(&orders.json("pending order").await), numbers[..100]);
        orders.set("ada", "charging").await;
        assert_eq!(orders.json("pending charge").await[0]["sender"], "order/ada");
        assert!(orders.text("pending charge").await.contains("task from order/ada"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metric_counts_observed_keys() {
    let orders = Orders::start(|builder| builder).await;
    orders.add_kind::<i64>("balance").await;
    let node = &orders.shop.nodes[1];
    let observe = async |key| node.entity("balance", key).observe::<i64>(LONG).await.unwrap();
    let streams = [observe("a").await, observe("a").await, observe("b").await];
    let metrics = async || get(node.page_address().unwrap(), "/metrics", "x").await;
    assert!(metrics().await.contains("tellwire_observed_keys{kind=\"balance\"} 2\n"));
    drop(streams);
    assert!(metrics().await.contains("tellwire_observed_keys{kind=\"balance\"} 0\n"));
}

const REPLACE: &str = r#"--replace {"status":"repaired","token":1}"#;
const COMMANDS: [&str; 6] = [
    "states order",
    "state order a",
    "state order a --if-version 0 --replace 1",
    "state order a --if-version 0 --delete",
    "reindex order",
    "pending order",
];
