//! Overloaded actors and entities, in virtual time. Each can handle 20 asks per second.

use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::entity::RouteAskError;
use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tellwire::testkit::Network;
use tellwire::{Node, Store};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::fixtures::problem;

/// Guarantee: overload-capacity.
#[tokio::test(start_paused = true)]
async fn overloaded_queue_answers_its_capacity_and_refuses_the_rest_early() {
    let site = Site::new(&[]).await;
    for target in TARGETS {
        for per_second in [25, 50, 200] {
            let warm_up = site.load(target, per_second, 15 * SECOND, TIMEOUT).await;
            let results =
                site.load(target, per_second, 10 * SECOND, TIMEOUT).await.join_all().await;
            drop(warm_up);
            let answered = results.iter().filter(|(end, _)| *end == End::Answered).count();
            assert!(answered >= 180, "{target:?} at {per_second} per second: {answered}");
            let is_early = |(end, took): &(End, Duration)| *end != End::TimedOut && *took < SECOND;
            assert!(results.iter().all(is_early), "{target:?} at {per_second} per second");
            sleep(TIMEOUT).await;
        }
        if matches!(target, Target::Actor) {
            let actor = problem(&site.host, Code::ActorOverloaded).await.unwrap();
            assert!(actor.subject.name.ends_with("/user/slow"), "{actor:?}");
        }
    }
    assert!(problem(&site.host, Code::EntityOverloaded).await.unwrap().message.contains("`hot`"));
}

#[tokio::test(start_paused = true)]
async fn setting_disables_the_shedding() {
    let site = Site::new(&[("inbound.shed_asks", "false")]).await;
    for target in TARGETS {
        assert_eq!(count(site.load(target, 50, 10 * SECOND, TIMEOUT).await, End::Shed).await, 0);
    }
}

/// Guarantee: no-needless-shedding.
#[tokio::test(start_paused = true)]
async fn burst_that_fits_its_timeouts_is_answered() {
    let site = Site::new(&[]).await;
    for target in TARGETS {
        let burst = JoinSet::from_iter((0..590).map(|_| site.ask(target, WORK_MS, 30 * SECOND)));
        assert_eq!(count(burst, End::Answered).await, 590, "{target:?}");
    }
}

/// Guarantee: no-needless-shedding.
#[tokio::test(start_paused = true)]
async fn single_stall_sheds_nothing() {
    let site = Site::new(&[]).await;
    for target in TARGETS {
        for stall_ms in [1_900, 3_000, 20_000] {
            tokio::spawn(site.ask(target, stall_ms, TIMEOUT));
            let load = site.load(target, 19, 30 * SECOND, TIMEOUT).await;
            assert_eq!(count(load, End::Shed).await, 0, "{target:?} after {stall_ms} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_stall_of_a_slow_handler_sheds_nothing() {
    let site = Site::new(&[]).await;
    for target in TARGETS {
        for (work_ms, gap_ms) in [(500, 600), (200, 215)] {
            let mut asks = JoinSet::new();
            for index in 0..100 {
                asks.spawn(site.ask(target, if index == 5 { 5_000 } else { work_ms }, TIMEOUT));
                sleep(Duration::from_millis(gap_ms)).await;
            }
            assert_eq!(count(asks, End::Shed).await, 0, "{target:?} with {work_ms} ms of work");
        }
    }
}

/// Guarantee: no-needless-shedding.
#[tokio::test(start_paused = true)]
async fn patient_batch_is_spared_beside_impatient_callers() {
    let site = Site::new(&[]).await;
    for target in TARGETS {
        let (batch, impatient) = tokio::join!(
            site.load(target, 40, 10 * SECOND, 30 * SECOND),
            site.load(target, 200, 30 * SECOND, SECOND),
        );
        assert_eq!(count(batch, End::Answered).await, 400, "{target:?}");
        assert!(count(impatient, End::Shed).await > 0, "{target:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn hot_entity_leaves_ask_slots_for_other_entities() {
    let site = Site::new(&[("outbox.max_asks", "256")]).await;
    let hot = JoinSet::from_iter((0..300).map(|_| site.ask(Target::Entity, 5_000, 30 * SECOND)));
    sleep(SECOND).await;
    site.front.entity("room", "calm").ask::<u64, ()>(&0, SECOND).await.unwrap();
    drop(hot);
}

#[tokio::test(start_paused = true)]
async fn growing_queues_are_reported_for_at_most_five_keys() {
    let site = Site::new(&[]).await;
    let flood = |key: String| -> JoinHandle<()> {
        let room = site.front.entity("room", &key);
        tokio::spawn(async move {
            loop {
                room.tell(&1_000_u64).unwrap();
                sleep(SECOND / 3).await;
            }
        })
    };
    let _floods = Vec::from_iter((0..7).map(|index| flood(format!("room {index}"))));
    let reported = async || {
        let problems = site.host.cluster().explain().await.unwrap().diagnostics();
        problems.iter().filter(|problem| problem.code == Code::EntityOverloaded).count()
    };
    sleep(30 * SECOND).await;
    assert_eq!(reported().await, 0);
    sleep(15 * SECOND).await;
    assert_eq!(reported().await, 5);
}

struct Site {
    _network: Network,
    host: Node,
    front: Node,
}

#[derive(Debug, Clone, Copy)]
enum Target {
    Actor,
    Entity,
    /// A persistent entity with group commit, whose replies wait for later turns.
    Committing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Answered,
    Shed,
    TimedOut,
    Other,
}

#[expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
impl Site {
    async fn new(settings: &'static [(&str, &str)]) -> Self {
        let builder = Network::builder(2).seed(1).seeds([0]).trace_lines(0).invariants(Vec::new());
        let builder = builder.latency(Duration::from_millis(3)).each(move |_, node| {
            settings.iter().fold(node, |node, (name, value)| node.setting(name, value).unwrap())
        });
        let network = builder.start().await.unwrap();
        network.members().all_up(2).await;
        let (host, front) = (network.node(0).unwrap(), network.node(1).unwrap());
        let work = async |turns: &mut u64, ms: u64, cx: &mut Context| {
            sleep(Duration::from_millis(ms)).await;
            *turns += 1;
            drop(cx.reply(&()));
        };
        host.spawn_with("/user/slow", 0, work).unwrap();
        host.entities_with("room", 0, work).in_memory().shards(16).start().unwrap();
        let stored = host.entities_with("stored", 0, work).shards(16).group_commit();
        stored.persist_in(&Store::in_memory()).start().unwrap();
        let site = Self { _network: network, host, front };
        for target in TARGETS {
            assert_eq!(site.ask(target, 0, 60 * SECOND).await.0, End::Answered);
        }
        site
    }

    /// Sends asks at a steady rate, and returns without waiting for their ends.
    async fn load(
        &self,
        target: Target,
        per_second: u32,
        duration: Duration,
        timeout: Duration,
    ) -> JoinSet<(End, Duration)> {
        let (mut asks, began) = (JoinSet::new(), Instant::now());
        for index in 1..=per_second * u32::try_from(duration.as_secs()).unwrap() {
            asks.spawn(self.ask(target, WORK_MS, timeout));
            tokio::time::sleep_until(began + SECOND * index / per_second).await;
        }
        asks
    }

    fn ask(
        &self,
        target: Target,
        ms: u64,
        timeout: Duration,
    ) -> impl Future<Output = (End, Duration)> + use<> {
        let actor = self.front.resolve(self.host.path("/user/slow").unwrap()).unwrap();
        let kind = if matches!(target, Target::Entity) { "room" } else { "stored" };
        let entity = self.front.entity(kind, "hot");
        async move {
            let began = Instant::now();
            let result: Result<(), RouteAskError> = match target {
                Target::Actor => actor.ask(&ms, timeout).await.map_err(RouteAskError::from),
                Target::Entity | Target::Committing => entity.ask(&ms, timeout).await,
            };
            let end = match result {
                Ok(()) => End::Answered,
                Err(RouteAskError::Ask(AskError::Failed(Reason::MailboxFull))) => End::Shed,
                Err(_) if began.elapsed() >= timeout => End::TimedOut,
                Err(_) => End::Other,
            };
            (end, began.elapsed())
        }
    }
}

async fn count(asks: JoinSet<(End, Duration)>, wanted: End) -> usize {
    asks.join_all().await.iter().filter(|(end, _)| *end == wanted).count()
}

const TARGETS: [Target; 3] = [Target::Actor, Target::Entity, Target::Committing];
const WORK_MS: u64 = 50;
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
