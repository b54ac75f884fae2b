//! Randomized cluster merge tests: several clusters are told to join each other during crashes and
//! partitions, and must form a single cluster once the faults have ended.
//!
//! `TELLWIRE_SEEDS` runs more scenarios, and `TELLWIRE_SEED` replays a single scenario.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use fastrand::Rng;
use tellwire::NodeBuilder;
use tellwire::membership::machine::JoinError::BeginsAnew;
use tellwire::node::cluster::JoinError;
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tellwire::testkit::cluster::Seeds;
use tokio::runtime::Builder;
use tokio::time::sleep;

#[test]
fn clusters_eventually_merge_under_random_faults() {
    Seeds::from_environment(1).run("merges", |seed| {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(run_scenario(seed));
        Ok(())
    });
}

#[tokio::test(start_paused = true)]
async fn node_joining_dissolving_data_centre_does_not_wait_forever() {
    run_scenario(837).await;
}

/// Starts clusters of three nodes each, and assigns the clusters to data centres in round-robin
/// order.
async fn start(seed: u64, clusters: usize, centres: usize) -> Network {
    let each = move |number: usize, node: NodeBuilder| {
        node.preset(Preset::Lan).data_centre(format!("c{}", number / 3 % centres))
    };
    let network = Network::builder(3 * clusters).seed(seed).each(each).invariants(Vec::new());
    let network = network.trace_lines(0).start().await.unwrap();
    for (number, node) in network.nodes().iter().enumerate() {
        node.cluster().join([network.address(number - number % 3).unwrap()]).await.unwrap();
    }
    sleep(LONG / 4).await;
    network
}

async fn run_scenario(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let clusters = rng.usize(2..=4);
    let centres = rng.usize(1..=2);
    let network = start(seed, clusters, centres).await;
    let size = 3 * clusters;
    let mut history = vec![format!("TELLWIRE_SEED={seed}: {clusters} clusters in {centres}")];
    let mut joining = Vec::from_iter(1..clusters);
    rng.shuffle(&mut joining);
    for cluster in joining {
        // The third node of each cluster may crash, so only the other two nodes are used for the
        // join.
        let one = 3 * cluster + rng.usize(..2);
        let other = 3 * rng.usize(..cluster) + rng.usize(..2);
        let node = network.node(one).unwrap();
        let seed = network.address(other).unwrap();
        for is_join in [false, true, false] {
            let (one_side, other_side): (Vec<_>, Vec<_>) = (0..size).partition(|_| rng.bool());
            let third = 3 * rng.usize(..clusters) + 2;
            history.push(match rng.u8(0..4) {
                _ if is_join => {
                    while let Err(JoinError::Refused(BeginsAnew(_))) =
                        node.cluster().join([&seed]).await
                    {
                        sleep(Duration::from_secs(1)).await;
                    }
                    format!("{one} joins {other}")
                }
                0 => network.crash(third).await.map(|_| format!("crash {third}")).unwrap(),
                1 => network
                    .split(&[&one_side, &other_side])
                    .map(|()| format!("split {one_side:?}"))
                    .unwrap(),
                _ => {
                    network.recover();
                    "recover".to_owned()
                }
            });
            let max_millis = rng.choice([300, 3_000, 20_000]).unwrap();
            let wait = Duration::from_millis(rng.u64(..max_millis));
            history.push(format!("wait {wait:?}"));
            sleep(wait).await;
        }
    }
    network.recover();
    sleep(LONG).await;
    let nodes = network.nodes();
    if centres > 1 {
        // A data centre without a full member waits for manual downing.
        for gone in (0..size).filter(|node| network.node(*node).is_err()) {
            for node in &nodes {
                drop(node.cluster().down(&network.address(gone).unwrap()).await);
            }
        }
        sleep(LONG).await;
    }
    for node in &nodes {
        let explanation = node.cluster().explain().await.unwrap().to_string();
        let is_merged = node.cluster().members().len() == nodes.len();
        assert!(is_merged, "{}\nactual: {explanation:?}", history.join("; "));
    }
}

/// A period long enough for all membership decisions to complete.
const LONG: Duration = Duration::from_secs(150);
