//! Tests the gateway's actors on a simulated network, in virtual time.
//!
//! ```text
//! cargo test -p tellwire-examples --features simulation --test example_simulations gateway::
//! ```

mod messages;
mod services;
mod session;

use std::time::{Duration, UNIX_EPOCH};

use tellwire::node::TypedActor;
use tellwire::prelude::*;
use tellwire::testkit::{Faults, Network, Simulation, World};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use self::messages::{Command, GetStatus, Line, Offline, Registry, Route, Session, Status, Update};
use self::session::{Connection, TIMEOUT};

#[tokio::test(start_paused = true)]
async fn later_connection_ends_the_earlier_one() -> Result<(), BoxError> {
    let network = cluster().await?;
    let mut earlier = tokio::spawn(Device::connect(&network.node(1)?, "pump", 0)?.run());
    // The device connects to the same node again, and then to another node.
    for (second, node) in [(1, 1), (2, 2)] {
        sleep(TIMEOUT).await;
        let later = tokio::spawn(Device::connect(&network.node(node)?, "pump", second)?.run());
        timeout(TIMEOUT, earlier).await??;
        assert_eq!(blink(&network.node(0)?, "pump").await?, Ok("done by pump".into()));
        earlier = later;
    }
    assert_eq!(blink(&network.node(0)?, "fan").await?, Err(Offline));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn session_survives_a_panic_and_its_upload_does_not() -> Result<(), BoxError> {
    let network = cluster().await?;
    let Device { session, mut lines } = Device::connect(&network.node(1)?, "pump", 0)?;
    for parts in [20, 50] {
        session.ask(&Update { parts }, TIMEOUT).await?;
        assert_eq!(lines.recv().await, Some(format!("PART {parts}")));
    }
    for line in ["READ 1", "PANIC", "READ -1", "nonsense", "READ 2"] {
        session.tell_local(Line(line.into()))?;
    }
    assert!(timeout(TIMEOUT, lines.recv()).await.is_err());
    let status = session.ask(&GetStatus, TIMEOUT).await?;
    assert_eq!(status, Status { device: "pump".into(), scored: 1, failed: 1 });
    assert_eq!(network.node(2)?.group("online/mill").present().await?, ["pump"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn silent_device_goes_offline() -> Result<(), BoxError> {
    let network = cluster().await?;
    let node = network.node(1)?;
    let mut device = Device::connect(&node, "pump", 0)?;
    assert_eq!(timeout(Duration::from_secs(61), device.lines.recv()).await?, None);
    sleep(TIMEOUT).await;
    assert_eq!(blink(&node, "pump").await?, Err(Offline));
    assert!(node.group("online/mill").present().await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn device_is_found_after_the_registry_has_crashed() -> Result<(), BoxError> {
    let network = cluster().await?;
    let registry = network.node(0)?.group("registry").members().pop().ok_or("no registry")?;
    let registry = network.number_of(registry.address().ok_or("no address")?)?;
    let survivor = network.node((registry + 1) % 3)?;
    tokio::spawn(Device::connect(&survivor, "pump", 0)?.run());
    sleep(TIMEOUT).await;
    network.crash(registry).await?;
    sleep(TIMEOUT).await;
    assert_eq!(blink(&survivor, "pump").await?, Ok("done by pump".into()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn device_is_found_after_its_node_was_downed_and_has_rejoined() -> Result<(), BoxError> {
    let network = cluster().await?;
    tokio::spawn(Device::connect(&network.node(2)?, "pump", 0)?.run());
    sleep(TIMEOUT).await;
    network.node(0)?.cluster().down(&network.address(2)?).await?;
    sleep(4 * TIMEOUT).await;
    assert_eq!(blink(&network.node(0)?, "pump").await?, Ok("done by pump".into()));
    Ok(())
}

#[test]
fn every_node_reaches_every_device_after_random_faults() {
    let start = |node: &Node, _: &Store, world: &World| {
        services::host(node)?;
        let host = world.host().ok_or("the node is not a host")?;
        world.spawn(Device::connect(node, &format!("pump{host}"), 0)?.run());
        Ok(())
    };
    let faults = Faults::ALL.without(Faults::DATABASE);
    Simulation::new(3, start).without_lease_backend().faults(faults).run(0..2, async |world| {
        sleep(Duration::from_secs(20)).await;
        world.settle().await;
        sleep(Duration::from_secs(20)).await;
        let devices = Vec::from_iter(world.hosts().iter().map(|host| format!("pump{host}")));
        for host in world.hosts() {
            let node = world.node(host).ok_or("the host is not running")?;
            for device in &devices {
                assert_eq!(blink(&node, device).await?, Ok(format!("done by {device}")));
            }
            assert_eq!(node.group("online/mill").present().await?.len(), devices.len());
            let sessions = node.group("sessions/mill").typed::<Session>();
            let statuses = sessions.ask_all(&GetStatus, TIMEOUT).await?;
            assert_eq!(statuses.iter().filter(|(_, status)| status.is_ok()).count(), devices.len());
        }
        Ok(())
    });
}

/// A device of the site `mill`.
struct Device {
    session: TypedActor<Session>,
    lines: mpsc::Receiver<String>,
}

impl Device {
    fn connect(node: &Node, device: &str, second: u64) -> Result<Self, BoxError> {
        let (output, lines) = mpsc::channel(64);
        let since = UNIX_EPOCH + Duration::from_secs(second);
        let connection = Connection { since, site: "mill".into(), device: device.into(), output };
        Ok(Self { session: session::start(node, connection)?, lines })
    }

    /// Acknowledges each command, and sends a reading when idle, until the session ends.
    async fn run(mut self) {
        loop {
            let line = match timeout(Duration::from_secs(2), self.lines.recv()).await {
                Ok(Some(line)) => format!("ACK {}", line.split(' ').nth(1).unwrap_or_default()),
                Ok(None) => return,
                Err(_idle) => "READ 1".into(),
            };
            if self.session.send_local(Line(line)).await.is_err() {
                return;
            }
        }
    }
}

async fn cluster() -> Result<Network, BoxError> {
    let network = Network::builder(3).seeds([0, 1]).start().await?;
    network.nodes().iter().try_for_each(services::host)?;
    network.members().all_up(3).await;
    sleep(TIMEOUT).await;
    Ok(network)
}

async fn blink(node: &Node, device: &str) -> Result<Result<String, Offline>, RouteAskError> {
    let route = Route { device: device.into(), command: Command("blink".into()) };
    node.group("registry").typed::<Registry>().ask_any(&route, TIMEOUT).await
}
