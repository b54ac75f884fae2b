//! The same cases for every lease backend, and the rules that only Kubernetes has.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tellwire::Store;
use tellwire::lease::{Lease, LeaseError, Taken};
use tellwire::testkit::{Leases, Postgres};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::control_plane::{AUDIT_LOG, ControlPlane, LEASES};
use crate::{SECOND, until};

#[tokio::test]
async fn memory_passes_the_lease_cases() {
    check_cases(Arc::new(Leases::new())).await;
}

#[tokio::test]
async fn postgres_passes_the_lease_cases() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let store = Store::connect(&server.database().unwrap()).await.unwrap();
    check_cases(Arc::new(store.leases())).await;
}

#[tokio::test]
async fn node_starts_with_a_custom_backend_that_cannot_release() {
    #[derive(Debug)]
    struct OnlyExpires(Leases);

    #[async_trait::async_trait]
    impl Lease for OnlyExpires {
        async fn take(&self, name: &str, holder: &str, ttl: Duration) -> Result<Taken, LeaseError> {
            self.0.take(name, holder, ttl).await
        }

        async fn give_back(&self, _: &str, _: &str) -> Result<(), LeaseError> {
            Err(LeaseError::new("not supported"))
        }
    }

    let builder = tellwire::Node::builder("Shop").listen("tcp://127.0.0.1:0");
    builder.lease(OnlyExpires(Leases::new())).start().await.unwrap();
}

#[tokio::test]
async fn kubernetes_passes_the_lease_cases() {
    let name = "leases::kubernetes_passes_the_lease_cases";
    let Some(plane) = ControlPlane::start(name).await else { return };
    let leases = Arc::new(plane.api().leases());
    check_cases(leases.clone()).await;

    let instance = leases.instance_id().await.unwrap();
    assert!(instance.is_some());
    assert_eq!(plane.api().leases().instance_id().await.unwrap(), instance);

    // A renewal is a read and a write.
    let number = token(&*leases, "renewed", "ada").await;
    sleep(2 * SECOND).await;
    let requests =
        || std::fs::read_to_string(AUDIT_LOG).unwrap().matches("RequestReceived").count();
    let before = requests();
    assert_eq!(token(&*leases, "renewed", "ada").await, number);
    assert_eq!(requests() - before, 2);

    // After an outage, the holder of an expired lease has time to renew it.
    leases.take("outage", "ada", SECOND).await.unwrap();
    sleep(4 * SECOND).await;
    let started = Instant::now();
    token(&*leases, "outage", "bob").await;
    assert!(started.elapsed() >= 6 * SECOND);

    let number = create_unused_lease(&plane).await;
    let count = async || plane.admin.get(LEASES).await["items"].as_array().unwrap().len();
    let before = count().await;
    plane.api().leases().give_back("another", "ada").await.unwrap();
    assert_eq!(count().await, before - 1, "only the unused object is deleted");
    sleep(SECOND).await;
    assert!(token(&*leases, "unused", "bob").await > number);
}

/// Creates the lease `unused`, which has been free for years. Returns its fencing token.
pub(crate) async fn create_unused_lease(plane: &ControlPlane) -> u64 {
    let number = token(&plane.api().leases(), "unused", "nobody").await;
    let list = plane.admin.get(LEASES).await;
    let mut objects = list["items"].as_array().unwrap().iter();
    let object = objects.find(|object| object["spec"]["holderIdentity"] == "nobody").unwrap();
    let path = format!("{LEASES}/{}", object["metadata"]["name"].as_str().unwrap());
    let spec = json!({ "holderIdentity": null, "renewTime": "2020-01-01T00:00:00.000000Z" });
    plane.admin.send("PATCH", &path, &json!({ "spec": spec })).await;
    number
}

async fn check_cases(lease: Arc<dyn Lease>) {
    let others = |holder: &str| Ok(Taken::Others { holder: holder.to_owned() });
    // Names that differ only in characters that an object name lacks are different leases.
    let long = "x".repeat(300);
    for name in ["a/B", "a-b", "../?é \"", &long, &format!("{long}y")] {
        let first = token(&*lease, name, "ada").await;
        assert_eq!(lease.take(name, "bob", TTL).await, others("ada"));
        lease.give_back(name, "bob").await.unwrap();
        assert_eq!(lease.take(name, "ada", TTL).await, Ok(Taken::Yours { number: first }));
        lease.give_back(name, "ada").await.unwrap();
        let second = lease.take(name, "bob", TTL).await.unwrap();
        assert!(matches!(second, Taken::Yours { number } if number > first), "{second:?}");
    }

    let started = Instant::now();
    let Ok(Taken::Yours { number }) = lease.take("short", "ada", 7 * SECOND).await else {
        panic!()
    };
    assert!(token(&*lease, "short", "bob").await > number && started.elapsed() >= 7 * SECOND);

    let mut last = 0;
    for _ in 0..5 {
        let winners = contend(&lease, |index| format!("holder {index}")).await;
        let [(winner, number)] = &winners[..] else { panic!("{winners:?}") };
        assert!(*number > last);
        last = *number;
        // All members of a cluster renew its lease as the same holder.
        assert_eq!(contend(&lease, |_| winner.clone()).await, vec![(winner.clone(), last); 50]);
        lease.give_back("contended", winner).await.unwrap();
    }
}

/// Lets 50 callers take a lease at once, and returns the successful ones with their tokens.
async fn contend(lease: &Arc<dyn Lease>, holder: impl Fn(usize) -> String) -> Vec<(String, u64)> {
    let mut calls = JoinSet::new();
    for holder in (0..50).map(holder) {
        let lease = Arc::clone(lease);
        calls.spawn(async move {
            // On a busy machine, a request can time out.
            for _ in 0..10 {
                match lease.take("contended", &holder, TTL).await {
                    Ok(Taken::Yours { number }) => return Some((holder, number)),
                    Ok(Taken::Others { .. }) => return None,
                    Err(_) => sleep(SECOND * fastrand::u32(..100) / 50).await,
                }
            }
            panic!("the backend keeps failing");
        });
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// Waits until `holder` has the lease, and returns the fencing token.
async fn token(lease: &dyn Lease, name: &str, holder: &str) -> u64 {
    let take = async || lease.take(name, holder, TTL).await;
    match until(name, take, |taken| matches!(taken, Ok(Taken::Yours { .. }))).await {
        Ok(Taken::Yours { number }) => number,
        other => unreachable!("{other:?}"),
    }
}

const TTL: Duration = Duration::from_secs(120);
