//! Stream service: the table of the streams that this node produces.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::pdu::{PullReply, StreamOpened, StreamPdu};
use super::producer::Producer;
use crate::address::Address;
use crate::deterministic::HashMap;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{ReplyError, ReplyTo, TellError, hooks};

/// The stream service of one node.
#[derive(Default)]
struct Streams(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The open streams, each with the node from which its ask arrived.
    by_id: HashMap<u128, (Arc<Producer>, Address)>,
    /// The number of open streams per node. Contains no zeros.
    counts: HashMap<Address, usize>,
    is_sweeping: bool,
}

/// A guard that closes all streams if the node stops while streams are open.
struct SweepGuard(Option<Arc<Streams>>);

/// Starts the service during node startup.
pub(super) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let streams = Arc::new(Streams::default());
    core.slots.insert(Arc::clone(&streams));
    hooks::service_acceptor(&streams, |streams, pdu, _, asker| streams.handle(&pdu, asker))
}

/// Answers an ask with a new stream.
pub(super) fn open(core: &Core, asker: ReplyTo) -> Result<Arc<Producer>, ReplyError> {
    #[cfg(feature = "entities")]
    if asker.is_recording() {
        asker.fail_with("a stream cannot be stored as the reply to `ask_once` or a request");
        return Err(ReplyError::Nobody);
    }
    let streams: Arc<Streams> = core.slots.get().ok_or(TellError::Stopped)?;
    let id = u128::from(core.entropy.next_u64()) << 64 | u128::from(core.entropy.next_u64());
    let producer = Arc::new(Producer::new(&asker));
    let peer = &asker.peer().address;
    let mut table = streams.0.lock();
    let count = table.counts.entry(peer.clone()).or_default();
    if *count >= MAX_STREAMS_PER_PEER {
        let error = ReplyError::TooManyStreams { limit: MAX_STREAMS_PER_PEER };
        asker.fail_with(&error);
        return Err(error);
    }
    *count += 1;
    table.by_id.insert(id, (Arc::clone(&producer), peer.clone()));
    let is_sweeping = std::mem::replace(&mut table.is_sweeping, true);
    drop(table);
    if !is_sweeping {
        let guard = SweepGuard(Some(Arc::clone(&streams)));
        let closing = core.tasks.closing.clone();
        core.tasks.spawn(async move { _ = closing.run_until_cancelled(guard.run()).await });
    }
    let opened = StreamOpened { address: core.address().clone(), id };
    let expires_at = asker.expires_at();
    #[cfg(feature = "entities")]
    let turn = asker.awaited_turn();
    // Without a store, the items flow during the turn, so that the handler itself can send them.
    #[cfg(feature = "entities")]
    let (asker, is_immediate) = {
        let mut asker = asker;
        let is_immediate = asker.leave_in_memory_turn();
        (asker, is_immediate)
    };
    asker.reply(&opened).inspect_err(|_| streams.close(id))?;
    #[cfg(feature = "entities")]
    if let Some(turn) = turn {
        if is_immediate {
            producer.expect_pull(expires_at);
        } else {
            producer.awaited_turn.get_or_init(|| Arc::downgrade(&turn));
        }
        turn.stage(move |outcome| match outcome {
            Ok(()) => {
                if let Some(producer) = streams.get(id) {
                    producer.expect_pull(expires_at);
                }
            }
            Err(_) => streams.close(id),
        });
        return Ok(producer);
    }
    producer.expect_pull(expires_at);
    Ok(producer)
}

impl Streams {
    fn handle(&self, pdu: &StreamPdu, asker: Option<ReplyTo>) {
        match (pdu, asker) {
            (StreamPdu::Pull { id, batch }, Some(asker)) => match self.get(*id) {
                Some(producer) => producer.pull(*batch, asker),
                None => asker.reply_from_service(&PullReply::Unknown),
            },
            (StreamPdu::Pull { .. }, None) => {}
            (StreamPdu::KeepAlive { id }, _) => {
                if let Some(producer) = self.get(*id) {
                    producer.keep_alive();
                }
            }
            (StreamPdu::Close { id }, _) => self.close(*id),
        }
    }

    fn get(&self, id: u128) -> Option<Arc<Producer>> {
        self.0.lock().by_id.get(&id).map(|(producer, _)| Arc::clone(producer))
    }

    fn close(&self, id: u128) {
        let mut table = self.0.lock();
        let Some((producer, peer)) = table.by_id.remove(&id) else { return };
        match table.counts.get_mut(&peer) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = table.counts.remove(&peer),
        }
        drop(table);
        producer.close();
    }

    /// Closes the streams that `is_open` rejects. Returns `false` if there were no streams, in
    /// which case the sweeping task must end.
    fn retain(&self, is_open: fn(&Producer) -> bool) -> bool {
        let mut table = self.0.lock();
        table.is_sweeping = !table.by_id.is_empty();
        let producers = table.by_id.iter().map(|(id, (producer, _))| (*id, Arc::clone(producer)));
        let producers: Vec<_> = producers.collect();
        drop(table);
        for (id, producer) in &producers {
            if !is_open(producer) {
                self.close(*id);
            }
        }
        !producers.is_empty()
    }
}

impl SweepGuard {
    /// Sends heartbeats and closes abandoned streams, for as long as any stream is open.
    async fn run(mut self) {
        while let Some(streams) = &self.0 {
            sleep(SWEEP_INTERVAL).await;
            if !streams.retain(Producer::tick) {
                self.0 = None;
            }
        }
    }
}

impl Drop for SweepGuard {
    fn drop(&mut self) {
        if let Some(streams) = &self.0 {
            while streams.retain(|_| false) {}
        }
    }
}

/// The path of this service on each node.
pub(super) const SERVICE_PATH: &str = "/system/stream";
const MAX_STREAMS_PER_PEER: usize = 4_096;
const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
