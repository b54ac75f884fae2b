//! The random operations on the directory.

use std::time::Duration;

use fastrand::Rng;

use super::ROUNDS;
use crate::store::Store;
use crate::store::directory::{Entry, Filter};
use crate::testkit::{Postgres, SimulatedDatabase};

#[tokio::test]
async fn directory_agrees_with_postgres() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let postgres = Store::connect(&server.database().unwrap()).await.unwrap();
    let expected = answers(&postgres).await;
    assert!(expected.iter().any(|(entries, _)| entries.len() > 2));
    assert_eq!(answers(&SimulatedDatabase::new().connect().store()).await, expected);
}

#[tokio::test]
async fn listing_keeps_the_row_of_a_client_without_making_it_recent() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let store = Store::connect(&url).await.unwrap();
    let directory = store.session().directory().unwrap();
    let client = Entry {
        key: vec![1],
        system: "Shop".to_owned(),
        address: "tls://Shop@a:1".to_owned(),
        cluster: None,
        is_client: true,
        is_recent: true,
    };
    directory.renew(client.clone()).await.unwrap();
    for (age, is_recent) in [("0 s", true), ("1 hour", false)] {
        let sql = format!("UPDATE tellwire.nodes SET renewed = now() - interval '{age}'");
        server.run(&url, &sql).unwrap();
        directory.list(&client, Vec::new(), vec![client.key.clone()]).await.unwrap();
        directory.remove_stale("Shop", Vec::new()).await.unwrap();
        let rows = directory.select("Shop", Filter::Keys(vec![client.key.clone()])).await.unwrap();
        assert_eq!(rows, [Entry { is_recent, ..client.clone() }]);
    }
}

async fn answers(store: &Store) -> Vec<(Vec<Entry>, Vec<String>)> {
    let directory = store.session().directory().unwrap();
    let mut rng = Rng::with_seed(0);
    let mut answers = Vec::new();
    for _ in 0..ROUNDS {
        let system = rng.choice(["Shop", "bank"]).unwrap();
        let key = vec![0, rng.u8(..12)];
        let address = format!("tls://{system}@{}:1", rng.choice(['a', 'B', 'c']).unwrap());
        let cluster = rng.bool().then(|| "cluster".to_owned());
        let (is_client, is_recent) = (rng.bool(), true);
        let entry = Entry { key, system: system.into(), address, cluster, is_client, is_recent };
        match rng.u8(..6) {
            0 => directory.remove(entry.key.clone()).await.unwrap(),
            1 => directory.remove_stale(system, Vec::new()).await.unwrap(),
            _ => directory.renew(entry.clone()).await.unwrap(),
        }
        // No two renewals may have the same time.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let listing = directory.list(&entry, Vec::new(), Vec::new()).await.unwrap().unwrap();
        let repeated = directory.list(&entry, listing.version, vec![entry.key.clone()]).await;
        assert!(repeated.unwrap().is_none());
        answers.push((listing.entries, Vec::new()));
        tokio::time::sleep(Duration::from_millis(1)).await;
        let keys = Filter::Keys(vec![entry.key, vec![0, 1], Vec::new()]);
        for filter in [Filter::Running, keys, Filter::Addresses(vec![entry.address])] {
            let entries = directory.select(system, filter).await.unwrap();
            answers.push((entries, directory.systems().await.unwrap()));
        }
    }
    answers
}
