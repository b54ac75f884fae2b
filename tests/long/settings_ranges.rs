//! Boundary value tests for settings. Each setting is set to 0, to its allowed minimum and maximum,
//! and to the maximum of its type. A node must either work with the value, or refuse it with an
//! error that states the allowed range.
#![expect(clippy::unwrap_used, reason = "a failing helper fails the test")]

#[path = "../common/mod.rs"]
mod common;

use std::fmt::Debug;
use std::num::NonZeroUsize;
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use common::{Collected, LONG, Net, Text, collector, within};
use tellwire::membership::downing::StableAfter;
use tellwire::membership::settings::{ClusterSettings, DetectorSettings, PhiSettings};
use tellwire::node::{Context, NodeBuilder, TellError};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, Settings};

/// A setting under test: its name, its allowed minimum and maximum, the text expected in the error
/// message, and its setter.
type Row<S, T> = (&'static str, T, T, &'static str, fn(&mut S, T));

#[tokio::test(flavor = "multi_thread")]
async fn node_size_settings_work_or_are_rejected_at_boundaries() {
    let rows: [Row<Settings, usize>; 22] = [
        ("outbox.max_bytes", KIB, MAX, "1024..", |s, v| s.outbox.max_bytes = v),
        ("outbox.max_bulk_bytes", 64 * KIB, MAX, "65536..", |s, v| s.outbox.max_bulk_bytes = v),
        ("outbox.max_frames", 1, MAX, "1..", |s, v| s.outbox.max_frames = v),
        ("outbox.max_control_bytes", 4 * KIB, MAX, "4096..", |s, v| s.outbox.max_control_bytes = v),
        ("outbox.max_asks", 1, MAX, "1..", |s, v| s.outbox.max_asks = v),
        ("outbox.max_watches", 1, MAX, "1..", |s, v| s.outbox.max_watches = v),
        ("outbox.max_held_bytes", KIB, MAX, "1024..", |s, v| s.outbox.max_held_bytes = v),
        ("outbox.max_held_frames", 1, MAX, "1..", |s, v| s.outbox.max_held_frames = v),
        ("outbox.max_reply_bytes", 64 * KIB, MAX, "65536..", |s, v| s.outbox.max_reply_bytes = v),
        ("inbound.max_message", KIB, GIB, "1024..=1073741824", |s, v| s.inbound.max_message = v),
        ("inbound.max_handshakes", 1, MAX, "1..", |s, v| s.inbound.max_handshakes = v),
        ("inbound.max_peers", 1, MAX, "1..", |s, v| s.inbound.max_peers = v),
        ("inbound.mailbox_capacity", 1, MAX, "1..", |s, v| s.inbound.mailbox_capacity = v),
        ("inbound.max_window", 0, MAX, "", |s, v| s.inbound.max_window = v),
        ("inbound.mailbox_bytes", KIB, MAX, "1024..", |s, v| s.inbound.mailbox_bytes = v),
        ("inbound.max_held_bytes", 64 * KIB, MAX, "65536..", |s, v| s.inbound.max_held_bytes = v),
        ("state.max_entries", 1, MAX, "1..", |s, v| s.state.max_entries = v),
        ("state.max_bytes", KIB, MAX, "1024..", |s, v| s.state.max_bytes = v),
        ("state.max_value", 1, MAX, "1..", |s, v| s.state.max_value = v),
        ("entity.max_waiting", KIB, MAX, "1024..", |s, v| s.entity.max_waiting = v),
        ("observe.stream_capacity", 1, 1 << 20, "1..=1048576", |s, v| {
            s.observe.stream_capacity = v;
        }),
        ("observe.log_lines_per_second", 0, MAX, "", |s, v| {
            s.observe.log_lines_per_second = u32::try_from(v).unwrap_or(u32::MAX);
        }),
    ];
    for row in rows {
        check(&Net::Tcp, row, [0, MAX], Settings::local(), NodeBuilder::settings).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_duration_settings_work_or_are_rejected_at_boundaries() {
    let default = Settings::local().association;
    let min_liveness_timeout = default.ping_interval + NS;
    let max_ping_interval = default.liveness_timeout - NS;
    let rows: [Row<Settings, Duration>; 8] = [
        ("association.connect_timeout", 10 * MS, HOUR / 6, "10ms..=600s", |s, v| {
            s.association.connect_timeout = v;
        }),
        ("association.handshake_timeout", 10 * MS, HOUR / 6, "10ms..=600s", |s, v| {
            s.association.handshake_timeout = v;
        }),
        ("association.backoff_min", MS, default.backoff_max, "", |s, v| {
            s.association.backoff_min = v;
        }),
        (
            "association.backoff_max",
            default.backoff_min,
            FOREVER,
            "association.backoff_min",
            |s, v| {
                s.association.backoff_max = v;
            },
        ),
        ("association.give_up_after", 10 * MS, FOREVER, "10ms..", |s, v| {
            s.association.give_up_after = v;
        }),
        ("association.ping_interval", MS, max_ping_interval, "", |s, v| {
            s.association.ping_interval = v;
        }),
        (
            "association.liveness_timeout",
            min_liveness_timeout,
            FOREVER,
            "association.ping_interval",
            |s, v| {
                s.association.liveness_timeout = v;
            },
        ),
        ("association.drain_timeout", ZERO, FOREVER, "", |s, v| s.association.drain_timeout = v),
    ];
    for row in rows {
        check(&Net::Tcp, row, [ZERO, FOREVER], Settings::local(), NodeBuilder::settings).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_size_settings_work_or_are_rejected_at_boundaries() {
    let net = Net::Mem(InProcessNetwork::new());
    let rows: [Row<Settings, usize>; 3] = [
        ("cluster.max_pdus", 1, MAX, "1..", |s, v| s.cluster.max_pdus = v),
        ("cluster.max_pdus_of_peer", 1, MAX, "1..", |s, v| s.cluster.max_pdus_of_peer = v),
        ("cluster.max_bytes", 64 * KIB, MAX, "65536..", |s, v| s.cluster.max_bytes = v),
    ];
    for row in rows {
        check(&net, row, [0, MAX], Settings::local(), NodeBuilder::settings).await;
    }
    let rows: [Row<ClusterSettings, usize>; 4] = [
        ("max_queued", 64, MAX, "at least 64", |s, v| s.max_queued = v),
        ("minimum.members", 0, MAX, "", |s, v| s.minimum.members = v),
        ("heartbeat.monitored", 0, MAX, "", |s, v| s.heartbeat.monitored = at_least_one(v)),
        ("detector.max_samples", 0, MAX, "", |s, v| phi(s).max_samples = at_least_one(v)),
    ];
    for row in rows {
        let settings = ClusterSettings::local();
        check(&net, row, [0, MAX], settings, NodeBuilder::cluster_settings).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_duration_settings_work_or_are_rejected_at_boundaries() {
    let net = Net::Mem(InProcessNetwork::new());
    let rows: [Row<Settings, Duration>; 4] = [
        ("state.gossip_interval", 10 * MS, FOREVER, "10ms..", |s, v| s.state.gossip_interval = v),
        ("state.remember_removals", HOUR / 60, FOREVER, "60s..", |s, v| {
            s.state.remember_removals = v
        }),
        ("cluster.leave_timeout", ZERO, FOREVER, "", |s, v| s.cluster.leave_timeout = v),
        ("cluster.quarantine_left_after", ZERO, HOUR / 6, "..=600s", |s, v| {
            s.cluster.quarantine_left_after = v;
        }),
    ];
    for row in rows {
        check(&net, row, [ZERO, FOREVER], Settings::local(), NodeBuilder::settings).await;
    }
    let interval_range = "10ms to 3600s";
    let rows: [Row<ClusterSettings, Duration>; 15] = [
        ("gossip_interval", 10 * MS, HOUR, interval_range, |s, v| s.gossip_interval = v),
        ("leader_interval", 10 * MS, HOUR, interval_range, |s, v| s.leader_interval = v),
        ("heartbeat.interval", 10 * MS, HOUR, interval_range, |s, v| s.heartbeat.interval = v),
        ("heartbeat.first_answer_within", ZERO, FOREVER, "", |s, v| {
            s.heartbeat.first_answer_within = v;
        }),
        ("join.seed_timeout", 10 * MS, HOUR, interval_range, |s, v| s.join.seed_timeout = v),
        ("join.ask_interval", 10 * MS, HOUR, interval_range, |s, v| s.join.ask_interval = v),
        ("join.retry_after", 10 * MS, HOUR, interval_range, |s, v| s.join.retry_after = v),
        ("join.probe_interval", 10 * MS, HOUR, interval_range, |s, v| s.join.probe_interval = v),
        ("tombstone_age", HOUR / 60, 720 * HOUR, "60s to 2592000s", |s, v| s.tombstone_age = v),
        ("weakly_up_after", ZERO, FOREVER, "", |s, v| s.weakly_up_after = Some(v)),
        ("detector.acceptable_pause", MS, FOREVER, "1ms", |s, v| {
            s.detector = DetectorSettings::Deadline { acceptable_pause: v };
        }),
        ("detector.acceptable_pause", ZERO, FOREVER, "", |s, v| phi(s).acceptable_pause = v),
        ("detector.min_deviation", ZERO, FOREVER, "", |s, v| phi(s).min_deviation = v),
        ("detector.first_estimate", ZERO, FOREVER, "", |s, v| phi(s).first_estimate = v),
        ("downing.stable_after", ZERO, FOREVER, "", |s, v| {
            s.downing.stable_after = StableAfter::Fixed(v);
        }),
    ];
    for row in rows {
        let settings = ClusterSettings::local();
        check(&net, row, [ZERO, FOREVER], settings, NodeBuilder::cluster_settings).await;
    }
}

/// A function that applies settings to a node builder.
type Apply<S> = fn(NodeBuilder, S) -> NodeBuilder;

/// Tests a setting at its allowed minimum and maximum, and at the limits of its type.
async fn check<S: Clone, T: Copy + PartialOrd + Debug>(
    net: &Net,
    row: Row<S, T>,
    type_limits: [T; 2],
    settings: S,
    apply: Apply<S>,
) {
    let (name, min, max, allowed, set) = row;
    for value in [type_limits[0], min, max, type_limits[1]] {
        // Shown only when the test fails.
        eprintln!("{name}: {value:?}");
        let mut settings = settings.clone();
        set(&mut settings, value);
        let builder = || apply(net.builder(), settings.clone());
        if (min..=max).contains(&value) {
            exercise_nodes(net, builder).await;
        } else {
            let error = builder().start().await.unwrap_err().to_string();
            for part in [name, &format!("{value:?}"), allowed] {
                assert!(error.contains(part), "{part} is missing from: {error}");
            }
        }
    }
}

/// Starts two nodes, exchanges messages in both directions, and shuts the nodes down. On the
/// in-process network, the nodes also form a cluster and must remain members for a minute of
/// virtual time.
async fn exercise_nodes(net: &Net, builder: impl Fn() -> NodeBuilder) {
    let panics = panics();
    let (sink, mut texts) = collector();
    let with_actor = |builder: NodeBuilder| {
        let sink = sink.clone();
        builder.spawn("/user/texts", move |text: Text, _: &mut Context| {
            sink(text);
            std::future::ready(())
        })
    };
    let ada = with_actor(builder()).start().await.unwrap();
    let is_member = matches!(net, Net::Mem(_));
    let seeds = is_member.then(|| ada.address().clone());
    let bob = with_actor(builder()).seeds(seeds).start().await.unwrap();
    deliver_texts(&ada, &bob, &mut texts).await;
    deliver_texts(&bob, &ada, &mut texts).await;
    if is_member {
        tokio::time::sleep(HOUR / 60).await;
        assert_eq!(bob.cluster().members().len(), 2);
    }
    for node in [bob, ada] {
        let stopped = tokio::time::timeout(LONG * 2, node.shutdown(LONG)).await;
        assert!(stopped.is_ok(), "the shutdown exceeded its deadline");
    }
    assert_eq!(self::panics(), panics, "a task of a node panicked");
}

/// Delivers a small and a large text, resending each until it arrives. Retries are needed because,
/// with the shortest timeouts, a node can give up on a peer on a busy machine.
async fn deliver_texts(from: &Node, to: &Node, texts: &mut Collected<Text>) {
    let actor = from.resolve(to.path("/user/texts").unwrap()).unwrap();
    for size in [500, 200_000] {
        let text = format!("{}{}", from.address(), " ".repeat(size));
        let arriving = async {
            loop {
                if let Err(TellError::TooLarge { .. }) = actor.tell(&Text(text.clone())) {
                    return;
                }
                let next = tokio::time::timeout(100 * MS, texts.next()).await;
                if next.is_ok_and(|Text(next)| next == text) {
                    return;
                }
            }
        };
        within("a text to arrive", arriving).await;
    }
}

/// Returns the number of panics in this process, including panics in a node's tasks, which do not
/// propagate to the test.
fn panics() -> usize {
    static HOOK: Once = Once::new();
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.fetch_add(1, Ordering::Relaxed);
            previous_hook(panic);
        }));
    });
    PANICS.load(Ordering::Relaxed)
}

fn phi(settings: &mut ClusterSettings) -> &mut PhiSettings {
    match &mut settings.detector {
        DetectorSettings::Phi(phi) => phi,
        other => panic!("not the default: {other:?}"),
    }
}

fn at_least_one(size: usize) -> NonZeroUsize {
    NonZeroUsize::new(size).unwrap_or(NonZeroUsize::MIN)
}

const KIB: usize = 1024;
const GIB: usize = KIB * KIB * KIB;
const MAX: usize = usize::MAX;
const ZERO: Duration = Duration::ZERO;
const NS: Duration = Duration::from_nanos(1);
const MS: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);
const FOREVER: Duration = Duration::MAX;
