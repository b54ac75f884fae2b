//! The first half of a conversion, which runs the steps of a mapping on the writer's bytes.
//!
//! The result is bincode in the reader's types, with additions that `replay` needs:
//!
//! - Every value starts with a tag, the discriminant of its `Scalar` or `Container`.
//! - A variant is the position of its name among the reader's names.
//! - A field starts with that position plus 1, and 0 ends a struct. Fields stay in the writer's
//!   order, and missing fields stay absent.

use serde::Deserialize;

use super::deserializer::Container;
use super::mapping::{Action, Mapping, MemberStep, OPAQUE, Step, StepId, StructStep};
use super::replay::{describe_path, replay};
use super::scalar::{Scalar, write};
use super::{Layout, MAX_DEPTH, Node, NodeId, ROOT};
use crate::codec::bincode::{ReadError, Reader};
use crate::codec::guard::Budget;
use crate::codec::{CodecFault, shorten};

/// What happens to a field that the reader neither has nor ignores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::codec) enum UnknownFields {
    Skip,
    Refuse,
    /// Like `Refuse`, but lets `#[serde(other)]` take a variant without content, as plain bincode
    /// does. The others refuse an unknown variant unless they skip fields.
    RefuseContent,
    /// Keeps the bytes of top-level fields, and refuses nested fields.
    KeepTopLevel,
    /// Also refuses missing fields.
    RefuseAnyDifference,
}

/// The conversion of the values in one message, which share its limits.
pub(in crate::codec) struct Rewritten {
    /// The indexes of the writer's top-level fields that are kept.
    pub(in crate::codec) kept_fields: Vec<usize>,
    pub(in crate::codec) kept_bytes: Vec<u8>,
    /// Whether an unknown field or variant has been dropped.
    pub(in crate::codec) has_dropped: bool,
    budget: Budget,
    /// The number of values that may still be visited. A value can take no bytes at all.
    values_left: usize,
}

impl Rewritten {
    pub(in crate::codec) fn new(input_len: usize) -> Self {
        Self {
            kept_fields: Vec::new(),
            kept_bytes: Vec::new(),
            has_dropped: false,
            budget: Budget::for_input(input_len.saturating_mul(GROWTH)),
            values_left: input_len.saturating_mul(VALUES_PER_BYTE).saturating_add(MIN_VALUES),
        }
    }

    /// Converts the value at the front of `input`, and appends the value to `out` in the reader's
    /// layout. The caller must catch panics in the type's code.
    pub(in crate::codec) fn convert(
        &mut self,
        mapping: &Mapping,
        unknown: UnknownFields,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        let mut rewriter = self.rewriter(&mapping.writer, &mapping.steps, unknown, input);
        rewriter.value(0, 0)?;
        *input = rewriter.input.remaining;
        let tagged = rewriter.out;
        replay(mapping.reader, &tagged, &mut self.budget, out)
    }

    /// Moves the value at the front of `input` to `out` unchanged.
    pub(in crate::codec) fn copy(
        &mut self,
        layout: &Layout,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        let mut rewriter = self.rewriter(layout, &[], UnknownFields::Skip, input);
        out.extend_from_slice(rewriter.skip_bytes(ROOT, 0)?);
        *input = rewriter.input.remaining;
        Ok(())
    }

    fn rewriter<'a, 'de>(
        &'a mut self,
        writer: &'a Layout,
        steps: &'a [Step],
        unknown: UnknownFields,
        input: &'de [u8],
    ) -> Rewriter<'a, 'de> {
        let input = Reader::new(input);
        Rewriter {
            shared: self,
            writer,
            steps,
            unknown,
            input,
            out: Vec::new(),
            path: Vec::new(),
            is_in_key: false,
        }
    }
}

struct Rewriter<'a, 'de> {
    shared: &'a mut Rewritten,
    writer: &'a Layout,
    steps: &'a [Step],
    unknown: UnknownFields,
    input: Reader<'de>,
    out: Vec<u8>,
    /// The fields and variants around the current value.
    path: Vec<&'a str>,
    /// Whether the current value is part of a map's key.
    is_in_key: bool,
}

impl<'a, 'de> Rewriter<'a, 'de> {
    fn value(&mut self, id: StepId, depth: usize) -> Result<(), CodecFault> {
        self.visit(depth)?;
        match self.steps.get(id).ok_or_else(|| self.malformed())? {
            Step::Scalar { from, to } => {
                let value = from.read(&mut self.input).map_err(|_| self.malformed())?;
                self.out.push(*to as u8);
                let misfit = || format!("has a value that does not fit into {}", to.name());
                to.write(value, &mut self.out).ok_or_else(|| self.refuse(&misfit()))?;
            }
            Step::Option(child) => {
                let is_some: bool = self.read()?;
                self.repeat(Container::Option, is_some.into(), &[*child], depth)?;
            }
            Step::Seq(child) => {
                let length = self.read()?;
                self.repeat(Container::Seq, length, &[*child], depth)?;
            }
            Step::Map(children) => {
                let length = self.read()?;
                self.repeat(Container::Map, length, children, depth)?;
            }
            Step::Tuple(children) => {
                self.out.push(Container::Tuple as u8);
                write(children.len(), &mut self.out);
                children.iter().try_for_each(|child| self.value(*child, depth + 1))?;
            }
            Step::Struct(step) => self.fields(step, depth)?,
            Step::Enum(variants) => self.variant(variants, depth)?,
            Step::Refuse(reason) => return Err(self.refuse(reason)),
        }
        Ok(())
    }

    fn repeat(
        &mut self,
        container: Container,
        count: u64,
        children: &[StepId],
        depth: usize,
    ) -> Result<(), CodecFault> {
        self.out.push(container as u8);
        write(count, &mut self.out);
        let was_in_key = self.is_in_key;
        for _ in 0..count {
            for (index, child) in children.iter().enumerate() {
                self.is_in_key = was_in_key || container == Container::Map && index == 0;
                self.value(*child, depth + 1)?;
            }
        }
        Ok(())
    }

    fn fields(&mut self, step: &'a StructStep, depth: usize) -> Result<(), CodecFault> {
        if !step.is_unit {
            self.out.push(Container::Struct as u8);
        }
        for (index, field) in step.fields.iter().enumerate() {
            self.path.push(&field.name);
            match field.action {
                Action::Read { position, step } => {
                    write(position + 1, &mut self.out);
                    self.value(step, depth + 1)?;
                }
                Action::Ignore => self.skip(field.node, depth + 1)?,
                Action::Unknown => self.unknown_field(step, index, field.node, depth)?,
                Action::Moved => {
                    let problem = "is present but unknown, and is missing in another struct";
                    return Err(self.refuse_field(problem, "give the changed type a new version"));
                }
                Action::Ambiguous | Action::CatchAll { .. } => return Err(self.refuse(AMBIGUOUS)),
            }
            self.path.pop();
        }
        if let (Some(missing), UnknownFields::RefuseAnyDifference) =
            (step.missing.first(), self.unknown)
        {
            self.path.push(missing);
            return Err(self.refuse("is missing"));
        }
        self.out.push(if step.is_unit { Scalar::Unit as u8 } else { 0 });
        Ok(())
    }

    fn unknown_field(
        &mut self,
        step: &StructStep,
        index: usize,
        node: NodeId,
        depth: usize,
    ) -> Result<(), CodecFault> {
        match (self.unknown, step.missing.first()) {
            // Without the field, different keys could become equal.
            (UnknownFields::Skip, None) if !self.is_in_key => {
                self.shared.has_dropped = true;
                self.skip(node, depth + 1)
            }
            (UnknownFields::KeepTopLevel, None) if depth == 0 => {
                let bytes = self.skip_bytes(node, depth + 1)?;
                self.shared.kept_bytes.extend_from_slice(bytes);
                self.shared.kept_fields.push(index);
                Ok(())
            }
            (_, Some(missing)) => {
                let problem = format!("is present but unknown, and `{missing}` is missing");
                Err(self.refuse_field(&problem, "add an alias"))
            }
            (_, None) => {
                Err(self.refuse_field("is present but unknown to this build", "restore the field"))
            }
        }
    }

    fn variant(&mut self, variants: &'a [MemberStep], depth: usize) -> Result<(), CodecFault> {
        let index: u32 = self.read()?;
        let variant = variants.get(index as usize).ok_or_else(|| self.malformed())?;
        self.out.push(Container::Enum as u8);
        self.path.push(&variant.name);
        match variant.action {
            Action::Read { position, step } => {
                write(position, &mut self.out);
                self.value(step, depth + 1)?;
            }
            Action::CatchAll { position } if self.may_drop_variant(variant.node) => {
                write(position, &mut self.out);
                self.out.push(Scalar::Unit as u8);
                self.shared.has_dropped = true;
                self.skip(variant.node, depth + 1)?;
            }
            Action::CatchAll { .. } | Action::Unknown | Action::Ignore | Action::Moved => {
                return Err(self.refuse("is a variant that this build does not have"));
            }
            Action::Ambiguous => return Err(self.refuse(AMBIGUOUS)),
        }
        self.path.pop();
        Ok(())
    }

    fn may_drop_variant(&self, content: NodeId) -> bool {
        let is_unit = *self.writer.node(content) == Node::Scalar(Scalar::Unit);
        self.unknown == UnknownFields::Skip
            || self.unknown == UnknownFields::RefuseContent && is_unit
    }

    /// Skips a value, and returns its bytes.
    fn skip_bytes(&mut self, id: NodeId, depth: usize) -> Result<&'de [u8], CodecFault> {
        let start = self.input.remaining;
        self.skip(id, depth)?;
        Ok(start.get(..start.len() - self.input.remaining.len()).unwrap_or_default())
    }

    fn skip(&mut self, id: NodeId, depth: usize) -> Result<(), CodecFault> {
        self.visit(depth)?;
        let (count, children): (u64, &[NodeId]) = match self.writer.node(id) {
            Node::Scalar(Scalar::Opaque) => return Err(self.refuse(OPAQUE)),
            Node::Scalar(scalar) => {
                return scalar.read(&mut self.input).map(drop).map_err(|_| self.malformed());
            }
            Node::Struct(fields) => {
                return fields.iter().try_for_each(|field| self.skip(field.node, depth + 1));
            }
            Node::Enum(variants) => {
                let variant = variants.get(self.read::<u32>()? as usize);
                return self.skip(variant.ok_or_else(|| self.malformed())?.node, depth + 1);
            }
            Node::Option(child) => (self.read::<bool>()?.into(), std::slice::from_ref(child)),
            Node::Seq(child) => (self.read()?, std::slice::from_ref(child)),
            Node::Map(children) => (self.read()?, children),
            Node::Tuple(children) => (1, children),
        };
        for _ in 0..count {
            children.iter().try_for_each(|child| self.skip(*child, depth + 1))?;
        }
        Ok(())
    }

    fn visit(&mut self, depth: usize) -> Result<(), CodecFault> {
        // A variant with fields counts twice here, and once in the guard.
        if depth > 2 * MAX_DEPTH {
            return Err(CodecFault::TooDeep { limit: MAX_DEPTH });
        }
        let too_many = CodecFault::TooManyElements { limit: self.shared.budget.elements };
        self.shared.values_left = self.shared.values_left.checked_sub(1).ok_or(too_many)?;
        Ok(())
    }

    fn read<T: Deserialize<'de>>(&mut self) -> Result<T, CodecFault> {
        T::deserialize(&mut self.input).map_err(|ReadError| self.malformed())
    }

    fn malformed(&self) -> CodecFault {
        self.refuse("does not match its writer's layout")
    }

    /// Refuses the current field. The path is repeated in full, so that it can be pasted.
    fn refuse_field(&self, problem: &str, remedy: &str) -> CodecFault {
        let path = shorten(self.path.join("."));
        let problem = shorten(problem);
        CodecFault::Decode(format!("`{path}` {problem}; {remedy}, or add `ignore(\"{path}\")`"))
    }

    fn refuse(&self, reason: &str) -> CodecFault {
        CodecFault::Decode(shorten(format_args!("{} {reason}", describe_path(&self.path))))
    }
}

const AMBIGUOUS: &str = "has aliases that name several fields or variants of this build";
/// The limit on values is `MIN_VALUES`, plus `VALUES_PER_BYTE` for each byte of input. Only a byte
/// inside many structs, or a long list of units, comes near the limit.
const VALUES_PER_BYTE: usize = 16;
const MIN_VALUES: usize = 16 * 1024;
/// How many times as large as its input a value may become through the defaults of added fields.
const GROWTH: usize = 8;
