//! Sample membership PDUs, covering every variant.

use std::collections::BTreeMap;

use tellwire::UniqueAddress;
use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::exchange::{Envelope, Status, Version};
use tellwire::membership::gossip::{Gossip, GossipForm, RemovalTime};
use tellwire::membership::pdu::{Admission, Beat, MembershipPdu, SharedSettings};
use tellwire::membership::profile::{Label, Profile};
use tellwire::membership::summary::ClusterSummary;
use tellwire::membership::voters::VoterSet;

/// The values from which the PDUs are built.
pub(crate) struct SamplePdus {
    pub(crate) from: UniqueAddress,
    pub(crate) to: UniqueAddress,
    pub(crate) cluster: ClusterId,
    pub(crate) summary: ClusterSummary,
    pub(crate) state: Gossip,
    pub(crate) number: u64,
}

impl SamplePdus {
    /// Returns PDUs of every variant. The settings in the `InitJoin` PDUs match no cluster.
    pub(crate) fn into_pdus(self) -> Vec<MembershipPdu> {
        let Self { from: sender, to, cluster, summary, state, number } = self;
        let from = || sender.clone();
        let gossip = Box::new(GossipForm::from(&state));
        let beat = Beat { from: from(), cluster, sequence: number };
        let removed_at = RemovalTime::since_1970(std::time::Duration::from_secs(1_700_000_001));
        let removed = state.members().map(|member| (member.node().clone(), removed_at)).collect();
        let status = Status { from: from(), cluster, version: Version::of(&state) };
        let envelope = Envelope { from: from(), to, cluster, gossip: gossip.clone() };
        let requests = [None, Some(cluster), Some(summary.cluster)].map(|cluster| {
            let settings = incompatible_settings();
            MembershipPdu::InitJoin { from: from(), cluster, settings }
        });
        let replies = [Admission::Granted, Admission::WasRemoved, Admission::Full];
        let replies = replies.map(|admission| MembershipPdu::InitJoinAck {
            from: from(),
            cluster,
            admission,
        });
        let others = [
            MembershipPdu::InitJoinNack { from: from() },
            MembershipPdu::Join { from: from(), cluster, profile: Profile::default() },
            MembershipPdu::Welcome { from: from(), cluster, gossip },
            MembershipPdu::Status(status),
            MembershipPdu::Gossip(envelope),
            MembershipPdu::Heartbeat(beat.clone()),
            MembershipPdu::HeartbeatReply(beat),
            MembershipPdu::Leave { node: from() },
            MembershipPdu::ExitingConfirmed { node: from() },
            MembershipPdu::Card { from: from(), card: summary.clone() },
            MembershipPdu::Returning { from: from(), cluster },
            MembershipPdu::Voters {
                from: from(),
                sets: Vec::from_iter(VoterSet::new(summary.contacts.clone())),
            },
            MembershipPdu::Offer { from: from(), to: cluster, card: summary.clone(), removed },
            MembershipPdu::Promise { from: from(), to: cluster, card: summary.clone() },
            MembershipPdu::Move { from: from(), cluster, into: summary },
        ];
        requests.into_iter().chain(replies).chain(others).collect()
    }
}

fn incompatible_settings() -> SharedSettings {
    let label = |text: &str| text.parse::<Label>().expect("a label");
    let settings = BTreeMap::from([(label("heartbeat.monitored+members"), label("none"))]);
    settings.try_into().expect("few settings")
}
