use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::*;
use crate::node::inbound::link_peer::LinkPeer;
use crate::node::inbound::tells::Tells;
use crate::node::mailbox::directory::MessageOrigin;
use crate::transport::InProcessNetwork;
use crate::wire::{TellHeader, TextId, TextRef};
use crate::{Node, codec};

const MANIFEST: &str = "bincode:tellwire.v1.String";
/// The length of a message that makes its route as expensive as a single message can.
const LENGTH: usize = MAX_ENCODED;
/// More actors than fit into the cache, if each receives such a message.
const ACTORS: usize = FULL_BYTES / (ROUTE_BYTES + LENGTH) + 100;

/// The receiving end of a link, whose actors count their messages.
struct Link {
    _node: Node,
    from: LinkPeer,
    tells: Tells,
    received: Arc<Mutex<Vec<usize>>>,
}

impl Link {
    async fn start(actors: usize) -> Self {
        let builder = Node::builder("Test").transport(InProcessNetwork::new());
        let node = builder.listen("mem://node:1").start().await.unwrap();
        let received = Arc::new(Mutex::new(vec![0; actors]));
        for actor in 0..actors {
            let received = Arc::clone(&received);
            let count = move |_: String| received.lock()[actor] += 1;
            node.register::<String, _>(path(actor), count).unwrap();
        }
        let core = Arc::clone(node.core());
        let peer = Arc::clone(core.peers.local());
        let from = LinkPeer::new(Arc::clone(&peer), None, Some(core.local()), None);
        let tells = Tells::new(core, peer, MessageOrigin::ThisNode);
        Self { _node: node, from, tells, received }
    }

    /// Dispatches a read with `count` tells to one target, and checks the limits afterwards.
    fn read(&mut self, target: TextRef<'_>, count: usize, payload: &[u8]) {
        let header = TellHeader::new(target, TextRef::Literal(MANIFEST));
        for _ in 0..count {
            self.tells.handle_tell(&mut self.from, &header, payload).unwrap();
        }
        self.tells.deliver(&self.from);
        self.tells.routes.tidy();
        let usage = &self.tells.routes.usage;
        assert!(usage.bytes.max(usage.id_bytes) <= MAX_BYTES);
    }

    fn tell(&mut self, actors: Range<usize>, count: usize, length: usize) {
        let payload = payload(length);
        for actor in actors {
            self.read(TextRef::Literal(&path(actor)), count, &payload);
        }
    }

    fn is_cached(&mut self, actor: usize) -> bool {
        let routes = &mut self.tells.routes;
        routes.find(TextRef::Literal(&path(actor)), TextRef::Literal(MANIFEST)).is_some()
    }

    /// Returns the memory of the cached routes, computed afresh.
    fn bytes(&self) -> usize {
        self.tells.routes.by_target.iter().flatten().map(ResolvedRoute::cost).sum()
    }
}

fn path(actor: usize) -> String {
    format!("/user/{actor}")
}

fn payload(length: usize) -> Vec<u8> {
    let mut payload = Vec::new();
    codec::encode(&"x".repeat(length), &mut payload).unwrap();
    payload
}

#[tokio::test(start_paused = true)]
async fn full_cache_stays_bounded_delivers_and_recovers() {
    let mut link = Link::start(ACTORS).await;
    let last = ACTORS - 1;
    link.tell(0..ACTORS, 1, LENGTH);
    assert!((FULL_BYTES..=MAX_BYTES).contains(&link.bytes()));
    assert!(link.is_cached(0) && !link.is_cached(last));

    // Larger batches make the cached routes grow beyond the limit.
    let growth = usize::try_from(999 * MESSAGE_BYTES).unwrap();
    let growing = (MAX_BYTES - FULL_BYTES) / growth + 2;
    let cached = link.tells.routes.targets.len();
    link.tell(0..growing, 1_000, 5);
    assert!(link.bytes() <= MAX_BYTES && link.tells.routes.targets.len() < cached);

    for _ in 0..2 {
        tokio::time::advance(IDLE_INTERVAL).await;
        link.tell(last..ACTORS, 1, 0);
    }
    link.tell(last..ACTORS, 1, 0);
    assert!(link.is_cached(last) && link.tells.routes.targets.len() == 1);

    let mut expected = vec![1; ACTORS];
    expected[..growing].fill(1_001);
    expected[last] = 4;
    assert!(*link.received.lock() == expected);
}

#[tokio::test(start_paused = true)]
async fn routes_to_ids_are_evicted_when_their_buffers_grow() {
    let mut link = Link::start(1).await;
    let id = TextId::new(1).unwrap();
    link.from.dictionary.define(id, &path(0)).unwrap();
    link.read(TextRef::Id(id), 1, &payload(0));
    link.tells.routes.usage.id_bytes = MAX_BYTES;
    link.read(TextRef::Id(id), 1, &payload(0));
    assert_eq!(link.tells.routes.len, 1);
    link.read(TextRef::Id(id), 2, &payload(0));
    assert_eq!((link.tells.routes.len, link.bytes()), (0, 0));
    link.read(TextRef::Id(id), 1, &payload(0));
    assert_eq!(*link.received.lock(), [5]);
}
