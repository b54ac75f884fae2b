//! Tests of the number of round trips needed to establish an association, measured in virtual time
//! over a link with latency.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::node::Context;
use tellwire::testkit::Network;
use tellwire::testkit::network::Conditions;
use tokio::time::Instant;

#[derive(Debug, Serialize, Deserialize)]
struct Count(u64);

tellwire::remote_messages! {
    table COUNTS, codec = tellwire::codec::Bincode;
    "round_trips.v1.Count" => Count,
}

/// Asks twice, starting without an association, and returns the number of round trips that each ask
/// took.
async fn measure_asks(from: usize, to: usize) -> [f64; 2] {
    let network = Network::pair().await.unwrap();
    for (from, to) in [(0, 1), (1, 0)] {
        let mut slow = Conditions::default();
        slow.latency = ONE_WAY;
        network.set_conditions(from, to, slow).unwrap();
    }
    let asker = network.node(from).unwrap();
    let responder = network.node(to).unwrap();
    responder.spawn("/user/echo", async |count: Count, cx: &mut Context| cx.reply(&count)).unwrap();
    let echo = asker.resolve(responder.path("/user/echo").unwrap()).unwrap();
    let mut round_trips = [0.0; 2];
    for measurement in &mut round_trips {
        let started_at = Instant::now();
        let _: Count = echo.ask(&Count(0), Duration::from_secs(60)).await.unwrap();
        *measurement = started_at.elapsed().as_secs_f64() / (2.0 * ONE_WAY.as_secs_f64());
    }
    round_trips
}

#[tokio::test(start_paused = true)]
async fn first_message_takes_two_and_a_half_round_trips_from_either_side() {
    for (from, to) in [(0, 1), (1, 0)] {
        let [cold, warm] = measure_asks(from, to).await;
        assert!((0.99..1.01).contains(&warm), "a warm ask took {warm} round trips");
        // Connecting and the handshake take one round trip each. The request and the reply take
        // half a round trip each.
        assert!((2.99..3.01).contains(&cold), "the first ask took {cold} round trips");
    }
}

/// The one-way latency, which is long enough to make the nodes' processing time negligible.
const ONE_WAY: Duration = Duration::from_millis(50);
