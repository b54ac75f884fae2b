//! Load balancing: chooses the group member for a message that any member can handle.
//!
//! ```text
//! tell: the next one, or the least busy ─ full ─▶ each other one ─ all full ─▶ held back at the first
//! ask:  the next one, or the least busy ─ has surely not begun ─▶ another one, each of them once
//! ```
//!
//! A singleton may temporarily have no running instance. Tells are then buffered until the
//! singleton starts, and asks wait behind the tells.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{timeout, timeout_at};

use super::topic::{GroupMember, View};
use super::{AnyError, AskAnyError, Group};
use crate::event::Reason;
use crate::node::clock::now;
use crate::node::{AskError, TellError};
use crate::service::routing::message::{Message, Question};
use crate::service::routing::pending::Limits;
use crate::service::routing::retry::{LostAsk, is_of_the_gone, may_have_begun};

/// The members that an ask may be sent to. Each member is tried at most once.
struct Candidates<'a> {
    group: &'a Group,
    until: Instant,
    asked: Vec<Arc<GroupMember>>,
    /// The error of the latest attempt.
    refused: Option<AskError>,
    changes: watch::Receiver<()>,
    /// Whether this node has had time to learn the members of the group.
    is_known: bool,
}

/// Sends a tell to one member, without waiting.
pub(super) fn tell<M: Message>(group: &Group, message: &M) -> Result<(), AnyError> {
    let view = group.view();
    let turn = group.turn.fetch_add(1, Ordering::Relaxed);
    // A singleton whose link is broken may have crashed, and would then restart elsewhere.
    let is_there = |first: &usize| !view.has_stand_ins || !view.members[*first].is_away();
    let first = view.next(turn).filter(is_there).filter(|_| group.topic.pending.is_empty());
    let Some(first) = first else { return wait(group, &view, message) };
    let sender = group.sender.as_deref();
    let mut refused = None;
    for place in view.following(first) {
        let actor = group.actor(&view.members[place]);
        match actor.and_then(|it| message.tell(it, sender, true)) {
            Ok(()) => return Ok(()),
            Err(TellError::Stopped) => return Err(TellError::Stopped.into()),
            Err(why) => refused = Some(why),
        }
    }
    match refused {
        // All candidates are busy, so queue the tell for the first candidate and let flow control
        // hold the tell.
        Some(TellError::Full) | None => {
            Ok(message.tell(group.actor(&view.members[first])?, sender, false)?)
        }
        Some(why) => Err(why.into()),
    }
}

/// Sends a tell to one member, waiting until any candidate has capacity.
pub(super) async fn send<M: Message + Sync>(group: &Group, message: &M) -> Result<(), AnyError> {
    match tell(group, message) {
        Err(AnyError::Tell(TellError::Full)) => Box::pin(send_to_first_ready(group, message)).await,
        Err(AnyError::Empty { .. }) => {
            Box::pin(when_known(group, now() + MEMBERS_TIMEOUT)).await;
            tell(group, message)
        }
        told => told,
    }
}

async fn send_to_first_ready<M: Message + Sync>(
    group: &Group,
    message: &M,
) -> Result<(), AnyError> {
    loop {
        let view = group.view();
        let first = view.next(group.turn.load(Ordering::Relaxed)).unwrap_or_default();
        let actors = view.following(first).filter_map(|it| group.actor(&view.members[it]).ok());
        let mut rooms: Vec<_> = actors.map(|actor| Box::pin(actor.room())).collect();
        match tell(group, message) {
            Err(AnyError::Tell(TellError::Full)) => {}
            told => return told,
        }
        let room =
            poll_fn(|cx| match rooms.iter_mut().any(|room| room.as_mut().poll(cx).is_ready()) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            });
        // The timeout also refreshes the member list.
        drop(timeout(POLL_INTERVAL, room).await);
    }
}

/// Tries the members one after another, until a member accepts the ask.
pub(super) async fn ask<M, R>(group: &Group, message: &M, wait: Duration) -> Result<R, AskAnyError>
where
    M: Question<R>,
{
    let (until, mut lost) = (now() + wait, LostAsk::default());
    let mut candidates = Candidates::new(group, until);
    loop {
        let member = candidates.next().await.map_err(|why| lost.or(why))?;
        let left = until.saturating_duration_since(now());
        match ask_one(group, &member, message, left).await {
            Ok(reply) => return Ok(reply),
            Err(why) if !left.is_zero() && may_ask_another(&why, group.repeats) => {
                lost.note(&why);
                candidates.pass_over(member, why);
            }
            // Report the caller's full timeout, because earlier attempts used part of the time.
            Err(AskError::Timeout(_)) => return Err(AskError::Timeout(wait).into()),
            Err(why) => return Err(lost.or(why.into())),
        }
    }
}

async fn ask_one<M, R>(
    group: &Group,
    member: &GroupMember,
    message: &M,
    wait: Duration,
) -> Result<R, AskError>
where
    M: Question<R>,
{
    let actor = group.actor(member)?;
    let _asking = member.asking();
    let named = |sender: &Arc<str>| actor.clone().sent_by_local(Arc::clone(sender));
    let named = group.sender.as_ref().map(named);
    let actor = named.as_ref().unwrap_or(actor);
    let asking = message.ask(actor, wait);
    if group.repeats { actor.unless_away(asking).await } else { asking.await }
}

/// Buffers a tell until a singleton is running again. Returns `Empty` for an ordinary group, which
/// has no standby nodes to wait for.
#[cold]
pub(super) fn wait<M: Message>(group: &Group, view: &View, message: &M) -> Result<(), AnyError> {
    let core = &group.core;
    let pending = &group.topic.pending;
    let can_wait = view.has_stand_ins || !pending.is_empty();
    let Some(groups) = group.groups.as_ref().filter(|_| can_wait) else {
        let (name, only) = (group.topic.name.to_string(), group.selector.to_string());
        return Err(AnyError::Empty { group: name, only });
    };
    if core.tasks.closing.is_cancelled() {
        return Err(TellError::Stopped.into());
    }
    let outbox = &core.settings.outbox;
    let limits = Limits { messages: outbox.max_frames, bytes: outbox.max_bytes };
    if pending.push((), message.buffer(group.sender.as_deref())?, limits)? {
        groups.serve_waiting(core, Arc::clone(&group.topic));
    }
    Ok(())
}

/// Waits until a node that has just joined its cluster has learned the members of the group.
async fn when_known(group: &Group, until: Instant) {
    if let Some(groups) = &group.groups {
        drop(timeout_at(until.into(), groups.states.when_ready(&group.core)).await);
    }
}

impl<'a> Candidates<'a> {
    fn new(group: &'a Group, until: Instant) -> Self {
        let changes = group.topic.changes.subscribe();
        Self { group, until, asked: Vec::new(), refused: None, changes, is_known: false }
    }

    /// Returns the next member to try, and waits if a member is expected soon.
    async fn next(&mut self) -> Result<Arc<GroupMember>, AskAnyError> {
        loop {
            let pending = &self.group.topic.pending;
            if !pending.is_empty() {
                // Earlier buffered tells must be sent first.
                drop(timeout_at(self.until.into(), pending.wait_until_empty()).await);
            }
            self.changes.borrow_and_update();
            let view = self.group.view();
            if let Some(member) = self.choose(&view) {
                return Ok(member);
            }
            if !self.may_come(&view).await {
                return Err(self.unanswered(&view));
            }
        }
    }

    fn choose(&self, view: &View) -> Option<Arc<GroupMember>> {
        let turn = self.group.turn.fetch_add(1, Ordering::Relaxed);
        let first = view.next(turn).unwrap_or_default();
        let places = view.following(first).chain(0..view.members.len());
        let is_new =
            |member: &&Arc<GroupMember>| !self.asked.iter().any(|it| Arc::ptr_eq(it, member));
        places.map(|it| &view.members[it]).find(is_new).cloned()
    }

    /// Waits for another member. Returns `false` if no further member is expected.
    async fn may_come(&mut self, view: &View) -> bool {
        // A replacement is expected soon, unless the failure was caused by the ask and not by a
        // departed member.
        let can_wait = match &self.refused {
            None => view.has_stand_ins,
            Some(why) => (view.has_stand_ins || self.group.repeats) && is_of_the_gone(why),
        };
        if can_wait && timeout_at(self.until.into(), self.changes.changed()).await.is_ok() {
            return true;
        }
        if self.refused.is_some() || self.is_known {
            return false;
        }
        when_known(self.group, self.until).await;
        self.is_known = true;
        true
    }

    /// Records that a member did not accept the ask.
    fn pass_over(&mut self, member: Arc<GroupMember>, why: AskError) {
        self.asked.push(member);
        self.refused = Some(why);
    }

    /// Returns the error for an ask that no member has answered.
    #[cold]
    fn unanswered(&mut self, view: &View) -> AskAnyError {
        let name = self.group.topic.name.to_string();
        match self.refused.take() {
            // If the last member was gone before processing the ask, report the lack of members
            // instead of that member's error.
            Some(why) if !is_of_the_gone(&why) || may_have_begun(&why) => why.into(),
            _ if view.has_stand_ins => AskAnyError::RunsNowhere { name },
            _ => AskAnyError::Empty { group: name, only: self.group.selector.to_string() },
        }
    }
}

/// Returns whether the ask may be retried at another member after this error. `repeats` means that
/// the message is idempotent.
fn may_ask_another(why: &AskError, repeats: bool) -> bool {
    if may_have_begun(why) {
        return repeats;
    }
    match why {
        AskError::Tell(TellError::Stopped | TellError::TooLarge { .. } | TellError::Codec(_)) => {
            false
        }
        AskError::Tell(_) | AskError::TooManyAsks { .. } | AskError::SelfAsk => true,
        // These failures may have occurred during processing, or while sending the reply.
        AskError::Failed(Reason::Panicked | Reason::TooLarge | Reason::OutboxFull) => false,
        AskError::Failed(_) => true,
        AskError::Unreached { .. }
        | AskError::Timeout(_)
        | AskError::ActorFailed(_)
        | AskError::Reply(_) => false,
    }
}

/// How long `send` waits for a node that has just joined to learn the members of the group.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a sender that waits for capacity checks the members, their links and the pending
/// queue.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
