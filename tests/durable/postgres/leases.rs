//! The cluster's leases in a database that answers reads, but has trouble with writes.

use std::time::Duration;

use tellwire::Node;
use tokio::time::sleep;

use crate::common::{LONG, until};
use crate::directory::host_counters;
use crate::store_fixtures::server;

#[tokio::test]
async fn member_with_a_quorum_does_not_take_its_own_lease_while_writes_fail() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let node = Node::builder("Shop").listen("127.0.0.1:0").database(&url).start().await.unwrap();
    host_counters(&node);
    let counter = node.entity("counter", "a");
    counter.ask::<u64, u64>(&1, LONG).await.unwrap();
    let cluster = node.cluster().state().cluster();

    // A sequence counts the attempts, because it is not rolled back.
    run("CREATE SEQUENCE takeovers; \
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
            IF NEW.holder <> OLD.holder THEN PERFORM nextval('public.takeovers'); END IF; \
            RAISE disk_full; \
        END $$; \
        CREATE TRIGGER refuse BEFORE UPDATE ON tellwire.leases \
            FOR EACH ROW EXECUTE FUNCTION refuse()");
    let expired = "SELECT until < now() FROM tellwire.leases WHERE name = 'cluster/Shop'";
    // The lease expires, and a watch would end.
    sleep(Duration::from_secs(20)).await;
    assert_eq!(run(expired), "t");
    run("DROP TRIGGER refuse ON tellwire.leases");

    until("the renewal", || run(expired) == "f").await;
    while counter.ask::<u64, u64>(&0, LONG).await.is_err() {}
    let is_same = node.cluster().state().cluster() == cluster;
    assert_eq!((run("SELECT is_called FROM takeovers").as_str(), is_same), ("f", true));
}
