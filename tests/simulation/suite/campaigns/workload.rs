//! The donors, the subscribers and the deploys.

use std::sync::Arc;
use std::time::Duration;

use tellwire::entity::AskOnceError;
use tellwire::event::Reason;
use tellwire::group::Published;
use tellwire::node::AskError;
use tellwire::prelude::*;
use tellwire::testkit::World;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::application::{Declined, Donate, TURN_TIME, UPDATES, campaign};
use super::history::{End, Received, Shared};
use super::releases::{Release, first};
use super::{CAMPAIGNS, HOT, SECOND};

/// The ends of the asks during a steady overload, once the shedding has had time to begin.
pub(super) struct Overload {
    pub(super) hot: Vec<End>,
    /// The ends of the asks to the other campaigns.
    pub(super) others: Vec<End>,
}

/// The client or a host, as the origin of calls.
#[derive(Clone)]
struct Caller {
    node: Node,
    history: Arc<Shared>,
}

#[derive(Clone, Copy)]
enum Method {
    Ask,
    AskOnce,
}

/// Starts the subscriber and the steady donor of a process, and returns the process's number.
pub(super) fn start_callers<R: Release>(node: &Node, world: &World) -> usize {
    let caller = Caller::new(node, world);
    let process = caller.history.lock().add_process(world.host(), R::NUMBER);
    world.spawn(caller.clone().follow::<R>(process));
    world.spawn(caller.donate_steadily());
    process
}

/// Stops the steady donors.
pub(super) fn pause(world: &World) {
    world.shared::<Shared>().lock().is_paused = true;
}

/// Deploys a release in the middle of a burst, and returns once that release has acknowledged a
/// donation to each campaign.
pub(super) async fn deploy_under_overload(world: &World, release: u8) {
    let client = Caller::new(world.client(), world);
    let deploy = async || {
        if release == first::Totals::NUMBER {
            world.roll_back().await;
        } else {
            world.upgrade().await;
        }
    };
    let burst = async {
        let asks = client.burst(WARM_UP + 4 * SECOND, &[Method::Ask, Method::AskOnce]).await;
        asks.join_all().await;
    };
    tokio::join!(burst, async {
        sleep(WARM_UP).await;
        deploy().await;
    });
    for key in CAMPAIGNS {
        while !client.is_served_by(key, release).await {
            // A fault is in progress, or a random deploy has replaced the release.
            sleep(SECOND).await;
            deploy().await;
        }
    }
}

/// Overloads one campaign, while the other campaigns receive a donation per second.
pub(super) async fn overload_without_faults(world: &World) -> Overload {
    let client = Caller::new(world.client(), world);
    let warm_up = client.burst(WARM_UP, &[Method::Ask]).await;
    let ask_others = async {
        let mut ends = Vec::new();
        for key in CAMPAIGNS.into_iter().filter(|key| *key != HOT).cycle().take(8) {
            ends.push(client.donate(key, 500, Method::Ask).await);
            sleep(SECOND / 2).await;
        }
        ends
    };
    let (hot, others) = tokio::join!(client.burst(MEASURED_TIME, &[Method::Ask]), ask_others);
    warm_up.join_all().await;
    let hot = hot.join_all().await;
    client.donate(HOT, 0, Method::Ask).await;
    Overload { hot, others }
}

impl Caller {
    fn new(node: &Node, world: &World) -> Self {
        Self { node: node.clone(), history: world.shared() }
    }

    /// Subscribes, reads all campaigns, and reads them again at each gap.
    async fn follow<R: Release>(self, process: usize) {
        let mut feed = loop {
            match self.node.group(UPDATES).subscribe::<R::Update>().await {
                Ok(feed) => break feed,
                Err(_) => sleep(SECOND).await,
            }
        };
        self.read_all::<R>(process).await;
        while let Some(published) = feed.next().await {
            if let Published::Message(update) = published {
                let subscriber = &mut self.history.lock().subscribers[process];
                subscriber.updates.push(Received { update: update.into(), gaps: subscriber.gaps });
            } else {
                self.history.lock().subscribers[process].gaps += 1;
                self.read_all::<R>(process).await;
            }
        }
    }

    async fn read_all<R: Release>(&self, process: usize) {
        for key in CAMPAIGNS {
            let state = loop {
                match campaign(&self.node, key).untyped().read::<R>(TIMEOUT).await {
                    Ok(state) => break state.unwrap_or_default(),
                    Err(_) => sleep(SECOND).await,
                }
            };
            self.history.lock().subscribers[process].reads.push((key, state.into()));
        }
    }

    async fn donate_steadily(self) {
        loop {
            sleep(Duration::from_millis(fastrand::u64(500..4_000))).await;
            if self.history.lock().is_paused {
                return;
            }
            let cents = if fastrand::u8(..5) == 0 { 0 } else { fastrand::u64(CENTS) };
            let method = if fastrand::bool() { Method::Ask } else { Method::AskOnce };
            self.donate(fastrand::choice(CAMPAIGNS).unwrap(), cents, method).await;
        }
    }

    /// Sends four times the capacity to the hot campaign, and does not wait for the replies.
    async fn burst(&self, duration: Duration, methods: &[Method]) -> JoinSet<End> {
        let interval = TURN_TIME / 4;
        let count = usize::try_from(duration.as_millis() / interval.as_millis()).unwrap();
        let mut asks = JoinSet::new();
        for method in methods.iter().copied().cycle().take(count) {
            let caller = self.clone();
            asks.spawn(async move { caller.donate(HOT, fastrand::u64(CENTS), method).await });
            sleep(interval).await;
        }
        asks
    }

    async fn is_served_by(&self, key: &'static str, release: u8) -> bool {
        let end = self.donate(key, fastrand::u64(CENTS), Method::Ask).await;
        matches!(end, End::Acknowledged { run } if self.history.lock().runs[run].release == release)
    }

    async fn donate(&self, key: &'static str, cents: u64, method: Method) -> End {
        let id = self.history.lock().add_donation(key, cents);
        let donate = Donate { id, cents };
        let campaign = campaign(&self.node, key);
        let end = match method {
            Method::Ask => campaign.ask(&donate, TIMEOUT).await.map_or_else(ask_error, reply),
            Method::AskOnce => {
                let result = campaign.ask_once(&id.to_string(), &donate, TIMEOUT).await;
                result.map_or_else(ask_once_error, reply)
            }
        };
        self.history.lock().donations[id].end = end;
        end
    }
}

fn reply(reply: Result<u64, Declined>) -> End {
    reply.map_or(End::Declined, |run| End::Acknowledged { run: run.try_into().unwrap() })
}

fn ask_error(error: RouteAskError) -> End {
    match error {
        RouteAskError::Ask(AskError::Failed(Reason::MailboxFull)) => End::Shed,
        _ if !error.may_have_run() => End::NotRun,
        _ if !error.may_have_succeeded() => End::Failed,
        _ => End::Unknown,
    }
}

fn ask_once_error(error: AskOnceError) -> End {
    match error {
        AskOnceError::NotHandled(_) => End::NotRun,
        AskOnceError::Failed(_) => End::Failed,
        _ => End::Unknown,
    }
}

/// The range of amounts. It is so wide that a sum reveals a missing or repeated donation.
const CENTS: std::ops::Range<u64> = 1..1_000_000;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time until a burst has filled the queue, and its asks have been late for a whole timeout.
const WARM_UP: Duration = Duration::from_secs(8);
pub(super) const MEASURED_TIME: Duration = Duration::from_secs(6);
