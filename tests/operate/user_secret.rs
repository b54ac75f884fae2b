//! Tests of the user's secret, which keeps other users away from a node on loopback.
//!
//! The secret's path comes from the environment, so the nodes run in child processes. Each `User`
//! has its own directories.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::process::Stdio;

use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::event::Reason;
use tellwire::membership::ClusterSettings;
use tellwire::node::{AskError, AssociationSnapshot, Context, Peers};
use tellwire::settings::Preset;
use tellwire::testkit::reserve_endpoint;
use tellwire::transport::{Link, Listener, Privacy, TcpTransport, Transport, TransportError};
use tellwire::{Address, Endpoint, Node};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::common::diagnostics::wait_for;
use crate::common::{LONG, until, within};

/// The environment of a user's processes.
struct User {
    folder: TempDir,
    variables: Vec<(&'static str, PathBuf)>,
}

/// A node in a child process.
struct Server(Child);

/// A TCP transport that reaches every host at this machine's port, and hides that from the node.
#[derive(Debug)]
struct Tunnel(Privacy);

#[tokio::test]
async fn loopback_node_admits_only_its_user() {
    let (ada, bob) = (User::new(), User::new());
    let mut server = ada.serve(&[]);
    let address = server.address().await;
    assert_eq!(ada.ping(&address, &[]).await, Ok(()));
    let file = ada.path("home/.tellwire-secret");
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);

    // Bob is refused before and after he has a secret of his own.
    let own_file = bob.path("home/.tellwire-secret");
    let refusal = bob.ping(&address, &[]).await.unwrap_err();
    assert!(refusal.contains(own_file.to_str().unwrap()), "{refusal}");
    assert!(!own_file.exists(), "a dialler creates no file");
    bob.serve(&[]).address().await;
    let refusal = bob.ping(&address, &[]).await.unwrap_err();
    assert!(refusal.contains(own_file.to_str().unwrap()), "{refusal}");
    let events = ada.run(&["-n", address.as_str(), "events"]).await.unwrap();
    assert!(events.contains(file.to_str().unwrap()), "{events}");

    assert_eq!(bob.ping(&address, &["--secret-file", file.to_str().unwrap()]).await, Ok(()));
}

#[tokio::test]
async fn listener_that_allows_plaintext_stays_open() {
    let ada = User::new();
    let mut server = ada.serve(&[(OPEN, "1")]);
    let address = server.address().await;
    // The node's own user needs no option.
    assert_eq!(ada.ping(&address, &[]).await, Ok(()));
    let mut bob = User::new();
    assert_eq!(bob.ping(&address, &["--allow-plaintext"]).await, Ok(()));
    bob.set(FILE, "chosen");
    bob.serve(&[]).address().await;
    assert_eq!(bob.ping(&address, &["--allow-plaintext"]).await, Ok(()));

    let client = Node::builder("Shop").client().allow_plaintext().start().await.unwrap();
    assert_eq!(ask_echo(&client, &address).await, Ok(7));
}

#[tokio::test]
async fn command_refuses_listener_of_another_user() {
    let (mut ada, bob) = (User::new(), User::new());
    let mut server = bob.serve(&[(OPEN, "1")]);
    let address = server.address().await;
    // Ada has no secret at first, then one in her home directory, and then one in a chosen file.
    for step in 0..3 {
        if step == 2 {
            ada.set(FILE, "chosen");
        }
        if step > 0 {
            ada.serve(&[]).address().await;
        }
        let refusal = ada.ping(&address, &[]).await.unwrap_err();
        assert!(refusal.contains("--allow-plaintext"), "{refusal}");
    }
}

#[tokio::test]
async fn listener_of_another_user_receives_no_message() {
    let bob = User::new();
    let mut server = bob.serve(&[(OPEN, "1")]);
    let address = server.address().await;
    let client = Node::builder("Shop").client().start().await.unwrap();
    for dialler in [start_node().await, client] {
        let refusal = expect_refusal(&dialler, &address).await;
        assert!(refusal.contains("allow_plaintext") && refusal.contains(FILE), "{refusal}");
        assert!(dialler.associations().iter().all(|link| link.activations == 0));
    }
}

#[tokio::test]
async fn address_that_a_loopback_listener_advertises_needs_the_secret_too() {
    // A listener on a local transport proves no secret.
    let server = Node::builder("Shop").listen("tcp://127.0.0.1:0").advertise("tcp://shop.test:0");
    let server = server.transport(Tunnel(Privacy::Local)).start().await.unwrap();
    server.spawn("/user/echo", echo).unwrap();
    let advertised = server.address();
    let loopback = server.listens_on().with_system("Shop").unwrap();
    let client = || Node::builder("Shop").client().transport(Tunnel(Privacy::Plaintext)).start();
    assert_eq!(ask_echo(&client().await.unwrap(), &advertised).await, Ok(7));

    let redirected = client().await.unwrap();
    expect_refusal(&redirected, &loopback).await;
    let refusal = expect_refusal(&redirected, &advertised).await;
    assert!(refusal.contains("allow_plaintext"), "{refusal}");
}

#[tokio::test]
async fn processes_that_start_together_agree_with_or_without_a_home() {
    let cases = [("HOME", "home", "home"), ("HOME", "none", "tmp"), (FILE, "home/chosen", "home")];
    for (variable, value, directory) in cases {
        let mut ada = User::new();
        ada.set(variable, value);
        let mut servers = [(); 4].map(|()| ada.serve(&[]));
        for server in &mut servers {
            assert_eq!(ada.ping(&server.address().await, &[]).await, Ok(()), "{value}");
        }
        assert_eq!(fs::read_dir(ada.path(directory)).unwrap().count(), 1, "{value}");
    }
}

#[tokio::test]
async fn secret_stays_in_the_process_if_no_file_can_be_created() {
    let mut ada = User::new();
    ada.set("HOME", "none");
    ada.set("TMPDIR", "none");
    // The child has connected a client of its own before it prints its address.
    let mut server = ada.serve(&[]);
    ada.ping(&server.address().await, &[]).await.unwrap_err();
}

#[tokio::test]
async fn public_or_short_secret_file_fails_the_start() {
    for (text, mode) in [("6f1ed002ab5595859014ebf0951522d9", 0o644), ("", 0o600)] {
        let ada = User::new();
        let file = ada.path("home/.tellwire-secret");
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
        let error = ada.serve(&[]).started().await.unwrap_err();
        assert!(error.contains(file.to_str().unwrap()), "{error}");
    }
}

#[tokio::test]
async fn file_of_another_user_is_not_used() {
    let ada = User::new();
    let file = ada.path("home/.tellwire-secret");
    fs::write(&file, "6f1ed002ab5595859014ebf0951522d9").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    // Only root can give a file away.
    let Ok(()) = std::os::unix::fs::chown(&file, Some(65_534), None) else { return };
    let mut server = ada.serve(&[]);
    let address = server.address().await;
    assert_eq!(ada.ping(&address, &[]).await, Ok(()));
    ada.ping(&address, &["--secret-file", file.to_str().unwrap()]).await.unwrap_err();
}

#[tokio::test]
async fn dialled_node_of_the_same_user_is_trusted() {
    let node = start_node().await;
    let mut server = Server::start(&[], &[(OPEN, "1")]);
    assert_eq!(ask_back(&node, &server.address().await).await, Ok(true));
}

#[tokio::test]
async fn seed_of_another_user_is_refused() {
    let bob = User::new();
    let mut server = bob.serve(&[(OPEN, "1")]);
    let seed = server.address().await;
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").seeds([&seed]);
    let node = node.start().await.unwrap();
    let is_refused = |link: &AssociationSnapshot| {
        link.activations == 0 && link.last_failure.as_ref().is_some_and(|why| why.contains(FILE))
    };
    until("the refusal", || node.associations().iter().any(is_refused)).await;
}

#[tokio::test]
async fn first_seed_waits_until_another_user_releases_the_port_of_a_seed() {
    let bob = User::new();
    for options in [&[][..], &[(OPEN, "1")]] {
        let (own, taken) = (reserve_endpoint("tcp"), reserve_endpoint("tcp"));
        let mut server = bob.serve(&[options, &[(ENDPOINT, &taken)]].concat());
        server.address().await;
        let node = Node::builder("Shop").listen(&own).seeds([&own, &taken]).preset(Preset::Local);
        let node = node.start().await.unwrap();
        let is_blocked = |found: &Diagnostic| found.cause == Some(Code::ClusterFormationBlocked);
        wait_for(&node, Code::NodeNotJoined, is_blocked).await;
        let explanation = node.cluster().explain().await.unwrap().to_string();
        assert!(explanation.contains(FILE) && explanation.contains("stop"), "{explanation}");

        server.0.kill().await.unwrap();
        within("the cluster to form", node.cluster().when_up()).await.unwrap();
    }
}

/// Runs a node until the standard input closes.
#[tokio::test]
#[ignore = "runs in a child process started by another test"]
#[expect(clippy::print_stdout, reason = "the parent test reads this output")]
async fn child_node() {
    let Ok(endpoint) = std::env::var(ENDPOINT) else { return };
    let builder = Node::builder("Shop").listen(endpoint).admin(Peers::Trusted);
    let builder = if std::env::var(OPEN).is_ok() { builder.allow_plaintext() } else { builder };
    let node = match builder.cluster_settings(ClusterSettings::local()).start().await {
        Ok(node) => node,
        Err(error) => return println!("\nfailed {error}"),
    };
    let ask_back = async |path: String, cx: &mut Context| {
        let answer = cx.resolve(path).unwrap().ask::<u32, u32>(&7, LONG).await;
        cx.reply(&(answer != Err(AskError::Failed(Reason::NotAccepted))))
    };
    node.spawn("/user/ask-back", ask_back).unwrap();
    let echo = node.spawn("/user/echo", echo).unwrap();
    let client = Node::builder("Shop").client().start().await.unwrap();
    assert_eq!(client.resolve(echo.path()).unwrap().ask(&7_u32, LONG).await, Ok(7_u32));
    println!("\nstarted {}", node.address());
    tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await.unwrap();
}

async fn echo(number: u32, cx: &mut Context) {
    cx.reply(&number).unwrap();
}

async fn ask_echo(dialler: &Node, server: &Address) -> Result<u32, AskError> {
    dialler.resolve(format!("{server}/user/echo")).unwrap().ask_if_up(&7_u32, LONG).await
}

/// Asks a server, and returns why the handshake has failed.
async fn expect_refusal(dialler: &Node, server: &Address) -> String {
    assert_eq!(ask_echo(dialler, server).await, Err(AskError::Failed(Reason::HandshakeRefused)));
    let failure = || {
        let link = dialler.associations().into_iter().find(|link| link.address == *server)?;
        link.last_failure
    };
    until("the failure to be recorded", || failure().is_some()).await;
    failure().unwrap()
}

/// Starts a node in this process, with an actor for trusted peers.
async fn start_node() -> Node {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await.unwrap();
    let actor = node.actor::<u32, _>("/user/trusted", echo).accept::<u32>();
    actor.only_from(Peers::Trusted).spawn().unwrap();
    node
}

/// Dials a server, and returns whether the server may then send to the node's restricted actor.
async fn ask_back(node: &Node, server: &Address) -> Result<bool, AskError> {
    let actor = node.resolve(format!("{server}/user/ask-back")).unwrap();
    actor.ask_if_up(&format!("{}/user/trusted", node.address()), LONG).await
}

impl User {
    fn new() -> Self {
        let mut user = Self { folder: TempDir::new().unwrap(), variables: Vec::new() };
        for (variable, directory) in [("HOME", "home"), ("TMPDIR", "tmp")] {
            fs::create_dir(user.path(directory)).unwrap();
            user.set(variable, directory);
        }
        user.variables.push((FILE, PathBuf::new()));
        user
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn set(&mut self, variable: &'static str, name: &str) {
        self.variables.push((variable, self.path(name)));
    }

    fn serve(&self, options: &[(&str, &str)]) -> Server {
        Server::start(&self.variables, options)
    }

    async fn ping(&self, node: &Address, options: &[&str]) -> Result<(), String> {
        self.run(&[&["-n", node.as_str(), "members"], options].concat()).await.map(drop)
    }

    /// Runs the command line, and returns its output or its error.
    async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
        let output = command.args(arguments).envs(self.variables.clone()).output().await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }
}

impl Server {
    fn start(variables: &[(&str, PathBuf)], options: &[(&str, &str)]) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "user_secret::child_node", "--nocapture"]);
        command.env(ENDPOINT, "tcp://127.0.0.1:0");
        command.envs(variables.iter().cloned()).envs(options.iter().copied());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        Self(command.spawn().unwrap())
    }

    async fn address(&mut self) -> Address {
        self.started().await.unwrap()
    }

    /// Waits for the node's address, or for the error of its start.
    async fn started(&mut self) -> Result<Address, String> {
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
        loop {
            let line = within("the node to start", lines.next_line()).await.unwrap().unwrap();
            match line.split_once(' ') {
                Some(("started", address)) => return Ok(address.parse().unwrap()),
                Some(("failed", error)) => return Err(error.to_owned()),
                _ => {}
            }
        }
    }
}

#[async_trait::async_trait]
impl Transport for Tunnel {
    fn scheme(&self) -> &'static str {
        "tcp"
    }

    fn privacy(&self) -> Privacy {
        self.0
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TcpTransport::new().listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let local = Address::new("tcp", to.system(), "127.0.0.1", to.port()).unwrap();
        let (reader, writer) = TcpTransport::new().dial(&local).await?.split();
        Ok(Link::new(reader, writer, "the tunnel"))
    }
}

const FILE: &str = "TELLWIRE_SECRET_FILE";
/// The variable with the endpoint of the child's node.
const ENDPOINT: &str = "USER_SECRET_TEST_ENDPOINT";
/// The variable that makes the child call `allow_plaintext`.
const OPEN: &str = "USER_SECRET_TEST_OPEN";
