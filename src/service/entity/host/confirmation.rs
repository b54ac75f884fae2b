//! Confirmation of this node's membership after a process pause.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::address::UniqueAddress;
use crate::node::core::Core;
use crate::node::{AskError, RemoteRef, TellError};
use crate::service::entity::ids::{SERVICE_PATH, UNCONFIRMED};
use crate::sharding::pdu::{Body, EntityAnswer, EntityPdu};

/// Asks all other members whether this node is still a member.
///
/// Returns `true` as soon as one member that was not paused confirms the membership. Also returns
/// `true` if all members answer without certainty, because then no member has downed this node.
pub(crate) async fn is_member(core: &Arc<Core>, others: Vec<UniqueAddress>) -> bool {
    let mut answers = JoinSet::new();
    let mut missing = others.len();
    for member in others {
        let service = RemoteRef::to_service(core, SERVICE_PATH, member.address());
        let ask = async move {
            // The service answers only members, so any answer implies membership.
            let pdu = EntityPdu { kind: String::new(), body: Body::Member };
            match service?.ask::<_, EntityAnswer>(&pdu, CONFIRM_TIMEOUT).await {
                // A member without entity support cannot confirm, but has not taken over any shards
                // either.
                Err(AskError::Tell(TellError::UnknownToPeer { .. })) => Some(UNCONFIRMED),
                answer => answer.ok(),
            }
        };
        core.tasks.spawn_in(&mut answers, ask);
    }
    while let Some(answer) = answers.join_next().await {
        match answer {
            Ok(Some(EntityAnswer::Done)) => return true,
            Ok(Some(_)) => missing -= 1,
            Ok(None) | Err(_) => {}
        }
    }
    missing == 0
}

/// The timeout for the answers of the other members.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
