//! The effects of a Python handler, which are staged when the handler has returned.

use std::time::{Duration, SystemTime};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use tellwire::bindings::{ContextExt, EncodedRequest, PublishExt};
use tellwire::entity::{self, TaskId};
use tellwire::node::{Context, Encoded};
use tellwire::{BoxError, time};

/// A wire name and a payload.
#[derive(FromPyObject)]
pub(crate) struct Message(String, Vec<u8>);

impl From<Message> for Encoded {
    fn from(Message(wire_name, payload): Message) -> Self {
        Self { wire_name, payload }
    }
}

/// The fields of `tellwire.Limit`.
#[derive(FromPyObject)]
pub(crate) struct Limit(String, Option<u32>, Option<(u32, Duration)>);

impl From<Limit> for entity::Limit {
    fn from(Limit(key, concurrency, rate): Limit) -> Self {
        let limit = concurrency.into_iter().fold(Self::per(key), Self::concurrency);
        rate.into_iter().fold(limit, |limit, (starts, period)| limit.rate(starts, period))
    }
}

/// A call on the context of an entity.
#[pyclass(frozen, from_py_object)]
#[derive(Clone)]
pub(crate) struct Effect(Action);

#[derive(Clone)]
enum Action {
    SetReminder { name: String, schedule: time::Schedule, message: Encoded },
    CancelReminder(String),
    Post { kind: String, key: String, time: Option<SystemTime>, message: Encoded },
    Request { kind: String, key: String, request: EncodedRequest },
    StartTask(TaskId, EncodedRequest, Option<entity::Limit>),
    CancelTask(TaskId),
    Publish { group: String, message: Encoded },
    Forget,
}

#[pymethods]
impl Effect {
    #[staticmethod]
    fn set_reminder(name: String, schedule: Schedule, message: Message) -> Self {
        Self(Action::SetReminder { name, schedule: schedule.0, message: message.into() })
    }

    #[staticmethod]
    fn cancel_reminder(name: String) -> Self {
        Self(Action::CancelReminder(name))
    }

    #[staticmethod]
    fn post(kind: String, key: String, message: Message, since_epoch: Option<Duration>) -> Self {
        let time = since_epoch.map(|time| SystemTime::UNIX_EPOCH + time);
        Self(Action::Post { kind, key, time, message: message.into() })
    }

    #[staticmethod]
    fn request(kind: String, key: String, message: Message, then: Message) -> Self {
        Self(Action::Request { kind, key, request: request(message, then) })
    }

    #[staticmethod]
    fn start_task(
        task: &str,
        message: Message,
        then: Message,
        limit: Option<Limit>,
    ) -> PyResult<Self> {
        Ok(Self(Action::StartTask(task_id(task)?, request(message, then), limit.map(Into::into))))
    }

    #[staticmethod]
    fn cancel_task(task: &str) -> PyResult<Self> {
        Ok(Self(Action::CancelTask(task_id(task)?)))
    }

    #[staticmethod]
    fn publish(group: String, message: Message) -> Self {
        Self(Action::Publish { group, message: message.into() })
    }

    #[staticmethod]
    fn forget() -> Self {
        Self(Action::Forget)
    }
}

impl Effect {
    pub(crate) fn stage(self, cx: &mut Context) -> Result<(), BoxError> {
        let staged = match self.0 {
            Action::SetReminder { name, schedule, message } => {
                cx.set_reminder_encoded(&name, schedule, message)
            }
            Action::CancelReminder(name) => cx.cancel_reminder(&name),
            Action::Post { kind, key, time, message } => {
                cx.post_encoded(&cx.resolve_entity(&kind, &key), time, message)
            }
            Action::Request { kind, key, request } => {
                cx.request_encoded(&cx.resolve_entity(&kind, &key), request)
            }
            Action::StartTask(task, request, None) => cx.start_task_encoded(&task, request),
            Action::StartTask(task, request, Some(limit)) => {
                cx.start_limited_task_encoded(&task, request, &limit)
            }
            Action::CancelTask(task) => cx.cancel_task(task),
            Action::Publish { group, message } => {
                return Ok(cx.publish_encoded(&group, &message.wire_name, &message.payload)?);
            }
            Action::Forget => {
                cx.forget_encoded();
                Ok(())
            }
        };
        Ok(staged?)
    }
}

/// When a reminder fires.
#[pyclass(frozen, from_py_object)]
#[derive(Clone)]
pub(crate) struct Schedule(time::Schedule);

#[pymethods]
impl Schedule {
    #[staticmethod]
    fn after(delay: Duration) -> Self {
        Self(time::Schedule::after(delay))
    }

    #[staticmethod]
    fn at(since_epoch: Duration) -> Self {
        Self(time::Schedule::at(SystemTime::UNIX_EPOCH + since_epoch))
    }

    #[staticmethod]
    fn every(period: Duration) -> Self {
        Self(time::Schedule::every(period))
    }

    #[staticmethod]
    fn cron(expression: &str, zone: &str) -> PyResult<Self> {
        let schedule = time::Schedule::cron(expression, zone);
        schedule.map(Self).map_err(|error| PyValueError::new_err(error.to_string()))
    }

    /// Returns the occurrence after `time`. Both times count from the Unix epoch.
    fn following(&self, time: Duration) -> Option<Duration> {
        let next = self.0.occurrences(SystemTime::UNIX_EPOCH + time, 1).nth(1)?;
        next.duration_since(SystemTime::UNIX_EPOCH).ok()
    }
}

fn request(message: Message, then: Message) -> EncodedRequest {
    let accepted = vec!["messagepack:".to_owned(), "json:".to_owned()];
    EncodedRequest { message: message.into(), then: then.into(), accepted }
}

fn task_id(text: &str) -> PyResult<TaskId> {
    let invalid = || PyValueError::new_err("invalid task ID; expected the result of `start_task`");
    TaskId::parse(text).ok_or_else(invalid)
}
