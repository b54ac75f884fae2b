//! The cache of which encodings a link may write without checking each value.
//!
//! Rust has no static for each type, and a lookup in a map would add a tenth to the cost of a tell.
//! Each thread therefore has a table, in which a message type has a slot that is known at compile
//! time. A slot holds the key of an encoding, which is inverted if its values need the check. The
//! key 0 stands for the encodings that have no check.

use std::cell::Cell;

/// The index of a message type's slot.
#[derive(Clone, Copy)]
pub(super) struct Slot(usize);

impl Slot {
    pub(super) const fn of(manifest: &str) -> Self {
        let mut rest = manifest.as_bytes();
        let mut index = 0;
        while let Some((byte, others)) = rest.split_first() {
            index = (index * 31 + *byte as usize) % SLOTS;
            rest = others;
        }
        Self(index)
    }

    /// Returns whether the slot says that the encoding with this key needs no check.
    #[inline(always)]
    pub(super) fn is_trusted(self, key: usize) -> bool {
        TABLE.with(|table| table[self.0].get() == key)
    }

    /// Returns whether the encoding with this key needs no check, and asks `decide` if the thread
    /// does not know. The neighboring slot keeps the displaced verdict, so that two encodings can
    /// share a slot.
    pub(super) fn is_trusted_or(self, key: usize, decide: &dyn Fn() -> bool) -> bool {
        if key == 0 {
            return true;
        }
        TABLE.with(|table| {
            let own = &table[self.0];
            let neighbor = &table[self.0 ^ 1];
            let known = [own.get(), neighbor.get()].into_iter().find(|it| [key, !key].contains(it));
            let verdict = known.unwrap_or_else(|| {
                let verdict = if decide() { key } else { !key };
                let displaced = own.replace(verdict);
                if displaced != 0 {
                    neighbor.set(displaced);
                }
                verdict
            });
            verdict == key
        })
    }
}

thread_local! {
    static TABLE: [Cell<usize>; SLOTS] = const { [const { Cell::new(0) }; SLOTS] };
}

/// The number of slots, which take 4 KiB for each thread.
const SLOTS: usize = 512;
