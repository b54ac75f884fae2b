//! Gaps: the parts of a type in which neither a layout nor a hash would reveal a change.
//!
//! A bincode type with an opaque part, or without a layout, is refused unless it declares
//! `by_position`. With that option, these rules apply:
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
    /// A bincode type has no layout at all.
    NoLayout,
    /// The layout of a bincode type lacks a part.
    Opaque(&'static OpaquePart),
    /// A Postcard type is to be stored without a schema hash.
    NoHash,
}

impl Descriptor {
    /// Checks that a later build would notice a change of the type, or of a composite's parts, in a
    /// stored value.
    ///
    /// # Errors
    /// Returns `CodecError` for a bincode type with an incomplete layout, and for a Postcard type
    /// without a schema hash, unless the type declares `by_position`.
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

    /// Returns the layout that describes the written values, if the type has one.
    ///
    /// A node checks its registered types when it starts. This check covers all other types.
    pub(in crate::codec) fn layout_to_write(&self) -> Result<Option<&'static Traced>, CodecFault> {
        let traced = self.traced();
        self.gap_in(traced).map_or(Ok(traced), |gap| Err(gap.into()))
    }

    /// Returns what the layout of a bincode type lacks, unless the type declares `by_position`.
    pub(in crate::codec) fn gap(&self) -> Option<Gap> {
        self.gap_in(self.traced())
    }

    fn gap_in(&self, traced: Option<&'static Traced>) -> Option<Gap> {
        let gap = match traced {
            Some(traced) => Gap::Opaque(traced.opaque_part()?),
            None => self.may_have_layout().then_some(Gap::NoLayout)?,
        };
        (!self.is_by_position()).then_some(gap)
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
const NO_HASH: &str = "a stored Postcard type needs a schema hash; add `schema = 1` to its \
    registration, and raise the number whenever the type changes";
