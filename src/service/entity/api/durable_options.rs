//! The builder options for events, reminders and posts.

use std::any::TypeId;
use std::sync::Arc;
use std::time::Duration;

use super::builder::EntitiesBuilder;
use crate::backoff::Backoff;
use crate::codec::RemoteMessage;
use crate::node::{Actor, EffectError};
use crate::service::entity::error::EntitiesError;
use crate::service::entity::ids::check_key;
use crate::service::entity::runtime::stored::dispatcher::DeliveryOptions;
use crate::service::entity::storage::collections::DeclaredCollection;
use crate::service::entity::storage::declared::Declared;
use crate::service::journal::{Emitter, Journal, Store};
use crate::time::Schedule;

/// The options of a kind that require a store.
#[derive(Default)]
pub(crate) struct DurableOptions {
    pub(crate) journals: Vec<Emitter>,
    pub(crate) delivery: DeliveryOptions,
    /// The key, message type and manifest of each declared schedule.
    scheduled_types: Vec<(Arc<str>, TypeId, &'static str)>,
    /// The key of the first invalid schedule, and the reason.
    invalid_schedule: Option<(String, String)>,
    /// The name of the first invalid index, and the reason.
    pub(super) invalid_index: Option<(String, String)>,
    pub(super) collections: Vec<DeclaredCollection>,
    /// The name of the first invalid collection, and the reason.
    pub(super) invalid_collection: Option<(String, String)>,
    pub(super) is_readable: bool,
    pub(super) is_editable: bool,
}

impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
    /// Registers the journal to which [`Context::emit`](crate::node::Context::emit) appends events
    /// of type `E`. The journal must be in the kind's store.
    ///
    /// A later call for the same type replaces the journal.
    pub fn emits<E: RemoteMessage>(mut self, journal: &Journal<E>) -> Self {
        self.options.durable.journals.retain(|journal| journal.event_type != TypeId::of::<E>());
        self.options.durable.journals.push(Emitter::new(journal));
        self
    }

    /// Sends `message` to the entity `key` on a recurring schedule: a job for the whole cluster.
    ///
    /// The schedule behaves like a [reminder](crate::node::Context::set_reminder) that the entity
    /// need not set. Each occurrence takes effect once, regardless of the number of hosts, and a
    /// restart keeps the due time. The schedule belongs to the program instead of the entity's
    /// state, and therefore survives [`forget`](crate::node::Context::forget). All hosts should
    /// declare the same schedules, and each key can have one.
    ///
    /// To change or remove a schedule, deploy hosts that declare the new schedule or none. A
    /// schedule runs as long as any host declares it, and `explain` reports hosts that differ.
    pub fn schedule<M: RemoteMessage>(
        mut self,
        key: &str,
        schedule: Schedule,
        message: &M,
    ) -> Self {
        let options = &mut self.options.durable;
        let declared = if let Err(error) = check_key(key) {
            Err(error.to_string())
        } else if schedule.recurrence().is_none() {
            Err("it does not recur; use `Schedule::every` or `Schedule::cron`".to_owned())
        } else if options.delivery.schedules.contains_key(key) {
            Err("the key already has a schedule; use a separate key for each job".to_owned())
        } else {
            Declared::new(self.options.node.core(), schedule, message)
                .map_err(|error| error.to_string())
        };
        match declared {
            Ok(declared) => _ = options.delivery.schedules.insert(key.into(), declared),
            Err(reason) => _ = options.invalid_schedule.get_or_insert((key.to_owned(), reason)),
        }
        options.scheduled_types.push((key.into(), TypeId::of::<M>(), M::MANIFEST));
        self
    }

    /// Sets how often a reminder or post is attempted before it is parked. A request or a task ends
    /// with [`GaveUp`](crate::entity::GaveUp) instead. The minimum is 1.
    ///
    /// The default is 370, which takes about 45 minutes with the backoff of 0.1 s to 10 s. A
    /// recurring reminder skips to its next occurrence instead, unless the host cannot parse its
    /// schedule. A commit that the store refuses counts as an attempt, but an outage does not.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.options.durable.delivery.max_attempts = attempts.max(1);
        self
    }

    /// Sets the backoff between the attempts of a reminder, post, request or task. The defaults are
    /// 0.1 s and 10 s.
    ///
    /// The delay starts at `first`, and doubles after each failure up to `max`. Each delay is
    /// randomly shortened by up to half. Both values are limited to the range from 1 ms to a year.
    pub fn retry_delay(mut self, first: Duration, max: Duration) -> Self {
        let [first, max] = [first, max].map(|delay| delay.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY));
        self.options.durable.delivery.backoff = Backoff::new(first, max);
        self
    }

    /// Sets how long the reply to [`ask_once`](crate::entity::EntityRef::ask_once) is stored. The
    /// default is 24 hours.
    ///
    /// A reply is kept at least until the timeout of its call, and is deleted within about a minute
    /// of its expiry. A repeated ID then runs the handler again.
    ///
    /// A newly started host deletes no replies for five minutes, or for its shortest `keep_replies`
    /// if that is less, which leaves time to correct a wrong clock.
    pub fn keep_replies(mut self, time: Duration) -> Self {
        self.options.durable.delivery.keep_replies = time;
        self
    }

    /// Fails a turn that grows the encoded state beyond `bytes`. By default, there is no limit.
    ///
    /// A state that is already larger still accepts the turns that do not enlarge it, and edits are
    /// exempt. To keep all states [`readable`](Self::readable), choose a limit at least 2 KiB below
    /// `inbound.max_message`.
    pub fn max_state_bytes(mut self, bytes: usize) -> Self {
        self.options.turns.max_state_bytes = Some(bytes);
        self
    }

    /// Sets how many entities on this node may handle stored messages at the same time, or how many
    /// tasks may run. The default is 256, and the minimum is 1.
    ///
    /// The limit keeps a backlog from overwhelming the node or the services that handlers call.
    pub fn max_in_flight(mut self, entities: usize) -> Self {
        self.options.durable.delivery.max_in_flight = entities.max(1);
        self
    }

    /// Sets how long a graceful stop waits for the running attempts of a kind of tasks. The host
    /// starts no further attempts meanwhile. The setting has no effect on a kind of entities.
    ///
    /// The attempts that remain are dropped and run again on another host, which does not count as
    /// a failure. By default, and at most, a stop waits for half of its deadline.
    pub fn stop_timeout(mut self, time: Duration) -> Self {
        self.options.turns.stop_timeout = Some(time);
        self
    }
}

impl DurableOptions {
    /// Validates the options against the kind's store and the message types that it accepts.
    pub(crate) fn check(
        &self,
        kind: &str,
        store: Option<&Store>,
        accepts: impl Fn(TypeId) -> bool,
    ) -> Result<(), EntitiesError> {
        let kind = kind.to_owned();
        if let Some((name, reason)) = self.invalid_index.clone() {
            return Err(EntitiesError::Index { kind, name, reason });
        }
        if let Some((name, reason)) = self.invalid_collection.clone() {
            return Err(EntitiesError::Collection { kind, name, reason });
        }
        let is_used = self.is_readable
            || !self.collections.is_empty()
            || !self.journals.is_empty()
            || !self.scheduled_types.is_empty();
        let Some(store) = store else {
            return if is_used { Err(EntitiesError::NotKept { kind }) } else { Ok(()) };
        };
        if let Some(journal) = self.journals.iter().find(|journal| !journal.is_in(store)) {
            return Err(EntitiesError::OtherStore { kind, journal: journal.name().to_string() });
        }
        let unaccepted = self.scheduled_types.iter().find(|(_, message, _)| !accepts(*message));
        let unaccepted = unaccepted.map(|(key, _, manifest)| {
            (key.to_string(), EffectError::NotAccepted { manifest }.to_string())
        });
        match self.invalid_schedule.clone().or(unaccepted) {
            Some((key, reason)) => Err(EntitiesError::Schedule { kind, key, reason }),
            None => Ok(()),
        }
    }
}

const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(365 * 24 * 3_600);
