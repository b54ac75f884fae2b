//! Deduplication of diagnostics: a single diagnostic per problem, regardless of how many nodes and
//! components report the problem.

use std::net::IpAddr;

use super::{Code, Diagnostic, SubjectKind};
use crate::address::Address;

/// Removes the diagnostics that repeat another diagnostic or are a consequence of another
/// diagnostic.
///
/// Of two equivalent diagnostics, the diagnostic with the more specific cause is kept, and
/// otherwise the first. Messages are compared only for equality.
pub fn deduplicate<T: AsRef<Diagnostic>>(all: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut kept: Vec<T> = Vec::new();
    for next in all {
        if !kept.iter().any(|known| covers(known.as_ref(), next.as_ref())) {
            kept.retain(|known| !covers(next.as_ref(), known.as_ref()));
            kept.push(next);
        }
    }
    kept
}

/// Returns whether `known` makes `other` redundant.
fn covers(known: &Diagnostic, other: &Diagnostic) -> bool {
    repeats(known, other)
        || is_reported_cause(known, other)
        || explains_refusal(known, other)
        || shares_scope(known, other) && suppresses(known, other)
}

fn repeats(known: &Diagnostic, other: &Diagnostic) -> bool {
    let specificity = |diagnostic: &Diagnostic| diagnostic.cause.map(Code::is_authentication);
    known.code == other.code
        && known.subject == other.subject
        && known.message == other.message
        && specificity(known) >= specificity(other)
}

fn is_reported_cause(known: &Diagnostic, other: &Diagnostic) -> bool {
    other.cause == Some(known.code) && other.address().is_none_or(|node| known.is_about(node))
}

/// Returns whether both diagnostics have the same subject, or `known` concerns the node or cluster
/// that contains the subject of `other`.
fn shares_scope(known: &Diagnostic, other: &Diagnostic) -> bool {
    match known.subject.kind {
        SubjectKind::Cluster => true,
        SubjectKind::Node => other.is_about(&known.subject.name),
        // A host can run several nodes, each with a different problem.
        SubjectKind::Host | SubjectKind::Client => false,
        _ => known.subject == other.subject,
    }
}

/// Returns whether the code of `known` makes the code of `other` redundant within the same scope.
fn suppresses(known: &Diagnostic, other: &Diagnostic) -> bool {
    use Code::{
        ActorUnresponsive, ClusterKeptApart, ClusterSeparate, ClusterTieUnresolved,
        EntityShardsUnassigned, EntityShardsWaiting, EntitySuspended, EntityUnresponsive,
        HandshakeRefused, MemberJoinRefused, NodeNotJoined, NodeQueryRefused, SeedUnreachable,
        SingletonLeaseFailed, SingletonNotRunning, SingletonSuspended, StoreWriteFailed,
    };
    let is_auth_failure =
        |diagnostic: &Diagnostic| diagnostic.cause.is_some_and(Code::is_authentication);
    match (known.code, other.code) {
        // A running node that is prevented from joining is not absent.
        (NodeNotJoined | MemberJoinRefused | HandshakeRefused, code) if code.is_absence() => true,
        (NodeNotJoined, MemberJoinRefused) => true,
        // Each side of a link can report a different reason for refusing the other side.
        (HandshakeRefused, HandshakeRefused) => true,
        (ClusterSeparate | ClusterKeptApart, SeedUnreachable) => true,
        (SeedUnreachable, code) if code != SeedUnreachable => false,
        (code, ActorUnresponsive | EntityUnresponsive) if code.is_absence() => true,
        (code, absent)
            if code.is_absence() && (absent.is_absence() || absent == NodeQueryRefused) =>
        {
            is_auth_failure(known) >= is_auth_failure(other)
        }
        (StoreWriteFailed, EntityUnresponsive) => true,
        (ClusterTieUnresolved, SingletonSuspended | SingletonLeaseFailed | EntitySuspended) => true,
        (EntityShardsWaiting | EntitySuspended, EntityShardsUnassigned) => true,
        (code, SingletonNotRunning) => {
            code != SingletonNotRunning && known.subject.kind == SubjectKind::Singleton
        }
        _ => false,
    }
}

/// Returns whether `known` reports the cause of a refused handshake for a node that may be the
/// refused peer. A peer that fails before sending its address is known only by its host.
fn explains_refusal(known: &Diagnostic, refusal: &Diagnostic) -> bool {
    if refusal.code != Code::HandshakeRefused || known.subject.kind != SubjectKind::Node {
        return false;
    }
    let Some((cause, refusal_cause)) = known.cause.zip(refusal.cause) else { return false };
    let both_authenticate = cause.is_authentication() && refusal_cause.is_authentication();
    if refusal.subject.kind != SubjectKind::Host {
        return known.subject == refusal.subject && (cause == refusal_cause || both_authenticate);
    }
    let Ok(node) = known.subject.name.parse::<Address>() else { return false };
    match node.host().parse::<IpAddr>() {
        Ok(ip) if node.host() == refusal.subject.name.trim_matches(['[', ']']) => {
            cause == refusal_cause || both_authenticate && !ip.is_loopback()
        }
        Ok(_) => false,
        // A host name can stand for any IP address.
        Err(_) => cause == refusal_cause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostic::Subject;

    fn node(number: u8) -> Address {
        format!("tls://Shop@10.0.0.{number}:2551").parse().unwrap()
    }

    fn about(code: Code, subject: impl Into<Subject>) -> Diagnostic {
        Diagnostic::new(code, subject, code.title())
    }

    fn refused_host(host: &str, cause: Code) -> Diagnostic {
        about(Code::HandshakeRefused, Subject::new(SubjectKind::Host, host)).caused_by(cause)
    }

    /// Asserts that only `winner` remains, regardless of the input order.
    #[track_caller]
    fn assert_wins(winner: &Diagnostic, loser: &Diagnostic) {
        assert_eq!(deduplicate([winner, loser]), [winner]);
        assert_eq!(deduplicate([loser, winner]), [winner]);
    }

    #[track_caller]
    fn assert_both_remain(first: &Diagnostic, second: &Diagnostic) {
        assert_eq!(deduplicate([first, second]), [first, second]);
    }

    #[test]
    fn absent_node_is_reported_once() {
        let codes = [Code::MemberUnreachable, Code::MemberDowned, Code::NodeNoAnswer];
        let all = codes.map(|code| about(code, &node(1)));
        assert_eq!(deduplicate(&all), [&all[0]]);
        assert_both_remain(&all[0], &about(Code::MemberDowned, &node(2)));
        assert_wins(&all[1], &about(Code::SeedUnreachable, &node(1)));
    }

    #[test]
    fn more_specific_cause_wins() {
        let unreachable = about(Code::MemberUnreachable, &node(1));
        let expired = unreachable.clone().caused_by(Code::TlsCertificateExpired);
        assert_wins(&expired, &unreachable.clone().caused_by(Code::LinkConnect));
        assert_wins(&expired, &about(Code::MemberDowned, &node(1)));
        let actor = about(Code::ActorUnresponsive, Subject::new(SubjectKind::Actor, "/user/a"));
        assert_wins(&actor.clone().caused_by(Code::ActorBusy), &actor);
    }

    #[test]
    fn absent_member_hides_only_its_own_actors() {
        let actor = about(Code::ActorUnresponsive, Subject::new(SubjectKind::Actor, "/user/a"));
        let unreachable = about(Code::MemberUnreachable, &node(1));
        assert_wins(&unreachable, &actor.clone().on_node(&node(1)));
        assert_both_remain(&unreachable, &actor.on_node(&node(2)));
    }

    #[test]
    fn consequence_is_hidden_when_its_cause_is_reported() {
        let singleton = about(Code::SingletonHostUnreachable, Subject::singleton("till"));
        let singleton = singleton.caused_by(Code::MemberUnreachable).on_node(&node(1));
        assert_wins(&about(Code::MemberUnreachable, &node(1)), &singleton);
        assert_both_remain(&about(Code::MemberUnreachable, &node(2)), &singleton);
    }

    #[test]
    fn refused_node_is_not_reported_as_absent() {
        let missing = about(Code::MemberMissing, &node(1));
        let refused = about(Code::MemberJoinRefused, &node(1));
        assert_wins(&refused, &missing);
        assert_wins(&about(Code::NodeNotJoined, &node(1)), &refused);
        let handshake = about(Code::HandshakeRefused, &node(1)).caused_by(Code::AuthFailed);
        assert_wins(&handshake, &missing.caused_by(Code::LinkConnect));
    }

    #[test]
    fn host_refusal_is_hidden_only_by_node_on_that_host() {
        let downed = about(Code::MemberDowned, &node(3)).caused_by(Code::TlsPeerCertificate);
        assert_wins(&downed, &refused_host("10.0.0.3", Code::TlsPeerCertificate));
        assert_wins(&downed, &refused_host("10.0.0.3", Code::TlsOwnCertificate));
        assert_both_remain(&downed, &refused_host("10.0.0.4", Code::TlsPeerCertificate));
        assert_both_remain(&downed, &refused_host("10.0.0.3", Code::LinkFailed));
    }

    #[test]
    fn specific_reason_replaces_a_vague_one() {
        let vague = about(Code::SingletonNotRunning, Subject::singleton("till"));
        assert_wins(&about(Code::SingletonWaiting, Subject::singleton("till")), &vague);
        assert_both_remain(&about(Code::SingletonWaiting, Subject::singleton("post")), &vague);
        let kind = || Subject::entities("cart");
        let waiting = about(Code::EntityShardsWaiting, kind());
        assert_wins(&waiting, &about(Code::EntityShardsUnassigned, kind()));
    }

    #[test]
    fn unresolved_tie_hides_suspended_singleton() {
        let tie = about(Code::ClusterTieUnresolved, Subject::cluster());
        assert_wins(&tie, &about(Code::SingletonSuspended, Subject::singleton("till")));
        assert_both_remain(&tie, &about(Code::SingletonStartFailed, Subject::singleton("till")));
    }

    #[test]
    fn failed_store_hides_only_the_entities_of_its_node() {
        let store = about(Code::StoreWriteFailed, &node(1));
        let silent = |code, host| {
            about(code, Subject::new(SubjectKind::Actor, "/entity/cart")).on_node(&node(host))
        };
        assert_wins(&store, &silent(Code::EntityUnresponsive, 1));
        assert_both_remain(&store, &silent(Code::EntityUnresponsive, 2));
        assert_both_remain(&store, &silent(Code::ActorUnresponsive, 1));
    }

    #[test]
    fn unknown_diagnostics_are_compared_by_their_text() {
        let json = r#"{"code":"new.thing","subject":{"kind":"rack","name":"a"},"message":"hot"}"#;
        let newer: Diagnostic = serde_json::from_str(json).unwrap();
        assert_eq!((newer.code, newer.to_string()), (Code::Unknown, "a: hot".to_owned()));
        assert_eq!(deduplicate([&newer, &newer]), [&newer]);
        assert_both_remain(&newer, &Diagnostic { message: "cold".to_owned(), ..newer.clone() });
    }
}
