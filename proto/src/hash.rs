//! FNV-1a hashing, for values that must be identical on every machine and in every release, and a
//! faster hash for caches.

/// Computes the 64-bit FNV-1a hash of `bytes`.
///
/// The last input bytes mainly affect the lower bits, so apply [`spread`] if the upper bits matter.
pub fn fnv1a(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(EMPTY, step)
}

/// Computes the 32-bit FNV-1a hash of `bytes`.
pub fn fnv1a_32(bytes: impl Iterator<Item = u8>) -> u32 {
    bytes.fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Extends a 64-bit hash with more bytes. Start with [`EMPTY`].
pub const fn add(mut hash: u64, bytes: &[u8]) -> u64 {
    let mut index = 0;
    while index < bytes.len() {
        hash = step(hash, bytes[index]);
        index += 1;
    }
    hash
}

/// Mixes a hash so that every input bit affects every output bit. The function is a bijection.
#[inline]
pub fn spread(hash: u64) -> u64 {
    let hash = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let hash = (hash ^ (hash >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash ^ (hash >> 32)
}

/// Computes a fast hash that selects the slot of a text in a cache.
///
/// The hash has no key, so a peer can cause collisions. A collision must therefore cost no more
/// than a cache miss.
#[inline]
pub fn cache_hash(text: &str) -> u16 {
    let mix = |hash: u64, word: &[u8; 8]| {
        (hash ^ u64::from_le_bytes(*word)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
    };
    let mut rest = text.as_bytes();
    let mut hash = match rest.last_chunk() {
        Some(last) => mix(rest.len() as u64, last),
        None => fnv1a(text.bytes()),
    };
    while let Some((word, tail)) = rest.split_first_chunk() {
        hash = mix(hash, word);
        rest = tail;
    }
    let [low, high, ..] = spread(hash).to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// The 64-bit hash of the empty input.
pub const EMPTY: u64 = 0xcbf2_9ce4_8422_2325;

const fn step(hash: u64, byte: u8) -> u64 {
    (hash ^ byte as u64).wrapping_mul(0x0000_0100_0000_01b3)
}
