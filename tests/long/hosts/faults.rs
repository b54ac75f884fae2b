//! Random fault injection, reproducible from a random seed.

use std::time::Duration;

use fastrand::Rng;

use crate::driver::{Hosts, say};

/// A fault, its duration, and the action that follows.
#[derive(Debug)]
pub(crate) struct Step {
    fault: Fault,
    lasts: Duration,
    then: Then,
}

/// A fault that lasts until the hosts recover.
#[derive(Debug)]
enum Fault {
    /// The node is killed, and restarted when the hosts recover.
    Kill(usize),
    /// The node is killed and restarted immediately, as by a supervisor.
    Restart(usize),
    /// The host fails without closing its connections, and is restarted when the hosts recover.
    Crash(usize),
    /// The host fails without closing its connections and restarts immediately, but has no network
    /// until the hosts recover.
    LateNetwork(usize),
    /// The process is paused.
    Pause(usize),
    /// Two groups are partitioned from each other. A host in neither group reaches all hosts.
    Part(Vec<usize>, Vec<usize>),
    /// Packets from the first group to the second group are dropped.
    PartOneWay(Vec<usize>, Vec<usize>),
    /// Packets between individual pairs of hosts are dropped.
    Cut(Vec<(usize, usize)>),
}

/// The action that follows a fault.
#[derive(Debug)]
enum Then {
    /// All hosts recover, and must form a single cluster.
    Gather,
    /// All hosts recover, and the next fault starts immediately.
    Recover,
    /// The next fault starts while this fault is still active.
    GoOn,
}

/// Generates the faults of a round. The same seed always produces the same faults.
pub(crate) fn draw(seed: u64, hosts: &[usize]) -> Vec<Step> {
    // Scramble the seed, because adjacent seeds produce similar initial numbers.
    let mut rng = Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut steps: Vec<Step> = (0..rng.usize(1..=3)).map(|_| Step::draw(&mut rng, hosts)).collect();
    steps.last_mut().unwrap().then = Then::Gather;
    steps
}

impl Step {
    fn draw(rng: &mut Rng, hosts: &[usize]) -> Self {
        // A cluster of five nodes takes about 16 s to detect and down unreachable members, so
        // choose a duration on either side of that time.
        let lasts = if rng.bool() { rng.u64(500..15_000) } else { rng.u64(17_000..35_000) };
        let then = match rng.u8(..3) {
            0 => Then::Gather,
            1 => Then::Recover,
            _ => Then::GoOn,
        };
        Self { fault: Fault::draw(rng, hosts), lasts: Duration::from_millis(lasts), then }
    }

    /// Applies the fault for its duration. With `Then::Gather`, returns how long the hosts then
    /// took to form a single cluster.
    pub(crate) async fn play(&self, hosts: &mut Hosts) -> Option<Duration> {
        say(&format!("{:?} for {:?}", self.fault, self.lasts));
        self.fault.strike(hosts).await;
        tokio::time::sleep(self.lasts).await;
        match self.then {
            Then::Gather => return Some(hosts.gather().await),
            Then::Recover => hosts.recover().await,
            Then::GoOn => {}
        }
        None
    }
}

impl Fault {
    fn draw(rng: &mut Rng, hosts: &[usize]) -> Self {
        let one = hosts[rng.usize(..hosts.len())];
        match rng.u8(..10) {
            0 => Self::Kill(one),
            1 => Self::Restart(one),
            2 => Self::Crash(one),
            3 => Self::LateNetwork(one),
            4 => Self::Pause(one),
            parted @ 5..=7 => {
                let [some, others] = groups(rng, hosts, if parted == 7 { 3 } else { 2 });
                Self::Part(some, others)
            }
            8 => {
                let [from, to] = groups(rng, hosts, 2);
                Self::PartOneWay(from, to)
            }
            _ => Self::Cut((0..rng.usize(1..=3)).map(|_| pair(rng, hosts)).collect()),
        }
    }

    async fn strike(&self, hosts: &mut Hosts) {
        match self {
            Self::Kill(host) => hosts.kill(*host).await,
            Self::Restart(host) => {
                hosts.kill(*host).await;
                hosts.start(*host);
            }
            Self::Crash(host) => hosts.crash(*host).await,
            Self::LateNetwork(host) => {
                hosts.crash(*host).await;
                hosts.start(*host);
            }
            Self::Pause(host) => hosts.pause(*host).await,
            Self::Part(some, others) => hosts.part(some, others),
            Self::PartOneWay(from, to) => hosts.part_one_way(from, to),
            Self::Cut(pairs) => pairs.iter().for_each(|(a, b)| hosts.part(&[*a], &[*b])),
        }
    }
}

/// Divides the hosts randomly into `groups` groups, and returns the first two groups, which are
/// never empty.
fn groups(rng: &mut Rng, hosts: &[usize], groups: usize) -> [Vec<usize>; 2] {
    let mut hosts = hosts.to_vec();
    rng.shuffle(&mut hosts);
    let mut divided = [vec![hosts[0]], vec![hosts[1]]];
    for host in &hosts[2..] {
        if let Some(group) = divided.get_mut(rng.usize(..groups)) {
            group.push(*host);
        }
    }
    divided
}

fn pair(rng: &mut Rng, hosts: &[usize]) -> (usize, usize) {
    let pair = rng.choose_multiple(hosts, 2);
    (*pair[0], *pair[1])
}
