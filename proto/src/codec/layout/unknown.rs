//! The rules for fields and variants that a reader does not know. A conversion and its prediction
//! both follow them.
//!
//! Without `evolve`, every unknown field is refused. With `evolve` in either build, the treatment
//! depends on where the field is:
//!
//! | An unknown field in | Is |
//! |---|---|
//! | A message, reply, record or shared value | Skipped |
//! | An entity's state or row, if only struct fields lead to the field | Kept |
//! | A list, map, tuple, option or enum of a state, or a state of an older version | Refused |
//! | A struct that also lacks a field | Refused, because it may be a rename |
//! | A struct, if another struct lacks a field of that name | Refused, because it may have moved |
//! | A map's key | Refused, because different keys could become equal |
//!
//! A field that `ignore` lists is always skipped, and the setting `entity.ignore` adds to that list
//! for states and rows.
//!
//! An unknown variant is refused, unless the enum has a variant with `#[serde(other)]`. With
//! `evolve`, that variant takes any unknown variant, except in an entity's state, whose next commit
//! would delete the original. Without `evolve`, it takes only a variant without content, as in
//! plain bincode. It never applies to a fold's snapshot.

use std::borrow::Cow;

use super::mapping::StructStep;
use super::{Node, UNIT};

/// What happens to a field that the reader neither has nor ignores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::codec) enum UnknownFields {
    Skip,
    Refuse,
    /// Like `Refuse`, but lets `#[serde(other)]` take a variant without content, as plain bincode
    /// does. The others refuse an unknown variant unless they skip fields.
    RefuseContent,
    /// Keeps the bytes of a field with a [fixed place](Place::Fixed), and refuses other fields.
    Keep,
    /// Also refuses missing fields.
    RefuseAnyDifference,
}

/// Where a struct occurs in a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// Only struct fields lead to the struct.
    Fixed,
    /// The struct is inside a list, a map's value, a tuple, an option or an enum.
    Variable,
    /// The struct is part of a map's key. Without a field, different keys could become equal.
    Key,
}

/// What a conversion does with an unknown field that it accepts.
pub(super) enum Unknown {
    Skip,
    Keep,
}

/// Why a field is refused.
pub(super) struct Problem {
    /// The end of a sentence about the field.
    pub(super) reason: Cow<'static, str>,
    pub(super) remedy: &'static str,
}

impl UnknownFields {
    pub(super) fn treat_field(self, step: &StructStep, place: Place) -> Result<Unknown, Problem> {
        if let Some(missing) = step.missing.first() {
            let reason = format!("is present but unknown, and `{missing}` is missing").into();
            return Err(Problem { reason, remedy: "add an alias" });
        }
        match (self, place) {
            (Self::Skip, Place::Fixed | Place::Variable) => Ok(Unknown::Skip),
            (Self::Keep, Place::Fixed) => Ok(Unknown::Keep),
            _ => Err(UNKNOWN_FIELD),
        }
    }

    /// Returns whether `#[serde(other)]` may take an unknown variant with this content.
    pub(super) fn may_drop_variant(self, content: &Node) -> bool {
        self == Self::Skip || self == Self::RefuseContent && *content == UNIT
    }
}

const UNKNOWN_FIELD: Problem = Problem {
    reason: Cow::Borrowed("is present but unknown to this build"),
    remedy: "restore the field",
};
pub(super) const MOVED: Problem = Problem {
    reason: Cow::Borrowed("is present but unknown, and is missing in another struct"),
    remedy: "give the changed type a new version",
};
pub(super) const UNKNOWN_VARIANT: &str = "is a variant that this build does not have";
pub(super) const AMBIGUOUS: &str = "has aliases that name several fields or variants of this build";
pub(super) const NONE: &str = "is `None`, but is not optional in this build";
