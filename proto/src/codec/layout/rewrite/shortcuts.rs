//! Shortcuts for the scalars whose type is unchanged, which make up most of a typical value.
//!
//! A shortcut charges the same limits as the steps that it replaces. It never reports an error, but
//! leaves the input as it is, so that the steps find the error together with its path.

use super::Rewriter;
use crate::codec::CodecFault;
use crate::codec::layout::MAX_DEPTH;
use crate::codec::layout::mapping::{Action, MemberStep, Step, StepId};
use crate::codec::layout::scalar::Scalar;

impl<'de> Rewriter<'_, 'de> {
    /// Like [`value`](Self::value), but copies an unchanged scalar.
    #[inline]
    pub(super) fn element(&mut self, id: StepId, depth: usize) -> Result<(), CodecFault> {
        let is_scalar = matches!(self.steps.get(id), Some(Step::Scalar { .. }));
        if is_scalar && self.copy_element(id, depth) { Ok(()) } else { self.value(id, depth) }
    }

    #[inline(never)]
    fn copy_element(&mut self, id: StepId, depth: usize) -> bool {
        self.copy_scalar(id, depth, None).is_some()
    }

    /// Copies the leading fields that are unchanged scalars, and returns their number.
    #[inline(never)]
    pub(super) fn copy_fields(&mut self, fields: &[MemberStep], depth: usize) -> usize {
        for (index, field) in fields.iter().enumerate() {
            let Action::Read { position, step } = field.action else { return index };
            if self.copy_scalar(step, depth, Some(position)).is_none() {
                return index;
            }
        }
        fields.len()
    }

    /// Copies a value, if it is an unchanged scalar and visiting it would succeed. `field` is the
    /// position of its name, if the value is a field.
    #[inline(always)]
    fn copy_scalar(&mut self, id: StepId, depth: usize, field: Option<usize>) -> Option<()> {
        let Step::Scalar { from, to } = *self.steps.get(id)? else { return None };
        if from != to || depth > 2 * MAX_DEPTH {
            return None;
        }
        let values_left = self.shared.values_left.checked_sub(1)?;
        self.input.remaining = self.out.copy_scalar(field, to, self.input.remaining)?;
        self.shared.values_left = values_left;
        Some(())
    }

    /// Takes the elements of a sequence at once, if they are fixed-width numbers and visiting each
    /// of them would succeed.
    pub(super) fn take_numbers(
        &mut self,
        scalar: Scalar,
        length: u64,
        depth: usize,
    ) -> Option<&'de [u8]> {
        let length = usize::try_from(length).ok().filter(|_| depth < 2 * MAX_DEPTH)?;
        let size = length.checked_mul(scalar.bulk_width()?)?;
        let (bytes, remaining) = self.input.remaining.split_at_checked(size)?;
        self.shared.values_left = self.shared.values_left.checked_sub(length)?;
        self.input.remaining = remaining;
        Some(bytes)
    }
}
