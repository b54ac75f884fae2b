//! Publishing, as subscribers see it that keep a view: subscribe, read, and read again at a gap.
//!
//! Each host and an entity publish consecutive numbers. No number may arrive twice, or after a hole
//! without a gap. After the faults, all views and lists of labels must be complete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::group::Published;
use tellwire::node::Peers;
use tellwire::prelude::*;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Faults, Simulation, World};
use tokio::time::sleep;

/// Guarantee: publish-gaps.
#[test]
fn subscribers_learn_of_every_loss() {
    let groups = [Faults::ORDINARY, Faults::FAILURES, Faults::ALL.without(Faults::OUTSIDERS)];
    for seed in Seeds::from_environment(2).range() {
        let faults = groups[usize::try_from(seed % 3).unwrap()];
        let simulation = Simulation::new(3, start).hosts(1..=4).faults(faults);
        let simulation =
            simulation.configure(|builder, _| Ok(builder.allow_subscribers(Peers::Any)));
        let test = async |world: World| {
            let truth = world.shared::<Truth>();
            world.spawn(follow(world.client().clone(), world.clone()));
            let counting = async {
                while !truth.is_quiet.load(Ordering::Relaxed) {
                    drop(counter(world.client()).ask(&true, SECOND).await);
                    drop(counter(world.client()).ask(&false, SECOND).await);
                    sleep(SECOND / 2).await;
                }
            };
            let faults = async {
                world.endure(2 * MINUTE).await;
                truth.is_quiet.store(true, Ordering::Relaxed);
            };
            tokio::join!(counting, faults);
            world.settle().await;
            sleep(MINUTE).await;
            check_views(&world).await?;
            check_presence(&world).await?;
            // Without faults, the views stay complete without further gaps.
            let gaps = truth.gaps();
            truth.is_quiet.store(false, Ordering::Relaxed);
            counter(world.client()).ask(&true, MINUTE).await?;
            sleep(10 * SECOND).await;
            truth.is_quiet.store(true, Ordering::Relaxed);
            sleep(10 * SECOND).await;
            check_views(&world).await?;
            if truth.gaps() == gaps { Ok(()) } else { Err("a gap without a fault".into()) }
        };
        if let Some(failure) = simulation.failures([seed], test).next() {
            panic!("{failure}");
        }
    }
}

fn start(node: &Node, store: &Store, world: &World) -> Result<(), BoxError> {
    node.entities_of(|_| Counter).shards(16).persist_in(store).readable().start()?;
    world.spawn(follow(node.clone(), world.clone()));
    world.spawn(publish(node.clone(), world.shared()));
    Ok(())
}

/// Publishes consecutive numbers, and records each number before it is sent.
async fn publish(node: Node, truth: Arc<Truth>) {
    let publisher = truth.published.lock().len();
    truth.published.lock().push(0);
    loop {
        sleep(SECOND / 5).await;
        if truth.is_quiet.load(Ordering::Relaxed) {
            continue;
        }
        truth.published.lock()[publisher] += 1;
        let number = truth.published.lock()[publisher];
        if node.group(ROOM).publish(&Push::Numbered { publisher, number }).is_err() {
            truth.published.lock()[publisher] -= 1;
            return;
        }
    }
}

/// Keeps a view of the published numbers and of the counter.
async fn follow(node: Node, world: World) {
    let truth = world.shared::<Truth>();
    let view = Arc::new(Mutex::new(View::default()));
    let label = truth.views.lock().len();
    truth.views.lock().push((world.host(), Arc::clone(&view)));
    let mut feed = loop {
        match node.group(ROOM).subscribe::<Push>().present_as(label.to_string()).await {
            Ok(feed) => break feed,
            Err(_) => sleep(SECOND).await,
        }
    };
    let mut needs_read = true;
    loop {
        if std::mem::take(&mut needs_read) {
            view.lock().numbers = truth.published.lock().iter().copied().enumerate().collect();
            let count = loop {
                match counter(&node).read(SECOND).await {
                    Ok(count) => break count.unwrap_or_default().0,
                    Err(_) => sleep(SECOND).await,
                }
            };
            let mut view = view.lock();
            view.count = view.count.max(count);
        }
        match feed.next().await {
            Some(Published::Message(push)) => view.lock().receive(push),
            Some(Published::Gap) => {
                view.lock().gaps += 1;
                needs_read = true;
            }
            _ => return,
        }
    }
}

/// No subscriber has seen a message twice or an unannounced hole, and the views of the running
/// subscribers are complete.
async fn check_views(world: &World) -> Result<(), BoxError> {
    let truth = world.shared::<Truth>();
    let count = counter(world.client()).read(MINUTE).await?.unwrap_or_default().0;
    let running = truth.running(world);
    for (label, (_, view)) in truth.views.lock().iter().enumerate() {
        let view = view.lock();
        if let Some(violation) = &view.violation {
            return Err(format!("subscriber {label}: {violation}").into());
        }
        let published = truth.published.lock();
        let seen = |publisher| view.numbers.get(&publisher).copied().unwrap_or_default();
        let seen = Vec::from_iter((0..published.len()).map(seen));
        let is_complete = seen == *published && view.count == count;
        if view.count > count || running.contains(&label) && !is_complete {
            let expected = (&*published, count);
            return Err(format!("subscriber {label} has {view:?} instead of {expected:?}").into());
        }
    }
    Ok(())
}

/// Each node lists exactly the running subscribers.
async fn check_presence(world: &World) -> Result<(), BoxError> {
    let running = world.shared::<Truth>().running(world);
    let hosts = world.hosts().into_iter().filter_map(|host| world.node(host));
    for node in hosts.chain([world.client().clone()]) {
        let labels = node.group(ROOM).present().await?;
        let present = BTreeSet::from_iter(labels.iter().map(|label| label.parse().unwrap()));
        if present != running {
            return Err(format!("{} lists {present:?}, not {running:?}", node.address()).into());
        }
    }
    Ok(())
}

#[derive(Default)]
struct Truth {
    /// The last number of each publisher.
    published: Mutex<Vec<u32>>,
    /// The host and the view of each subscriber. The index is its label.
    views: Mutex<Vec<(Option<usize>, SharedView)>>,
    is_quiet: AtomicBool,
}

impl Truth {
    /// Returns the labels of the client and of the latest process on each running host.
    fn running(&self, world: &World) -> BTreeSet<usize> {
        let views = self.views.lock();
        let hosts = world.hosts().into_iter().filter(|host| world.node(*host).is_some());
        let latest = |host| views.iter().rposition(|(place, _)| *place == host);
        hosts.map(Some).chain([None]).filter_map(latest).collect()
    }

    fn gaps(&self) -> u32 {
        self.views.lock().iter().map(|(_, view)| view.lock().gaps).sum()
    }
}

type SharedView = Arc<Mutex<View>>;

#[derive(Debug, Default)]
struct View {
    /// The highest number of each publisher that was read or received.
    numbers: BTreeMap<usize, u32>,
    count: u32,
    /// The last number that was received from each publisher, and the gaps until then.
    received: BTreeMap<usize, (u32, u32)>,
    counts: BTreeSet<u32>,
    gaps: u32,
    violation: Option<String>,
}

impl View {
    fn receive(&mut self, push: Push) {
        let is_right = match push {
            Push::Numbered { publisher, number } => {
                let known = self.numbers.entry(publisher).or_default();
                *known += u32::from(number == *known + 1);
                let previous = self.received.insert(publisher, (number, self.gaps));
                previous.is_none_or(|(last, gaps)| {
                    number == last + 1 || number > last && self.gaps > gaps
                })
            }
            Push::Counted(count) => {
                self.count += u32::from(count == self.count + 1);
                self.counts.insert(count)
            }
            Push::RolledBack => false,
        };
        if !is_right {
            self.violation.get_or_insert(format!("{push:?} is out of place"));
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "publish.v1.Push")]
enum Push {
    Numbered { publisher: usize, number: u32 },
    Counted(u32),
    RolledBack,
}

#[derive(Debug, Default, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "publish.v1.Count")]
struct Count(u32);

struct Counter;

impl PersistentEntity for Counter {
    const KIND: &'static str = "counter";
    type State = Count;
    type Message = bool;
    type Reply = ();
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut Count,
        succeeds: bool,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        count.0 += 1;
        cx.publish(ROOM, &if succeeds { Push::Counted(count.0) } else { Push::RolledBack })?;
        if succeeds { Ok(()) } else { Err("refused".into()) }
    }
}

fn counter(node: &Node) -> tellwire::entity::TypedEntityRef<Counter> {
    node.entity_of::<Counter>("only")
}

const ROOM: &str = "room";
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
