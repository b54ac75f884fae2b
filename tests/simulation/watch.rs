//! Tests of how soon a watch ends after a downing.

use std::time::Duration;

use tellwire::node::Context;
use tellwire::prelude::{ClusterEvent, ClusterUpdate};
use tellwire::testkit::{Faults, Simulation};
use tellwire::watch::Cause;
use tokio::time::{Instant, sleep, timeout};

#[test]
fn watch_ends_within_a_second_of_the_downing() {
    let simulation = Simulation::new(3, |node, _, _| {
        node.singleton("unused", |_| async |(): (), _: &mut Context| {}).start()?;
        node.spawn("/user/session", async |(): (), _: &mut Context| {})?;
        Ok(())
    });
    for simulation in [simulation.clone(), simulation.without_lease_backend()] {
        simulation.faults(Faults::NONE).run(0..1, async |world| {
            let node = world.node(1).unwrap();
            let session = node.resolve(world.node(3).unwrap().path("/user/session")?)?;
            let watch = session.watch().into_future();
            let mut updates = node.cluster().subscribe();
            sleep(Duration::from_secs(10)).await;
            world.crash(3);
            while !matches!(
                updates.next().await.unwrap(),
                ClusterUpdate::Event(ClusterEvent::Downed(_))
            ) {}
            let second = Duration::from_secs(1);
            assert_eq!(timeout(second, watch).await??.cause, Cause::NodeDowned);
            let began = Instant::now();
            assert_eq!(session.watch().await?.cause, Cause::NodeDowned);
            assert!(began.elapsed() <= second, "a later watch ends as quickly");
            Ok(())
        });
    }
}
