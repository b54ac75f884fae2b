//! The versions from which a composite can be decoded, and their cache for each type.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use serde::de::DeserializeOwned;

use super::Composite;
use super::name::{composite_name, name_as_str};
use crate::codec::bincode::{ReadError, Values};
use crate::codec::macros::Linked;
use crate::codec::shape::Shape;
use crate::codec::{CodecEntry, RemoteMessage};

/// A decodable version of a message: the manifest and the decoder.
pub(super) struct DecodableVersion<M> {
    pub(super) name: Arc<str>,
    pub(super) shape: Arc<Shape>,
    /// The decoder for bincode.
    pub(super) read: Arc<ReadPart<M>>,
}

pub(super) type ReadPart<M> = dyn Fn(&mut Values<'_>) -> Result<M, ReadError> + Send + Sync;

impl<M> DecodableVersion<M> {
    pub(super) fn new(
        kind: &str,
        parts: &[&str],
        shape: Shape,
        read: impl Fn(&mut Values<'_>) -> Result<M, ReadError> + Send + Sync + 'static,
    ) -> Self {
        let name = name_as_str(&composite_name(kind, parts)).into();
        Self { name, shape: Arc::new(shape), read: Arc::new(read) }
    }

    fn plain(manifest: &'static str, read: Arc<ReadPart<M>>) -> Self {
        Self { name: manifest.into(), shape: Arc::new(Shape::Plain(manifest)), read }
    }
}

impl<M> Clone for DecodableVersion<M> {
    fn clone(&self) -> Self {
        let Self { name, shape, read } = self;
        Self { name: Arc::clone(name), shape: Arc::clone(shape), read: Arc::clone(read) }
    }
}

/// Returns the versions from which a part can be decoded, starting with the part's current version.
pub(super) fn decodable_part_versions<T: RemoteMessage + DeserializeOwned>()
-> Vec<DecodableVersion<T>> {
    if let Some(composite) = T::MADE {
        return (composite.decodable_versions)();
    }
    let mut versions = vec![DecodableVersion::plain(T::MANIFEST, Arc::new(|values| values.read()))];
    for entry in inventory::iter::<Linked>().flat_map(|table| (table.0)()) {
        let is_new = versions.iter().all(|version| *version.name != *entry.manifest());
        if is_new && entry.decodes::<T>() {
            // A version without an encoding as a bincode part can still be framed.
            let read = entry.part().unwrap_or(|_| Err(ReadError));
            versions.push(DecodableVersion::plain(entry.manifest(), Arc::new(read)));
        }
    }
    versions
}

/// The decodable versions and codec entries of a composite type, computed once per process.
pub(super) struct VersionCache<M: 'static> {
    pub(super) versions: Vec<DecodableVersion<M>>,
    pub(super) entries: OnceLock<Vec<CodecEntry>>,
}

pub(super) fn version_cache<M: Composite>() -> Option<&'static VersionCache<M>> {
    static CACHES: RwLock<BTreeMap<TypeId, &'static (dyn Any + Send + Sync)>> =
        RwLock::new(BTreeMap::new());
    let type_id = TypeId::of::<M>();
    let found = CACHES.read().unwrap_or_else(PoisonError::into_inner).get(&type_id).copied();
    let cache = found.unwrap_or_else(|| {
        let cache = Box::new(VersionCache::<M> {
            versions: M::decodable_versions(),
            entries: OnceLock::new(),
        });
        for version in &cache.versions {
            version.shape.publish(&version.name);
        }
        // The leak is bounded, because there is a single value per composite type in the program.
        let mut caches = CACHES.write().unwrap_or_else(PoisonError::into_inner);
        *caches.entry(type_id).or_insert_with(|| Box::leak(cache))
    });
    cache.downcast_ref()
}
