//! Load balancing: chooses the group member for a message that any member can handle.
//!
//! ```text
//! tell: next or least busy member ── full ─▶ other candidates ── all full ─▶ queued for the first
//! ask:  next or least busy member ── certainly not processed ─▶ other members, once each
//! ```
//!
//! A singleton may temporarily have no running instance. Tells are then buffered until the
//! singleton starts, and asks wait behind the tells. The same applies to a group without a known
//! member until the node's first contact with its cluster.
//!
//! An ask is queued for a member only once the link to that member is up, unless no other member is
//! left. A member that has crashed unnoticed therefore delays the ask by a single dial.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::time::{sleep_until, timeout, timeout_at};

use super::topic::{Choice, GroupMember, PendingAskGuard, Target};
use super::view::View;
use super::{Group, RouteAskError, RouteError};
use crate::deterministic::watch;
use crate::event::Reason;
use crate::node::clock::{deadline_after, now};
use crate::node::{AskError, TellError};
use crate::service::first_contact::FirstContact;
use crate::service::routing::message::{Askable, Message};
use crate::service::routing::pending::Limits;
use crate::service::routing::retry::{IndeterminateAsk, is_receiver_gone, may_have_started};

/// The members that an ask may be sent to. Each member is tried at most once.
struct Candidates<'a> {
    group: &'a Group,
    deadline: Instant,
    tried: Vec<Arc<GroupMember>>,
    /// The member that was chosen last, if its link has come up since.
    connected: Option<Arc<GroupMember>>,
    /// The error of the latest attempt.
    last_error: Option<AskError>,
    changes: watch::Receiver<()>,
    /// Whether this node has had time to learn the members of the group.
    is_synchronized: bool,
}

/// Sends a tell to one member, without waiting.
pub(super) fn tell<M: Message>(group: &Group, message: &M) -> Result<(), RouteError> {
    if group.must_buffer() && !has_usable_member(group) {
        return Ok(buffer(group, Target::Any, message)?);
    }
    let view = group.view();
    let turn = group.round_robin().fetch_add(1, Ordering::Relaxed);
    // A singleton whose link is broken may have crashed, and would then restart elsewhere.
    let is_usable = |first: &usize| !view.has_standby_nodes || !view.members[*first].is_away();
    let Some(first) = view.next(turn).filter(is_usable) else {
        return tell_without_member(group, &view, Target::Any, message);
    };
    let sender = group.sender.as_deref();
    let mut last_error = None;
    for index in view.candidates(first) {
        let actor = group.actor(&view.members[index]);
        match actor.and_then(|actor| message.tell(actor, sender, true)) {
            Ok(()) => return Ok(()),
            Err(TellError::Stopped) => return Err(TellError::Stopped.into()),
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        // All candidates are busy, so queue the tell for the first candidate and let flow control
        // hold the tell.
        Some(TellError::Full) | None => {
            Ok(message.tell(group.actor(&view.members[first])?, sender, false)?)
        }
        Some(error) => Err(error.into()),
    }
}

/// Sends a tell to one member, waiting until any candidate has capacity.
pub(super) async fn send<M: Message + Sync>(group: &Group, message: &M) -> Result<(), RouteError> {
    if group.is_starting() {
        Box::pin(wait_for_any_member(group)).await;
    }
    if is_unknown(group) {
        Box::pin(wait_for_sync(group, now() + MEMBERS_TIMEOUT)).await;
        let missing = FirstContact::missing(&group.core);
        if let Some(why) = missing.filter(|_| is_unknown(group)) {
            return Err(RouteError::NoContact { why });
        }
    }
    match tell(group, message) {
        Err(RouteError::Tell(TellError::Full)) => {}
        result => return result,
    }
    Box::pin(send_to_first_ready(group, message)).await
}

async fn send_to_first_ready<M: Message + Sync>(
    group: &Group,
    message: &M,
) -> Result<(), RouteError> {
    loop {
        let view = group.view();
        let first = view.next(group.round_robin().load(Ordering::Relaxed)).unwrap_or_default();
        let actors =
            view.candidates(first).filter_map(|index| group.actor(&view.members[index]).ok());
        let mut waiters: Vec<_> =
            actors.map(|actor| Box::pin(actor.capacity_available())).collect();
        match tell(group, message) {
            Err(RouteError::Tell(TellError::Full)) => {}
            result => return result,
        }
        let capacity = poll_fn(|cx| {
            if waiters.iter_mut().any(|waiter| waiter.as_mut().poll(cx).is_ready()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        // The timeout also refreshes the member list.
        drop(timeout(POLL_INTERVAL, capacity).await);
    }
}

/// Tries the members one after another, until a member accepts the ask. Returns the reply, and a
/// guard that still counts the ask against that member.
pub(super) async fn ask<M, R>(
    group: &Group,
    message: &M,
    wait: Duration,
) -> Result<(R, PendingAskGuard), RouteAskError>
where
    M: Askable<R>,
{
    let deadline = deadline_after(wait);
    if group.is_starting() {
        Box::pin(wait_for_member_or_contact(group, deadline)).await?;
    }
    let groups = group.groups.as_ref().filter(|_| group.view().has_standby_nodes);
    let _counted = groups.and_then(|groups| groups.count_ask(&group.topic));
    let mut lost = IndeterminateAsk::default();
    let mut candidates = Candidates::new(group, deadline);
    loop {
        let member = candidates.next().await.map_err(|error| lost.or(error))?;
        let remaining = deadline.saturating_duration_since(now());
        let asking = member.track_ask();
        match ask_one(group, asking.member(), message, remaining).await {
            Ok(reply) => return Ok((reply, asking)),
            Err(error) if !remaining.is_zero() && may_retry(&error, group.repeats_lost_asks) => {
                lost.record(&error);
                candidates.skip(Arc::clone(asking.member()), error);
            }
            // Report the caller's full timeout, because earlier attempts used part of the time.
            Err(AskError::Timeout(_)) => return Err(AskError::Timeout(wait).into()),
            Err(error) => return Err(lost.or(error.into())),
        }
    }
}

pub(super) async fn ask_one<M, R>(
    group: &Group,
    member: &GroupMember,
    message: &M,
    wait: Duration,
) -> Result<R, AskError>
where
    M: Askable<R>,
{
    let actor = group.actor(member)?;
    let named = |sender: &Arc<str>| actor.clone().sent_by_local(Arc::clone(sender));
    let named = group.sender.as_ref().map(named);
    let actor = named.as_ref().unwrap_or(actor);
    let ask = message.ask(actor, wait);
    if group.repeats_lost_asks { actor.unless_unreachable(ask).await } else { ask.await }
}

/// Handles a tell for which `view` has no member. The tell is buffered if a member is expected.
#[cold]
pub(super) fn tell_without_member<M: Message>(
    group: &Group,
    view: &View,
    target: Target,
    message: &M,
) -> Result<(), RouteError> {
    if view.has_standby_nodes || FirstContact::is_imminent(&group.core) {
        return Ok(buffer(group, target, message)?);
    }
    let (name, only) = (group.topic.name.to_string(), group.selector.to_string());
    let missing = FirstContact::missing(&group.core).map(|why| RouteError::NoContact { why });
    Err(missing.unwrap_or(RouteError::Empty { group: name, only }))
}

/// Buffers a tell until a singleton is running again, or until this node's first contact with its
/// cluster.
#[cold]
pub(super) fn buffer<M: Message>(
    group: &Group,
    target: Target,
    message: &M,
) -> Result<(), TellError> {
    let core = &group.core;
    let groups = group.groups.as_ref().filter(|_| !core.tasks.closing.is_cancelled());
    let groups = groups.ok_or(TellError::Stopped)?;
    let outbox = &core.settings.outbox;
    let limits = Limits { messages: outbox.max_frames, bytes: outbox.max_bytes };
    let mut tell = message.buffer(group.sender.as_deref())?;
    if !group.view().has_standby_nodes {
        tell.choice = Some(Box::new(Choice { selector: group.selector.clone(), target }));
    }
    if group.topic.pending.push((), tell, limits)? {
        groups.spawn_flush(core, Arc::clone(&group.topic));
    }
    Ok(())
}

/// Waits for the first contact. Fails if the contact is still imminent at `deadline`.
pub(super) async fn wait_for_contact(
    group: &Group,
    deadline: Instant,
) -> Result<(), RouteAskError> {
    let is_late = timeout_at(deadline.into(), FirstContact::wait(&group.core)).await.is_err();
    match FirstContact::missing(&group.core) {
        Some(why) if is_late => Err(RouteAskError::NoContact { why }),
        _ if group.is_starting() => Err(AskError::from(TellError::Stopped).into()),
        _ => Ok(()),
    }
}

/// Like [`wait_for_contact`], but succeeds as soon as a member can be used.
async fn wait_for_member_or_contact(group: &Group, deadline: Instant) -> Result<(), RouteAskError> {
    drop(timeout_at(deadline.into(), wait_for_any_member(group)).await);
    if has_usable_member(group) { Ok(()) } else { wait_for_contact(group, deadline).await }
}

/// Waits until a member can be used, or the wait for the first contact has ended.
async fn wait_for_any_member(group: &Group) {
    let mut changes = group.topic.changes.subscribe();
    let member = async {
        loop {
            group.topic.pending.wait_until_empty().await;
            if has_usable_member(group) || changes.changed().await.is_err() {
                return;
            }
        }
    };
    let contact = async {
        // A member that has crashed unnoticed delays the first contact, but not this fetch.
        wait_for_sync(group, deadline_after(group.core.settings.association.give_up_after)).await;
        FirstContact::wait(&group.core).await;
    };
    tokio::select! { biased;
        () = member => {}
        () = FirstContact::wait(&group.core) => {}
        () = contact => {}
    }
}

/// Returns whether a member is known, and a message to it would overtake no buffered tell. The view
/// omits members whose nodes do not know this node yet, and might refuse the message.
fn has_usable_member(group: &Group) -> bool {
    group.topic.pending.is_empty() && !group.view().members.is_empty()
}

fn is_unknown(group: &Group) -> bool {
    let view = group.view();
    view.members.is_empty() && !view.has_standby_nodes
}

/// Waits until a node that has just joined its cluster has learned the members of the group.
pub(super) async fn wait_for_sync(group: &Group, deadline: Instant) {
    if let Some(groups) = &group.groups {
        drop(timeout_at(deadline.into(), groups.wait_for_sync(&group.core)).await);
    }
}

impl<'a> Candidates<'a> {
    fn new(group: &'a Group, deadline: Instant) -> Self {
        let changes = group.topic.changes.subscribe();
        Self {
            group,
            deadline,
            tried: Vec::new(),
            connected: None,
            last_error: None,
            changes,
            is_synchronized: false,
        }
    }

    /// Returns the next member to try, and waits if a member is expected soon.
    async fn next(&mut self) -> Result<Arc<GroupMember>, RouteAskError> {
        loop {
            let pending = &self.group.topic.pending;
            if !pending.is_empty() {
                // Earlier buffered tells must be sent first.
                drop(timeout_at(self.deadline.into(), pending.wait_until_empty()).await);
            }
            self.changes.mark_unchanged();
            let view = self.group.view();
            match self.connected.take().or_else(|| self.choose(&view)) {
                Some(member) if self.may_ask(&member, &view) => return Ok(member),
                Some(member) => Box::pin(self.connect(member, &view)).await?,
                None if self.wait_for_member(&view).await => {}
                None => return Err(self.unanswered_error(&view)),
            }
        }
    }

    /// Returns whether an ask may be queued for `member`. A queued ask cannot go to another member,
    /// so the member needs a link unless there is no alternative.
    fn may_ask(&self, member: &GroupMember, view: &View) -> bool {
        let is_last = || {
            !view.has_standby_nodes
                && view.members.iter().filter(|other| self.is_new(other)).nth(1).is_none()
        };
        self.group.actor(member).map_or(true, |actor| actor.peer().is_linked() || is_last())
    }

    /// Waits until `member` has a link, its dial has failed, or the group has changed.
    #[cold]
    async fn connect(
        &mut self,
        member: Arc<GroupMember>,
        view: &View,
    ) -> Result<(), RouteAskError> {
        let actor = self.group.actor(&member).map_err(AskError::from)?;
        let has_failed = tokio::select! { biased;
            () = self.group.core.tasks.closing.cancelled() => {
                return Err(AskError::from(TellError::Stopped).into());
            }
            is_linked = actor.peer().connect() => !is_linked,
            _ = self.changes.changed() => false,
            () = sleep_until(self.deadline.into()) => {
                return Err(AskError::Failed(Reason::Unreachable).into());
            }
        };
        // The only member of a singleton is dialled until the singleton moves.
        if has_failed && !view.has_standby_nodes {
            self.skip(member, AskError::Failed(Reason::Unreachable));
        } else if !has_failed && actor.peer().is_linked() {
            self.connected = Some(member);
        }
        Ok(())
    }

    fn is_new(&self, member: &Arc<GroupMember>) -> bool {
        !self.tried.iter().any(|tried| Arc::ptr_eq(tried, member))
    }

    fn choose(&self, view: &View) -> Option<Arc<GroupMember>> {
        let turn = self.group.round_robin().fetch_add(1, Ordering::Relaxed);
        let first = view.next(turn).unwrap_or_default();
        let indices = view.candidates(first).chain(0..view.members.len());
        indices.map(|index| &view.members[index]).find(|member| self.is_new(member)).cloned()
    }

    /// Waits for another member. Returns `false` if no further member is expected.
    async fn wait_for_member(&mut self, view: &View) -> bool {
        // A replacement is expected soon, unless the failure was caused by the ask and not by a
        // departed member.
        let can_wait = match &self.last_error {
            None => view.has_standby_nodes,
            Some(error) => {
                (view.has_standby_nodes || self.group.repeats_lost_asks) && is_receiver_gone(error)
            }
        };
        if can_wait && timeout_at(self.deadline.into(), self.changes.changed()).await.is_ok() {
            return true;
        }
        if self.last_error.is_some() || self.is_synchronized {
            return false;
        }
        wait_for_sync(self.group, self.deadline).await;
        self.is_synchronized = true;
        true
    }

    /// Records that a member did not accept the ask.
    fn skip(&mut self, member: Arc<GroupMember>, error: AskError) {
        self.tried.push(member);
        self.last_error = Some(error);
    }

    /// Returns the error for an ask that no member has answered.
    #[cold]
    fn unanswered_error(&mut self, view: &View) -> RouteAskError {
        let name = self.group.topic.name.to_string();
        match self.last_error.take() {
            // If the last member was gone before processing the ask, report the lack of members
            // instead of that member's error.
            Some(error) if !is_receiver_gone(&error) || may_have_started(&error) => error.into(),
            _ if view.has_standby_nodes => RouteAskError::RunsNowhere { name },
            _ => match FirstContact::missing(&self.group.core) {
                Some(why) => RouteAskError::NoContact { why },
                None => RouteAskError::Empty { group: name, only: self.group.selector.to_string() },
            },
        }
    }
}

/// Returns whether the ask may be retried at another member after this error. An ask that may have
/// been processed is retried only if `is_idempotent` is set.
fn may_retry(error: &AskError, is_idempotent: bool) -> bool {
    if may_have_started(error) {
        return is_idempotent;
    }
    match error {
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
