//! Questions to another member, which this node asks for those who do not reach it.

use super::answer::{log_order, log_refusal, members};
use super::client::{AdminError, ask_admin};
use super::question::{Question, path_at};
use crate::address::Address;
use crate::membership::{Member, MemberStatus};
use crate::node::WeakNode;

/// What is said of a member that was not set up to answer this one.
pub(super) const TAKES_NO_QUESTIONS: &str = "takes no questions";

/// Asks another member, and returns its answer as it came, or says in words why there is none.
///
/// No other node is asked, nor dialled: it would take the question for one of this node's own, and
/// whoever really asks could be one that it refuses.
pub(super) async fn pass_on(
    node: &WeakNode,
    to: &Address,
    question: &Question,
    by: &str,
) -> Result<String, String> {
    // Not held while it waits: a node ends with its last handle.
    let (there, by_way_of, is_logged) = {
        let here = node.upgrade().ok_or("the node has stopped")?;
        if !members(&here).iter().any(|member| member.node().address() == to) {
            return Err(format!(
                "{to} is no member of its cluster, and it passes questions on to members alone"
            ));
        }
        let is_logged = log_order(&here, by, to.as_str(), question);
        (here.resolve(path_at(to)).map_err(|error| error.to_string())?, here.address(), is_logged)
    };
    let is_member = || {
        let lives = |it: &Member| it.node().address() == to && it.status() != MemberStatus::Down;
        node.upgrade().is_none_or(|here| {
            let members = members(&here);
            members.is_empty() || members.iter().any(lives)
        })
    };
    let answer = ask_admin(&there, (None, question.is_order().then_some(by)), question).await;
    let answer = answer.map_err(|error| match error {
        // Whoever asks is not this node, and can do no more than ask through another member.
        AdminError::NotAllowed { node } if !is_member() => format!("{node} is no member any more"),
        AdminError::NotAllowed { node } => {
            format!("{node} {TAKES_NO_QUESTIONS} of the member {by_way_of}")
        }
        error => error.to_string(),
    });
    answer.inspect_err(|why| log_refusal(is_logged, by, why))
}
