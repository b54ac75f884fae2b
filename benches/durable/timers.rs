//! Measures the memory of idle entities, and the memory and tasks that their timers add.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::node::{Context, EffectError};
use tellwire::time::Schedule;
use tokio::runtime::Handle;

use crate::common::BoxError;
use crate::counter::wait_for_shards;
use crate::{TIMEOUT, check, heap_bytes, node, print_header, print_row, wait_until};

/// The number of messages that the entities have handled successfully.
static HANDLED: AtomicU64 = AtomicU64::new(0);

/// The resources that the process uses while all entities are idle.
struct Usage {
    bytes: f64,
    tasks: usize,
}

/// Starts `count` entities without a store, and then one timer in each.
pub(crate) async fn run(count: u64) -> Result<(), BoxError> {
    let node = node(None).await?;
    let host = node.entities_with("sleeper", 0_u64, handle).in_memory().start()?;
    wait_for_shards(&host).await?;
    let empty = Usage::measure().await;
    send_to_all(&node, count, NO_TIMER).await?;
    let idle = Usage::measure().await;
    send_to_all(&node, count, DAY_MS).await?;
    let with_timers = Usage::measure().await;
    check("the number of entities", host.local_count() as u64, count)?;
    check("the number of handled messages", HANDLED.load(Ordering::Relaxed), 2 * count)?;
    // A timer must still fire among all the others.
    node.entity("sleeper", "0").send(&1_u64).await?;
    wait_until("the timer", || HANDLED.load(Ordering::Relaxed) == 2 * count + 2).await?;
    node.shutdown(TIMEOUT).await;

    // Subtract the keys and the states, as the `entities` benchmark does.
    let keys: usize = (0..count).map(|key| key.to_string().len()).sum();
    let per_entity = (idle.bytes - empty.bytes - keys as f64) / count as f64 - 8.0;
    let per_timer = (with_timers.bytes - idle.bytes) / count as f64;
    let title = format!("timers: {count} entities with one timer each");
    print_header(&title, &["Measurement", "Figure", "Target"]);
    let per_entity = format!("{per_entity:.0} B");
    print_row(&["Idle entity, excluding key and state", &per_entity, "at most 149 B"]);
    print_row(&["Timer, in addition to its entity", &format!("{per_timer:.0} B"), "below 250 B"]);
    let tasks = format!("{} and {}", idle.tasks, with_timers.tasks);
    print_row(&["Tasks without and with the timers", &tasks, "no task per timer"]);
    Ok(())
}

/// Starts a timer that fires after `delay_ms`, unless the delay is [`NO_TIMER`].
async fn handle(messages: &mut u64, delay_ms: u64, cx: &mut Context) -> Result<(), EffectError> {
    if delay_ms != NO_TIMER {
        cx.start_timer("timeout", Schedule::after(Duration::from_millis(delay_ms)), &NO_TIMER)?;
    }
    *messages += 1;
    HANDLED.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

async fn send_to_all(node: &Node, count: u64, delay_ms: u64) -> Result<(), BoxError> {
    let expected = HANDLED.load(Ordering::Relaxed) + count;
    for key in 0..count {
        node.entity("sleeper", &key.to_string()).send(&delay_ms).await?;
    }
    wait_until("the entities", || HANDLED.load(Ordering::Relaxed) >= expected).await
}

impl Usage {
    async fn measure() -> Self {
        // Wait for the entities' tasks to finish.
        tokio::time::sleep(Duration::from_secs(1)).await;
        Self { bytes: heap_bytes(), tasks: Handle::current().metrics().num_alive_tasks() }
    }
}

const NO_TIMER: u64 = 0;
const DAY_MS: u64 = 86_400_000;
