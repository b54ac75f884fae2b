//! Atomic commits with a real PostgreSQL server whose connections or writes fail.

use tellwire::Store;

use crate::fixtures::{Backend, eventually, single_node};
use crate::postgres::relay::{Fault, Relay};
use crate::script::Step::{Apply, Gate, Note};
use crate::script::{KEY, Rig, Scripted, Trace, script};

#[tokio::test]
async fn repeated_and_late_commits_leave_state_and_effects_in_agreement() {
    let Some(Backend::Database { server, url }) = Backend::database() else { return };
    let relay = Relay::start(server.socket(), &url).await;
    let rig = Rig::new(single_node().await, &Trace::new());
    rig.persist(rig.typed(), &Store::connect(relay.url()).await.unwrap()).start().unwrap();
    rig.ask(&[Apply(0)]).await.unwrap();
    rig.posts_through(0).await;

    // The store repeats these two commits, so both arrive twice.
    for (number, fault) in [(1, Fault::LostResponse), (2, Fault::Delayed)] {
        relay.inject(fault);
        rig.ask(&[Apply(number)]).await.unwrap();
        rig.posts_through(number).await;
    }
    relay.deliver_delayed().await;

    // This commit times out, and arrives after the entity has loaded its state again.
    relay.inject(Fault::Delayed);
    relay.set_closed(true);
    rig.ask(&[Apply(3)]).await.unwrap_err();
    relay.set_closed(false);
    assert_eq!(eventually(async || rig.ask(&[]).await.ok()).await, [0, 1, 2]);
    relay.deliver_delayed().await;
    assert_eq!(rig.trace.told(), [0, 1, 2]);
    rig.assert_applied(&[0, 1, 2]).await;
}

#[tokio::test]
async fn full_disk_fails_an_ask_and_postpones_a_stored_message() {
    let Some(backend) = Backend::database() else { return };
    let rig = Rig::new(single_node().await, &Trace::new());
    rig.persist(rig.typed(), &backend.open().await).max_attempts(1).start().unwrap();
    rig.ask(&[Apply(0)]).await.unwrap();
    rig.posts_through(0).await;
    // The sequence counts the failures, because it is not rolled back.
    backend.sql(
        "CREATE SEQUENCE failures; \
         CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN PERFORM nextval('public.failures'); RAISE disk_full; END $$",
    );
    let fill_disk = || {
        backend.sql(
            "ALTER SEQUENCE failures RESTART; \
             CREATE TRIGGER full_disk BEFORE INSERT ON tellwire.pending \
             FOR EACH ROW EXECUTE FUNCTION fail()",
        )
    };
    let free_disk = || backend.sql("DROP TRIGGER full_disk ON tellwire.pending");

    fill_disk();
    rig.ask(&[Apply(1)]).await.unwrap_err();
    free_disk();

    let stored = script(&[Note(0), Gate, Apply(2)]);
    rig.call(move |cx| cx.post(&cx.entity_of::<Scripted>(KEY), &stored).unwrap()).await;
    rig.trace.wait_for(0).await;
    fill_disk();
    rig.trace.open_gate();
    let has_failed = || backend.sql("SELECT is_called FROM failures").filter(|row| row == "t");
    eventually(async || has_failed()).await;
    assert_eq!(rig.trace.told(), [0]);
    free_disk();
    rig.posts_through(2).await;
    rig.assert_applied(&[0, 2]).await;
}
