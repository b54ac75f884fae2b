//! The settings of a node: nested structs with defaults, validated once at startup.
//!
//! Each field documents its default and its range. A field without a stated range accepts any
//! value, and a duration without an upper bound may be [`Duration::MAX`], which means forever. The
//! three presets differ only in timeouts: [`Settings::local`] for processes on one machine,
//! [`Settings::lan`] (the default) for a local network, and [`Settings::wan`] for a wide-area
//! network.

mod validation;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::validation::SettingsError;

/// The settings of a node.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Settings {
    /// Timeouts and backoff of the association with each peer.
    pub association: AssociationSettings,
    /// Limits on the messages queued for each peer.
    pub outbox: OutboxSettings,
    /// Limits on incoming messages, connections and mailboxes.
    pub inbound: InboundSettings,
    /// Limits on dead letter streams, event streams and logging.
    pub observe: ObserveSettings,
    /// Limits of the membership task, and what the node does when its membership ends. The
    /// membership protocol is configured with `NodeBuilder::cluster_settings`.
    pub cluster: ClusterTaskSettings,
    /// Limits and replication of shared state.
    pub state: StateSettings,
    /// Limits of the entities on this node.
    pub entity: EntitySettings,
    /// Limits of the subscriptions to groups.
    pub publish: PublishSettings,
}

/// Timeouts and backoff of the association with each peer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AssociationSettings {
    /// Timeout for establishing a transport connection.
    ///
    /// Default: 5 s. Range: 10 ms to 10 min.
    pub connect_timeout: Duration,
    /// Timeout for the handshake of an incoming or outgoing link, from the first byte until the
    /// link is active.
    ///
    /// Default: 5 s. Range: 10 ms to 10 min.
    pub handshake_timeout: Duration,
    /// Delay before the first attempt to reconnect. Each further failure doubles the delay, and
    /// random jitter shortens each delay by up to half.
    ///
    /// Default: 100 ms. Range: at least 1 ms.
    pub backoff_min: Duration,
    /// Maximum delay between attempts to reconnect. Cluster members reconnect sooner, because each
    /// member dials a lost peer in every heartbeat round.
    ///
    /// Default: 10 s. Range: at least `backoff_min`.
    pub backoff_max: Duration,
    /// Time without a link after which the messages queued for the peer become dead letters. Until
    /// then the messages stay in memory, within the `outbox` limits.
    ///
    /// Default: 30 s. Range: at least 10 ms.
    pub give_up_after: Duration,
    /// Idle time after which the peer is pinged. An idle link costs a 20-byte frame in each
    /// direction per interval, and the two sides take turns. A node checks all idle links together
    /// to save wakeups, so a ping or a liveness timeout can be late by an eighth of this interval.
    ///
    /// Default: 3 s. Range: at least 1 ms.
    pub ping_interval: Duration,
    /// Silence after which a link is considered dead and is closed. A short timeout detects dead
    /// peers sooner, but also disconnects peers that have only paused.
    ///
    /// Default: 10 s. Range: more than `ping_interval`.
    pub liveness_timeout: Duration,
    /// Time allowed for a closing link to flush queued messages and receive the peer's goodbye.
    /// Messages that are still unsent become dead letters.
    ///
    /// Default: 5 s.
    pub drain_timeout: Duration,
}

/// Limits on the messages queued for each peer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OutboxSettings {
    /// Bytes of small messages (up to 64 KiB each) queued for a peer. At the limit, `tell` returns
    /// `Full`; a single message may exceed the limit. Costs up to this much memory per peer, plus
    /// 64 KiB for the write in progress. The default fits in the cache of a CPU core.
    ///
    /// Default: 1 MiB. Range: at least 1 KiB.
    pub max_bytes: usize,
    /// Bytes of large messages queued for a peer, including later messages to the same actors. At
    /// the limit, `tell` returns `Full`; each sender may exceed the limit by a single message.
    /// Costs up to this much memory per peer. Capacity for two messages of the largest size keeps a
    /// link busy.
    ///
    /// Default: 32 MiB. Range: at least 64 KiB.
    pub max_bulk_bytes: usize,
    /// Number of frames queued for a peer, counted separately for small messages (up to 64 KiB) and
    /// large messages. At the limit, `tell` returns `Full`.
    ///
    /// Default: 65,536. Range: at least 1.
    pub max_frames: usize,
    /// Bytes of control frames queued for a peer. At the limit, gossip is refused and
    /// acknowledgements are merged into the next acknowledgement. Failure replies to asks may use
    /// up to `max_bytes` of this queue.
    ///
    /// Default: 256 KiB. Range: at least 4 KiB.
    pub max_control_bytes: usize,
    /// Number of pending asks per peer. Each costs about 100 bytes. Beyond the limit, a reserve of
    /// an eighth admits up to 16 asks per actor or entity, so that one target cannot block the
    /// rest.
    ///
    /// Default: 65,536. Range: at least 1.
    pub max_asks: usize,
    /// Number of actors that this node may watch on a peer, and that a peer may watch on this node.
    /// Each watch costs about 300 bytes.
    ///
    /// Default: 100,000. Range: at least 1.
    pub max_watches: usize,
    /// Bytes of tells held back per peer because the receiving actors are slow (backpressure). At
    /// the limit, `tell` to a slow actor returns `Full` and `send` waits; a single message may
    /// exceed the limit. This memory is separate from `max_bytes`, so tells to other actors
    /// continue.
    ///
    /// Default: 4 MiB. Range: at least 1 KiB.
    pub max_held_bytes: usize,
    /// Number of tells held back per peer because the receiving actors are slow.
    ///
    /// Default: 65,536. Range: at least 1.
    pub max_held_frames: usize,
    /// Bytes of replies that may wait for one peer beyond `max_bytes` and `max_bulk_bytes`. All
    /// peers together may use four times as much. Once `max_bytes` of this allowance are in use,
    /// actors start no further asks of that peer until the peer has read some replies. The rest is
    /// for asks that have already started, or that wait in a mailbox which the node does not run.
    /// Beyond the limit, an ask fails with `Reason::OutboxFull`.
    ///
    /// Default: 256 MiB. Range: at least 64 KiB.
    pub max_reply_bytes: usize,
}

/// Limits on incoming messages, connections and mailboxes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct InboundSettings {
    /// Maximum size of an encoded message, sent or received. While a message arrives in chunks,
    /// each peer can occupy this much memory in addition to `max_held_bytes`. The built-in services
    /// divide their messages to fit, and report what cannot be divided as
    /// `message.internal_too_large`. A kind with the default 1,024 shards needs at least 4 KiB.
    ///
    /// Default: 16 MiB. Range: 1 KiB to 1 GiB.
    pub max_message: usize,
    /// Number of concurrent incoming handshakes. Each costs up to 16 KiB.
    ///
    /// Default: 1,024. Range: at least 1.
    pub max_handshakes: usize,
    /// Number of peers known at the same time; further peers are refused. Nodes other than clients
    /// can always take half as many slots, however many clients are connected.
    ///
    /// Default: 16,384. Range: at least 1.
    pub max_peers: usize,
    /// Number of messages in the mailbox of an actor started with `spawn`.
    ///
    /// Keep the mailbox small enough for the CPU cache, because a much longer queue makes each
    /// small message slower to receive. The rest of a burst waits at the senders, up to
    /// `outbox.max_held_frames`.
    ///
    /// For any mailbox with backpressure, the same number of messages may also be in flight, plus
    /// 256 per peer and the window added by `max_window`. Messages wait in a backlog if the mailbox
    /// is full when they arrive.
    ///
    /// Default: 4,096. Range: at least 1.
    pub mailbox_capacity: usize,
    /// Number of messages in flight to an actor that keeps up with its senders; other actors get
    /// only `mailbox_capacity`, and a value below `mailbox_capacity` has no effect. A large window
    /// keeps a fast actor busy, and a small window limits the backlog when the actor slows down.
    ///
    /// The window doubles step by step while the backlog stays empty, and shrinks as soon as a
    /// message has to wait; messages already in flight still arrive. All actors share the window of
    /// a peer, in addition to their shares of `mailbox_capacity`, and an actor keeps its share
    /// while its sender is idle. `max_held_bytes` also limits the backlog.
    ///
    /// Default: 32,768.
    pub max_window: usize,
    /// Encoded bytes in the mailbox of an actor started with `spawn`; a single message may exceed
    /// the limit. The same amount may also be in flight, plus 64 KiB per peer.
    ///
    /// Default: 16 MiB. Range: at least 1 KiB.
    pub mailbox_bytes: usize,
    /// Bytes from each peer in the backlogs of full mailboxes, counting 128 extra bytes per
    /// message. Further messages become dead letters. Reaching the default takes hundreds of full
    /// mailboxes, a few with large messages, or a peer that restarts repeatedly. Once all peers
    /// together hold eight times this amount, only cluster members may add more.
    ///
    /// Messages above 128 KiB count toward this limit while they are decoded in the background.
    /// Once such messages take three quarters of the limit, the link's reader decodes further
    /// messages itself and pauses reading. Set this limit to a few times `max_message`.
    ///
    /// Default: 64 MiB. Range: at least 64 KiB.
    pub max_held_bytes: usize,
    /// Whether an overloaded actor or entity sheds asks early, so that it answers the other asks in
    /// time. Shedding begins only after most asks of its queue have missed their timeouts.
    ///
    /// Default: `true`.
    pub shed_asks: bool,
}

/// Limits on dead letter streams, event streams and logging.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ObserveSettings {
    /// Number of dead letters, and of events, buffered for a lagging subscriber. The subscriber
    /// skips older items and is told how many. About 320 bytes per item are allocated at startup,
    /// even without subscribers.
    ///
    /// Default: 1,024. Range: 1 to 1,048,576.
    pub stream_capacity: usize,
    /// Rate limit for log lines about dead letters and peer errors; further lines are only counted.
    /// Lines about state changes, such as new links, have a separate limit of the same size.
    ///
    /// Default: 10.
    pub log_lines_per_second: u32,
}

/// Limits of the membership task, and what the node does when its membership ends.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterTaskSettings {
    /// Number of membership messages (protocol data units) queued for processing. Further messages
    /// are dropped and counted, but the queue always holds at least two.
    ///
    /// Default: 4,096. Range: at least 1.
    pub max_pdus: usize,
    /// Number of queued membership messages per peer.
    ///
    /// Default: 64. Range: at least 1.
    pub max_pdus_of_peer: usize,
    /// Total bytes of queued membership messages. A larger message is never processed.
    ///
    /// Default: 16 MiB. Range: at least 64 KiB.
    pub max_bytes: usize,
    /// Time that `shutdown` spends on leaving the cluster, within its own deadline. Leaving takes
    /// about three gossip rounds, and longer while a member is unreachable. With zero, the node
    /// stops without leaving.
    ///
    /// Default: 30 s.
    pub leave_timeout: Duration,
    /// Delay before a member that has left gracefully is quarantined. Until then the member can
    /// still flush its queued messages. A downed member is quarantined as soon as it is removed.
    ///
    /// Default: 5 s. Range: at most 10 min.
    pub quarantine_left_after: Duration,
    /// The node's reaction to being downed.
    ///
    /// Default: [`WhenDowned::Rejoin`].
    pub when_downed: WhenDowned,
}

/// A node's reaction to being downed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum WhenDowned {
    /// Rejoin as a new incarnation as soon as the cluster is reachable. The node keeps its actors,
    /// which must stop any work that requires membership at
    /// [`ClusterEvent::Stopped`](crate::membership::ClusterEvent::Stopped).
    Rejoin,
    /// Shut down, because other nodes take over the work.
    ShutDown,
    /// Keep running without a cluster. Actors may then run both here and in the surviving cluster.
    #[doc(alias = "Continue")]
    GoOn,
}

impl Default for AssociationSettings {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            handshake_timeout: Duration::from_secs(5),
            backoff_min: Duration::from_millis(100),
            backoff_max: Duration::from_secs(10),
            give_up_after: Duration::from_secs(30),
            ping_interval: Duration::from_secs(3),
            liveness_timeout: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(5),
        }
    }
}

impl Default for OutboxSettings {
    fn default() -> Self {
        Self {
            max_bytes: MIB,
            max_bulk_bytes: 32 * MIB,
            max_frames: 65_536,
            max_control_bytes: 256 * KIB,
            max_asks: 65_536,
            max_watches: 100_000,
            max_held_bytes: 4 * MIB,
            max_held_frames: 65_536,
            max_reply_bytes: 256 * MIB,
        }
    }
}

impl Default for InboundSettings {
    fn default() -> Self {
        Self {
            max_message: 16 * MIB,
            max_handshakes: 1_024,
            max_peers: 16_384,
            mailbox_capacity: 4_096,
            max_window: 32_768,
            mailbox_bytes: 16 * MIB,
            max_held_bytes: 64 * MIB,
            shed_asks: true,
        }
    }
}

impl Default for ObserveSettings {
    fn default() -> Self {
        Self { stream_capacity: 1_024, log_lines_per_second: 10 }
    }
}

impl Default for ClusterTaskSettings {
    fn default() -> Self {
        Self {
            max_pdus: 4_096,
            max_pdus_of_peer: 64,
            max_bytes: 16 * MIB,
            leave_timeout: Duration::from_secs(30),
            quarantine_left_after: Duration::from_secs(5),
            when_downed: WhenDowned::Rejoin,
        }
    }
}

/// Limits of the subscriptions to groups. Use the same values on all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PublishSettings {
    /// Bytes of the distinct groups and labels to which a node subscribes. Each counts 512 bytes
    /// and its text. A client gets a quarter, and all clients of a member together get half. Every
    /// member also holds the groups and labels of all other members.
    ///
    /// Default: 256 MiB. Range: at least 16 KiB.
    pub max_subscription_bytes: usize,
    /// Bytes of the published messages that wait for a node's subscriptions and clients. Above
    /// half, no queue grows beyond 64 KiB, and a subscription that is not read for a second is
    /// emptied. At the limit, only a subscription without unread messages gets further messages.
    ///
    /// Default: 256 MiB. Range: at least 1 MiB.
    pub max_queued_bytes: usize,
}

impl Default for PublishSettings {
    fn default() -> Self {
        Self { max_subscription_bytes: 256 * MIB, max_queued_bytes: 256 * MIB }
    }
}

/// Limits and replication of shared state. Use the same values on all members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateSettings {
    /// Number of keys in all shared states together, including recently removed keys. Every member
    /// holds all keys in memory.
    ///
    /// Default: 1,000,000. Range: at least 1.
    pub max_entries: usize,
    /// Bytes of keys and values in all shared states together.
    ///
    /// Default: 256 MiB. Range: at least 1 KiB.
    pub max_bytes: usize,
    /// Maximum size of a value.
    ///
    /// Default: 256 KiB. Range: at least 1.
    pub max_value: usize,
    /// Interval between anti-entropy rounds, in which two members exchange the writes they have
    /// missed. A round without changes costs a small message.
    ///
    /// Default: 1 s. Range: at least 10 ms.
    pub gossip_interval: Duration,
    /// The members that receive each write immediately. The others receive the write through
    /// gossip.
    ///
    /// Default: [`PushTo::Root`].
    pub push_to: PushTo,
    /// How long the tombstone of a removed key is kept. A member that was disconnected for longer
    /// restores the value. At the size limits, the oldest tombstones are dropped early.
    ///
    /// Default: 1 day. Range: at least 1 min.
    pub remember_removals: Duration,
}

/// Limits of the entities on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntitySettings {
    /// Bytes of messages queued for all entities on the node together. At the limit, backpressure
    /// applies to all senders to entities on this node.
    ///
    /// Default: 256 MiB. Range: at least 1 KiB.
    pub max_waiting: usize,
    /// Fields that entities delete from their stored states and rows, as if the type listed them in
    /// `ignore`. Each entry is a manifest and a path, such as `shop.v1.Cart:lines.discount`, and
    /// entries are separated by commas. After a rollback, the error of a refused state names the
    /// entry. Remove the entry before you deploy a build that has the field again.
    ///
    /// Default: none.
    pub ignore: String,
}

impl Default for EntitySettings {
    fn default() -> Self {
        Self { max_waiting: 256 * MIB, ignore: String::new() }
    }
}

/// The members that receive a write immediately, chosen again for each write. The others receive
/// the write through gossip.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PushTo {
    /// The square root of the cluster size, and at least 32 members.
    #[default]
    Root,
    /// A fixed number of members.
    Members(usize),
    /// All members.
    All,
}

impl PushTo {
    /// Returns how many of `members` receive a write immediately.
    #[must_use]
    pub fn count(self, members: usize) -> usize {
        match self {
            Self::Root => members.isqrt().max(MIN_PUSH_MEMBERS),
            Self::Members(count) => count,
            Self::All => members,
        }
    }
}

/// Minimum number of members that receive a write immediately with [`PushTo::Root`].
const MIN_PUSH_MEMBERS: usize = 32;

impl Default for StateSettings {
    fn default() -> Self {
        Self {
            max_entries: 1_000_000,
            max_bytes: 256 * MIB,
            max_value: 256 * KIB,
            gossip_interval: Duration::from_secs(1),
            push_to: PushTo::default(),
            remember_removals: Duration::from_secs(24 * 60 * 60),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self::lan()
    }
}

/// A set of link and cluster timeouts for a kind of network, applied with `NodeBuilder::preset`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Preset {
    /// Processes on one machine, as in tests and examples. A crashed member is downed within
    /// seconds.
    Local,
    /// A local network. This is the default.
    #[default]
    Lan,
    /// A wide-area network. A short outage downs no member.
    Wan,
}

impl From<Preset> for Settings {
    fn from(preset: Preset) -> Self {
        match preset {
            Preset::Local => Self::local(),
            Preset::Lan => Self::lan(),
            Preset::Wan => Self::wan(),
        }
    }
}

impl Settings {
    /// Returns the settings for processes on one machine, with short timeouts.
    #[must_use]
    pub fn local() -> Self {
        let association = AssociationSettings {
            connect_timeout: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            give_up_after: Duration::from_secs(10),
            ping_interval: Duration::from_secs(1),
            liveness_timeout: Duration::from_secs(4),
            drain_timeout: Duration::from_secs(2),
        };
        Self { association, ..Self::lan() }
    }

    /// Returns the settings for a local network: the defaults.
    #[must_use]
    pub fn lan() -> Self {
        Self {
            association: AssociationSettings::default(),
            outbox: OutboxSettings::default(),
            inbound: InboundSettings::default(),
            observe: ObserveSettings::default(),
            cluster: ClusterTaskSettings::default(),
            state: StateSettings::default(),
            entity: EntitySettings::default(),
            publish: PublishSettings::default(),
        }
    }

    /// Returns the settings for a wide-area network, with long timeouts.
    #[must_use]
    pub fn wan() -> Self {
        let association = AssociationSettings {
            connect_timeout: Duration::from_secs(15),
            handshake_timeout: Duration::from_secs(15),
            backoff_min: Duration::from_millis(500),
            backoff_max: Duration::from_secs(30),
            give_up_after: Duration::from_secs(120),
            ping_interval: Duration::from_secs(10),
            liveness_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(15),
        };
        Self { association, ..Self::lan() }
    }
}

settings_serde! {
    Settings {
        association: Nested, outbox: Nested, inbound: Nested, observe: Nested, cluster: Nested,
        state: Nested, entity: Nested, publish: Nested,
    }
    AssociationSettings {
        connect_timeout: Time, handshake_timeout: Time, backoff_min: Time, backoff_max: Time,
        give_up_after: Time, ping_interval: Time, liveness_timeout: Time, drain_timeout: Time,
    }
    OutboxSettings {
        max_bytes: Size, max_bulk_bytes: Size, max_frames: Plain, max_control_bytes: Size,
        max_asks: Plain, max_watches: Plain, max_held_bytes: Size, max_held_frames: Plain,
        max_reply_bytes: Size,
    }
    InboundSettings {
        max_message: Size, max_handshakes: Plain, max_peers: Plain, mailbox_capacity: Plain,
        max_window: Plain, mailbox_bytes: Size, max_held_bytes: Size, shed_asks: Plain,
    }
    ObserveSettings { stream_capacity: Plain, log_lines_per_second: Plain }
    ClusterTaskSettings {
        max_pdus: Plain, max_pdus_of_peer: Plain, max_bytes: Size, leave_timeout: Time,
        quarantine_left_after: Time, when_downed: Plain,
    }
    StateSettings {
        max_entries: Plain, max_bytes: Size, max_value: Size, gossip_interval: Time, push_to: Plain,
        remember_removals: Time,
    }
    EntitySettings { max_waiting: Size, ignore: Plain }
    PublishSettings { max_subscription_bytes: Size, max_queued_bytes: Size }
}

/// Splits the setting `entity.ignore` into manifests and paths. A malformed entry is an `Err`.
///
/// An entry may have the quotes of the error message that it was copied from.
pub(crate) fn parse_ignored(setting: &str) -> impl Iterator<Item = Result<(&str, &str), &str>> {
    let entries = setting.split([',', '\n']).map(|entry| entry.trim().trim_matches(['`', '"']));
    entries.filter(|entry| !entry.is_empty()).map(|entry| {
        let (manifest, path) = entry.split_once(':').ok_or(entry)?;
        let (manifest, path) = (manifest.trim(), path.trim());
        (manifest.contains('.') && !path.is_empty()).then_some((manifest, path)).ok_or(entry)
    })
}

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
/// The minimum `failover.lease`. A shorter lease would expire during ordinary
/// scheduling delays.
pub(crate) const MIN_LEASE: Duration = Duration::from_millis(100);
/// The maximum `failover.lease`.
pub(crate) const MAX_LEASE: Duration = Duration::from_secs(60);
