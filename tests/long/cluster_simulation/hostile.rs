//! Invalid and malicious PDUs. No input may cause a panic, evict an honest live member or stop the
//! gossip.

use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::exchange::Envelope;
use tellwire::membership::gossip::{
    Gossip, GossipForm, MAX_KNOWN_MEMBERS, MemberForm, OwnMark, RemovalTime,
};
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::membership::pdu::{MAX_PDU, MembershipPdu, encode};
use tellwire::membership::profile::Profile;
use tellwire::membership::reachability::ReachabilityStatus;
use tellwire::testkit::cluster::{Failure, Seeds, SimCluster, Start, address};
use tellwire::{Uid, UniqueAddress};

use crate::{
    TestResult, form_cluster, none_downed, run_for_random, running, secs, settings, status,
    wait_agreed,
};

#[test]
fn gossip_from_non_member_is_ignored() {
    check("gossip_from_non_member_is_ignored", |cluster| {
        let non_member = UniqueAddress::new(address(99), Uid::new(99));
        let mut state = gossip_of(cluster, 1);
        state.add(Member::joining(non_member.clone(), Profile::default())).unwrap_or_default();
        down_all_but(&mut state, &non_member);
        state.stamp(&non_member, OwnMark::Give);
        send(cluster, &non_member, &state);
        require_unharmed(cluster)
    });
}

#[test]
fn gossip_from_previous_incarnation_is_ignored() {
    check("gossip_from_previous_incarnation_is_ignored", |cluster| {
        let old = unique_address(cluster, 3);
        let mut state = gossip_of(cluster, 3);
        cluster.restart(3, Start::default(), &[1, 2]);
        wait_agreed(cluster, secs(90))?;
        down_all_but(&mut state, &old);
        state.stamp(&old, OwnMark::Give);
        let survivors = [1, 2, 4].map(|node| (node, unique_address(cluster, node)));
        for (node, _) in &survivors {
            let pdu = envelope(cluster, &old, *node, &state);
            cluster.inject(&old, *node, pdu);
        }
        cluster.run_for(secs(60))?;
        wait_agreed(cluster, secs(60))?;
        let are_unchanged =
            survivors.iter().all(|(node, identity)| cluster.own(*node) == Some(identity));
        cluster.require("the members keep their identities", are_unchanged)
    });
}

#[test]
fn gossip_for_another_cluster_is_ignored() {
    check("gossip_for_another_cluster_is_ignored", |cluster| {
        let attacker = UniqueAddress::new(address(99), Uid::new(99));
        let mut state = gossip_of(cluster, 4);
        state.add(Member::joining(attacker.clone(), Profile::default())).unwrap_or_default();
        down_all_but(&mut state, &attacker);
        state.stamp(&attacker, OwnMark::Give);
        for node in 1..=3 {
            let MembershipPdu::Gossip(mut envelope) = envelope(cluster, &attacker, node, &state)
            else {
                continue;
            };
            envelope.cluster = ClusterId::new(!envelope.cluster.get());
            cluster.inject(&attacker, node, MembershipPdu::Gossip(envelope));
        }
        require_unharmed(cluster)
    });
}

#[test]
fn gossip_with_too_many_members_is_refused() {
    check("gossip_with_too_many_members_is_refused", |cluster| {
        let attacker = unique_address(cluster, 4);
        let mut form = GossipForm::from(&gossip_of(cluster, 4));
        let extra = (0..=MAX_KNOWN_MEMBERS).map(|number| MemberForm {
            node: UniqueAddress::new(address(u16::MAX), Uid::new(number as u64)),
            status: MemberStatus::Joining,
            up_number: None,
            profile: 0,
        });
        form.members.extend(extra);
        form.members.sort_by(|a, b| a.node.cmp(&b.node));
        for node in 1..=3 {
            inject_form(cluster, &attacker, node, form.clone());
        }
        require_unharmed(cluster)
    });
}

#[test]
fn statuses_that_go_backwards_are_corrected() {
    check("statuses_that_go_backwards_are_corrected", |cluster| {
        let attacker = unique_address(cluster, 4);
        let mut state = gossip_of(cluster, 4);
        state.stamp(&attacker, OwnMark::Give);
        let mut form = GossipForm::from(&state);
        for member in &mut form.members {
            member.status = MemberStatus::Joining;
            member.up_number = None;
        }
        for node in 1..=3 {
            inject_form(cluster, &attacker, node, form.clone());
        }
        // Node 4 now holds changes under its own name that it never made, and cannot be corrected.
        cluster.crash(4);
        cluster.run_for(secs(90))?;
        cluster.require("the other members are running", running(cluster) == [1, 2, 3])?;
        wait_agreed(cluster, secs(60))
    });
}

#[test]
fn tombstone_for_receiver_is_refused() {
    check("tombstone_for_receiver_is_refused", |cluster| {
        let attacker = unique_address(cluster, 4);
        for node in 1..=3 {
            let mut state = gossip_of(cluster, 4);
            let victim = unique_address(cluster, node);
            let removed = RemovalTime::since_1970(secs(1_700_000_001));
            state.remove(&victim, removed).unwrap_or_default();
            state.stamp(&attacker, OwnMark::Give);
            let pdu = envelope(cluster, &attacker, node, &state);
            cluster.inject(&attacker, node, pdu);
        }
        require_unharmed(cluster)
    });
}

#[test]
fn truncated_or_oversized_pdus_are_ignored() {
    check("truncated_or_oversized_pdus_are_ignored", |cluster| {
        let attacker = unique_address(cluster, 4);
        let state = gossip_of(cluster, 4);
        for node in 1..=3 {
            let mut bytes = Vec::new();
            encode(&envelope(cluster, &attacker, node, &state), &mut bytes).unwrap_or_default();
            let length = cluster.rng().usize(..bytes.len());
            cluster.inject_bytes(&attacker, node, bytes[..length].to_vec());
            let offset = cluster.rng().usize(..bytes.len());
            bytes[offset] ^= 1 << cluster.rng().u32(..8);
            bytes.truncate(bytes.len() - 1);
            cluster.inject_bytes(&attacker, node, bytes);
            let noise: Vec<u8> = (0..200).map(|_| cluster.rng().u8(..)).collect();
            cluster.inject_bytes(&attacker, node, noise);
        }
        cluster.inject_bytes(&attacker, 1, vec![0; MAX_PDU + 1]);
        require_unharmed(cluster)
    });
}

#[test]
fn pdu_with_spoofed_sender_is_ignored() {
    check("pdu_with_spoofed_sender_is_ignored", |cluster| {
        let attacker = unique_address(cluster, 4);
        let spoofed = unique_address(cluster, 2);
        let mut state = gossip_of(cluster, 2);
        down_all_but(&mut state, &spoofed);
        state.stamp(&spoofed, OwnMark::Give);
        for node in [1, 3] {
            let pdu = envelope(cluster, &spoofed, node, &state);
            cluster.inject(&attacker, node, pdu);
            cluster.inject(&attacker, node, MembershipPdu::Leave { node: spoofed.clone() });
            cluster.inject(
                &attacker,
                node,
                MembershipPdu::ExitingConfirmed { node: spoofed.clone() },
            );
        }
        require_unharmed(cluster)
    });
}

/// Guarantee: final-removal.
#[test]
fn member_reporting_all_others_unreachable_is_downed_alone() {
    check("member_reporting_all_others_unreachable_is_downed_alone", |cluster| {
        let attacker = unique_address(cluster, 4);
        let is_downed = |cluster: &SimCluster| {
            let down = |observer| status(cluster, observer, 4) == Some(MemberStatus::Down);
            (1..=3).all(down)
        };
        for _ in 0..60 {
            report_all_unreachable(cluster, &attacker);
            run_for_random(cluster, 200..=2_000)?;
            if is_downed(cluster) {
                break;
            }
        }
        cluster.require("the lying member is downed", is_downed(cluster))?;
        cluster.crash(4);
        wait_agreed(cluster, secs(90))?;
        cluster.require("the other members are running", running(cluster) == [1, 2, 3])
    });
}

/// Runs a scenario on a formed cluster of four nodes, once for each random seed.
fn check(name: &str, scenario: impl Fn(&mut SimCluster) -> Result<(), Failure>) {
    Seeds::from_environment(SEEDS).run(name, |seed| {
        let mut cluster = SimCluster::new(settings(seed));
        form_cluster(&mut cluster, 4)?;
        run_for_random(&mut cluster, 0..=3_000)?;
        scenario(&mut cluster)
    });
}

/// Asserts that the members still agree and that no member was downed. Joins a new node to confirm
/// gossip still works.
fn require_unharmed(cluster: &mut SimCluster) -> TestResult {
    cluster.run_for(secs(60))?;
    cluster.boot([5], &[1, 2]);
    wait_agreed(cluster, secs(60))?;
    cluster.require("all members are running", running(cluster) == [1, 2, 3, 4, 5])?;
    cluster.require("no member was downed", none_downed(cluster))
}

fn unique_address(cluster: &SimCluster, node: u16) -> UniqueAddress {
    cluster.own(node).cloned().unwrap_or_else(|| panic!("node {node} is not running"))
}

fn gossip_of(cluster: &SimCluster, node: u16) -> Gossip {
    cluster.gossip(node).cloned().unwrap_or_default()
}

fn down_all_but(state: &mut Gossip, spared: &UniqueAddress) {
    let nodes: Vec<_> = state.members().map(|member| member.node().clone()).collect();
    for node in nodes.iter().filter(|node| *node != spared) {
        state.advance(node, MemberStatus::Down).unwrap_or_default();
    }
}

fn send(cluster: &mut SimCluster, from: &UniqueAddress, state: &Gossip) {
    for node in running(cluster) {
        let pdu = envelope(cluster, from, node, state);
        cluster.inject(from, node, pdu);
    }
}

fn inject_form(cluster: &mut SimCluster, from: &UniqueAddress, to: u16, form: GossipForm) {
    let MembershipPdu::Gossip(mut envelope) = envelope(cluster, from, to, &Gossip::default())
    else {
        return;
    };
    *envelope.gossip = form;
    cluster.inject(from, to, MembershipPdu::Gossip(envelope));
}

fn envelope(cluster: &SimCluster, from: &UniqueAddress, to: u16, state: &Gossip) -> MembershipPdu {
    let id = cluster.membership(to).and_then(|membership| membership.cluster());
    MembershipPdu::Gossip(Envelope {
        from: from.clone(),
        to: unique_address(cluster, to),
        cluster: id.unwrap_or(ClusterId::new(0)),
        gossip: Box::new(GossipForm::from(state)),
    })
}

/// Injects gossip in which node 4 reports all other members as unreachable.
fn report_all_unreachable(cluster: &mut SimCluster, attacker: &UniqueAddress) {
    let mut state = gossip_of(cluster, 1);
    for node in 1..=3 {
        let accused = state.observe(
            attacker,
            &unique_address(cluster, node),
            ReachabilityStatus::Unreachable,
        );
        accused.unwrap_or_default();
    }
    state.stamp(attacker, OwnMark::Give);
    for node in 1..=3 {
        let pdu = envelope(cluster, attacker, node, &state);
        cluster.inject(attacker, node, pdu);
    }
}

/// The default number of random seeds for each scenario in this module.
const SEEDS: u64 = 12;
