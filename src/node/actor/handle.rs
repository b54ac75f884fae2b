//! The handle of a running actor, and the state that the handle shares with the actor's task.

use std::any::TypeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::children::Children;
use crate::node::error::TellError;
use crate::node::gate::{Pass, PassSlot};
use crate::node::lineage::Lineage;
use crate::node::mailbox::bounded::{MailboxSender, WeakMailbox};
use crate::node::mailbox::directory::{MessageOrigin, RegistrationState};
use crate::node::mailbox::{Delivery, Envelope, Mailbox, Refused};
use crate::path::ActorPath;

/// A handle to a spawned actor. Dropping the handle leaves the actor running.
#[derive(Debug)]
pub struct LocalActor {
    path: ActorPath,
    pub(super) control: Arc<Control>,
    /// A token that is cancelled when the adapted framework actor has stopped, or `None` if there
    /// is no adapted actor.
    stopped: Option<CancellationToken>,
    /// A token that is cancelled when the adapted framework actor has started, or `None` if there
    /// is no adapted actor.
    started: Option<CancellationToken>,
}

/// The state that an actor's task shares with its context and its handles.
pub(super) struct Control {
    /// Whether a stop is requested, which the task can check without a lock.
    pub(super) is_stop_requested: AtomicBool,
    pub(super) stop_requested: Notify,
    /// Whether the actor's task has ended.
    pub(super) has_stopped: AtomicBool,
    pub(super) stopped: Notify,
    /// Whether the actor stops because it, or the adapted framework actor, has panicked.
    pub(super) has_panicked: AtomicBool,
    /// Whether a piped future is pending, or its output has not been handled.
    pub(super) has_pipes: AtomicBool,
    /// Interrupts the actor even in the middle of a message, as the shutdown of the node does.
    pub(super) interrupted: CancellationToken,
    /// The pass of a singleton's actor or of its descendant, which runs only while the node has a
    /// lease.
    pub(super) pass: PassSlot,
    pub(super) registration: Arc<RegistrationState>,
    pub(super) mailbox: WeakMailbox,
    /// The message types that the actor accepts.
    pub(super) accepted: Box<[TypeId]>,
    /// The children of the actor's current start.
    pub(super) children: Mutex<Option<Arc<Children>>>,
}

/// A guard that completes [`LocalActor::stopped`] when dropped.
pub(super) struct StoppedGuard(pub(super) Arc<Control>);

impl LocalActor {
    pub(super) fn new(path: ActorPath, control: Arc<Control>) -> Self {
        Self { path, control, stopped: None, started: None }
    }

    /// Returns the actor's full path, including the node's address.
    #[must_use]
    pub fn path(&self) -> &ActorPath {
        &self.path
    }

    /// Stops the actor after its current message. Messages that remain in the mailbox become dead
    /// letters.
    pub fn stop(&self) {
        self.control.is_stop_requested.store(true, Ordering::Release);
        self.control.stop_requested.notify_one();
    }

    /// Waits until the actor has stopped, for any reason.
    ///
    /// By then, the actor's children have stopped, its [stop hook](super::Actor::on_stop) has
    /// ended, its path is free, and its state has been dropped.
    ///
    /// This method is cancel safe.
    pub async fn stopped(&self) {
        if let Some(stopped) = &self.stopped {
            return stopped.cancelled().await;
        }
        // The future is created before the check, so that it cannot miss the notification.
        let stopped = self.control.stopped.notified();
        if !self.control.has_stopped.load(Ordering::SeqCst) {
            stopped.await;
        }
    }

    /// Returns the number of the actor's registration.
    pub(crate) fn registration(&self) -> u64 {
        self.control.registration.number
    }

    /// Returns whether a piped future is pending, or its output has not been handled.
    pub(crate) fn has_pipes(&self) -> bool {
        self.control.has_pipes.load(Ordering::Acquire)
    }

    /// Puts a value of the actor's mailbox type into the mailbox.
    pub(crate) fn tell_as<T: Send + 'static>(&self, message: T) -> Result<(), TellError> {
        match self.mailbox()?.try_deliver(self.delivery(message)) {
            Ok(()) => Ok(()),
            Err(Refused::Full(_) | Refused::Overflow(_)) => Err(TellError::Full),
            Err(Refused::Gone(_)) => Err(TellError::Stopped),
        }
    }

    /// Like [`tell_as`](Self::tell_as), but waits while the mailbox is full.
    pub(crate) async fn send_as<T: Send + 'static>(&self, message: T) -> Result<(), TellError> {
        let mut delivery = self.delivery(message);
        loop {
            // The sender is dropped before the wait, because it keeps the mailbox open.
            let room = {
                let mailbox = self.mailbox()?;
                delivery = match mailbox.try_deliver(delivery) {
                    Ok(()) => return Ok(()),
                    Err(Refused::Full(delivery) | Refused::Overflow(delivery)) => delivery,
                    Err(Refused::Gone(_)) => return Err(TellError::Stopped),
                };
                mailbox.room()
            };
            room.ok_or(TellError::Full)?.await;
        }
    }

    fn delivery<T>(&self, message: T) -> Delivery<T> {
        let is_own = Lineage::includes(&self.path);
        Delivery::new(message, Envelope { is_own, ..Envelope::default() })
    }

    fn mailbox<T: Send + 'static>(&self) -> Result<MailboxSender<T>, TellError> {
        let is_open = self.control.registration.is_open_to(MessageOrigin::ThisNode);
        self.control.mailbox.upgrade().filter(|_| is_open).ok_or(TellError::Stopped)
    }

    /// Returns the actor's running children, their children, and so on.
    pub(crate) fn descendants(&self) -> Vec<Self> {
        let mut found = self.children();
        let below: Vec<_> = found.iter().flat_map(Self::descendants).collect();
        found.extend(below);
        found
    }

    pub(super) fn children(&self) -> Vec<Self> {
        let children = self.control.children.lock().clone();
        children.map(|children| children.running()).unwrap_or_default()
    }

    /// Lets the actor and its descendants run only while the gate is open for `pass`.
    pub(crate) fn require_pass(&self, pass: Pass) {
        self.control.pass.set(pass);
        for child in self.children() {
            child.require_pass(pass);
        }
    }

    /// Stops the actor at its next await point. The current message becomes a dead letter too.
    pub(crate) fn interrupt(&self) {
        self.stop();
        self.control.interrupted.cancel();
    }

    /// Stops the actor because the adapted framework actor has panicked.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn stop_after_panic(&self) {
        self.control.has_panicked.store(true, Ordering::Release);
        self.stop();
    }

    /// Waits until a stop is requested. The method also works after the actor has ended, for an
    /// adapted actor that keeps running.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) async fn stop_requested(&self) {
        while !self.control.is_stop_requested.load(Ordering::Acquire) {
            self.control.stop_requested.notified().await;
        }
    }

    /// Returns a token that is cancelled when the actor has started, or `None` if the actor has
    /// already started.
    pub(crate) fn starting(&self) -> Option<CancellationToken> {
        self.started.clone().filter(|started| !started.is_cancelled())
    }

    /// Returns another handle to the same actor.
    pub(super) fn duplicate(&self) -> Self {
        let stopped = self.stopped.clone();
        Self { stopped, ..Self::new(self.path.clone(), Arc::clone(&self.control)) }
    }

    /// Returns another handle to the same actor. The new handle regards the actor as started and as
    /// stopped when the respective token is cancelled.
    #[cfg(any(feature = "actix", feature = "kameo", feature = "ractor", feature = "tower"))]
    pub(crate) fn with_lifecycle(
        &self,
        started: CancellationToken,
        stopped: CancellationToken,
    ) -> Self {
        Self { stopped: Some(stopped), started: Some(started), ..self.duplicate() }
    }
}

impl Drop for StoppedGuard {
    fn drop(&mut self) {
        self.0.has_stopped.store(true, Ordering::SeqCst);
        self.0.stopped.notify_waiters();
    }
}

debug_by!(Control, |control| control.registration);
