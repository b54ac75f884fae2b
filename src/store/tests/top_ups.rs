//! The top-ups of leases.

use std::time::Duration;

use crate::lease::{Attempt, Lease, Taken};
use crate::store::Store;
use crate::store::top_up::TopUp;
use crate::testkit::{Postgres, SimulatedDatabase};

#[tokio::test]
async fn top_ups_agree_with_postgres() {
    check_answers(&SimulatedDatabase::new().connect().store()).await;
    let Some(server) = Postgres::start().unwrap() else { return };
    check_answers(&Store::connect(&server.database().unwrap()).await.unwrap()).await;
}

#[tokio::test]
async fn top_up_writes_only_if_too_little_or_too_much_remains() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let until = || server.run(&url, "SELECT until FROM tellwire.leases").unwrap();
    for (hours, is_written) in [(0, true), (4, true), (5, false), (6, false), (7, true)] {
        store.leases().take("kind", ADA, hours * HOUR).await.unwrap();
        let before = until();
        top_up(&store, "kind").await;
        assert_eq!(until() != before, is_written, "{hours} hours");
    }
}

async fn check_answers(store: &Store) {
    let leases = store.leases();
    let own = leases.take("own", ADA, 5 * HOUR).await.unwrap();
    let own_expired = leases.take("own expired", ADA, Duration::ZERO).await.unwrap();
    for (name, duration) in [("held", HOUR), ("expired", Duration::ZERO), ("released", HOUR)] {
        leases.take(name, "bob", duration).await.unwrap();
    }
    leases.give_back("released", "bob").await.unwrap();
    let answers = tokio::join!(
        top_up(store, "own"),
        top_up(store, "own expired"),
        top_up(store, "held"),
        top_up(store, "expired"),
        top_up(store, "released"),
        top_up(store, "un\\used"),
    );
    assert_eq!(answers.0, Attempt::Decided(own));
    assert_eq!(answers.1, Attempt::Decided(own_expired));
    assert_eq!(answers.2, Attempt::Decided(Taken::Others { holder: "bob".to_owned() }));
    assert_eq!(answers.3, Attempt::Expired { holder: "bob".to_owned() });
    for answer in [answers.4, answers.5] {
        assert!(matches!(answer, Attempt::Decided(Taken::Yours { .. })), "{answer:?}");
    }
    for name in ["own", "own expired", "released", "un\\used"] {
        let attempt = leases.take_unless_expired(name, "bob", HOUR).await.unwrap();
        assert_eq!(attempt, Attempt::Decided(Taken::Others { holder: ADA.to_owned() }), "{name}");
    }
}

async fn top_up(store: &Store, name: &str) -> Attempt {
    let request = TopUp {
        name: name.to_owned(),
        holder: ADA.to_owned(),
        duration: 6 * HOUR,
        min_remaining: 9 * HOUR / 2,
    };
    store.top_up_lease(request).await.unwrap()
}

/// A name that needs escaping.
const ADA: &str = "a\\da";
const HOUR: Duration = Duration::from_secs(3_600);
