//! Classification of the failed queries of `tellwire explain`.

use tellwire::admin::{Admin, AdminError, AdminErrorKind, NodeReport};
use tellwire::diagnostic::{Code, Diagnostic, Subject, SubjectKind};

use crate::connection::find;

/// The reason why a node did not answer `explain`.
pub(crate) enum Silence {
    /// The node accepts no forwarded queries, and did not answer a direct query. This is not
    /// necessarily a problem.
    Closed(Diagnostic),
    /// The node was not reached, did not answer, or is not trusted by this tool.
    Failed(Diagnostic, AdminErrorKind),
}

impl Silence {
    /// Classifies a failed query.
    pub(crate) fn of_query(admin: &Admin, error: &AdminError) -> Self {
        let node = admin.address();
        let problem = match (error.kind(), admin.link_error()) {
            (AdminErrorKind::NotAllowed, _) => cannot_ask(&node, &error.reason()),
            (_, Some(link)) => {
                about(Code::NodeNoAnswer, &node, "does not answer").with_link_error(Some(&link))
            }
            (_, None) => {
                about(Code::NodeNoAnswer, &node, "does not answer").with_detail(error.reason())
            }
        };
        Self::Failed(problem, error.kind())
    }

    /// Classifies a failed direct query to a member that accepts no forwarded queries.
    pub(crate) fn of_dial(admin: &Admin, error: &AdminError) -> Self {
        let node = admin.address();
        if error.kind() == AdminErrorKind::NotAllowed {
            let reason = "`.admin(…)` there does not let this command ask, nor members, unless the \
                          node that was asked is none of them any more";
            return Self::Closed(cannot_ask(&node, reason));
        }
        let Some(link) = admin.link_error() else {
            return Self::Closed(cannot_ask(&node, &error.reason()));
        };
        // Link errors are worded from a node's point of view, so they are adapted to the
        // command-line tool.
        let reason = match link.code() {
            Code::TlsNameMismatch => {
                "its certificate lacks its host, so --allow has to name it".into()
            }
            _ => link.summary().replace("this node", "this command"),
        };
        let problem = cannot_ask(&node, &reason).caused_by(link.code());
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
pub(crate) fn about(code: Code, node: &str, message: &str) -> Diagnostic {
    Diagnostic::new(code, Subject::new(SubjectKind::Node, node), message)
}

pub(crate) fn cannot_ask(node: &str, reason: &str) -> Diagnostic {
    about(Code::NodeQueryRefused, node, &format!("this command cannot ask it: {reason}"))
}

/// Returns whether a node is not a member of the connected node's cluster.
pub(crate) fn is_outside(named: &str, report: &NodeReport) -> bool {
    !report.members.is_empty() && find(named, &report.members).is_none()
}

/// Reports that a node outside the cluster has refused this tool's query. While the node was a
/// member, queries were forwarded to the node, so the lost membership is the more useful reason.
pub(crate) fn closed_outsider(node: &str, report: &NodeReport) -> Diagnostic {
    let message = format!(
        "not a member, as {} sees it, so no question is passed on to it; it runs, and takes none \
         from here: on that machine, `tellwire --node HOST:PORT explain` says why it is out",
        report.address()
    );
    about(Code::NodeQueryRefused, node, &message)
}
