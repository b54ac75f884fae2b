//! Loopback delivery: tells to local actors pass through the same encoder, outbox and dispatcher as
//! tells to other nodes.

use std::sync::Arc;

use crate::event::Reason;
use crate::node::core::Core;
use crate::node::inbound::Dispatcher;
use crate::node::outbox::Batch;

/// Dispatches the tells that this node sends to itself, until the node stops.
pub(crate) async fn run(core: Arc<Core>) {
    let peer = Arc::clone(core.peers.local());
    let mut dispatcher = Dispatcher::new(Arc::clone(&core), Arc::clone(&peer), None, None);
    let mut batch = Batch::default();
    let mut defined = 0;
    loop {
        // Biased: cancellation takes priority over pending work.
        tokio::select! { biased;
            () = core.tasks.cancel.cancelled() => break,
            () = peer.outbox.demand() => {}
            () = dispatcher.tidy_while_idle() => {}
        }
        peer.grant_local_credit();
        // Check for cancellation, so that an actor that keeps telling itself cannot prevent the
        // node from stopping.
        while !core.tasks.cancel.is_cancelled() && !peer.outbox.is_drained() {
            peer.outbox.take_local(&mut batch, &mut defined);
            peer.record_ask_positions(batch.asks.drain(..));
            for bytes in batch.pieces() {
                dispatcher.dispatch_local(bytes);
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
