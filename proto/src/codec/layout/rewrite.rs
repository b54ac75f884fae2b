//! The first half of a conversion, which runs the steps of a mapping on the writer's bytes.
//! The result is a [tagged value](super::tagged).

mod shortcuts;

use serde::Deserialize;

use super::deserializer::Container;
use super::kept::{Found, Path};
use super::mapping::{Action, Mapping, MemberStep, OPAQUE, Step, StepId, StructStep};
use super::replay::{describe_path, replay};
use super::scalar::Scalar;
use super::tagged::{NUMBERS, Tagged};
use super::unknown::{
    AMBIGUOUS, MOVED, NONE, Place, Problem, UNKNOWN_VARIANT, Unknown, UnknownFields,
};
use super::{Layout, MAX_DEPTH, Node, NodeId, ROOT};
use crate::codec::bincode::{ReadError, Reader};
use crate::codec::guard::Budget;
use crate::codec::{CodecFault, shorten};

/// How a conversion treats what the reader does not know.
#[derive(Debug, Clone, Copy)]
pub(in crate::codec) struct Policy {
    pub(in crate::codec) unknown: UnknownFields,
    /// The manifest, if the setting `entity.ignore` applies to the value.
    pub(in crate::codec) setting: Option<&'static str>,
}

/// The conversion of the values in one message, which share its limits.
pub(in crate::codec) struct Rewritten {
    pub(in crate::codec) kept: Found,
    /// Whether an unknown field or variant has been dropped.
    pub(in crate::codec) has_dropped: bool,
    budget: Budget,
    /// The number of values that may still be visited. A value can take no bytes at all.
    values_left: usize,
}

impl Rewritten {
    pub(in crate::codec) fn new(input_len: usize) -> Self {
        Self {
            kept: Found::default(),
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
        policy: Policy,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        let mut rewriter = self.rewriter(&mapping.writer, &mapping.steps, policy, input);
        rewriter.out = Tagged::for_input(input);
        rewriter.value(0, 0)?;
        let length = input.len() - rewriter.input.remaining.len();
        *input = rewriter.input.remaining;
        let tagged = rewriter.out;
        out.reserve(length.min(tagged.size()) + SPARE_BYTES);
        replay(mapping.reader, &tagged, &mut self.budget, out)
    }

    /// Moves the value at the front of `input` to `out` unchanged.
    pub(in crate::codec) fn copy(
        &mut self,
        layout: &Layout,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        self.copy_node(layout, ROOT, input, out)
    }

    pub(super) fn copy_node(
        &mut self,
        layout: &Layout,
        id: NodeId,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CodecFault> {
        let policy = Policy { unknown: UnknownFields::Skip, setting: None };
        let mut rewriter = self.rewriter(layout, &[], policy, input);
        out.extend_from_slice(rewriter.skip_bytes(id, 0)?);
        *input = rewriter.input.remaining;
        Ok(())
    }

    fn rewriter<'a, 'de>(
        &'a mut self,
        writer: &'a Layout,
        steps: &'a [Step],
        policy: Policy,
        input: &'de [u8],
    ) -> Rewriter<'a, 'de> {
        let input = Reader::new(input);
        Rewriter {
            shared: self,
            writer,
            steps,
            policy,
            input,
            out: Tagged::default(),
            path: Vec::new(),
            structs: Path::new(),
            is_in_key: false,
        }
    }
}

struct Rewriter<'a, 'de> {
    shared: &'a mut Rewritten,
    writer: &'a Layout,
    steps: &'a [Step],
    policy: Policy,
    input: Reader<'de>,
    out: Tagged<'de>,
    /// The fields and variants around the current value.
    path: Vec<&'a str>,
    /// The fields around the current value. There is one for each level of depth, unless the value
    /// is inside another kind of container.
    structs: Path,
    /// Whether the current value is part of a map's key.
    is_in_key: bool,
}

impl<'a, 'de> Rewriter<'a, 'de> {
    fn value(&mut self, id: StepId, depth: usize) -> Result<(), CodecFault> {
        self.visit(depth)?;
        match self.steps.get(id).ok_or_else(|| self.malformed())? {
            Step::Scalar { from, to } => self.scalar(*from, *to)?,
            Step::Option(child) => {
                let is_some: bool = self.read()?;
                self.repeat(Container::Option, is_some.into(), &[*child], depth)?;
            }
            Step::Wrap(child) => self.repeat(Container::Option, 1, &[*child], depth)?,
            Step::Unwrap(child) => {
                if !self.read::<bool>()? {
                    return Err(self.refuse(NONE));
                }
                self.value(*child, depth + 1)?;
            }
            Step::Seq(child) => self.sequence(*child, depth)?,
            Step::Map(children) => {
                let length = self.read()?;
                self.repeat(Container::Map, length, children, depth)?;
            }
            Step::Tuple(children) => {
                self.out.push(Container::Tuple as u8);
                self.out.push_number(children.len() as u64);
                children.iter().try_for_each(|child| self.element(*child, depth + 1))?;
            }
            Step::Struct(step) => self.fields(step, depth)?,
            Step::Enum(variants) => self.variant(variants, depth)?,
            Step::Refuse(reason) => return Err(self.refuse(reason)),
        }
        Ok(())
    }

    #[inline(never)]
    fn scalar(&mut self, from: Scalar, to: Scalar) -> Result<(), CodecFault> {
        let value = from.read(&mut self.input).map_err(|_| self.malformed())?;
        let misfit = || format!("has a value that does not fit into {}", to.name());
        self.out.push_scalar(value, from, to).ok_or_else(|| self.refuse(&misfit()))
    }

    fn sequence(&mut self, child: StepId, depth: usize) -> Result<(), CodecFault> {
        let length = self.read()?;
        let numbers = match self.steps.get(child) {
            Some(&Step::Scalar { from, to }) if from == to => {
                self.take_numbers(from, length, depth).map(|bytes| (from, bytes))
            }
            _ => None,
        };
        let Some((scalar, bytes)) = numbers else {
            return self.repeat(Container::Seq, length, &[child], depth);
        };
        self.out.bytes.extend([NUMBERS, scalar as u8]);
        self.out.push_number(length);
        // The spare bytes keep the next tag from doubling the buffer.
        self.out.bytes.reserve(bytes.len() + SPARE_BYTES);
        self.out.bytes.extend_from_slice(bytes);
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
        self.out.push_number(count);
        let was_in_key = self.is_in_key;
        for _ in 0..count {
            for (index, child) in children.iter().enumerate() {
                self.is_in_key = was_in_key || container == Container::Map && index == 0;
                self.element(*child, depth + 1)?;
            }
        }
        Ok(())
    }

    fn fields(&mut self, step: &'a StructStep, depth: usize) -> Result<(), CodecFault> {
        if !step.is_unit {
            self.out.push(Container::Struct as u8);
        }
        let mut index = 0;
        loop {
            index += self.copy_fields(step.fields.get(index..).unwrap_or_default(), depth + 1);
            let Some(field) = step.fields.get(index) else { break };
            self.path.push(&field.name);
            match field.action {
                Action::Read { position, step } => {
                    self.out.push_field(position);
                    self.structs.push(position);
                    self.value(step, depth + 1)?;
                    self.structs.pop();
                }
                Action::Ignore => self.skip(field.node, depth + 1)?,
                Action::Unknown => self.unknown_field(step, index, field.node, depth)?,
                Action::Moved => return Err(self.refuse_field(&MOVED)),
                Action::Ambiguous | Action::CatchAll { .. } => return Err(self.refuse(AMBIGUOUS)),
            }
            self.path.pop();
            index += 1;
        }
        if let (Some(missing), UnknownFields::RefuseAnyDifference) =
            (step.missing.first(), self.policy.unknown)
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
        let place = if self.is_in_key {
            Place::Key
        } else if self.structs.len() == depth {
            Place::Fixed
        } else {
            Place::Variable
        };
        match self.policy.unknown.treat_field(step, place) {
            Ok(Unknown::Skip) => {
                self.shared.has_dropped = true;
                self.skip(node, depth + 1)
            }
            Ok(Unknown::Keep) => {
                let bytes = self.skip_bytes(node, depth + 1)?;
                let owner = step.nodes.from.ok_or_else(|| self.malformed())?;
                self.shared.kept.add(&self.structs, (owner, index), bytes);
                Ok(())
            }
            Err(problem) => Err(self.refuse_field(&problem)),
        }
    }

    fn variant(&mut self, variants: &'a [MemberStep], depth: usize) -> Result<(), CodecFault> {
        let index: u32 = self.read()?;
        let variant = variants.get(index as usize).ok_or_else(|| self.malformed())?;
        self.out.push(Container::Enum as u8);
        self.path.push(&variant.name);
        match variant.action {
            Action::Read { position, step } => {
                self.out.push_number(position as u64);
                self.element(step, depth + 1)?;
            }
            Action::CatchAll { position }
                if self.policy.unknown.may_drop_variant(self.writer.node(variant.node)) =>
            {
                self.out.push_number(position as u64);
                self.out.push(Scalar::Unit as u8);
                self.shared.has_dropped = true;
                self.skip(variant.node, depth + 1)?;
            }
            Action::CatchAll { .. } | Action::Unknown | Action::Ignore | Action::Moved => {
                return Err(self.refuse(UNKNOWN_VARIANT));
            }
            Action::Ambiguous => return Err(self.refuse(AMBIGUOUS)),
        }
        self.path.pop();
        Ok(())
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
            Node::Scalar(scalar) => return self.skip_scalar(*scalar),
            Node::Struct(fields) => {
                return fields.iter().try_for_each(|field| self.skip(field.node, depth + 1));
            }
            Node::Enum(variants) => {
                let variant = variants.get(self.read::<u32>()? as usize);
                return self.skip(variant.ok_or_else(|| self.malformed())?.node, depth + 1);
            }
            Node::Option(child) => (self.read::<bool>()?.into(), std::slice::from_ref(child)),
            Node::Seq(child) => {
                let length = self.read()?;
                let is_taken = matches!(self.writer.node(*child), Node::Scalar(scalar)
                    if self.take_numbers(*scalar, length, depth).is_some());
                (if is_taken { 0 } else { length }, std::slice::from_ref(child))
            }
            Node::Map(children) => (self.read()?, children),
            Node::Tuple(children) => (1, children),
        };
        for _ in 0..count {
            children.iter().try_for_each(|child| self.skip(*child, depth + 1))?;
        }
        Ok(())
    }

    fn skip_scalar(&mut self, scalar: Scalar) -> Result<(), CodecFault> {
        self.input.remaining = scalar.skip(self.input.remaining).ok_or_else(|| self.malformed())?;
        Ok(())
    }

    #[inline]
    fn visit(&mut self, depth: usize) -> Result<(), CodecFault> {
        // A variant with fields counts twice here, and once in the guard.
        if depth > 2 * MAX_DEPTH {
            return Err(CodecFault::TooDeep { limit: MAX_DEPTH });
        }
        let Some(values_left) = self.shared.values_left.checked_sub(1) else {
            return Err(CodecFault::TooManyElements { limit: self.shared.budget.elements });
        };
        self.shared.values_left = values_left;
        Ok(())
    }

    fn read<T: Deserialize<'de>>(&mut self) -> Result<T, CodecFault> {
        T::deserialize(&mut self.input).map_err(|ReadError| self.malformed())
    }

    fn malformed(&self) -> CodecFault {
        self.refuse("does not match its writer's layout")
    }

    /// Refuses the current field. The path is repeated in full, so that it can be pasted.
    #[cold]
    fn refuse_field(&self, Problem { reason, remedy }: &Problem) -> CodecFault {
        let path = shorten(self.path.join("."));
        let mut text =
            format!("`{path}` {}; {remedy}, or add `ignore(\"{path}\")`", shorten(reason));
        if let Some(manifest) = self.policy.setting {
            text += &format!(
                "; to delete the field without a new build, set `entity.ignore` to \
                 `{manifest}:{path}`"
            );
        }
        CodecFault::Decode(text)
    }

    #[cold]
    fn refuse(&self, reason: &str) -> CodecFault {
        CodecFault::Decode(shorten(format_args!("{} {reason}", describe_path(&self.path))))
    }
}

/// The limit on values is `MIN_VALUES`, plus `VALUES_PER_BYTE` for each byte of input. Only a byte
/// inside many structs, or a long list of units, comes near the limit.
const VALUES_PER_BYTE: usize = 16;
const MIN_VALUES: usize = 16 * 1024;
/// How many times as large as its input a value may become through the defaults of added fields.
///
/// A conversion has the decoding budget of an input that much longer: 4 MiB of memory plus 512
/// bytes for each byte.
const GROWTH: usize = 8;
/// The room that a buffer gets beyond its expected content, such as for a few added fields.
const SPARE_BYTES: usize = 32;
