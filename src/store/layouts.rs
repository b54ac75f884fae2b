//! The layouts of stored values.
//!
//! A stored [format](crate::format) has only the hash of each layout. The text is stored once, in
//! `about` under the name `layout <hash>`, no later than the first value that uses it. The hash
//! determines the text, so concurrent hosts need no coordination, and no entry ever changes.
//!
//! A process that may not write `about` leaves the texts inside the formats, as far as they fit.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::collections::RowChange;
use super::pending::PendingChange;
use super::{Backend, StoreError, WriteOp};
use crate::codec::format::{add_layout_texts, layout_hash, layout_texts, remove_layout_texts};
use crate::deterministic::{HashMap, HashSet};

/// What a process knows about the layouts in one store. Bounded by the stored layouts.
#[derive(Default)]
pub(crate) struct Layouts {
    /// The texts that have been read.
    texts: RwLock<HashMap<u64, Arc<str>>>,
    /// The layouts that this process has committed.
    saved: RwLock<HashSet<u64>>,
    /// The stored form of each record format whose layouts are saved, by the address of the format
    /// and the room for its texts.
    record_formats: RwLock<HashMap<(usize, usize), &'static str>>,
    /// Whether formats keep their texts, because this process may not write `about`.
    is_inline: AtomicBool,
}

/// A layout with its hash.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredLayout {
    pub(crate) hash: u64,
    pub(crate) text: Arc<str>,
}

impl StoredLayout {
    /// The start of the names of layouts in `about`.
    pub(super) const PREFIX: &str = "layout ";

    pub(super) fn name(hash: u64) -> String {
        format!("{}{hash:016x}", Self::PREFIX)
    }

    /// Parses an entry of `about`. Returns `None` for other entries, and for a text that has been
    /// changed.
    pub(super) fn parse(name: &str, text: &str) -> Option<Self> {
        let hash = u64::from_str_radix(name.strip_prefix(Self::PREFIX)?, 16).ok()?;
        Self::verified(hash, text)
    }

    fn verified(hash: u64, text: &str) -> Option<Self> {
        (layout_hash(text) == hash).then(|| Self { hash, text: text.into() })
    }
}

impl Layouts {
    /// Reduces the layouts in the formats of a write to their hashes, and adds an operation for
    /// each layout that may be new. Returns the hashes of these layouts.
    pub(super) fn extract(&self, ops: &mut Vec<WriteOp>) -> Vec<u64> {
        let mut new = Vec::new();
        let room = if self.is_inline.load(Ordering::Relaxed) { MAX_INLINE_BYTES } else { 0 };
        for op in &mut *ops {
            let formats = match op {
                WriteOp::Append { format, .. } => {
                    let room = room.saturating_sub(format.codec.len() + 1);
                    format.manifest = self.extract_from_record(format.manifest, room, &mut new);
                    continue;
                }
                WriteOp::Merge { formats, .. } => &mut formats[..],
                WriteOp::Snapshot { format, .. }
                | WriteOp::Rows {
                    change: RowChange::Set { value: Some((format, _)), .. }, ..
                }
                | WriteOp::WriteEntity { state: Some((format, _)), .. } => {
                    std::slice::from_mut(format)
                }
                WriteOp::Pending { change: PendingChange::Put(row), .. } => {
                    std::slice::from_mut(&mut row.format)
                }
                WriteOp::AddReceipt { receipt, .. } => std::slice::from_mut(&mut receipt.format),
                _ => continue,
            };
            for format in formats {
                if let Cow::Owned(reduced) = self.extract_from(format, room, &mut new) {
                    *format = reduced;
                }
            }
        }
        let hashes = new.iter().map(|layout| layout.hash).collect();
        ops.extend(new.into_iter().map(WriteOp::AddLayout));
        hashes
    }

    /// Makes later writes leave the texts of layouts inside their formats.
    #[cfg(feature = "postgres")]
    pub(super) fn keep_inline(&self) {
        self.is_inline.store(true, Ordering::Relaxed);
    }

    /// Records that a write has committed the layouts that [`extract`](Self::extract) has returned.
    pub(super) fn confirm(&self, hashes: Vec<u64>) {
        if !hashes.is_empty() {
            self.saved.write().extend(hashes);
        }
    }

    /// Adds the known texts to a stored format, and collects the hashes of the other layouts.
    pub(crate) fn add_known(&self, format: &mut String, unknown: &mut BTreeSet<u64>) {
        let texts = self.texts.read();
        let find = |hash| {
            let text = texts.get(&hash);
            unknown.extend(text.is_none().then_some(hash));
            text
        };
        if let Cow::Owned(complete) = add_layout_texts(format, find) {
            *format = complete;
        }
    }

    /// Returns a stored format with the known texts.
    pub(super) fn with_known(&self, mut format: String) -> String {
        self.add_known(&mut format, &mut BTreeSet::new());
        format
    }

    /// Makes layouts known.
    pub(super) fn remember(&self, layouts: impl IntoIterator<Item = StoredLayout>) {
        self.texts.write().extend(layouts.into_iter().map(|layout| (layout.hash, layout.text)));
    }

    /// Returns the stored form of a format, which keeps its texts if it has at most `room` bytes.
    fn extract_from<'a>(
        &self,
        format: &'a str,
        room: usize,
        new: &mut Vec<StoredLayout>,
    ) -> Cow<'a, str> {
        let reduced = remove_layout_texts(format, |hash, text| {
            if !self.saved.read().contains(&hash) && new.iter().all(|layout| layout.hash != hash) {
                // A peer can supply a text that does not have its hash.
                new.extend(StoredLayout::verified(hash, text));
            }
            true
        });
        if format.len() <= room && has_valid_texts(format) { format.into() } else { reduced }
    }

    /// Like `extract_from`, but allocates only until the layouts are saved.
    fn extract_from_record(
        &self,
        format: &'static str,
        room: usize,
        new: &mut Vec<StoredLayout>,
    ) -> &'static str {
        // The leak is bounded by the types of the program.
        static REDUCED: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
        if !format.contains('~') {
            return format;
        }
        let key = (format.as_ptr().addr(), room);
        if let Some(known) = self.record_formats.read().get(&key) {
            return known;
        }
        let text = self.extract_from(format, room, new);
        let mut all = REDUCED.lock();
        let reduced = all.get(&*text).copied().unwrap_or_else(|| text.into_owned().leak());
        all.insert(reduced);
        if new.is_empty() {
            self.record_formats.write().insert(key, reduced);
        }
        reduced
    }
}

impl FromIterator<StoredLayout> for Layouts {
    fn from_iter<I: IntoIterator<Item = StoredLayout>>(layouts: I) -> Self {
        let known = Self::default();
        known.remember(layouts);
        known
    }
}

/// Returns a stored format with the texts of its layouts. May block.
///
/// A layout can be missing after a copy by a program without layouts. Its values then keep only the
/// hash of the layout.
pub(crate) fn complete(backend: &dyn Backend, mut format: String) -> Result<String, StoreError> {
    let mut unknown = BTreeSet::new();
    backend.layouts().add_known(&mut format, &mut unknown);
    for name in unknown.into_iter().map(StoredLayout::name) {
        let text = backend.about(&name)?;
        backend.layouts().remember(text.and_then(|text| StoredLayout::parse(&name, &text)));
    }
    Ok(backend.layouts().with_known(format))
}

fn has_valid_texts(format: &str) -> bool {
    layout_texts(format).all(|(hash, text)| layout_hash(text) == hash)
}

/// The maximum length in bytes of a format that keeps its texts. Every value that has the
/// format carries them.
const MAX_INLINE_BYTES: usize = 2_048;
