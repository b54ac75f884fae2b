//! Logging of persistent problems: a line when a problem starts, periodic reminders, and a line
//! when the problem is resolved.

use std::time::Duration;

use tokio::time::Instant;
use tracing::field::display;

use super::Throttle;
use crate::diagnostic::{Code, Diagnostic};

/// An active problem, and the state of its logging.
#[derive(Debug)]
pub(crate) struct Condition {
    diagnostic: Diagnostic,
    since: Instant,
    last_raised: Instant,
    last_logged: Option<Instant>,
    /// Whether the current message has been logged.
    is_announced: bool,
    /// Whether the problem has recurred so often that the next occurrence would not be logged.
    is_flapping: bool,
}

impl Condition {
    /// Creates a condition and logs its start.
    pub(crate) fn start(diagnostic: Diagnostic, throttle: &Throttle) -> Self {
        let now = Instant::now();
        let mut condition = Self {
            diagnostic,
            since: now,
            last_raised: now,
            last_logged: None,
            is_announced: false,
            is_flapping: false,
        };
        condition.log(throttle);
        condition
    }

    /// Starts, updates or resolves the condition in `slot` to match `diagnostic`.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) fn set(
        slot: &mut Option<Self>,
        diagnostic: Option<Diagnostic>,
        throttle: &Throttle,
    ) {
        match (diagnostic, &mut *slot) {
            (Some(diagnostic), Some(active)) => _ = active.repeat(diagnostic, throttle),
            (Some(diagnostic), None) => *slot = Some(Self::start(diagnostic, throttle)),
            (None, _) => {
                if let Some(condition) = slot.take() {
                    condition.log_end();
                }
            }
        }
    }

    pub(crate) fn diagnostic(&self) -> &Diagnostic {
        &self.diagnostic
    }

    pub(crate) fn last_raised(&self) -> Instant {
        self.last_raised
    }

    /// Records that the problem persists. Logs a changed message, or a reminder if a reminder is
    /// due. Returns whether a line was logged.
    pub(crate) fn repeat(&mut self, diagnostic: Diagnostic, throttle: &Throttle) -> bool {
        self.is_announced &= diagnostic.message == self.diagnostic.message;
        self.diagnostic = diagnostic;
        self.last_raised = Instant::now();
        self.log(throttle)
    }

    /// Logs the end of the problem, if its start was logged.
    pub(crate) fn log_end(&self) {
        if self.last_logged.is_some() {
            let Diagnostic { code, subject, message, .. } = &self.diagnostic;
            let subject = (!subject.name.is_empty()).then(|| display(&subject.name));
            let reason = display(message);
            let duration = self.since.elapsed();
            if self.is_flapping && duration < MIN_REMINDER {
                // The next occurrence will be suppressed, so the last line must not claim that the
                // problem is resolved.
                let title = code.title();
                tracing::warn!(
                    %code,
                    subject,
                    reason,
                    "intermittent problem, not logged again for a minute: {title}"
                );
            } else {
                tracing::info!(%code, subject, reason, ?duration, "resolved: {}", code.title());
            }
        }
    }

    fn log(&mut self, throttle: &Throttle) -> bool {
        let Diagnostic { code, subject, cause, message, detail, .. } = &self.diagnostic;
        let admitted = match self.last_logged.filter(|_| self.is_announced) {
            // The interval doubles with each reminder.
            Some(at) if at.elapsed() < (at - self.since).clamp(MIN_REMINDER, MAX_REMINDER) => None,
            Some(_) => throttle.admit(),
            None => throttle.admit_up_to(MAX_STARTS_PER_MINUTE, (code, subject, message)),
        };
        let Some(held_back) = admitted else { return false };
        self.is_flapping = throttle.lines_of((code, subject, message)) >= MAX_STARTS_PER_MINUTE;
        let subject = (!subject.name.is_empty()).then(|| display(&subject.name));
        let cause = cause.map(display);
        let reason = display(message);
        let detail = detail.as_ref().map(display);
        if *code == Code::NodeAcceptFailed {
            tracing::error!(%code, subject, cause, reason, detail, held_back, "{}", code.title());
        } else {
            tracing::warn!(%code, subject, cause, reason, detail, held_back, "{}", code.title());
        }
        self.last_logged = Some(Instant::now());
        self.is_announced = true;
        true
    }
}

/// The maximum number of logged starts per minute for an intermittent problem.
const MAX_STARTS_PER_MINUTE: u32 = 3;
const MIN_REMINDER: Duration = Duration::from_secs(60);
const MAX_REMINDER: Duration = Duration::from_secs(24 * 60 * 60);
