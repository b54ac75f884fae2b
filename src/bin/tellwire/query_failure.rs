//! Classification of the failed queries of `tellwire explain`.

use tellwire::admin::{Admin, AdminError, AdminErrorKind, NodeReport};
use tellwire::diagnostic::{Code, Diagnostic, Subject, SubjectKind};

use crate::connection::find_member;

/// The reason why a node did not answer `explain`.
pub(crate) enum QueryFailure {
    /// The node accepts no forwarded queries, and did not answer a direct query. This is not
    /// necessarily a problem.
    Closed(Diagnostic),
    /// The node was not reached, did not answer, or is not trusted by this tool.
    Failed(Diagnostic, AdminErrorKind),
}

impl QueryFailure {
    /// Classifies a failed query.
    pub(crate) fn from_query(admin: &Admin, error: &AdminError) -> Self {
        let node = admin.address();
        let problem = match (error.kind(), admin.link_error()) {
            (AdminErrorKind::NotAllowed, _) => query_refused(&node, &error.reason()),
            (_, Some(link)) => node_diagnostic(Code::NodeNoAnswer, &node, "does not answer")
                .with_link_error(Some(&link)),
            (_, None) => node_diagnostic(Code::NodeNoAnswer, &node, "does not answer")
                .with_detail(error.reason()),
        };
        Self::Failed(problem, error.kind())
    }

    /// Classifies a failed direct query to a member that accepts no forwarded queries.
    pub(crate) fn from_direct_query(admin: &Admin, error: &AdminError) -> Self {
        let node = admin.address();
        if error.kind() == AdminErrorKind::NotAllowed {
            let reason = "its `.admin(…)` setting allows queries neither from this command nor \
                 from members, unless the connected node is no longer a member";
            return Self::Closed(query_refused(&node, reason));
        }
        let Some(link) = admin.link_error() else {
            return Self::Closed(query_refused(&node, &error.reason()));
        };
        // Link errors are worded from a node's point of view, so they are adapted to the
        // command-line tool.
        let reason = match link.code() {
            Code::TlsNameMismatch => {
                "its certificate does not name its host; pass the certificate's name with --allow"
                    .into()
            }
            _ => link.summary().replace("this node", "this command"),
        };
        let problem = query_refused(&node, &reason).caused_by(link.code());
        let problem = link.detail().into_iter().fold(problem, Diagnostic::with_detail);
        let is_untrusted = link.code() == Code::TlsNameMismatch
            || link.kind() == tellwire::transport::LinkErrorKind::PeerCertificate;
        if is_untrusted {
            Self::Failed(problem, AdminErrorKind::Other)
        } else {
            Self::Closed(problem)
        }
    }
}

/// Creates a diagnostic about the node with this address.
pub(crate) fn node_diagnostic(code: Code, node: &str, message: &str) -> Diagnostic {
    Diagnostic::new(code, Subject::new(SubjectKind::Node, node), message)
}

pub(crate) fn query_refused(node: &str, reason: &str) -> Diagnostic {
    node_diagnostic(
        Code::NodeQueryRefused,
        node,
        &format!("this command cannot query the node: {reason}"),
    )
}

/// Returns whether a node is not a member of the connected node's cluster.
pub(crate) fn is_non_member(name: &str, report: &NodeReport) -> bool {
    !report.members.is_empty() && find_member(name, &report.members).is_none()
}

/// Reports that a node outside the cluster has refused this tool's query. While the node was a
/// member, queries were forwarded to the node, so the lost membership is the more useful reason.
pub(crate) fn refused_by_non_member(node: &str, report: &NodeReport) -> Diagnostic {
    let message = format!(
        "not a member, as seen by {}, so queries are not forwarded to it; the node is running, \
         but refuses queries from here: to see why it is not a member, run `tellwire --node \
         HOST:PORT explain` on its machine",
        report.address()
    );
    node_diagnostic(Code::NodeQueryRefused, node, &message)
}
