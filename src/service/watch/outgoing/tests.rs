//! Tests of the table of outgoing watches.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);

/// A test fixture: a table with one watch on a remote actor, and a virtual clock.
struct Fixture {
    outgoing: OutgoingWatches,
    peer: PeerView,
    now: Instant,
}

impl Fixture {
    fn new() -> Self {
        let target: ActorPath = "mem://Test@there:1/user/a".parse().unwrap();
        let address = target.address().unwrap().clone();
        let target = WatchKey { path: target, incarnation: None };
        let mut outgoing = OutgoingWatches::default();
        let watcher = Watcher::Actor { path: "/user/w".to_owned(), registration: 5 };
        assert_eq!(outgoing.open(target.clone(), watcher, TIMEOUT, 1), Some(1));
        let another = Watcher::Actor { path: "/user/w".to_owned(), registration: 5 };
        assert_eq!(outgoing.open(target, another, TIMEOUT, 1), None);
        Self { outgoing, peer: PeerView::disconnected(address), now: Instant::now() }
    }

    /// Advances the clock, and returns the resulting steps as strings.
    fn advance(&mut self, seconds: u64) -> Vec<String> {
        self.now += Duration::from_secs(seconds);
        let mut steps = Vec::new();
        self.outgoing.reconcile(self.now, &self.peer, &mut steps);
        steps.iter().map(describe).collect()
    }

    fn link_up(&mut self, link: u64, uid: u64) -> Vec<String> {
        (self.peer.link, self.peer.node) = (Some(link), Some(Uid::new(uid)));
        self.advance(0)
    }

    fn link_down(&mut self) -> Vec<String> {
        self.peer.link = None;
        self.advance(0)
    }
}

fn describe(step: &Step) -> String {
    match step {
        Step::Tell { pdu: WatchPdu::Watch { registration, .. }, .. } => {
            format!("watch {registration:?}")
        }
        Step::Tell { pdu, .. } => format!("{pdu:?}"),
        Step::Dial(_) => "dial".to_owned(),
        Step::Notify(_, _, Terminated { cause, .. }) => format!("{cause:?}"),
    }
}

#[test]
fn watch_is_resent_on_each_link_with_known_registration() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.advance(0), ["dial"]);
    assert_eq!(fixture.link_up(1, 7), ["watch None"]);
    assert!(fixture.advance(100).is_empty());
    let address = fixture.peer.address.clone();
    fixture.outgoing.confirm(&address, 1, 33, &mut Vec::new());
    assert_eq!(fixture.link_down(), ["dial"]);
    assert_eq!(fixture.link_up(2, 7), ["watch Some(33)"]);
    let mut steps = Vec::new();
    let elsewhere = "mem://Test@else:1".parse().unwrap();
    fixture.outgoing.handle_ended(&elsewhere, 1, Cause::Stopped, &mut steps);
    assert!(steps.is_empty(), "a report from another node must be ignored");
    fixture.outgoing.handle_ended(&address, 1, Cause::Stopped, &mut steps);
    fixture.outgoing.handle_ended(&address, 1, Cause::Stopped, &mut steps);
    assert_eq!(steps.iter().map(describe).collect::<Vec<_>>(), ["Stopped"]);
    assert!(fixture.outgoing.accept(1, &mut steps));
    assert!(fixture.outgoing.open.is_empty() && fixture.outgoing.by_node.is_empty());
    assert!(fixture.outgoing.by_actor.is_empty());
}

#[test]
fn watch_on_unreachable_node_ends_by_timeout_or_member_removal() {
    let mut fixture = Fixture::new();
    fixture.link_up(1, 7);
    assert_eq!(fixture.link_down(), ["dial"]);
    assert_eq!(fixture.advance(9), ["dial"]);
    assert_eq!(fixture.advance(1), ["Unreachable"]);

    let mut fixture = Fixture::new();
    fixture.advance(0);
    for link in 1..=3 {
        fixture.advance(3);
        assert_eq!(fixture.link_up(link, 7), ["watch None"]);
        fixture.link_down();
    }
    assert_eq!(
        fixture.advance(1),
        ["Unreachable"],
        "a link that never confirms the watch must not reset the timeout"
    );

    let mut fixture = Fixture::new();
    fixture.link_up(1, 7);
    fixture.link_down();
    fixture.outgoing.reset_timeouts();
    assert_eq!(fixture.advance(10), ["dial"]);
    fixture.link_up(2, 7);
    fixture.outgoing.confirm(&fixture.peer.address, 1, 33, &mut Vec::new());
    fixture.advance(10);
    assert_eq!(fixture.link_down(), ["dial"]);
    assert_eq!(fixture.advance(10), ["Unreachable"]);

    let mut fixture = Fixture::new();
    fixture.link_up(1, 7);
    fixture.peer.is_member = true;
    fixture.link_down();
    assert_eq!(fixture.advance(1_000), ["dial"]);
    let node = UniqueAddress::new(fixture.peer.address.clone(), Uid::new(7));
    fixture.outgoing.mark_gone(&node, Cause::NodeLeft);
    fixture.outgoing.mark_gone(&node, Cause::NodeDowned);
    assert_eq!(fixture.advance(0), ["NodeLeft"], "the first recorded cause must win");
}

#[test]
fn watch_on_removed_node_ends_only_after_link_closes() {
    let mut fixture = Fixture::new();
    fixture.link_up(1, 7);
    let node = UniqueAddress::new(fixture.peer.address.clone(), Uid::new(7));
    fixture.outgoing.mark_gone(&node, Cause::NodeDowned);
    assert!(fixture.advance(1).is_empty());
    assert_eq!(fixture.link_down(), ["NodeDowned"]);
}

#[test]
fn restart_or_quarantine_ends_watch() {
    let mut fixture = Fixture::new();
    fixture.link_up(1, 7);
    assert_eq!(fixture.link_up(2, 8), ["NodeRestarted"]);

    let mut fixture = Fixture::new();
    fixture.peer.is_quarantined = true;
    assert_eq!(fixture.advance(0), ["NodeDowned"]);
}

#[test]
fn terminated_watcher_cancels_its_watches() {
    let mut fixture = Fixture::new();
    fixture.link_up(1, 7);
    let mut steps = Vec::new();
    fixture.outgoing.close_all_for(4, &mut steps);
    assert!(steps.is_empty());
    fixture.outgoing.close_all_for(5, &mut steps);
    assert_eq!(steps.iter().map(describe).collect::<Vec<_>>(), ["Unwatch { number: 1 }"]);
    assert!(fixture.outgoing.open.is_empty() && fixture.outgoing.by_actor.is_empty());
}
