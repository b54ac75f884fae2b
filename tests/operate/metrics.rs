//! Tests of node metrics, through the Prometheus endpoint and the application's `metrics` recorder.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tellwire::Node;
use tellwire::node::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::until;

/// A recorder that stores counters and gauges in `VALUES`, keyed by name and label values.
struct TestRecorder;

static VALUES: LazyLock<Mutex<HashMap<String, Arc<AtomicU64>>>> = LazyLock::new(Mutex::default);

fn value(key: &Key) -> Arc<AtomicU64> {
    let labels: Vec<_> = key.labels().map(|label| label.value().to_owned()).collect();
    let name = [&[key.name().to_owned()], &*labels].concat().join(" ");
    Arc::clone(VALUES.lock().unwrap().entry(name).or_default())
}

impl Recorder for TestRecorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(value(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(value(key))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_and_recorder_agree_and_recorder_sums_all_nodes() {
    metrics::set_global_recorder(TestRecorder)
        .unwrap_or_else(|_| panic!("a global recorder is already installed"));
    let node = Node::builder("Shop")
        .listen("tcp://127.0.0.1:0")
        .dashboard("127.0.0.1:0")
        .metrics(Duration::from_millis(100))
        .start()
        .await
        .unwrap();
    node.spawn("/user/a", async |_: u32, _: &mut Context| {}).unwrap();
    for path in ["/user/a", "/user/a", "/user/nobody"] {
        node.resolve(path).unwrap().tell(&1_u32).unwrap();
    }
    node.entity("say \"hi\"\n", "ada").tell(&1_u32).unwrap_err();
    let recorded = |name: &str| {
        VALUES.lock().unwrap().get(name).map_or(0, |cell| cell.load(Ordering::Relaxed))
    };
    until("the counters", || {
        recorded("tellwire_tells_sent_total") == 3
            && recorded("tellwire_dead_letters_total unknown_path") == 1
            && f64::from_bits(recorded("tellwire_ready")) == 1.0
    })
    .await;

    let mut stream = tokio::net::TcpStream::connect(node.page_address().unwrap()).await.unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    for line in [
        "# TYPE tellwire_tells_sent_total counter",
        "tellwire_tells_sent_total 3",
        "tellwire_dead_letters_total{reason=\"unknown_path\"} 1",
        "tellwire_dead_letters_total{reason=\"link_lost\"} 0",
        "tellwire_members{status=\"up\"} 0",
        "tellwire_round_trip_seconds_bucket{le=\"+Inf\"} 0",
        "tellwire_ready 1",
        r#"tellwire_entities{kind="say \"hi\"\\n"} 0"#,
    ] {
        assert!(body.lines().any(|found| found == line), "{line} is not in\n{body}");
    }
    let second = Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let second = second.metrics(Duration::from_millis(100)).start().await.unwrap();
    second.resolve("/user/nobody").unwrap().tell(&1_u32).unwrap();
    let ready = || f64::from_bits(recorded("tellwire_ready"));
    until("the second node's metrics", || {
        recorded("tellwire_tells_sent_total") == 4
            && recorded("tellwire_dead_letters_total unknown_path") == 2
            && ready() == 2.0
    })
    .await;
    second.shutdown(Duration::from_secs(5)).await;
    drop(second);
    until("the second node's gauges to be removed", || ready() == 1.0).await;
    assert_eq!(recorded("tellwire_tells_sent_total"), 4);

    // Every metric must be documented in the monitoring guide.
    let manual = include_str!("../../docs/operations/monitoring.md");
    for line in body.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let name = line.split(' ').next().unwrap();
        assert!(manual.contains(&format!("`{name}`")), "{name} is not in monitoring.md");
    }
}
