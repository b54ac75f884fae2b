//! Parts of composite messages: the encoding of a message inside a `Result`, `Option` or `Vec`.
//!
//! A composite is encoded in bincode if its parts are, and as a fallback for any other composite.
//! Bincode writes values consecutively, so each part can be encoded and decoded separately, in its
//! own version. The sender announces the layout of each part, whichever codec its type prefers,
//! and does not write a part without a complete layout.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bincode::{ReadError, Values};
use super::encoding::WriteChecked;
use super::layout::Traceable;
use super::{Bincode, Codec, CodecFault};

/// The encoder and decoder for messages of type `M` inside a `Result`, `Option` or `Vec`.
///
/// A [`Codec`] provides a `Part` so that messages inside such composites are also converted between
/// versions.
pub struct Part<M> {
    pub(super) write: Write<M>,
    pub(super) write_checked: WriteChecked<M>,
    pub(super) read: Read<M>,
    pub(super) layout: Traceable,
}

/// A function that appends an encoded part to a buffer.
pub(super) type Write<M> = fn(&M, &mut Vec<u8>) -> Result<(), CodecFault>;
/// A function that decodes the next part of a composite.
pub(super) type Read<M> = fn(&mut Values<'_>) -> Result<M, ReadError>;

impl<M: Serialize + DeserializeOwned> Part<M> {
    /// Returns the part encoding for a serde type.
    #[must_use]
    pub const fn of_serde() -> Self {
        Self {
            write: <Bincode as Codec<M>>::encode,
            write_checked: <Bincode as Codec<M>>::encode_with_check,
            read: |values| values.read(),
            layout: Traceable::of::<M>(),
        }
    }
}

impl<M> fmt::Debug for Part<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Part")
    }
}
