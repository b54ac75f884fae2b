//! Conversions, which rewrite the bytes of a value or a composite into this program's layouts.

use std::sync::Arc;

use super::words::Written;
use super::{Descriptor, FieldCheck, layout_hash};
use crate::codec::bincode::{append, take_number};
use crate::codec::layout::{Found, Insertions, Layout, Mapping, Policy, Rewritten};
use crate::codec::shape::Shape;
use crate::codec::{CodecFault, DecodeError, catch_panic, framed};

/// The conversion for the values of one format.
#[derive(Debug)]
pub struct Conversion {
    /// The value's type, or the parts of a composite that this program knows.
    parts: Vec<Part>,
    /// The type that errors in the container of a composite are reported for.
    subject: Descriptor,
    shape: Option<Arc<Shape>>,
    is_framed: bool,
    fields: Option<FieldCheck>,
}

/// A value in this program's layouts.
#[derive(Debug)]
pub struct Converted {
    /// The bytes, which the plain decoder reads.
    pub bytes: Vec<u8>,
    /// The unknown fields of a state.
    pub kept: Option<KeptFields>,
    /// Whether a field or variant has been dropped that this program neither has nor ignores.
    pub has_dropped: bool,
}

/// The fields of a state that this program does not know, and stores again with each commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptFields {
    /// The format of the result of [`add_to`](Self::add_to).
    pub format: String,
    /// The encoded top-level fields.
    pub bytes: Vec<u8>,
    nested: Insertions,
}

#[derive(Debug)]
pub(super) struct Part {
    pub(super) local: Descriptor,
    pub(super) treatment: Treatment,
    /// The writer's layout hash and this program's, if failures count as schema mismatches.
    pub(super) mismatch: Option<(u64, u64)>,
}

#[derive(Debug)]
pub(super) enum Treatment {
    Unchanged,
    Converted { mapping: Arc<Mapping>, policy: Policy },
    Refused(&'static str),
}

impl Conversion {
    pub(super) fn new(
        parts: Vec<Part>,
        shape: Option<Arc<Shape>>,
        is_framed: bool,
    ) -> Result<Option<Self>, DecodeError> {
        let is_changed = |part: &&Part| !matches!(part.treatment, Treatment::Unchanged);
        let Some(changed) = parts.iter().find(is_changed) else { return Ok(None) };
        // A composite may not contain the part at all.
        if let (Treatment::Refused(reason), None) = (&changed.treatment, &shape) {
            return Err(changed.error(CodecFault::Decode((*reason).to_owned())));
        }
        Ok(Some(Self { subject: changed.local, parts, shape, is_framed, fields: None }))
    }

    /// Adds a check of the fields to a conversion, or to one that changes nothing.
    pub(super) fn checking(conversion: Option<Self>, fields: Option<FieldCheck>) -> Option<Self> {
        let unchanged = || {
            let subject = fields.as_ref()?.subject()?;
            Some(Self { parts: Vec::new(), subject, shape: None, is_framed: false, fields: None })
        };
        let conversion = conversion.or_else(unchanged)?;
        Some(Self { fields, ..conversion })
    }

    /// Converts a value. Catches panics in the type's code.
    ///
    /// # Errors
    /// Returns `DecodeError` with the path of the first field or variant that cannot be converted.
    pub fn apply(&self, bytes: &[u8]) -> Result<Converted, DecodeError> {
        if let Some(fields) = &self.fields {
            fields.apply(bytes)?;
        }
        let mut run = Run { conversion: self, shared: Rewritten::new(bytes.len()), part: None };
        let mut out = Vec::new();
        let plain = Shape::Plain(self.subject.manifest);
        let shape = self.shape.as_deref().unwrap_or(&plain);
        let result = catch_panic(|| {
            if !self.is_framed {
                return run.whole(shape, bytes, &mut out);
            }
            framed::map_bincode_parts(shape, bytes, &mut out, &mut |shape, bytes, out| {
                run.whole(shape, bytes, out)
            })
        });
        let Rewritten { kept, has_dropped, .. } = run.shared;
        match result.and_then(|()| self.kept(kept)) {
            Ok(kept) => Ok(Converted { bytes: out, kept, has_dropped }),
            Err(fault) => Err(match run.part {
                Some(part) => part.error(fault),
                None => self.subject.error(fault).into(),
            }),
        }
    }

    fn kept(&self, found: Found) -> Result<Option<KeptFields>, CodecFault> {
        let treatment = self.parts.first().map(|part| &part.treatment);
        let Some(Treatment::Converted { mapping, .. }) = treatment.filter(|_| !found.is_empty())
        else {
            return Ok(None);
        };
        let too_large = || CodecFault::Decode("the unknown fields are too many to keep".to_owned());
        let text = found.extended_layout(mapping).ok_or_else(too_large)?;
        let written = Written {
            layout_hash: Some(layout_hash(&text)),
            layout_text: Some(&text),
            is_marked: true,
            is_exact: true,
            basic_layout: None,
            ..self.subject.written()
        };
        let (bytes, nested) = found.into_bytes(mapping);
        Ok(Some(KeptFields { format: written.to_string(), bytes, nested }))
    }
}

impl KeptFields {
    /// Adds the fields to this program's encoding of the state.
    ///
    /// # Errors
    /// Returns `CodecFault` if a field cannot be placed, because the state omits a field or has an
    /// opaque part.
    pub fn add_to(&self, state: &[u8]) -> Result<Vec<u8>, CodecFault> {
        let mut state = self.nested.insert_into(state).map_err(|fault| match fault {
            CodecFault::Decode(reason) => {
                CodecFault::Encode(format!("the fields of another build cannot be kept: {reason}"))
            }
            fault => fault,
        })?;
        state.extend_from_slice(&self.bytes);
        Ok(state)
    }

    /// Returns the memory of the fields in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.format.len() + self.bytes.len() + self.nested.size()
    }
}

impl Part {
    fn error(&self, fault: CodecFault) -> DecodeError {
        let Descriptor { codec, manifest, .. } = self.local;
        match self.mismatch {
            Some((stored, here)) => DecodeError::SchemaMismatch {
                wire_name: format!("{codec}:{manifest}"),
                stored,
                here,
            },
            None => self.local.error(fault).into(),
        }
    }
}

/// The conversion of one value.
struct Run<'a> {
    conversion: &'a Conversion,
    shared: Rewritten,
    /// The most recent part.
    part: Option<&'a Part>,
}

impl Run<'_> {
    /// Converts bincode that spans all of `input`.
    fn whole(
        &mut self,
        shape: &Shape,
        mut input: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        self.value(shape, true, &mut input, out)?;
        if input.is_empty() { Ok(()) } else { Err(CodecFault::Trailing { extra: input.len() }) }
    }

    /// Converts the value at the front of `input`. `is_last` is whether nothing follows the value.
    fn value(
        &mut self,
        shape: &Shape,
        is_last: bool,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        let mut copy_number = || {
            let number = take_number(input)?;
            append(&number, out, usize::MAX).and(Ok(number))
        };
        match shape {
            Shape::Plain(manifest) => self.plain(manifest, is_last, input, out),
            Shape::Result(ok, err) => {
                let shape = if copy_number()? == 0 { ok } else { err };
                self.value(shape, is_last, input, out)
            }
            Shape::Option(shape) => match copy_number()? {
                0 => Ok(()),
                _ => self.value(shape, is_last, input, out),
            },
            Shape::Vec(shape) => {
                (0..copy_number()?).try_for_each(|_| self.value(shape, false, input, out))
            }
        }
    }

    fn plain(
        &mut self,
        manifest: &str,
        is_last: bool,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        self.part = self.conversion.parts.iter().find(|part| part.local.manifest == manifest);
        match self.part.map(|part| &part.treatment) {
            Some(Treatment::Refused(reason)) => Err(CodecFault::Decode((*reason).to_owned())),
            Some(Treatment::Converted { mapping, policy }) => {
                self.shared.convert(mapping, *policy, input, out)
            }
            Some(Treatment::Unchanged) | None if is_last => {
                out.extend_from_slice(std::mem::take(input));
                Ok(())
            }
            Some(Treatment::Unchanged) | None => {
                let builtin = Layout::of_builtin(manifest);
                let traced = || Some(&*self.part?.local.traced()?.layout);
                let reason = || format!("`{manifest}` has no layout, so its end cannot be found");
                let layout = builtin.as_ref().or_else(traced);
                self.shared.copy(layout.ok_or_else(|| CodecFault::Decode(reason()))?, input, out)
            }
        }
    }
}
