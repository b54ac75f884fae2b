//! Failure detection: any traffic from a member counts as a sign of life.

use std::time::Instant;

use tellwire::membership::downing::KeepMajority;
use tellwire::membership::gossip::RemovalTime;
use tellwire::membership::machine::{Membership, Setup};
use tellwire::membership::pdu;
use tellwire::membership::profile::Profile;
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc;

use super::*;
use crate::common::{Text, collector};

#[tokio::test(start_paused = true)]
async fn tells_count_as_heartbeats() {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = fast_builder(&net).start().await.unwrap();
    let (mailbox, mut received) = collector::<Text>();
    ada.register("/user/ear", mailbox).unwrap();
    let mut manual = ManualNode::start(&net).await;
    manual.join(&ada).await;
    let mut updates = ada.cluster().subscribe();
    // The test no longer drives the manual node's state machine, so that node sends only tells.
    let target = manual.node.resolve(ada.path("/user/ear")).unwrap();
    let sending = tokio::spawn(async move {
        loop {
            target.tell(&Text("still here".into())).unwrap();
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
    let unreachable =
        |event| matches!(event, ClusterEvent::Unreachable(_)).then_some(Instant::now());
    let outcome =
        tokio::time::timeout(TELLS_ONLY_PERIOD, next_event(&mut updates, unreachable)).await;
    assert!(outcome.is_err(), "{:?}", ada.cluster().state());
    assert!(received.drain().len() > 30);
    sending.abort();
    drop(manual);
    next_event(&mut updates, unreachable).await;
}

/// A node whose membership state machine is driven by the test, so that the test can stop the
/// heartbeats.
struct ManualNode {
    node: Node,
    machine: Membership,
    gossip: mpsc::UnboundedReceiver<(UniqueAddress, Vec<u8>)>,
}

impl ManualNode {
    async fn start(net: &Net) -> Self {
        let (sink, gossip) = mpsc::unbounded_channel();
        let node = fast_builder(net).gossip(ChannelGossipSink(sink)).start().await.unwrap();
        let setup = Setup {
            own: node.unique_address(),
            profile: Profile::default(),
            settings: fast_settings(),
            strategy: Box::new(KeepMajority::default()),
            seed: 7,
            started: (Self::now(), RemovalTime::since_1970(Duration::from_secs(1))),
        };
        let machine = Membership::new(setup).unwrap();
        Self { node, machine, gossip }
    }

    /// Joins through `seed`, and drives the state machine until both nodes are `Up`.
    async fn join(&mut self, seed: &Node) {
        self.machine.handle_join(Self::now(), vec![seed.address()]).unwrap();
        let is_up = |state: &ClusterState| {
            let up = state.members().iter().filter(|member| member.status() == MemberStatus::Up);
            up.count() == 2
        };
        // Run for at least 10 s, so that some heartbeats have been answered.
        let started = Self::now();
        let min_duration = Duration::from_secs(10);
        while !is_up(&self.machine.state()) || Self::now() < started + min_duration {
            self.step().await;
        }
        wait_for_state(&seed.cluster(), is_up).await;
    }

    async fn step(&mut self) {
        while let Some(transmit) = self.machine.poll_transmit() {
            let mut bytes = Vec::new();
            pdu::encode(&transmit.pdu, &mut bytes).unwrap();
            self.node.gossip(&transmit.to, &bytes).unwrap();
        }
        let due = self.machine.poll_timeout().unwrap();
        tokio::select! { biased;
            Some((from, bytes)) = self.gossip.recv() => {
                self.machine.handle_pdu(Self::now(), &from, pdu::decode(&bytes).unwrap());
            }
            () = tokio::time::sleep_until(due.into()) => self.machine.handle_timeout(Self::now()),
        }
    }

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

struct ChannelGossipSink(mpsc::UnboundedSender<(UniqueAddress, Vec<u8>)>);

impl GossipSink for ChannelGossipSink {
    fn receive(&self, from: &UniqueAddress, pdu: &[u8]) {
        drop(self.0.send((from.clone(), pdu.to_vec())));
    }
}

/// How long the manual node sends only tells. Far longer than the failure detector needs to detect
/// silence.
const TELLS_ONLY_PERIOD: Duration = Duration::from_secs(20);
