//! Captures the panics of a run. A failing test is repeated many times, and the standard hook would
//! print each repetition.

use std::cell::RefCell;
use std::panic::{self, PanicHookInfo};
use std::sync::Once;

use super::failure::Cause;

/// A guard that captures the panics of this thread, instead of printing them.
pub(super) struct Capture(());

thread_local! {
    /// The first and the latest panic, or `None` unless this thread is capturing.
    static CAPTURED: RefCell<Option<Vec<Cause>>> = const { RefCell::new(None) };
}

impl Capture {
    pub(super) fn start() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let previous = panic::take_hook();
            panic::set_hook(Box::new(move |info| {
                if CAPTURED.try_with(|captured| record(captured, info)) != Ok(true) {
                    previous(info);
                }
            }));
        });
        CAPTURED.set(Some(Vec::new()));
        Self(())
    }

    pub(super) fn first(&self) -> Option<Cause> {
        CAPTURED.with_borrow(|captured| captured.as_ref()?.first().cloned())
    }

    pub(super) fn latest(&self) -> Option<Cause> {
        CAPTURED.with_borrow(|captured| captured.as_ref()?.last().cloned())
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        CAPTURED.set(None);
    }
}

/// Records a panic, and returns `false` if this thread is not capturing.
fn record(captured: &RefCell<Option<Vec<Cause>>>, info: &PanicHookInfo<'_>) -> bool {
    let Some(causes) = &mut *captured.borrow_mut() else { return false };
    let payload = info.payload();
    let message = payload.downcast_ref::<&str>().copied();
    let message = message.or(payload.downcast_ref::<String>().map(String::as_str));
    causes.truncate(1);
    causes.push(Cause::Panic {
        location: info.location().map(ToString::to_string).unwrap_or_default(),
        message: message.unwrap_or("the panic has no message").to_owned(),
    });
    true
}
