//! File descriptor exhaustion. A node must accept connections again as soon as descriptors are
//! available.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use tellwire::Node;
use tokio::net::TcpStream;

use crate::raw::{WAIT_TIMEOUT, with_timeout};
use crate::{HealthyPeer, Target};

#[cfg(unix)]
#[tokio::test]
async fn node_recovers_from_descriptor_exhaustion() {
    let mut child = StarvedNode::start(8);
    let address: tellwire::Address = child.address.parse().expect("an address");
    let mut dials = Vec::new();
    for _ in 0..500 {
        dials.push(
            with_timeout(TcpStream::connect((address.host(), address.port())))
                .await
                .expect("a dial"),
        );
    }
    drop(dials);
    let healthy = HealthyPeer::start().await;
    let path = format!("{address}/user/echo");
    let echo = healthy.0.resolve(path).expect("a path");
    let note = crate::Note { text: "are you there?".to_owned() };
    let reply = echo.ask(&note, WAIT_TIMEOUT).await;
    assert_eq!(reply, Ok(note));
    child.stop();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn silent_links_do_not_exhaust_descriptors() {
    let mut child = StarvedNode::start(64);
    let address: tellwire::Address = child.address.parse().expect("an address");
    let mut dials = Vec::new();
    for _ in 0..500 {
        let dial = TcpStream::connect((address.host(), address.port()));
        dials.push(with_timeout(dial).await.expect("a dial"));
    }
    let healthy = HealthyPeer::start().await;
    let echo = healthy.0.resolve(format!("{address}/user/echo")).expect("a path");
    let note = crate::Note { text: "are you there?".to_owned() };
    // The reply must arrive long before the silent links ahead in the queue would have timed out,
    // in batches of about fifty.
    assert_eq!(echo.ask_if_up(&note, WAIT_TIMEOUT).await, Ok(note));
    child.stop();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn clients_cannot_use_descriptors_reserved_for_nodes() {
    let mut child = StarvedNode::start(64);
    let path = format!("{}/user/echo", child.address);
    let mut clients = Vec::new();
    let note = crate::Note { text: "are you there?".to_owned() };
    let system = child.address.parse::<tellwire::Address>().expect("an address");
    let refusal = loop {
        let client = Node::builder(system.system()).client().codecs(crate::HOSTILE);
        let client = client.start().await.expect("a client");
        let echo = client.resolve(&path).expect("a path");
        match echo.ask_if_up::<_, crate::Note>(&note, WAIT_TIMEOUT).await {
            Ok(_) => clients.push(client),
            Err(error) => break error.to_string(),
        }
    };
    assert!(refusal.contains("`ulimit -n`") && clients.len() > 32, "{}: {refusal}", clients.len());
    let healthy = HealthyPeer::start().await;
    let echo = healthy.0.resolve(&path).expect("a path");
    assert_eq!(echo.ask_if_up(&note, WAIT_TIMEOUT).await, Ok(note));
    child.stop();
}

#[cfg(all(target_os = "linux", feature = "page"))]
#[tokio::test]
async fn open_pages_do_not_block_health_checks_at_low_descriptor_limit() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut child = StarvedNode::start(64);
    let mut page = String::new();
    let mut open = Vec::new();
    child.out.read_line(&mut page).expect("the child prints the dashboard's link");
    let (address, token) =
        page.trim().trim_start_matches("http://").split_once('/').expect("a URL");
    let live = format!("/{token}live");
    for path in [live.as_str(); 20].into_iter().chain(["/healthz"]) {
        let mut stream = with_timeout(TcpStream::connect(address)).await.expect("a dial");
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("a request");
        let mut status = [0; 12];
        with_timeout(stream.read_exact(&mut status)).await.expect("an answer");
        assert_eq!(&status, b"HTTP/1.1 200");
        open.push(stream);
    }
    child.stop();
}

/// A node in a child process with a limit of 64 file descriptors.
struct StarvedNode {
    process: Child,
    /// The child's standard output, which must stay open because the child's test harness still
    /// writes to it.
    out: BufReader<ChildStdout>,
    address: String,
}

impl StarvedNode {
    /// Starts a child process that leaves at most `free_descriptors` descriptors free for its node.
    fn start(free_descriptors: usize) -> Self {
        let test = std::env::current_exe().expect("this test");
        let mut process = Command::new("sh")
            .args(["-c", "ulimit -n 64 && exec \"$0\" \"$@\""])
            .arg(test)
            .args(["--ignored", "--exact", "descriptors::starved_node", "--nocapture"])
            .env(CHILD_ENV, free_descriptors.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a shell");
        let mut out = BufReader::new(process.stdout.take().expect("a pipe"));
        let address = out.by_ref().lines().map_while(Result::ok).find_map(|line| {
            line.split_once(ADDRESS_PREFIX).map(|(_, address)| address.to_owned())
        });
        Self { process, out, address: address.expect("the child prints its address") }
    }

    fn stop(&mut self) {
        drop(self.process.stdin.take());
        let mut output = String::new();
        self.out.read_to_string(&mut output).expect("text");
        assert!(self.process.wait().expect("the child").success(), "{output}");
    }
}

/// Runs a node in the child process until the parent closes the child's standard input.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "runs in a child process started by another test"]
async fn starved_node() {
    let Ok(free_descriptors) = std::env::var(CHILD_ENV) else { return };
    let builder = crate::raw::builder();
    #[cfg(feature = "page")]
    let builder = builder.dashboard("127.0.0.1:0");
    let target = Target::start_from(builder, |_| {}).await;
    let mut taken: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    taken.truncate(taken.len().saturating_sub(free_descriptors.parse().expect("a number")));
    announce(&target.node);
    let wait = tokio::task::spawn_blocking(|| std::io::stdin().read(&mut [0]));
    wait.await.expect("a thread").expect("a pipe");
}

fn announce(node: &Node) {
    let mut out = std::io::stdout();
    writeln!(out, "{ADDRESS_PREFIX}{}", node.address()).expect("a pipe");
    #[cfg(feature = "page")]
    writeln!(out, "{}", node.dashboard_url().expect("a page")).expect("a pipe");
    out.flush().expect("a pipe");
}

const ADDRESS_PREFIX: &str = "node at ";
/// The environment variable that marks the child process. The value is the number of descriptors to
/// leave free.
const CHILD_ENV: &str = "TELLWIRE_STARVED_NODE";
