//! A journal in a file. Each figure is for one record.

use crate::bench::{Bench, Case, Outcome, expect};
use crate::messages::{Text, text};
use crate::nodes::{Pair, cluster};
use crate::tells::counter;

pub const CASES: &[Case] = &[
    ("journal_append_alone", |bench| appends(bench, 100, 1, 100)),
    ("journal_append_32k_alone", |bench| appends(bench, 50, 1, 32_000)),
    ("journal_append_100_at_once", |bench| appends(bench, 2_000, 100, 100)),
    ("journal_follow", |bench| follows(bench, 3_000, 100)),
    ("journal_follow_32k", |bench| follows(bench, 100, 32_000)),
];

fn appends(bench: &Bench, count: u64, at_once: u64, size: usize) -> Outcome {
    let pair = cluster(bench)?;
    let journal = pair.host.journal::<Text>("visits", &bench.store()?)?;
    let records = vec![text(size); at_once as usize];
    let mut last = bench.block_on(journal.append_all(&records))?;
    bench.rounds(count, async |count| {
        for _ in 0..count.div_ceil(at_once) {
            last += at_once;
            assert_eq!(journal.append_all(&records).await?, last);
        }
        Ok(())
    })
}

/// In each round, a new actor on the other node follows the journal from its start.
fn follows(bench: &Bench, count: u64, size: usize) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let journal = caller.journal::<Text>("visits", &bench.store()?)?;
    let record = text(size);
    let mut last = 0;
    for _ in 0..bench.scaled(count).div_ceil(100) {
        last = bench.block_on(journal.append_all([&record; 100]))?;
    }
    let mut serial = 0;
    bench.rounds(count, async |_| {
        serial += 1;
        let name = format!("billing-{serial}");
        let billing = caller.resolve(counter(&host, &name, &record)?)?;
        let arrived = expect(last);
        let follower = journal.follow(&billing).named(&name).start()?;
        arrived.await;
        assert!(follower.when_confirmed(last).await);
        Ok(())
    })
}
