//! Tests with a mock server, for responses that a healthy API server does not send.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use tellwire::Node;
use tellwire::kubernetes::{Api, ConfigError};
use tellwire::lease::Lease;
use tellwire::node::cluster::UpError;
use tellwire::seeds::Seeds;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::SECOND;
use crate::certificates::Certificates;

#[tokio::test]
async fn faulty_responses_are_errors_within_the_timeout() {
    let huge = " ".repeat(5 << 20);
    let cases = [
        (String::new(), "did not answer"),
        (format!("{OK}Content-Length: 100\r\n\r\n{{"), "did not answer"),
        (format!("{OK}Content-Length: 100\r\n\r\n{{{CLOSE}"), "response is invalid"),
        (response("429 Too Many Requests", "slow down"), "Too Many Requests (429)"),
        (response("307 Temporary Redirect\r\nLocation: https://127.0.0.1/", ""), "(307)"),
        (
            response("500 Error", &json!({ "message": format!("bad\n{TOKEN}") }).to_string()),
            "<token>",
        ),
        (response("200 OK", &huge), "length limit"),
        (response("200 OK", &"[".repeat(100_000)), "response is invalid"),
        (response("200 OK", "{}").replace("Date", "Other"), "`Date`"),
        ("\0\0\0\r\n\r\n".to_owned(), "connection"),
    ];
    for (reply, expected) in cases {
        let mock = Mock::start(move |_| reply.clone()).await;
        let (leases, pods) = (mock.api.leases(), mock.api.pods("app=shop", "cluster"));
        let both = async { tokio::join!(leases.take("it", "ada", SECOND), pods.find()) };
        let (taken, found) = timeout(10 * SECOND, both).await.unwrap();
        for error in [taken.unwrap_err().to_string(), found.unwrap_err().to_string()] {
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains(TOKEN) && !error.contains('\n'), "{error}");
        }
    }
}

#[tokio::test]
async fn endless_conflicts_and_pages_end_with_an_error() {
    let mock = Mock::start(|request| match request.split_once(" /apis/") {
        Some(("GET", _)) => response("404 Not Found", ""),
        Some(_) => response("409 Conflict", ""),
        None => page(&[], "more"),
    })
    .await;
    assert!(mock.api.leases().take("it", "ada", SECOND).await.is_err());
    assert!(mock.api.pods("app=shop", "cluster").find().await.is_err());
}

#[tokio::test]
async fn seeds_are_the_oldest_live_pods_of_all_pages() {
    let pod = |name: &str, second: u32, ip: &str| {
        json!({
            "metadata": { "name": name, "creationTimestamp": format!("2026-01-01T00:00:0{second}Z") },
            "spec": { "containers": [{}, { "name": "shop", "ports": [{ "name": "cluster", "containerPort": 7 }] }] },
            "status": { "phase": "Pending", "podIP": ip },
        })
    };
    let mut excluded = vec![pod("old", 0, "10.0.0.9"); 5];
    excluded[0]["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:01:00Z");
    excluded[1]["status"]["phase"] = json!("Failed");
    excluded[2]["status"] = json!({});
    excluded[3]["spec"]["containers"] = json!([{}]);
    excluded[4]["status"]["containerStatuses"] = json!([
        { "name": "sidecar", "state": { "running": {} } },
        { "name": "shop", "state": { "waiting": { "reason": "CrashLoopBackOff" } } },
    ]);
    let young = (0..100).map(|index| pod("young", 9, &format!("10.0.1.{index}")));
    let first: Vec<_> = young.chain([pod("b", 2, "10.0.0.3")]).chain(excluded).collect();
    let second = [pod("a", 2, "fd00::2"), pod("c", 1, "10.0.0.1")];
    let mock = Mock::start(move |request| {
        assert!(request.contains("labelSelector=app%20in%20%28a%2Cb%29&"), "{request}");
        if request.contains("continue=a%26b ") { page(&second, "") } else { page(&first, "a&b") }
    })
    .await;
    let pods = |port| mock.api.pods("app in (a,b)", port);
    let seeds = pods("cluster").find().await.unwrap();
    assert_eq!(seeds[..4], ["10.0.0.1:7", "[fd00::2]:7", "10.0.0.3:7", "10.0.1.0:7"]);
    assert_eq!(seeds.len(), 64);
    assert_eq!(pods("2551").scheme("tls").find().await.unwrap()[0], "tls://10.0.0.9:2551");
    assert!(pods("clustr").find().await.unwrap_err().to_string().contains("`clustr`"));
}

#[tokio::test]
async fn start_waits_for_an_overloaded_server() {
    let requests = AtomicUsize::new(0);
    let mock = Mock::start(move |request| match requests.fetch_add(1, Ordering::Relaxed) {
        0 => String::new(),
        1 => response("429 Too Many Requests", ""),
        _ if request.starts_with("GET") => response("404 Not Found", ""),
        _ => response("201 Created", "{}"),
    })
    .await;
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0");
    builder.lease(mock.api.leases()).start().await.unwrap();
}

#[tokio::test]
async fn next_request_waits_for_retry_after() {
    let mock = Mock::start(|_| response("429 Too Many Requests\r\nRetry-After: 1", "")).await;
    let leases = mock.api.leases();
    let started = tokio::time::Instant::now();
    for _ in 0..2 {
        leases.take("it", "ada", SECOND).await.unwrap_err();
    }
    assert!(started.elapsed() >= SECOND);
}

#[tokio::test]
async fn nodes_of_two_kubernetes_clusters_refuse_each_other() {
    let start = async |uid: &'static str, seeds: &[&Node]| {
        let object = json!({ "metadata": { "name": "it", "resourceVersion": "1", "uid": uid } });
        let mock = Mock::start(move |_| response("200 OK", &object.to_string())).await;
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").lease(mock.api.leases());
        let seeds = seeds.iter().map(|seed| seed.address());
        (builder.seeds(seeds).start().await.unwrap(), mock)
    };
    let (first, _server) = start("first", &[]).await;
    let (same, _server) = start("first", &[&first]).await;
    same.cluster().when_up().await.unwrap();
    let (other, _server) = start("other", &[&first]).await;
    let refusal = other.cluster().when_up().await.unwrap_err();
    assert!(matches!(refusal, UpError::Refused { .. }), "{refusal}");
}

#[tokio::test]
async fn invalid_configuration_is_refused() {
    let mock = Mock::start(|_| String::new()).await;
    let (ca, token) = (mock.directory.join("ca"), mock.directory.join("token"));
    let url = "https://127.0.0.1:1";
    assert_eq!(Api::new("http://127.0.0.1:1", &ca, &token, "shop").unwrap_err(), ConfigError::Url);
    let error = Api::new(url, &ca, &token, "../shop").unwrap_err();
    assert!(matches!(error, ConfigError::Namespace { .. }));
    for (ca, token) in [(&token, &token), (&ca, &ca), (&ca, &mock.directory)] {
        let error = Api::new(url, ca, token, "shop").unwrap_err();
        assert!(matches!(error, ConfigError::File { .. }) && !error.to_string().contains(TOKEN));
    }
}

/// A TLS server that answers each request with the result of a function.
struct Mock {
    api: Api,
    directory: PathBuf,
}

impl Mock {
    async fn start(respond: impl Fn(&str) -> String + Send + Sync + 'static) -> Self {
        let certificates = Certificates::new("127.0.0.1");
        let directory = std::env::temp_dir().join(format!("tellwire-mock-{}", fastrand::u64(..)));
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("ca"), certificates.ca.pem()).unwrap();
        std::fs::write(directory.join("token"), TOKEN).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let (acceptor, respond) = (certificates.acceptor(), Arc::new(respond));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (accept, respond) = (acceptor.accept(stream), Arc::clone(&respond));
                tokio::spawn(async move {
                    let mut stream = accept.await?;
                    let mut buffer = vec![0; 16 * 1024];
                    while let length @ 1.. = stream.read(&mut buffer).await? {
                        let reply = respond(&String::from_utf8_lossy(&buffer[..length]));
                        stream.write_all(reply.trim_end_matches(CLOSE).as_bytes()).await?;
                        stream.flush().await?;
                        if reply.ends_with(CLOSE) {
                            break;
                        }
                    }
                    std::io::Result::Ok(())
                });
            }
        });
        let api = Api::new(&url, directory.join("ca"), directory.join("token"), "shop").unwrap();
        Self { api, directory }
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.directory));
    }
}

fn response(status: &str, body: &str) -> String {
    format!("{}Content-Length: {}\r\n\r\n{body}", OK.replace("200 OK", status), body.len())
}

fn page(pods: &[Value], next: &str) -> String {
    response("200 OK", &json!({ "items": pods, "metadata": { "continue": next } }).to_string())
}

const OK: &str = "HTTP/1.1 200 OK\r\nDate: Thu, 01 Jan 2026 00:00:00 GMT\r\n";
/// The suffix of a reply after which the mock closes the connection.
const CLOSE: &str = "<close>";
const TOKEN: &str = "secret-token-of-the-mock";
