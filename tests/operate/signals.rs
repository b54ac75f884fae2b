//! Tests of graceful shutdown on signals, using child processes that are configured through
//! environment variables.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use tellwire::Node;
use tellwire::membership::{ClusterEvent, MemberStatus};
use tellwire::node::Context;
use tellwire::node::cluster::ClusterUpdate;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};
use tokio::runtime::Builder;
use tokio::time::timeout;

use crate::common::{Net, until, within};

/// A child program that joins a cluster and runs until a signal arrives. Does nothing unless
/// another test starts the program in a separate process.
#[tokio::test(flavor = "multi_thread")]
async fn child_in_cluster() {
    if std::env::var_os("SHOP_LISTEN").is_none() {
        return;
    }
    let node = Node::builder("Shop").from_env("SHOP").unwrap().start().await.unwrap();
    node.cluster().when_up().await.unwrap();
    // `run_until_signal` is polled first, so the parent may send the signal as soon as the actor is
    // visible.
    let (report, _) = tokio::join!(biased; node.run_until_signal(Duration::from_secs(10)), async {
        let actor = node.spawn("/user/ready", async |_: u32, _: &mut Context| {}).unwrap();
        node.group("ready").join(actor.path()).unwrap()
    });
    assert!(report.is_clean(), "{report}");
}

/// A child program that has either no seeds or only unreachable seeds.
#[tokio::test(flavor = "multi_thread")]
async fn child_without_cluster() {
    let Ok(seeds) = std::env::var("SHOP_UNREACHABLE_SEEDS") else { return };
    let has_seeds = !seeds.is_empty();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").seeds([seeds]);
    let node = builder.start().await.unwrap();
    // `run_until_signal` is polled first, so the parent may send the signal after reading the line.
    let (report, ()) = tokio::join!(biased; node.run_until_signal(Duration::from_secs(20)), async {
        let has_dialled = || !has_seeds || !node.associations().is_empty();
        until("the node to contact its seeds", has_dialled).await;
        eprintln!("{READY}");
    });
    assert!(report.is_clean(), "{report}");
}

/// A child program with work that outlasts any test. The work blocks a thread of tokio's blocking
/// pool, the runtime's only worker thread, or an actor.
#[test]
fn child_that_blocks() {
    let Ok(blocking_site) = std::env::var("SHOP_BLOCKS") else { return };
    let deadline = std::env::var("SHOP_DEADLINE").unwrap().parse().unwrap();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
        let block = || std::thread::sleep(Duration::from_secs(3_600));
        // `run_until_signal` is polled first, so the parent may send the signal after reading the
        // line.
        tokio::join!(biased; node.run_until_signal(Duration::from_secs(deadline)), async {
            match blocking_site.as_str() {
                "worker" => drop(tokio::spawn(async move { block() })),
                "actor" => {
                    let stuck = async |_: u32, _: &mut Context| std::future::pending::<()>().await;
                    node.spawn("/user/stuck", stuck).unwrap();
                    node.resolve("/user/stuck").unwrap().tell(&1_u32).unwrap();
                }
                _ => drop(tokio::task::spawn_blocking(block)),
            }
            eprintln!("{READY}");
        });
    });
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn program_exits_by_deadline_despite_blocked_threads() {
    let assert_exits = async |blocking_site: &str, is_clean: bool| {
        let (mut program, mut stderr) = start_blocked(blocking_site, 4).await;
        terminate(&program).await;
        let status = within("the program to exit", program.wait()).await.unwrap();
        let stderr = read_remaining(&mut stderr).await;
        assert_eq!(status.code(), Some(i32::from(!is_clean)), "{blocking_site}: {stderr}");
        assert_eq!(stderr.contains("node shut down cleanly"), is_clean, "{stderr}");
        assert!(stderr.contains("threads"), "{stderr}");
    };
    // Run both cases concurrently, because each program runs until its deadline.
    tokio::join!(assert_exits("pool", true), assert_exits("worker", false));
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn second_signal_terminates_program_immediately() {
    for blocking_site in ["pool", "worker", "actor"] {
        let (mut program, mut stderr) = start_blocked(blocking_site, 3_000).await;
        let exit = async {
            loop {
                // Repeat the signal, because signals in quick succession count as one.
                terminate(&program).await;
                let status = timeout(Duration::from_millis(50), program.wait()).await;
                if let Ok(status) = status {
                    return status.unwrap();
                }
            }
        };
        let status = within("the program to exit", exit).await;
        let stderr = read_remaining(&mut stderr).await;
        // The child program does not return the shutdown report, so the exit code may come from the
        // test harness.
        let is_stuck = blocking_site == "actor";
        assert!(is_stuck || status.code() == Some(1), "{stderr}");
        assert!(!is_stuck || stderr.contains("second signal received"), "{stderr}");
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn signals_in_quick_succession_count_as_one() {
    let assert_graceful = async |blocking_site: &str| {
        let (mut program, mut stderr) = start_blocked(blocking_site, 2).await;
        // The signals differ, so that they are not coalesced, and both are pending when the
        // program resumes.
        for signal in ["-STOP", "-TERM", "-INT", "-CONT"] {
            send_signal(&program, signal).await;
        }
        let status = within("the program to exit", program.wait()).await.unwrap();
        let stderr = read_remaining(&mut stderr).await;
        assert!(!stderr.contains("second signal received"), "{stderr}");
        assert!(blocking_site == "actor" || status.success(), "{stderr}");
    };
    // The shutdown itself waits for the actor, and only the watchdog outlasts the pool's thread.
    tokio::join!(assert_graceful("actor"), assert_graceful("pool"));
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn program_with_closed_stderr_exits_normally() {
    let (mut program, stderr) = start_blocked("pool", 2).await;
    drop(stderr);
    terminate(&program).await;
    let status = within("the program to exit", program.wait()).await.unwrap();
    assert_eq!(status.code(), Some(0));
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn program_without_cluster_shuts_down_cleanly() {
    let unused = Net::Tcp.unused_address();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let seeds = [
        String::new(),
        unused.address.endpoint().to_string(),
        format!("tcp://{}", silent.local_addr().unwrap()),
    ];
    for (seeds, signal) in seeds.iter().flat_map(|seeds| [(seeds, "-TERM"), (seeds, "-INT")]) {
        let variables = [("SHOP_UNREACHABLE_SEEDS", seeds.clone())];
        let (mut program, mut stderr) = start_child("child_without_cluster", variables).await;
        send_signal(&program, signal).await;
        let status = within("the program to exit", program.wait()).await.unwrap();
        let stderr = read_remaining(&mut stderr).await;
        assert!(status.success(), "{signal} with the seeds `{seeds}`: {stderr}");
        assert!(stderr.contains("node shut down cleanly"), "{stderr}");
    }
}

#[cfg(unix)]
type Stderr = BufReader<ChildStderr>;

/// Starts `child_that_blocks`, and waits until the program has started its blocking work.
#[cfg(unix)]
async fn start_blocked(blocking_site: &str, deadline: u64) -> (Child, Stderr) {
    let variables =
        [("SHOP_BLOCKS", blocking_site.to_owned()), ("SHOP_DEADLINE", deadline.to_string())];
    start_child("child_that_blocks", variables).await
}

/// Starts a child program from this file, and waits until the program is ready.
#[cfg(unix)]
async fn start_child<const N: usize>(
    program: &str,
    variables: [(&str, String); N],
) -> (Child, Stderr) {
    let mut program = Command::new(std::env::current_exe().unwrap())
        .args([&format!("signals::{program}"), "--exact", "--nocapture"])
        .envs(variables)
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut stderr = BufReader::new(program.stderr.take().unwrap());
    let mut line = String::new();
    while !line.contains(READY) {
        line.clear();
        let read = within("the program to be ready", stderr.read_line(&mut line)).await;
        assert_ne!(read.unwrap(), 0, "the program exited before it was ready");
    }
    (program, stderr)
}

#[cfg(unix)]
async fn read_remaining(stderr: &mut Stderr) -> String {
    let mut remaining = String::new();
    stderr.read_to_string(&mut remaining).await.unwrap();
    remaining
}

#[cfg(unix)]
async fn terminate(program: &Child) {
    send_signal(program, "-TERM").await;
}

#[cfg(unix)]
async fn send_signal(program: &Child, signal: &str) {
    let pid = program.id().unwrap().to_string();
    assert!(Command::new("kill").args([signal, &pid]).status().await.unwrap().success());
}

const READY: &str = "the program is ready";

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn program_leaves_cluster_on_sigterm() {
    let first =
        Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(tellwire::settings::Preset::Local);
    let first = first.start().await.unwrap();
    let mut program = Command::new(std::env::current_exe().unwrap())
        .args(["signals::child_in_cluster", "--exact", "--nocapture"])
        .envs([
            ("SHOP_LISTEN", "tcp://127.0.0.1:0"),
            ("SHOP_PRESET", "local"),
            ("SHOP_ROLES", "web"),
        ])
        .env("SHOP_SEEDS", first.address().to_string())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let cluster = first.cluster();
    let is_up = |role: &str| {
        let members = cluster.members();
        members
            .iter()
            .any(|member| member.profile().has_role(role) && member.status() == MemberStatus::Up)
    };
    within("the program to be ready", first.group("ready").when_members(1)).await.unwrap();
    until("the program to be up", || is_up("web")).await;
    let mut updates = cluster.subscribe();

    terminate(&program).await;
    let status = within("the program to exit", program.wait()).await.unwrap();
    let mut stderr = String::new();
    program.stderr.take().unwrap().read_to_string(&mut stderr).await.unwrap();
    assert!(status.success(), "{stderr}");
    assert!(stderr.contains("node shut down cleanly"), "{stderr}");
    // The node left gracefully, so the member is removed without ever being unreachable.
    loop {
        match within("the member to be removed", updates.next()).await.unwrap() {
            ClusterUpdate::Event(ClusterEvent::Removed { previous, .. }) => {
                assert_eq!(previous, MemberStatus::Exiting);
                return;
            }
            ClusterUpdate::Event(ClusterEvent::Unreachable(member)) => {
                panic!("{member:?} became unreachable")
            }
            _ => {}
        }
    }
}
