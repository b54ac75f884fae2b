//! The stand-in for a state that does not fit into a message.
//!
//! The stand-in is a payload with a format of its own instead of a refusal, so the reader of a
//! page misses only that state, and can continue with the next page.

use super::Payload;
use super::states::{ReadAnswer, Row, Versioned};
use crate::codec::DecodeError;

impl ReadAnswer {
    /// Replaces each state that does not fit into a message of `limit` bytes with a stand-in. A
    /// page with several states already fits.
    pub(crate) fn omit_oversized(&mut self, limit: usize) {
        match self {
            Self::State(Versioned { state: Some(state), .. }) => state.omit_unless_fits(0, limit),
            Self::Page(page) => {
                for Row { value, key, state } in &mut page.rows {
                    state.omit_unless_fits(value.len() + key.len(), limit);
                }
            }
            Self::State(_) | Self::Unchanged | Self::Moved | Self::Refused(_) => {}
        }
    }
}

impl Payload {
    /// Fails if this payload is the stand-in for a state.
    pub(crate) fn check_included(&self) -> Result<(), DecodeError> {
        if self.format != FORMAT {
            return Ok(());
        }
        let size = self.bytes.0.first_chunk().copied().map_or(0, u64::from_le_bytes);
        let limit = self.bytes.0.last_chunk().copied().map_or(0, u64::from_le_bytes);
        Err(DecodeError::TooLarge { size, limit })
    }

    fn omit_unless_fits(&mut self, other_bytes: usize, limit: usize) {
        self.fit_format(limit);
        let size = self.bytes.0.len();
        if size + self.format.len() + other_bytes + ANSWER_OVERHEAD > limit && self.format != FORMAT
        {
            let bytes = [size, limit].map(|number| (number as u64).to_le_bytes()).concat();
            *self = (FORMAT.to_owned(), bytes).into();
        }
    }
}

/// The format of a stand-in. Its bytes are the state's size and the limit, each as a little-endian
/// `u64`.
const FORMAT: &str = "omitted:tellwire.v1.StateTooLarge";

/// An upper bound for the tags, lengths and version in an answer with one state, in bytes.
const ANSWER_OVERHEAD: usize = 24;
