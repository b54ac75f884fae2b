//! Detection of unresponsive actors.
//!
//! An actor is unresponsive if asks from this node to the actor have timed out, or if the actor is
//! local and stays busy with earlier messages while new messages are queued.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::membership::Phase;
use crate::node::Node;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::path::ActorPath;

/// Tracks the progress of the local actors and entities that have queued messages.
#[derive(Default)]
pub(super) struct Awaited(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    looks: u64,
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

impl Awaited {
    /// Polls the mailboxes to find out which actors are making progress.
    pub(super) fn look(&self, core: &Core) {
        let (now, mut seen) = (now(), self.0.lock());
        seen.looks += 1;
        seen.has_asks = core.peers.unanswered() > 0;
        if seen.looks % THOROUGH_EVERY == 0 {
            #[cfg(feature = "entities")]
            {
                seen.entities = crate::service::entity::metrics::awaited(core);
            }
        } else if !seen.has_asks {
            return;
        }
        let before = std::mem::take(&mut seen.actors);
        seen.actors.extend(core.directory.awaited().into_iter().map(|(path, turns)| {
            let same = before.get(&path).filter(|(before, _)| *before == turns);
            let since = same.map_or(now, |(_, since)| *since);
            (path, (turns, since))
        }));
    }

    fn stuck(&self, core: &Core) -> Vec<Diagnostic> {
        let (now, seen) = (now(), self.0.lock());
        let patience = if seen.has_asks { PATIENCE } else { LONG_PATIENCE };
        let silent = |path: &str, what: &str, since: Instant| {
            let detail =
                format!("messages wait, and {what} for {} s at least", (now - since).as_secs());
            unresponsive(core.address(), path).caused_by(Code::ActorBusy).with_detail(detail)
        };
        let actors = seen.actors.iter().filter(|(_, (_, since))| now >= *since + patience);
        let actors = actors.map(|(path, (_, since))| {
            silent(path, "it has been busy with those that it took", *since)
        });
        let entities = seen.entities.iter().filter(|(.., since)| now >= *since + LONG_PATIENCE);
        let entities = entities.map(|(path, key, since)| {
            silent(path, &format!("`{key}` has been busy with one"), *since)
        });
        actors.chain(entities).collect()
    }
}

/// Returns a diagnostic for each actor that this node knows to be unresponsive.
pub(super) fn silent_actors(node: &Node, awaited: &Awaited) -> Vec<Diagnostic> {
    let core = node.core();
    // Only connected peers count, because no actor of a disconnected peer can answer.
    let mut peers = core.peers.linked();
    peers.push(Arc::clone(core.peers.own()));
    let of_peer = peers.iter().flat_map(|peer| {
        let silent = peer.asks.silent().into_iter();
        let silent = silent.filter(|actor| !runs_elsewhere(node, &peer.address, &actor.path));
        silent.map(|actor| {
            let detail = format!("asks of this node that have timed out: {}", actor.asks);
            unresponsive(&peer.address, &actor.path).with_detail(detail)
        })
    });
    // Deduplication keeps the first diagnostic for an actor. Stalled queues come first, because
    // their diagnostics may name an entity key.
    let mut all = awaited.stuck(core);
    all.extend(of_peer);
    all.sort_by(|one, other| one.subject.name.cmp(&other.subject.name));
    all.dedup_by(|one, other| one.subject == other.subject);
    all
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
    let name = path.strip_prefix(SINGLETONS).filter(|_| node.cluster().phase() == Phase::Member);
    let Some(name) = name else { return false };
    let members = node.group(name).members();
    let is_there = |it: &ActorPath| it.local() == path && it.address() == Some(host);
    !members.iter().any(is_there)
}

/// The path prefix of singletons.
const SINGLETONS: &str = "/singleton/";
/// The polling interval.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long an actor may stay busy with earlier messages while asks are pending.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long an actor may stay busy while no asks are pending. Entities always use this limit.
const LONG_PATIENCE: Duration = Duration::from_secs(30);
/// The number of polls per full scan for `LONG_PATIENCE`. Full scans are less frequent because they
/// visit all actors and entities.
const THOROUGH_EVERY: u64 = 4;

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;
    use tokio::time::advance;

    use super::*;
    use crate::node::Context;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn an_actor_that_goes_on_with_one_message_while_asks_wait_is_named() {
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
            tokio::spawn(async move { till.ask::<_, u32>(&1_u32, 100 * PATIENCE).await })
        };
        let awaited = Awaited::default();
        let silent = || {
            awaited.look(node.core());
            silent_actors(&node, &awaited)
                .into_iter()
                .map(|actor| actor.subject.name)
                .collect::<Vec<_>>()
        };

        let first = ask();
        tokio::time::sleep(PATIENCE).await;
        assert_eq!(silent(), [""; 0], "one message may take its time");
        let second = ask();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(silent(), [""; 0]);
        advance(PATIENCE).await;
        assert_eq!(silent(), [format!("{}/user/till", node.address())]);

        GATE.notify_one();
        first.await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(silent(), [""; 0]);
        GATE.notify_one();
        second.await.unwrap().unwrap();
    }
}
