//! `turn_timeout` and cancellation end all application code that yields, including code that uses
//! up tokio's cooperative budget. Such code keeps a paused clock from advancing, so its tests run
//! in real time.

use std::future::pending;
use std::time::Duration;

use tellwire::bindings::{EncodedEntity, EncodedState, Received, entities_encoded, untimed};
use tellwire::node::{Actor, Encoded};
use tellwire::prelude::*;

use crate::common::log::Log;
use crate::fixtures::{WAIT, eventually, single_node};
use crate::script::Step::{Push, Spin};
use crate::script::{KEY, Rig, Trace, spin};

const TIMEOUT: Duration = Duration::from_millis(200);

/// Guarantee: turn-timeout.
#[tokio::test]
async fn timeout_ends_a_busy_handler_of_any_message() {
    let rig = Rig::new(single_node().await, &Trace::new());
    let kind = rig.persist(rig.typed(), &Store::in_memory());
    let kind = kind.turn_timeout(TIMEOUT).max_attempts(1).start().unwrap();
    let error = rig.ask(&[Push(1), Spin]).await.unwrap_err().to_string();
    assert!(error.contains("handler") && error.contains(KEY), "{error}");

    let timer = rig.timer("timer", Schedule::after(Duration::ZERO), &[Push(2), Spin]);
    rig.ask(&[timer, rig.post(KEY, &[Push(3), Spin])]).await.unwrap();
    eventually(async || kind.parked().await.unwrap().pop()).await;
    assert_eq!(rig.ask(&[Push(4)]).await.unwrap(), [4]);
}

#[tokio::test(start_paused = true)]
async fn timeout_starts_after_an_untimed_wait_and_replaces_a_staged_reply() {
    let work = async |_: &mut u64, millis: u64, cx: &mut Context| {
        cx.reply(&()).unwrap();
        untimed(tokio::time::sleep(10 * TIMEOUT)).await;
        tokio::time::sleep(Duration::from_millis(millis)).await;
    };
    let node = single_node().await;
    let kind = node.entities_with("work", 0, work).persist_in(&Store::in_memory());
    kind.turn_timeout(TIMEOUT).start().unwrap();
    let entity = node.entity("work", KEY);
    entity.ask::<u64, ()>(&150, WAIT).await.unwrap();
    let error = entity.ask::<u64, ()>(&250, WAIT).await.unwrap_err().to_string();
    assert!(error.contains("timed out after"), "{error}");
}

#[tokio::test]
async fn timeout_ends_a_busy_start_hook() {
    let rig = Rig::new(single_node().await, &Trace::new());
    rig.persist(rig.typed(), &Store::in_memory()).turn_timeout(TIMEOUT).start().unwrap();
    rig.trace.on_next_activation(&[Push(1), Spin]);
    let error = rig.ask(&[]).await.unwrap_err().to_string();
    assert!(error.contains("start hook") && error.contains(KEY), "{error}");
    assert_eq!(rig.ask(&[Push(2)]).await.unwrap(), [2]);
}

/// Guarantee: turn-timeout.
#[tokio::test]
async fn timeout_ends_a_busy_stop_hook() {
    struct Stubborn;
    impl Actor<()> for Stubborn {
        async fn receive(&mut self, (): (), cx: &mut Context) {
            cx.stop();
            cx.reply(&()).unwrap();
        }

        async fn on_stop(&mut self, _: &mut Context) {
            spin().await;
        }
    }
    let node = single_node().await;
    node.entities("stubborn", |_| Stubborn).shards(16).turn_timeout(TIMEOUT).start().unwrap();
    let log = Log::start();
    for _ in 0..2 {
        node.entity("stubborn", KEY).ask::<(), ()>(&(), WAIT).await.unwrap();
    }
    let text = log.text();
    assert!(text.lines().any(|line| line.contains("stop hook") && line.contains(KEY)), "{text}");
}

#[tokio::test(start_paused = true)]
async fn timeout_ends_the_conversion_of_a_replacement() {
    struct Untyped;
    impl EncodedEntity for Untyped {
        async fn handle(
            &self,
            _: &mut Encoded,
            _: Received,
            cx: &mut Context,
        ) -> Result<(), String> {
            cx.reply(&()).map_err(|error| error.to_string())
        }

        async fn convert_states(
            &self,
            _: Vec<Encoded>,
            _: &str,
        ) -> Vec<Result<EncodedState, String>> {
            pending().await
        }
    }
    let node = single_node().await;
    let wire_name = format!("bincode:{}", u64::MANIFEST);
    let initial = Encoded { wire_name: wire_name.clone(), payload: vec![0] };
    let kind = entities_encoded(&node, "untyped", initial, vec![wire_name], Untyped);
    let kind = kind.shards(16).persist_in(&Store::in_memory()).turn_timeout(TIMEOUT);
    let error = kind.start().unwrap().replace(KEY, &7_u64, WAIT).await.unwrap_err().to_string();
    assert!(error.contains("conversion") && error.contains(KEY), "{error}");
    node.entity("untyped", KEY).ask::<u64, ()>(&1, WAIT).await.unwrap();
}

#[tokio::test]
async fn busy_turn_does_not_hold_back_the_reply_of_the_previous_turn() {
    let rig = Rig::new(single_node().await, &Trace::new());
    rig.persist(rig.typed(), &Store::in_memory()).start().unwrap();
    let first = rig.start_ask(&[Push(1)]);
    let _busy = rig.start_ask(&[Spin]);
    assert_eq!(first.await.unwrap().unwrap(), [1]);
}
