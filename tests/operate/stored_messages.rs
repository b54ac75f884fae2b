//! Tests of reminders and posts in the command line, the metrics and the dashboard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use serde_json::json;
use tellwire::Node;
use tellwire::Store;
use tellwire::admin::{Admin, EntitiesReport, PendingReport};
use tellwire::diagnostic::Code;
use tellwire::entity::{AskOnceError, Entities, PersistentEntity, Task};
use tellwire::node::{Context, Peers};
use tellwire::testkit::SimulatedDatabase;
use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::Shop;
use crate::browser::{self, Browser};
use crate::command_line::{run_err, run_ok};
use crate::common::{LONG, until, within};
use crate::dashboard::get;
use crate::diagnostics::problem;

/// An entity that sets reminders to send invoices, which fail until the mail server is up.
struct Invoice {
    is_mail_up: Arc<AtomicBool>,
}

impl PersistentEntity for Invoice {
    const KIND: &'static str = "invoice";
    type State = u64;
    /// The time of a reminder in seconds since the Unix epoch, or 0 to send the invoice.
    type Message = u64;
    type Reply = u64;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    async fn handle(
        &mut self,
        sent: &mut u64,
        seconds: u64,
        cx: &mut Context,
    ) -> Result<u64, Self::Error> {
        if seconds > 0 {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            cx.set_reminder("send", Schedule::at(time), &0_u64)?;
        } else if self.is_mail_up.load(Ordering::Relaxed) {
            *sent += 1;
        } else {
            return Err("mail is\ndown".into());
        }
        Ok(*sent)
    }
}

fn host(node: &Node, store: &Store, is_mail_up: &Arc<AtomicBool>) -> Entities {
    let is_mail_up = Arc::clone(is_mail_up);
    let builder = node.entities_of(move |_| Invoice { is_mail_up: Arc::clone(&is_mail_up) });
    builder.persist_in(store).shards(16).max_attempts(2).start().unwrap()
}

/// Parks one reminder for each key, and returns the IDs.
async fn park(node: &Node, invoices: &Entities, keys: &[&str]) -> Vec<String> {
    for key in keys {
        node.entity_of::<Invoice>(key).ask(&1, LONG).await.unwrap();
    }
    let parked = async || invoices.parked().await.unwrap();
    wait_until("the reminders to be parked", async || parked().await.len() == keys.len()).await;
    parked().await.iter().map(|message| message.id.to_string()).collect()
}

pub(crate) async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    within(what, polling).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_list_retry_and_discard_messages() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let is_mail_up = Arc::default();
    let invoices = host(node, &Store::in_memory(), &is_mail_up);
    let ids = park(node, &invoices, &["ada", "bob", "cy", "dee"]).await;
    node.entity_of::<Invoice>("eve").ask(&4_107_542_400, LONG).await.unwrap();
    let run = async |arguments: &[&str]| run_ok(&[&["-n", &*address], arguments].concat()).await;

    assert!(run(&["pending", "invoice", "eve"]).await.contains("2100-03-01T00:00:00"));
    let table = run(&["parked", "--kind", "invoice"]).await;
    assert!(table.lines().count() == 5 && table.contains("reminder send"), "{table}");
    let listed = run(&["pending", "invoice", "ada", "--json"]).await;
    let listed: Vec<PendingReport> = serde_json::from_str(&listed).unwrap();
    let [report] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((report.id.to_string(), report.due_ms, report.attempts), (ids[0].clone(), None, 2));
    let parked = problem(Code::EntityMessagesParked).about("invoice");
    parked.wait_among(node).await;
    parked.wait_only(["-n", &address, "explain"]).await;
    let (code, hint) = run_err(&["-n", &address, "parked"]).await;
    assert!(code == 0 && hint.contains("--kind invoice"), "{hint}");

    is_mail_up.store(true, Ordering::Relaxed);
    run(&["discard", "--kind", "invoice", "--id", &ids[0]]).await;
    assert_eq!(run(&["retry", "--kind", "invoice", "--id", &ids[1], "--json"]).await, "1\n");
    assert_eq!(run(&["retry", "--kind", "invoice", "--json"]).await, "2\n");
    for (key, sent) in [("ada", 0), ("bob", 1), ("cy", 1), ("dee", 1)] {
        wait_until("the retry", async || invoices.pending(key).await.unwrap().is_empty()).await;
        assert_eq!(node.entity_of::<Invoice>(key).ask(&0, LONG).await.unwrap(), sent + 1);
    }

    for (arguments, expected) in [
        (&["retry", "--kind", "invoice", "--id", &ids[0]][..], 4),
        (&["discard", "--kind", "invoice", "--id", &ids[0]], 4),
        (&["parked", "--kind", "unknown"], 4),
        (&["retry", "--kind", "unknown"], 4),
        (&["pending", "invoice", ""], 4),
        (&["retry"], 2),
        (&["retry", "orders", "--id", "1"], 2),
        (&["discard", "--kind", "invoice"], 2),
    ] {
        let (code, stderr) = run_err(&[&["-n", &*address], arguments].concat()).await;
        assert_eq!(code, expected, "{arguments:?}: {stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_need_admin_access_and_the_store_of_the_kind() {
    let peers = |number| if number == 0 { Peers::Members } else { Peers::Trusted };
    let shop = Shop::start_with_admin_peers(peers, 2, |_, builder| builder).await;
    shop.when_up(2).await;
    let invoices = host(&shop.nodes[0], &Store::in_memory(), &Arc::default());
    let ids = park(&shop.nodes[0], &invoices, &["ada"]).await;
    for node in [shop.address(0), shop.address(1)] {
        let (code, _) = run_err(&["-n", &node, "discard", "--kind=invoice", "--id", &ids[0]]).await;
        assert_eq!(code, 4);
    }
    let member = Admin::new(&shop.nodes[1], &shop.nodes[0].address()).unwrap();
    assert!(member.discard_message("invoice", ids[0].parse().unwrap()).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn kind_without_host_is_operated_through_any_node_with_the_store() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let store = Store::in_memory();
    let invoices = host(&shop.nodes[0], &store, &Arc::default());
    let ids = park(&shop.nodes[0], &invoices, &["ada"]).await;
    shop.nodes[0].shutdown(LONG).await;

    let shop = Shop::start(1, |_, builder| builder).await;
    let _journal = shop.nodes[0].journal::<u64>("sales", &store).unwrap();
    run_ok(&["-n", &shop.address(0), "discard", "--kind", "invoice", "--id", &ids[0]]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_dashboard_count_outcomes() {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let database = SimulatedDatabase::new();
    let is_mail_up = Arc::default();
    let start = |node| host(node, &database.connect().store(), &is_mail_up);
    let hosts = Vec::from_iter(shop.nodes.iter().map(start));
    until("the shards to be balanced", || hosts.iter().all(|host| host.shards().len() == 8)).await;
    let ids = park(&shop.nodes[0], &hosts[0], &["ada", "bob", "cy"]).await;
    is_mail_up.store(true, Ordering::Relaxed);
    hosts[0].retry(ids[0].parse().unwrap()).await.unwrap();
    hosts[1].retry(ids[1].parse().unwrap()).await.unwrap();

    let sum = async |name: &str| {
        let prefix = format!("tellwire_stored_messages_{name}{{kind=\"invoice\"}} ");
        let mut sum = 0;
        for node in &shop.nodes {
            let metrics = get(node.page_address().unwrap(), "/metrics", "x").await;
            let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix));
            sum += value.unwrap().parse::<u64>().unwrap();
        }
        sum
    };
    // Both nodes count the one parked message.
    let expected =
        [("delivered_total", 2), ("retried_total", 3), ("exhausted_total", 3), ("parked", 2)];
    for (name, value) in expected {
        wait_until(name, async || sum(name).await == value).await;
    }
    // The reminders were due in 1970.
    assert!(sum("lateness_milliseconds_total").await > 1_000_000_000_000);

    if browser::is_installed() {
        let browser = Browser::open(&shop.nodes[0]).await;
        browser.wait_for_text(&["entity.messages_parked"]).await;
        let is_expected =
            |row: &String| row.starts_with("invoice\t2\t") && row.ends_with("\t3\t3\t1");
        let has_row = async || browser.rows("stored-messages").await.iter().any(is_expected);
        wait_until("the dashboard's row", has_row).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_and_listings_cover_tasks_and_idempotent_asks() {
    struct Mail;
    impl Task for Mail {
        const KIND: &'static str = "mail";
        type Input = bool;
        type Output = ();
        type Error = &'static str;

        async fn run(&self, hangs: bool, _: u128, _: &mut Context) -> Result<(), Self::Error> {
            if hangs { std::future::pending().await } else { Err("mail is down") }
        }
    }
    let handle = async |_: &mut u64, command: String, cx: &mut Context| match &*command {
        "start" => {
            cx.start_task::<Mail>(&false, &String::new()).unwrap();
            let task = cx.start_task::<Mail>(&true, &String::new()).unwrap();
            cx.reply(&task.to_string()).unwrap();
        }
        "hang" => std::future::pending().await,
        _ => {}
    };
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let store = Store::in_memory();
    node.tasks_of(Mail).persist_in(&store).max_attempts(1).start().unwrap();
    node.entities_with("order", 0_u64, handle).persist_in(&store).start().unwrap();
    let order = node.entity("order", "ada");
    let once = async |id: &str, wait| order.ask_once::<_, String>(id, &id.to_owned(), wait).await;
    let task = once("start", LONG).await.unwrap();
    assert_eq!(once("start", LONG).await.unwrap(), task);
    assert!(matches!(once("hang", Duration::from_secs(1)).await, Err(AskOnceError::Unknown(_))));

    for (name, kind) in [
        ("requests_given_up_total", "mail"),
        ("running_tasks", "mail"),
        ("repeated_asks_total", "order"),
        ("unknown_outcomes_total", "order"),
    ] {
        let line = format!("tellwire_{name}{{kind=\"{kind}\"}} 1\n");
        let metrics = async || get(node.page_address().unwrap(), "/metrics", "x").await;
        wait_until(name, async || metrics().await.contains(&line)).await;
    }
    let (kind, key) = task.split_once('/').unwrap();
    let listed = run_ok(&["-n", &shop.address(0), "pending", kind, key, "--json"]).await;
    assert_eq!(serde_json::from_str::<Vec<PendingReport>>(&listed).unwrap()[0].origin, "task");
}

#[test]
fn report_of_a_kind_without_a_store_has_no_counts() {
    let sent = json!({
        "kind": "cart", "here": 1, "shards": 8, "all_shards": 16, "moving": 0, "waiting": 0
    });
    let report: EntitiesReport = serde_json::from_value(sent.clone()).unwrap();
    assert_eq!(report.stored, None);
    assert_eq!(serde_json::to_value(report).unwrap(), sent);
}
