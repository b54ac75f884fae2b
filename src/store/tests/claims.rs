//! The claims on watched leases.

use std::time::Duration;

use crate::lease::claims::{Claim, LeaseRow};
use crate::lease::{Lease, LeaseError, TTL};
use crate::store::Store;
use crate::testkit::{Postgres, SimulatedDatabase};

#[tokio::test]
async fn claims_agree_with_postgres() {
    check_answers(&SimulatedDatabase::new().connect().store()).await;
    let Some(server) = Postgres::start().unwrap() else { return };
    check_answers(&Store::connect(&server.database().unwrap()).await.unwrap()).await;
}

/// A holder cannot renew while writes fail, so a contender must not count that time.
#[tokio::test]
async fn overdue_lease_is_read_only_while_it_could_be_renewed() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let take = [(Some(ADA), Some(&LeaseRow::default())), (None, None)];
    let [taken, _] = claim(&store, take, Duration::ZERO).await;
    let refuse = "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql \
            AS $$ BEGIN RAISE disk_full; END $$; \
        CREATE TRIGGER refuse BEFORE UPDATE ON tellwire.leases \
            FOR EACH ROW EXECUTE FUNCTION refuse()";
    server.run(&url, refuse).unwrap();
    let read = || try_claim(&store, [(None, None); 2], HOUR);
    read().await.unwrap_err();

    server.run(&url, "DROP TRIGGER refuse ON tellwire.leases").unwrap();
    assert_eq!(read().await.unwrap()[0].version, taken.version);
}

async fn check_answers(store: &Store) {
    let leases = store.leases();
    let renew = async |holder| claim(store, [(Some(holder), None), (None, None)], HOUR).await;
    let take = async |row: &LeaseRow| {
        claim(store, [(Some(ADA), Some(row)), (None, None)], Duration::ZERO).await
    };
    let unused = LeaseRow::default();
    assert_eq!(renew(ADA).await, [unused.clone(), unused.clone()], "a renewal takes nothing");

    let [taken, _] = take(&unused).await;
    assert_eq!(taken.holder.as_deref(), Some(ADA));
    let [renewed, _] = renew(ADA).await;
    assert!(renewed.token == taken.token && renewed.version != taken.version);
    assert!(renewed.remaining > HOUR / 2);
    let both = [(Some("bob"), Some(&renewed)), (Some("bob"), Some(&unused))];
    let [held, second] = claim(store, both, HOUR).await;
    assert_eq!(held.version, renewed.version, "the lease has not expired");
    assert_eq!(second, unused, "a refused claim ends the request");

    // A short renewal keeps up to 15 s of the previous one, and still changes the version.
    let [short, _] = take(&unused).await;
    assert!(short.version != renewed.version);
    assert!(!short.remaining.is_zero() && short.remaining < 2 * TTL, "{short:?}");

    leases.give_back(NAMES[0], ADA).await.unwrap();
    let [released, _] = renew(ADA).await;
    assert_eq!((&released.holder, released.remaining), (&None, Duration::ZERO));
    leases.take(NAMES[0], "bob", Duration::ZERO).await.unwrap();
    tokio::time::sleep(Duration::from_millis(2)).await;
    let [expired, _] = take(&released).await;
    assert_eq!(expired.holder.as_deref(), Some("bob"), "the watched version is outdated");
    let both = [(Some(ADA), Some(&expired)), (Some("roster"), Some(&unused))];
    let [first, second] = claim(store, both, HOUR).await;
    assert!(first.holder.as_deref() == Some(ADA) && first.token > expired.token);
    assert_eq!(second.holder.as_deref(), Some("roster"));
}

/// An optional holder and an optional watched state for each of the two leases.
type Requests<'a> = [(Option<&'a str>, Option<&'a LeaseRow>); 2];

async fn claim(store: &Store, requests: Requests<'_>, duration: Duration) -> [LeaseRow; 2] {
    try_claim(store, requests, duration).await.unwrap()
}

async fn try_claim(
    store: &Store,
    requests: Requests<'_>,
    duration: Duration,
) -> Result<[LeaseRow; 2], LeaseError> {
    let claims = [0, 1].map(|index| Claim {
        name: NAMES[index].to_owned(),
        holder: requests[index].0.map(str::to_owned),
        replaces: requests[index].1.map(|row| row.version.clone()),
    });
    store.session().claims().unwrap().claim(claims, duration).await
}

/// Names that need escaping.
const NAMES: [&str; 2] = ["cluster/a\\b", "roster/a\\b"];
const ADA: &str = "a\\da";
const HOUR: Duration = Duration::from_secs(3_600);
