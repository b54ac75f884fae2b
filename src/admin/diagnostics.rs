//! Diagnostics collection: combines the problems in a node's cluster explanation with the problems
//! visible only to the admin service.
//!
//! `tellwire explain` and the dashboard print one line per cause, and drop a line when the cause is
//! resolved. A node outside any cluster reports only why it cannot join. These conditions have
//! particular rules:
//!
//! | Condition | Reported |
//! |---|---|
//! | A downed member that has not returned, or an actor that panicked and was not restarted | For 15 minutes, the latest 32, by nodes that were members at the time. A new node with the same host and roles counts as the return. |
//! | Members missing after a cluster formed again from members files | For 15 minutes, starting after about 6 s, or at once after a manual join. Includes members that left after the file was written. |
//! | A seed that does not answer and was never a fellow member | While the condition lasts. Excludes seeds given only to `tellwire join`, and seeds that left gracefully. A lone member reports all other silent seeds. |
//! | A member that was downed while leaving, or stopped during a merge | Only by members that missed the announcement or had no connection to the member |
//! | A node that stays out because it reaches only some members | Only by the node itself; `explain --expect` notices it |
//! | A store error | Immediately, and up to 10 s after it ends. An intermittent error is logged at most three times a minute. |
//! | A failed journal sync | Until the next success, or for a day |
//! | A refused handshake | Until resolved, or for a minute after the last attempt; members and seeds first. Silent connections are only counted. |

use super::handlers::{is_ready, not_ready_reason};
use super::history::History;
use super::journals;
use super::unresponsive::unresponsive_actors;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind, deduplicate};
use crate::membership::MemberStatus;
use crate::membership::explain::{Explanation, list};
use crate::membership::machine::Phase;
use crate::node::{Node, WeakNode};

/// Returns the active problems of a node, or `None` once the node has stopped.
pub(super) async fn current(node: &WeakNode) -> Option<Vec<Diagnostic>> {
    // Do not hold the node while waiting for the membership task, because the node stops when its
    // last handle is dropped.
    let cluster = node.upgrade()?.cluster();
    let explanation = cluster.explain().await.ok();
    Some(diagnostics(&node.upgrade()?, explanation.as_ref()).await)
}

/// Returns the active problems of a node, without duplicates.
pub(super) async fn diagnostics(node: &Node, explanation: Option<&Explanation>) -> Vec<Diagnostic> {
    let history = History::of(node);
    let self_address = node.core().address();
    let mut all = match explanation {
        Some(explanation) => explanation.diagnostics(),
        None => node.core().diagnostics().active(),
    };
    all.extend(history.failures.diagnostics(node, explanation));
    let is_explained = all.iter().any(|diagnostic| diagnostic.subject == self_address.into());
    let not_ready =
        not_ready(node).filter(|diagnostic| diagnostic.code == Code::NodeStaysOut || !is_explained);
    all.splice(0..0, not_ready);

    // The following reports cover the same entities, and can also name a key.
    all.retain(|diagnostic| diagnostic.code != Code::EntityUnresponsive);
    let unresponsive = unresponsive_actors(node, &history.stalls).into_iter();
    all.extend(
        unresponsive
            .filter(|actor| explanation.is_none_or(|explanation| is_relevant(explanation, actor))),
    );
    all.extend(journals::diagnostics(node).await);
    all.extend(mismatches(node));
    deduplicate(limit_per_code(all))
}

/// Returns a diagnostic if the node is not ready, unless the node was told to leave or to stop.
fn not_ready(node: &Node) -> Option<Diagnostic> {
    let cluster = node.cluster();
    let is_leaving = cluster.phase() == Phase::Member
        && cluster.self_member().is_some_and(|member| member.status() == MemberStatus::Leaving);
    if is_ready(node)
        || is_leaving
        || cluster.phase() == Phase::Exiting
        || node.core().is_stopping()
    {
        return None;
    }
    let stays_out = cluster.will_not_rejoin() && cluster.phase() != Phase::Member;
    let code = if stays_out { Code::NodeStaysOut } else { Code::NodeNotReady };
    let message = format!("is not ready: {}", not_ready_reason(node));
    Some(Diagnostic::new(code, node.core().address(), message))
}

/// Returns whether an unresponsive actor is worth reporting.
///
/// The report is suppressed if this node cannot reach the actor's node. Reports about remote actors
/// are also suppressed while this node is outside the cluster, because its information about other
/// nodes is then stale.
fn is_relevant(explanation: &Explanation, actor: &Diagnostic) -> bool {
    if explanation.is_outside() {
        return actor.is_about(explanation.own.address().as_str());
    }
    !explanation.accusations.iter().any(|accusation| {
        accusation.observers.contains(&explanation.own)
            && actor.is_about(accusation.subject.address().as_str())
    })
}

/// Reports the linked nodes whose message schemas or optional shared secrets differ.
fn mismatches(node: &Node) -> Vec<Diagnostic> {
    let self_address = node.core().address();
    let mut schemas = std::collections::BTreeMap::<String, Vec<_>>::new();
    let mut secrets = Vec::new();
    let peers = node.core().peers.linked();
    for peer in peers.iter().filter(|peer| !peer.address.is_nowhere()) {
        for name in peer.negotiation.mismatches() {
            schemas.entry(name).or_default().push(&peer.address);
        }
        secrets.extend(peer.view().identity.has_secret_mismatch.then_some(&peer.address));
    }
    let report = |code, subject, message: &str, peers: &[_]| {
        let detail = format!("{self_address} differs from {}", list(peers));
        Diagnostic::new(code, subject, message).with_detail(detail)
    };
    let schemas = schemas.iter().map(|(name, peers)| {
        let subject = Subject::new(SubjectKind::Message, name);
        let message =
            "has different fields on some nodes, which therefore reject it from each other";
        report(Code::MessageSchemaMismatch, subject, message, peers)
    });
    let secrets = (!secrets.is_empty()).then(|| {
        let message = "some nodes have different shared secrets, and will refuse each other once \
                       the secrets are required";
        report(Code::AuthSecretMismatch, Subject::cluster(), message, &secrets)
    });
    schemas.chain(secrets).collect()
}

/// Limits the number of diagnostics for each code, and reports how many were omitted.
fn limit_per_code(mut all: Vec<Diagnostic>) -> Vec<Diagnostic> {
    let total = all.len();
    let mut counts = std::collections::HashMap::<Code, usize>::new();
    all.retain(|diagnostic| {
        *counts.entry(diagnostic.code).and_modify(|n| *n += 1).or_insert(1) <= MAX_PER_CODE
    });
    if all.len() < total {
        let truncated =
            Diagnostic::new(Code::Truncated, Subject::cluster(), Code::Truncated.title());
        all.push(truncated.with_detail(total - all.len()));
    }
    all
}

const MAX_PER_CODE: usize = 256;
