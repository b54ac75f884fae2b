//! Detection of unresponsive actors.
//!
//! An actor is unresponsive if asks from this node to the actor have timed out, or if the actor is
//! local and stays busy with earlier messages while new messages are queued.
//!
//! An actor that has let an ask time out is reported until it answers, or for a minute. For custom
//! mailboxes and other frameworks, this is the only check. A built-in actor takes its queue in
//! batches, so a hang shows only when more messages arrive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::address::Address;
use crate::deterministic::HashMap;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::membership::Phase;
use crate::node::Node;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::path::ActorPath;

/// Tracks the progress of the local actors and entities that have queued messages.
#[derive(Default)]
pub(super) struct StallDetector(Mutex<State>);

#[derive(Default)]
struct State {
    polls: u64,
    /// Whether any asks were pending at the last poll. An operator's query is itself an ask, so an
    /// ask is always pending during a query.
    has_asks: bool,
    /// For each actor, how often the actor has taken messages from its mailbox, and when the count
    /// last changed.
    actors: HashMap<Box<str>, (u64, Instant)>,
    /// For each entity kind, the kind's path, the key that has been stalled longest, and the start
    /// of the stall.
    entities: Vec<(String, Arc<str>, Instant)>,
}

impl StallDetector {
    /// Polls the mailboxes to find out which actors are making progress.
    pub(super) fn poll(&self, core: &Core) {
        let now = now();
        let mut state = self.0.lock();
        state.polls += 1;
        state.has_asks = core.peers.unanswered() > 0;
        if state.polls % POLLS_PER_FULL_SCAN == 0 {
            #[cfg(feature = "entities")]
            {
                state.entities = crate::service::entity::metrics::oldest_backlogs(core);
            }
        } else if !state.has_asks {
            return;
        }
        let before = std::mem::take(&mut state.actors);
        state.actors.extend(core.directory.actors_with_queued_messages().into_iter().map(
            |(path, receive_count)| {
                let same = before.get(&path).filter(|(before, _)| *before == receive_count);
                let since = same.map_or(now, |(_, since)| *since);
                (path, (receive_count, since))
            },
        ));
    }

    fn stall_diagnostics(&self, core: &Core) -> Vec<Diagnostic> {
        let now = now();
        let state = self.0.lock();
        let timeout = if state.has_asks { STALL_TIMEOUT_WITH_ASKS } else { STALL_TIMEOUT };
        let diagnostic = |path: &str, activity: &str, since: Instant| {
            let detail = format!(
                "messages are queued, and {activity} for at least {} s",
                (now - since).as_secs()
            );
            unresponsive(core.address(), path).caused_by(Code::ActorBusy).with_detail(detail)
        };
        let actors = state.actors.iter().filter(|(_, (_, since))| now >= *since + timeout);
        let actors = actors.map(|(path, (_, since))| {
            diagnostic(path, "the actor has been busy with earlier messages", *since)
        });
        let entities = state.entities.iter().filter(|(.., since)| now >= *since + STALL_TIMEOUT);
        let entities = entities.map(|(path, key, since)| {
            diagnostic(path, &format!("`{key}` has been busy with one message"), *since)
        });
        actors.chain(entities).collect()
    }
}

/// Returns a diagnostic for each actor that this node knows to be unresponsive.
pub(super) fn unresponsive_actors(node: &Node, stalls: &StallDetector) -> Vec<Diagnostic> {
    let core = node.core();
    // Only connected peers count, because no actor of a disconnected peer can answer.
    let mut peers = core.peers.linked();
    peers.push(Arc::clone(core.peers.local()));
    let timed_out = peers.iter().flat_map(|peer| {
        let actors = peer.asks.unresponsive().into_iter();
        let actors = actors.filter(|actor| !runs_elsewhere(node, &peer.address, &actor.path));
        actors.map(|actor| {
            let detail = format!("timed-out asks from this node: {}", actor.asks);
            unresponsive(&peer.address, &actor.path).with_detail(detail)
        })
    });
    // Deduplication keeps the first diagnostic for an actor. Stalled queues come first, because
    // their diagnostics may name an entity key.
    let mut diagnostics = stalls.stall_diagnostics(core);
    diagnostics.extend(timed_out);
    diagnostics.sort_by(|one, other| one.subject.name.cmp(&other.subject.name));
    diagnostics.dedup_by(|one, other| one.subject == other.subject);
    diagnostics
}

fn unresponsive(node: &Address, path: &str) -> Diagnostic {
    let is_entity = path.starts_with("/entity/");
    let code = if is_entity { Code::EntityUnresponsive } else { Code::ActorUnresponsive };
    let subject = Subject::new(SubjectKind::Actor, format_args!("{node}{path}"));
    Diagnostic::new(code, subject, "does not answer").on_node(node)
}

/// Returns whether `path` names a singleton that, according to its group, no longer runs on `host`.
/// Another node is then responsible for answering.
fn runs_elsewhere(node: &Node, host: &Address, path: &str) -> bool {
    let name =
        path.strip_prefix(SINGLETON_PREFIX).filter(|_| node.cluster().phase() == Phase::Member);
    let Some(name) = name else { return false };
    let members = node.group(name).members();
    let is_on_host = |member: &ActorPath| member.local() == path && member.address() == Some(host);
    !members.iter().any(is_on_host)
}

/// The path prefix of singletons.
const SINGLETON_PREFIX: &str = "/singleton/";
/// The polling interval.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long an actor may stay busy with earlier messages while asks are pending.
const STALL_TIMEOUT_WITH_ASKS: Duration = Duration::from_secs(5);
/// How long an actor may stay busy while no asks are pending. Entities always use this limit.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of polls per full scan for `STALL_TIMEOUT`. Full scans are less frequent because they
/// visit all actors and entities.
const POLLS_PER_FULL_SCAN: u64 = 4;

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;
    use tokio::time::advance;

    use super::*;
    use crate::node::Context;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn actor_stalled_on_message_with_pending_asks_is_reported() {
        static GATE: Notify = Notify::const_new();
        let builder = Node::builder("Shop").transport(InProcessNetwork::new());
        let node = builder.listen("mem://shop:1").start().await.unwrap();
        let actor = async |_: u32, cx: &mut Context| {
            GATE.notified().await;
            cx.reply(&1_u32)
        };
        node.spawn("/user/till", actor).unwrap();
        let till = node.resolve("/user/till").unwrap();
        let ask = || {
            let till = till.clone();
            tokio::spawn(
                async move { till.ask::<_, u32>(&1_u32, 100 * STALL_TIMEOUT_WITH_ASKS).await },
            )
        };
        let stalls = StallDetector::default();
        let reported = || {
            stalls.poll(node.core());
            unresponsive_actors(&node, &stalls)
                .into_iter()
                .map(|actor| actor.subject.name)
                .collect::<Vec<_>>()
        };

        let first = ask();
        tokio::time::sleep(STALL_TIMEOUT_WITH_ASKS).await;
        assert_eq!(
            reported(),
            [""; 0],
            "a slow message with nothing queued behind it is not a stall"
        );
        let second = ask();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(reported(), [""; 0]);
        advance(STALL_TIMEOUT_WITH_ASKS).await;
        assert_eq!(reported(), [format!("{}/user/till", node.address())]);

        GATE.notify_one();
        first.await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(reported(), [""; 0]);
        GATE.notify_one();
        second.await.unwrap().unwrap();
    }
}
