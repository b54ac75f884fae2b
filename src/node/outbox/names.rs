//! The dictionary of an outbox, which assigns ids to paths and manifests.

use std::any::TypeId;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::atomic::{AtomicU16, Ordering};

use super::OfferError;
use super::descriptions::{Descriptions, Name};
use super::queued::QueuedTellHeader;
use super::send_window::AccountId;
use crate::codec::{CodecEntry, CodecRegistry};
use crate::format::{Descriptor, Interned};
use crate::frame;
use crate::wire::{Define, Definitions, TextId, TextRef};

/// The dictionary key of a message type.
///
/// `type_id` and `form`, the index of the encoding, identify the entry. `descriptor` provides the
/// text and the format on first use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WireName {
    pub(crate) type_id: TypeId,
    pub(crate) form: u16,
    pub(crate) descriptor: &'static Descriptor,
}

/// The placeholder that supplies the `TypeId` of all untyped messages.
pub(crate) enum Untyped {}

impl From<&'static Interned> for WireName {
    /// Returns the name for forwarded messages of another build's format.
    fn from(interned: &'static Interned) -> Self {
        let type_id = TypeId::of::<Interned>();
        Self { type_id, form: interned.number, descriptor: &interned.descriptor }
    }
}

impl PartialEq for WireName {
    fn eq(&self, other: &Self) -> bool {
        (self.type_id, self.form) == (other.type_id, other.form)
    }
}

/// The dictionary ids of paths and manifests. An id stays valid for the lifetime of the outbox.
#[derive(Debug, Default)]
pub(super) struct NameTable {
    pub(super) definitions: Definitions,
    descriptions: Descriptions,
    /// The node's types, in whose layouts untyped code receives and sends its messages.
    pub(super) registry: Option<CodecRegistry>,
    /// The names by type and encoding, or `None` if the format has found no room.
    manifests: HashMap<(TypeId, u16), Option<Name>, BuildHasherDefault<IdHasher>>,
    /// The wire names of the entries in `manifests` that have no id.
    literals: HashMap<(TypeId, u16), String, BuildHasherDefault<IdHasher>>,
    /// A cache of the two most recent lookups in `manifests`, the latest first. Consecutive
    /// messages often have the same type, or alternate between an ask and a reply.
    recent: [Option<((TypeId, u16), TextId)>; 2],
    /// The manifests that belong to built-in services.
    service_manifests: Vec<TextId>,
    /// Whether any target has found no room in the dictionary.
    pub(super) has_literal_targets: bool,
}

impl NameTable {
    /// Appends the definitions and descriptions after the first `defined`, which the link has
    /// already seen, and updates `defined`.
    pub(super) fn define(&self, defined: &mut usize, out: &mut Vec<u8>) {
        let total = self.definitions.len() + self.descriptions.len();
        if *defined == total {
            return;
        }
        let described = self.descriptions.count_within(*defined);
        self.descriptions.encode_after(described, out);
        for (id, text) in self.definitions.since(*defined - described) {
            let written = frame::encode_define(Define { id, text }, out);
            debug_assert!(written.is_ok(), "a definition fits by construction");
        }
        *defined = total;
    }

    /// Returns whether the peer will learn the format of the messages with this name.
    pub(super) fn describes(&mut self, name: WireName) -> bool {
        self.name(name).is_some()
    }

    /// Returns the format that belongs to a wire name in a header.
    #[cfg(feature = "admin")]
    pub(super) fn format(&self, name: TextRef<'_>) -> Option<&str> {
        self.descriptions.format(name)
    }

    /// Resolves a dictionary id or a literal to its text.
    pub(super) fn text<'a>(&'a self, text: TextRef<'a>) -> &'a str {
        match text {
            TextRef::Literal(text) => text,
            TextRef::Id(id) => {
                self.definitions.since(id.index()).next().map_or("", |(_, text)| text)
            }
        }
    }

    /// Records that a manifest belongs to a built-in service.
    pub(super) fn mark_service_manifest(&mut self, name: WireName) {
        if let Ok(TextRef::Id(id)) = self.manifest(name) {
            self.service_manifests
                .extend(Some(id).filter(|id| !self.service_manifests.contains(id)));
        }
    }

    /// Returns whether the tell's manifest belongs to a built-in service.
    pub(super) fn is_service_message(&self, tell: &QueuedTellHeader<'_>) -> bool {
        matches!(tell.manifest, TextRef::Id(id) if self.service_manifests.contains(&id))
    }

    /// Returns all texts in the order of their ids.
    pub(super) fn texts(&self) -> Vec<String> {
        self.definitions.since(0).map(|(_, text)| text.to_owned()).collect()
    }

    /// Returns the account of a target, which also tells its dictionary id. `cached` holds the
    /// account's number plus 1, or 0 before the first call.
    #[inline]
    pub(super) fn account(&mut self, target: &str, cached: &AtomicU16) -> AccountId {
        AccountId::new(cached.load(Ordering::Relaxed).wrapping_sub(1))
            .unwrap_or_else(|| self.find_account(target, cached))
    }

    #[cold]
    fn find_account(&mut self, target: &str, cached: &AtomicU16) -> AccountId {
        let account = AccountId::of(text_ref(target, self.definitions.intern_path(target)));
        self.has_literal_targets |= account.is_shared();
        cached.store(account.get() + 1, Ordering::Relaxed);
        account
    }

    #[inline]
    pub(super) fn manifest(&mut self, name: WireName) -> Result<TextRef<'_>, OfferError> {
        match self.last_manifest(name) {
            Some(id) => Ok(TextRef::Id(id)),
            None => self.find_manifest(name),
        }
    }

    /// Returns the manifest's id if the manifest matches one of the most recent lookups.
    #[inline]
    pub(super) fn last_manifest(&self, name: WireName) -> Option<TextId> {
        match &self.recent {
            [Some((key, id)), _] if *key == (name.type_id, name.form) => Some(*id),
            [_, Some((key, id))] if *key == (name.type_id, name.form) => Some(*id),
            _ => None,
        }
    }

    fn find_manifest(&mut self, name: WireName) -> Result<TextRef<'_>, OfferError> {
        let key = (name.type_id, name.form);
        if let Some(id) = self.name(name).ok_or(OfferError::TooManyFormats)?.id {
            self.recent = [Some((key, id)), self.recent[0]];
            return Ok(TextRef::Id(id));
        }
        let Descriptor { codec, manifest, .. } = name.descriptor;
        let literal = self.literals.entry(key).or_insert_with(|| format!("{codec}:{manifest}"));
        Ok(TextRef::Literal(literal))
    }

    fn name(&mut self, name: WireName) -> Option<Name> {
        let Self { definitions, descriptions, registry, manifests, .. } = self;
        *manifests.entry((name.type_id, name.form)).or_insert_with(|| {
            let is_foreign = name.type_id == TypeId::of::<Interned>();
            if let Some(interned) = is_foreign.then(|| Interned::get(name.form)).flatten() {
                let Descriptor { codec, manifest, .. } = interned.descriptor;
                let entry = registry.as_ref().and_then(|it| it.find_parts(codec, manifest));
                return descriptions.add_foreign(definitions, interned.format, entry.is_some());
            }
            let registry = registry.as_ref().filter(|_| name.type_id == TypeId::of::<Untyped>());
            let Descriptor { codec, manifest, .. } = name.descriptor;
            let registered = registry.and_then(|registry| registry.find_parts(codec, manifest));
            let descriptor = registered.map_or(name.descriptor, CodecEntry::descriptor);
            descriptions.add_own(definitions, &descriptor.sent_format())
        })
    }
}

/// A pass-through hasher for `TypeId`, whose bits are already well distributed.
#[derive(Debug, Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }

    fn write_u64(&mut self, bits: u64) {
        self.0 ^= bits;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

pub(super) fn text_ref(text: &str, id: Option<TextId>) -> TextRef<'_> {
    id.map_or(TextRef::Literal(text), TextRef::Id)
}
