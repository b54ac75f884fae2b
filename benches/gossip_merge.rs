//! Gossip benchmark: the cost of merging, receiving, encoding and decoding the state of a large
//! cluster.
//!
//! `cargo bench --bench gossip_merge`

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark fails by panicking")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::exchange::{Envelope, Receiver};
use tellwire::membership::gossip::{Gossip, GossipForm, OwnMark};
use tellwire::membership::member::{Member, MemberStatus, UpNumber};
use tellwire::membership::pdu::{MembershipPdu, decode, encode};
use tellwire::membership::profile::Profile;
use tellwire::{Address, Uid, UniqueAddress};

fn main() {
    println!("{:>7} {:<28} {:>12}", "members", "operation", "microseconds");
    for members in [10, 100, 1_000] {
        let left = state(members, 1);
        let right = state(members, 2);
        time(members, "merge two changed states", || left.merge(&right));
        let envelope = envelope(&right);
        let receiver = Receiver { own: &node(1), local: &left, mark: OwnMark::Give };
        time(members, "receive and merge a state", || receiver.receive(envelope.clone()).unwrap());
        let pdu = MembershipPdu::Gossip(envelope.clone());
        let mut bytes = Vec::new();
        encode(&pdu, &mut bytes).unwrap();
        time(members, "encode a state", || {
            let mut bytes = Vec::with_capacity(bytes.len());
            encode(&MembershipPdu::Gossip(self::envelope(&right)), &mut bytes).unwrap();
            bytes
        });
        time(members, "decode a state", || decode(&bytes).unwrap());
        println!("{members:>7} {:<28} {:>12}", "encoded size in bytes", bytes.len());
    }
}

/// Repeats `run` and prints the minimum time, which is the sample least affected by noise.
fn time<T>(members: u16, label: &str, run: impl Fn() -> T) {
    let mut min = Duration::MAX;
    let deadline = Instant::now() + Duration::from_millis(500);
    while Instant::now() < deadline {
        let start = Instant::now();
        black_box(run());
        min = min.min(start.elapsed());
    }
    println!("{members:>7} {label:<28} {:>12.1}", min.as_secs_f64() * 1e6);
}

/// Builds a state with `members` members, last modified by the member `changed_by`.
fn state(members: u16, changed_by: u16) -> Gossip {
    let mut state = Gossip::default();
    let mut number = UpNumber::FIRST;
    for n in 1..=members {
        state.add(Member::joining(node(n), Profile::default())).unwrap();
        state.promote(&node(n), number).unwrap();
        number = number.next();
        state.stamp(&node(n), OwnMark::Give);
    }
    state.advance(&node(members - changed_by), MemberStatus::Leaving).unwrap();
    state.stamp(&node(changed_by), OwnMark::Give);
    for n in 1..=members {
        state.mark_seen(&node(n), OwnMark::Give);
    }
    state
}

fn envelope(state: &Gossip) -> Envelope {
    let gossip = Box::new(GossipForm::from(state));
    Envelope { from: node(2), to: node(1), cluster: ClusterId::new(1), gossip }
}

fn node(n: u16) -> UniqueAddress {
    let address = Address::new("tcp", "Bench", "10.0.0.1", n).unwrap();
    UniqueAddress::new(address, Uid::new(u64::from(n) << 32))
}
