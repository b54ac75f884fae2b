//! The hub: the state of publishing on one node, and the paths of a message through it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;

use super::actors::EarlyCopies;
use super::budget::Budget;
use super::channel::Audience;
use super::error::PublishError;
use super::item::{CheckedBatch, Formats, Messages};
use super::members::KnownMembers;
use super::pdu::{Batch, Content, Numbers, PublishPdu};
use super::progress::Progress;
use super::queue::Wakers;
use super::relay::Relay;
use super::sessions::Sessions;
use super::table::{Table, TableGuard};
use crate::address::Address;
use crate::event::Reason;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::{Peers, ReplyTo};
use crate::path::ActorPath;
use crate::service::catalog::Replica;

/// `members` and `sessions` are locked before `table`.
pub(in crate::service::group) struct Hub {
    pub(super) core: Weak<Core>,
    pub(super) cluster: Cluster,
    pub(super) table: RwLock<Table>,
    pub(super) sessions: Mutex<Sessions>,
    pub(super) members: Mutex<KnownMembers>,
    /// `None` unless this node is a client with seeds.
    pub(super) relay: Option<Relay>,
    /// The clients that may subscribe and publish through this node.
    pub(super) allowed_clients: RwLock<Peers>,
    pub(super) budget: Arc<Budget>,
    /// The memory for the labels that a client mirrors.
    mirrors: Arc<Budget>,
    /// Notified when an upstream confirms a round, fails, or lists labels.
    pub(super) progress: Progress,
    /// Cancelled when the node stops, or has left its cluster for good.
    pub(super) ended: CancellationToken,
    /// Mirrors `ended` for publishers, who must not lock.
    pub(super) has_ended: AtomicBool,
    pub(super) early_copies: EarlyCopies,
    origin: OnceLock<u64>,
    /// The number of times that this member has published messages or gaps.
    published: AtomicU64,
    ids: AtomicU64,
    is_started: AtomicBool,
}

impl Hub {
    pub(in crate::service::group) fn new(core: &Arc<Core>, cluster: &Cluster) -> Arc<Self> {
        let relay = core.slots.get::<Replica>().map(Relay::new);
        let mut table = Table::default();
        if let Some(relay) = &relay {
            table.is_client = true;
            table.upstreams.insert(core.address().clone(), Arc::clone(&relay.upstream));
        }
        let settings = &core.settings.publish;
        Arc::new(Self {
            core: Arc::downgrade(core),
            cluster: cluster.clone(),
            table: RwLock::new(table),
            sessions: Mutex::default(),
            members: Mutex::new(KnownMembers::new(cluster)),
            relay,
            allowed_clients: RwLock::new(Peers::Nobody),
            budget: Budget::new(settings.max_queued_bytes),
            mirrors: Budget::new(settings.max_subscription_bytes),
            progress: Progress::default(),
            ended: core.tasks.closing.child_token(),
            has_ended: AtomicBool::new(false),
            early_copies: EarlyCopies::default(),
            origin: OnceLock::new(),
            published: AtomicU64::new(0),
            ids: AtomicU64::new(0),
            is_started: AtomicBool::new(false),
        })
    }

    /// Starts the hub's tasks at its first use, so that other nodes pay nothing.
    pub(super) fn ensure_started(self: &Arc<Self>, core: &Arc<Core>) {
        if self.is_started.load(Ordering::Relaxed) || self.is_started.swap(true, Ordering::AcqRel) {
            return;
        }
        core.tasks.spawn_uncancelled(Arc::clone(self).maintain(Arc::clone(core)));
        if self.relay.is_some() {
            core.tasks.spawn_uncancelled(Arc::clone(self).use_relays(Arc::clone(core)));
        }
    }

    /// Returns a new ID for a queue or a feed.
    pub(super) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Publishes to the subscribers on all nodes.
    pub(super) fn publish(
        self: &Arc<Self>,
        core: &Arc<Core>,
        group: &str,
        formats: &Formats,
        items: &[u8],
    ) -> Result<(), PublishError> {
        let messages = Messages { group, formats, numbers: Numbers::default(), items };
        let Some(relay) = &self.relay else {
            self.publish_as_member(core, messages);
            return Ok(());
        };
        self.ensure_started(core);
        relay.publish(core, messages)
    }

    /// Tells the subscribers on all nodes that they may have missed a message.
    pub(super) fn publish_gap(&self, group: &str) {
        self.published.fetch_add(1, Ordering::AcqRel);
        self.distribute_gap(group, Audience::Cluster);
    }

    /// Returns whether a late subscriber can have missed anything from this member.
    pub(super) fn has_published(&self) -> bool {
        self.published.load(Ordering::Acquire) > 0
    }

    pub(super) fn allows_client(&self, core: &Core, client: &Address) -> bool {
        core.is_among(&self.allowed_clients.read(), client)
    }

    pub(super) fn lock_table(&self) -> TableGuard<'_> {
        TableGuard::new(&self.table)
    }

    /// Handles a message from another node.
    pub(super) fn receive(
        self: &Arc<Self>,
        pdu: PublishPdu,
        from: &ActorPath,
        asker: Option<ReplyTo>,
    ) {
        let Some((core, from)) = self.core.upgrade().zip(from.address()) else { return };
        match (pdu, asker) {
            (PublishPdu::Round(round), Some(asker)) => self.serve(&core, from, round, asker),
            (PublishPdu::Round(_), None) => {}
            (PublishPdu::Batch { session, number, batch }, _) => {
                self.receive_batch(from, session, number, batch);
            }
            (PublishPdu::Uplink(batch), _) => self.receive_uplink(&core, from, batch),
            (PublishPdu::Close { session }, _) => self.end_session(from, session),
        }
    }

    fn receive_batch(&self, from: &Address, session: u64, number: u64, batch: Batch) {
        let upstream = match &self.relay {
            Some(relay) => Some(Arc::clone(&relay.upstream)),
            None => self.table.read().upstreams.get(from).cloned(),
        };
        // A malformed batch counts as lost.
        let Some((upstream, batch)) = upstream.zip(CheckedBatch::new(batch)) else { return };
        let mut inflow = upstream.inflow.lock();
        if inflow.session != Some(session) {
            return;
        } else if !inflow.count(number) {
            return upstream.wake.notify_one();
        }
        for record in &batch.records {
            match (batch.messages(record), &record.content) {
                (Some(messages), _)
                    if self.relay.is_none() || !inflow.may_repeat(messages.numbers) =>
                {
                    self.distribute(messages, Audience::Local);
                }
                (_, Content::Messages { .. } | Content::Gap) => {
                    self.distribute_gap(&record.group, Audience::Local);
                }
                (_, content) => self.mirror(&record.group, content),
            }
        }
    }

    fn receive_uplink(&self, core: &Core, client: &Address, batch: Batch) {
        let Some(batch) = CheckedBatch::new(batch) else { return };
        if self.relay.is_some() || !self.allows_client(core, client) {
            batch.report(core, Reason::NotAccepted, "`allow_subscribers` excludes the client");
            return;
        }
        for record in &batch.records {
            match batch.messages(record) {
                Some(messages) => self.publish_as_member(core, messages),
                None => self.publish_gap(&record.group),
            }
        }
    }

    fn publish_as_member(&self, core: &Core, messages: Messages<'_>) {
        let origin = *self.origin.get_or_init(|| core.entropy.next_u64());
        // The count precedes the lookup, so a late session gets either the messages or a gap.
        let number = self.published.fetch_add(1, Ordering::AcqRel) + 1;
        let numbers = Numbers { origin, first: number, last: number };
        self.distribute(Messages { numbers, ..messages }, Audience::Cluster);
    }

    fn distribute(&self, messages: Messages<'_>, audience: Audience) {
        let mut wakers = Wakers::default();
        let table = self.table.read();
        if let Some(channel) = table.channels.get(messages.group) {
            channel.push(messages, audience, &self.budget, &mut wakers);
        }
    }

    fn distribute_gap(&self, group: &str, audience: Audience) {
        let mut wakers = Wakers::default();
        let table = self.table.read();
        if let Some(channel) = table.channels.get(group) {
            channel.push_gap(group, audience, &mut wakers);
        }
    }

    fn mirror(&self, group: &str, content: &Content) {
        let generation = self.lock_table().mirror(group, content, &self.mirrors);
        if matches!(content, Content::Listed) {
            self.progress.notify(generation..=generation);
        }
    }
}
