//! Checks for unknown and missing fields in JSON, MessagePack and CBOR, which have no layouts.
//!
//! serde skips a field that a type does not know, and fills a missing field with its default. This
//! check keeps both from losing data unnoticed. The documentation of `remote_messages!` defines the
//! terms, and lists what is refused.
//!
//! 1. While the value is decoded, the guard notes whether the type skips a part or buffers one, as
//!    serde does for tagged enums, `flatten` and `serde_json::Value`. If the type does neither, the
//!    check ends. For a message, it also ends if a hash shows that no buffered key was dropped.
//! 2. The decoded value is encoded again and compared with the input. If the output has all of the
//!    input's fields, the check ends. A field that the type writes but does not read therefore
//!    passes.
//! 3. A field that differs is *probed*: a copy of the input is changed in that field, and decoded
//!    again. One field of each shape is probed, in a short copy of the input.
//! 4. If a field is an alias, one more probe confirms the alias for all records together.
//! 5. Records of one shape may have different types, so every other difference is probed too, in a
//!    copy of the input that has only a few records.
//!
//! The work is limited, and a value that needs more is refused. For a follower's records, and for
//! messages of which only the writer declares `evolve`, the check precedes decoding, and costs one
//! more decoding.
//!
//! Results are not kept from one value to the next. Validators and untagged enums make a result
//! depend on the content, so one peer's message could otherwise decide how another peer's message
//! is read.

mod aliases;
mod diff;
mod inspect;
mod inspection;
mod order;
mod pending;
mod probe;
mod reencode;
mod search;
mod shapes;
mod specimen;
mod survey;
mod syntax;

use std::sync::Arc;

use self::inspect::{Finding, Reader, Rule};
pub(super) use self::reencode::{Reencode, Reencoder};
use self::syntax::{Kind, Syntax, Value};
use super::format::{Descriptor, LocalTypes, Usage, layout_hash, parse};
use super::framed::{self, FRAMED, LINKED};
use super::shape::Shape;
use super::{CodecEntry, CodecFault, DecodeError, MADE};
use crate::event::brief;

/// The check of the fields in the values of one format.
#[derive(Debug)]
pub struct FieldCheck {
    /// The value's type, or the parts of a composite in each codec with names.
    types: Vec<Checked>,
    shape: Option<Arc<Shape>>,
    is_framed: bool,
    usage: Usage,
}

#[derive(Debug)]
struct Checked {
    local: Descriptor,
    reader: Reader,
}

impl FieldCheck {
    /// Returns the check for the values of a format, or `None` if they need none.
    #[must_use]
    pub fn new(local: LocalTypes<'_>, format: &str, usage: Usage) -> Option<Self> {
        let find = |codec: &str, manifest: &str| {
            let registered = || Some(*local.registry.find_parts(codec, manifest)?.descriptor());
            find_own(local.own, codec, manifest).or_else(registered)
        };
        let mut check = Self::of_types(format, usage, &find)?;
        for Checked { local: state, reader } in &mut check.types {
            let configured = local.registry.ignored_fields(state.manifest);
            reader.ignored.extend(configured.filter(|_| usage == Usage::State).map(str::to_owned));
        }
        Some(check)
    }

    /// Returns the check for the decoded messages of a type. `entry` is the registry's entry for
    /// the wire name.
    #[must_use]
    pub fn of_message(
        own: Descriptor,
        entry: Option<&CodecEntry>,
        wire_name: &str,
    ) -> Option<Self> {
        let find = |codec: &str, manifest: &str| {
            let has_name = |entry: &&CodecEntry| entry.key() == (codec, manifest);
            let registered = || {
                // A composite decodes the older versions of its parts through the linked tables.
                let linked = || LINKED.get(manifest)?.iter().copied().find(has_name);
                entry.filter(has_name).or_else(linked).map(|entry| *entry.descriptor())
            };
            find_own(&[own], codec, manifest).or_else(registered)
        };
        Self::of_types(wire_name, Usage::Message, &find)
    }

    /// Leaves a message to [`of_message`](Self::of_message), unless only its writer declares
    /// `evolve`. Such a type has probably changed, so readers of the bytes get the check too.
    pub(super) fn before_decoding(mut self, format: &str) -> Option<Self> {
        if self.usage == Usage::Message {
            self.types.retain(|Checked { local, .. }| {
                let mut written = parse(format).filter(|it| it.manifest == local.manifest);
                !local.evolution.is_marked && written.any(|it| it.is_marked)
            });
        }
        (!self.types.is_empty()).then_some(self)
    }

    /// Checks a value. Catches panics in the type's code.
    ///
    /// # Errors
    /// Returns `DecodeError` with the paths of the fields that this build would lose or misread.
    pub fn apply(&self, bytes: &[u8]) -> Result<(), DecodeError> {
        let rule = match self.usage {
            Usage::Message | Usage::Stored | Usage::Shared => Rule::Renamed,
            Usage::State => Rule::Unknown,
            Usage::Snapshot => Rule::UnknownOrMissing,
        };
        let Some((local, finding)) = self.find(rule, bytes) else { return Ok(()) };
        let reason = describe(&finding, local.manifest);
        if self.usage != Usage::Snapshot {
            return Err(local.error(CodecFault::Decode(reason)).into());
        }
        // A fold keeps a snapshot with another schema, and stores its own under another name.
        Err(DecodeError::SchemaMismatch {
            wire_name: format!("{}:{}", local.codec, local.manifest),
            stored: layout_hash(&reason),
            here: layout_hash(&local.format()),
        })
    }

    /// Returns whether a value has a field that this build neither reads nor ignores.
    #[must_use]
    pub fn has_unknown(&self, bytes: &[u8]) -> bool {
        self.find(Rule::Unknown, bytes).is_some()
    }

    /// Returns one of the checked types.
    pub(super) fn subject(&self) -> Option<Descriptor> {
        self.types.first().map(|checked| checked.local)
    }

    fn of_types(
        format: &str,
        usage: Usage,
        find: &dyn Fn(&str, &str) -> Option<Descriptor>,
    ) -> Option<Self> {
        let value = parse(format).next()?;
        let is_framed = value.codec == FRAMED;
        let mut types = Vec::new();
        let mut shape = None;
        for (codec, syntax) in Syntax::ALL.into_iter().filter(|it| is_framed || it.0 == value.codec)
        {
            shape = value.manifest.starts_with(MADE).then(|| Shape::find(value.manifest)).flatten();
            let checked = |manifest: &str| {
                // tellwire keeps its own messages compatible.
                let is_exempt = usage == Usage::Message && manifest.starts_with("tellwire.v");
                let local = find(codec, manifest).filter(|_| !is_exempt)?;
                Checked::new(local, syntax)
            };
            match &shape {
                Some(shape) => types.extend(shape.manifests().into_iter().filter_map(checked)),
                None => types.extend(checked(value.manifest)),
            }
        }
        (!types.is_empty()).then_some(Self { types, shape, is_framed, usage })
    }

    fn find(&self, rule: Rule, bytes: &[u8]) -> Option<Found<'_>> {
        let Some(shape) = &self.shape else { return self.types.first()?.inspect(rule, bytes) };
        if !self.is_framed {
            return self.find_in_json(rule, shape, Syntax::Json.parse(bytes)?);
        }
        framed::find_in_parts(shape, bytes, &mut |wire_name, bytes| {
            let (codec, manifest) = wire_name.split_once(':')?;
            self.checked(codec, manifest)?.inspect(rule, bytes)
        })
    }

    fn find_in_json(&self, rule: Rule, shape: &Shape, value: Value<'_>) -> Option<Found<'_>> {
        match shape {
            Shape::Plain(manifest) => self.checked("json", manifest)?.inspect(rule, value.bytes),
            Shape::Result(ok, err) => {
                let variant = value.entries().next()?;
                let part = if variant.name() == b"Ok" { ok } else { err };
                self.find_in_json(rule, part, variant.value)
            }
            Shape::Option(_) if value.kind() == Kind::Null => None,
            Shape::Option(part) => self.find_in_json(rule, part, value),
            Shape::Vec(part) => value.elements().find_map(|it| self.find_in_json(rule, part, it)),
        }
    }

    fn checked(&self, codec: &str, manifest: &str) -> Option<&Checked> {
        self.types.iter().find(|it| (it.local.codec, it.local.manifest) == (codec, manifest))
    }
}

/// A finding, with the type that it concerns.
type Found<'a> = (&'a Descriptor, Finding);

impl Checked {
    fn new(local: Descriptor, syntax: Syntax) -> Option<Self> {
        let reencode = local.reencode?;
        let ignored = local.evolution.ignored.iter().map(|path| path.trim().to_owned()).collect();
        Some(Self { local, reader: Reader { syntax, reencode, ignored } })
    }

    fn inspect(&self, rule: Rule, bytes: &[u8]) -> Option<Found<'_>> {
        Some((&self.local, self.reader.inspect(rule, bytes)?))
    }
}

fn find_own(own: &[Descriptor], codec: &str, manifest: &str) -> Option<Descriptor> {
    let mut types = own.iter().flat_map(|own| [*own].into_iter().chain(own.part_descriptors()));
    types.find(|own| (own.codec, own.manifest) == (codec, manifest))
}

fn describe(finding: &Finding, manifest: &str) -> String {
    let short = |path: &String| brief(path, MAX_PATH_BYTES);
    match finding {
        Finding::Unknown(paths) => {
            let paths = Vec::from_iter(paths.iter().map(short));
            format!(
                "`{}` is present but unknown to this build; restore it, add an alias if it was \
                 renamed, or add `ignore(\"{}\")`; to delete it without a new build, set \
                 `entity.ignore` to `{manifest}:{}`",
                paths.first().map_or("", String::as_str),
                paths.join("\", \""),
                paths.join(&format!(",{manifest}:")),
            )
        }
        Finding::Missing(name) => format!("`{}` is missing", short(name)),
        Finding::Renamed { unknown, missing } => {
            let (unknown, missing) = (short(unknown), short(missing));
            format!(
                "`{unknown}` is present but unknown, and `{missing}` is missing; add an alias, or \
                 add `ignore(\"{unknown}\")` if the field was removed"
            )
        }
        Finding::MaybeMoved(unknown) => {
            let unknown = short(unknown);
            format!(
                "`{unknown}` is present but unknown, and may have moved to another struct; restore \
                 it, or add `ignore(\"{unknown}\")` if the field was removed"
            )
        }
        Finding::Unwritten(unknown) => {
            let unknown = short(unknown);
            format!(
                "`{unknown}` is present but unknown, in a value that this build does not write \
                 back; add an alias if it was renamed, or add `ignore(\"{unknown}\")`"
            )
        }
        Finding::Undecided(path) => format!(
            "the value differs in too many ways from what this build writes, so the loss of {} \
             cannot be ruled out; add an alias or `ignore(…)`, split the value, use bincode, or \
             give the type a new version",
            path.as_ref().map_or("a field".to_owned(), |path| format!("`{}`", short(path))),
        ),
    }
}

/// The length at which the path of a field is cut off in an error.
const MAX_PATH_BYTES: usize = 128;
