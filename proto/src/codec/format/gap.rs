//! Gaps: the parts of a type in which neither a layout nor a hash would reveal a change.
//!
//! A bincode or Postcard type with an opaque part, or without a layout, is refused unless it
//! declares `by_position`. Such a type of any other codec is not written into a bincode composite.
//! With that option, these rules apply to bincode:
//!
//! - A value that needs a conversion and contains an opaque part is refused. So is such a value
//!   with another schema hash, unless `earlier` lists that hash. Otherwise, a writer's opaque part
//!   matches any layout, because the reader may have a better tracer.
//! - A type without a layout is decoded as it is. If it declares `evolve`, its values can be
//!   neither stored nor read.
//! - A build with `panic = "abort"` does not trace the type, whose code may unwrap the tracer's
//!   deliberate error, unless either build declares `evolve`, or the type declares `earlier`.

use std::fmt;

use super::Descriptor;
use crate::codec::layout::{OpaquePart, Traced};
use crate::codec::{CodecError, CodecFault, shorten};

/// The reason why another build could misread a type. The text names the part and the remedy.
#[derive(Debug, Clone, Copy)]
pub(in crate::codec) enum Gap {
    /// A type has no layout at all.
    NoLayout,
    /// The layout of a type lacks a part.
    Opaque(&'static OpaquePart),
    /// A Postcard type is to be stored without a schema hash.
    NoHash,
    /// A part of another codec is to be written in bincode, but has no complete layout.
    InBincode,
}

impl Descriptor {
    /// Checks that a later build would notice a change of the type, or of a composite's parts, in a
    /// stored value.
    ///
    /// # Errors
    /// Returns `CodecError` for a bincode or Postcard type with an incomplete layout, and for a
    /// Postcard type without a schema hash, unless the type declares `by_position`.
    pub fn check_storable(&self) -> Result<(), CodecError> {
        for local in [*self].into_iter().chain(self.part_descriptors()) {
            let lacks_hash =
                local.codec == POSTCARD && local.schema.is_none() && !local.is_by_position();
            if let Some(gap) = lacks_hash.then_some(Gap::NoHash).or_else(|| local.gap()) {
                return Err(local.error(gap.into()));
            }
        }
        Ok(())
    }

    /// Returns whether every part of a composite can be written in bincode.
    #[must_use]
    pub fn has_bincode_form(&self) -> bool {
        self.part_descriptors().iter().all(|part| part.layout_as_part().is_ok())
    }

    /// Returns the layout that describes the written values, if the type has one.
    ///
    /// A node checks its registered types when it starts. This check covers all other types.
    pub(in crate::codec) fn layout_to_write(&self) -> Result<Option<&'static Traced>, Gap> {
        let traced = self.traced().or_else(|| self.compared_layout());
        let gap = match traced {
            Some(traced) => traced.opaque_part().map(Gap::Opaque),
            None => self.needs_layout().then_some(Gap::NoLayout),
        };
        gap.filter(|_| !self.is_by_position()).map_or(Ok(traced), Err)
    }

    /// Like [`layout_to_write`](Self::layout_to_write), for a part of a composite in bincode.
    pub(in crate::codec) fn layout_as_part(&self) -> Result<Option<&'static Traced>, Gap> {
        match self.as_bincode_part() {
            Some(part) if self.is_traced_as_part() => {
                part.layout_to_write().map_err(|_| Gap::InBincode)
            }
            Some(_) if self.is_by_position() => Ok(None),
            Some(_) => Err(Gap::InBincode),
            None => self.layout_to_write(),
        }
    }

    /// Returns what the layout of a type lacks, unless the type declares `by_position`.
    pub(in crate::codec) fn gap(&self) -> Option<Gap> {
        self.layout_to_write().err()
    }
}

impl From<Gap> for CodecFault {
    #[cold]
    fn from(gap: Gap) -> Self {
        Self::Encode(gap.to_string())
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLayout => f.write_str(NO_LAYOUT)?,
            Self::Opaque(OpaquePart { path, is_behind_validator }) => {
                let cause = if *is_behind_validator { BEHIND_VALIDATOR } else { NEEDS_NAMES };
                write!(f, "`{}` cannot be traced, because {cause}", shorten(path))?;
            }
            Self::NoHash => f.write_str(NO_HASH)?,
            Self::InBincode => f.write_str(IN_BINCODE)?,
        }
        f.write_str("; to accept that a change can be misread, declare `by_position`")
    }
}

const POSTCARD: &str = "postcard";
const NO_LAYOUT: &str = "the type cannot be traced, because its `Deserialize` panics on errors or \
    needs a self-describing format, or because its layout exceeds 32 KiB; split the type, or use a \
    codec such as MessagePack";
const BEHIND_VALIDATOR: &str = "an earlier element of its tuple rejects every sample value; use a \
    struct or a variant with named fields instead of the tuple";
const NEEDS_NAMES: &str = "it needs a self-describing format, as `serde_json::Value`, `flatten` \
    and tagged enums do; use a codec such as MessagePack, or serialize the part as a string";
const IN_BINCODE: &str = "a `Result`, `Option` or `Vec` is sent in bincode to a peer that lacks \
    the first codec of a part, but this type has no complete layout, because it cannot be traced \
    or the build has `panic = \"abort\"`; register each part's first codec on the peer";
const NO_HASH: &str = "a stored Postcard type needs a schema hash; add `schema = 1` to its \
    registration, and raise the number whenever the type changes";
