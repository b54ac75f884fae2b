//! Decides how a value of a given format is read: unchanged, after a conversion, or not at all.
//!
//! A reader compares the schema hashes first, unless either build declares `evolve` and both
//! layouts are known. The reader then decides once for each pair of layouts. If the layouts are
//! equal, or if nothing has moved and corresponding parts have the same encoding, the bytes are
//! decoded as they are. Appended variants and most wider integers thus need no conversion.
//! Otherwise, the reader converts the bytes into its own layout, and then uses the ordinary
//! decoder.
//!
//! If a value has no layout, `earlier` supplies the layout, unless the value's schema hash or
//! layout hash contradicts it. Otherwise the value is decoded as it is, or refused if it is a
//! stored or shared value of a type with `evolve`.
//!
//! A Postcard value has a layout only between nodes and as a stored reply. The value is never
//! converted, but refused unless its bytes can be decoded as they are.
//!
//! A value without the word `!exact` keeps the reading of plain bincode in some cases where a newer
//! value is refused. `docs/reference/messages.md` lists those cases under "Values from earlier
//! builds".

use super::FieldCheck;
use super::cache::{self, Ignored, InvalidLayout};
use super::conversion::{Conversion, Part, Treatment};
use super::descriptor::{BINCODE, Descriptor, has_names};
use super::words::{Written, parse};
use crate::codec::layout::{Layout, Matching, OpaqueParts, Policy, Rules, Traced, UnknownFields};
use crate::codec::shape::Shape;
use crate::codec::{CodecFault, CodecRegistry, DecodeError, FRAMED, MADE};

/// The types with which this program reads a value.
#[derive(Debug, Clone, Copy)]
pub struct LocalTypes<'a> {
    /// The node's registry.
    pub registry: &'a CodecRegistry,
    /// The types that the reader names, which need not be registered. The first is the type of the
    /// value. A composite must have published its shapes.
    pub own: &'a [Descriptor],
}

/// What a value is read for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// A message or a reply on a link.
    Message,
    /// A stored value that the reader does not write back.
    Stored,
    /// A value in a shared state, for which schema hashes are not compared.
    Shared,
    /// An entity's state, which the reader writes back, and which therefore must not lose a field.
    State,
    /// The snapshot of a fold, in which a default is as wrong as a lost field.
    Snapshot,
}

/// What a reader knows about its own build and the writer's.
#[derive(Debug, Clone, Copy)]
pub(super) struct Builds {
    /// Whether either build has declared `evolve`.
    pub(super) is_marked: bool,
    /// Whether the writer has asked readers never to match a name by its position.
    pub(super) is_exact: bool,
    /// `None` unless both builds have a schema hash.
    pub(super) has_same_schema: Option<bool>,
    /// Whether the reader writes the value back as the same type.
    pub(super) may_keep: bool,
}

/// The source of a writer's layout.
#[derive(Clone, Copy)]
enum WriterLayout<'a> {
    /// The layout is this program's.
    Same,
    Text(&'a str),
    Unknown,
}

impl<'a> LocalTypes<'a> {
    /// Returns the types of a reader that knows only the registry.
    #[must_use]
    pub fn registered(registry: &'a CodecRegistry) -> Self {
        Self { registry, own: &[] }
    }

    /// Decides how to read the values of a format. Returns `None` if the bytes can be decoded as
    /// they are.
    ///
    /// # Errors
    /// Returns `DecodeError` if no value of the format can be read.
    pub fn plan(&self, format: &str, usage: Usage) -> Result<Option<Conversion>, DecodeError> {
        let conversion = self.plan_layouts(format, usage)?;
        let fields =
            FieldCheck::new(*self, format, usage).and_then(|it| it.before_decoding(format));
        Ok(Conversion::checking(conversion, fields))
    }

    /// Like [`plan`](Self::plan), but without a [`FieldCheck`].
    ///
    /// # Errors
    /// Returns `DecodeError` if no value of the format can be read.
    pub fn plan_layouts(
        &self,
        format: &str,
        usage: Usage,
    ) -> Result<Option<Conversion>, DecodeError> {
        let Some(value) = parse(format).next() else { return Ok(None) };
        let shape = value.manifest.starts_with(MADE).then(|| Shape::find(value.manifest)).flatten();
        let manifests = shape.as_ref().map_or_else(|| vec![value.manifest], |it| it.manifests());
        if usage != Usage::Shared {
            for written in parse(format) {
                let is_snapshot = usage == Usage::Snapshot && manifests.contains(&written.manifest);
                // Inside a bincode composite, every part is written by position.
                let has_names = has_names(written.codec)
                    && !(value.codec == BINCODE && manifests.contains(&written.manifest));
                self.check_schema(written, usage, has_names && !is_snapshot)?;
            }
        }
        parse(format).try_for_each(|written| self.compare_postcard(written))?;
        Conversion::new(self.parts(format, &manifests, usage), shape, value.codec == FRAMED)
    }

    /// Returns this program's formats of the types whose layouts a format lacks, and for which no
    /// `earlier` is declared.
    #[must_use]
    pub fn undescribed(&self, format: &str) -> Vec<String> {
        let is_undescribed = |local: &Descriptor| {
            let written = parse(format).find(|written| written.manifest == local.manifest);
            let layout =
                |traced| writer_layout(written.unwrap_or_default(), local, traced, Usage::Stored);
            matches!(local.traced().map(layout), Some(WriterLayout::Unknown))
        };
        self.types_of(format).into_iter().filter(is_undescribed).map(|it| it.format()).collect()
    }

    /// Returns this program's types for a format: that of the value, or those of its parts.
    #[must_use]
    pub fn types_of(&self, format: &str) -> Vec<Descriptor> {
        let Some(value) = parse(format).next() else { return Vec::new() };
        let Some(shape) = Shape::find(value.manifest) else {
            return Vec::from_iter(self.find(value.codec, value.manifest));
        };
        let manifests = shape.manifests();
        let has_manifest = |local: &Descriptor| manifests.contains(&local.manifest);
        let registered = self.registry.iter().map(|entry| *entry.descriptor());
        let mut types: Vec<_> = self.own_types().chain(registered).filter(has_manifest).collect();
        types.sort_by_key(|local| local.manifest);
        types.dedup_by_key(|local| local.manifest);
        types
    }

    /// Decides how each of the bincode types of a value is read.
    fn parts(&self, format: &str, manifests: &[&str], usage: Usage) -> Vec<Part> {
        let is_positional = |value: &Written<'_>| [BINCODE, FRAMED].contains(&value.codec);
        let Some(value) = parse(format).next().filter(is_positional) else { return Vec::new() };
        let is_current = self.own.first().is_some_and(|own| own.manifest == value.manifest);
        let part = |manifest: &&str| {
            let written = parse(format).find(|it| (it.codec, it.manifest) == (BINCODE, manifest));
            // A composite in bincode is decoded whichever codecs its parts have here.
            let is_described_part = value.codec == BINCODE
                && value.manifest != *manifest
                && written.is_some_and(|it| it.layout_hash.is_some());
            let own = self.find(BINCODE, manifest);
            let local =
                own.or_else(|| is_described_part.then(|| self.find_as_part(manifest))?)?;
            if own.is_none() && local.gap().is_some() {
                if !written.is_some_and(|it| is_incomplete(it, &local)) {
                    let treatment = Treatment::Refused(INCOMPLETE_PART);
                    return Some(Part { local, treatment, mismatch: None });
                }
                local.traced()?;
            }
            let mut planner =
                PartPlanner::new(self.registry, written.unwrap_or_default(), local, usage);
            planner.builds.may_keep = is_current && *manifest == value.manifest;
            Some(planner.plan())
        };
        manifests.iter().filter_map(part).collect()
    }

    /// Fails if the two builds have different schema hashes, and cannot match fields by name.
    fn check_schema(
        &self,
        written: Written<'_>,
        usage: Usage,
        has_names: bool,
    ) -> Result<(), DecodeError> {
        let Some(local) = self.find(written.codec, written.manifest) else { return Ok(()) };
        let hashes = written.schema.zip(local.schema).filter(|(stored, here)| stored != here);
        let Some((stored, here)) = hashes else { return Ok(()) };
        let local = local.marked_if(written.is_marked);
        let has_layouts = || {
            let writer = local.traced().map(|traced| writer_layout(written, &local, traced, usage));
            !matches!(writer, None | Some(WriterLayout::Unknown))
        };
        if local.evolution.is_marked && (has_names || has_layouts()) {
            return Ok(());
        }
        let wire_name = format!("{}:{}", written.codec, written.manifest);
        Err(DecodeError::SchemaMismatch { wire_name, stored, here })
    }

    /// Fails if the layouts of a Postcard type show that this build would misread a value.
    fn compare_postcard(&self, written: Written<'_>) -> Result<(), DecodeError> {
        let Some(hash) = written.layout_hash.filter(|_| written.codec != BINCODE) else {
            return Ok(());
        };
        let Some(local) = self.find(written.codec, written.manifest) else { return Ok(()) };
        let is_read = |traced: &Traced| {
            traced.hash() == hash || written.layout_text.is_some_and(|it| traced.reads_in_place(it))
        };
        // The writer's layout is complete, so a type with a gap has changed.
        if local.layout_to_write().is_ok_and(|traced| traced.is_none_or(is_read)) {
            return Ok(());
        }
        Err(local.error(CodecFault::Decode(OTHER_POSITIONS.to_owned())).into())
    }

    fn find(&self, codec: &str, manifest: &str) -> Option<Descriptor> {
        let registered = self.registry.find_parts(codec, manifest).map(|entry| *entry.descriptor());
        let own = self.own_types().find(|own| (own.codec, own.manifest) == (codec, manifest));
        let schema = own.and_then(|own| own.schema).or(registered.and_then(|it| it.schema));
        own.or(registered).map(|local| local.with_schema(schema))
    }

    fn find_as_part(&self, manifest: &str) -> Option<Descriptor> {
        let registered = self.registry.iter().map(|entry| *entry.descriptor());
        let types = self.own_types().chain(registered);
        let part =
            types.filter(|it| it.manifest == manifest).find_map(|local| local.as_bincode_part());
        part.filter(|part| !part.is_by_position())
    }

    fn own_types(&self) -> impl Iterator<Item = Descriptor> {
        self.own.iter().flat_map(|own| [*own].into_iter().chain(own.part_descriptors()))
    }
}

impl Usage {
    /// Returns how two layouts are compared, and what happens to unknown fields.
    pub(super) fn rules(self, builds: Builds) -> (Rules, UnknownFields) {
        let matching = if builds.is_marked {
            Matching::ByName
        } else if builds.is_exact {
            Matching::Regrouping
        } else {
            Matching::Positional
        };
        let opaque = match builds.has_same_schema {
            Some(true) => OpaqueParts::Unchanged,
            Some(false) if builds.is_exact => OpaqueParts::MayDiffer,
            Some(false) | None => OpaqueParts::Unknown,
        };
        let unknown = match self {
            Self::Snapshot => UnknownFields::RefuseAnyDifference,
            _ if !builds.is_marked => UnknownFields::RefuseContent,
            Self::Message | Self::Stored | Self::Shared => UnknownFields::Skip,
            Self::State if builds.may_keep => UnknownFields::Keep,
            Self::State => UnknownFields::Refuse,
        };
        (Rules { matching, opaque }, unknown)
    }
}

/// The decision for one type of a format.
struct PartPlanner<'a> {
    registry: &'a CodecRegistry,
    written: Written<'a>,
    local: Descriptor,
    usage: Usage,
    builds: Builds,
}

impl<'a> PartPlanner<'a> {
    fn new(
        registry: &'a CodecRegistry,
        written: Written<'a>,
        local: Descriptor,
        usage: Usage,
    ) -> Self {
        let local = local.marked_if(written.is_marked);
        let is_vouched_for = local.evolution.earlier.is_some_and(|it| written.is_listed_in(it));
        let schemas = written.schema.zip(local.schema);
        let builds = Builds {
            is_marked: local.evolution.is_marked,
            is_exact: written.is_exact,
            has_same_schema: schemas.map(|(stored, here)| stored == here || is_vouched_for),
            may_keep: false,
        };
        Self { registry, written, local, usage, builds }
    }

    fn plan(self) -> Part {
        let local = self.local;
        let Some(traced) = local.traced() else {
            let is_refused = local.is_marked_in_vain();
            let treatment =
                if is_refused { Treatment::Refused(UNTRACEABLE) } else { Treatment::Unchanged };
            return Part { local, treatment, mismatch: None };
        };
        let treatment = self.treatment(traced);
        let hashes = (self.written.layout_hash.unwrap_or_default(), traced.hash());
        let mismatch = (self.usage == Usage::Snapshot).then_some(hashes);
        Part { local, treatment, mismatch }
    }

    fn treatment(&self, traced: &'static Traced) -> Treatment {
        let Self { written, usage, builds, .. } = *self;
        match writer_layout(written, &self.local, traced, usage) {
            WriterLayout::Unknown if written.is_marked && written.layout_hash.is_none() => {
                Treatment::Refused(UNTRACEABLE)
            }
            WriterLayout::Text("") if written.layout_text.is_some() => Treatment::Refused(TOO_LONG),
            WriterLayout::Unknown if builds.is_marked && usage != Usage::Message => {
                Treatment::Refused(NO_LAYOUT)
            }
            WriterLayout::Unknown if builds.is_exact && written.layout_hash.is_some() => {
                Treatment::Refused(NO_TEXT)
            }
            // An opaque part can change without changing the layout.
            WriterLayout::Same
                if builds.has_same_schema == Some(false) && traced.opaque_part().is_some() =>
            {
                self.compare(traced.text(), traced)
            }
            WriterLayout::Same | WriterLayout::Unknown => Treatment::Unchanged,
            WriterLayout::Text(text) => self.compare(text, traced),
        }
    }

    fn compare(&self, writer: &str, traced: &'static Traced) -> Treatment {
        let (rules, unknown) = self.usage.rules(self.builds);
        let setting = (self.usage == Usage::State).then_some(self.local.manifest);
        let configured = setting.into_iter().flat_map(|it| self.registry.ignored_fields(it));
        let configured = configured.map(str::to_owned).collect();
        let ignored = Ignored { declared: self.local.evolution.ignored, configured };
        match cache::compare(writer, traced, rules, ignored) {
            Ok(Some(mapping)) => {
                Treatment::Converted { mapping, policy: Policy { unknown, setting } }
            }
            Ok(None) => Treatment::Unchanged,
            Err(InvalidLayout) if self.written.layout_text.is_none() => {
                Treatment::Refused(INVALID_EARLIER)
            }
            Err(InvalidLayout) => Treatment::Refused("the writer's layout is not valid"),
        }
    }
}

/// Returns whether a writer's layout has a gap too, which only `by_position` and the released
/// version allow.
fn is_incomplete(written: Written<'_>, local: &Descriptor) -> bool {
    written.layout_hash == local.traced().map(Traced::hash)
        || written.layout_text.and_then(Layout::parse).is_some_and(|it| it.is_incomplete())
}

fn writer_layout<'a>(
    written: Written<'a>,
    local: &Descriptor,
    traced: &'static Traced,
    usage: Usage,
) -> WriterLayout<'a> {
    if let Some((_, text)) = traced.basic().filter(|(hash, _)| written.layout_hash == Some(*hash)) {
        return WriterLayout::Text(text);
    }
    match (written.layout_hash, written.layout_text, local.evolution.earlier) {
        (Some(hash), ..) if hash == traced.hash() => WriterLayout::Same,
        (_, Some(text), _) => WriterLayout::Text(text),
        (hash, None, Some(earlier)) if usage != Usage::Message => {
            let earlier = Written::from_earlier(earlier);
            let text = earlier.layout_text.unwrap_or_default();
            let is_other = earlier.schema.zip(written.schema).is_some_and(|(a, b)| a != b)
                || hash.is_some_and(|hash| hash != super::layout_hash(text));
            if is_other { WriterLayout::Unknown } else { WriterLayout::Text(text) }
        }
        _ => WriterLayout::Unknown,
    }
}

const NO_LAYOUT: &str = "the value was stored without a layout, which `evolve` needs; add `earlier \
    = \"…\"` with the format that `verify` or `codec::stored_format` gives for the unchanged type";
const OTHER_POSITIONS: &str = "the writer's type has other fields or variants, or has them in \
    another order; give the changed type a new version, or add an alias if only a name has changed";
const INCOMPLETE_PART: &str = "the part was written in bincode, but this build's type has changed \
    and has no complete layout; give the changed type a new version";
const NO_TEXT: &str = "the writer has another layout, whose text is missing; add `earlier = \"…\"` \
    with the format that `codec::stored_format` gives in the writer's build";
const INVALID_EARLIER: &str = "`earlier` contains no valid layout; paste the whole format that \
    `verify` or `codec::stored_format` gives for the unchanged type";
const TOO_LONG: &str = "the writer has another layout, which did not fit into the message or \
    among the formats of the link; raise `inbound.max_message`, or send fewer types";
pub(in crate::codec) const UNTRACEABLE: &str = "the type declares `evolve`, but one of the builds \
    has no layout for it, because its `Deserialize` panics on errors, or because it has thousands of \
    fields; remove `evolve`, and use versions";
