//! Traffic capture: a tap passes every frame of an association, in both directions, to a listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::wire::{self, RawFrame, TextId, TextRef};

/// The attachment point for a listener. Most associations never have a listener.
#[derive(Default)]
pub(crate) struct Tap {
    /// Whether a listener is attached. Without a listener, reads and writes check only this flag.
    is_attached: AtomicBool,
    listener: Mutex<Option<Arc<dyn Listener>>>,
}

/// A captured frame.
#[derive(Clone, Copy)]
pub(crate) struct CapturedFrame<'a> {
    /// Whether the frame is outbound.
    pub(crate) is_outbound: bool,
    pub(crate) frame: RawFrame<'a>,
    /// Resolves a dictionary id in the frame to its text.
    pub(crate) resolve_text: &'a dyn Fn(TextId) -> Option<String>,
    /// Returns the format that the sender has announced for the wire name in a header.
    pub(crate) resolve_format: &'a dyn Fn(TextRef<'_>) -> Option<String>,
}

/// A recorder of captured frames.
pub(crate) trait Listener: Send + Sync {
    /// Receives a frame. Returns `false` to detach the listener.
    fn on_frame(&self, captured: CapturedFrame<'_>) -> bool;
}

impl Tap {
    pub(crate) fn is_attached(&self) -> bool {
        self.is_attached.load(Ordering::Relaxed)
    }

    /// Attaches a listener, replacing any previous listener.
    pub(crate) fn attach(&self, listener: Arc<dyn Listener>) {
        *self.listener.lock() = Some(listener);
        self.is_attached.store(true, Ordering::Relaxed);
    }

    pub(crate) fn capture(&self, captured: CapturedFrame<'_>) {
        let mut listener = self.listener.lock();
        if !listener.as_ref().is_some_and(|listener| listener.on_frame(captured)) {
            *listener = None;
            self.is_attached.store(false, Ordering::Relaxed);
        }
    }

    /// Passes the frames that are about to be written to the listener.
    pub(crate) fn capture_written(
        &self,
        mut bytes: &[u8],
        resolve_text: &dyn Fn(TextId) -> Option<String>,
        resolve_format: &dyn Fn(TextRef<'_>) -> Option<String>,
    ) {
        while let Some((frame, rest)) = wire::split_frame(bytes) {
            self.capture(CapturedFrame { is_outbound: true, frame, resolve_text, resolve_format });
            bytes = rest;
        }
    }
}

debug_by!(Tap, |tap| is_attached: tap.is_attached());
