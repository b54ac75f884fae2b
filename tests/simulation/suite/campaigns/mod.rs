//! A fundraising application that combines a protocol, a collection, evolving types, publishing,
//! limited tasks and load shedding, through a deploy, a rollback and another deploy.
//!
//! Each run of a handler puts a unique number into its row, reply, update and task. The rows of a
//! campaign therefore name exactly the committed runs, and the checks compare everything else with
//! the rows.
//!
//! The cluster is formed through the database. Each deploy and the rollback begin during an
//! overload, under random faults.

mod application;
mod history;
mod properties;
mod releases;
mod workload;

use std::time::Duration;

use tellwire::BoxError;
use tellwire::node::Peers;
use tellwire::testkit::{Simulation, World};
use tokio::time::sleep;

use self::history::{Shared, Stored};
use self::releases::{Release, first, second};

#[test]
fn features_work_together_through_deploys_and_faults() {
    super::logs::install();
    let simulation = Simulation::new(3, application::start::<first::Totals>)
        .upgrade_to(application::start::<second::Totals>)
        .hosts(2..=4)
        .through_database()
        .without_operator()
        .settle_timeout(5 * MINUTE)
        .time_limit(30 * MINUTE);
    let simulation = simulation.configure(|builder, world| {
        let is_second = world.host().is_some() && world.is_upgraded();
        let builder = builder.codecs(if is_second { second::TYPES } else { first::TYPES });
        Ok(builder.codecs(application::MESSAGES).allow_subscribers(Peers::Any))
    });
    simulation.run(0..4, async |world| check(&world).await);
}

async fn check(world: &World) -> Result<(), BoxError> {
    let _logs = super::logs::capture(world);
    workload::start_callers::<first::Totals>(world.client(), world);
    for release in RELEASES {
        workload::deploy_under_overload(world, release).await;
    }
    world.settle().await;
    // A random deploy may have ended with the first release, which cannot read all fields.
    world.upgrade().await;
    workload::pause(world);
    sleep(LAST_GAP).await;

    let shared = world.shared::<Shared>();
    let gaps = shared.lock().gaps();
    let overload = workload::overload_without_faults(world).await;
    world.settle().await;
    let stored = Stored::read(world).await?;
    let history = shared.lock();
    properties::check_history(&history, &stored)?;
    properties::check_views(&history, &stored, &history.running_processes(world))?;
    properties::check_overload(&overload)?;
    if history.gaps() > gaps {
        return Err("a subscriber has received a gap without a fault".into());
    }
    properties::check_coverage(&history, &stored, world.scenario().faults())
}

/// The releases in the order of their deploys.
const RELEASES: [u8; 4] =
    [first::Totals::NUMBER, second::Totals::NUMBER, first::Totals::NUMBER, second::Totals::NUMBER];
/// The keys of the campaigns. The part before the dash names the charity.
const CAMPAIGNS: [&str; 3] = [HOT, "red-winter", "green-forest"];
/// The campaign that receives the bursts.
const HOT: &str = "red-flood";
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// The time after the removal of a member within which subscribers may still receive a gap.
const LAST_GAP: Duration = MINUTE;
