use parking_lot::Mutex;

use super::*;
use crate::node::mailbox::directory::Directory;

type Seen = Arc<Mutex<Vec<(&'static str, u8)>>>;

/// A test route that records each flushed message under the route's name.
struct RecordingRoute {
    name: &'static str,
    batch: Vec<u8>,
    seen: Seen,
    registered: Arc<RegistrationState>,
}

impl Route for RecordingRoute {
    fn push(&mut self, payload: &[u8], _: Envelope) -> Result<(), Rejected> {
        self.batch.extend(payload);
        Ok(())
    }

    fn flush(&mut self, _: &mut dyn FnMut(Leftover)) -> u64 {
        let batch = std::mem::take(&mut self.batch);
        let accepted = batch.len() as u64;
        self.seen.lock().extend(batch.into_iter().map(|byte| (self.name, byte)));
        accepted
    }

    fn defer(&self, _: EncodedFrame, _: Envelope) -> (Box<dyn PendingMessage>, DecodeJob) {
        unreachable!("nothing is deferred here")
    }

    fn registered(&self) -> &Arc<RegistrationState> {
        &self.registered
    }
}

fn key(target: u16, manifest: u16) -> RouteKey {
    RouteKey::of_ids(TextId::new(target).unwrap(), TextId::new(manifest).unwrap())
}

fn insert(routes: &mut Routes, key: RouteKey, name: &'static str, seen: &Seen) {
    let seen = Arc::clone(seen);
    let directory = Directory::default();
    let path = "/user/a".parse().unwrap();
    let (registered, _) = directory.insert(&path, Vec::new(), None, None).unwrap();
    if name == "ended" {
        directory.remove(path.local());
    }
    let route = Box::new(RecordingRoute { name, batch: Vec::new(), seen, registered });
    let grant = AuthorizedRoute { route, is_restricted: name == "limited" };
    routes.insert(key, grant);
}

/// Pushes a one-byte message, and returns the name of the outcome.
fn push(routes: &mut Routes, key: RouteKey, byte: u8) -> &'static str {
    match routes.push(key, &[byte], Envelope::default()) {
        Ok(()) => "pushed",
        Err(PushError::Flush(_)) => "flush",
        Err(PushError::Resolve(_)) => "resolve",
        Err(PushError::Rejected(_)) => "failed",
    }
}

#[test]
fn batches_are_flushed_in_order_of_first_message() {
    let mut routes = Routes::new(MessageOrigin::Peer);
    let seen = Seen::default();
    insert(&mut routes, key(1, 9), "first", &seen);
    insert(&mut routes, key(1000, 9), "second", &seen);
    for (target, byte) in [(1000, 1), (1, 2), (1000, 3)] {
        assert_eq!(push(&mut routes, key(target, 9), byte), "pushed");
    }
    let counts: Vec<_> =
        routes.counts().map(|(id, uncharged)| (id.get(), uncharged.messages)).collect();
    assert_eq!(counts, [(999, 2), (0, 1)]);
    assert_eq!(routes.flush(|_, _, _, _| unreachable!()), 3);
    assert_eq!(*seen.lock(), [("second", 1), ("second", 3), ("first", 2)]);
    assert_eq!(routes.flush(|_, _, _, _| unreachable!()), 0);
    assert_eq!(routes.counts().count(), 0);
}

#[test]
fn other_type_for_same_actor_requires_flush() {
    let mut routes = Routes::new(MessageOrigin::Peer);
    let seen = Seen::default();
    insert(&mut routes, key(1, 8), "one type", &seen);
    insert(&mut routes, key(1, 9), "other type", &seen);
    insert(&mut routes, key(2, 8), "other actor", &seen);
    assert_eq!(push(&mut routes, key(1, 8), 1), "pushed");
    assert_eq!(push(&mut routes, key(1, 8), 2), "pushed");
    assert_eq!(push(&mut routes, key(2, 8), 3), "pushed");
    assert_eq!(push(&mut routes, key(1, 9), 4), "flush");
    routes.flush(|_, _, _, _| unreachable!());
    assert_eq!(push(&mut routes, key(1, 9), 4), "pushed");
}

#[test]
fn route_is_resolved_again_after_registration_ends() {
    let mut routes = Routes::new(MessageOrigin::Peer);
    let seen = Seen::default();
    assert_eq!(push(&mut routes, key(3, 4), 5), "resolve");
    insert(&mut routes, key(3, 4), "ended", &seen);
    assert_eq!(push(&mut routes, key(3, 4), 5), "resolve");
    insert(&mut routes, key(3, 5), "other type", &seen);
    assert_eq!(push(&mut routes, key(3, 5), 6), "pushed");
    assert_eq!(
        push(&mut routes, key(3, 4), 5),
        "resolve",
        "an ended route needs more than a flush"
    );
    routes.flush(|_, _, _, _| unreachable!());
    seen.lock().clear();
    insert(&mut routes, key(3, 4), "new", &seen);
    assert_eq!(push(&mut routes, key(3, 4), 5), "pushed");
    assert_eq!(routes.flush(|_, _, _, _| unreachable!()), 1);
    assert_eq!(*seen.lock(), [("new", 5)]);
}

#[test]
fn only_restricted_routes_are_evicted() {
    let mut routes = Routes::new(MessageOrigin::Peer);
    let seen = Seen::default();
    insert(&mut routes, key(1, 8), "open", &seen);
    assert!(!routes.has_restricted());
    insert(&mut routes, key(1, 9), "limited", &seen);
    assert!(routes.has_restricted());
    routes.evict_restricted();
    assert!(!routes.has_restricted());
    assert_eq!(
        (push(&mut routes, key(1, 8), 1), push(&mut routes, key(1, 9), 1)),
        ("pushed", "resolve")
    );
    assert_eq!(routes.len, 1);
}
