//! The message types that a custom sink receives, decided once for each wire name of a link.

use std::ptr;
use std::sync::Arc;

use crate::codec::CodecEntry;
use crate::node::core::{Core, CustomSink};
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::services::SYSTEM;
use crate::node::peer::Peer;
use crate::wire::TextRef;

/// What a wire name means to a node with a custom sink. The registry and the services that
/// determine this do not change while the node runs.
#[derive(Clone, Copy, Default)]
pub(super) struct SinkType {
    /// The entry in the node's registry, which contains no composite types.
    pub(super) codec: Option<&'static CodecEntry>,
    /// Whether a service accepts the type at any path.
    is_for_service: bool,
    /// Whether the type is a notice such as `Terminated`, which only this node may send.
    is_notice: bool,
}

/// The types that have arrived on one link.
#[derive(Default)]
pub(super) struct SinkTypes {
    /// The types by the index of their dictionary ids.
    by_id: Vec<Option<SinkType>>,
    /// At most one type for each entry of the registry.
    by_codec: Vec<SinkType>,
}

impl SinkType {
    pub(super) fn new(core: &Core, peer: &Arc<Peer>, codec: Option<&'static CodecEntry>) -> Self {
        let Some(entry) = codec else { return Self::default() };
        let directory = &core.directory;
        let service = directory.service_route(SYSTEM, entry, &core.observers, peer);
        let is_notice = directory.services().allowed_senders(entry) == Some(&Peers::Nobody);
        Self { codec, is_for_service: service.is_some(), is_notice }
    }

    /// Returns whether `sink` receives the messages of this type to `target`.
    #[inline]
    pub(super) fn is_seen_by(self, sink: &CustomSink, target: &str) -> bool {
        let is_internal = self.is_notice || target.starts_with(SYSTEM);
        !(self.is_for_service || sink.wraps_directory && is_internal)
    }
}

impl SinkTypes {
    /// Returns the type of the messages that refer to `wire_name` as `manifest`.
    #[inline]
    pub(super) fn get(
        &mut self,
        core: &Core,
        peer: &Arc<Peer>,
        manifest: TextRef<'_>,
        wire_name: &str,
    ) -> SinkType {
        let TextRef::Id(id) = manifest else { return self.find(core, peer, wire_name) };
        if let Some(Some(known)) = self.by_id.get(id.index()) {
            return *known;
        }
        let found = self.find(core, peer, wire_name);
        self.by_id.resize(self.by_id.len().max(id.index() + 1), None);
        if let Some(slot) = self.by_id.get_mut(id.index()) {
            *slot = Some(found);
        }
        found
    }

    fn find(&mut self, core: &Core, peer: &Arc<Peer>, wire_name: &str) -> SinkType {
        let Some(codec) = core.registry.find(wire_name) else { return SinkType::default() };
        let has_codec = |known: &&SinkType| known.codec.is_some_and(|own| ptr::eq(own, codec));
        if let Some(known) = self.by_codec.iter().find(has_codec) {
            return *known;
        }
        let found = SinkType::new(core, peer, Some(codec));
        self.by_codec.push(found);
        found
    }
}
