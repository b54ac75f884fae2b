//! Guarantee checker: verifies the logs of all processes against tellwire's delivery guarantees.
//!
//! A log survives when its process is killed, but some information is lost:
//!
//! * A killed sender's dead letters are unknown. The checker still verifies that the sender's tells
//!   arrived in order, at most once, and not in greater number than sent. Missing tells are only
//!   counted.
//! * A killed receiver loses the tells that had arrived but not yet reached an actor. Such tells
//!   fall between the last tell logged by the killed process and the first tell logged by its
//!   successor, and are only counted. Dead letters must account for any other gap.

use std::collections::{BTreeMap, HashSet};

use crate::event_log::{Direction, MessageKind};
use crate::logs::{DeadLetterTotals, Logs, ProcessLog};

/// The totals of a run, with a description of each guarantee violation.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) violations: Vec<String>,
    pub(crate) tells: TellCounts,
    pub(crate) asks: BTreeMap<String, u64>,
    pub(crate) refused: BTreeMap<String, u64>,
    pub(crate) dead_letters: BTreeMap<String, u64>,
    pub(crate) processes: usize,
}

/// The number of tells, by outcome.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct TellCounts {
    pub(crate) sent: u64,
    pub(crate) arrived: u64,
    /// Missing tells that are accounted for by dead letters.
    pub(crate) accounted: u64,
    /// Missing tells that were lost with a killed receiver.
    pub(crate) lost_with_receiver: u64,
    /// Missing tells from a killed sender.
    pub(crate) lost_with_sender: u64,
    /// Tells that arrived but were also reported as dead letters. The sender cannot know whether
    /// the last tells on a broken link arrived.
    pub(crate) arrived_with_dead_letter: u64,
}

/// The outcomes of the tells from a single process to a single node.
#[derive(Debug, Default)]
struct TellStream {
    arrived: u64,
    /// The number of missing tells that a killed receiver cannot explain: the gap is between two
    /// tells logged by the same process, or no receiver was killed.
    unexplained: u64,
    lost_with_receiver: u64,
    last_seq: u64,
}

/// Checks the logs of all nodes.
pub(crate) fn check(logs: &Logs) -> Verdict {
    let mut verdict = Verdict::default();
    for (node, node_logs) in logs.iter().enumerate() {
        for (generation, log) in node_logs.iter().enumerate() {
            let sender = Sender { node, name: format!("{node}.{generation}"), log };
            verdict.processes += 1;
            verdict.count(log);
            for (to, receivers) in logs.iter().enumerate().filter(|(to, _)| *to != node) {
                verdict.check_tells(&sender, to, receivers);
            }
            verdict.check_asks(&sender, logs);
            verdict.check_final_state(&sender);
        }
    }
    verdict
}

/// A process in its role as a sender.
struct Sender<'a> {
    node: usize,
    name: String,
    log: &'a ProcessLog,
}

impl Verdict {
    fn count(&mut self, log: &ProcessLog) {
        for (class, count) in &log.dead_letters {
            *self.dead_letters.entry(class.reason.clone()).or_default() += count;
        }
        for (reason, count) in &log.refused {
            *self.refused.entry(reason.clone()).or_default() += count;
        }
    }

    fn check_tells(&mut self, sender: &Sender<'_>, to: usize, receivers: &[ProcessLog]) {
        let Sender { node, name, log } = sender;
        let sent = log.last_sent.get(&to).copied().unwrap_or(0);
        let mut stream = TellStream::default();
        if let Err(reason) = stream.trace(log.uid, receivers) {
            self.violations.push(format!("{name} to {to}: {reason}"));
        }
        if stream.last_seq > sent {
            let text = format!(
                "{name} to {to}: {sent} tells were sent, but sequence number {} arrived",
                stream.last_seq
            );
            self.violations.push(text);
        }
        let trailing = sent.saturating_sub(stream.last_seq);
        self.tells.sent += sent;
        self.tells.arrived += stream.arrived;
        if log.closed.is_none() {
            self.tells.lost_with_sender += sent.saturating_sub(stream.arrived);
            return;
        }
        stream.add_trailing(trailing, receivers, log.uid);
        let at_receiver =
            |receiver: &ProcessLog| receiver.count_dead_letters(*node, Direction::In, may_be_tell);
        let receiver_letters: u64 = receivers.iter().map(at_receiver).sum();
        let dead_letters =
            log.count_dead_letters(to, Direction::Out, may_be_tell) + receiver_letters;
        let missing = stream.unexplained + stream.lost_with_receiver;
        if stream.unexplained > dead_letters {
            self.violations.push(format!(
                "{name} to {to}: of {sent} tells, {} are missing, but there are only \
                 {dead_letters} dead letters",
                stream.unexplained
            ));
        }
        let not_sent = log.count_dead_letters(to, Direction::Out, is_unsent_tell);
        if not_sent > 0 && stream.arrived + not_sent > sent {
            self.violations.push(format!(
                "{name} to {to}: of {sent} tells, {} arrived, but {not_sent} were reported as not \
                 sent",
                stream.arrived
            ));
        }
        let accounted = missing.min(dead_letters);
        self.tells.accounted += accounted;
        self.tells.lost_with_receiver += missing - accounted;
        self.tells.arrived_with_dead_letter += dead_letters - accounted;
    }

    fn check_asks(&mut self, sender: &Sender<'_>, logs: &Logs) {
        let Sender { name, log, .. } = sender;
        for (to, receivers) in logs.iter().enumerate() {
            let mut received_ids = HashSet::new();
            let received =
                receivers.iter().filter_map(|receiver| receiver.received_asks.get(&log.uid));
            for id in received.flatten() {
                if !received_ids.insert(*id) {
                    self.violations.push(format!("{name}: ask {id} arrived at node {to} twice"));
                }
            }
            for (id, ask) in log.asks.iter().filter(|(_, ask)| ask.to == to) {
                self.check_ask(
                    name,
                    *id,
                    ask.outcome.as_deref(),
                    received_ids.contains(id),
                    log.closed.is_some(),
                );
            }
        }
    }

    fn check_ask(
        &mut self,
        name: &str,
        id: u64,
        outcome: Option<&str>,
        arrived: bool,
        closed_gracefully: bool,
    ) {
        let outcome_name = outcome.unwrap_or(if closed_gracefully { "never" } else { "killed" });
        *self.asks.entry(outcome_name.to_owned()).or_default() += 1;
        let is_valid = match outcome_name {
            "reply" => arrived,
            "timeout" | "killed" => true,
            "wrong" | "hung" | "never" => false,
            late if late.starts_with("last:") => false,
            failed => !arrived || MAY_BE_PROCESSED.contains(&failed),
        };
        if !is_valid {
            let arrival = if arrived { "had reached" } else { "had not reached" };
            self.violations.push(format!(
                "{name}: ask {id} has the invalid outcome {outcome_name} (it {arrival} its actor)"
            ));
        }
    }

    fn check_final_state(&mut self, sender: &Sender<'_>) {
        for to in &sender.log.stuck {
            self.violations
                .push(format!("{} to {to}: the final tell could not be queued", sender.name));
        }
        let mailbox_full =
            sender.log.dead_letters.iter().filter(|(class, _)| class.reason == "MailboxFull");
        let refused: u64 = mailbox_full.map(|(_, count)| count).sum();
        if refused > 0 {
            self.violations
                .push(format!("{}: full mailboxes refused {refused} tells", sender.name));
        }
        if let Some(DeadLetterTotals { streamed, counted }) = sender.log.closed {
            if streamed != counted {
                let name = &sender.name;
                self.violations.push(format!(
                    "{name}: {counted} dead letters were counted, but {streamed} were observed on \
                     the stream"
                ));
            }
        }
    }
}

impl TellStream {
    /// Traces the tells of incarnation `uid` through the successive processes of a node, and counts
    /// the gaps. Fails unless the sequence numbers strictly increase.
    fn trace(&mut self, uid: u64, receivers: &[ProcessLog]) -> Result<(), String> {
        let mut was_killed = false;
        for receiver in receivers {
            let mut is_first = true;
            for seq in receiver.received.get(&uid).into_iter().flatten() {
                if *seq <= self.last_seq {
                    return Err(format!("{seq} arrived after {}", self.last_seq));
                }
                let gap = seq - self.last_seq - 1;
                let follows_kill = is_first && was_killed;
                *(if follows_kill {
                    &mut self.lost_with_receiver
                } else {
                    &mut self.unexplained
                }) += gap;
                self.arrived += 1;
                self.last_seq = *seq;
                is_first = false;
            }
            was_killed = receiver.closed.is_none() || (was_killed && is_first);
        }
        Ok(())
    }

    /// Accounts for the `missing` tells sent after the last tell that arrived.
    fn add_trailing(&mut self, missing: u64, receivers: &[ProcessLog], uid: u64) {
        let last = receivers.iter().rposition(|receiver| receiver.received.contains_key(&uid));
        let mut later = receivers.iter().skip(last.unwrap_or(0));
        let was_killed = later.any(|receiver| receiver.closed.is_none());
        *(if was_killed { &mut self.lost_with_receiver } else { &mut self.unexplained }) += missing;
    }
}

fn may_be_tell(kind: MessageKind, _: &str) -> bool {
    kind != MessageKind::Ask
}

/// Returns whether a dead letter is for a tell that was certainly not sent.
fn is_unsent_tell(kind: MessageKind, reason: &str) -> bool {
    kind == MessageKind::Tell && !["LinkLost", "NewIncarnation"].contains(&reason)
}

/// The failure outcomes after which an ask may nevertheless have reached its actor.
const MAY_BE_PROCESSED: [&str; 4] =
    ["failed:LinkLost", "failed:NewIncarnation", "failed:NoReply", "failed:Panicked"];

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the violations in the logs of two nodes, where node 0 sends to node 1.
    fn violations(sender: &str, receivers: &[&str]) -> Vec<String> {
        let parse_log = |text: &str| {
            let lines: String = text.split(", ").map(|line| format!("0 {line}\n")).collect();
            ProcessLog::parse(&lines).unwrap()
        };
        let logs =
            vec![vec![parse_log(sender)], receivers.iter().map(|text| parse_log(text)).collect()];
        check(&logs).violations
    }

    const CLOSED: &str = "closed 0 0";
    const THREE_TELLS: &str = "started 7, sent 1 1, sent 1 2, sent 1 3";

    #[test]
    fn in_order_delivery_passes() {
        let received = ["received 0 7 1, received 0 7 2, received 0 7 3, closed 0 0"];
        assert_eq!(violations(&format!("{THREE_TELLS}, {CLOSED}"), &received), [""; 0]);
        assert_eq!(violations(THREE_TELLS, &["received 0 7 2"]), [""; 0]);
    }

    #[test]
    fn reordering_and_duplicates_are_detected_in_killed_processes() {
        for received in [
            &["received 0 7 2, received 0 7 1"][..],
            &["received 0 7 2, received 0 7 2"],
            &["received 0 7 2", "received 0 7 2, closed 0 0"],
            &["received 0 7 4"],
        ] {
            assert_eq!(violations(THREE_TELLS, received).len(), 1, "{received:?}");
        }
    }

    #[test]
    fn missing_tell_requires_dead_letter_unless_receiver_was_killed() {
        let sender = format!("{THREE_TELLS}, {CLOSED}");
        for received in [
            "received 0 7 1, received 0 7 3, closed 0 0",
            "received 0 7 1, received 0 7 2, closed 0 0",
        ] {
            assert_eq!(violations(&sender, &[received]).len(), 1, "{received}");
            let letter = format!("{THREE_TELLS}, dead-letter 1 Out Unknown LinkLost 1, {CLOSED}");
            assert_eq!(violations(&letter, &[received]), [""; 0]);
            let ask = format!("{THREE_TELLS}, dead-letter 1 Out Ask Unreachable 1, {CLOSED}");
            assert_eq!(violations(&ask, &[received]).len(), 1, "{received}");
        }
        assert_eq!(violations(&sender, &["received 0 7 1", "received 0 7 3, closed 0 0"]), [""; 0]);
        assert_eq!(violations(&sender, &["received 0 7 1", "closed 0 0"]), [""; 0]);
        assert_eq!(violations(&sender, &["received 0 7 1, received 0 7 3"]).len(), 1);
        assert_eq!(
            violations(&sender, &["received 0 9 1", "received 0 7 1, received 0 7 3, closed 0 0"])
                .len(),
            1
        );
        assert_eq!(violations(&sender, &["received 0 7 1, closed 0 0", "received 0 7 3"]).len(), 1);
    }

    #[test]
    fn arrival_of_tell_reported_as_unsent_is_violation() {
        let received = ["received 0 7 1, received 0 7 2, received 0 7 3, closed 0 0"];
        for (reason, expected) in [("Unreachable", 1), ("LinkLost", 0)] {
            let sender = format!("{THREE_TELLS}, dead-letter 1 Out Tell {reason} 1, {CLOSED}");
            assert_eq!(violations(&sender, &received).len(), expected);
        }
    }

    #[test]
    fn refused_tell_releases_its_sequence_number() {
        let sender = "started 7, sent 1 1, refused 1 1 Full, sent 1 1, closed 0 0";
        assert_eq!(violations(sender, &["received 0 7 1, closed 0 0"]), [""; 0]);
        assert_eq!(
            violations("started 7, sent 1 1, refused 1 1 Full, closed 0 0", &["received 0 7 1"])
                .len(),
            1
        );
    }

    #[test]
    fn ask_must_complete_with_outcome_matching_its_arrival() {
        let count_violations = |outcome: &str, receiver_log: &str| {
            let sender = format!("started 7, asked 1 5, completed 5 {outcome}, {CLOSED}");
            violations(&sender, &[&format!("{receiver_log}, {CLOSED}")]).len()
        };
        let arrived = "ask-received 0 7 5";
        let not_arrived = "ask-received 0 9 5";
        assert_eq!(
            [
                count_violations("reply", arrived),
                count_violations("timeout", arrived),
                count_violations("failed:LinkLost", arrived)
            ],
            [0; 3]
        );
        assert_eq!(
            [
                count_violations("failed:Unreachable", not_arrived),
                count_violations("refused:Full", not_arrived)
            ],
            [0; 2]
        );
        assert_eq!(
            [
                count_violations("failed:Unreachable", arrived),
                count_violations("refused:Full", arrived)
            ],
            [1; 2]
        );
        assert_eq!(
            [
                count_violations("reply", not_arrived),
                count_violations("hung", not_arrived),
                count_violations("wrong", arrived)
            ],
            [1; 3]
        );
        assert_eq!(count_violations("reply", "ask-received 0 7 5, ask-received 0 7 5"), 1);
        assert_eq!(violations("started 7, asked 1 5, closed 0 0", &[CLOSED]).len(), 1);
        assert_eq!(violations("started 7, asked 1 5", &[CLOSED]), [""; 0]);
    }

    #[test]
    fn dead_letter_count_must_match_stream() {
        assert_eq!(violations("started 7, closed 3 4", &[CLOSED]).len(), 1);
    }

    #[test]
    fn mailbox_full_dead_letter_is_violation() {
        let receiver = format!(
            "received 0 7 1, received 0 7 3, dead-letter 0 In Tell MailboxFull 1, {CLOSED}"
        );
        assert_eq!(violations(&format!("{THREE_TELLS}, {CLOSED}"), &[&receiver]).len(), 1);
    }

    #[test]
    fn final_tell_and_ask_must_succeed() {
        let count_violations = |last: &str| {
            violations(&format!("started 7, asked 1 5, {last}, {CLOSED}"), &[CLOSED]).len()
        };
        assert_eq!(
            [count_violations("completed 5 timeout"), count_violations("completed 5 last:timeout")],
            [0, 1]
        );
        assert_eq!(count_violations("completed 5 timeout, stuck 1"), 1);
    }
}
