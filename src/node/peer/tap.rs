//! Traffic capture: a tap passes every frame of an association, in both directions, to a listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::wire::{self, RawFrame, TextId};

/// The attachment point for a listener. Most associations never have a listener.
#[derive(Default)]
pub(crate) struct Tap {
    /// Whether a listener is attached. Without a listener, reads and writes check only this flag.
    is_open: AtomicBool,
    listener: Mutex<Option<Arc<dyn Listener>>>,
}

/// A captured frame.
#[derive(Clone, Copy)]
pub(crate) struct Heard<'a> {
    /// Whether the frame is outbound.
    pub(crate) is_sent: bool,
    pub(crate) frame: RawFrame<'a>,
    /// Resolves a dictionary id in the frame to its text.
    pub(crate) text: &'a dyn Fn(TextId) -> Option<String>,
}

/// A recorder of captured frames.
pub(crate) trait Listener: Send + Sync {
    /// Receives a frame. Returns `false` to detach the listener.
    fn hear(&self, heard: Heard<'_>) -> bool;
}

impl Tap {
    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Attaches a listener, replacing any previous listener.
    pub(crate) fn open(&self, listener: Arc<dyn Listener>) {
        *self.listener.lock() = Some(listener);
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(crate) fn pass(&self, heard: Heard<'_>) {
        let mut listener = self.listener.lock();
        if !listener.as_ref().is_some_and(|listener| listener.hear(heard)) {
            *listener = None;
            self.is_open.store(false, Ordering::Relaxed);
        }
    }

    /// Passes the frames that are about to be written to the listener.
    pub(crate) fn pass_written(&self, mut bytes: &[u8], text: &dyn Fn(TextId) -> Option<String>) {
        while let Some((frame, rest)) = wire::split_frame(bytes) {
            self.pass(Heard { is_sent: true, frame, text });
            bytes = rest;
        }
    }
}

debug_by!(Tap, |it| is_open: it.is_open());
