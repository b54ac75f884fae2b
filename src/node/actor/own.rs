//! An actor's own messages: the ticks of its timers, and the outputs of its pipes.
//!
//! These messages never enter the mailbox. They wait here until the actor is ready, so none of them
//! can reach the state that follows a restart.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;

use super::attachments::Attachments;
use super::effect_error::check_name;
use super::pipes::Pipes;
use super::timers::{TimerChange, TimerMessage, Timers};
use super::{Context, EffectError};
use crate::event::{DeadLetter, Reason};
use crate::node::clock::sleep_until;
use crate::node::core::Core;
use crate::node::schedule::panics::discard;
use crate::time::Schedule;

/// The timers, the pipes and the attachments of an ordinary actor.
#[derive(Default)]
pub(super) struct Own {
    pub(super) timers: Timers,
    /// The functions that make the messages of timers with a value, by the timer's name. The mutex
    /// only keeps `Context` `Sync`.
    makers: Mutex<BTreeMap<Box<str>, Maker>>,
    pub(super) pipes: Option<Pipes>,
    pub(super) attachments: Attachments,
    /// Timers and pipes take turns, so that neither starves the other.
    is_turn_of_timers: bool,
}

/// A message from a timer or a pipe.
pub(super) enum OwnMessage {
    Encoded(TimerMessage),
    Value(Value),
    /// A piped future, or the function that makes a timer's message, has panicked.
    Panic,
}

/// A value of the actor's mailbox type.
pub(super) type Value = Box<dyn Any + Send>;

type Maker = Box<dyn FnMut() -> Option<Value> + Send>;

impl Context {
    /// Starts a timer for an actor whose mailbox type is `T`. Each tick calls `make` for its
    /// message, and `None` ends the timer.
    pub(crate) fn start_timer_as<T: Send + 'static>(
        &mut self,
        name: &str,
        schedule: Schedule,
        mut make: impl FnMut() -> Option<T> + Send + 'static,
    ) -> Result<(), EffectError> {
        check_name(name)?;
        self.control_for::<T>()?;
        // The timer's message only names its maker.
        let payload = name.as_bytes().into();
        let message = TimerMessage { message_type: TypeId::of::<Maker>(), codec: "", payload };
        self.add_timer(name, &schedule, message)?;
        let maker: Maker = Box::new(move || make().map(|message| Box::new(message) as Value));
        self.own.get_or_insert_default().makers.get_mut().insert(name.into(), maker);
        Ok(())
    }

    /// Returns whether there is anything to [end](Self::end_dependents).
    pub(super) fn has_dependents(&self) -> bool {
        self.own.is_some() || self.has_children()
    }

    /// Ends the timers, the pipes and the children. If the future is dropped, another call
    /// continues.
    pub(super) async fn end_dependents(&mut self) {
        let unfinished = self.pipes().map_or(0, Pipes::abandon);
        if self.core.is_finishing() {
            for _ in 0..unfinished {
                self.report_lost(
                    Reason::ActorStopped,
                    "the node shut down before a pipe completed",
                );
            }
        }
        if let Some(pipes) = self.pipes() {
            pipes.cancel().await;
        }
        if let Some(own) = self.own.take() {
            for maker in own.makers.into_inner().into_values() {
                discard(maker);
            }
        }
        self.stop_children().await;
    }

    fn pipes(&mut self) -> Option<&mut Pipes> {
        self.own.as_mut()?.pipes.as_mut()
    }

    /// Reports a message that has no sender to notify as a dead letter.
    pub(super) fn report_lost(&self, reason: Reason, detail: &str) {
        self.core.observers.dead_letter(reason, 1, || {
            let mut letter = DeadLetter::new(reason);
            letter.target = Some(self.path.clone());
            letter.detail = Some(detail.to_owned());
            letter
        });
    }
}

impl Own {
    pub(super) fn change_timers(&mut self, change: TimerChange) {
        self.makers.get_mut().remove(change.name());
        self.timers.apply(change);
    }

    /// Notes that the actor has handled a message, which may have been the output of its last pipe.
    pub(super) fn finish_message(&mut self) {
        self.pipes.take_if(|pipes| pipes.len() == 0);
    }

    pub(super) fn is_due(&mut self) -> bool {
        self.pipes.as_mut().is_some_and(Pipes::has_output) || self.timers.is_due()
    }

    /// Waits until a message is due. Cancel safe.
    pub(super) async fn due(&mut self) {
        let tick = sleep_until(self.timers.next_due());
        let Some(pipes) = &mut self.pipes else { return tick.await };
        tokio::select! { biased;
            () = pipes.output_ready() => {}
            () = tick => {}
        }
    }

    /// Takes a message that is due, if there still is one.
    pub(super) fn pop(&mut self, core: &Core) -> Option<OwnMessage> {
        if core.is_finishing() {
            self.timers = Timers::default();
        }
        self.is_turn_of_timers = !self.is_turn_of_timers;
        if self.is_turn_of_timers {
            self.pop_tick(core).or_else(|| self.pipes.as_mut()?.pop())
        } else {
            self.pipes.as_mut().and_then(Pipes::pop).or_else(|| self.pop_tick(core))
        }
    }

    fn pop_tick(&mut self, core: &Core) -> Option<OwnMessage> {
        let tick = self.timers.pop_due(&core.clock)?;
        if tick.message_type != TypeId::of::<Maker>() {
            return Some(OwnMessage::Encoded(tick));
        }
        let name = std::str::from_utf8(&tick.payload).ok()?;
        let make = self.makers.get_mut().get_mut(name)?;
        let Ok(value) = catch_unwind(AssertUnwindSafe(make)) else {
            return Some(OwnMessage::Panic);
        };
        if value.is_none() || !self.timers.contains(name) {
            self.change_timers(TimerChange::Cancel(name.into()));
        }
        value.map(OwnMessage::Value)
    }
}
