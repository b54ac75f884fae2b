//! Finds a bug in a replicated counter by simulating network partitions with the testkit.
//!
//! ```text
//! cargo run --features testkit --example partition_test
//! ```
//!
//! The replicas run in a single process on virtual time, so hundreds of runs take seconds. A random
//! seed decides when each link is cut. The program searches for a failing seed, prints the faults,
//! reproduces the run exactly, and then shows that the corrected counter passes 100 seeds.
#![expect(clippy::print_stdout, reason = "the example prints its results")]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::node::ResolveError;
use tellwire::prelude::*;
use tellwire::testkit::Network;
use tokio::{runtime::Builder, time::sleep};

#[derive(Serialize, Deserialize)]
enum Message {
    Add,
    /// Makes a replica resend its counts, as a periodic timer would. An earlier `Share` may have
    /// been lost with a link.
    Sync,
    Share(Vec<u64>),
    Read,
}

#[derive(Debug, Serialize, Deserialize)]
struct Total(u64);

remote_messages! {
    table COUNTER, codec = Bincode;
    "counter.v1.Message" => Message,
    "counter.v1.Total" => Total,
}

/// A replica of a counter, which sends its counts to its peers. Merging keeps the larger count for
/// each slot, on the assumption that the larger count is newer.
struct Replica {
    counts: Vec<u64>,
    /// The slot in which this replica counts its own additions.
    slot: usize,
    peers: Vec<RemoteRef>,
}

impl Replica {
    fn share(&self) {
        let share = Message::Share(self.counts.clone());
        for peer in &self.peers {
            drop(peer.tell(&share));
        }
    }
}

impl Actor<Message> for Replica {
    async fn receive(&mut self, message: Message, cx: &mut Context) {
        match message {
            Message::Add => {
                self.counts[self.slot] += 1;
                self.share();
            }
            Message::Sync => self.share(),
            Message::Share(theirs) => {
                for (mine, theirs) in self.counts.iter_mut().zip(theirs) {
                    *mine = theirs.max(*mine);
                }
            }
            Message::Read => drop(cx.reply(&Total(self.counts.iter().sum()))),
        }
    }
}

type SlotAssignment = fn(usize) -> usize;
/// The bug: all replicas count in the same slot, so the larger count overwrites additions made on
/// other replicas.
const SHARED_SLOT: SlotAssignment = |_| 0;
/// The fix: each slot has a single writer, so the larger count is always the newer count.
const SLOT_PER_REPLICA: SlotAssignment = |replica| replica;

#[derive(PartialEq)]
struct Run {
    trace: String,
    verdict: Result<(), String>,
}

#[derive(Clone, Copy)]
enum Faults {
    None,
    Random,
}

/// Makes twenty additions on three replicas, ends all faults, and then reads each replica.
fn run(
    seed: u64,
    slots: SlotAssignment,
    faults: Faults,
) -> Result<Run, Box<dyn std::error::Error>> {
    Builder::new_current_thread().enable_time().start_paused(true).build()?.block_on(async {
        let network = Network::builder(REPLICAS).seed(seed).start().await?;
        let nodes = network.nodes();
        let mut random = fastrand::Rng::with_seed(seed);
        let mut counters = Vec::new();
        for (number, node) in nodes.iter().enumerate() {
            node.spawn::<Message, _>("/user/counter", replica(&nodes, number, slots(number))?)?;
            counters.push(node.resolve("/user/counter")?);
        }
        for _ in 0..ADDITIONS {
            match (faults, random.u8(..40)) {
                (Faults::Random, 0) => network.isolate(random.usize(..REPLICAS))?,
                (Faults::Random, 1..6) => network.recover(),
                (Faults::Random | Faults::None, _) => {}
            }
            counters[random.usize(..REPLICAS)].tell(&Message::Add)?;
            sleep(Duration::from_millis(500)).await;
        }
        network.recover();
        sleep(Duration::from_secs(5)).await;
        counters.iter().try_for_each(|counter| counter.tell(&Message::Sync))?;
        sleep(Duration::from_secs(5)).await;
        let mut totals = Vec::new();
        for counter in &counters {
            totals.push(counter.ask::<_, Total>(&Message::Read, Duration::from_secs(5)).await?.0);
        }
        let error = format!("{ADDITIONS} additions, but the replicas count {totals:?}");
        let verdict = if totals == [ADDITIONS; REPLICAS] { Ok(()) } else { Err(error) };
        Ok(Run { trace: network.trace(), verdict })
    })
}

fn replica(nodes: &[Node], index: usize, slot: usize) -> Result<Replica, ResolveError> {
    let others = nodes.iter().filter(|node| node.address() != nodes[index].address());
    let peer = |node: &Node| nodes[index].resolve(format!("{}/user/counter", node.address()));
    let peers = others.map(peer).collect::<Result<_, _>>()?;
    Ok(Replica { counts: vec![0; nodes.len()], slot, peers })
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut seed = 0;
    let failing = loop {
        match run(seed, SHARED_SLOT, Faults::Random)? {
            run if run.verdict.is_err() => break run,
            _ => seed += 1,
        }
        assert!(seed < SEEDS, "no seed triggered the bug");
    };
    println!("seed {seed}: {}", failing.verdict.as_ref().err().map_or("", String::as_str));
    let is_fault = |line: &&str| line.contains("cut") || line.contains("recover");
    for line in failing.trace.lines().filter(is_fault) {
        println!("  {line}");
    }
    let replay = run(seed, SHARED_SLOT, Faults::Random)?;
    assert!(replay == failing, "a replay should be identical to the original run");
    println!("replayed: the same {} trace lines and the same result", replay.trace.lines().count());

    for seed in 0..SEEDS {
        assert_eq!(run(seed, SHARED_SLOT, Faults::None)?.verdict, Ok(()), "without faults");
        assert_eq!(
            run(seed, SLOT_PER_REPLICA, Faults::Random)?.verdict,
            Ok(()),
            "corrected, seed {seed}"
        );
    }
    println!(
        "{SEEDS} seeds pass without partitions, and with partitions once the bug is corrected"
    );
    Ok(())
}

const REPLICAS: usize = 3;
const ADDITIONS: u64 = 20;
const SEEDS: u64 = 100;
