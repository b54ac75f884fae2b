//! Shared state, in a cluster of two members.

use crate::bench::{Bench, Case, Outcome};
use crate::messages::text;
use crate::nodes::{Pair, cluster};
use crate::tells::Sample;

pub const CASES: &[Case] = &[
    ("state_set", |bench| sets(bench, 5_000, 1_000, 250_u64)),
    ("state_set_among_20k", |bench| sets(bench, 5_000, 20_000, 250_u64)),
    ("state_set_32k", |bench| sets(bench, 100, 10, text(32_000))),
    ("state_get", |bench| gets(bench, 20_000, 1_000, 1_u64)),
    ("state_get_among_20k", |bench| gets(bench, 20_000, 20_000, 1_u64)),
    ("state_get_32k", |bench| gets(bench, 200, 10, text(32_000))),
];

fn sets<V: Sample>(bench: &Bench, count: u64, keys: usize, value: V) -> Outcome {
    let pair = cluster(bench)?;
    let keys = fill(bench, &pair, keys, &value)?;
    let prices = pair.caller.state::<V>("prices");
    bench.calls(count, async |index| {
        prices.set(&keys[index % keys.len()], &value)?;
        tokio::task::consume_budget().await;
        Ok(())
    })
}

fn gets<V: Sample>(bench: &Bench, count: u64, keys: usize, value: V) -> Outcome {
    let pair = cluster(bench)?;
    let keys = fill(bench, &pair, keys, &value)?;
    let prices = pair.caller.state::<V>("prices");
    bench.calls(count, async |index| {
        assert!(prices.get(&keys[index % keys.len()])?.is_some());
        Ok(())
    })
}

/// Sets `count` keys on the caller, and waits until the host has each value.
fn fill<V: Sample>(bench: &Bench, pair: &Pair, count: usize, value: &V) -> Outcome<Vec<String>> {
    let keys = Vec::from_iter((0..count).map(|number| format!("user-{number}")));
    let prices = pair.caller.state::<V>("prices");
    let replica = pair.host.state::<V>("prices");
    let mut changes = replica.changes();
    for batch in keys.chunks(500) {
        for key in batch {
            prices.set(key, value)?;
        }
        for key in batch {
            while replica.get(key)?.as_ref() != Some(value) {
                bench.block_on(changes.next()).ok_or("the host has stopped")?;
            }
        }
    }
    Ok(keys)
}
