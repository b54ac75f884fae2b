//! The addresses that a thread has recently parsed as part of a path.
//!
//! Most paths name one of a few nodes, and a host takes far longer to validate than to compare. The
//! cache is direct-mapped, so a peer can neither make it grow nor make a lookup slow.

use std::cell::Cell;

use crate::address::{Address, AddressError};
use crate::hash::cache_hash;

thread_local! {
    static RECENT: [Cell<Option<Address>>; SLOTS] = const { [const { Cell::new(None) }; SLOTS] };
}

/// Parses an address, or shares an earlier result whose canonical text is `text`.
#[inline]
pub(super) fn parse_address(text: &str) -> Result<Address, AddressError> {
    let parse = |recent: &[Cell<Option<Address>>; SLOTS]| {
        let slot = &recent[usize::from(cache_hash(text)) % SLOTS];
        let known = slot.take().filter(|address| address.as_str() == text);
        let address: Address = known.map_or_else(|| text.parse(), Ok)?;
        slot.set(Some(address.clone()));
        Ok(address)
    };
    // The cache is gone while the thread ends.
    RECENT.try_with(parse).unwrap_or_else(|_| text.parse())
}

/// The number of slots. A full cache of typical addresses takes about 10 kB.
const SLOTS: usize = 64;
