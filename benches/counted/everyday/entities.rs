//! Entities without a store, which another node calls.

use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, WAIT, arrive};
use crate::messages::{Clerk, Small, small};
use crate::nodes::{Pair, Setup, client, cluster};
use crate::persistent::{Account, Command, LARGE, SMALL};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("entity_tell", |bench| tells(bench, 20_000, small())),
    ("entity_tell_32k", |bench| tells(bench, 200, Small { id: 1, text: "x".repeat(32_000) })),
    ("entity_ask", |bench| asks(bench, cluster)),
    ("entity_ask_from_client", |bench| asks(bench, client)),
    ("entity_ask_alone", |bench| asks_alone(bench, 500, SMALL)),
    ("entity_ask_100k_alone", |bench| asks_alone(bench, 10, LARGE)),
];

impl PersistentEntity for Clerk {
    const KIND: &'static str = "clerk";
    type State = u64;
    type Message = Small;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(&mut self, count: &mut u64, _: Small, _: &mut Context) -> Outcome<u64> {
        arrive();
        *count += 1;
        Ok(*count)
    }
}

fn tells(bench: &Bench, count: u64, message: Small) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    host.entities_of(|_| Clerk).in_memory().start()?;
    let keys = keys();
    bench.flow(count, async |index| {
        Ok(caller.entity_of::<Clerk>(&keys[index % keys.len()]).send(&message).await?)
    })
}

fn asks(bench: &Bench, setup: Setup) -> Outcome {
    let Pair { caller, host } = setup(bench)?;
    host.entities_of(|_| Clerk).in_memory().start()?;
    let keys = keys();
    bench.concurrent(10_000, move |index| {
        let clerk = caller.entity_of::<Clerk>(&keys[index % keys.len()]);
        async move {
            assert!(clerk.ask(&small(), WAIT).await? > 0);
            Ok(())
        }
    })
}

fn asks_alone(bench: &Bench, count: u64, lines: u32) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    host.entities_of(|_| Account).in_memory().start()?;
    let account = caller.entity_of::<Account>("ada");
    let mut revision = bench.block_on(account.ask(&Command::Fill { lines }, WAIT))?;
    bench.calls(count, async |_| {
        revision += 1;
        assert_eq!(account.ask(&Command::Revise, WAIT).await?, revision);
        Ok(())
    })
}

fn keys() -> &'static [String] {
    Vec::from_iter((0..1_000).map(|number| format!("user-{number}"))).leak()
}
