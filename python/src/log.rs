//! Log forwarding from `tracing` to Python's `logging` module.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Weak;

use parking_lot::Mutex;
use pyo3::prelude::*;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::port::{CompletionQueue, Port, Success};

/// The buffer of log events that Python has not yet taken.
struct Log {
    events: VecDeque<Entry>,
    /// The number of events dropped because the buffer was full.
    dropped: u64,
    /// The port of the event loop to notify when the buffer becomes non-empty.
    port: Weak<CompletionQueue>,
}

/// A log event: the Python log level, the module, and the message.
type Entry = (u8, &'static str, String);

static LOG: Mutex<Log> = Mutex::new(Log { events: VecDeque::new(), dropped: 0, port: Weak::new() });

/// Starts buffering log events at or above the Python log level `level`, for retrieval by
/// `take_log`.
///
/// If `port` is given, the port signals id 0 when events are available.
#[pyfunction]
pub(crate) fn log_to(port: Option<&Port>, level: u8) {
    if let Some(port) = port {
        LOG.lock().port = std::sync::Arc::downgrade(port.shared());
    }
    // Only the first call installs the subscriber. A subscriber that the application has already
    // installed takes precedence.
    drop(tracing::subscriber::set_global_default(ToPython { level }));
}

/// Takes the buffered events, and the number of events dropped since the last call.
#[pyfunction]
pub(crate) fn take_log() -> (Vec<Entry>, u64) {
    let mut log = LOG.lock();
    (log.events.drain(..).collect(), std::mem::take(&mut log.dropped))
}

struct ToPython {
    level: u8,
}

impl Subscriber for ToPython {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && python_level(*metadata.level()) >= self.level
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut text = EventText::default();
        event.record(&mut text);
        let metadata = event.metadata();
        let entry =
            (python_level(*metadata.level()), metadata.target(), text.message + &text.fields);
        let port = {
            let mut log = LOG.lock();
            if log.events.len() >= MAX_BUFFERED_EVENTS {
                log.dropped += 1;
                return;
            }
            log.events.push_back(entry);
            if log.events.len() == 1 { log.port.upgrade() } else { None }
        };
        if let Some(port) = port {
            port.put(0, Ok(Success::Nothing));
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

#[derive(Default)]
struct EventText {
    message: String,
    fields: String,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "message" => self.message.push_str(&format!("{value:?}")),
            name => self.fields.push_str(&format!(" {name}={value:?}")),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message.push_str(value),
            name => self.fields.push_str(&format!(" {name}={value}")),
        }
    }
}

/// Converts a `tracing` level to the numeric level of Python's `logging` module.
fn python_level(level: Level) -> u8 {
    match level {
        Level::ERROR => 40,
        Level::WARN => 30,
        Level::INFO => 20,
        Level::DEBUG => 10,
        Level::TRACE => 5,
    }
}

/// The maximum number of buffered events. Further events are dropped and counted.
const MAX_BUFFERED_EVENTS: usize = 1_000;
