//! Measures the asks that one actor and one entity answer in time, below and above their capacity.

use std::time::Duration;

use tellwire::Node;
use tellwire::node::Context;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::{BoxError, percentile};
use crate::counter::wait_for_shards;
use crate::{TIMEOUT, millis, node, print_header, print_row};

/// The asks of one round that have begun after its warm-up.
#[derive(Default)]
struct Round {
    answered: u32,
    timed_out: u32,
    /// The time that each refusal has taken.
    refusals: Vec<Duration>,
}

/// Runs each load for a warm-up of `duration`, and then for as long again.
pub(crate) async fn run(duration: Duration) -> Result<(), BoxError> {
    let host = node(None).await?;
    let front = node(Some(&host)).await?;
    let work = async |(): &mut (), (): (), cx: &mut Context| {
        sleep(WORK).await;
        cx.reply(&())
    };
    host.spawn_with(ACTOR, (), work)?;
    wait_for_shards(&host.entities_with(KIND, (), work).start()?).await?;
    let title = format!("overload: asks with a timeout of {ASK_TIMEOUT:?}, handled in {WORK:?}");
    print_header(&title, &["Target and load", "Answered", "Refused", "Timed out", "Refusal p99"]);
    for name in ["Actor", "Entity"] {
        let ask = |timeout| ask(&front, &host, name, timeout);
        let capacity = measure_capacity(ask, duration).await?;
        for load in [0.5, 0.9, 1.25, 2.5, 10.0] {
            let interval = Duration::from_secs(1).div_f64(capacity * load);
            let Round { answered, timed_out, mut refusals } = round(ask, interval, duration).await;
            let share =
                |count| format!("{:.0} %", count / duration.as_secs_f64() / capacity * 100.0);
            refusals.sort_unstable();
            let slowest = refusals.first().map(|_| millis(percentile(&refusals, 99)));
            print_row(&[
                &format!("{name}, {load} times"),
                &share(f64::from(answered)),
                &share(refusals.len() as f64),
                &share(f64::from(timed_out)),
                &slowest.map_or_else(|| "–".to_owned(), |ms| format!("{ms:.0} ms")),
            ]);
        }
    }
    tokio::join!(front.shutdown(TIMEOUT), host.shutdown(TIMEOUT));
    Ok(())
}

/// Returns whether an ask is answered.
fn ask(
    front: &Node,
    host: &Node,
    target: &str,
    timeout: Duration,
) -> impl Future<Output = bool> + Send + use<> {
    let entity = (target == "Entity").then(|| front.entity(KIND, "hot"));
    let actor = host.path(ACTOR).ok().and_then(|path| front.resolve(path).ok());
    async move {
        match (entity, actor) {
            (Some(entity), _) => entity.ask::<(), ()>(&(), timeout).await.is_ok(),
            (None, Some(actor)) => actor.ask::<(), ()>(&(), timeout).await.is_ok(),
            (None, None) => false,
        }
    }
}

/// Returns the asks per second that are answered from a full queue.
async fn measure_capacity<F: Future<Output = bool> + Send + 'static>(
    ask: impl Fn(Duration) -> F,
    duration: Duration,
) -> Result<f64, BoxError> {
    let count = u32::try_from(duration.as_millis() / WORK.as_millis() / 2)?.max(1);
    ask(TIMEOUT).await;
    let began = Instant::now();
    let answers = JoinSet::from_iter((0..count).map(|_| ask(TIMEOUT))).join_all().await;
    if answers.contains(&false) {
        return Err("an ask within the capacity has failed".into());
    }
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}

async fn round<F: Future<Output = bool> + Send + 'static>(
    ask: impl Fn(Duration) -> F,
    interval: Duration,
    duration: Duration,
) -> Round {
    let (began, mut asks) = (Instant::now(), JoinSet::new());
    let times = (0..).map(|index| began + interval * index);
    for time in times.take_while(|time| *time < began + 2 * duration) {
        sleep_until(time).await;
        let (answer, sent) = (ask(ASK_TIMEOUT), Instant::now());
        asks.spawn(async move { (time >= began + duration, answer.await, sent.elapsed()) });
    }
    let mut round = Round::default();
    for (is_measured, is_answered, took) in asks.join_all().await {
        match (is_measured, is_answered) {
            (false, _) => {}
            (true, true) => round.answered += 1,
            (true, false) if took >= ASK_TIMEOUT => round.timed_out += 1,
            (true, false) => round.refusals.push(took),
        }
    }
    round
}

const ACTOR: &str = "/user/slow";
const KIND: &str = "slow";
const WORK: Duration = Duration::from_millis(5);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);
