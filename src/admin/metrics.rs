//! Node metrics with stable names, for the Prometheus endpoint and for the application's metrics
//! recorder.
//!
//! `docs/operations/monitoring.md` lists the metrics. Label values come from closed sets and exist
//! from startup. The exceptions are entity kinds, which appear on first use, and the names of a few
//! actors, which only Prometheus receives.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use self::Value::{Counter, Counters, Gauge, Gauges, Histogram, Names};
use super::handlers::{by_reason, is_ready, members, queued_message_bytes, unanswered_by_reason};
use super::history::History;
use super::report::{EntitiesReport, StoredCounts, label};
use super::unresponsive::unresponsive_actors;
use super::{diagnostics, entities, journals};
use crate::association::AssociationState;
use crate::diagnostic::Code;
use crate::membership::MemberStatus;
use crate::node::{AssociationSnapshot, Node, RoundTrips, Stats, WeakNode};

/// A metric with its name, help text and current values.
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) value: Value,
}

pub(super) enum Value {
    /// A counter, which only increases while the node runs.
    Counter(u64),
    /// A label name, and a counter for each value of the label.
    Counters(&'static str, Vec<(String, u64)>),
    Gauge(u64),
    Gauges(&'static str, Vec<(String, u64)>),
    /// A label name and a short list of label values, each exported as a gauge of 1.
    Names(
        #[cfg_attr(
            not(feature = "page"),
            expect(dead_code, reason = "label names are not passed to the metrics recorder")
        )]
        &'static str,
        Vec<String>,
    ),
    Histogram(RoundTrips),
}

/// The data from which the metrics are computed.
struct Source<'a> {
    node: &'a Node,
    stats: Stats,
    links: Vec<AssociationSnapshot>,
    entities: Vec<EntitiesReport>,
    codes: Vec<Code>,
}

/// A cache of the latest diagnostic codes. Collecting diagnostics queries the stores, and the
/// metrics endpoint is open to any client.
#[derive(Default)]
struct RecentCodes(Mutex<Option<(Instant, Vec<Code>)>>);

type Sampler = fn(&Source<'_>) -> Value;

/// The definition of a metric: its name, its help text, and the function that computes its value.
struct Definition {
    name: &'static str,
    help: &'static str,
    sample: Sampler,
}

const fn define(name: &'static str, help: &'static str, sample: Sampler) -> Definition {
    Definition { name, help, sample }
}

/// The table of metrics.
#[rustfmt::skip]
const METRICS: &[Definition] = &[
    define("tellwire_tells_sent_total", "Tells and asks sent",
        |source| Counter(source.stats.tells_sent)),
    define("tellwire_tells_received_total", "Tells and asks received",
        |source| Counter(source.stats.tells_received)),
    define("tellwire_replies_sent_total", "Replies sent",
        |source| Counter(source.stats.replies_sent)),
    define("tellwire_replies_received_total", "Replies received",
        |source| Counter(source.stats.replies_received)),
    define("tellwire_sent_bytes_total", "Bytes written to links",
        |source| Counter(source.stats.bytes_sent)),
    define("tellwire_received_bytes_total", "Bytes read from links",
        |source| Counter(source.stats.bytes_received)),
    define("tellwire_dead_letters_total", "Messages that were not delivered",
        |source| Counters("reason", by_reason(&source.stats.dead_letters))),
    define("tellwire_refused_by_peers_total", "Messages that peers could not deliver",
        |source| Counters("reason", by_reason(&source.stats.refused_by_peers))),
    define("tellwire_possibly_lost_total", "Messages that broken links may have lost",
        |source| Counter(source.stats.possibly_lost)),
    define("tellwire_handshakes_refused_total", "Handshakes refused",
        |source| Counter(source.stats.handshakes_refused)),
    define("tellwire_certificate_troubles",
        "Current or imminent problems with this node's certificates",
        |source| Gauge(source.node.core().certificate_problems().len() as u64)),
    define("tellwire_gossip_dropped_total", "Membership messages dropped because a queue was full",
        |source| Counter(source.stats.gossip_dropped)),
    define("tellwire_roster_refused_total", "Failover messages that were malformed or not allowed",
        |source| Counter(source.stats.roster_refused)),
    define("tellwire_evictions_total", "Members evicted from the roster as failed",
        |source| Counter(source.stats.evictions)),
    define("tellwire_actor_restarts_total", "Restarts of actors after a failure",
        |source| Counter(source.stats.actor_restarts)),
    define("tellwire_suspended_milliseconds_total",
        "Time for which singletons and entities were suspended without a lease",
        |source| Counter(source.stats.suspended.as_millis().try_into().unwrap_or(u64::MAX))),
    define("tellwire_round_trip_seconds", "Round trips to peers",
        |source| Histogram(source.stats.round_trips.clone())),
    define("tellwire_ready", "1 if the node is ready",
        |source| Gauge(u64::from(is_ready(source.node)))),
    define("tellwire_diagnostics", "Subjects with an active problem",
        |source| Gauges("code", source.diagnostics())),
    define("tellwire_members", "Members of the cluster",
        |source| Gauges("status", source.members())),
    define("tellwire_unreachable_members", "Members that at least one member cannot reach",
        |source| Gauge(source.unreachable())),
    define("tellwire_associations", "Associations with peers",
        |source| Gauges("state", source.states())),
    define("tellwire_queued_messages", "Messages queued for sending",
        |source| source.sum(|link| link.queued_frames)),
    define("tellwire_queued_bytes", "Bytes queued for sending",
        |source| source.sum(queued_message_bytes)),
    define("tellwire_unanswered_asks_total", "Asks that ended without a reply",
        |source| Counters("reason", unanswered_by_reason(&source.stats.unanswered_asks))),
    define("tellwire_silent_actors", "Actors that are not responding",
        |source| Names("actor", source.unresponsive_actors())),
    define("tellwire_waiting_records", "Journal records not yet delivered to their consumers",
        |source| Gauges("by", journals::pending_records(source.node))),
    define("tellwire_entities", "Entities on this node", |source| source.by_kind(|kind| kind.here)),
    define("tellwire_entity_shards", "Shards of entities on this node",
        |source| source.by_kind(|kind| kind.shards)),
    define("tellwire_all_entity_shards", "Shards of entities on all nodes",
        |source| source.by_kind(|kind| kind.all_shards)),
    define("tellwire_moving_entity_shards", "Entity shards being handed off to another node",
        |source| source.by_kind(|kind| kind.moving)),
    define("tellwire_waiting_entity_tells",
        "Tells buffered until the owner of their entity is reachable",
        |source| source.by_kind(|kind| kind.waiting)),
    define("tellwire_stored_messages_delivered_total", "Reminders and posts handled and committed",
        |source| Counters("kind", source.stored(|counts| counts.delivered))),
    define("tellwire_stored_messages_lateness_milliseconds_total",
        "Time from when reminders and posts were due until they were handled",
        |source| Counters("kind", source.stored(|counts| counts.lateness_ms))),
    define("tellwire_stored_messages_retried_total", "Failed attempts that are followed by a retry",
        |source| Counters("kind", source.stored(|counts| counts.retried))),
    define("tellwire_stored_messages_exhausted_total", "Reminders and posts that were given up",
        |source| Counters("kind", source.stored(|counts| counts.exhausted))),
    define("tellwire_stored_messages_parked", "Parked reminders and posts in the store",
        |source| Gauges("kind", source.stored(|counts| counts.parked))),
    define("tellwire_requests_given_up_total", "Requests and tasks that used up their attempts",
        |source| Counters("kind", source.stored(|counts| counts.given_up))),
    define("tellwire_running_tasks", "Tasks running on this node",
        |source| Gauges("kind", source.stored(|counts| counts.running_tasks))),
    define("tellwire_repeated_asks_total", "Idempotent asks answered with a stored reply",
        |source| Counters("kind", source.stored(|counts| counts.repeated))),
    define("tellwire_unknown_outcomes_total", "Idempotent asks that ended with an unknown outcome",
        |source| Counters("kind", source.per_kind(|kind| kind.unknown_outcomes))),
    define("tellwire_observed_keys", "Entity keys that this node observes",
        |source| Gauges("kind", source.per_kind(|kind| kind.observed_keys))),
    define("tellwire_waiting_asks", "Asks waiting for a reply",
        |source| source.sum(|link| link.waiting_asks)),
];

/// Returns the current metrics of a node, or `None` once the node has stopped.
pub(super) async fn collect_metrics(node: &WeakNode) -> Option<Vec<Metric>> {
    let codes = active_codes(node).await?;
    let node = &node.upgrade()?;
    let stats = node.stats();
    let links = node.associations();
    let source = Source { node, stats, links, entities: entities::list(node), codes };
    let metric = |&Definition { name, help, sample }: &Definition| Metric {
        name,
        help,
        value: sample(&source),
    };
    Some(METRICS.iter().map(metric).collect())
}

async fn active_codes(node: &WeakNode) -> Option<Vec<Code>> {
    // The membership task answers only after the node has been opened.
    if !node.upgrade()?.is_open() {
        return Some(Vec::new());
    }
    let recent = node.upgrade()?.core().slots.get_or_init(std::sync::Arc::<RecentCodes>::default);
    let mut recent = recent.0.lock().await;
    if recent.as_ref().is_none_or(|(cached_at, _)| cached_at.elapsed() >= MAX_CODES_AGE) {
        let codes =
            diagnostics::current(node).await?.iter().map(|diagnostic| diagnostic.code).collect();
        *recent = Some((Instant::now(), codes));
    }
    recent.as_ref().map(|(_, codes)| codes.clone())
}

impl Source<'_> {
    fn diagnostics(&self) -> Vec<(String, u64)> {
        let count = |code: &Code| self.codes.iter().filter(|active| *active == code).count() as u64;
        Code::ALL.iter().map(|code| (code.to_string(), count(code))).collect()
    }

    fn sum(&self, value: fn(&AssociationSnapshot) -> usize) -> Value {
        Gauge(self.links.iter().map(|link| value(link) as u64).sum())
    }

    fn by_kind(&self, value: fn(&EntitiesReport) -> u64) -> Value {
        Gauges("kind", self.per_kind(value))
    }

    fn per_kind(&self, value: fn(&EntitiesReport) -> u64) -> Vec<(String, u64)> {
        self.entities.iter().map(|report| (report.kind.clone(), value(report))).collect()
    }

    /// Returns a value for each kind that has stored messages.
    fn stored(&self, value: fn(StoredCounts) -> u64) -> Vec<(String, u64)> {
        let row = |report: &EntitiesReport| Some((report.kind.clone(), value(report.stored?)));
        self.entities.iter().filter_map(row).collect()
    }

    /// Counts the members by status.
    fn members(&self) -> Vec<(String, u64)> {
        let members = members(self.node);
        let statuses =
            MemberStatus::ALL.into_iter().filter(|status| *status != MemberStatus::Removed);
        let count = |status: MemberStatus| {
            let count = members.iter().filter(|member| member.status() == status).count();
            (label(&status.to_string()), count as u64)
        };
        statuses.map(count).collect()
    }

    /// Returns the number of unreachable members, which is 0 for a node whose membership has ended.
    fn unreachable(&self) -> u64 {
        let count = self.node.cluster().state().unreachable().len();
        count.min(members(self.node).len()) as u64
    }

    /// Counts the associations by state.
    fn states(&self) -> Vec<(String, u64)> {
        let count = |state: AssociationState| {
            let count = self.links.iter().filter(|link| link.state == state).count();
            (label(&format!("{state:?}")), count as u64)
        };
        STATES.into_iter().map(count).collect()
    }

    fn unresponsive_actors(&self) -> Vec<String> {
        let actors = unresponsive_actors(self.node, &History::of(self.node).stalls);
        actors.into_iter().take(MAX_UNRESPONSIVE_ACTORS).map(|actor| actor.subject.name).collect()
    }
}

/// Formats the metrics in the Prometheus text exposition format.
#[cfg(feature = "page")]
pub(super) fn prometheus(metrics: &[Metric]) -> String {
    let mut text = String::new();
    for Metric { name, help, value } in metrics {
        let (kind, lines) = match value {
            Value::Counter(value) => ("counter", format!("{name} {value}\n")),
            Value::Gauge(value) => ("gauge", format!("{name} {value}\n")),
            Value::Counters(label, rows) => ("counter", labelled(name, label, rows)),
            Value::Gauges(label, rows) => ("gauge", labelled(name, label, rows)),
            Value::Names(label, names) => {
                let rows: Vec<_> = names.iter().map(|name| (name.clone(), 1)).collect();
                ("gauge", labelled(name, label, &rows))
            }
            Value::Histogram(round_trips) => ("histogram", histogram(name, round_trips)),
        };
        text += &format!("# HELP {name} {help}.\n# TYPE {name} {kind}\n{lines}");
    }
    text
}

#[cfg(feature = "page")]
fn labelled(name: &str, label: &str, rows: &[(String, u64)]) -> String {
    // Escape label values, because the name of an entity kind is arbitrary.
    let escape = |text: &str| text.replace('\\', r"\\").replace('"', r#"\""#);
    let line = |(label_value, value): &(String, u64)| {
        format!("{name}{{{label}=\"{}\"}} {value}\n", escape(label_value))
    };
    rows.iter().map(line).collect()
}

#[cfg(feature = "page")]
fn histogram(name: &str, round_trips: &RoundTrips) -> String {
    let seconds = Duration::as_secs_f64;
    let buckets = round_trips.within.iter();
    let text: String = buckets
        .map(|(bound, count)| format!("{name}_bucket{{le=\"{}\"}} {count}\n", seconds(bound)))
        .collect();
    let count = round_trips.count;
    let total = seconds(&round_trips.total);
    text + &format!(
        "{name}_bucket{{le=\"+Inf\"}} {count}\n{name}_sum {total}\n{name}_count {count}\n"
    )
}

const MAX_CODES_AGE: Duration = Duration::from_secs(1);
/// The maximum number of unresponsive actors named in the metrics.
const MAX_UNRESPONSIVE_ACTORS: usize = 16;
const STATES: [AssociationState; 7] = [
    AssociationState::Idle,
    AssociationState::Dialing,
    AssociationState::Handshaking,
    AssociationState::Up,
    AssociationState::Draining,
    AssociationState::Backoff,
    AssociationState::Quarantined,
];
