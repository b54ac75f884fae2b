//! Byte scanning for the parsers of addresses and paths.
//!
//! Both grammars are ASCII, and their parts are short. The searchers of `str` would take longer to
//! set up than these loops take to finish.

/// A set of ASCII characters, as a table that is indexed by byte.
pub(crate) struct Alphabet([bool; 256]);

impl Alphabet {
    /// Creates the set of the given characters.
    pub(crate) const fn of(characters: &str) -> Self {
        Self([false; 256]).with(characters)
    }

    /// Creates the set of the digits, the lower-case letters and the characters in `others`.
    pub(crate) const fn lower_case_and(others: &str) -> Self {
        Self::of("0123456789abcdefghijklmnopqrstuvwxyz").with(others)
    }

    /// Creates the set of the digits, all letters and the characters in `others`.
    pub(crate) const fn alphanumeric_and(others: &str) -> Self {
        Self::lower_case_and(others).with("ABCDEFGHIJKLMNOPQRSTUVWXYZ")
    }

    /// Returns the length of the longest prefix of `text` that has only characters of this set.
    #[inline]
    pub(crate) fn span(&self, text: &[u8]) -> usize {
        length_until(text, |byte| !self.0[usize::from(byte)])
    }

    /// Returns whether `text` has only characters of this set.
    #[inline]
    pub(crate) fn covers(&self, text: &str) -> bool {
        self.span(text.as_bytes()) == text.len()
    }

    const fn with(mut self, characters: &str) -> Self {
        let mut rest = characters.as_bytes();
        while let [byte, tail @ ..] = rest {
            assert!(byte.is_ascii());
            self.0[*byte as usize] = true;
            rest = tail;
        }
        self
    }
}

/// Like `str::split_once`, for an ASCII separator.
#[inline]
pub(crate) fn split_once<'a, const N: usize>(
    text: &'a str,
    separator: &[u8; N],
) -> Option<(&'a str, &'a str)> {
    let mut start = length_before(text.as_bytes(), separator[0]);
    while text.as_bytes()[start..].first_chunk()? != separator {
        start += 1 + length_before(&text.as_bytes()[start + 1..], separator[0]);
    }
    Some((&text[..start], &text[start + N..]))
}

/// Returns the offset of the first `end` in `text`, or the length of `text` if there is none.
#[inline]
pub(crate) fn length_before(text: &[u8], end: u8) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let mut rest = text;
    while let Some((chunk, tail)) = rest.split_first_chunk() {
        // The lowest set bit of `found` is in the first byte of `difference` that is zero.
        let difference = u64::from_le_bytes(*chunk) ^ (ONES * u64::from(end));
        let found = difference.wrapping_sub(ONES) & !difference & (ONES << 7);
        if found != 0 {
            return text.len() - rest.len() + found.trailing_zeros() as usize / 8;
        }
        rest = tail;
    }
    text.len() - rest.len() + rest.iter().position(|&byte| byte == end).unwrap_or(rest.len())
}

/// Splits a decimal number from the start of `text`. The number has no sign and no leading zero,
/// and ends after five digits at the latest.
#[inline]
pub(super) fn split_decimal(text: &[u8]) -> Option<(u32, &[u8])> {
    let [first @ b'0'..=b'9', rest @ ..] = text else { return None };
    let mut number = u32::from(first - b'0');
    let mut rest = rest;
    while let (1..=9_999, [digit @ b'0'..=b'9', tail @ ..]) = (number, rest) {
        number = number * 10 + u32::from(digit - b'0');
        rest = tail;
    }
    Some((number, rest))
}

#[inline]
fn length_until(text: &[u8], is_end: impl Fn(u8) -> bool) -> usize {
    let find = |part: &[u8]| part.iter().position(|&byte| is_end(byte));
    let mut rest = text;
    // The compiler unrolls the search in a chunk, which halves the work for each byte.
    while let Some((chunk, tail)) = rest.split_first_chunk::<8>() {
        if let Some(offset) = find(chunk) {
            return text.len() - rest.len() + offset;
        }
        rest = tail;
    }
    text.len() - rest.len() + find(rest).unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    use super::length_before;

    #[test]
    fn search_finds_the_first_match_among_any_other_bytes() {
        for other in (0..=u8::MAX).filter(|other| *other != b'/') {
            for (length, first) in (0..20).flat_map(|length| (0..=length).map(move |n| (length, n)))
            {
                let is_match = |index| index == first || index == first + 2;
                let text = (0..length).map(|index| if is_match(index) { b'/' } else { other });
                assert_eq!(length_before(&Vec::from_iter(text), b'/'), first);
            }
        }
    }
}
