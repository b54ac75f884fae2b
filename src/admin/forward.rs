//! Query forwarding: this node queries another member on behalf of a caller that cannot reach the
//! member.

use super::client::{AdminError, ask_admin};
use super::handlers::{log_order, log_refusal, members, order_to};
use super::history::Records;
use super::query::{Question, path_at};
use crate::address::Address;
use crate::compat::phrase::TAKES_NO_QUESTIONS;
use crate::membership::{Member, MemberStatus};
use crate::node::WeakNode;

/// Forwards a query to another member, and returns the response unchanged, or an error message.
///
/// Nodes outside the cluster are neither queried nor dialled. Such a node would attribute the query
/// to this node, although the node might refuse the original caller.
pub(super) async fn pass_on(
    node: &WeakNode,
    to: &Address,
    question: &Question,
    by: &str,
) -> Result<String, String> {
    // The handle is not held while waiting, because a node stops only when its last handle is
    // dropped.
    let (there, by_way_of, is_logged) = {
        let here = node.upgrade().ok_or("the node has stopped")?;
        if !members(&here).iter().any(|member| member.node().address() == to) {
            return Err(format!(
                "{to} is no member of its cluster, and it passes questions on to members alone"
            ));
        }
        let order = order_to(to.as_str(), question);
        let is_logged = order.is_some_and(|order| log_order(&Records::of(&here), by, &order));
        (here.resolve(path_at(to)).map_err(|error| error.to_string())?, here.address(), is_logged)
    };
    let answer = match ask_admin(&there, (None, question.is_order().then_some(by)), question).await
    {
        // The original caller is not this node, and can only retry through another member, so the
        // error is reworded for the caller.
        Err(AdminError::NotAllowed { node: name }) => Err(match why_no_member(node, to).await {
            Some(why) => format!("{name} {why}"),
            None => format!("{name} {TAKES_NO_QUESTIONS} of the member {by_way_of}"),
        }),
        answer => answer.map_err(|error| error.to_string()),
    };
    answer.inspect_err(|why| log_refusal(is_logged, by, why))
}

/// Returns a message if `other` is no longer in the cluster. A former member refuses queries that
/// it accepted as a member.
async fn why_no_member(node: &WeakNode, other: &Address) -> Option<&'static str> {
    let (members, cluster) = node.upgrade().map(|here| (members(&here), here.cluster()))?;
    let lives = |it: &Member| it.node().address() == other && it.status() != MemberStatus::Down;
    if !members.is_empty() && !members.iter().any(lives) {
        return Some("is no member any more");
    }
    let has_left = cluster.explain().await.ok()?.has_left(other);
    has_left.then_some("says that it has left; if it stays among the members, `tellwire down` it")
}
