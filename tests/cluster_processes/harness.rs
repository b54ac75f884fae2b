//! Tests of the testkit's child process harness: waiting without sleeps, process output in every
//! error, and reliable cleanup.

use std::time::Duration;

use tellwire::testkit::barrier::{BarrierError, Command, Controller};
use tellwire::testkit::processes::{self, Process, ProcessError};
use tellwire::testkit::{FaultProxy, eventually};
use tellwire::{Node, Settings};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

#[derive(serde::Serialize, serde::Deserialize, Debug, PartialEq)]
struct Hello(String);

tellwire::remote_messages! {
    table HELLOS, codec = tellwire::codec::Bincode;
    "processes.v1.Hello" => Hello,
}

#[tokio::test]
async fn three_processes_communicate_through_proxies_and_exit_on_command() {
    let controller = Controller::start(NAMES).await.unwrap();
    let mut nodes: Vec<Process> = NAMES.iter().map(|name| node(name, &controller)).collect();
    controller.joined(LONG_TIMEOUT).await.unwrap();
    controller.wait("heard", LONG_TIMEOUT).await.unwrap_or_else(|error| {
        let outputs: Vec<String> = nodes.iter().map(Process::output).collect();
        panic!("{error}\n{outputs:#?}")
    });
    for node in &mut nodes {
        // The test runner's own output may precede the child's first line.
        let line = node.line(|line| line.contains("heard "), LONG_TIMEOUT).await.unwrap();
        assert!(line.ends_with("heard ada bob eve"), "{line}");
        controller.command(node.name(), Command::Exit).unwrap();
        assert!(node.ended(LONG_TIMEOUT).await.unwrap().success());
    }
    assert!(controller.present().is_empty());
}

#[tokio::test]
async fn killed_process_is_missing_at_barrier() {
    let controller = Controller::start(NAMES).await.unwrap();
    let mut nodes: Vec<Process> = NAMES.iter().map(|name| node(name, &controller)).collect();
    controller.wait("heard", LONG_TIMEOUT).await.unwrap();
    nodes[1].kill().await.unwrap();
    for name in ["ada", "eve"] {
        controller.command(name, Command::Pass).unwrap();
    }
    match controller.wait("passed", Duration::from_secs(2)).await {
        Err(BarrierError::TimedOut { arrivals, .. }) => {
            assert!(arrivals.missing.contains("bob"), "{arrivals}");
            assert!(!arrivals.arrived.contains("bob"), "{arrivals}");
        }
        other => panic!("{other:?}"),
    }
    assert!(nodes[1].pause().await.is_err(), "an exited process cannot be paused");
}

/// The entry point of the child processes for the tests above.
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
#[expect(clippy::print_stdout, reason = "the test above waits for this line")]
async fn node_main() {
    processes::end_with_parent();
    let Some(mut participant) = processes::participant().await.unwrap() else { return };
    let name = std::env::var(processes::NODE).unwrap();
    let proxy = FaultProxy::bind().await.unwrap();
    let node = Node::builder("Test")
        .listen("tcp://127.0.0.1:0")
        .advertise(format!("tcp://{}", proxy.address()))
        .settings(Settings::local())
        .start()
        .await
        .unwrap();
    proxy.handle().set_target(([127, 0, 0, 1], node.listens_on().port()).into());
    let (hellos, mut inbox) = tokio::sync::mpsc::channel::<Hello>(16);
    let path = node.register("/user/hello", hellos).unwrap();
    participant.put(&name, &path.to_string()).await.unwrap();
    for peer in NAMES {
        let path = participant.get(peer, LONG_TIMEOUT).await.unwrap().unwrap();
        node.resolve(path).unwrap().tell(&Hello(name.clone())).unwrap();
    }
    let mut senders = Vec::new();
    while senders.len() < NAMES.len() {
        senders.push(inbox.recv().await.unwrap().0);
    }
    senders.sort();
    println!("heard {}", senders.join(" "));
    let mut commands = participant.commands().unwrap();
    participant.barrier("heard", LONG_TIMEOUT).await.unwrap();
    if commands.next().await == Some(Command::Pass) {
        drop(participant.barrier("passed", LONG_TIMEOUT).await);
    }
}

#[tokio::test]
async fn early_exit_is_reported_immediately_with_output() {
    let mut failing = sh("echo getting up; echo trouble >&2; exit 7");
    match failing.line(|line| line == "ready", LONG_TIMEOUT).await.unwrap_err() {
        ProcessError::EndedEarly { name, status, output } => {
            assert_eq!((name.as_str(), status.and_then(|status| status.code())), ("sh", Some(7)));
            assert!(output.contains("getting up") && output.contains("trouble"), "{output}");
        }
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn waiting_for_silent_process_times_out() {
    let mut silent = sh("echo early; exec sleep 600");
    assert_eq!(silent.line(|line| line == "early", LONG_TIMEOUT).await.unwrap(), "early");
    let error = silent.line(|line| line == "ready", SHORT_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, ProcessError::Late { .. }));
    assert!(error.to_string().contains("early"), "{error}");
    assert!(matches!(silent.ended(SHORT_TIMEOUT).await, Err(ProcessError::Late { .. })));
}

#[tokio::test]
async fn commands_arrive_in_order_and_fail_after_kill() {
    let echo = Process::this_test("harness::echo_commands_main", "echo").env("ECHO_COMMANDS", "1");
    let mut echo = echo.start().unwrap();
    for command in ["first", "second ü"] {
        echo.say(command).await.unwrap();
        let reply = echo.line(|line| line.ends_with(command), LONG_TIMEOUT).await.unwrap();
        assert!(reply.ends_with(&format!("heard {command}")), "{reply}");
    }
    echo.kill().await.unwrap();
    assert!(matches!(echo.say("third").await, Err(ProcessError::System { .. })));
}

/// The entry point of the child process for the test above.
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
#[expect(clippy::print_stdout, reason = "the test above waits for this line")]
async fn echo_commands_main() {
    if std::env::var_os("ECHO_COMMANDS").is_none() {
        return;
    }
    let mut commands = processes::orders();
    while let Some(command) = commands.recv().await {
        println!("heard {command}");
    }
}

#[tokio::test]
async fn lines_are_returned_in_order_exactly_once() {
    let mut counting = sh("echo 1; echo 2; echo 3");
    for expected in ["1", "2", "3"] {
        assert_eq!(counting.line(|_| true, LONG_TIMEOUT).await.unwrap(), expected);
    }
    assert!(counting.line(|_| true, LONG_TIMEOUT).await.is_err());
    assert!(counting.ended(LONG_TIMEOUT).await.unwrap().success());
}

#[tokio::test]
async fn output_is_bounded() {
    let mut verbose = Process::program("sh", "sh")
        .args(["-c", "i=0; while [ $i -lt 5000 ]; do echo line $i; i=$((i+1)); done"])
        .max_output(1_000)
        .start()
        .unwrap();
    verbose.ended(LONG_TIMEOUT).await.unwrap();
    let output = verbose.output();
    assert!(output.len() < 2_000 && output.contains("line 4999"), "{output}");
    assert!(output.contains("earlier lines omitted"));
}

#[tokio::test]
async fn dropped_process_is_killed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let controller = Controller::start(["ada"]).await.unwrap();
    let orphan = Process::this_test("harness::hold_connection_main", "ada")
        .controller(&controller)
        .env("HOLD", listener.local_addr().unwrap().to_string())
        .start()
        .unwrap();
    let (mut link, _) = listener.accept().await.unwrap();
    drop(orphan);
    let read = tokio::time::timeout(LONG_TIMEOUT, link.read(&mut [0])).await.unwrap();
    assert!(matches!(read, Ok(0) | Err(_)), "the connection should close with its process");
}

/// The entry point of the child process for the test above.
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
async fn hold_connection_main() {
    let Ok(address) = std::env::var("HOLD") else { return };
    let _link = TcpStream::connect(address).await.unwrap();
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn process_exits_when_parent_dies() {
    let controller = Controller::start(["ada"]).await.unwrap();
    // The intermediate parent is killed, and its child then reads end-of-file on stdin.
    let test = std::env::current_exe().unwrap();
    let script = "cat | \"$0\" harness::wait_for_parent_main --exact --nocapture --include-ignored";
    let mut parent = Process::program("sh", "parent")
        .args(["-c", script])
        .arg(test)
        .env(processes::CONTROLLER, controller.address().to_string())
        .env(processes::NODE, "ada")
        .start()
        .unwrap();
    controller.joined(LONG_TIMEOUT).await.unwrap();
    parent.kill().await.unwrap();
    drop(parent);
    eventually("the child process has exited", LONG_TIMEOUT, || controller.present().is_empty())
        .await;
}

/// The entry point of the child process for the test above.
#[tokio::test]
#[ignore = "entry point of a child process, not a test"]
async fn wait_for_parent_main() {
    processes::end_with_parent();
    let Some(_participant) = processes::participant().await.unwrap() else { return };
    std::future::pending::<()>().await;
}

#[cfg(unix)]
#[tokio::test]
async fn paused_process_produces_no_output_until_resumed() {
    let mut counting = sh("while :; do echo tick; done");
    counting.line(|_| true, LONG_TIMEOUT).await.unwrap();
    counting.pause().await.unwrap();
    // Output written before the pause may still be arriving.
    let drain = async { while counting.line(|_| true, SHORT_TIMEOUT).await.is_ok() {} };
    tokio::time::timeout(LONG_TIMEOUT, drain).await.unwrap();
    counting.resume().await.unwrap();
    counting.line(|_| true, LONG_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn missing_program_returns_start_error() {
    let missing = Process::program("/no/such/program", "missing").start().unwrap_err();
    assert!(matches!(missing, ProcessError::Start { .. }), "{missing}");
    let missing = Process::example("no_such_example", "missing").start().unwrap_err();
    assert!(matches!(missing, ProcessError::NotBuilt { .. }), "{missing}");
}

fn node(name: &str, controller: &Controller) -> Process {
    Process::this_test("harness::node_main", name).controller(controller).start().unwrap()
}

fn sh(script: &str) -> Process {
    Process::program("sh", "sh").args(["-c", script]).start().unwrap()
}

const NAMES: [&str; 3] = ["ada", "bob", "eve"];
/// A timeout that tests expect to expire.
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);
/// A timeout that never expires in a passing test.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
