//! Log capture: records the log output of nodes as text.

use std::fmt::{Debug, Write};
use std::sync::{Arc, LazyLock, Mutex};

use tellwire::diagnostic::Code;
use tracing::field::{Field, Visit};
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, span};

/// Installs `subscriber` for the current thread until the guard is dropped.
pub(crate) fn set_thread_subscriber(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    // While only a single subscriber exists, the first thread to reach a call site decides for all
    // threads whether the call site is enabled. A second subscriber prevents this.
    static SECOND_SUBSCRIBER: LazyLock<Dispatch> =
        LazyLock::new(|| Dispatch::new(NoSubscriber::new()));
    LazyLock::force(&SECOND_SUBSCRIBER);
    tracing::subscriber::set_default(subscriber)
}

/// Captures the current thread's log output until dropped.
pub(crate) struct Log {
    lines: Lines,
    _guard: DefaultGuard,
}

#[derive(Debug, Clone)]
struct Lines(Arc<Mutex<String>>, Level);

impl Log {
    /// Starts capturing warnings and errors.
    pub(crate) fn start() -> Self {
        Self::with_level(Level::WARN)
    }

    /// Starts capturing events at `level` and all more severe levels.
    pub(crate) fn with_level(level: Level) -> Self {
        let lines = Lines(Arc::default(), level);
        let _guard = set_thread_subscriber(lines.clone());
        Self { lines, _guard }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.0.lock().expect("the lock is not poisoned").clone()
    }

    /// Returns the lines whose `code` field is `code`.
    #[allow(dead_code, reason = "each test binary uses only part of this file")]
    pub(crate) fn lines_with(&self, code: Code) -> Vec<String> {
        let field = format!(" code={code} ");
        self.text().lines().filter(|line| line.contains(&field)).map(str::to_owned).collect()
    }
}

impl Visit for Lines {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let mut lines = self.0.lock().expect("the lock is not poisoned");
        write!(lines, "{field}={value:?} ").expect("writing to a string cannot fail");
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= self.1
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut self.clone());
        self.0.lock().expect("the lock is not poisoned").push('\n');
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}
