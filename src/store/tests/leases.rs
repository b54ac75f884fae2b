//! The random operations on leases.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use tokio::time::sleep;

use super::{KEYS, ROUNDS};
use crate::lease::{Attempt, Lease, Taken};
use crate::store::Store;
use crate::testkit::cluster::Seeds;
use crate::testkit::{Leases, Postgres, SimulatedDatabase};

/// The result of a request, with the token relative to the lease's previous token.
#[derive(Debug, PartialEq)]
enum Answer {
    Granted(Option<std::cmp::Ordering>),
    Refused { holder: String },
    Expired { holder: String },
    Released,
}

#[tokio::test]
async fn leases_agree_with_postgres() {
    let before_start = Instant::now();
    let Some(server) = Postgres::start().unwrap() else { return };
    let simulated = SimulatedDatabase::new();
    simulated.server.restart();
    let postgres = Store::connect(&server.database().unwrap()).await.unwrap().leases();
    let simulated = simulated.connect().store().leases();
    let waits = tokio::join!(wait_for_expiry(&postgres), wait_for_expiry(&simulated));
    // A server that has just started keeps an expired lease for its holder.
    assert!(waits.0.min(waits.1) - before_start >= Duration::from_secs(15), "{waits:?}");
    for seed in Seeds::from_environment(2).range() {
        let expected = answers(&postgres, seed).await;
        assert_eq!(answers(&simulated, seed).await, expected, "TELLWIRE_SEED={seed}");
        assert_eq!(answers(&Leases::new(), seed).await, expected, "TELLWIRE_SEED={seed}");
    }
    assert!(postgres.id().is_some() && simulated.id().is_some());
}

/// Returns the time at which an expired lease could first be taken over.
async fn wait_for_expiry(leases: &impl Lease) -> Instant {
    leases.take("start", "ada", Duration::ZERO).await.unwrap();
    while matches!(leases.take("start", "bob", HOUR).await.unwrap(), Taken::Others { .. }) {
        sleep(Duration::from_millis(100)).await;
    }
    Instant::now()
}

async fn answers(leases: &impl Lease, seed: u64) -> Vec<Answer> {
    let mut rng = Rng::with_seed(seed);
    let mut tokens = BTreeMap::new();
    let mut answers = Vec::new();
    for _ in 0..ROUNDS {
        let name = format!("{seed}/{}", rng.choice(&KEYS[2..]).unwrap());
        let holder = rng.choice(&KEYS[1..]).unwrap();
        if rng.u8(..4) == 0 {
            leases.give_back(&name, holder).await.unwrap();
            answers.push(Answer::Released);
            continue;
        }
        let duration = rng.choice([Duration::ZERO, HOUR]).unwrap();
        let attempt = if rng.bool() {
            leases.take(&name, holder, duration).await.map(Attempt::Decided)
        } else {
            leases.take_unless_expired(&name, holder, duration).await
        };
        answers.push(match attempt.unwrap() {
            Attempt::Decided(Taken::Yours { number }) => {
                Answer::Granted(tokens.insert(name, number).map(|previous| number.cmp(&previous)))
            }
            Attempt::Decided(Taken::Others { holder }) => Answer::Refused { holder },
            Attempt::Expired { holder } => Answer::Expired { holder },
        });
    }
    answers
}

const HOUR: Duration = Duration::from_secs(3_600);
