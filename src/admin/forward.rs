//! Query forwarding: this node queries another member on behalf of a caller that cannot reach the
//! member.

use super::client::ask_admin;
use super::error::AdminError;
use super::handlers::{
    NODE_STOPPED, WITHHELD, describe_command, log_command, log_command_failure, members,
};
use super::history::History;
use super::query::{Query, admin_path};
use crate::address::Address;
use crate::membership::{Member, MemberStatus};
use crate::node::WeakNode;
use crate::phrase::TAKES_NO_QUESTIONS;

/// Forwards a query to another member, and returns the response unchanged, or an error message.
///
/// Nodes outside the cluster are neither queried nor dialled. Such a node would attribute the query
/// to this node, although the node might refuse the original caller.
pub(super) async fn forward_query(
    node: &WeakNode,
    target: &Address,
    query: &Query,
    caller: &str,
) -> Result<String, String> {
    // The handle is not held while waiting, because a node stops only when its last handle is
    // dropped.
    let (remote_admin, local_address, is_logged) = {
        let local = node.upgrade().ok_or(NODE_STOPPED)?;
        if !members(&local).iter().any(|member| member.node().address() == target) {
            return Err(format!(
                "{target} is not a member of this node's cluster; queries are forwarded only to \
                 members"
            ));
        }
        let command = describe_command(target.as_str(), query);
        let is_logged =
            command.is_some_and(|command| log_command(&History::of(&local), caller, &command));
        (
            local.resolve(admin_path(target)).map_err(|error| error.to_string())?,
            local.address(),
            is_logged,
        )
    };
    let answer =
        match ask_admin(&remote_admin, None, query.is_command().then_some(caller), query).await {
            // The original caller is not this node, and can only retry through another member, so
            // the error is reworded for the caller.
            Err(AdminError::NotAllowed { node: name }) => {
                Err(match former_member_reason(node, target).await {
                    Some(reason) => format!("{name} {reason}"),
                    None => format!("{name} {TAKES_NO_QUESTIONS} from member {local_address}"),
                })
            }
            answer => answer.map_err(|error| error.to_string()),
        };
    answer.inspect_err(|error| {
        log_command_failure(is_logged, caller, if query.has_state() { WITHHELD } else { error });
    })
}

/// Returns a message if `other` is no longer in the cluster. A former member refuses queries that
/// it accepted as a member.
async fn former_member_reason(node: &WeakNode, other: &Address) -> Option<&'static str> {
    let (members, cluster) = node.upgrade().map(|local| (members(&local), local.cluster()))?;
    let is_live =
        |member: &Member| member.node().address() == other && member.status() != MemberStatus::Down;
    if !members.is_empty() && !members.iter().any(is_live) {
        return Some("is no longer a member");
    }
    let has_left = cluster.explain().await.ok()?.has_left(other);
    has_left.then_some(
        "reports that it has left; if it remains in the member list, remove it with `tellwire \
         down`",
    )
}
