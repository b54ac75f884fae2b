//! Random fault injection, reproducible from a random seed.

use std::time::Duration;

use fastrand::Rng;

use crate::driver::{Hosts, log_action};

/// A fault, its duration, and the action that follows.
#[derive(Debug)]
pub(crate) struct Step {
    fault: Fault,
    duration: Duration,
    follow_up: FollowUp,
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
    Partition(Vec<usize>, Vec<usize>),
    /// Packets from the first group to the second group are dropped.
    OneWayPartition(Vec<usize>, Vec<usize>),
    /// Packets between individual pairs of hosts are dropped.
    Cut(Vec<(usize, usize)>),
}

/// The action that follows a fault.
#[derive(Debug)]
enum FollowUp {
    /// All hosts recover, and must form a single cluster.
    Converge,
    /// All hosts recover, and the next fault starts immediately.
    Recover,
    /// The next fault starts while this fault is still active.
    Overlap,
}

/// Generates the faults of a round. The same seed always produces the same faults.
pub(crate) fn random_steps(seed: u64, hosts: &[usize]) -> Vec<Step> {
    // Scramble the seed, because adjacent seeds produce similar initial numbers.
    let mut rng = Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let mut steps: Vec<Step> =
        (0..rng.usize(1..=3)).map(|_| Step::random(&mut rng, hosts)).collect();
    steps.last_mut().unwrap().follow_up = FollowUp::Converge;
    steps
}

impl Step {
    fn random(rng: &mut Rng, hosts: &[usize]) -> Self {
        // A cluster of five nodes takes about 16 s to detect and down unreachable members, so
        // choose a duration on either side of that time.
        let duration_ms = if rng.bool() { rng.u64(500..15_000) } else { rng.u64(17_000..35_000) };
        let follow_up = match rng.u8(..3) {
            0 => FollowUp::Converge,
            1 => FollowUp::Recover,
            _ => FollowUp::Overlap,
        };
        Self {
            fault: Fault::random(rng, hosts),
            duration: Duration::from_millis(duration_ms),
            follow_up,
        }
    }

    /// Applies the fault for its duration. With `FollowUp::Converge`, returns how long the hosts
    /// then took to form a single cluster.
    pub(crate) async fn run(&self, hosts: &mut Hosts) -> Option<Duration> {
        log_action(&format!("{:?} for {:?}", self.fault, self.duration));
        self.fault.inject(hosts).await;
        tokio::time::sleep(self.duration).await;
        match self.follow_up {
            FollowUp::Converge => return Some(hosts.recover_and_converge().await),
            FollowUp::Recover => hosts.recover().await,
            FollowUp::Overlap => {}
        }
        None
    }
}

impl Fault {
    fn random(rng: &mut Rng, hosts: &[usize]) -> Self {
        let host = hosts[rng.usize(..hosts.len())];
        match rng.u8(..10) {
            0 => Self::Kill(host),
            1 => Self::Restart(host),
            2 => Self::Crash(host),
            3 => Self::LateNetwork(host),
            4 => Self::Pause(host),
            roll @ 5..=7 => {
                let [left, right] = groups(rng, hosts, if roll == 7 { 3 } else { 2 });
                Self::Partition(left, right)
            }
            8 => {
                let [from, to] = groups(rng, hosts, 2);
                Self::OneWayPartition(from, to)
            }
            _ => Self::Cut((0..rng.usize(1..=3)).map(|_| pair(rng, hosts)).collect()),
        }
    }

    async fn inject(&self, hosts: &mut Hosts) {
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
            Self::Partition(left, right) => hosts.partition(left, right),
            Self::OneWayPartition(from, to) => hosts.partition_one_way(from, to),
            Self::Cut(pairs) => {
                for (left, right) in pairs {
                    hosts.partition(&[*left], &[*right]);
                }
            }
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
