//! Backward compatibility for admin replies: the only code that depends on their wording.
//!
//! A node reports errors as text, and nodes of released versions also report their problems as
//! text. The identifying [phrases](phrase) are therefore part of the protocol.

use super::AdminError;
use crate::address::Address;
use crate::compat::phrase;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::node::AskError;

/// The category of an [`AdminError`], whether the query went to the node directly or through
/// another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AdminErrorKind {
    /// The node does not accept queries from the caller.
    NotAllowed,
    /// The node was not reached, or did not answer in time.
    Unreached,
    /// The node is shutting down.
    Stopping,
    /// The node runs a version that does not know the query.
    UnknownQuery,
    /// The command would have no effect, because it repeats the previous command.
    Repeated,
    /// The command may or may not have run.
    Indeterminate,
    /// Any other failure.
    Other,
}

impl AdminError {
    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> AdminErrorKind {
        match self {
            Self::Off { .. } | Self::NotAllowed { .. } => AdminErrorKind::NotAllowed,
            Self::Ask { why: AskError::Unreached { why }, .. }
                if why.starts_with(phrase::NODE_STOPPED) =>
            {
                AdminErrorKind::Stopping
            }
            Self::Ask { .. } => AdminErrorKind::Unreached,
            Self::Refused { why, .. } => kind_of(why),
            Self::Unknown { .. } => AdminErrorKind::Indeterminate,
            Self::Unreadable { .. } => AdminErrorKind::Other,
        }
    }

    /// Returns the error message without its leading addresses, so that the same failure on several
    /// nodes yields the same text.
    #[must_use]
    pub fn reason(&self) -> String {
        let text = self.to_string();
        let is_prefix = |part: &&str| {
            let place = part.trim_start_matches("cannot reach ");
            place.contains("://") && !place.contains(' ')
                || place.parse::<std::net::SocketAddr>().is_ok()
                || phrase::NOT_REACHED.strip_suffix(": ") == Some(part)
        };
        let reason = Vec::from_iter(text.split(": ").skip_while(is_prefix)).join(": ");
        if reason.is_empty() { text } else { reason }
    }

    /// Creates an error from the message with which `node` failed a query.
    pub(super) fn from_reply(node: String, text: String) -> Self {
        match text.split_once(phrase::MAY_BE_TAKEN) {
            Some((node, why)) => Self::Unknown { node: node.to_owned(), why: why.to_owned() },
            None => Self::Refused { node, why: text },
        }
    }
}

/// Classifies the error message with which a node failed a query.
pub(super) fn kind_of(text: &str) -> AdminErrorKind {
    let forwarded = text.split_once(": ").filter(|(node, _)| node.parse::<Address>().is_ok());
    let unreached = forwarded.and_then(|(_, error)| error.strip_prefix(phrase::NOT_REACHED));
    match unreached {
        Some(reason) if reason.starts_with(phrase::NODE_STOPPED) => AdminErrorKind::Stopping,
        Some(_) => AdminErrorKind::Unreached,
        None if text.contains(phrase::TAKES_NO_QUESTIONS) => AdminErrorKind::NotAllowed,
        None if text.contains(phrase::UNKNOWN_QUERY) => AdminErrorKind::UnknownQuery,
        None if text.ends_with(phrase::REPEATED_JOIN) => AdminErrorKind::Repeated,
        None => AdminErrorKind::Other,
    }
}

/// Converts a problem line from an older node to a diagnostic, which displays the line unchanged.
pub(super) fn from_line(line: &str) -> Diagnostic {
    let code = if line.contains(phrase::STAYS_OUT) {
        Code::NodeStaysOut
    } else if line.contains(phrase::MAY_BE_REMOVED) {
        Code::NodePaused
    } else if line.ends_with(phrase::KEPT_APART) {
        Code::ClusterKeptApart
    } else if line.contains(phrase::OTHER_CLUSTER) {
        Code::ClusterSeparate
    } else {
        Code::Unknown
    };
    let cause = line.contains(phrase::FORMS_NO_CLUSTER).then_some(Code::ClusterFormationBlocked);
    let diagnostic = Diagnostic::new(code, Subject::cluster(), line).caused_by(cause);
    let first = line.split([' ', ',', '#']).next().unwrap_or_default();
    match first.trim_end_matches(':').parse() {
        Ok(node) => diagnostic.on_node(&node),
        Err(_) => diagnostic,
    }
}

/// Finds the other clusters in the explanation of an older node.
pub(super) fn other_clusters(explanation: &str) -> Vec<Diagnostic> {
    let lines = explanation.lines().filter(|line| line.contains(phrase::OTHER_CLUSTER));
    lines.map(from_line).collect()
}

/// Returns whether an entity kind has rejected a message because the message has no key.
#[must_use]
pub fn lacks_entity_key(error: &str) -> bool {
    error.ends_with(phrase::NO_ENTITY_KEY)
}

/// Removes from `new` the lines already present in `said`.
#[deprecated(note = "use `diagnostic::deduplicate`")]
pub fn say_once(said: &mut [&mut Vec<String>], new: &mut Vec<String>) {
    new.retain(|line| !said.iter().any(|lines| lines.contains(line)));
}

/// Removes the lines that repeat a line of an earlier list.
#[deprecated(note = "use `diagnostic::group`")]
pub fn merge_alike(all: &mut [&mut Vec<String>]) {
    let mut seen = std::collections::HashSet::new();
    for lines in all.iter_mut() {
        lines.retain(|line| seen.insert(line.clone()));
    }
}

/// Returns a line without the details in parentheses.
#[deprecated(note = "use `Diagnostic::code`")]
pub fn cause_of(problem: &str) -> &str {
    problem.split_once(" (").map_or(problem, |(cause, _)| cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Reason;
    use crate::membership::machine::JoinError;

    const NODE: &str = "tcp://Shop@10.0.0.1:2551";

    /// Released versions of the command-line tool contain these literals, so the phrases must never
    /// change.
    #[test]
    fn phrases_are_those_of_the_released_versions() {
        let pinned = [
            (phrase::TAKES_NO_QUESTIONS, "takes no questions"),
            (phrase::MAY_BE_TAKEN, ": the order may have been taken; look at `tellwire members`: "),
            (phrase::NOT_REACHED, "the peer was not reached: "),
            (phrase::NODE_STOPPED, "node stopped"),
            (phrase::UNKNOWN_QUERY, "does not know this question"),
            (phrase::REPEATED_JOIN, "through these seeds already"),
            (phrase::NO_ENTITY_KEY, "does not say for which key it is"),
            (phrase::STAYS_OUT, "it stays out until it is started again"),
            (phrase::MAY_BE_REMOVED, "may have been removed meanwhile"),
            (phrase::FORMS_NO_CLUSTER, "forms no cluster"),
            (phrase::OTHER_CLUSTER, "belongs to another cluster"),
            (phrase::ABOUT_TO_MERGE, "the two are about to become one"),
            (phrase::KEPT_APART, "`Islands::KeepApart`"),
        ];
        for (phrase, released) in pinned {
            assert_eq!(phrase, released);
        }
    }

    #[test]
    fn error_keeps_its_kind_when_a_member_forwards_it() {
        let node = || NODE.to_owned();
        let unreached =
            |why: String| AdminError::Ask { node: node(), why: AskError::Unreached { why } };
        for (error, kind) in [
            (AdminError::Off { node: node() }, AdminErrorKind::NotAllowed),
            (AdminError::NotAllowed { node: node() }, AdminErrorKind::NotAllowed),
            (unreached(Reason::Unreachable.to_string()), AdminErrorKind::Unreached),
            (unreached(Reason::NodeStopped.to_string()), AdminErrorKind::Stopping),
            (
                AdminError::Unknown { node: node(), why: "late".into() },
                AdminErrorKind::Indeterminate,
            ),
            (
                AdminError::from_reply(node(), JoinError::AlreadyJoining.to_string()),
                AdminErrorKind::Repeated,
            ),
        ] {
            let forwarded = AdminError::from_reply("tcp://Shop@b:1".to_owned(), error.to_string());
            assert_eq!((error.kind(), forwarded.kind()), (kind, kind), "{error}");
        }
    }

    #[test]
    fn line_of_an_older_node_is_kept_and_attributed_to_its_node() {
        let line = format!("{NODE} is in no cluster yet: this node forms no cluster: no lease");
        let diagnostic = from_line(&line);
        assert!(diagnostic.is_about(NODE) && diagnostic.to_string() == line, "{diagnostic:?}");
        assert_eq!(diagnostic.cause, Some(Code::ClusterFormationBlocked));
    }
}
