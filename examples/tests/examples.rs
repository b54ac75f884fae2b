//! End-to-end tests of the examples, which run as processes with arguments, input and output.
//!
//! `cargo test` builds the examples first. To run only `cargo test --test examples`, first run
//! `cargo build --examples`.
//!
//! The workers of `wordcount` inherit the coordinator's stderr. Reading stderr to the end therefore
//! proves that all workers have exited.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "examples/first_programs.rs"]
mod first_programs;
#[cfg(feature = "testkit")]
#[path = "examples/gateway.rs"]
mod gateway;
// These tests control processes with Unix signals.
#[cfg(all(feature = "tutorial", feature = "testkit", feature = "store", unix))]
#[path = "examples/orders.rs"]
mod orders;
#[cfg(all(feature = "tutorial", feature = "testkit", feature = "store", unix))]
#[path = "examples/tutorial.rs"]
mod tutorial;

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use tokio::net::TcpSocket;

#[test]
fn hello_prints_greeting() {
    let output = Example::start("hello", &[]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(output.stdout.last().map(String::as_str), Some("hello Bob"));
}

#[cfg(all(feature = "actix", feature = "kameo", feature = "ractor"))]
#[test]
fn shop_examples_print_same_replies_for_all_frameworks() {
    for example in ["shop_actix", "shop_kameo", "shop_ractor"] {
        let output = Example::start(example, &[]).finish();
        assert_eq!(output.code, Some(0), "{output:?}");
        let expected =
            ["tea: Ok(250)", "cup: Ok(900)", "horse: Err(\"order 3: there is no horse\")"];
        assert_eq!(output.stdout, expected, "{example}");
    }
}

#[cfg(feature = "tls")]
#[test]
fn tls_accepts_trusted_peers_and_explains_rejection() {
    let output = Example::start("tls", &[]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let starts_with = |start: &str| output.stdout.iter().find(|line| line.starts_with(start));
    let [bob, dan] = ["bob: hello bob, says ", "dan: hello dan, says "]
        .map(|start| starts_with(start).unwrap().trim_start_matches(start));
    let [before, after] = [bob, dan].map(|names| names.split_once("ada-").unwrap().1);
    assert_ne!(before, after, "{output:?}");
    let mallory = starts_with("mallory: ").unwrap();
    assert!(mallory.contains("does not trust the CA"), "{output:?}");
}

#[test]
fn wordcount_counts_small_files_exactly() {
    let one = write_input("one.txt", "The cat, the HAT; the_cat!\r\n\nÜber 42 über".as_bytes());
    let two = write_input("two.txt", b"cat x\n");
    let output = Example::start("wordcount", &[&one, &two]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let expected =
        ["3 cat", "3 the", "2 über", "1 42", "1 hat", "1 x", "total 11 words 6 distinct"];
    assert_eq!(output.stdout[..expected.len()], expected);
    assert_eq!(output.stdout.last().map(String::as_str), Some(CHECKED));
}

#[test]
fn wordcount_neither_joins_nor_splits_words_at_boundaries() {
    let one = write_input("border-one.txt", b"over");
    let two = write_input("border-two.txt", "lap ".repeat(100_000).as_bytes());
    let output = Example::start("wordcount", &[&one, &two]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let expected = ["100000 lap", "1 over", "total 100001 words 2 distinct"];
    assert_eq!(output.stdout[..expected.len()], expected);
}

#[test]
fn wordcount_accepts_empty_input() {
    let empty = write_input("empty.txt", b"");
    for arguments in [vec![empty.as_str()], vec!["--kill-one", empty.as_str()]] {
        let output = Example::start("wordcount", &arguments).finish();
        assert_eq!(output.code, Some(0), "{output:?}");
        assert_eq!(output.stdout[0], "total 0 words 0 distinct");
    }
}

#[test]
fn wordcount_is_exact_when_worker_is_killed() {
    let (text, expected) = generate_input();
    let file = write_input("generated.txt", text.as_bytes());
    let output = Example::start("wordcount", &["--kill-one", &file]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    assert_eq!(output.stdout[..expected.len()], expected);
    assert_eq!(output.stdout.last().map(String::as_str), Some(CHECKED));
    assert!(output.stdout.iter().any(|line| line.ends_with(" failed")), "{output:?}");
    assert!(output.stderr.iter().any(|line| line.contains("killing worker")), "{output:?}");
}

#[test]
fn wordcount_reports_invalid_input_in_one_line() {
    let directory = env!("CARGO_TARGET_TMPDIR");
    let missing = format!("{directory}/no-such-file.txt");
    for arguments in [&[missing.as_str()][..], &[directory], &["--zip"], &["--kill-one", &missing]]
    {
        let output = Example::start("wordcount", arguments).finish();
        assert_eq!(output.code, Some(2), "{arguments:?}: {output:?}");
        assert_eq!(output.stderr.len(), 1, "{arguments:?}: {output:?}");
        assert!(output.stdout.is_empty(), "{arguments:?}: {output:?}");
    }
}

#[cfg(unix)]
#[test]
fn wordcount_fails_when_every_worker_is_killed() {
    let file = write_input("all-killed.txt", generate_input().0.repeat(4).as_bytes());
    let mut wordcount = Example::start("wordcount", &[&file]);
    for number in 1..=3 {
        kill(&wordcount.worker_pid(number));
    }
    let output = wordcount.finish();
    assert_eq!(output.code, Some(1), "{output:?}");
    // The node may print a dead letter afterwards.
    let has_reported = output.stderr.iter().any(|line| line.contains("all workers have failed"));
    assert!(has_reported, "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
}

#[cfg(unix)]
#[test]
fn workers_exit_when_coordinator_is_killed() {
    let file = write_input("orphans.txt", generate_input().0.repeat(4).as_bytes());
    let mut wordcount = Example::start("wordcount", &[&file]);
    for number in 1..=3 {
        wordcount.worker_pid(number);
    }
    wordcount.child.kill().unwrap();
    // Stderr closes only when all workers have exited.
    let output = wordcount.finish();
    assert_eq!(output.code, None, "{output:?}");
}

#[test]
fn schema_prints_committed_table() {
    let output = Example::start("schema", &["print"]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let committed = std::fs::read_to_string("schema.txt").unwrap();
    let lines: Vec<_> = committed.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(output.stdout, lines);
    let output = Example::start("schema", &["print", "--layouts"]).finish();
    assert_eq!(output.stdout, Vec::from_iter(committed.lines().skip(1)));
    let output = Example::start("schema", &["check", "schema.txt"]).finish();
    assert_eq!((output.code, output.stdout.len()), (Some(0), 0), "{output:?}");
}

#[test]
fn schema_passes_additions_and_fails_for_each_incompatible_change() {
    let check = |name: &str, table: &str| {
        let file = write_input(name, table.as_bytes());
        let output = Example::start("schema", &["check", &file]).finish();
        (output.code, output.stdout)
    };
    let (code, lines) = check("fewer.txt", "shop.v1.Checkout bincode -\n");
    assert_eq!(code, Some(0), "{lines:?}");
    let notes = [
        "note: `shop.v1.AddItem` is new",
        "note: `shop.v1.Checkout` is accepted as json too",
        "note: `shop.v1.Checkout` in the protocol `cart` is a new row",
        "note: `shop.v2.AddItem` is new",
    ];
    assert_eq!(lines, notes);

    let other = "shop.v0.Gone json -\nshop.v1.AddItem json,bincode -\n\
                 shop.v1.Checkout bincode,json -\nshop.v2.AddItem bincode,json 00000000000000ff\n\
                 protocol cart shop.v1.Checkout => tellwire.v1.u32\n";
    let (code, lines) = check("other.txt", other);
    assert_eq!(code, Some(1), "{lines:?}");
    let incompatible = [
        "incompatible: `shop.v0.Gone` was removed",
        "incompatible: `shop.v1.AddItem` is sent as bincode, no longer as json",
        "incompatible: `shop.v1.AddItem` is no longer accepted as json",
        "incompatible: `shop.v1.Checkout` in the protocol `cart` is answered with \
         `tellwire.v1.u64`, no longer with `tellwire.v1.u32`",
        "incompatible: `shop.v2.AddItem` has changed its schema from 00000000000000ff to \
         5f2e0b19c4d78a36",
    ];
    assert_eq!(lines, incompatible);
}

#[test]
fn schema_reports_invalid_input_in_one_line() {
    let broken = write_input("broken.txt", b"shop.v1.AddItem\n");
    for arguments in [&["check", broken.as_str()][..], &["check", "no-such-file"], &["check"], &[]]
    {
        let output = Example::start("schema", arguments).finish();
        assert_eq!((output.code, output.stderr.len()), (Some(2), 1), "{arguments:?}: {output:?}");
    }
}

#[test]
fn chat_delivers_lines_and_announces_joins_and_leaves() {
    let (mut ada, seed) = open_room();
    let mut bob = join_room(&seed, "bob", &["ada"]);
    ada.stdout.expect("* bob is here");
    let mut cleo = join_room(&seed, "cleo", &["ada", "bob"]);
    bob.stdout.expect("* cleo is here");
    ada.stdout.expect("* cleo is here");

    ada.write_line("hello");
    bob.stdout.expect("ada: hello");
    cleo.stdout.expect("ada: hello");
    bob.write_line("hi \u{1b}[2Jada");
    ada.stdout.expect("bob: hi [2Jada");
    cleo.stdout.expect("bob: hi [2Jada");

    assert_eq!(bob.finish().code, Some(0));
    ada.stdout.expect("* bob left");
    drop(cleo);
    ada.stdout.expect("* cleo left");
    assert_eq!(ada.finish().code, Some(0));
}

#[test]
fn chat_survives_founder_leaving_and_delivers_final_lines() {
    let (mut ada, seed) = open_room();
    let mut bob = join_room(&seed, "bob", &["ada"]);
    ada.stdout.expect("* bob is here");
    let mut cleo = join_room(&seed, "cleo", &["ada", "bob"]);
    ada.stdout.expect("* cleo is here");
    ada.write_line("bye");
    assert_eq!(ada.finish().code, Some(0));
    bob.stdout.expect("ada: bye");
    bob.stdout.expect("* ada left");
    cleo.write_line("and now?");
    bob.stdout.expect("cleo: and now?");
}

#[test]
fn chat_delivers_every_line_of_long_paste() {
    let (mut ada, seed) = open_room();
    let mut bob = join_room(&seed, "bob", &["ada"]);
    ada.stdout.expect("* bob is here");
    let lines: Vec<String> = (0..5_000).map(|n| format!("line {n}")).collect();
    bob.write_line(&lines.join("\n"));
    assert_eq!(bob.finish().code, Some(0));
    for line in lines {
        assert_eq!(ada.stdout.find(|_| true), format!("bob: {line}"));
    }
    ada.stdout.expect("* bob left");
}

#[test]
fn chat_reports_errors_in_one_line() {
    let (_ada, taken) = open_room();
    let (_socket, closed) = closed_endpoint();
    let cases: [(&[&str], i32, &str); 6] = [
        (&["--listen", "nowhere", "--name", "bob"], 2, "`scheme://`"),
        (&["--seed", "tcp://127.0.0.1", "--name", "bob"], 2, "`:port`"),
        (&["--seed", &taken], 2, "usage"),
        (&["--listen", &taken, "--name", "bob"], 1, "is in use"),
        (&["--seed", &taken, "--name", "b/b"], 1, "\"b/b\""),
        (&["--seed", &closed, "--name", "bob"], 1, "timed out joining the cluster"),
    ];
    for (arguments, code, text) in cases {
        let output = Example::start("chat", arguments).finish();
        assert_eq!(output.code, Some(code), "{arguments:?}: {output:?}");
        // While the program waits for a seed, its node prints the cause.
        let is_own = |line: &&String| !line.starts_with("tellwire: waiting to join");
        let lines = Vec::from_iter(output.stderr.iter().filter(is_own));
        assert_eq!(lines.len(), 1, "{arguments:?}: {output:?}");
        assert!(lines[0].contains(text), "{arguments:?}: {output:?}");
    }
}

#[cfg(feature = "store")]
#[test]
fn clinics_converge_when_one_is_killed() {
    let output = Example::start("clinics", &[]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(output.stdout[1].starts_with("the hub has 8000 visits"), "{output:?}");
}

#[cfg(feature = "entities")]
#[test]
fn entities_example_loses_no_gold_across_crash_and_restart() {
    let output = Example::start("entities", &[]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let [.., state_losses, sums] = &output.stdout[..] else { panic!("{output:?}") };
    assert!(!state_losses.starts_with("0 heroes"), "{output:?}");
    let numbers = |word: &str| word.parse::<u64>().ok();
    let sums: Vec<_> = sums.split(' ').filter_map(numbers).collect();
    assert!(sums.len() == 2 && sums[0] == sums[1] && sums[0] > 0, "{output:?}");
}

#[test]
fn farm_completes_all_jobs_when_worker_is_killed() {
    let output = Example::start("farm", &[]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let last = output.stdout.last().map(String::as_str).unwrap_or_default();
    assert_eq!(last, "all 10000 jobs are done: 664579 prime numbers below 10000000");
    let workers = output.stdout.iter().filter(|line| line.starts_with("process ")).count();
    assert_eq!(workers, 4, "{output:?}");
}

#[test]
fn cluster_prints_expected_membership_changes() {
    let output = Example::start("cluster", &[]).finish();
    assert_eq!(output.code, Some(0), "{output:?}");
    let has_line = |expected: &str| output.stdout.iter().any(|line| line.ends_with(expected));
    for expected in [
        "ada Up  bob Up  cleo Up  dan Up  eve Up",
        "ada Up  bob Up  cleo Up?  dan Up  eve Up",
        "ada Up  bob Up  cleo Up  eve Up",
        "all membership changes were as expected",
    ] {
        assert!(has_line(expected), "`{expected}` in {output:?}");
    }
}

/// A running example process, killed on drop.
struct Example {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: Lines,
    stderr: Lines,
}

/// The exit code of an example, and the output lines not yet consumed.
#[derive(Debug)]
struct ExampleOutput {
    code: Option<i32>,
    stdout: Vec<String>,
    stderr: Vec<String>,
}

impl Example {
    fn start(name: &str, arguments: &[&str]) -> Self {
        Self::start_with(name, arguments, &[])
    }

    fn start_with(name: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Self {
        let program = program(name);
        assert!(
            program.is_file(),
            "{} is not built; run `cargo build --examples`",
            program.display()
        );
        let mut command = Command::new(program);
        command.args(arguments).envs(variables.iter().copied()).stdin(Stdio::piped());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = Lines::new(child.stdout.take().unwrap());
        let stderr = Lines::new(child.stderr.take().unwrap());
        Self { stdin: child.stdin.take(), child, stdout, stderr }
    }

    fn write_line(&mut self, line: &str) {
        writeln!(self.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    /// Reads the process ID of a `wordcount` worker from stderr.
    fn worker_pid(&mut self, number: u32) -> String {
        let prefix = format!("wordcount: worker {number} is process ");
        let line = self.stderr.find(|line| line.starts_with(&prefix));
        line[prefix.len()..].split(',').next().unwrap().to_owned()
    }

    /// Closes stdin and waits for the process to exit.
    fn finish(mut self) -> ExampleOutput {
        drop(self.stdin.take());
        let stdout = self.stdout.rest();
        let stderr = self.stderr.rest();
        // Both outputs are closed, so the process has exited or is about to exit.
        let code = self.child.wait().unwrap().code();
        ExampleOutput { code, stdout, stderr }
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The lines of an output stream, read by a dedicated thread.
struct Lines {
    lines: Receiver<String>,
    deadline: Instant,
}

impl Lines {
    fn new(output: impl Read + Send + 'static) -> Self {
        let (sender, lines) = channel();
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Self { lines, deadline: Instant::now() + TIMEOUT }
    }

    /// Skips lines until a line equals `expected`.
    fn expect(&mut self, expected: &str) {
        self.find(|line| line == expected);
    }

    fn find(&mut self, predicate: impl Fn(&str) -> bool) -> String {
        let mut seen = Vec::new();
        loop {
            match self.lines.recv_timeout(self.time_left()) {
                Ok(line) if predicate(&line) => return line,
                Ok(line) => seen.push(line),
                Err(error) => panic!("the expected line did not appear ({error}); got {seen:#?}"),
            }
        }
    }

    fn rest(&mut self) -> Vec<String> {
        let mut seen = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(self.time_left()) {
            seen.push(line);
        }
        assert!(
            self.time_left() > Duration::ZERO,
            "the output did not end in time, after {seen:#?}"
        );
        seen
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Returns the path of an example's executable. `target/<profile>/examples` is a sibling of this
/// test's directory, `target/<profile>/deps`.
fn program(name: &str) -> PathBuf {
    let test_binary = std::env::current_exe().unwrap();
    let profile = test_binary.parent().and_then(Path::parent).unwrap();
    profile.join("examples").join(format!("{name}{}", std::env::consts::EXE_SUFFIX))
}

fn write_input(name: &str, bytes: &[u8]) -> String {
    let path = format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&path, bytes).unwrap();
    path
}

/// Returns a text and the expected output of `wordcount`. `word29` is the most frequent word, and
/// `word0` the rarest.
fn generate_input() -> (String, Vec<String>) {
    let paragraph: String =
        (0..30).map(|n| format!("Word{n}, ").repeat(n + 1) + "\n").collect::<String>();
    let mut expected: Vec<String> =
        (10..30).rev().map(|n| format!("{} word{n}", (n + 1) * 500)).collect();
    expected.push(format!("total {} words 30 distinct", 465 * 500));
    (paragraph.repeat(500), expected)
}

/// Opens a chat room as ada, and returns the process and its endpoint.
fn open_room() -> (Example, String) {
    let mut ada = Example::start("chat", &["--listen", "tcp://127.0.0.1:0", "--name", "ada"]);
    let prefix = "* the room is open at ";
    let line = ada.stdout.find(|line| line.starts_with(prefix));
    ada.stdout.expect("* you are in the room");
    (ada, line[prefix.len()..].to_owned())
}

/// Joins a chat room, and waits until the new participant has seen all `others`.
fn join_room(seed: &str, name: &str, others: &[&str]) -> Example {
    let mut chat = Example::start("chat", &["--seed", seed, "--name", name]);
    let mut missing: Vec<_> = others.iter().map(|other| format!("* {other} is here")).collect();
    while !missing.is_empty() {
        let line = chat.stdout.find(|line| missing.iter().any(|expected| expected == line));
        missing.retain(|expected| *expected != line);
    }
    chat
}

/// Returns an endpoint that refuses connections while the socket is alive. The socket reserves the
/// port without listening.
fn closed_endpoint() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoint = format!("tcp://{}", socket.local_addr().unwrap());
    (socket, endpoint)
}

#[cfg(unix)]
fn kill(pid: &str) {
    assert!(Command::new("kill").args(["-KILL", pid]).status().unwrap().success());
}

const CHECKED: &str = "verified: the result matches a single-process count";
/// The timeout for an example's whole run.
const TIMEOUT: Duration = Duration::from_secs(60);
