//! Refusal reports: aggregates the refused tells of a peer, so that the peer is notified at most
//! every 100 ms instead of once per tell.
//!
//! A delayed report is sent after the next read from the peer, at the latest when a `Ping` or
//! `Pong` arrives.
//!
//! If either node rejoins as a new incarnation before the report is sent, the sending process still
//! needs the outcome of its tells. The report is therefore sent first on the next link, before the
//! `Activate`. A process that has had no earlier link with this node ignores the report.

use std::time::{Duration, Instant};

use crate::association::control::ControlPdu;
use crate::event::Reason;

/// The unreported refusals for a peer, aggregated by reason, target and message type.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    entries: Vec<Entry>,
    reported_at: Option<Instant>,
}

/// The number of refusals with the same reason, target and manifest since the last report.
///
/// If there are too many distinct entries, further refusals are combined into an entry per reason
/// with empty names.
#[derive(Debug)]
struct Entry {
    reason: Reason,
    count: u64,
    target: String,
    manifest: String,
}

impl Entry {
    fn names(&self) -> (&str, &str) {
        (&self.target, &self.manifest)
    }
}

impl Refusals {
    /// Records a refused tell.
    pub(crate) fn add(&mut self, reason: Reason, target: &str, manifest: &str) {
        self.add_count(1, reason, target, manifest);
    }

    /// Merges an unsent `Refused` PDU back into the pending report. Ignores other PDUs.
    pub(crate) fn requeue(&mut self, pdu: ControlPdu) {
        if let ControlPdu::Refused { reason, count, target, manifest } = pdu {
            self.add_count(count, reason, &target, &manifest);
        }
    }

    fn add_count(&mut self, count: u64, reason: Reason, target: &str, manifest: &str) {
        let mut names = (target, manifest);
        let mut has_reason = false;
        let mut is_known = false;
        for entry in self.entries.iter().filter(|entry| entry.reason == reason) {
            (has_reason, is_known) = (true, is_known || entry.names() == names);
        }
        if self.entries.len() + 1 >= MAX_ENTRIES && has_reason && !is_known {
            names = ("", "");
        }
        if let Some(entry) =
            self.entries.iter_mut().find(|entry| (entry.reason, entry.names()) == (reason, names))
        {
            entry.count += count;
            return;
        }
        let target = names.0.to_owned();
        let manifest = names.1.to_owned();
        self.entries.push(Entry { reason, count, target, manifest });
    }

    /// Lifts the rate limit for the next report.
    pub(crate) fn reset_rate_limit(&mut self) {
        self.reported_at = None;
    }

    /// Returns whether there are no refusals to report.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Takes the PDUs to send now. Yields no PDUs if the previous report was less than 100 ms ago.
    pub(crate) fn take_due(&mut self, now: Instant) -> impl Iterator<Item = ControlPdu> {
        let is_due =
            self.reported_at.is_none_or(|reported_at| now >= reported_at + REPORT_INTERVAL);
        let pdus = if is_due { self.take() } else { Vec::new() };
        if !pdus.is_empty() {
            self.reported_at = Some(now);
        }
        pdus.into_iter()
    }

    /// Takes all pending refusals, ignoring the rate limit.
    pub(crate) fn take(&mut self) -> Vec<ControlPdu> {
        let refused = |Entry { reason, count, target, manifest }| ControlPdu::Refused {
            reason,
            count,
            target,
            manifest,
        };
        std::mem::take(&mut self.entries).into_iter().map(refused).collect()
    }
}

/// The minimum interval between two reports to a peer.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The soft limit on entries in a report. Each reason may have two entries regardless of this
/// limit.
const MAX_ENTRIES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{NodeBuilder, Observed};
    use crate::transport::InProcessNetwork;
    use crate::{Node, Settings};

    #[test]
    fn refusals_are_aggregated_per_target_and_rate_limited() {
        let now = Instant::now();
        let mut refusals = Refusals::default();
        for target in ["/user/a", "/user/b", "/user/a"] {
            refusals.add(Reason::UnknownPath, target, "bincode:x.v1.A");
        }
        refusals.add(Reason::MailboxFull, "/user/b", "bincode:x.v1.A");
        let pdus: Vec<_> = refusals.take_due(now).collect();
        let entry = |reason, count, target: &str| {
            let target = target.to_owned();
            let manifest = "bincode:x.v1.A".to_owned();
            ControlPdu::Refused { reason, count, target, manifest }
        };
        let expected = [
            entry(Reason::UnknownPath, 2, "/user/a"),
            entry(Reason::UnknownPath, 1, "/user/b"),
            entry(Reason::MailboxFull, 1, "/user/b"),
        ];
        assert_eq!(pdus, expected);

        refusals.add(Reason::UnknownPath, "/user/a", "bincode:x.v1.A");
        assert_eq!(refusals.take_due(now + REPORT_INTERVAL / 2).count(), 0);
        assert_eq!(refusals.take_due(now + REPORT_INTERVAL).count(), 1);
        assert!(refusals.is_empty());
    }

    #[test]
    fn many_targets_produce_bounded_entries_with_exact_total() {
        let mut refusals = Refusals::default();
        for number in 0..1_000 {
            refusals.add(Reason::UnknownPath, &format!("/user/{number}"), "bincode:x.v1.A");
        }
        refusals.add(Reason::MailboxFull, "/user/a", "bincode:x.v1.A");
        let count = |pdu| match pdu {
            ControlPdu::Refused { count, .. } => count,
            other => panic!("{other:?}"),
        };
        let counts: Vec<u64> = refusals.take_due(Instant::now()).map(count).collect();
        assert_eq!((counts.len(), counts.iter().sum()), (MAX_ENTRIES + 1, 1_001));
    }

    #[tokio::test(start_paused = true)]
    async fn aggregated_dead_letter_names_no_target() {
        let net = InProcessNetwork::new();
        let ada = builder(&net, "ada").start().await.unwrap();
        let bob = builder(&net, "bob").start().await.unwrap();
        let mut letters = bob.dead_letters();
        let mut counts = (0, 0);
        for number in 0..50 {
            bob.resolve(ada.path(format!("/user/{number}"))).unwrap().tell(&1_u64).unwrap();
        }
        while counts.0 + counts.1 < 50 {
            let Some(Observed::Item(letter)) = letters.next().await else {
                panic!("expected a dead letter")
            };
            if letter.target.is_some() {
                assert_eq!(letter.count, 1, "{letter}");
                counts.0 += 1;
            } else {
                assert!(letter.manifest.is_none() && letter.to_string().contains("other paths"));
                counts.1 += letter.count;
            }
        }
        assert!(counts.0 >= 15 && counts.1 > 0, "{counts:?}");
    }

    fn builder(net: &InProcessNetwork, name: &str) -> NodeBuilder {
        let builder = Node::builder("Test").listen(format!("mem://{name}:1"));
        builder.settings(Settings::local()).transport(net.clone())
    }

    /// Starts two nodes and sends five tells from the second node to a missing actor. Only the
    /// first refusal has been reported on return.
    async fn start_with_unreported_refusals(net: &InProcessNetwork) -> [Node; 2] {
        let [ada, bob] = ["ada", "bob"].map(|name| builder(net, name));
        let nodes = [ada.start().await.unwrap(), bob.start().await.unwrap()];
        tell(&nodes, 1).await;
        until(|| refusals(&nodes[1]) == 1).await;
        tell(&nodes, 4).await;
        nodes
    }

    /// Sends `count` tells from the second node that the first node refuses, and waits for their
    /// acknowledgement.
    async fn tell([ada, bob]: &[Node; 2], count: u64) {
        let before = ada.stats().dead_letters_total();
        let missing = bob.resolve(ada.path("/user/nobody").unwrap()).unwrap();
        for _ in 0..count {
            missing.tell(&7_u32).unwrap();
        }
        until(|| ada.stats().dead_letters_total() == before + count).await;
        for peer in &bob.core().peers.remote() {
            peer.request_ack_exchange();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    fn refusals(node: &Node) -> u64 {
        node.stats().refused_by_peers.iter().map(|(_, count)| count).sum()
    }

    async fn until(condition: impl Fn() -> bool) {
        for _ in 0..60_000 {
            if condition() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("timed out waiting for the condition");
    }

    #[tokio::test(start_paused = true)]
    async fn pending_refusals_are_reported_after_either_node_rejoins() {
        for rejoining in [0, 1] {
            let nodes = start_with_unreported_refusals(&InProcessNetwork::new()).await;
            assert_eq!(refusals(&nodes[1]), 1, "the remaining refusals are reported later");
            nodes[rejoining].core().new_incarnation().await;
            tell(&nodes, 1).await;
            until(|| refusals(&nodes[1]) == 6).await;
            assert_eq!(nodes[1].stats().possibly_lost, 0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_process_ignores_refusals_for_previous_process() {
        let net = InProcessNetwork::new();
        let [ada, bob] = start_with_unreported_refusals(&net).await;
        // Cancel the node's tasks, so that the node sends no goodbye.
        bob.core().tasks.cancel.cancel();
        drop(bob);
        let bob = loop {
            match builder(&net, "bob").start().await {
                Ok(node) => break node,
                Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        let nodes = [ada, bob];
        tell(&nodes, 1).await;
        until(|| refusals(&nodes[1]) > 0).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(refusals(&nodes[1]), 1);
    }
}
