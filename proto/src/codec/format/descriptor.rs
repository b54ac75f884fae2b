//! Descriptors: what this program knows about one version and codec of a type, without the type.

use super::words::{Written, for_earlier};
use crate::codec::fields::{Reencode, Reencoder};
use crate::codec::framed::LINKED;
use crate::codec::layout::{Traceable, Traced};
use crate::codec::{AreTaken, Codec, CodecError, CodecFault, Encoding, RemoteMessage};

/// A wire name, with the properties that two builds compare.
#[derive(Debug, Clone, Copy)]
pub struct Descriptor {
    /// The name of the codec.
    pub codec: &'static str,
    /// The manifest of the version.
    pub manifest: &'static str,
    /// The schema hash, if one is compared.
    pub schema: Option<u64>,
    /// The declarations about changes of the type.
    pub evolution: Evolution,
    pub(in crate::codec) parts: Option<Parts>,
    /// Whether this is a version to which values are converted before they are sent.
    pub(in crate::codec) is_older: bool,
    traceable: Option<Traceable>,
    /// The layout of the type inside a composite that is written in bincode.
    traceable_part: Option<Traceable>,
    /// Whether one of the type's codecs needs a layout, so that every build traces the type.
    is_always_traced: bool,
    /// The function through which the fields are checked, if the codec writes their names.
    pub(in crate::codec) reencode: Option<Reencode>,
}

/// The parts of a composite.
#[derive(Debug, Clone, Copy)]
pub(in crate::codec) struct Parts {
    pub(in crate::codec) accepted: AreTaken,
    pub(in crate::codec) list: fn(&mut Vec<Descriptor>),
}

/// The options `evolve`, `ignore`, `earlier` and `by_position` of a registration.
#[derive(Debug, Clone, Copy)]
pub struct Evolution {
    /// Whether the type may change in place.
    pub is_marked: bool,
    /// The paths of the fields that this build discards.
    pub ignored: &'static [&'static str],
    /// The format of the values that were stored without a layout.
    pub earlier: Option<&'static str>,
    /// Whether the parts of the type that no layout describes may be read by position.
    pub is_by_position: bool,
}

/// Returns the format in which this build stores a type, for the `earlier` option of a later build.
///
/// The format contains the type's layout, unless the type's codec is not bincode or the layout
/// cannot be traced.
///
/// # Examples
///
/// ```
/// use tellwire::codec::{Bincode, stored_format};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Account {
///     cents: u64,
/// }
///
/// tellwire::remote_messages! {
///     table BANK, codec = Bincode;
///     "doc.format.v1.Account" => Account,
/// }
///
/// assert!(stored_format::<Account>().ends_with("=struct(cents:u64)"));
/// ```
#[must_use]
pub fn stored_format<M: RemoteMessage>() -> String {
    for_earlier(&const { Descriptor::of::<M>() }.format())
}

impl Descriptor {
    /// Creates the descriptor of a wire name without a Rust type.
    #[must_use]
    pub const fn untyped(codec: &'static str, manifest: &'static str) -> Self {
        let evolution = Evolution::NONE;
        Self {
            codec,
            manifest,
            schema: None,
            evolution,
            parts: None,
            is_older: false,
            traceable: None,
            traceable_part: None,
            is_always_traced: false,
            reencode: None,
        }
    }

    /// Returns the descriptor of a type's current version in its own codec.
    ///
    /// Call this function in a constant, so that no tracer is compiled for a type that needs none.
    #[must_use]
    pub const fn of<M: RemoteMessage>() -> Self {
        let parts = match M::ENCODINGS {
            [[newest, ..], ..] => Encoding::descriptor(newest).parts,
            _ => None,
        };
        let descriptor = Self::new::<M, M::Codec>(M::MANIFEST);
        Self { schema: M::SCHEMA, evolution: M::EVOLUTION, parts, ..descriptor }
    }

    pub(in crate::codec) const fn new<M, C: Codec<M>>(manifest: &'static str) -> Self {
        // tellwire's own types never change, and a composite is described by its parts.
        let (traceable, traceable_part) = match manifest.as_bytes() {
            [b't', b'e', b'l', b'l', b'w', b'i', b'r', b'e', b'.', b'v', ..] => (None, None),
            _ => match C::PART {
                Some(part) => (C::LAYOUT, Some(part.layout)),
                None => (C::LAYOUT, None),
            },
        };
        Self {
            traceable,
            traceable_part,
            is_always_traced: traceable.is_some(),
            reencode: Reencoder::<M, C>::FUNCTION,
            ..Self::untyped(C::NAME, manifest)
        }
    }

    /// Returns the descriptor of a composite's part in its preferred codec. `own` is the layout for
    /// a type whose codecs supply none.
    pub(in crate::codec) fn of_part<M: 'static>(
        encodings: &[Encoding<M>],
        own: Option<Traceable>,
    ) -> Option<Self> {
        let preferred = encodings.first()?.descriptor();
        let own = own.filter(|_| !preferred.manifest.starts_with("tellwire.v"));
        let mut all = encodings.iter().map(Encoding::descriptor);
        Some(Self {
            is_always_traced: all.clone().any(|it| it.is_always_traced),
            traceable_part: all.find_map(|it| it.traceable_part).or(own),
            ..*preferred
        })
    }

    /// Replaces the schema hash.
    #[must_use]
    pub const fn with_schema(self, schema: Option<u64>) -> Self {
        Self { schema, ..self }
    }

    /// Returns the layout of a bincode type, which is traced on first use.
    #[must_use]
    pub fn traced(&self) -> Option<&'static Traced> {
        self.traceable
            .filter(|_| self.may_have_layout())
            .filter(|_| cfg!(panic = "unwind") || self.is_traced_despite_aborts())?
            .trace()
    }

    /// Returns the layout of a Postcard type, which nodes compare, but do not convert.
    pub(super) fn compared_layout(&self) -> Option<&'static Traced> {
        self.traceable.filter(|_| !self.may_have_layout() && !self.is_by_position())?.trace()
    }

    /// Returns this type of another codec as a part of a composite that is written in bincode.
    /// Returns `None` for a built-in type, and for a name without a serde type.
    pub(super) fn as_bincode_part(&self) -> Option<Self> {
        let traceable = Some(self.traceable_part.filter(|_| self.codec != BINCODE)?);
        Some(Self { codec: BINCODE, traceable, reencode: None, ..*self })
    }

    /// Returns whether this build traces a part in order to write it in bincode.
    ///
    /// Tracing can panic, which must not end a program that has chosen another codec. A reader
    /// traces in every build, because the writer's layout shows that the type survives tracing.
    pub(super) fn is_traced_as_part(&self) -> bool {
        cfg!(panic = "unwind") || self.is_always_traced
    }

    /// Returns whether a program that aborts on a panic traces the type. A type whose code unwraps
    /// the tracer's error would end that program, and needs a way out.
    pub(super) fn is_traced_despite_aborts(&self) -> bool {
        self.evolution.is_marked || self.evolution.earlier.is_some() || !self.is_by_position()
    }

    /// Returns whether the type declares `by_position`. The encoding of an older version knows only
    /// the type, so the registration of that version counts.
    pub(super) fn is_by_position(&self) -> bool {
        let is_declared = |descriptor: &Self| descriptor.evolution.is_by_position;
        let mut registered = self.is_older.then(|| LINKED.get(self.manifest)).into_iter().flatten();
        is_declared(self)
            || registered.any(|entries| entries.iter().any(|entry| is_declared(entry.descriptor())))
    }

    /// Returns whether the codec writes by position, so that only a layout reveals a change.
    pub(in crate::codec) const fn needs_layout(&self) -> bool {
        self.traceable.is_some()
    }

    /// Returns whether the codec and the manifest allow values to be read through a layout.
    pub(in crate::codec) const fn may_have_layout(&self) -> bool {
        self.traceable.is_some() && !matches!(self.codec.as_bytes(), b"postcard")
    }

    /// Returns this descriptor as if the type declared `evolve`, because another build does.
    #[must_use]
    pub fn marked_if(self, is_marked: bool) -> Self {
        if is_marked { Self { evolution: self.evolution.evolve(), ..self } } else { self }
    }

    /// Returns whether a reader can match the fields of this type by name.
    #[must_use]
    pub fn can_evolve(&self) -> bool {
        has_names(self.codec) || self.traced().is_some()
    }

    /// Returns the descriptors of a composite's parts, each in its preferred codec.
    #[must_use]
    pub fn part_descriptors(&self) -> Vec<Self> {
        let mut descriptors = Vec::new();
        if let Some(parts) = self.parts {
            (parts.list)(&mut descriptors);
        }
        descriptors
    }

    /// Returns the check whether a peer accepts all parts, or `None` unless this is a composite.
    #[must_use]
    pub fn parts_accepted(&self) -> Option<AreTaken> {
        self.parts.map(|parts| parts.accepted)
    }

    /// Creates an error for a value of this type.
    #[must_use]
    pub fn error(&self, fault: CodecFault) -> CodecError {
        CodecError { manifest: self.manifest, codec: self.codec, fault }
    }

    /// Appends this descriptor, or those of its parts if it is a composite.
    pub(in crate::codec) fn list_as_part(&self, out: &mut Vec<Self>) {
        match self.parts {
            Some(parts) => (parts.list)(out),
            None => out.push(*self),
        }
    }

    /// Returns the format of the values that this encoding writes.
    #[must_use]
    pub fn format(&self) -> String {
        self.format_by(Self::written)
    }

    /// Like [`format`](Self::format), but for a value that goes to another node. The result also
    /// has the layouts of Postcard types, and of all parts of a composite in bincode.
    #[must_use]
    pub fn sent_format(&self) -> String {
        let mut format = self.format_by(|local| match local.compared_layout() {
            Some(traced) => Written {
                layout_hash: Some(traced.hash()),
                layout_text: Some(traced.text()),
                ..local.written()
            },
            None => local.written(),
        });
        if self.codec == BINCODE {
            let is_described = |part: &&Self| {
                !part.is_by_position() && matches!(part.layout_as_part(), Ok(Some(_)))
            };
            let parts = self.part_descriptors();
            for part in parts.iter().filter(is_described).filter_map(Self::as_bincode_part) {
                format = format!("{format} {}", part.written());
            }
        }
        format
    }

    fn format_by(&self, written: fn(&Self) -> Written<'static>) -> String {
        let mut format = written(self).to_string();
        for part in self.part_descriptors().iter().map(written).filter(Written::has_words) {
            format = format!("{format} {part}");
        }
        format
    }

    /// Returns whether the type declares `evolve` in bincode, but has no layout. Its values are
    /// refused, because a change of the type would go unnoticed.
    pub(in crate::codec) fn is_marked_in_vain(&self) -> bool {
        self.evolution.is_marked && self.may_have_layout() && self.traced().is_none()
    }

    /// Returns the evolving registration of an older version, whose encoding knows only the type.
    fn registered_older(&self) -> Option<Self> {
        let layout = |descriptor: &Self| descriptor.marked_if(true).traced().map(Traced::hash);
        let entries = LINKED.get(self.manifest).filter(|_| self.is_older)?;
        let mut registered = entries.iter().map(|entry| *entry.descriptor());
        registered.find(|it| {
            it.evolution.is_marked && it.codec == self.codec && layout(it) == layout(self)
        })
    }

    pub(super) fn written(&self) -> Written<'static> {
        if let Some(registered) = self.registered_older() {
            return registered.written();
        }
        let traced = self.traced();
        Written {
            codec: self.codec,
            manifest: self.manifest,
            schema: self.schema,
            layout_hash: traced.map(Traced::hash),
            layout_text: traced.map(Traced::text),
            is_marked: self.evolution.is_marked
                && (has_names(self.codec) || self.may_have_layout()),
            is_exact: traced.is_some(),
            basic_layout: traced.and_then(Traced::basic),
        }
    }
}

impl Evolution {
    /// No declarations.
    pub const NONE: Self =
        Self { is_marked: false, ignored: &[], earlier: None, is_by_position: false };

    /// Adds `evolve`.
    #[must_use]
    pub const fn evolve(self) -> Self {
        Self { is_marked: true, ..self }
    }

    /// Adds `ignore`, which implies `evolve`.
    #[must_use]
    pub const fn ignore(self, ignored: &'static [&'static str]) -> Self {
        assert!(self.ignored.is_empty(), "list all ignored fields in a single `ignore(…)`");
        Self { ignored, ..self.evolve() }
    }

    /// Adds `earlier`.
    #[must_use]
    pub const fn earlier(self, format: &'static str) -> Self {
        Self { earlier: Some(format), ..self }
    }

    /// Adds `by_position`.
    #[must_use]
    pub const fn by_position(self) -> Self {
        Self { is_by_position: true, ..self }
    }
}

/// Returns whether a codec writes the names of fields and variants.
pub(super) fn has_names(codec: &str) -> bool {
    matches!(codec, "json" | "messagepack" | "cbor")
}

pub(super) const BINCODE: &str = "bincode";
