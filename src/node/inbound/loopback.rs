//! Loopback delivery: tells to local actors pass through the same encoder, outbox and dispatcher as
//! tells to other nodes.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::{Instant, sleep};

use crate::event::Reason;
use crate::node::core::Core;
use crate::node::inbound::Dispatcher;
use crate::node::inbound::routes::IDLE_INTERVAL;
use crate::node::outbox::Batch;
use crate::node::schedule::cancellation::cancelled;

/// Dispatches the tells that this node sends to itself, until the node stops.
pub(crate) async fn run(core: Arc<Core>) {
    let peer = Arc::clone(core.peers.local());
    let mut dispatcher = Dispatcher::new(Arc::clone(&core), Arc::clone(&peer), None, None);
    let mut batch = Batch::default();
    let mut defined = 0;
    // Both futures serve all turns, which is cheaper than registering them in each turn.
    let mut stopped = pin!(cancelled(&core.tasks.cancel));
    // Evicts the unused routes if no frames arrive. A link needs no such timer, because its pings
    // cause dispatch turns.
    let mut tidy_timer = pin!(sleep(IDLE_INTERVAL));
    loop {
        // Biased: cancellation takes priority over pending work.
        tokio::select! { biased;
            () = &mut stopped => break,
            () = peer.outbox.demand() => {}
            () = &mut tidy_timer, if dispatcher.tells.routes.needs_tidying() => {
                dispatcher.tells.routes.tidy();
                tidy_timer.as_mut().reset(Instant::now() + IDLE_INTERVAL);
                continue;
            }
        }
        peer.grant_local_credit();
        // Check for cancellation, so that an actor that keeps telling itself cannot prevent the
        // node from stopping.
        while !peer.outbox.is_drained() && !core.tasks.cancel.is_cancelled() {
            peer.outbox.take_local(&mut batch, &mut defined);
            peer.record_ask_positions(batch.asks.drain(..));
            for bytes in batch.pieces() {
                if !bytes.is_empty() {
                    dispatcher.dispatch_local(bytes);
                }
            }
            peer.grant_local_credit();
            batch.clear();
            tokio::task::coop::consume_budget().await;
        }
        if core.tasks.closing.is_cancelled() {
            break;
        }
    }
    peer.outbox.close();
    peer.fail_written_asks(Reason::LinkLost);
    core.losses.discard(&peer, Reason::NodeStopped, "");
}
