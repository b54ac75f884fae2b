//! Detects the fields that a type ignores, in codecs that name their fields.
//!
//! The guard reports every name and every ignored value to this module. Outside of
//! [`watch_ignored`], a report only accesses thread-local flags.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use super::keys::report_dropped;

/// A text that no value contains by chance.
pub(in crate::codec) const MARKER: &str = "tellwireprobeqzx";

/// What a type has ignored.
pub(in crate::codec) struct Ignored {
    /// The paths of the fields, such as `lines.discount`.
    pub(in crate::codec) paths: BTreeSet<String>,
    /// Whether further fields may be hidden, as inside `flatten` and internally tagged enums.
    pub(in crate::codec) has_buffered: bool,
    /// Whether the type has read [`MARKER`] as the name of a field or a variant.
    pub(in crate::codec) has_marker: bool,
}

/// Runs `decode`, and returns what the type has ignored.
pub(in crate::codec) fn watch_ignored<T>(decode: impl FnOnce() -> T) -> (T, Ignored) {
    /// Restores the previous watch, also after a panic.
    struct Restore(bool, Watch);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_WATCHING.set(self.0);
            WATCH.set(std::mem::take(&mut self.1));
        }
    }

    let _restore = Restore(IS_WATCHING.replace(true), WATCH.take());
    let decoded = decode();
    let Watch { ignored: paths, has_buffered, has_marker, .. } = WATCH.take();
    (decoded, Ignored { paths, has_buffered, has_marker })
}

/// Returns whether a type may have skipped a field on this thread since the previous call.
#[inline]
pub fn take_skipped() -> bool {
    HAS_SKIPPED.replace(false)
}

/// Reports that the type buffers a value of any shape. The type may later drop buffered fields.
#[inline]
pub(super) fn report_buffered() {
    HAS_SKIPPED.set(true);
    if IS_WATCHING.get() {
        WATCH.with_borrow_mut(|watch| watch.has_buffered = true);
    }
}

/// Reports a name that may be an unknown variant, which `#[serde(other)]` takes without an error.
/// `variants` lists the variants of the enum, and is empty for the name of a field.
#[inline]
pub(super) fn report_variant(name: &[u8], variants: &[&str]) {
    if !variants.is_empty() && !variants.iter().any(|variant| variant.as_bytes() == name) {
        report_dropped();
        report_buffered();
    }
}

/// Reports the name of a field or variant. `levels_left` is the nesting that is still allowed.
#[inline]
pub(super) fn report_name(name: &[u8], levels_left: usize) {
    if IS_WATCHING.get() {
        WATCH.with_borrow_mut(|watch| watch.enter(name, levels_left));
    }
}

/// Reports that the type ignores a value. `levels_left` is the nesting that is still allowed.
#[inline]
pub(super) fn report_ignored(levels_left: usize) {
    report_dropped();
    HAS_SKIPPED.set(true);
    if IS_WATCHING.get() {
        WATCH.with_borrow_mut(|watch| watch.ignore(levels_left));
    }
}

#[derive(Default)]
struct Watch {
    /// The names around the current value, each preceded by a dot.
    path: String,
    /// The `levels_left` and the offset in `path` of each name.
    names: Vec<(usize, usize)>,
    ignored: BTreeSet<String>,
    has_buffered: bool,
    has_marker: bool,
}

impl Watch {
    #[cold]
    fn enter(&mut self, name: &[u8], levels_left: usize) {
        while let Some(&(_, offset)) = self.names.last().filter(|(level, _)| *level <= levels_left)
        {
            self.path.truncate(offset);
            self.names.pop();
        }
        self.has_marker |= name == MARKER.as_bytes();
        self.names.push((levels_left, self.path.len()));
        self.path.push('.');
        self.path.push_str(&String::from_utf8_lossy(name.get(..MAX_NAME_BYTES).unwrap_or(name)));
    }

    #[cold]
    fn ignore(&mut self, levels_left: usize) {
        // The parts of an ignored value are ignored too, at deeper levels.
        let is_field = self.names.last().is_some_and(|(level, _)| *level == levels_left);
        if is_field && self.ignored.len() < MAX_PATHS {
            self.ignored.insert(self.path.get(1..).unwrap_or_default().to_owned());
        }
    }
}

thread_local! {
    static HAS_SKIPPED: Cell<bool> = const { Cell::new(false) };
    static IS_WATCHING: Cell<bool> = const { Cell::new(false) };
    static WATCH: RefCell<Watch> = RefCell::default();
}

/// The maximum number of returned paths. No build lists nearly as many paths in `ignore`.
const MAX_PATHS: usize = 1024;
const MAX_NAME_BYTES: usize = 256;
