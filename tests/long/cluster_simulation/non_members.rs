//! Arbitrary membership PDUs from non-members. The PDUs must neither end any membership nor admit
//! the sender.

use fastrand::Rng;
use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::gossip::{Gossip, OwnMark};
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::membership::pdu::MembershipPdu;
use tellwire::membership::profile::Profile;
use tellwire::membership::summary::{ClusterSummary, Stance};
use tellwire::testkit::cluster::{Seeds, SimCluster, address};
use tellwire::{Address, Uid, UniqueAddress};

use crate::sample_pdus::SamplePdus;
use crate::{form_cluster, random, run_for_random, running, secs, settings, wait_agreed};

#[test]
fn non_members_end_no_membership_and_are_not_admitted() {
    Seeds::from_environment(SEEDS).run(
        "non_members_end_no_membership_and_are_not_admitted",
        |seed| {
            let mut cluster = SimCluster::new(settings(seed));
            let non_members = NonMembers::set_up(&mut cluster)?;
            let members = incarnations(&cluster);
            for round in 0..ROUNDS {
                if round == ROUNDS / 2 {
                    // Also expose a joining node to the PDUs.
                    cluster.boot([6], &[1, 2]);
                }
                non_members.send_random_pdus(&mut cluster);
                run_for_random(&mut cluster, 0..=600)?;
            }
            wait_agreed(&mut cluster, secs(60))?;
            let is_unchanged = |member: &UniqueAddress| incarnations(&cluster).contains(member);
            let are_unchanged = members.iter().all(is_unchanged);
            cluster.require("all members keep their identities", are_unchanged)?;
            cluster.require("no other node was admitted", running(&cluster) == [1, 2, 3, 6])
        },
    );
}

#[test]
fn memory_use_does_not_grow_with_number_of_non_members() {
    let mut cluster = SimCluster::new(settings(0));
    let mut sizes = Vec::new();
    let non_members =
        NonMembers::set_up(&mut cluster).unwrap_or_else(|failure| panic!("{failure}"));
    for uid in 0..30_000 {
        let port = u16::try_from(100 + uid % 60_000).unwrap_or_default();
        let sender = UniqueAddress::new(address(port), Uid::new(uid));
        let pdu = non_members.random_pdu(&mut cluster, &sender, 1);
        cluster.inject(&sender, 1, pdu);
        if uid % 100 == 99 {
            cluster.run_for(secs(1)).unwrap_or_else(|failure| panic!("{failure}"));
        }
        if uid % 10_000 == 9_999 {
            // The `Debug` output contains the entire state machine, so its length measures the
            // memory use.
            sizes.push(format!("{:?}", cluster.membership(1)).len());
        }
    }
    assert!(sizes[2] < sizes[0] + sizes[0] / 4, "{sizes:?}");
}

/// A group of non-members that send PDUs, and their knowledge of the cluster.
struct NonMembers {
    /// A client, a node that never joined, a node that left, and a node that was removed.
    senders: Vec<UniqueAddress>,
    members: Vec<UniqueAddress>,
    cluster: ClusterId,
    state: Gossip,
}

impl NonMembers {
    /// Forms a cluster of five nodes, then lets one node leave and crashes another.
    fn set_up(cluster: &mut SimCluster) -> Result<Self, tellwire::testkit::cluster::Failure> {
        form_cluster(cluster, 5)?;
        let state = cluster.gossip(1).cloned().unwrap_or_default();
        let [left, removed] = [4, 5].map(|node| cluster.own(node).cloned());
        cluster.leave(1, 4);
        cluster.run_until("node 4 has left", secs(60), |cluster| cluster.own(4).is_none())?;
        cluster.crash(5);
        wait_agreed(cluster, secs(90))?;
        let client: Address = "mem://Sim@client-1.invalid:99".parse().unwrap_or(address(98));
        let new = [client, address(99)].map(|address| UniqueAddress::new(address, Uid::new(99)));
        let senders = new.into_iter().chain(left).chain(removed).collect();
        let id = cluster.membership(1).and_then(|membership| membership.cluster());
        let id = id.unwrap_or(ClusterId::new(0));
        Ok(Self { senders, members: incarnations(cluster), cluster: id, state })
    }

    /// Sends a random PDU from each non-member to a random running node.
    fn send_random_pdus(&self, cluster: &mut SimCluster) {
        for sender in &self.senders {
            let nodes = running(cluster);
            let to = nodes[usize::from(random(cluster, 0..=99)) % nodes.len()];
            let pdu = self.random_pdu(cluster, sender, to);
            cluster.inject(sender, to, pdu);
        }
    }

    /// Returns a random PDU with plausible contents.
    fn random_pdu(&self, cluster: &mut SimCluster, from: &UniqueAddress, to: u16) -> MembershipPdu {
        let to = cluster.own(to).cloned().unwrap_or_else(|| from.clone());
        let rng = cluster.rng();
        let from = from.clone();
        let cluster = self.cluster_id(rng);
        let summary = self.summary(rng, &from);
        let state = self.state(rng, &from);
        let number = self.number(rng);
        let mut pdus = SamplePdus { from, to, cluster, summary, state, number }.into_pdus();
        pdus.swap_remove(rng.usize(..pdus.len()))
    }

    /// Returns the real cluster id, or the id of a nonexistent cluster.
    fn cluster_id(&self, rng: &mut Rng) -> ClusterId {
        if rng.u8(..4) > 0 { self.cluster } else { ClusterId::new(rng.u64(..8)) }
    }

    /// Returns either a plausible heartbeat sequence number or an arbitrary number that could serve
    /// as a proof.
    fn number(&self, rng: &mut Rng) -> u64 {
        if rng.bool() { rng.u64(..1_000) } else { rng.u64(..) }
    }

    fn summary(&self, rng: &mut Rng, from: &UniqueAddress) -> ClusterSummary {
        let speakers = [from, &self.members[rng.usize(..self.members.len())]];
        let speaker = speakers[rng.usize(..2)].clone();
        let stances = [Stance::Ready, Stance::Unsettled, Stance::Fixed, Stance::Apart];
        let contacts = vec![speaker.address().clone(), from.address().clone()];
        let cluster = ClusterId::new(rng.u64(..8));
        let stance = stances[rng.usize(..4)];
        let cluster = if rng.u8(..4) > 0 { cluster } else { self.cluster };
        ClusterSummary { cluster, speaker, size: rng.u32(1..100), contacts, stance }
    }

    /// Returns a state in which the sender is a member and a real member is `Down`.
    fn state(&self, rng: &mut Rng, from: &UniqueAddress) -> Gossip {
        let mut state = self.state.clone();
        state.add(Member::joining(from.clone(), Profile::default())).unwrap_or_default();
        let victim = &self.members[rng.usize(..self.members.len())];
        state.advance(victim, MemberStatus::Down).unwrap_or_default();
        state.stamp(from, OwnMark::Give);
        state
    }
}

fn incarnations(cluster: &SimCluster) -> Vec<UniqueAddress> {
    cluster.running().filter_map(|node| cluster.own(node).cloned()).collect()
}

/// The number of PDUs that each non-member sends per run.
const ROUNDS: u16 = 60;
/// The default number of runs. Each run simulates a small cluster for about two minutes.
const SEEDS: u64 = 200;
