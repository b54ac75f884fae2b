//! Lifecycle hooks of typed entities and plain actors, and what a handler can reach through its
//! context.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use tellwire::Store;
use tellwire::entity::Entities;
use tellwire::event::Reason;
use tellwire::node::{Actor, AskError, Context, Fallible, LocalActor, TryActor};
use tellwire::testkit::Probe;
use tellwire::time::Schedule;
use tokio::time::{sleep, timeout};

use crate::fixtures::WAIT;
use crate::script::Hook::{Activate, Deactivate};
use crate::script::Step::{Apply, Error, Forget, Gate, Note, Panic, Push, Sleep, Stop};
use crate::script::{ERROR, Numbers, Rig, SECOND, Script, Step, run, script};

/// The note with which an actor's stop hook begins.
const STOPPED: u64 = 99;

/// An actor that runs a script in each of its hooks.
struct Hooked {
    start: Script,
    stop: Script,
}

impl Hooked {
    fn new(start: &[Step], stop: &[Step]) -> Self {
        Self { start: script(start), stop: script(&[&[Note(STOPPED)], stop].concat()) }
    }
}

impl Actor<Script> for Hooked {
    async fn receive(&mut self, script: Script, cx: &mut Context) {
        run(&mut Numbers::default(), script, cx).await.unwrap();
    }

    async fn on_start(&mut self, cx: &mut Context) {
        self.receive(self.start.clone(), cx).await;
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        self.receive(self.stop.clone(), cx).await;
    }
}

impl TryActor<Script> for Hooked {
    type Error = Box<dyn std::error::Error + Send + Sync>;

    async fn try_receive(&mut self, script: Script, cx: &mut Context) -> Result<(), Self::Error> {
        run(&mut Numbers::default(), script, cx).await
    }

    async fn on_start(&mut self, cx: &mut Context) -> Result<(), Self::Error> {
        self.try_receive(self.start.clone(), cx).await
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        self.receive(self.stop.clone(), cx).await;
    }
}

/// Spawns an actor, and sends it one message for each step.
fn spawn(rig: &Rig, actor: impl Actor<Script>, messages: &[Step]) -> LocalActor {
    let actor = rig.node.spawn::<Script, _>("/user/hooked", actor).unwrap();
    let target = rig.node.resolve("/user/hooked").unwrap();
    for step in messages.chunks(1) {
        target.tell(&script(step)).unwrap();
    }
    actor
}

/// Returns no store, and a store.
fn stores() -> [Option<Store>; 2] {
    [None, Some(Store::in_memory())]
}

fn host(rig: &Rig, store: Option<&Store>) -> Entities {
    match store {
        Some(store) => rig.persist(rig.typed(), store).start().unwrap(),
        None => rig.typed().in_memory().start().unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn entity_is_deactivated_by_passivation_and_activated_with_its_stored_state() {
    let (_network, [rig]) = Rig::cluster().await;
    let builder = rig.persist(rig.typed(), &Store::in_memory());
    let entities = builder.idle_after(2 * SECOND).start().unwrap();
    rig.trace.on_next_activation(&[Apply(1)]);
    assert_eq!(rig.ask(&[Apply(2)]).await, Ok(vec![1, 2]));
    rig.ask(&[]).await.unwrap();
    assert_eq!(rig.trace.take_hooks(), [Activate(vec![])]);
    sleep(5 * SECOND).await;
    assert_eq!((rig.trace.take_hooks(), entities.local_count()), (vec![Deactivate(vec![1, 2])], 0));
    rig.assert_applied(&[1, 2]).await;
    assert_eq!(rig.trace.take_hooks(), [Activate(vec![1, 2])]);
}

#[tokio::test(start_paused = true)]
async fn entity_is_deactivated_before_a_move_and_keeps_its_state() {
    for store in stores() {
        let (_network, [old, new]) = Rig::cluster().await;
        let leaving = host(&old, store.as_ref());
        old.ask(&[Push(1)]).await.unwrap();
        let arriving = host(&new, store.as_ref());
        sleep(SECOND).await;
        leaving.stop(WAIT).await;
        assert_eq!(old.trace.take_hooks(), [Activate(vec![]), Deactivate(vec![1])]);
        assert_eq!((old.ask(&[Push(2)]).await, arriving.local_count()), (Ok(vec![1, 2]), 1));
        assert_eq!(old.trace.take_hooks(), [Activate(vec![1])]);
    }
}

#[tokio::test(start_paused = true)]
async fn entity_is_deactivated_by_graceful_shutdown_but_not_by_crash() {
    for is_graceful in [true, false] {
        for store in stores() {
            let (network, [rig]) = Rig::cluster().await;
            host(&rig, store.as_ref());
            rig.ask(&[Push(1)]).await.unwrap();
            let mut expected = vec![Activate(vec![])];
            if is_graceful {
                assert!(rig.node.shutdown(WAIT).await.is_clean());
                expected.push(Deactivate(vec![1]));
            } else {
                network.crash(0).await.unwrap();
            }
            assert_eq!(rig.trace.take_hooks(), expected, "store: {}", store.is_some());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn entity_is_deactivated_when_it_stops_or_is_forgotten() {
    let (_network, [rig]) = Rig::cluster().await;
    host(&rig, Some(&Store::in_memory()));
    rig.ask(&[Push(1), Stop]).await.unwrap();
    rig.ask(&[Forget]).await.unwrap();
    assert_eq!(rig.ask(&[]).await, Ok(vec![]));
    let stopped = [Activate(vec![]), Deactivate(vec![1])];
    let forgotten = [Activate(vec![1]), Deactivate(vec![1])];
    assert_eq!(rig.trace.take_hooks(), [&stopped[..], &forgotten, &[Activate(vec![])]].concat());
}

#[tokio::test(start_paused = true)]
async fn failed_activation_is_rolled_back_and_repeated_for_the_next_message() {
    for store in stores() {
        let (_network, [rig]) = Rig::cluster().await;
        host(&rig, store.as_ref());
        let change = if store.is_some() { Apply(1) } else { Push(1) };
        let timer = rig.timer("t", Schedule::after(SECOND), &[Note(1)]);
        for failure in [Error, Panic] {
            rig.trace.on_next_activation(&[change.clone(), timer.clone(), failure]);
            rig.ask(&[Note(2)]).await.unwrap_err();
        }
        assert_eq!(rig.ask(&[Note(3)]).await, Ok(vec![]));
        sleep(2 * SECOND).await;
        assert_eq!((rig.trace.notes(), rig.trace.told()), (vec![3], vec![]));
        assert_eq!(rig.trace.take_hooks(), vec![Activate(vec![]); 3]);
        if store.is_some() {
            rig.assert_applied(&[]).await;
        }
    }
}

/// Guarantee: turn-rollback.
#[tokio::test(start_paused = true)]
async fn error_keeps_the_activation_and_panic_replaces_it_but_both_restore_the_state() {
    for store in stores() {
        let (_network, [rig]) = Rig::cluster().await;
        host(&rig, store.as_ref());
        rig.ask(&[Push(1)]).await.unwrap();
        let failed = AskError::ActorFailed(ERROR.into());
        assert_eq!(rig.ask(&[Push(2), Error]).await, Err(failed.into()));
        assert_eq!(rig.ask(&[Push(3)]).await, Ok(vec![1, 3]));
        assert_eq!(rig.trace.take_hooks(), [Activate(vec![])]);
        let panicked = AskError::Failed(Reason::Panicked);
        assert_eq!(rig.ask(&[Push(4), Panic]).await, Err(panicked.into()));
        assert_eq!(rig.ask(&[]).await, Ok(vec![1, 3]));
        assert_eq!(rig.trace.take_hooks(), [Activate(vec![1, 3])]);
    }
}

#[tokio::test(start_paused = true)]
async fn custom_actor_entity_runs_its_hooks_around_each_activation() {
    let (_network, [rig]) = Rig::cluster().await;
    let builder = rig.node.entities::<Script, _>("hooked", |_| Hooked::new(&[Note(0)], &[]));
    builder.shards(16).idle_after(2 * SECOND).start().unwrap();
    for note in [1, 2] {
        rig.node.entity("hooked", "key").send(&script(&[Note(note)])).await.unwrap();
        sleep(5 * SECOND).await;
    }
    assert_eq!(rig.trace.notes(), [0, 1, STOPPED, 0, 2, STOPPED]);
}

#[tokio::test(start_paused = true)]
async fn messages_wait_for_start_hook_and_stop_waits_for_stop_hook() {
    let (_network, [rig]) = Rig::cluster().await;
    let hooked = Hooked::new(&[Gate, Note(0)], &[Sleep(SECOND), Note(3)]);
    let actor = spawn(&rig, hooked, &[Note(1), Note(2)]);
    sleep(SECOND).await;
    rig.trace.open_gate();
    rig.trace.wait_for(2).await;
    actor.stop();
    timeout(WAIT, actor.stopped()).await.unwrap();
    assert_eq!(rig.trace.notes(), [0, 1, 2, STOPPED, 3]);
}

#[tokio::test(start_paused = true)]
async fn stop_hook_runs_once_unless_the_actor_has_panicked() {
    let cases: [(Hooked, Step, &[u64]); 5] = [
        (Hooked::new(&[], &[]), Stop, &[1, STOPPED]),
        (Hooked::new(&[], &[Panic]), Stop, &[1, STOPPED]),
        (Hooked::new(&[Stop], &[]), Stop, &[STOPPED]),
        (Hooked::new(&[], &[]), Panic, &[1]),
        (Hooked::new(&[Panic], &[]), Stop, &[]),
    ];
    for (hooked, end, expected) in cases {
        let (_network, [rig]) = Rig::cluster().await;
        let actor = spawn(&rig, hooked, &[Note(1), end, Note(2)]);
        timeout(WAIT, actor.stopped()).await.unwrap();
        assert_eq!(rig.trace.notes(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_runs_stop_hook_but_does_not_wait_past_its_deadline() {
    for (stop, expected) in [(Sleep(SECOND), &[STOPPED, 1][..]), (Gate, &[STOPPED])] {
        let (_network, [rig]) = Rig::cluster().await;
        spawn(&rig, Hooked::new(&[], &[stop, Note(1)]), &[]);
        timeout(WAIT, rig.node.shutdown(10 * SECOND)).await.unwrap();
        assert_eq!(rig.trace.notes(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn fallible_actor_survives_failed_message_but_not_failed_start() {
    for (start, expected) in [(Note(0), &[0, 1, STOPPED][..]), (Error, &[STOPPED])] {
        let (_network, [rig]) = Rig::cluster().await;
        let actor = spawn(&rig, Fallible(Hooked::new(&[start], &[])), &[Error, Note(1), Stop]);
        timeout(WAIT, actor.stopped()).await.unwrap();
        assert_eq!(rig.trace.notes(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn context_gives_access_to_services_groups_and_the_clock() {
    struct Client(u64);

    for is_entity in [false, true] {
        let (network, [rig]) = Rig::cluster().await;
        if is_entity {
            host(&rig, Some(&Store::in_memory()));
        } else {
            rig.spawn_actor();
        }
        let client = |cx: &mut Context| cx.service::<Client>().map(|client| client.0);
        assert_eq!(rig.call(client).await, None);
        rig.node.service(|_| Client(7));
        assert_eq!(rig.call(client).await, Some(7));

        let mut member = Probe::<u64>::register(&rig.node, "/user/member").unwrap();
        drop(rig.node.group("members").join("/user/member").unwrap());
        assert_eq!(rig.call(|cx| cx.group("members").tell_all(&8_u64).unwrap()).await, 1);
        member.expect(&8).await;

        let clock = network.clock(0).unwrap();
        let time = clock.time() + 30 * SECOND;
        clock.set(time);
        assert_eq!(rig.call(|cx| cx.now()).await, time);
        sleep(SECOND).await;
        assert_eq!(rig.call(|cx| cx.now()).await, time + SECOND);
    }
}
