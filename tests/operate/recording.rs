//! Tests of record and replay: the traffic of an association is saved to a file and sent to another
//! node.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value;
use tellwire::codec::stored_format;
use tellwire::node::{Context, Peers};
use tellwire::settings::Settings;
use tellwire::{Node, RemoteRef};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::command_line::{run_err, run_ok};
use crate::common::{until, within};
use crate::{AddItem, Added, tellwire, text};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn node(bonus: usize) -> Node {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let node = node.start().await.unwrap();
    let handle = async |bonus: &mut usize, item: AddItem, cx: &mut Context| {
        *bonus += 1;
        if item.count == 0 {
            cx.fail("nothing to add");
        } else if cx.is_ask() {
            cx.reply(&Added { lines: item.sku.len() + *bonus }).unwrap();
        }
    };
    node.spawn_with("/user/cart", bonus, handle).unwrap();
    node
}

/// Returns a node, its peer, and the peer's reference to the node's cart actor. The actor has
/// already handled one ask.
async fn linked() -> (Node, Node, RemoteRef) {
    let recorded = node(0).await;
    let peer = node(0).await;
    let cart = peer.resolve(recorded.path("/user/cart")).unwrap();
    cart.ask::<_, Added>(&AddItem { sku: String::new(), count: 1 }, TIMEOUT).await.unwrap();
    (recorded, peer, cart)
}

/// Starts `tellwire record`, and returns once the recording has begun.
async fn record(
    node: &Node,
    peer: &Node,
    extra_args: &[&str],
) -> (Child, Lines<BufReader<ChildStdout>>) {
    let node = node.address().to_string();
    let peer = peer.address().to_string();
    let mut recording = Command::new(env!("CARGO_BIN_EXE_tellwire"))
        .args(["--node", &node, "record", &peer])
        .args(extra_args)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(recording.stdout.take().unwrap()).lines();
    let first = within("the recording", lines.next_line()).await.unwrap().unwrap();
    assert!(first.contains(&peer), "{first}");
    (recording, lines)
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_resends_recording_and_compares_replies() {
    let (recorded, peer, cart) = linked().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("monday.jsonl");
    let file = file.to_str().unwrap();

    let (mut recording, mut lines) = record(&recorded, &peer, &["--payloads", "--to", file]).await;
    // The actor handled one ask before the recording began.
    let item = AddItem { sku: "tea".to_owned(), count: 1 };
    cart.tell(&item).unwrap();
    let added: Added =
        cart.ask(&AddItem { sku: "coffee".to_owned(), count: 1 }, TIMEOUT).await.unwrap();
    assert_eq!(added.lines, 9);
    let large = AddItem { sku: "x".repeat(200_000), count: 1 };
    cart.ask::<_, Added>(&large, TIMEOUT).await.unwrap();
    let mut shown = Vec::new();
    while shown.len() < 5 {
        shown.push(within("a message", lines.next_line()).await.unwrap().unwrap());
    }
    recording.kill().await.unwrap();
    assert!(
        shown[0].contains("received tell  /user/cart  bincode:operate.v1.AddItem"),
        "{shown:?}"
    );
    assert!(shown[2].contains("sent     reply"), "{shown:?}");
    assert_eq!(
        run_ok(&["replay", file, "--show"]).await.lines().skip(1).collect::<Vec<_>>(),
        shown
    );

    let address = recorded.address().to_string();
    let (code, stderr) = run_err(&["--node", &address, "replay", file]).await;
    assert_eq!((code, stderr.contains("is the recorded node")), (4, true), "{stderr}");
    // This node has the state that the recorded node had after its first ask.
    let same_state = node(1).await;
    let address = same_state.address().to_string();
    let stdout = run_ok(&["--node", &address, "replay", file]).await;
    assert!(
        stdout.contains("tells: 1, 0 of them refused") && stdout.contains("asks:  2, 2 unchanged"),
        "{stdout}"
    );
    // A node that has handled no message yet gives different replies.
    let new = node(0).await;
    let address = new.address().to_string();
    let output = tellwire(&["--node", &address, "replay", file, "--fast", "--json"]).await;
    let outcome: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!([&outcome["changed"], &outcome["missing"]], [2, 0], "{outcome}");
    // The differences are listed in the order of the replies, which is unspecified with `--fast`.
    let differences = outcome["differences"].as_array().unwrap();
    let before = "09 (1 bytes of bincode:operate.v1.Added)";
    assert!(differences.iter().any(|difference| difference["before"] == before), "{outcome}");
    assert_eq!(output.status.code(), Some(1));
    let without_actor = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let address = without_actor.address().to_string();
    let (code, stderr) = run_err(&["--node", &address, "replay", file, "--fast"]).await;
    assert_eq!((code, stderr.contains("unlike in the recording: 3")), (4, true), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recording_omits_payloads_unless_requested() {
    let (recorded, peer, cart) = linked().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("names.jsonl");
    let file = file.to_str().unwrap();

    let (mut recording, mut lines) = record(&recorded, &peer, &["--to", file]).await;
    // A second, concurrent recording does request the payloads.
    let (_other, mut all) = record(&recorded, &peer, &["--payloads", "--json"]).await;
    for _ in 0..3 {
        cart.tell(&AddItem { sku: "a gift for you".to_owned(), count: 1 }).unwrap();
        within("the tell", lines.next_line()).await.unwrap().unwrap();
        let with_payload = within("the tell", all.next_line()).await.unwrap().unwrap();
        assert!(with_payload.contains(r#""hex":"0e6120676966"#), "{with_payload}");
    }
    recording.kill().await.unwrap();
    #[cfg(unix)]
    {
        let mode = std::os::unix::fs::PermissionsExt::mode(
            &std::fs::metadata(file).unwrap().permissions(),
        );
        assert_eq!(mode & 0o777, 0o600);
    }
    let text = std::fs::read_to_string(file).unwrap();
    assert!(
        text.contains("/user/cart") && !text.contains("gift") && !text.contains("hex"),
        "{text}"
    );
    let address = recorded.address().to_string();
    let (code, stderr) = run_err(&["--node", &address, "replay", file]).await;
    assert_eq!((code, stderr.contains("record with --payloads")), (2, true), "{stderr}");

    let (code, stderr) = run_err(&["--node", &address, "record", "127.0.0.1:1"]).await;
    assert_eq!(
        (code, stderr.contains("has no association with 127.0.0.1:1")),
        (4, true),
        "{stderr}"
    );
    let (code, stderr) =
        run_err(&["--node", &address, "record", &peer.address().to_string(), "--to", file]).await;
    assert_eq!((code, stderr.contains("exists")), (2, true), "{stderr}");
    let (code, stderr) = run_err(&["replay", "Cargo.toml"]).await;
    assert_eq!((code, stderr.contains("not a recording")), (2, true), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_actor_receives_every_replayed_message() {
    let mut settings = Settings::local();
    settings.inbound.mailbox_capacity = 64;
    settings.inbound.max_window = 0;
    let slow = Node::builder("Shop").listen("tcp://127.0.0.1:0").settings(settings);
    let slow = slow.start().await.unwrap();
    let seen = Arc::new(AtomicU64::new(0));
    let work = async |seen: &mut Arc<AtomicU64>, _: AddItem, _: &mut Context| {
        tokio::time::sleep(Duration::from_micros(300)).await;
        seen.fetch_add(1, Ordering::Relaxed);
    };
    slow.spawn_with("/user/cart", Arc::clone(&seen), work).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("many.jsonl");
    let tell = r#"{"kind":"tell","target":"/user/cart","wire_name":"bincode:operate.v1.AddItem","hex":"0374656101"}"#;
    std::fs::write(&file, format!("{{\"recording\":1}}\n{}", format!("{tell}\n").repeat(5_000)))
        .unwrap();
    let address = slow.address().to_string();
    let stdout = run_ok(&["--node", &address, "replay", file.to_str().unwrap(), "--fast"]).await;
    assert!(stdout.contains("tells: 5000, 0 of them refused"), "{stdout}");
    until("all messages to be handled", || seen.load(Ordering::Relaxed) == 5_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn version_1_recording_is_readable() {
    let file = "tests/golden/recording-1.jsonl";
    let shown = run_ok(&["replay", file, "--show"]).await;
    assert_eq!(shown.lines().count(), 9, "{shown}");
    assert!(shown.contains(r#"{"sku":"café","count":1}"#), "{shown}");
    let same_state = node(1).await;
    let address = same_state.address().to_string();
    let stdout = run_ok(&["--node", &address, "replay", file, "--fast"]).await;
    assert!(
        stdout.contains("tells: 1, 0 of them refused") && stdout.contains("asks:  3, 3 unchanged"),
        "{stdout}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn recording_has_the_formats_of_both_directions() {
    let (recorded, peer, cart) = linked().await;
    let (_recording, mut lines) = record(&recorded, &peer, &["--payloads", "--json"]).await;
    cart.ask::<_, Added>(&AddItem { sku: String::new(), count: 1 }, TIMEOUT).await.unwrap();
    for format in [stored_format::<AddItem>(), stored_format::<Added>()] {
        let line = within("a message", lines.next_line()).await.unwrap().unwrap();
        let message: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(message["format"], format!("{format} !exact"), "{line}");
    }
}

/// The recorded build has the fields of `AddItem` in the opposite order.
#[tokio::test(flavor = "multi_thread")]
async fn replay_announces_recorded_formats_and_reports_missing_ones() {
    for (file, has_notice) in [("recording-1-formats.jsonl", false), ("recording-1.jsonl", true)] {
        let same_state = node(1).await;
        let address = same_state.address().to_string();
        let file = format!("tests/golden/{file}");
        let output = tellwire(&["--node", &address, "replay", &file, "--fast"]).await;
        let stderr = text(&output.stderr);
        assert!(output.status.success(), "{}{stderr}", text(&output.stdout));
        assert_eq!(stderr.contains("without a layout"), has_notice, "{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_sends_entity_messages_to_recorded_key() {
    let (recorded, peer, _) = linked().await;
    let target = node(0).await;
    let measure = async |_: AddItem, cx: &mut Context| {
        let lines = cx.entity().unwrap().key.len();
        cx.reply(&Added { lines }).unwrap();
    };
    let mut hosts = Vec::new();
    for host in [&recorded, &target] {
        host.cluster().join([host.address()]).await.unwrap();
        hosts.push(host.entities::<AddItem, _>("cart", move |_| measure).start().unwrap());
        within("the entity's location", host.entity("cart", "ada").wait_for_location())
            .await
            .unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("monday.jsonl");
    let file = file.to_str().unwrap();
    let (mut recording, mut lines) = record(&recorded, &peer, &["--payloads", "--to", file]).await;
    let ada = peer.entity("cart", "ada").via(&recorded.address());
    ada.ask::<_, Added>(&AddItem { sku: String::new(), count: 1 }, TIMEOUT).await.unwrap();
    while !within("a message", lines.next_line()).await.unwrap().unwrap().contains("Added") {}
    recording.kill().await.unwrap();
    let stdout = run_ok(&["--node", &target.address().to_string(), "replay", file]).await;
    assert!(stdout.contains("asks:  1, 1 unchanged"), "{stdout}");
}
