//! Why a node has not said what is wrong, in the same words for all nodes of which it holds.

use std::net::SocketAddr;

use tellwire::admin::{AdminError, NodeReport};

use crate::connection::find;

/// Why a node has not answered `explain`.
pub(crate) enum Silence {
    /// It takes no questions that are passed on, and has answered none of this command, for this
    /// reason. Nothing need be wrong with it.
    Closed(String),
    /// This command refuses its certificate.
    Unproven(String),
    /// It was not reached, or has not answered.
    Failed(AdminError),
}

impl Silence {
    /// Reads what has come of dialling a member that takes no questions that are passed on.
    pub(crate) fn of_dial(error: &AdminError) -> Self {
        let why = reason(error);
        let claim = why.split_once("the certificate of the node that calls itself ");
        if let Some((_, names)) = claim.and_then(|(_, it)| it.split_once(" names ")) {
            let names = names.split('"').next().unwrap_or(names);
            Self::Unproven(format!(
                "{ITS_CERTIFICATE} lacks its host, so --allow has to name it (such as {names})"
            ))
        } else if let Some(start) = why.find(ITS_CERTIFICATE) {
            Self::Unproven(why[start..].to_owned())
        } else if is_not_allowed(error) {
            Self::Closed(
                "`.admin(…)` there does not let this command ask, nor members, unless the node \
                 that was asked is none of them any more"
                    .to_owned(),
            )
        } else if why.contains("scheme `quic`") {
            Self::Closed("this command does not speak QUIC".to_owned())
        } else {
            Self::Closed(why.replace("this node", "this command"))
        }
    }

    /// Says it of a node.
    pub(crate) fn line(&self, node: &str) -> String {
        match self {
            Self::Closed(why) | Self::Unproven(why) => {
                format!("{node} is a member, but {CANNOT_ASK} it: {why}")
            }
            Self::Failed(error) if is_not_allowed(error) => error.to_string(),
            Self::Failed(error) => format!("{node} does not answer: {}", reason(error)),
        }
    }
}

/// Returns whether a node is no member of the cluster that the one at hand is in.
pub(crate) fn is_outside(named: &str, report: &NodeReport) -> bool {
    !report.members.is_empty() && find(named, &report.members).is_none()
}

/// Says of such a node that it has refused this command. While it was a member, the same question
/// was passed on and answered, so that comes first.
pub(crate) fn closed_outsider(node: &str, report: &NodeReport) -> String {
    format!(
        "{node} is no member, as {} sees it, so no question is passed on to it; it runs, and takes \
         none from here: on that machine, `tellwire --node HOST:PORT explain` says why it is out",
        report.address()
    )
}

/// Returns whether a node answers whom its program lets ask, and not this one.
pub(crate) fn is_not_allowed(error: &AdminError) -> bool {
    // Of what another node was told there are only the words.
    error.to_string().contains("takes no questions")
}

/// Returns the words of an error without the addresses that it begins with.
fn reason(error: &AdminError) -> String {
    let said = error.to_string();
    let is_preface = |it: &&str| {
        let place = it.trim_start_matches("cannot reach ");
        place.contains("://") && !place.contains(' ')
            || place.parse::<SocketAddr>().is_ok()
            || it.ends_with("was not reached")
    };
    let why = Vec::from_iter(said.split(": ").skip_while(is_preface)).join(": ");
    if why.is_empty() { said } else { why }
}

/// What the line about a member says that runs, and cannot be asked.
pub(crate) const CANNOT_ASK: &str = "this command cannot ask";
/// What an error says if a link fails over the certificate of the member.
const ITS_CERTIFICATE: &str = "the certificate of the peer";
