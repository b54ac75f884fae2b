//! Codec registry: the message types that a node accepts, indexed by wire name.
//!
//! A registry is an immutable, sorted set of entries, with a fingerprint that two nodes can
//! compare. A process can have several registries. The registry is the complete allowlist of the
//! messages that peers may send, and must never be extended from peer input.

use std::any::type_name;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use thiserror::Error;

use super::accepted::{Accepted, EVOLVE, MAX_LIST_BYTES, MAX_NAMES};
use super::format::FieldCheck;
use super::guard::take_dropped;
use super::macros::Linked;
use super::markers::{LAYOUTS, mark_fingerprint};
use super::reading::ReadOptions;
use super::{
    Codec, CodecEntry, CodecError, MADE, RemoteMessage, catch_panic, composite, shorten, untyped,
};
use crate::hash;
use crate::settings::parse_ignored;

/// The set of message types that a node accepts. Decodes messages by wire name.
///
/// A wire name is a codec name and a manifest, such as `bincode:shop.v1.AddItem`. By default, a
/// node uses the [`linked`](Self::linked) registry, which contains every type that the program has
/// registered. Use [`from_tables`](Self::from_tables) to accept only selected types.
///
/// # Examples
///
/// ```
/// use tellwire::codec::{Bincode, CodecRegistry, DecodeError};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct AddItem {
///     sku: String,
/// }
///
/// tellwire::remote_messages! {
///     table SHOP, codec = Bincode;
///     "doc.registry.v1.AddItem" => AddItem,
/// }
///
/// let registry = CodecRegistry::from_tables(&[SHOP])?;
/// let item: AddItem = registry.decode("bincode:doc.registry.v1.AddItem", b"\x03tea")?;
/// assert_eq!(item.sku, "tea");
///
/// let unknown = registry.decode::<AddItem>("bincode:doc.registry.v2.AddItem", b"\x03tea");
/// assert!(matches!(unknown, Err(DecodeError::Unknown { .. })));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// Building a registry fails with [`RegistryError::Duplicate`] if two registrations have the same
/// wire name. [`decode`](Self::decode) returns a [`DecodeError`] if the wire name is not
/// registered, the bytes are invalid, or the name is registered for a different Rust type.
#[derive(Debug, Clone)]
pub struct CodecRegistry {
    entries: Arc<[&'static CodecEntry]>,
    /// The same entries, ordered by the hashes of their wire names.
    by_hash: Arc<[(u64, &'static CodecEntry)]>,
    fingerprint: u64,
    options: Option<Arc<ReadOptions>>,
}

impl CodecRegistry {
    /// Creates a registry of all types that [`remote_messages!`](crate::remote_messages) has
    /// registered in the linked crates.
    ///
    /// # Errors
    /// Returns `RegistryError::Duplicate` if a wire name is registered twice.
    pub fn linked() -> Result<Self, RegistryError> {
        let registry = Self::collect(inventory::iter::<Linked>().flat_map(|table| (table.0)()))?;
        tracing::debug!(
            entries = registry.len(),
            fingerprint = registry.fingerprint,
            "collected linked codecs"
        );
        Ok(registry)
    }

    /// Creates a registry from the given tables only, ignoring all other linked registrations.
    ///
    /// # Errors
    /// Returns `RegistryError::Duplicate` if a wire name occurs twice with a different origin or
    /// type.
    pub fn from_tables(tables: &[&'static [CodecEntry]]) -> Result<Self, RegistryError> {
        Self::collect(tables.iter().copied().flatten())
    }

    /// Adds tables to the registry. Entries that are already present have no effect.
    ///
    /// # Errors
    /// Returns `RegistryError::Duplicate` if a wire name occurs twice with a different origin or
    /// type.
    pub fn with_tables(self, tables: &[&'static [CodecEntry]]) -> Result<Self, RegistryError> {
        Self::collect(self.iter().chain(tables.iter().copied().flatten()))
    }

    /// Adds wire names that have no Rust type, each with an optional schema hash.
    ///
    /// This method is for programs that learn their types at run time and receive messages in
    /// encoded form. A name that is already in the registry is left unchanged. Each added name
    /// stays allocated for the lifetime of the process.
    ///
    /// ```
    /// # use tellwire_proto::codec::CodecRegistry;
    /// let registry = CodecRegistry::from_tables(&[])?;
    /// let registry = registry.with_names([("json:shop.v1.AddItem", None)])?;
    /// assert!(registry.find("json:shop.v1.AddItem").is_some());
    /// # Ok::<_, tellwire_proto::codec::RegistryError>(())
    /// ```
    ///
    /// # Errors
    /// Returns `RegistryError::WireName` if a name is not a valid wire name, or
    /// `RegistryError::TooManyNames` if the process would exceed 65,536 such names.
    pub fn with_names<N: AsRef<str>>(
        self,
        names: impl IntoIterator<Item = (N, Option<u64>)>,
    ) -> Result<Self, RegistryError> {
        let mut entries = self.entries.to_vec();
        for (name, schema) in names {
            if self.find(name.as_ref()).is_none() {
                entries.push(untyped::entry(name.as_ref(), schema)?);
            }
        }
        Self::from_entries(entries)
    }

    /// Checks that the registry contains every entry of `table`.
    ///
    /// # Errors
    /// Returns `RegistryError::Missing` with all missing entries, or `RegistryError::Duplicate` if
    /// a wire name belongs to a different registration.
    pub fn require(&self, table: &'static [CodecEntry]) -> Result<(), RegistryError> {
        let mut missing = Vec::new();
        for wanted in table {
            match self.find_parts(wanted.codec(), wanted.manifest()) {
                None => missing.push(wanted),
                Some(found) => check_duplicate(found, wanted)?,
            }
        }
        if missing.is_empty() { Ok(()) } else { Err(RegistryError::Missing { entries: missing }) }
    }

    /// Looks up the entry for a wire name of the form `codec:manifest`.
    #[must_use]
    pub fn find(&self, wire_name: &str) -> Option<&'static CodecEntry> {
        let hash = hash::add(hash::EMPTY, wire_name.as_bytes());
        let first = self.by_hash.partition_point(|(other, _)| *other < hash);
        let same_hash = self.by_hash.get(first..)?.iter().take_while(|(other, _)| *other == hash);
        same_hash.map(|(_, entry)| *entry).find(|entry| {
            let rest = wire_name.strip_prefix(entry.codec());
            rest.and_then(|rest| rest.strip_prefix(':')) == Some(entry.manifest())
        })
    }

    /// Looks up the entry for a codec name and a manifest.
    #[doc(hidden)]
    pub fn find_parts(&self, codec: &str, manifest: &str) -> Option<&'static CodecEntry> {
        let key = (codec, manifest);
        let index = self.entries.binary_search_by(|entry| entry.key().cmp(&key)).ok()?;
        self.entries.get(index).copied()
    }

    /// Decodes a message with the given wire name. The message must span all of `bytes`.
    ///
    /// # Errors
    /// Returns `DecodeError::Unknown` if the wire name is not registered, or `DecodeError::Codec`
    /// if [`CodecEntry::decode`] fails, or if the message may have a renamed field.
    pub fn decode<M: 'static>(&self, wire_name: &str, bytes: &[u8]) -> Result<M, DecodeError> {
        let found = self.find(wire_name);
        take_dropped();
        let message = decode_with(found, wire_name, bytes)?;
        let suspect = found.filter(|_| take_dropped());
        let check =
            suspect.and_then(|it| FieldCheck::of_message(*it.descriptor(), found, wire_name));
        check.map_or(Ok(()), |check| check.apply(bytes)).and(Ok(message))
    }

    /// Returns a hash of the registry's wire names, schema hashes and `evolve` declarations. The
    /// fingerprint depends on no other input, so it is stable across builds and machines.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether the registry has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns an iterator over the entries, ordered by codec and then by manifest.
    pub fn iter(&self) -> impl Iterator<Item = &'static CodecEntry> + '_ {
        self.entries.iter().copied()
    }

    /// Returns the list of accepted names for a peer, split into parts of at most `max_bytes`
    /// bytes. The flag is `false` if the list was truncated at its size limit.
    #[doc(hidden)]
    pub fn parts(&self, max_bytes: usize) -> (Vec<String>, bool) {
        let mut parts = vec![String::new()];
        let mut bytes = 0;
        for (count, line) in lines(&self.entries).enumerate() {
            bytes += line.len();
            if count >= MAX_NAMES || bytes > MAX_LIST_BYTES {
                return (parts, false);
            }
            match parts.last_mut() {
                Some(part) if part.len() + line.len() <= max_bytes => part.push_str(&line),
                Some(_) | None => parts.push(line),
            }
        }
        (parts, true)
    }

    /// Returns the names for which this registry and the peer's list have different schema hashes.
    #[doc(hidden)]
    pub fn mismatches<'a>(&'a self, accepted: &'a Accepted) -> impl Iterator<Item = Mismatch> + 'a {
        self.entries.iter().filter_map(|entry| {
            let remote = accepted.find(entry.codec(), entry.manifest())??;
            let local = entry.schema().filter(|local| *local != remote)?;
            Some(Mismatch {
                codec: entry.codec(),
                manifest: entry.manifest(),
                here: local,
                there: remote,
            })
        })
    }

    /// Sets the options of the node that reads with this registry.
    #[doc(hidden)]
    #[must_use]
    pub fn with_options(self, options: ReadOptions) -> Self {
        Self { options: Some(Arc::new(options)), ..self }
    }

    /// Returns the paths that the setting `entity.ignore` lists for a manifest.
    #[doc(hidden)]
    pub fn ignored_fields<'a>(&'a self, manifest: &'a str) -> impl Iterator<Item = &'a str> {
        let entries = self.options.iter().flat_map(|options| parse_ignored(&options.ignore));
        entries.flatten().filter(move |(listed, _)| *listed == manifest).map(|(_, path)| path)
    }

    /// Traces the layout of each bincode and Postcard type, as a node does when it starts.
    ///
    /// # Errors
    /// Returns `RegistryError::IncompleteLayout` for the first type that has an incomplete layout
    /// and does not declare `by_position`.
    #[doc(hidden)]
    pub fn check_layouts(&self) -> Result<(), RegistryError> {
        self.iter().try_for_each(|entry| match entry.descriptor().gap() {
            Some(gap) => Err(RegistryError::IncompleteLayout { entry, why: gap.to_string() }),
            None => Ok(()),
        })
    }

    fn collect(
        source: impl IntoIterator<Item = &'static CodecEntry>,
    ) -> Result<Self, RegistryError> {
        Self::from_entries(source.into_iter().collect())
    }

    fn from_entries(mut entries: Vec<&'static CodecEntry>) -> Result<Self, RegistryError> {
        // Sort by origin as well, so that a duplicate error lists the two entries in the same order
        // in every run.
        entries.sort_by_key(|entry| (entry.key(), entry.origin()));
        for pair in entries.windows(2) {
            if let [first, second] = pair {
                check_duplicate(first, second)?;
            }
        }
        entries.dedup_by_key(|entry| entry.key());
        let fingerprint = fingerprint(&entries);
        let with_hash = |entry: &&'static CodecEntry| {
            let parts = [entry.codec(), ":", entry.manifest()];
            (hash::fnv1a(parts.into_iter().flat_map(str::bytes)), *entry)
        };
        let mut by_hash: Vec<_> = entries.iter().map(with_hash).collect();
        by_hash.sort_unstable_by_key(|(hash, _)| *hash);
        Ok(Self { entries: entries.into(), by_hash: by_hash.into(), fingerprint, options: None })
    }
}

/// An error building a registry or checking for required entries.
///
/// Every variant indicates a mistake in how the program was built or configured. The operation has
/// no effect, and retrying does not help.
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// A wire name is registered twice. Rename one of the two registrations.
    #[error(
        "`{}` is registered twice: for `{}` in {}, and for `{}` in {}",
        first.wire_name(), first.type_name(), first.origin(), second.type_name(), second.origin()
    )]
    Duplicate {
        /// The entry whose origin sorts first.
        first: &'static CodecEntry,
        /// The conflicting entry.
        second: &'static CodecEntry,
    },
    /// Required entries are missing from the registry. A crate that is never referenced in code is
    /// not linked, and therefore registers no types.
    #[error("not registered: {}; {}", NameList(entries), LinkHint(entries))]
    Missing {
        /// The missing entries, in the order of the table.
        entries: Vec<&'static CodecEntry>,
    },
    /// A part of a bincode or Postcard type cannot be traced, so another build would misread a
    /// change of that part. Change the type or its codec, or declare `by_position`.
    #[error("`{}` of {} has an incomplete layout: {why}", entry.wire_name(), entry.origin())]
    IncompleteLayout {
        /// The entry of the type.
        entry: &'static CodecEntry,
        /// The part and the remedy.
        why: String,
    },
    /// The caller passed a string that is not a valid wire name.
    #[error(
        "`{}` is not a valid wire name: expected a format and a manifest, as in \
         `json:shop.v1.AddItem`",
        crate::event::OneLine(wire_name)
    )]
    WireName {
        /// The invalid string, truncated if necessary.
        wire_name: String,
    },
    /// The process has reached the limit on types [added by name](CodecRegistry::with_names).
    #[error("too many types are registered by name (limit {limit})")]
    TooManyNames {
        /// The maximum number of names.
        limit: usize,
    },
}

debug_in_words!(RegistryError);

/// An error decoding a message by its wire name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The wire name is not registered. Either the sender is faulty, or the nodes run different
    /// builds. Retries fail until this node is rebuilt with the type.
    #[error("`{wire_name}` is not registered")]
    Unknown {
        /// The unknown wire name, truncated if necessary.
        wire_name: String,
    },
    /// The reply is a `Result`, `Option` or `Vec` that does not match the requested type. The
    /// caller and the actor disagree on the reply type.
    #[error(
        "expected a reply of type `{asked}`, but the reply is a `Result`, `Option` or `Vec` of a \
         different type"
    )]
    OtherReply {
        /// The requested Rust type.
        asked: &'static str,
    },
    /// The actor has refused the ask with a type that the caller's reply type does not have. The
    /// two builds have different refusals for the row of a protocol.
    #[error("the actor refused the message with `{manifest}`, which the caller does not expect")]
    UnknownRefusal {
        /// The manifest of the refusal, truncated if necessary.
        manifest: String,
    },
    /// The stored data was written with a schema hash that differs from this program's hash for the
    /// type. The data is neither decoded nor modified, so a program with the stored hash can still
    /// read the data.
    #[error(
        "`{wire_name}` is stored with schema {stored:016x} but has {here:016x} here: declare \
         `evolve` to change the type in place, give the changed type a new version, or replace an \
         entity's state via `Store`"
    )]
    SchemaMismatch {
        /// The type, as `codec:manifest`.
        wire_name: String,
        /// The schema hash of the program that wrote the data.
        stored: u64,
        /// The schema hash of this program.
        here: u64,
    },
    /// The registered codec rejected the bytes; see [`CodecFault`](super::CodecFault) for the
    /// causes. Retrying does not help.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The stored state of an entity does not fit into a message, so its host has not sent the
    /// state. The entity itself keeps working.
    #[error(
        "the state has {size} bytes, which do not fit into a message of {limit} bytes; shrink the \
         state, or raise `inbound.max_message` on the hosts and the reader"
    )]
    TooLarge {
        /// The size of the encoded state in bytes.
        size: u64,
        /// The size limit of the message in bytes.
        limit: u64,
    },
}

/// Decodes a message with the entry that [`CodecRegistry::find`] returned for its wire name.
#[inline]
pub(crate) fn decode_with<M: 'static>(
    found: Option<&'static CodecEntry>,
    wire_name: &str,
    bytes: &[u8],
) -> Result<M, DecodeError> {
    let entry = found.ok_or_else(|| DecodeError::Unknown { wire_name: shorten(wire_name) })?;
    Ok(entry.decode(bytes)?)
}

/// Decodes a reply with the registry entry `found`, if there is such an entry.
///
/// An unregistered reply is still decoded if its wire name is exactly the wire name of `R`, or if
/// `R` is a composite and the name belongs to one of its versions. An `Option<T>` is also decoded
/// from a `T` or `()`.
#[inline]
#[doc(hidden)]
pub fn decode_reply<R: RemoteMessage>(
    found: Option<&'static CodecEntry>,
    wire_name: &str,
    bytes: &[u8],
) -> Result<R, DecodeError> {
    let decoded = decode_exactly(found, wire_name, bytes);
    let Some(composite) = R::MADE else { return decoded };
    decoded.or_else(|error| {
        composite.publish_shapes();
        (composite.from_part)(found, wire_name, bytes).ok_or(error)
    })
}

#[inline]
fn decode_exactly<R: RemoteMessage>(
    found: Option<&'static CodecEntry>,
    wire_name: &str,
    bytes: &[u8],
) -> Result<R, DecodeError> {
    let is_exact_name = || wire_name.split_once(':') == Some((R::Codec::NAME, R::MANIFEST));
    if found.is_none() && !is_exact_name() && wire_name.contains(MADE) {
        let mismatch = || DecodeError::OtherReply { asked: type_name::<R>() };
        return Ok(composite::decode(wire_name, bytes).ok_or_else(mismatch)??);
    }
    if found.is_some() || !is_exact_name() {
        return decode_with(found.map(CodecEntry::for_type::<R>), wire_name, bytes);
    }
    let decoded = catch_panic(|| R::Codec::decode(bytes));
    let manifest = R::MANIFEST;
    let codec = R::Codec::NAME;
    Ok(decoded.map_err(|fault| CodecError { manifest, codec, fault })?)
}

/// Returns an error if two entries have the same wire name but come from different registrations.
fn check_duplicate(
    first: &'static CodecEntry,
    second: &'static CodecEntry,
) -> Result<(), RegistryError> {
    if first.key() == second.key() && !first.is_same_registration(second) {
        return Err(RegistryError::Duplicate { first, second });
    }
    Ok(())
}

/// Returns the lines of the accepted list in order: one for each entry, and one for each manifest
/// that declares `evolve`.
fn lines(entries: &[&'static CodecEntry]) -> impl Iterator<Item = String> {
    let (before, after) = entries.split_at(entries.partition_point(|entry| entry.codec() < EVOLVE));
    let marked = entries.iter().filter(|entry| entry.descriptor().evolution.is_marked);
    let marked: BTreeSet<&str> = marked.map(|entry| entry.manifest()).collect();
    let marks = marked.into_iter().map(|manifest| format!("{EVOLVE}:{manifest}\n"));
    let line = |entry: &&CodecEntry| entry.line();
    before.iter().map(line).chain(marks).chain(after.iter().map(line))
}

/// Hashes the lines of the accepted list. Only the registry of a node contains the markers.
fn fingerprint(entries: &[&'static CodecEntry]) -> u64 {
    let hash = lines(entries).fold(hash::EMPTY, |hash, line| hash::add(hash, line.as_bytes()));
    let has_markers = entries.iter().any(|entry| entry.key() == LAYOUTS);
    if has_markers { mark_fingerprint(hash) } else { hash }
}

/// A manifest for which two nodes have different schema hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct Mismatch {
    /// The name of the codec.
    pub codec: &'static str,
    /// The manifest of the type.
    pub manifest: &'static str,
    /// The schema hash on this node.
    pub here: u64,
    /// The schema hash on the peer.
    pub there: u64,
}

/// Formats a list of wire names with their origins, for an error message.
struct NameList<'a>(&'a [&'static CodecEntry]);

impl fmt::Display for NameList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, entry) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}`{}` of {}", entry.wire_name(), entry.origin())?;
        }
        Ok(())
    }
}

/// Formats a hint on how to link the missing entries, for an error message.
struct LinkHint<'a>(&'a [&'static CodecEntry]);

impl fmt::Display for LinkHint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("link it with")?;
        let mut crates = Vec::new();
        for name in self.0.iter().map(|entry| entry.origin().crate_name()) {
            if let Err(index) = crates.binary_search(&name) {
                crates.insert(index, name);
            }
        }
        for name in crates {
            write!(f, " `use {name} as _;`")?;
        }
        f.write_str(" or register the table explicitly")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Bincode, Origin};

    fn registry(names: usize) -> CodecRegistry {
        let manifest = |number| &*format!("big.v1.N{number:06}{}", "x".repeat(60)).leak();
        let entry = |number| {
            let origin = Origin::new("big.rs", 1, "big");
            CodecEntry::reading::<u16, Bincode, ()>(manifest(number), origin)
                .with_schema(u64::try_from(number).ok())
        };
        let table: Vec<_> = (0..names).map(entry).collect();
        CodecRegistry::from_tables(&[table.leak()]).unwrap()
    }

    #[test]
    fn types_are_accepted_by_name_alone() {
        let registry = registry(1);
        let typed = registry.iter().next().unwrap();
        let names = [("json:a.v1.B".to_owned(), Some(7)), (typed.wire_name(), None)];
        let registry = registry.with_names(names.clone()).unwrap();
        assert_eq!((registry.len(), registry.find("json:a.v1.B").unwrap().schema()), (2, Some(7)));
        assert!(
            registry.find(&typed.wire_name()).unwrap().is_same_registration(typed),
            "the typed entry is kept"
        );
        let again = CodecRegistry::from_tables(&[]).unwrap().with_names(names).unwrap();
        assert!(std::ptr::eq(
            again.find("json:a.v1.B").unwrap(),
            registry.find("json:a.v1.B").unwrap()
        ));
        for invalid in ["a.v1.B", "json:B", "JSON:a.v1.B"] {
            let error = again.clone().with_names([(invalid, None)]).unwrap_err();
            assert!(matches!(error, RegistryError::WireName { wire_name } if wire_name == invalid));
        }
    }

    #[test]
    fn accepted_list_round_trips_in_parts() {
        for names in [0, 1, 1_000] {
            let registry = registry(names);
            let (parts, is_complete) = registry.parts(512);
            let mut accepted = Accepted::default();
            for part in &parts {
                assert!(part.len() <= 512);
                accepted.add(part).unwrap();
            }
            assert!(is_complete && !parts.is_empty());
            assert_eq!(accepted.iter().count(), names);
            assert_eq!(registry.mismatches(&accepted).count(), 0);
        }
    }

    #[test]
    fn oversized_accepted_list_is_truncated_at_peer_limit() {
        let (parts, is_complete) = registry(MAX_NAMES).parts(4096);
        let mut accepted = Accepted::default();
        for part in &parts {
            accepted.add(part).unwrap();
        }
        assert!(!is_complete);
        assert!(parts.iter().map(String::len).sum::<usize>() > MAX_LIST_BYTES - 4096);
    }
}
