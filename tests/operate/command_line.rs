//! Tests of the `tellwire` command line: its output and exit codes.

use std::process::Stdio;

use serde_json::{Value, json};
use tellwire::Store;
use tellwire::diagnostic::Code;
use tellwire::node::Context;
use tellwire::transport::Tls;
use tellwire::{Node, node::Peers};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::Notify;

use crate::common::pki::Authority;
use crate::common::within;
use crate::diagnostics::{Source, problem};
use crate::{AddItem, Added, Secret, Shop, tellwire, text};

/// Runs a command that must succeed, and returns its standard output.
pub(crate) async fn run_ok(arguments: &[&str]) -> String {
    let output = tellwire(arguments).await;
    let combined = [&output.stderr[..], &output.stdout].map(text).join("\n");
    assert!(output.status.success(), "{arguments:?}: {combined}");
    text(&output.stdout)
}

/// Runs a command that is expected to fail, and returns its exit code and standard error.
pub(crate) async fn run_err(arguments: &[&str]) -> (i32, String) {
    let output = tellwire(arguments).await;
    (output.status.code().unwrap(), text(&output.stderr))
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_commands_print_text_and_json() {
    let shop = Shop::start(3, |_, builder| builder).await;
    shop.when_up(3).await;
    let first = shop.address(0);
    let last = shop.address(2);
    let host_port = first.rsplit('@').next().unwrap().to_owned();

    // The node is given by host and port only, with stray characters, as a user might type the
    // address.
    let members = run_ok(&["--node", &format!(" {host_port}/"), "members"]).await;
    assert_eq!(members.lines().count(), 4, "{members}");
    assert!(members.contains("leader") && members.contains("till-2"), "{members}");
    let report: Value =
        serde_json::from_str(&run_ok(&["-n", &first, "members", "--json"]).await).unwrap();
    assert_eq!(report["members"].as_array().unwrap().len(), 3);
    assert_eq!(report["is_ready"], true);

    let explained = run_ok(&["-n", &first, "explain"]).await;
    assert!(explained.contains("3 of 3 members are up") && explained.contains("no problems found"));
    assert!(run_ok(&["-n", &first, "explain", "--full"]).await.contains("converged"));

    shop.nodes[1]
        .group("tills")
        .join(shop.nodes[1].spawn("/user/till", async |_: u32, _: &mut Context| {}).unwrap().path())
        .unwrap();
    within("the group", shop.nodes[0].group("tills").when_members(1)).await.unwrap();
    assert!(run_ok(&["-n", &first, "groups"]).await.contains("/user/till"));

    assert!(run_ok(&["-n", &first, "ping", &last]).await.contains("ms"));
    let links = run_ok(&["-n", &first, "associations", &last, "--json"]).await;
    let links: Value = serde_json::from_str(&links).unwrap();
    assert!(links.as_array().unwrap().iter().any(|link| link["peer"] == first.as_str()), "{links}");
    let top = run_ok(&["-n", &first, "top", "--rounds", "2", "--json"]).await;
    let round: Value = serde_json::from_str(top.lines().nth(1).unwrap()).unwrap();
    assert_eq!(round.as_array().unwrap().len(), 3);
    assert!(round[0]["tells_out"].is_u64(), "{round}");

    run_ok(&["-n", &first, "leave", &last]).await;
    shop.when_up(2).await;
    let second = shop.address(1);
    for command in ["down", "leave"] {
        let (code, stderr) = run_err(&["-n", &first, command, &format!("{second}#1")]).await;
        assert!(
            code == 4 && stderr.contains("is not a member"),
            "the command should be refused for an outdated UID: {stderr}"
        );
    }
    let output = run_ok(&["-n", &first, "down", second.rsplit('@').next().unwrap()]).await;
    assert!(
        output.contains("still running behind a partition") && output.contains("two clusters"),
        "{output}"
    );
    let (code, stderr) = run_err(&["-n", &first, "down", "127.0.0.1:1"]).await;
    assert_eq!(code, 4, "{stderr}");
    assert!(stderr.contains("is not a member"), "{stderr}");
    for command in ["down", "leave", "record", "join", "ping", "explain"] {
        for node in ["tcp://me:sesame@127.0.0.1:1", "127.0.0.1:1?secret=sesame"] {
            let (_, stderr) = run_err(&["-n", &first, command, node]).await;
            assert!(!stderr.contains("sesame"), "{command}: {stderr}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_command_forms_and_joins_cluster() {
    let start = async || {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
        builder.standalone().start().await.unwrap()
    };
    let first = start().await;
    let second = start().await;
    let [address, other] = [&first, &second].map(|node| node.address().to_string());
    let (code, stderr) = run_err(&["-n", &address, "join", "nowhere:x"]).await;
    assert_eq!(code, 4, "{stderr}");
    run_ok(&["-n", &address, "join", &address]).await;
    within("the cluster", first.cluster().when_up()).await.unwrap();
    run_ok(&["-n", &other, "join", &address, &other]).await;
    within("the second node to be up", second.cluster().when_up()).await.unwrap();
    assert_eq!(second.cluster().members().len(), 2);
    let seen: Value =
        serde_json::from_str(&run_ok(&["-n", &other, "members", "--json"]).await).unwrap();
    let members = seen.as_array().or(seen["members"].as_array()).unwrap();
    let oldest: Vec<_> = members.iter().filter(|member| member["is_oldest"] == true).collect();
    assert!(
        matches!(oldest[..], [member] if member["node"] == *first.unique_address().to_string())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tell_and_ask_commands_use_json() {
    let node = Node::builder("Shop")
        .listen("tcp://127.0.0.1:0")
        .admin(Peers::Trusted)
        .start()
        .await
        .unwrap();
    let actor = async |item: AddItem, cx: &mut Context| cx.reply(&Added { lines: item.sku.len() });
    node.spawn("/user/cart", actor).unwrap();
    node.spawn("/user/double", async |number: AddItem, cx: &mut Context| {
        cx.reply(&(number.count * 2))
    })
    .unwrap();
    node.spawn("/user/vault", async |_: Secret, _: &mut Context| {}).unwrap();
    let address = node.address().to_string();
    let item = r#"{"sku":"tea","count":21}"#;

    let cart = format!("{address}/user/cart");
    let reply = run_ok(&["ask", &cart, "operate.v1.AddItem", item, "--json"]).await;
    assert_eq!(serde_json::from_str::<Value>(&reply).unwrap(), json!({"lines": 3}));
    let reply = run_ok(&["-n", &address, "ask", "/user/double", "operate.v1.AddItem", item]).await;
    assert_eq!(reply, "42\n");
    run_ok(&["tell", &cart, "operate.v1.AddItem", item]).await;

    for (path, manifest, message, code, expected) in [
        (
            "/user/vault",
            "operate.v1.Secret",
            "\"x\"",
            4,
            "as bincode, not as json: add that format",
        ),
        ("/user/cart", "operate.v9.Unknown", "1", 4, "does not accept `operate.v9.Unknown`"),
        ("/user/nobody", "operate.v1.AddItem", item, 4, "unknown path"),
        ("/user/cart", "operate.v1.AddItem", r#"{"sku":"tea"}"#, 4, "undecodable"),
        ("/user/cart", "operate.v1.AddItem", "{sku", 2, "not valid JSON"),
        ("/user/cart", "AddItem", item, 2, "valid wire name"),
    ] {
        let (found, stderr) = run_err(&["-n", &address, "tell", path, manifest, message]).await;
        assert_eq!(found, code, "{path} {manifest}: {stderr}");
        assert!(stderr.contains(expected), "{stderr}");
    }

    let letters = run_ok(&["-n", &address, "dead-letters"]).await;
    assert!(letters.contains("/user/nobody: unknown path"), "{letters}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tell_command_reports_undecodable_message_while_actor_is_busy() {
    static IS_BUSY: Notify = Notify::const_new();
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    node.spawn("/user/cart", async |_: AddItem, _: &mut Context| {
        IS_BUSY.notify_one();
        std::future::pending::<()>().await;
    })
    .unwrap();
    let cart = format!("{}/user/cart", node.address());
    run_ok(&["tell", &cart, "operate.v1.AddItem", r#"{"sku":"tea","count":1}"#]).await;
    within("the actor to be busy", IS_BUSY.notified()).await;

    let (code, stderr) = run_err(&["tell", &cart, "operate.v1.AddItem", r#"{"sku":"tea"}"#]).await;
    assert_eq!(code, 4, "{stderr}");
    assert!(stderr.contains("undecodable"), "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ask_command_supports_results_options_and_lists() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    node.spawn("/user/cart", async |item: Option<AddItem>, cx: &mut Context| {
        let added = item.map(|item| Added { lines: item.sku.len() });
        cx.reply(&added.ok_or("no item".to_owned()))
    })
    .unwrap();
    node.spawn("/user/upto", async |AddItem { count, .. }: AddItem, cx: &mut Context| {
        cx.reply(&(0..count).map(|number| (number > 0).then_some(number)).collect::<Vec<_>>())
    })
    .unwrap();
    node.spawn("/user/twice", async |number: u64, cx: &mut Context| cx.reply(&(2 * number)))
        .unwrap();
    let address = node.address().to_string();
    let item = r#"{"sku":"tea","count":3}"#;
    for (path, manifest, message, expected) in [
        ("/user/twice", "u64", "7", json!(14)),
        ("/user/cart", "Option<operate.v1.AddItem>", item, json!({"Ok": {"lines": 3}})),
        ("/user/cart", "Option<operate.v1.AddItem>", "null", json!({"Err": "no item"})),
        ("/user/upto", "operate.v1.AddItem", item, json!([null, 1, 2])),
    ] {
        let reply = run_ok(&["-n", &address, "ask", path, manifest, message]).await;
        assert_eq!(serde_json::from_str::<Value>(&reply).unwrap(), expected);
    }
    let (code, stderr) =
        run_err(&["-n", &address, "tell", "/user/upto", "Vec<operate.v1.AddItem>", "[]"]).await;
    assert_eq!(code, 4, "{stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn parked_records_are_listed_and_retried() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let (sender, mut inbox) = tokio::sync::mpsc::unbounded_channel();
    let print = async |sender: &mut tokio::sync::mpsc::UnboundedSender<_>,
                       text: String,
                       _: &mut Context| {
        sender.send(text).unwrap();
        Err::<(), _>("no paper")
    };
    node.spawn_with("/user/printer", sender, print).unwrap();
    let bills = node.journal::<String>("bills", &Store::in_memory()).unwrap();
    let printer = node.resolve("/user/printer").unwrap();
    let follower = bills.follow(&printer).max_attempts(1).start().unwrap();
    for bill in ["tea", "milk"] {
        let number = bills.append(&bill.to_owned()).await.unwrap();
        assert!(within("the confirmation", follower.when_confirmed(number)).await);
        assert_eq!(inbox.recv().await.as_deref(), Some(bill));
    }
    let shown = run_ok(&["-n", &address, "parked"]).await;
    assert_eq!(run_ok(&["-n", &address, "retry", "nothing", "--json"]).await, "0\n");
    assert_eq!(shown.lines().count(), 3, "{shown}");
    for word in ["bills", "/user/printer", "no paper"] {
        assert!(shown.contains(word), "{shown}");
    }
    let parked = problem(Code::JournalRecordsParked).about("bills").mentioning("/user/printer");
    let parked = parked.mentioning("2 records").mentioning("`tellwire parked`");
    parked.assert_among(&["-n", &address, "explain"].current().await);
    assert!(run_ok(&["-n", &address, "retry", "bills", "2"]).await.ends_with(": 1\n"));
    assert_eq!(within("the retried record", inbox.recv()).await.as_deref(), Some("milk"));
    assert_eq!(run_ok(&["-n", &address, "retry", "nothing", "--json"]).await, "0\n");
    for (arguments, expected) in [
        (
            &["retry", "nothing"][..],
            "no records of `nothing` are parked on this node; `tellwire parked`",
        ),
        (&["retry", "bills", "7"], "record 7 of `bills` is not parked"),
    ] {
        let printed = run_ok(&[&["-n", &address], arguments].concat()).await;
        assert!(printed.starts_with(expected), "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forget_command_removes_follower_by_name() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let bills = node.journal::<String>("bills", &Store::in_memory()).unwrap();
    let forget = async |journal, name| run_err(&["-n", &address, "forget", journal, name]).await;
    let (code, stderr) = forget("bils", "group tills").await;
    assert!(
        code == 4 && stderr.contains("has no journal `bils`; open journals: `bills`"),
        "{code}: {stderr}"
    );
    let (code, stderr) = forget("bills", "group tills").await;
    assert!(
        code == 4 && stderr.contains("the journal `bills` has no followers"),
        "{code}: {stderr}"
    );
    let number = bills.append(&"tea".to_owned()).await.unwrap();

    node.spawn("/user/printer", async |_: String, _: &mut Context| {}).unwrap();
    let printer = bills.follow(&node.resolve("/user/printer").unwrap()).start().unwrap();
    assert!(within("the confirmation", printer.when_confirmed(number)).await);
    let (code, stderr) = forget("bills", "/user/printer").await;
    let known =
        format!("does not follow the journal `bills`; its followers are `{}`", printer.name());
    assert!(code == 4 && stderr.contains(&known), "{code}: {stderr}");
    let output = run_ok(&["-n", &address, "forget", "bills", printer.name()]).await;
    assert!(output.contains("no longer retains records for"), "{output}");
    let (code, stderr) = forget("bills", printer.name()).await;
    assert!(
        code == 4 && stderr.contains("the journal `bills` has no followers"),
        "{code}: {stderr}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_query_explains_how_to_get_access() {
    let closed = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let (code, stderr) = run_err(&["-n", &closed.address().to_string(), "members"]).await;
    assert_eq!(code, 4);
    assert!(stderr.contains(".admin(Peers::Trusted)"), "{stderr}");

    let members = Node::builder("Shop")
        .listen("tcp://127.0.0.1:0")
        .admin(Peers::Members)
        .start()
        .await
        .unwrap();
    let (code, stderr) = run_err(&["-n", &members.address().to_string(), "members"]).await;
    assert_eq!(code, 4);
    assert!(stderr.contains("through a member"), "{stderr}");
    assert!(stderr.contains("`Peers::named` requires a certificate"), "{stderr}");

    let absent = crate::common::Net::Tcp.unused_address();
    let (code, stderr) = run_err(&["-n", &absent.address.to_string(), "members"]).await;
    assert_eq!(code, 3);
    assert!(stderr.contains("refused"), "{stderr}");
    // If the user gives only a host and port, the error does not mention a system name.
    let (_, stderr) = run_err(&["-n", &absent.address.endpoint().to_string(), "members"]).await;
    assert!(stderr.contains("refused") && !stderr.contains('@'), "{stderr}");
    assert_eq!(run_err(&["-n", "nonsense", "members"]).await.0, 2);
    assert_eq!(run_err(&["mebmers"]).await.0, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_refuses_queries_is_named_but_no_problem() {
    let only_the_first = |number| if number == 0 { Peers::Trusted } else { Peers::Nobody };
    let shop = Shop::start_with_admin_peers(only_the_first, 3, |_, builder| builder).await;
    shop.when_up(3).await;
    let output = run_ok(&["-n", &shop.address(0), "explain"]).await;
    assert!(output.contains("no problems found on the nodes that answered"), "{output}");
    let line = output.lines().find(|line| line.contains("cannot query")).expect(&output);
    assert!([1, 2].iter().all(|silent| line.contains(&shop.address(*silent))), "{output}");
    assert!(!output.contains("certificate"), "{output}");
    let top = run_ok(&["-n", &shop.address(0), "top", "--rounds", "1", "--json"]).await;
    assert_eq!(
        top.matches(r#""dead_letters":null"#).count(),
        2,
        "unknown counts should be null: {top}"
    );
    // A refusal counts as a problem if the member is named on the command line.
    let result = tellwire(&["-n", &shop.address(0), "explain", &shop.address(1)]).await;
    assert_eq!(result.status.code(), Some(1), "{}", text(&result.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_is_reached_at_given_endpoint_despite_advertised_address() {
    let start = async |advertised: String| {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").advertise(advertised);
        let node = builder.admin(Peers::Trusted).start().await.unwrap();
        node.spawn("/user/double", async |number: AddItem, cx: &mut Context| {
            cx.reply(&(number.count * 2))
        })
        .unwrap();
        node
    };
    // The advertised name does not resolve from here, like the name of a Kubernetes pod.
    let pod = start("tcp://shop-0.shop.test:0".to_owned()).await;
    // The second node advertises an address that leads to the first node.
    let other = start(format!("tcp://localhost:{}", pod.listens_on().port())).await;
    let item = r#"{"sku":"tea","count":21}"#;
    for node in [&pod, &other] {
        let endpoint = node.listens_on().to_string();
        for named in [endpoint.clone(), endpoint.replace("127.0.0.1", "localhost")] {
            let report = run_ok(&["-n", &named, "members", "--json"]).await;
            let report: Value = serde_json::from_str(&report).unwrap();
            assert_eq!(report["node"], node.unique_address().to_string());
        }
        let ask = ["-n", &endpoint, "ask", "/user/double", "operate.v1.AddItem", item];
        assert_eq!(run_ok(&ask).await, "42\n");
        assert_eq!(node.stats().handshakes_refused, 0, "no handshake should be refused");
    }
    // The same applies to a node given as an argument in addition to `--node`.
    let host_port = pod.listens_on().to_string().replace("tcp://", "");
    let output = run_ok(&["-n", &other.listens_on().to_string(), "ping", &host_port]).await;
    assert!(output.contains("ms"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_options_work_before_and_after_subcommand() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let tls = Tls::new(authority.identity(&["shop-0.shop.test"]));
    let node = Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls);
    let node = node.advertise("tls://shop-0.shop.test:0").admin(Peers::Trusted);
    let node = node.start().await.unwrap();
    let issued = authority.issue(&["operator"]);
    let write = |name: &str, text: String| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).to_str().unwrap().to_owned()
    };
    let ca = write("ca", authority.pem());
    let cert = write("cert", issued.certificate);
    let key = write("key", issued.key);
    let address = node.listens_on().to_string();
    let ping = ["-n", &address, "--cert", &cert, "ping", "--ca", &ca, "--key", &key];
    assert!(run_ok(&ping).await.contains("ms"));
    let (code, stderr) = run_err(&ping[..7]).await;
    assert_eq!(
        (code, stderr.contains("--cert and --key must be given together")),
        (2, true),
        "{stderr}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_certificate_error_names_tls_options() {
    let tls = Tls::new(Authority::new("the shop").identity(&["127.0.0.1"]));
    let node = Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls);
    let node = node.admin(Peers::Trusted).start().await.unwrap();
    let host_port = node.address().endpoint().to_string().replace("tls://", "");
    for (named, code) in [(host_port, 3), (node.address().to_string(), 2)] {
        let (found, stderr) = run_err(&["-n", &named, "explain"]).await;
        let names_options =
            ["--ca", "--cert", "--key"].iter().all(|option| stderr.contains(option));
        assert!(found == code && names_options && !stderr.contains("--node"), "{found}: {stderr}");
    }
}

#[tokio::test]
async fn empty_variable_is_ignored_and_misplaced_secret_is_not_printed() {
    let absent = crate::common::Net::Tcp.unused_address();
    let secret = "6f1ed002ab5595859014ebf0951522d9";
    let run = async |arguments: &[&str], variables: &[(&str, &str)]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
        let output = command.args(arguments).envs(variables.iter().copied()).output();
        let output = output.await.unwrap();
        (output.status.code(), text(&output.stdout) + &text(&output.stderr))
    };
    let files = ["TELLWIRE_SECRET_FILE", "TELLWIRE_CA", "TELLWIRE_CERT", "TELLWIRE_KEY"];
    let empty = files.map(|name| (name, ""));
    let (code, output) = run(&["-n", &absent.address.to_string(), "members"], &empty).await;
    assert_eq!(code, Some(3), "{output}");
    let (code, output) =
        run(&["replay", "tests/golden/recording-1.jsonl", "--show"], &[("TELLWIRE_NODE", " ")])
            .await;
    assert_eq!(code, Some(0), "{output}");

    let wrong = [("TELLWIRE_SECRET_FILE", secret), ("TELLWIRE_NODE", "127.0.0.1:1")];
    let (code, output) = run(&["members"], &wrong).await;
    assert_eq!((code, output.contains("TELLWIRE_SECRET_FILE")), (Some(2), true), "{output}");
    let (_, help) = run(&["--help"], &wrong).await;
    assert!(!output.contains(secret) && !help.contains(secret), "{output}{help}");
}

#[cfg(unix)]
#[test]
fn commands_exit_quietly_on_closed_output() {
    use std::process::Command;

    for arguments in
        ["completions bash", "man", "--help", "replay tests/golden/recording-1.jsonl --show"]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
        let output = command.args(arguments.split(' ')).stdout(closed_pipe()).output().unwrap();
        assert_eq!(
            (output.status.code(), text(&output.stderr)),
            (Some(0), String::new()),
            "{arguments}"
        );
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
    let failed = command.args(["replay", "no such file", "--show"]).stderr(closed_pipe()).output();
    assert_eq!(failed.unwrap().status.code(), Some(2));
}

/// Returns a pipe whose read end is closed.
#[cfg(unix)]
fn closed_pipe() -> std::process::ChildStdin {
    let mut reader = std::process::Command::new("true").stdin(Stdio::piped()).spawn().unwrap();
    let closed = reader.stdin.take().unwrap();
    reader.wait().unwrap();
    closed
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_flag_streams_dead_letters() {
    let node = Node::builder("Shop")
        .listen("tcp://127.0.0.1:0")
        .admin(Peers::Trusted)
        .start()
        .await
        .unwrap();
    let address = node.address().to_string();
    let mut following = Command::new(env!("CARGO_BIN_EXE_tellwire"))
        .args(["-n", &address, "dead-letters", "--follow", "--json"])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(following.stdout.take().unwrap()).lines();
    let unknown = node.resolve("/user/nobody").unwrap();
    for number in 1..=3_u64 {
        unknown.tell(&7_u32).unwrap();
        let line = within("a line", lines.next_line()).await.unwrap().unwrap();
        let letter: Value = serde_json::from_str(&line).unwrap();
        assert_eq!((&letter["number"], &letter["kind"]), (&json!(number), &json!("unknown_path")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn completions_and_man_page_are_printed() {
    assert!(run_ok(&["completions", "bash"]).await.contains("dead-letters"));
    assert!(run_ok(&["man"]).await.contains(".SH NAME"));
}

#[tokio::test(flavor = "multi_thread")]
async fn tcp_address_is_dialled_over_tcp_despite_certificate_options() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let node = node.start().await.unwrap();
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let issued = authority.issue(&["operator"]);
    let write = |name: &str, text: &str| {
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        file.display().to_string()
    };
    let ca = write("ca.pem", &authority.pem());
    let cert = write("me.pem", &issued.certificate);
    let key = write("me.key", &issued.key);
    let address = node.address().endpoint().to_string();
    run_ok(&["--ca", &ca, "--cert", &cert, "--key", &key, "--node", &address, "associations"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn allow_flag_accepts_certificate_without_host_name() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let tls = Tls::new(authority.identity(&["spiffe://shop/web"])).allow_anonymous_clients();
    let node = Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls);
    let node = node.admin(Peers::Trusted).start().await.unwrap();
    let ca = folder.path().join("ca.pem");
    let address = node.listens_on().to_string();
    std::fs::write(&ca, authority.pem()).unwrap();
    let ping =
        ["-n", &address, "--ca", ca.to_str().unwrap(), "ping", "--allow", "x, spiffe://shop/*"];
    let (_, stderr) = run_err(&ping[..5]).await;
    assert!(stderr.contains("--allow") && !stderr.contains("the peer refused"), "{stderr}");
    assert!(run_ok(&ping).await.contains("ms"));
}
