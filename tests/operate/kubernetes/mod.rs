//! Runs each program of the Kubernetes page with the environment that its manifest sets.
//!
//! No control plane is needed. Each pod is a process in a network namespace of its own, so that the
//! ports, host names and paths of a manifest apply unchanged.

#[path = "../../long/hosts/namespaces.rs"]
mod namespaces;
#[expect(dead_code, reason = "shared with the tests of hosts")]
#[path = "../../long/hosts/network.rs"]
mod network;

use std::time::{Duration, Instant};
use std::{fs, io};

use tellwire::testkit::{Postgres, Process, report_skipped};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use self::namespaces::{isolate, this_test};
use self::network::{Network, address};

#[test]
fn programs_of_the_page_equal_the_tested_programs() {
    assert_eq!(listing(DEPLOYMENT, "rust,no_run"), include_str!("deployment.rs"));
    assert_eq!(listing(STATEFUL_SET, "rust,no_run"), include_str!("stateful_set.rs"));
}

#[tokio::test]
async fn pods_of_the_deployment_form_one_cluster() {
    let name = "kubernetes::pods_of_the_deployment_form_one_cluster";
    let Some(()) = isolate(name).await else { return };
    // In a user namespace, the server has no account to run under.
    let skip = |error: &io::Error| report_skipped(&format!("no PostgreSQL: {error}"));
    let Ok(Some(server)) = Postgres::start().inspect_err(skip) else { return };
    let url = server.database().unwrap();
    check_pods(listing(DEPLOYMENT, "yaml"), "kubernetes::deployment::run", Some(&url)).await;
}

#[tokio::test]
async fn pods_of_the_stateful_set_form_one_cluster() {
    let name = "kubernetes::pods_of_the_stateful_set_form_one_cluster";
    let Some(()) = isolate(name).await else { return };
    check_pods(listing(STATEFUL_SET, "yaml"), "kubernetes::stateful_set::run", None).await;
}

mod deployment {
    include!("deployment.rs");

    #[test]
    #[ignore = "not a test; the entry point of a child process"]
    fn run() {
        main().unwrap();
    }
}

mod stateful_set {
    include!("stateful_set.rs");

    #[test]
    #[ignore = "not a test; the entry point of a child process"]
    fn run() {
        main().unwrap();
    }
}

/// Starts the manifest's pods, and waits until each passes its probes and sees all others as up.
async fn check_pods(manifest: &str, program: &str, database: Option<&str>) {
    let replicas: usize = field(manifest, "replicas").parse().unwrap();
    let network = Network::new(replicas);
    network.attach_test(254);
    network.add_default_routes();
    write_files(&network);
    let mut pods = Vec::new();
    for host in network.hosts() {
        pods.push((host, start_pod(manifest, program, database, host)));
    }

    let deadline = Instant::now() + Duration::from_secs(60);
    for (host, process) in &mut pods {
        while !is_healthy(manifest, *host, replicas).await {
            let exit = process.ended(Duration::from_millis(250)).await;
            assert!(exit.is_err(), "{} has exited", process.name());
            assert!(Instant::now() < deadline, "{} is not healthy", process.name());
        }
    }
}

/// Writes the pods' names and the mounted Secret. The test has a private `/run`.
fn write_files(network: &Network) {
    let entry = |host| format!("{} {}.shop\n", address(host), pod_name(host));
    fs::write("/run/hosts", String::from_iter(network.hosts().map(entry))).unwrap();
    fs::create_dir_all("/run/secrets/shop").unwrap();
    fs::write("/run/secrets/shop/secret", "0123456789abcdef0123456789abcdef").unwrap();
}

fn start_pod(manifest: &str, program: &str, database: Option<&str>, host: usize) -> Process {
    let name = pod_name(host);
    let mut builder = Process::program("ip", name.as_str())
        .args(["netns", "exec", &format!("host{host}"), "sh", "-c", MOUNT_AND_RUN])
        .args(this_test(program));
    for (variable, value) in environment(manifest, &name, database) {
        builder = builder.env(variable, value);
    }
    builder.start().unwrap()
}

/// Returns the container's variables, with references resolved as the kubelet resolves them.
fn environment(manifest: &str, pod: &str, database: Option<&str>) -> Vec<(String, String)> {
    let (_, entries) = manifest.split_once(" env:").unwrap();
    let mut variables = Vec::<(String, String)>::new();
    // An entry is indented by 12 spaces, and the container's next field by 10.
    let lines = entries.lines().skip(1).take_while(|line| line.starts_with(&" ".repeat(12)));
    for entry in Vec::from_iter(lines).join("\n").split("  - ").skip(1) {
        let mut value = if entry.contains("fieldPath: metadata.name") {
            pod.to_owned()
        } else if entry.contains("key: database-url") {
            database.unwrap().to_owned()
        } else {
            field(entry, "value").to_owned()
        };
        for (name, earlier) in &variables {
            value = value.replace(&format!("$({name})"), earlier);
        }
        variables.push((field(entry, "name").to_owned(), value));
    }
    variables
}

async fn is_healthy(manifest: &str, host: usize, replicas: usize) -> bool {
    for probe in manifest.split("httpGet:").skip(1) {
        let response = get(host, field(probe, "port"), field(probe, "path")).await;
        if response.unwrap_or_default().split(' ').nth(1) != Some("200") {
            return false;
        }
    }
    let all_up = format!("tellwire_members{{status=\"up\"}} {replicas}");
    get(host, "8558", "/metrics").await.unwrap_or_default().lines().any(|line| line == all_up)
}

async fn get(host: usize, port: &str, path: &str) -> io::Result<String> {
    let ip = address(host);
    let mut stream = TcpStream::connect(format!("{ip}:{port}")).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {ip}\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

fn pod_name(host: usize) -> String {
    format!("shop-{}", host - 1)
}

/// Returns the first code block of a language that follows a heading of the page.
fn listing(heading: &str, language: &str) -> &'static str {
    let (_, section) = PAGE.split_once(heading).unwrap();
    let (_, block) = section.split_once(&format!("```{language}\n")).unwrap();
    block.split_once("```").unwrap().0
}

/// Returns the first scalar with this key in a piece of YAML.
fn field<'a>(yaml: &'a str, key: &str) -> &'a str {
    let (_, rest) = yaml.split_once(&format!("{key}: ")).unwrap();
    match rest.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').unwrap().0,
        None => rest.split([',', ' ', '\n']).next().unwrap(),
    }
}

const PAGE: &str = include_str!("../../../docs/operations/kubernetes.md");
const DEPLOYMENT: &str = "## A Deployment with a database URL";
const STATEFUL_SET: &str = "## A StatefulSet with a seed list";
/// Gives a pod the names of the headless Service and an empty volume, and runs its program.
/// `ip netns exec` keeps these mounts private to the pod.
const MOUNT_AND_RUN: &str = "mount --bind /run/hosts /etc/hosts && mount -t tmpfs none /var/lib \
                             && mkdir /var/lib/shop && exec \"$0\" \"$@\"";
