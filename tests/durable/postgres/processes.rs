//! Multi-process tests of the PostgreSQL store, covering clock skew and process pauses.
#![expect(clippy::print_stdout, reason = "the test reads the output of its child processes")]

use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{env, fs};

use tellwire::Store;
use tellwire::lease::{Lease, Taken};
use tellwire::testkit::processes::{self, Process};

use super::rounds;
use crate::common::within;
use crate::store_fixtures::database;

/// Returns the path of libfaketime, which shifts the clock of a process, or `None` if the library
/// is not installed.
fn faketime_library() -> Option<PathBuf> {
    let folders = fs::read_dir("/usr/lib").ok()?.filter_map(|folder| Some(folder.ok()?.path()));
    let mut files = folders.map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
    let library = files.find(|file| file.is_file());
    if library.is_none() {
        tellwire::testkit::report_skipped("libfaketime is not installed");
    }
    library
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
}

/// The entry point of a child process that acquires and releases leases on command. The commands
/// are `take NAME HOLDER MILLISECONDS` and `give NAME HOLDER`.
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
async fn holder_main() {
    let Ok(url) = env::var(URL) else { return };
    let mut commands = processes::orders();
    let leases = Store::connect(&url).await.unwrap().leases();
    println!("\nclock {}", unix_seconds());
    while let Some(command) = commands.recv().await {
        match *command.split(' ').collect::<Vec<_>>() {
            ["take", name, holder, ttl] => {
                let ttl = Duration::from_millis(ttl.parse().unwrap());
                match leases.take(name, holder, ttl).await.unwrap() {
                    Taken::Yours { number } => println!("has {number}"),
                    Taken::Others { .. } => println!("has not"),
                }
            }
            ["give", name, holder] => {
                leases.give_back(name, holder).await.unwrap();
                println!("gave");
            }
            _ => panic!("{command}"),
        }
    }
}

/// Sends a command to the child process, and returns its response.
async fn send_command(process: &mut Process, command: &str) -> String {
    process.say(command).await.unwrap();
    let answer = process.line(|line| line.starts_with("has ") || line == "gave", LONG).await;
    answer.unwrap()
}

#[tokio::test]
async fn lease_duration_is_unaffected_by_clock_skew() {
    let (Some(url), Some(library)) = (database(), faketime_library()) else { return };
    let leases = Store::connect(&url).await.unwrap().leases();
    let ahead = Process::this_test("postgres::processes::holder_main", "ahead").env(URL, &url);
    let ahead = ahead.env("LD_PRELOAD", library).env("FAKETIME", "+3600");
    let mut ahead = ahead.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").start().unwrap();
    let clock = ahead.line(|line| line.starts_with("clock "), LONG).await.unwrap();
    assert!(clock["clock ".len()..].parse::<u64>().unwrap() > unix_seconds() + 3_000, "{clock}");

    let long = Duration::from_secs(600);
    let mut last = 0;
    for _ in 0..rounds(10) {
        let (here, there) = tokio::join!(
            leases.take("it", "ada", long),
            send_command(&mut ahead, "take it bob 600000")
        );
        let here = here.unwrap();
        let there = there.strip_prefix("has ").unwrap().parse().ok();
        let number = match (here, there) {
            (Taken::Yours { number }, None) | (Taken::Others { .. }, Some(number)) => number,
            both => panic!("{both:?}"),
        };
        assert!(number > last, "{number} after {last}");
        last = number;
        leases.give_back("it", "ada").await.unwrap();
        assert_eq!(send_command(&mut ahead, "give it bob").await, "gave");
    }
    // A lease that the child process does not release expires on time, despite the clock skew.
    assert_ne!(send_command(&mut ahead, "take it bob 100").await, "has not");
    let expiry = async {
        while let Taken::Others { .. } = leases.take("it", "ada", long).await.unwrap() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within("the lease to expire", expiry).await;
}

mod paused {
    use tellwire::Node;
    use tellwire::node::Context;
    use tellwire::settings::Preset;

    use super::*;

    /// The entry point of a child process that runs a member with a leased singleton and persistent
    /// entities.
    ///
    /// The process prints the singleton's run number whenever the number changes. The command `add`
    /// adds 1 to each entity.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "entry point of a child process, not a test"]
    async fn member_main() {
        let (Ok(url), Ok(seed)) = (env::var(URL), env::var(SEED)) else { return };
        let mut commands = processes::orders();
        let store = Store::connect(&url).await.unwrap();
        let node = Node::builder("Test").preset(Preset::Local).listen("tcp://127.0.0.1:0");
        let node = node.lease(store.leases()).start().await.unwrap();
        let address = node.address().to_string();
        node.cluster().join([if seed.is_empty() { &address } else { &seed }]).await.unwrap();
        node.cluster().when_up().await.unwrap();
        let echo = |_| async |number: u32, cx: &mut Context| cx.reply(&number);
        let singleton = node.singleton::<u32, _>("only", echo).leased().start().unwrap();
        let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
            *sum += number;
            cx.reply(sum)
        };
        let entities = node.entities_with("sum", 0_u64, add).shards(16).persist_in(&store);
        let _entities = entities.group_commit().start().unwrap();
        println!("\nat {address}");
        let mut run_number = None;
        loop {
            tokio::select! { biased;
                Some(command) = commands.recv() => {
                    assert_eq!(command, "add");
                    println!("sums {}", add_to_all(&node).await);
                }
                () = tokio::time::sleep(Duration::from_millis(20)) => {}
            }
            if singleton.local_run() != run_number {
                run_number = singleton.local_run();
                println!("runs {}", run_number.unwrap_or(0));
            }
        }
    }

    /// Adds 1 to each entity and returns the sums, with 0 for each failed ask.
    ///
    /// All asks are sent concurrently, so that a resumed process sends them before learning what
    /// happened during its pause.
    async fn add_to_all(node: &Node) -> String {
        let ask = |key: u32| {
            let entity = node.entity("sum", &key.to_string());
            tokio::spawn(async move { entity.ask::<u64, u64>(&1, Duration::from_secs(20)).await })
        };
        let mut sums = Vec::new();
        for task in (0..20).map(ask).collect::<Vec<_>>() {
            sums.push(task.await.unwrap().unwrap_or(0).to_string());
        }
        sums.join(" ")
    }

    async fn read_line(process: &mut Process, prefix: &str) -> String {
        let line = process.line(|line| line.starts_with(prefix), LONG).await.unwrap();
        line[prefix.len()..].trim().to_owned()
    }

    #[tokio::test]
    async fn paused_process_loses_lease_and_persists_no_stale_state() {
        let Some(url) = database() else { return };
        let start = |name: &str, seed: &str| {
            let process = Process::this_test("postgres::processes::paused::member_main", name);
            process.env(URL, &url).env(SEED, seed).start().unwrap()
        };
        let mut first = start("first", "");
        let seed = read_line(&mut first, "at ").await;
        let before: u64 = read_line(&mut first, "runs ").await.parse().unwrap();
        first.say("add").await.unwrap();
        assert_eq!(read_line(&mut first, "sums ").await, ["1"; 20].join(" "));
        let mut second = start("second", &seed);
        read_line(&mut second, "at ").await;

        first.pause().await.unwrap();
        first.say("add").await.unwrap();
        let after: u64 = read_line(&mut second, "runs ").await.parse().unwrap();
        assert!(after > before, "{after} after {before}");
        second.say("add").await.unwrap();
        assert_eq!(read_line(&mut second, "sums ").await, ["2"; 20].join(" "));
        first.resume().await.unwrap();
        // The resumed process adds to its stale in-memory states, and the results must not be
        // persisted.
        // The process may also report dead letters.
        let is_result = |line: &str| line.starts_with("runs ") || line.starts_with("sums ");
        let mut lines = [String::new(), String::new()];
        for line in &mut lines {
            *line = first.line(is_result, LONG).await.unwrap();
        }
        lines.sort();
        let [runs, late] = lines;
        assert!(late.split(' ').all(|sum| ["sums", "0", "3"].contains(&sum)), "{late}");
        assert_eq!(runs, "runs 0");
    }

    const SEED: &str = "MEMBER_SEED";
}

const URL: &str = "MEMBER_DATABASE";
const LONG: Duration = Duration::from_secs(120);
