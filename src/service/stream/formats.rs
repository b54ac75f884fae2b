//! The formats of items, which a node prepares once for all of its streams.
//!
//! Writing a format, and comparing it with the local type, costs more than the items of a short
//! stream.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::format::Description;
use crate::node::core::Core;
use crate::node::outbox::WireName;

/// The formats of one node's streams.
#[derive(Default)]
pub(super) struct Formats {
    /// The formats of the produced items. The program's types bound the list.
    sent: Mutex<Vec<(WireName, Arc<ItemFormat>)>>,
    /// The formats that producers have announced most recently, the latest last.
    received: Mutex<VecDeque<Arc<Description>>>,
}

/// The names under which the items of one type and encoding are sent.
pub(super) struct ItemFormat {
    pub(super) wire_name: String,
    pub(super) format: String,
}

impl Formats {
    pub(super) fn of(core: &Core) -> Arc<Self> {
        core.slots.get().unwrap_or_else(|| core.slots.get_or_init(Arc::default))
    }

    /// Returns the format of the items that this node sends as `name`.
    pub(super) fn sent(&self, name: WireName) -> Arc<ItemFormat> {
        if let Some((_, format)) = self.sent.lock().iter().find(|(known, _)| *known == name) {
            return Arc::clone(format);
        }
        // The lock is not held here, because tracing a layout runs the type's own code.
        let wire_name = format!("{}:{}", name.descriptor.codec, name.descriptor.manifest);
        let format = Arc::new(ItemFormat { wire_name, format: name.descriptor.sent_format() });
        let mut sent = self.sent.lock();
        if sent.iter().all(|(known, _)| *known != name) {
            sent.push((name, Arc::clone(&format)));
        }
        format
    }

    /// Returns the shared description of an announced format. The caller must use the description
    /// only for items with the format's own wire name.
    pub(super) fn received(&self, format: &str) -> Arc<Description> {
        let mut received = self.received.lock();
        if let Some(known) = received.iter().find(|known| known.format() == format) {
            return Arc::clone(known);
        }
        let description = Arc::new(Description::new(format));
        if format.len() <= MAX_FORMAT_BYTES {
            if received.len() >= MAX_RECEIVED {
                received.pop_front();
            }
            received.push_back(Arc::clone(&description));
        }
        description
    }
}

/// The number of announced formats that are kept.
const MAX_RECEIVED: usize = 32;
/// The size of the largest announced format that is kept, in bytes.
const MAX_FORMAT_BYTES: usize = 16 * 1024;
